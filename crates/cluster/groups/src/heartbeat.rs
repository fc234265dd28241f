//! Kafka clients with `group.protocol=consumer` (KIP-848), which are native members without a stream.
//!
//! A heartbeat has only the fields that have changed. The subscription is therefore replicated, and
//! the partitions that the member holds are kept in memory (`handover`). A heartbeat that changes
//! nothing writes nothing.

mod handover;
mod identity;
mod request;
mod view;

use std::collections::BTreeSet;
use std::time::Duration;

use quipu_group_state::classic::Rejection;
use quipu_group_state::{
    Group, GroupEpoch, GroupName, KafkaSubscription, Leave, LeaveReason, Member, MemberId,
    Subscribed, user_of,
};
use quipu_shard::Shard;
use quipu_types::{PartitionId, TopicId, dead_letters};

use crate::classic::{Leadership, MemberIds};
use crate::membership::member_id;
use crate::waiting::KafkaProtocol;
use crate::worker::Change;
use crate::{Coordinator, GroupError, Subscription, TopicSelection};
use handover::{Step, Versions};
use identity::{kafka_member, sender, wire_epoch};
use request::{JOIN, LEAVE_TEMPORARILY};

pub use crate::error::HeartbeatError;
pub(crate) use handover::Handovers;
pub use request::KafkaHeartbeat;
pub use view::{KafkaGroup, KafkaMember};

/// The interval between heartbeats.
const INTERVAL: Duration = Duration::from_secs(3);
/// The interval while partitions move to or from the member.
const MOVING_INTERVAL: Duration = Duration::from_secs(1);
/// An interval is long enough for this many writes. librdkafka uses it as the timeout of a
/// heartbeat, which may be queued behind an offset commit.
const WRITES_PER_INTERVAL: u32 = 3;
/// A session lasts for at least this many intervals.
const INTERVALS_PER_SESSION: u32 = 3;
/// The delay of the response to a join that must be repeated. It limits the rate of the attempts.
const DEFERRAL: Duration = Duration::from_millis(500);

/// The response to a heartbeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KafkaAssignment {
    /// The member's epoch, which is negative after it has left.
    pub epoch: i32,
    /// The time until the next heartbeat.
    pub interval: Duration,
    /// The partitions to read, sorted. `None` if the member is known to have them.
    pub assigned: Option<Vec<PartitionId>>,
}

/// A valid heartbeat, which has had no effect yet.
pub struct CheckedHeartbeat {
    beat: KafkaHeartbeat,
    shard: Shard,
    group: GroupName,
    member: MemberId,
    versions: Versions,
    /// The subscription as it was sent, and what it selects. `None` if neither can have changed.
    subscription: Option<(KafkaSubscription, TopicSelection)>,
    extends_session: bool,
}

impl CheckedHeartbeat {
    /// The selection that the caller must limit to the topics that the client may read, if any.
    pub fn wanted_mut(&mut self) -> Option<&mut TopicSelection> {
        self.subscription.as_mut().map(|(_, wanted)| wanted)
    }

    /// The topics of the partitions that the member owns, including the revoked ones.
    #[must_use]
    pub fn owned_topics(&self) -> BTreeSet<TopicId> {
        let owned =
            self.shard.groups().read(|groups| groups.group(&self.group)?.assignment(&self.member));
        let owned = owned.unwrap_or_default();
        owned.assigned.iter().chain(&owned.revoking).map(|id| id.topic).collect()
    }

    /// Keeps this heartbeat from extending the member's session.
    pub const fn let_session_expire(&mut self) {
        self.extends_session = false;
    }

    /// Reads the sender's current state.
    fn read<T>(&self, read: impl FnOnce(&Group, &Member) -> T) -> Result<T, GroupError> {
        self.shard.groups().read(|groups| {
            let group = groups.group(&self.group).ok_or(Rejection::UnknownMember)?;
            Ok(read(group, sender(group, &self.beat)?))
        })
    }
}

impl Coordinator {
    /// Validates a heartbeat, and completes its subscription from the stored one.
    ///
    /// # Errors
    /// If the heartbeat is invalid, its member is fenced, or this node cannot coordinate the group.
    pub async fn check_heartbeat(
        &self,
        beat: KafkaHeartbeat,
    ) -> Result<CheckedHeartbeat, GroupError> {
        if beat.group == dead_letters::GROUP {
            return Err(GroupError::Reserved { group: dead_letters::GROUP });
        }
        let member = member_id("member_id", &beat.member)?;
        beat.check()?;
        let (group, shard) = self.coordinated_with_quorum(&beat.group)?;

        let image = self.node.image();
        let epoch = shard.groups().read(|groups| groups.group(&group).map(Group::epoch));
        let versions = (image.version, epoch.unwrap_or_default());
        let mut checked = CheckedHeartbeat {
            beat,
            shard,
            group,
            member,
            versions,
            subscription: None,
            extends_session: true,
        };
        let Some(stored) = self.subscription_to_review(&checked)? else { return Ok(checked) };

        let sent = checked.beat.subscription(stored)?;
        let mut wanted = request::selection(&sent);
        // A Kafka client reads only topics whose names it has subscribed to.
        wanted.topics.retain(|name| image.names.alias(name.as_str()).is_none());
        if checked.beat.regex.is_some() {
            let matched = self.topics_matching(user_of(&checked.beat.host), &wanted.patterns).await;
            if let Err(GroupError::InvalidSubscription(reason)) = matched {
                return Err(HeartbeatError::InvalidRegex(reason).into());
            }
        }
        checked.subscription = Some((sent, wanted));
        Ok(checked)
    }

    /// The stored subscription, if it may select other topics than at the last heartbeat.
    fn subscription_to_review(
        &self,
        checked: &CheckedHeartbeat,
    ) -> Result<Option<KafkaSubscription>, GroupError> {
        let CheckedHeartbeat { beat, shard, group, member, versions, .. } = checked;
        if beat.epoch <= JOIN {
            return Ok(beat.is_join().then(KafkaSubscription::default));
        }

        let reviewed_at =
            self.handovers.read(shard.id(), group, member, |it| it.reviewed_at).flatten();
        let is_sent = beat.topics.is_some() || beat.regex.is_some();
        checked.read(|group, member| {
            // Older metadata than the group's would take topics away from the member.
            let is_outdated = reviewed_at != Some(*versions) && versions.0 >= group.image();
            member.kafka().filter(|_| is_sent || is_outdated).cloned()
        })
    }

    /// Applies a heartbeat. Dropping the future does not cancel a change that it has started.
    ///
    /// # Errors
    /// If the group rejects the member, or this node cannot coordinate the group.
    pub async fn heartbeat_kafka(
        &self,
        mut checked: CheckedHeartbeat,
    ) -> Result<KafkaAssignment, GroupError> {
        let epoch = checked.beat.epoch;
        if epoch < JOIN {
            self.leave_kafka(&checked).await?;
            return Ok(KafkaAssignment { epoch, interval: Duration::ZERO, assigned: None });
        }

        match checked.subscription.take() {
            Some((sent, wanted)) if epoch == JOIN => {
                self.join_kafka(&checked, sent, wanted).await?
            }
            Some((sent, wanted)) => self.subscribe_kafka(&checked, sent, wanted).await?,
            None => {}
        }

        let (step, session) = self.next_step(&checked)?;
        let interval_max = session / INTERVALS_PER_SESSION;
        if let Some(release) = step.release {
            let change =
                self.change_group(&checked.shard, &checked.group, Change::Confirm(release));
            // A client repeats its list only if the request fails, so the response waits for the
            // release. It must still arrive in time for the client to extend its session.
            if let Ok(result) = tokio::time::timeout(interval_max, change).await {
                result?;
            }
        }

        let interval = if step.is_moving { MOVING_INTERVAL } else { INTERVAL };
        let interval_min = *self.write_time.lock() * WRITES_PER_INTERVAL;
        let interval = interval.max(interval_min).min(interval_max);
        Ok(KafkaAssignment { epoch: wire_epoch(step.epoch)?, interval, assigned: step.assigned })
    }

    /// Extends the member's session. Returns its next step and its session timeout.
    fn next_step(&self, checked: &CheckedHeartbeat) -> Result<(Step, Duration), GroupError> {
        let CheckedHeartbeat { beat, group: name, versions, .. } = checked;
        // The leadership may have ended while the request waited.
        let (_, shard) = self.coordinated_with_quorum(name.as_str())?;
        let term = Leadership::of(&shard).term;

        let (step, session_ms) = checked.read(|group, member| {
            self.extend_session(checked, member);
            let step = self.handovers.update((shard.id(), term), name, member, |handover| {
                handover.reviewed_at = Some(*versions);
                handover.step(group, member, beat)
            });
            (step, member.session_timeout_ms())
        })?;

        // After this error, a client sends all fields.
        let step = step.ok_or(GroupError::NotCoordinator { leader: Some(self.node.id) })?;
        Ok((step, Duration::from_millis(u64::from(session_ms))))
    }

    fn extend_session(&self, checked: &CheckedHeartbeat, member: &Member) {
        if checked.extends_session {
            self.sessions.extend(&checked.group, member, self.node.clock.monotonic());
        }
    }

    async fn join_kafka(
        &self,
        checked: &CheckedHeartbeat,
        sent: KafkaSubscription,
        wanted: TopicSelection,
    ) -> Result<(), GroupError> {
        let CheckedHeartbeat { beat, shard, group, member, versions: (_, epoch), .. } = checked;
        wire_epoch(GroupEpoch::new(epoch.get() + 1))?;
        let is_kafka =
            shard.groups().read(|groups| groups.group(group)?.member(member).map(Member::is_kafka));
        if is_kafka == Some(false) {
            return Err(HeartbeatError::Invalid("a Quipu client has this member id").into());
        }

        let subscription = Subscription {
            wanted,
            assignor: beat.assignor()?,
            client: format!("{:.255}", beat.client),
            host: beat.host.clone(),
            instance: beat.instance.clone(),
            session_timeout_ms: self.kafka_session_ms,
            processing_timeout_ms: beat.rebalance_timeout_ms.unsigned_abs(),
        };
        let protocol = KafkaProtocol::Consumer;
        match self.admit_member(shard, group, member, &subscription, Some(sent)).await {
            Err(GroupError::OtherProtocol { .. }) => {
                Err(self.defer_join(group, protocol, &beat.client, &beat.host).await)
            }
            result => result.map(|()| self.waiting.end(group, protocol)),
        }
    }

    /// Records that a consumer waits for the members of the other protocol, and returns its error.
    pub(crate) async fn defer_join(
        &self,
        group: &GroupName,
        protocol: KafkaProtocol,
        client: &str,
        host: &str,
    ) -> GroupError {
        let error = GroupError::WaitsForProtocol {
            group: group.clone(),
            protocol: protocol.other().name(),
        };
        let client: String = client.escape_debug().take(100).collect();
        let consumer = format!("{client} at {host}");
        if self.waiting.record(group, protocol, &consumer, self.node.clock.monotonic()) {
            tracing::warn!(%consumer, %error, "a Kafka consumer waits to join its group");
        }
        tokio::time::sleep(DEFERRAL).await;
        error
    }

    /// Stores the subscription if it has changed.
    async fn subscribe_kafka(
        &self,
        checked: &CheckedHeartbeat,
        sent: KafkaSubscription,
        wanted: TopicSelection,
    ) -> Result<(), GroupError> {
        let is_same = checked.read(|_, member| {
            member.kafka() == Some(&sent)
                && member.topics() == wanted.topics
                && member.patterns() == wanted.patterns
        })?;
        if is_same {
            return Ok(());
        }

        let resolved = self.resolve(user_of(&checked.beat.host), &wanted).await?;
        let TopicSelection { topics, patterns } = wanted;
        let member = checked.member.clone();
        let subscribed = Subscribed { member, topics, patterns, resolved, kafka: Some(sent) };
        self.change_group(&checked.shard, &checked.group, Change::Subscribe(subscribed)).await
    }

    async fn leave_kafka(&self, checked: &CheckedHeartbeat) -> Result<(), GroupError> {
        let CheckedHeartbeat { beat, shard, group, .. } = checked;
        let temporary = beat.epoch == LEAVE_TEMPORARILY;
        // franz-go does not repeat its instance id when it leaves.
        let is_static = beat.instance.is_some()
            || checked.read(|_, member| member.instance().is_some()) == Ok(true);
        if temporary && !is_static {
            return Err(HeartbeatError::Invalid("member epoch -2 needs an instance id").into());
        }

        let leave = checked.read(|_, member| {
            // A static member has a whole session to return.
            self.extend_session(checked, member);
            Leave { temporary, ..leave_of(member) }
        })?;
        self.change_group(shard, group, Change::Leave(leave)).await
    }

    /// Removes a Kafka client for an operator, who may name it by its instance id alone.
    pub(crate) async fn remove_kafka(
        &self,
        shard: &Shard,
        name: &GroupName,
        ids: &MemberIds,
    ) -> Result<(), GroupError> {
        let leave = shard.groups().read(|groups| {
            let group = groups.group(name).ok_or(Rejection::UnknownMember)?;
            let instance = ids.instance.as_deref();
            let id = match instance.and_then(|instance| group.holder(instance)) {
                Some(holder) if ids.member.is_empty() => holder.id().as_str(),
                _ => ids.member.as_str(),
            };
            kafka_member(group, id, instance).map(leave_of)
        })?;
        self.change_group(shard, name, Change::Leave(leave)).await
    }
}

fn leave_of(member: &Member) -> Leave {
    let joined = Some(member.joined());
    Leave { member: member.id().clone(), reason: LeaveReason::Asked, temporary: false, joined }
}
