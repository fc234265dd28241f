//! The second step of a rebalance: the leader sends the assignments, and each member receives its
//! own.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::{Group, reject_waiting};
use crate::MemberId;
use crate::classic::description::Phase;
use crate::classic::member::Status;
use crate::classic::rejection::Rejection;
use crate::classic::request::{Output, RequestId, SyncRequest, Synced};

impl Group {
    /// Accepts a sync request. Its response is an [`Output::Synced`] of this or a later input. The
    /// group does not grow beyond `bytes_max`.
    ///
    /// # Errors
    /// The request was rejected and has no output.
    pub fn sync(
        &mut self,
        now: Duration,
        request: RequestId,
        sync: SyncRequest,
        bytes_max: usize,
    ) -> Result<(), Rejection> {
        self.extend_session(now, (&sync.member, sync.instance.as_deref()), sync.generation)?;
        let differs =
            |given: Option<String>, current: &str| given.is_some_and(|given| given != current);
        if differs(sync.protocol_type, &self.protocol_type)
            || differs(sync.protocol, &self.protocol)
        {
            let reason = "the generation has another protocol type or protocol";
            return Err(Rejection::InconsistentProtocol { reason });
        }
        if self.phase == Phase::Preparing {
            return Err(Rejection::RebalanceInProgress);
        }

        let is_assigning =
            self.phase == Phase::Completing && self.leader.as_ref() == Some(&sync.member);
        if is_assigning {
            self.assign(sync.assignments, bytes_max)?;
        }

        let member = self.members.get_mut(&sync.member).expect("the member was checked");
        let previous_status = std::mem::replace(&mut member.status, Status::Syncing(request));
        reject_waiting(&mut self.outputs, previous_status, Rejection::RebalanceInProgress);
        if self.phase == Phase::Stable {
            self.complete_sync(now);
        }
        Ok(())
    }

    /// Stores the generation's assignment. Entries for ids that are not members are ignored.
    fn assign(
        &mut self,
        assignments: Vec<(MemberId, Bytes)>,
        bytes_max: usize,
    ) -> Result<(), Rejection> {
        debug_assert_eq!(self.phase, Phase::Completing, "a generation has one assignment");

        let assignments: BTreeMap<MemberId, Bytes> =
            assignments.into_iter().filter(|(id, _)| self.members.contains_key(id)).collect();
        let freed_bytes = self.members.values().map(|member| member.assignment.len()).sum();
        let added_bytes = assignments.values().map(Bytes::len).sum();
        self.check_bytes(freed_bytes, added_bytes, bytes_max)?;

        self.member_bytes = self.member_bytes - freed_bytes + added_bytes;
        for (id, member) in &mut self.members {
            // Copy the assignment, because a slice would keep the whole request in memory.
            let copy = assignments.get(id).map(|assignment| Bytes::copy_from_slice(assignment));
            member.assignment = copy.unwrap_or_default();
        }
        self.phase = Phase::Stable;
        Ok(())
    }

    /// Responds to every sync request that is waiting.
    fn complete_sync(&mut self, now: Duration) {
        debug_assert!(
            self.members.values().all(|member| !matches!(member.status, Status::Joining(_))),
            "no join waits in a stable group"
        );

        for member in self.members.values_mut() {
            let Status::Syncing(request) = member.status else { continue };
            member.status = Status::Idle;
            member.last_seen = now;
            let synced = Synced {
                protocol_type: self.protocol_type.clone(),
                protocol: self.protocol.clone(),
                assignment: member.assignment.clone(),
            };
            self.outputs.push(Output::Synced(request, Ok(synced)));
        }
    }
}
