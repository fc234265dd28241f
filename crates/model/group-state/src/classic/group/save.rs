//! Converts a group to its replicated form and back.

use std::time::Duration;

use super::Group;
use crate::classic::description::Phase;
use crate::classic::member::{Member, Status};
use crate::classic::saved::{SavedGroup, SavedMember};

impl Group {
    /// What another coordinator needs to continue the group. `None` if it has no members.
    #[must_use]
    pub fn save(&self) -> Option<SavedGroup> {
        if self.members.is_empty() {
            return None;
        }

        let ms = |timeout: Duration| u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
        let members = self.members.iter().map(|(id, member)| {
            let saved = SavedMember {
                instance: member.instance.clone(),
                client: member.client.clone(),
                host: member.host.clone(),
                session_timeout_ms: ms(member.session_timeout),
                rebalance_timeout_ms: ms(member.rebalance_timeout),
                protocols: member.protocols.clone(),
                assignment: member.assignment.clone(),
            };
            (id.clone(), saved)
        });

        let saved = SavedGroup {
            generation: self.generation,
            is_stable: self.phase == Phase::Stable,
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            leader: self.leader.clone(),
            members: members.collect(),
        };
        Some(saved.limited())
    }

    /// Continues a saved group in its generation, with new sessions. If a rebalance was in
    /// progress, the members must join again, because their requests ended with the connections.
    #[must_use]
    pub fn load(saved: &SavedGroup, now: Duration) -> Self {
        let SavedGroup { generation, is_stable, protocol_type, protocol, leader, members } = saved;
        let mut group = Self::default();
        if members.is_empty() {
            return group;
        }

        for (id, saved) in members {
            let member = Member {
                instance: saved.instance.clone(),
                client: saved.client.clone(),
                host: saved.host.clone(),
                session_timeout: Duration::from_millis(saved.session_timeout_ms.into()),
                rebalance_timeout: Duration::from_millis(saved.rebalance_timeout_ms.into()),
                protocols: saved.protocols.clone(),
                assignment: saved.assignment.clone(),
                status: Status::Idle,
                last_seen: now,
            };
            group.member_bytes += member.bytes();
            if let Some(instance) = &member.instance {
                group.instances.insert(instance.clone(), id.clone());
            }
            group.members.insert(id.clone(), member);
        }

        group.restart_deadline(now);
        Self {
            phase: if *is_stable { Phase::Stable } else { Phase::Preparing },
            generation: *generation,
            protocol_type: protocol_type.clone(),
            protocol: protocol.clone(),
            leader: leader.clone(),
            last_change: "the members were taken over from the previous coordinator".to_owned(),
            changed_at: now,
            ..group
        }
    }
}
