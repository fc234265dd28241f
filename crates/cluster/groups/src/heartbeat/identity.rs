//! Checks the ids and the epoch by which a Kafka client names itself.

use quipu_group_state::classic::Rejection;
use quipu_group_state::{Committer, Group, GroupEpoch, GroupName, Member, MemberId};
use quipu_shard::Shard;

use super::request::{JOIN, KafkaHeartbeat};
use crate::classic::MemberIds;
use crate::error::HeartbeatError;
use crate::{Coordinator, GroupError};

pub(super) fn wire_epoch(epoch: GroupEpoch) -> Result<i32, HeartbeatError> {
    i32::try_from(epoch.get()).map_err(|_| HeartbeatError::EpochOverflow)
}

/// The Kafka client with this member id and, if one is given, this instance id.
pub(super) fn kafka_member<'a>(
    group: &'a Group,
    id: &str,
    instance: Option<&str>,
) -> Result<&'a Member, Rejection> {
    if let Some(member) = MemberId::new(id).ok().and_then(|id| group.member(&id))
        && member.is_kafka()
        && (instance.is_none() || instance == member.instance().map(String::as_str))
    {
        return Ok(member);
    }
    let is_replaced = instance.is_some_and(|instance| group.holder(instance).is_some());
    Err(if is_replaced { Rejection::FencedInstance } else { Rejection::UnknownMember })
}

/// The member that has sent a heartbeat.
pub(super) fn sender<'a>(
    group: &'a Group,
    beat: &KafkaHeartbeat,
) -> Result<&'a Member, GroupError> {
    let member = kafka_member(group, &beat.member, beat.instance.as_deref())?;
    if beat.epoch > JOIN && !may_have_epoch(group, member, beat.epoch) {
        return Err(HeartbeatError::FencedEpoch { given: beat.epoch }.into());
    }
    Ok(member)
}

/// Every epoch since the member's join is valid, because any number of responses may be lost.
fn may_have_epoch(group: &Group, member: &Member, epoch: i32) -> bool {
    let epochs = member.joined().get()..=group.epoch().get();
    !member.is_away() && u64::try_from(epoch).is_ok_and(|epoch| epochs.contains(&epoch))
}

impl Coordinator {
    /// Checks the member that reads positions, unless the group is classic or does not exist.
    ///
    /// # Errors
    /// If the member is unknown or has another epoch, or this node does not coordinate the group.
    pub fn check_kafka_member(
        &self,
        group: &str,
        member: &str,
        epoch: i32,
    ) -> Result<(), GroupError> {
        let (name, shard) = self.coordinated_with_quorum(group)?;
        let checked = self.read_native(&shard, &name, |group| {
            kafka_member(group, member, None).map(|member| may_have_epoch(group, member, epoch))
        });
        if checked.transpose()? == Some(false) {
            return Err(HeartbeatError::StaleEpoch.into());
        }
        Ok(())
    }

    /// The native member that commits, or `None` if the group has no native members.
    pub(crate) fn kafka_committer(
        shard: &Shard,
        name: &GroupName,
        ids: &MemberIds,
        epoch: i32,
    ) -> Result<Option<Committer>, Rejection> {
        shard.groups().read(|groups| {
            let group = groups.group(name).filter(|group| group.members().next().is_some());
            let Some(group) = group else { return Ok(None) };
            let member = kafka_member(group, &ids.member, ids.instance.as_deref())?;
            // No partition is owned in epoch 0.
            let epoch = GroupEpoch::new(u64::try_from(epoch).unwrap_or(0));
            Ok(Some(Committer { member: member.id().clone(), epoch, sequence: None }))
        })
    }

    /// The error for the commit of a partition that the member does not own in `epoch`. Clients
    /// retry after `StaleEpoch`, so it is returned only if the retry will have another epoch.
    pub(crate) fn not_owner(
        &self,
        shard: &Shard,
        group: &GroupName,
        member: &MemberId,
        epoch: GroupEpoch,
    ) -> GroupError {
        let sent = self.handovers.read(shard.id(), group, member, |it| it.sent_epoch);
        if sent.is_none_or(|sent| epoch < sent) {
            HeartbeatError::StaleEpoch.into()
        } else {
            Rejection::UnknownMember.into()
        }
    }
}
