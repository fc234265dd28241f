//! Groups whose members use Kafka's classic protocol.
//!
//! The protocol runs in the memory of the coordinating node (`table`). That node saves the members
//! in each step of a rebalance (`storage`), and the next coordinator continues with them. Positions
//! are replicated like those of a native group. To the state machine of native groups, a classic
//! group therefore looks like an empty group that receives commits from outside.
//!
//! A group has either classic or native members, never both. An empty group accepts either kind and
//! keeps its positions.

mod delete_offsets;
mod offsets;
mod storage;
mod table;
mod takeover;
mod view;

use futures::future::join_all;
use quipu_group_state::{Group, GroupName, Member, Refusal, classic};
use quipu_shard::Shard;
use quipu_types::{TopicName, dead_letters};

use crate::waiting::KafkaProtocol;
use crate::{Coordinator, GroupError};

pub use offsets::{ClassicCommit, ClassicPosition};
pub use quipu_group_state::MemberId;
pub use quipu_group_state::classic::{
    Description, Generation, Identity, Join, Joined, MemberDescription, Phase, Protocol, Rejection,
    SyncRequest, Synced, consumer,
};
pub(crate) use storage::ShardStorage;
pub(crate) use table::{Leadership, Table};
pub(crate) use takeover::Takeovers;
pub(crate) use view::ClassicView;

/// How many members of one request are removed concurrently.
const LEAVES_IN_FLIGHT: usize = 1_000;

/// Parses the id that a client received when it joined.
///
/// # Errors
/// `UnknownMember`, because the coordinator never assigns an invalid id.
pub fn member_id(given: &str) -> Result<MemberId, GroupError> {
    MemberId::new(given).map_err(|_| Rejection::UnknownMember.into())
}

/// The ids by which a request names a member.
#[derive(Clone, Debug)]
pub struct MemberIds {
    /// The id that the member received when it joined.
    pub member: String,
    /// The instance id of a static member.
    pub instance: Option<String>,
}

impl Coordinator {
    /// Joins a classic group, which is created if necessary. Resolves when the member belongs to a
    /// generation, which can take as long as the group's rebalance timeout.
    ///
    /// If the future is dropped, the member stays in the group until its session expires.
    ///
    /// # Errors
    /// A [`Rejection`], [`GroupError::OtherProtocol`] or [`GroupError::WaitsForProtocol`] if the
    /// group has native members, or an error if this node cannot coordinate the group at the moment.
    pub async fn join_classic(&self, group: &str, join: Join) -> Result<Joined, GroupError> {
        if group == dead_letters::GROUP {
            return Err(GroupError::Reserved { group: dead_letters::GROUP });
        }
        let (group, shard) = self.coordinated_with_quorum(group)?;
        let leadership = Leadership::of(&shard);
        let now = self.node.clock.monotonic();

        if let Some(instance) = &join.instance
            && !matches!(join.identity, Identity::Known(_))
        {
            let image = self.node.image();
            let partition_count =
                |topic: &_| image.topic(topic).map_or(0, |record| record.partitions.len());
            self.classic.update((leadership, &group), |group| {
                group.rebalance_if_grown(now, instance, partition_count);
                Ok(())
            })?;
        }

        let (client, host) = (join.client.clone(), join.host.clone());
        let is_native = || has_native_members(&shard, &group);
        let joining = match self.classic.join((leadership, &group), now, join, is_native) {
            Err(GroupError::OtherProtocol { .. }) if !has_only_quipu_members(&shard, &group) => {
                return Err(self.defer_join(&group, KafkaProtocol::Classic, &client, &host).await);
            }
            joining => joining?,
        };
        self.waiting.end(&group, KafkaProtocol::Classic);
        joining.await
    }

    /// Returns a member's assignment once the group's leader has sent it. Dropping the future does
    /// not cancel the request.
    ///
    /// # Errors
    /// A [`Rejection`], or an error if this node cannot coordinate the group at the moment.
    pub async fn sync_classic(&self, group: &str, sync: SyncRequest) -> Result<Synced, GroupError> {
        let (group, shard) = self.coordinated_with_quorum(group)?;
        self.classic
            .sync((Leadership::of(&shard), &group), self.node.clock.monotonic(), sync)?
            .await
    }

    /// Extends the session of a classic group's member.
    ///
    /// # Errors
    /// A [`Rejection`], or an error if this node cannot coordinate the group at the moment.
    pub fn heartbeat_classic(
        &self,
        group: &str,
        ids: &MemberIds,
        generation: Generation,
    ) -> Result<(), GroupError> {
        let (group, shard) = self.coordinated_with_quorum(group)?;
        let member = member_id(&ids.member)?;
        let now = self.node.clock.monotonic();
        self.classic.update((Leadership::of(&shard), &group), |group| {
            Ok(group.heartbeat(now, (&member, ids.instance.as_deref()), generation)?)
        })
    }

    /// Removes Kafka clients from a group. Returns one result per member, in order. A static
    /// member may be named by its instance id and an empty member id.
    ///
    /// # Errors
    /// If this node does not coordinate the group.
    pub async fn leave_classic(
        &self,
        group: &str,
        members: &[MemberIds],
    ) -> Result<Vec<Result<(), GroupError>>, GroupError> {
        let (group, shard) = self.coordinated(group)?;
        let mut results = Vec::with_capacity(members.len());
        for chunk in members.chunks(LEAVES_IN_FLIGHT) {
            let leaves: Vec<_> =
                chunk.iter().map(|ids| self.remove_named(&shard, &group, ids)).collect();
            results.extend(join_all(leaves).await);
        }
        Ok(results)
    }

    async fn remove_named(
        &self,
        shard: &Shard,
        group: &GroupName,
        ids: &MemberIds,
    ) -> Result<(), GroupError> {
        // Kafka's admin client removes the members of both protocols with this request.
        if has_native_members(shard, group) {
            return self.remove_kafka(shard, group, ids).await;
        }

        let MemberIds { member, instance } = ids;
        let now = self.node.clock.monotonic();
        self.classic.update((Leadership::of(shard), group), |group| match instance.as_deref() {
            Some(instance) if member.is_empty() => Ok(group.remove_instance(now, instance)?),
            instance => Ok(group.leave(now, (&member_id(member)?, instance))?),
        })
    }

    /// The topics to which a classic consumer subscribes, if this node coordinates its group.
    #[must_use]
    pub fn classic_topics_of(&self, group: &str, member: &str) -> Option<Vec<TopicName>> {
        let (group, shard) = self.coordinated(group).ok()?;
        let member = MemberId::new(member).ok()?;
        let key = (Leadership::of(&shard), &group);
        let subscription = self.classic.read(key, |classic| classic.subscription_of(&member))??;
        consumer::subscribed_topics(&subscription)
    }

    /// Whether this node coordinates the group, and a classic member belongs to another user.
    #[must_use]
    pub fn has_other_classic_user(&self, group: &str, user: &str) -> bool {
        let Ok((group, shard)) = self.coordinated(group) else { return false };
        let key = (Leadership::of(&shard), &group);
        self.classic.read(key, |classic| classic.has_other_user(user)) == Some(true)
    }

    /// The hosts of the members, classic or native, that have this member id or this instance id.
    /// Empty unless this node coordinates the group.
    #[must_use]
    pub fn hosts_of(&self, group: &str, member: &str, instance: Option<&str>) -> Vec<String> {
        let Ok((group, shard)) = self.coordinated(group) else { return Vec::new() };
        let key = (Leadership::of(&shard), &group);
        let member = MemberId::new(member).ok();

        if let Some(hosts) =
            self.classic.read(key, |classic| classic.hosts_of(member.as_ref(), instance))
        {
            return hosts;
        }

        shard.groups().read(|groups| {
            let mut hosts = Vec::new();
            let Some(native) = groups.group(&group) else { return hosts };
            if let Some(id) = &member
                && let Some(named) = native.member(id)
            {
                hosts.push(named.host().to_owned());
            }
            if let Some(holder) = instance.and_then(|instance| native.holder(instance)) {
                hosts.push(holder.host().to_owned());
            }
            hosts
        })
    }

    /// The group's shard, if this node leads it and can reach a quorum. Without a quorum, another
    /// node may already coordinate the group and assign the same partitions.
    pub(crate) fn coordinated_with_quorum(
        &self,
        group: &str,
    ) -> Result<(GroupName, Shard), GroupError> {
        let (group, shard) = self.coordinated(group)?;
        if !self.node.consensus.has_majority(shard.group()) {
            return Err(GroupError::NotCoordinator { leader: None });
        }
        Ok((group, shard))
    }
}

/// Rejects an operation that needs an empty group if the group has classic members. The replicated
/// state machine checks only for native members.
pub(crate) fn check_empty(name: &GroupName, group: &classic::Group) -> Result<(), GroupError> {
    match group.member_count() {
        0 => Ok(()),
        members => Err(Refusal::GroupNotEmpty { group: name.clone(), members }.into()),
    }
}

fn has_only_quipu_members(shard: &Shard, group: &GroupName) -> bool {
    shard.groups().read(|groups| {
        let Some(group) = groups.group(group) else { return false };
        group.members().next().is_some() && !group.members().any(Member::is_kafka)
    })
}

/// Whether the replicated state of a group has members.
pub(crate) fn has_native_members(shard: &Shard, group: &GroupName) -> bool {
    shard
        .groups()
        .read(|groups| groups.group(group).into_iter().flat_map(Group::members).next().is_some())
}
