//! One member's stream: the member reports its subscription and the partitions that it holds, and
//! receives its assignment.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use quipu_consensus::RaftGroupStatus;
use quipu_group_state::{
    Assignment, Assignor, Confirmation, GroupEpoch, GroupName, Join, KafkaSubscription, Leave,
    LeaveReason, MemberId, Refusal, Subscribed, user_of,
};
use quipu_metadata::Image;
use quipu_node::error::RouteError;
use quipu_runtime::Deadline;
use quipu_shard::Shard;
use quipu_types::{PartitionId, TopicId, TopicName};
use tokio::sync::watch;

use crate::classic::Leadership;
use crate::session::Session;
use crate::subscription::TopicSelection;
use crate::worker::Change;
use crate::{Coordinator, GroupError, subscription};

/// The session timeout of a member that does not specify one (Kafka's default).
const SESSION_TIMEOUT_MS_DEFAULT: u32 = 45_000;
const SESSION_TIMEOUT_MS_BOUNDS: RangeInclusive<u32> = 6_000..=1_800_000;
/// The processing timeout of a member that does not specify one (Kafka's default).
const PROCESSING_TIMEOUT_MS_DEFAULT: u32 = 300_000;
const PROCESSING_TIMEOUT_MS_BOUNDS: RangeInclusive<u32> = 1_000..=86_400_000;
/// Heartbeats are sent at least this often, so that a short session survives a few lost heartbeats.
const HEARTBEAT_INTERVAL_MAX: Duration = Duration::from_secs(3);
/// How long a heartbeat waits while the coordinator cannot reach a quorum.
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a waiting heartbeat checks whether a quorum is reachable again.
const MAJORITY_POLL: Duration = Duration::from_millis(250);
/// How long the response to a heartbeat waits for the commit of the releases that it reports.
const RELEASE_WAIT: Duration = Duration::from_secs(1);
/// Heartbeats per session timeout.
const HEARTBEATS_PER_SESSION: u32 = 10;

/// Partitions a member holds.
pub type Held = BTreeMap<TopicId, Vec<u32>>;

/// The first request on a member's stream.
#[derive(Clone, Debug)]
pub struct JoinCommand {
    pub group: String,
    /// The member's own id.
    pub member: String,
    /// 0 to join as a new member; otherwise the last epoch that the member received.
    pub epoch: u64,
    /// The member's identity and subscription.
    pub subscription: Subscription,
    /// The partitions that it holds.
    pub held: Held,
}

/// A member's identity and subscription.
#[derive(Clone, Debug)]
pub struct Subscription {
    /// Topics and patterns.
    pub wanted: TopicSelection,
    /// The partition assignment strategy.
    pub assignor: Assignor,
    /// Name of the service.
    pub client: String,
    /// The host on which it runs.
    pub host: String,
    /// Its static instance id, if it has one.
    pub instance: Option<String>,
    /// The session timeout, or 0 for the default. Unit: milliseconds.
    pub session_timeout_ms: u32,
    /// How long its handler may take, or 0 for the default. Unit: milliseconds.
    pub processing_timeout_ms: u32,
}

/// A subsequent request on a member's stream.
#[derive(Clone, Debug, Default)]
pub struct Heartbeat {
    /// The last epoch that the member received.
    pub epoch: u64,
    /// Its subscription, if it changed.
    pub wanted: Option<TopicSelection>,
    /// The partitions that it holds, if they changed.
    pub held: Option<Held>,
    /// Set if the member is leaving.
    pub leaving: Option<Leaving>,
}

/// Whether a member is still in its group after a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeartbeatOutcome {
    Stayed,
    Left,
}

/// How a member leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leaving {
    /// Permanently.
    Now,
    /// Temporarily: a static member that will return.
    Temporarily,
    /// Its handler took too long.
    Stuck,
}

/// A member's connection to its group, which lasts as long as the member's stream. Dropping this
/// value ends the stream, but the member stays in the group until its session times out.
/// [`Self::client_left`] removes the member sooner.
pub struct Membership {
    coordinator: Arc<Coordinator>,
    shard: Shard,
    group: GroupName,
    member: MemberId,
    user: String,
    stream: u64,
    session_timeout: Duration,
    changes: watch::Receiver<u64>,
    raft_status: watch::Receiver<RaftGroupStatus>,
    images: watch::Receiver<Arc<Image>>,
    last_sent: Option<Assignment>,
    /// The partitions that the member last reported holding, with sorted indexes.
    held: Held,
    /// The commit of releases that has taken longer than [`RELEASE_WAIT`].
    releasing: Option<Shared<BoxFuture<'static, Result<(), GroupError>>>>,
}

impl std::fmt::Debug for Membership {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Membership").field("member", &self.member).finish_non_exhaustive()
    }
}

impl Subscription {
    fn fill_in_defaults(&mut self) {
        if self.session_timeout_ms == 0 {
            self.session_timeout_ms = SESSION_TIMEOUT_MS_DEFAULT;
        }
        if self.processing_timeout_ms == 0 {
            self.processing_timeout_ms = PROCESSING_TIMEOUT_MS_DEFAULT;
        }
    }

    fn check(&self) -> Result<(), GroupError> {
        check_bounds("session_timeout_ms", self.session_timeout_ms, SESSION_TIMEOUT_MS_BOUNDS)?;
        check_bounds(
            "processing_timeout_ms",
            self.processing_timeout_ms,
            PROCESSING_TIMEOUT_MS_BOUNDS,
        )?;
        if let Some(instance) = &self.instance {
            member_id("instance_id", instance)?;
        }
        Ok(())
    }
}

fn check_bounds(
    field: &'static str,
    actual: u32,
    bounds: RangeInclusive<u32>,
) -> Result<(), GroupError> {
    if bounds.contains(&actual) {
        return Ok(());
    }
    let (min, max) = bounds.into_inner();
    Err(GroupError::OutOfBounds {
        field,
        actual: u64::from(actual),
        bounds: format!("{min} to {max}, or 0 for the default"),
    })
}

pub(crate) fn member_id(field: &'static str, given: &str) -> Result<MemberId, GroupError> {
    MemberId::new(given).map_err(|source| GroupError::InvalidMember { field, source })
}

impl Coordinator {
    /// Adds a client to a group, or resumes a member that lost its stream.
    ///
    /// Dropping the future may leave a member in the group until its session times out.
    ///
    /// # Errors
    /// [`GroupError`]. After `UNKNOWN_MEMBER` the member must rejoin with epoch 0.
    pub async fn join_group(
        self: &Arc<Self>,
        mut command: JoinCommand,
    ) -> Result<Membership, GroupError> {
        let (group, shard) = self.coordinated(&command.group)?;
        let member = member_id("member_id", &command.member)?;
        command.subscription.fill_in_defaults();
        command.subscription.check()?;

        let session_ms = command.subscription.session_timeout_ms;
        let session_timeout = Duration::from_millis(u64::from(session_ms));
        let stream = self.next_stream();

        if command.epoch == 0 {
            self.admit_member(&shard, &group, &member, &command.subscription, None).await?;
        } else {
            let is_known = shard.groups().read(|groups| {
                // A member that left temporarily has dropped all its state and must rejoin as new.
                let member = groups.group(&group).and_then(|group| group.member(&member));
                member.is_some_and(|member| !member.is_away() && !member.is_kafka())
            });
            if !is_known {
                let member = command.member;
                return Err(Refusal::UnknownMember { group, member }.into());
            }
        }

        let now = self.node.clock.monotonic();
        let session = Session::new(now, session_timeout, stream);
        if command.epoch == 0 {
            self.sessions.open(&group, &member, session);
        } else {
            self.sessions.resume(&group, &member, session);
        }

        let mut membership = Membership {
            coordinator: Arc::clone(self),
            changes: shard.groups().changes(&group),
            raft_status: shard.group().status(),
            images: self.node.metadata.watch(),
            shard,
            group,
            member,
            user: user_of(&command.subscription.host).to_owned(),
            stream,
            session_timeout,
            last_sent: None,
            held: Held::new(),
            releasing: None,
        };

        if command.epoch > 0 {
            membership.resubscribe(command.subscription.wanted).await?;
            let held = Some(command.held);
            let beat = Heartbeat { epoch: command.epoch, wanted: None, held, leaving: None };
            membership.handle_heartbeat(beat).await?;
        }
        Ok(membership)
    }

    pub(crate) async fn admit_member(
        &self,
        shard: &Shard,
        group: &GroupName,
        member: &MemberId,
        subscription: &Subscription,
        kafka: Option<KafkaSubscription>,
    ) -> Result<(), GroupError> {
        // A topic that this node learns of only after the join would be read from its beginning.
        let image = self.node.image();
        let is_known =
            |name| image.names.topics_of(name).iter().all(|topic| image.topic(topic).is_some());
        if !subscription.wanted.topics.iter().all(is_known) {
            self.node.confirm_image(self.node.commit_deadline()).await;
        }

        let resolved = self.resolve(user_of(&subscription.host), &subscription.wanted).await?;
        // The holder of the instance id may be replaced immediately unless its stream is open. A
        // Kafka client has no stream, and holds the id until it leaves or expires.
        let dead_holder = shard.groups().read(|groups| {
            let holder = groups.group(group)?.holder(subscription.instance.as_deref()?)?;
            let session = self.sessions.get(group, holder.id());
            let is_live = holder.is_kafka() || session.is_some_and(|it| it.stream.is_some());
            (!is_live).then(|| holder.id().clone())
        });

        let join = Join {
            member: member.clone(),
            instance: subscription.instance.clone(),
            replaces: dead_holder,
            client: subscription.client.clone(),
            host: subscription.host.clone(),
            topics: subscription.wanted.topics.clone(),
            patterns: subscription.wanted.patterns.clone(),
            resolved,
            assignor: subscription.assignor,
            session_timeout_ms: subscription.session_timeout_ms,
            processing_timeout_ms: subscription.processing_timeout_ms,
            kafka,
        };

        let _block = self.classic.block_joins((Leadership::of(shard), group), |classic| {
            if classic.member_count() > 0 {
                return Err(GroupError::OtherProtocol { group: group.clone(), members: "Kafka" });
            }
            Ok(())
        })?;
        self.change_group(shard, group, Change::Join(join)).await
    }

    /// The names of the topics that match any of the patterns, which `user` has submitted.
    ///
    /// # Errors
    /// `InvalidSubscription`, which identifies the invalid pattern.
    pub async fn topics_matching(
        &self,
        user: &str,
        patterns: &[String],
    ) -> Result<Vec<TopicName>, GroupError> {
        let image = self.node.image();
        let matched = self.patterns.topics(user, patterns, &image, &self.node.clock).await?;
        Ok(matched.iter().filter_map(|id| Some(image.topic_by_id(id)?.name.clone())).collect())
    }

    /// Resolves a member's subscription to the topics that it currently matches.
    pub(crate) async fn resolve(
        &self,
        user: &str,
        wanted: &TopicSelection,
    ) -> Result<Vec<TopicId>, GroupError> {
        let image = self.node.image();
        let patterns = &self.patterns;
        let matched = patterns.topics(user, &wanted.patterns, &image, &self.node.clock).await?;
        Ok(subscription::resolve(&wanted.topics, &matched, &image))
    }
}

impl Membership {
    /// The interval at which the member must send heartbeats.
    #[must_use]
    pub fn heartbeat_interval(&self) -> Duration {
        (self.session_timeout / HEARTBEATS_PER_SESSION).min(HEARTBEAT_INTERVAL_MAX)
    }

    /// Handles a heartbeat.
    ///
    /// # Errors
    /// Any [`GroupError`] ends the stream.
    pub async fn handle_heartbeat(
        &mut self,
        beat: Heartbeat,
    ) -> Result<HeartbeatOutcome, GroupError> {
        self.check_leads()?;
        self.wait_for_quorum().await?;

        let sessions = &self.coordinator.sessions;
        let now = self.coordinator.node.clock.monotonic();
        let is_current_stream =
            sessions.record_heartbeat(&self.group, &self.member, self.stream, now);
        if !is_current_stream {
            return Err(GroupError::Superseded { member: self.member.to_string() });
        }

        if let Some(leaving) = beat.leaving {
            self.leave(leaving).await?;
            return Ok(HeartbeatOutcome::Left);
        }

        if let Some(wanted) = beat.wanted {
            self.update_subscription(wanted).await?;
        }
        if let Some(held) = beat.held {
            self.held = held;
            for indexes in self.held.values_mut() {
                indexes.sort_unstable();
            }
        }

        // Check for released partitions even if the heartbeat reported no change. A partition may
        // have been revoked before the member ever held it.
        self.confirm_releases(beat.epoch).await?;
        Ok(HeartbeatOutcome::Stayed)
    }

    /// Gives the member only its session timeout to release revoked partitions, if it may no longer
    /// read one of their topics.
    pub fn limit_release_time(&self, is_unreadable: impl Fn(TopicId) -> bool) {
        let owned =
            self.shard.groups().read(|groups| groups.group(&self.group)?.assignment(&self.member));
        let is_denied =
            owned.is_some_and(|it| it.revoking.iter().any(|id| is_unreadable(id.topic)));
        self.coordinator.sessions.set_denied(&self.group, &self.member, is_denied);
    }

    fn check_leads(&self) -> Result<(), GroupError> {
        self.coordinator.node.led_shard(self.shard.id()).map(drop).map_err(GroupError::from)
    }

    /// Waits until a quorum of the shard's voters is reachable. A leader whose followers do not
    /// respond does not step down, although another leader may have been elected. Heartbeats are
    /// therefore acknowledged only while a quorum is reachable. Otherwise a deposed coordinator
    /// could make a member assume that its session is still alive. A member that waits too long for
    /// the response looks for another coordinator.
    async fn wait_for_quorum(&self) -> Result<(), GroupError> {
        let consensus = &self.coordinator.node.consensus;
        let clock = &self.coordinator.node.clock;
        let deadline = Deadline::after(clock, MAJORITY_TIMEOUT);
        while !consensus.has_majority(self.shard.group()) {
            if deadline.is_past(clock) {
                return Err(RouteError::NotLeader { leader: None }.into());
            }
            tokio::time::sleep(MAJORITY_POLL).await;
        }
        Ok(())
    }

    async fn leave(&self, leaving: Leaving) -> Result<(), GroupError> {
        let reason = match leaving {
            Leaving::Now | Leaving::Temporarily => LeaveReason::Asked,
            Leaving::Stuck => LeaveReason::ProcessingTimeout,
        };
        let temporary = leaving == Leaving::Temporarily;

        // `joined` is not needed here, because the session check in `handle_heartbeat` has
        // confirmed that this stream belongs to the current membership.
        let leave = Leave { member: self.member.clone(), reason, temporary, joined: None };
        self.coordinator.change_group(&self.shard, &self.group, Change::Leave(leave)).await?;
        if !temporary {
            self.coordinator.sessions.remove(&self.group, &self.member);
        }
        Ok(())
    }

    /// Applies the subscription with which the member resumes, without extending its session.
    async fn resubscribe(&self, wanted: TopicSelection) -> Result<(), GroupError> {
        self.wait_for_quorum().await?;
        let session = self.coordinator.sessions.get(&self.group, &self.member);
        if session.and_then(|it| it.stream) != Some(self.stream) {
            return Err(GroupError::Superseded { member: self.member.to_string() });
        }
        self.update_subscription(wanted).await
    }

    /// Updates the subscription if it has changed.
    async fn update_subscription(&self, wanted: TopicSelection) -> Result<(), GroupError> {
        let resolved = self.coordinator.resolve(&self.user, &wanted).await?;
        let is_same = self.shard.groups().read(|groups| {
            let member = groups.group(&self.group).and_then(|group| group.member(&self.member));
            member.is_some_and(|member| {
                member.topics() == wanted.topics
                    && member.patterns() == wanted.patterns
                    && member.resolved() == resolved
            })
        });

        if is_same {
            return Ok(());
        }

        let TopicSelection { topics, patterns } = wanted;
        let subscribed =
            Subscribed { member: self.member.clone(), topics, patterns, resolved, kafka: None };
        self.coordinator.change_group(&self.shard, &self.group, Change::Subscribe(subscribed)).await
    }

    /// Frees revoked partitions that the member no longer holds, so that they can be reassigned.
    async fn confirm_releases(&mut self, epoch: u64) -> Result<(), GroupError> {
        if let Some(releasing) = self.releasing.clone() {
            // A later heartbeat confirms what the member has released in the meantime.
            let Some(result) = releasing.now_or_never() else { return Ok(()) };
            self.releasing = None;
            result?;
        }

        let held = &self.held;
        let is_held = |id: &PartitionId| {
            let indexes = held.get(&id.topic);
            indexes.is_some_and(|indexes| indexes.binary_search(&id.index.get()).is_ok())
        };

        let has_released = self.shard.groups().read(|groups| {
            let group = groups.group(&self.group)?;
            let assignment = group.assignment(&self.member)?;
            // The absence of a partition from `held` counts as a release only if the member had
            // already received the revocation, as its epoch shows.
            let knows_revocation = |id: &PartitionId| {
                let revoked = group.owner(*id).and_then(|owner| owner.revoked);
                revoked.is_some_and(|revoked| revoked.get() <= epoch)
            };
            Some(assignment.revoking.iter().any(|id| !is_held(id) && knows_revocation(id)))
        });

        let Some(has_released) = has_released else { return Err(self.unknown_member()) };
        if !has_released {
            return Ok(());
        }

        let member = self.member.clone();
        let epoch = GroupEpoch::new(epoch);
        let confirmation = Confirmation { member, epoch, owned: held.clone() };
        let change = Change::Confirm(confirmation);
        let coordinator = Arc::clone(&self.coordinator);
        let shard = self.shard.clone();
        let group = self.group.clone();
        let releasing = async move { coordinator.change_group(&shard, &group, change).await };
        let releasing = releasing.boxed().shared();
        if let Ok(result) = tokio::time::timeout(RELEASE_WAIT, releasing.clone()).await {
            return result;
        }
        self.releasing = Some(releasing);
        Ok(())
    }

    fn unknown_member(&self) -> GroupError {
        let group = self.group.clone();
        let member = self.member.to_string();
        Refusal::UnknownMember { group, member }.into()
    }

    /// Returns the member's current assignment as soon as it differs from the last one returned.
    ///
    /// Cancel-safe: dropping the future loses no update.
    ///
    /// # Errors
    /// The member is no longer in the group, or this node no longer coordinates the group.
    pub async fn next_assignment(&mut self) -> Result<Assignment, GroupError> {
        loop {
            self.changes.borrow_and_update();
            self.raft_status.borrow_and_update();
            let image = Arc::clone(&self.images.borrow_and_update());
            self.check_leads()?;

            let current = self.shard.groups().read(|groups| {
                groups.group(&self.group).and_then(|group| group.assignment(&self.member))
            });
            let mut assignment = current.ok_or_else(|| self.unknown_member())?;
            // Omit topics that are not yet, or no longer, in this node's image. A member could not
            // read them.
            let is_known = |id: &PartitionId| image.topic_by_id(&id.topic).is_some();
            assignment.assigned.retain(is_known);

            if self.last_sent.as_ref() != Some(&assignment) {
                self.last_sent = Some(assignment.clone());
                return Ok(assignment);
            }

            tokio::select! {
                _ = self.changes.changed() => {}
                _ = self.raft_status.changed() => {}
                Ok(()) = self.images.changed() => {}
            }
        }
    }

    /// Ends the stream because the client closed the connection, which also happens when its
    /// process exits. Unless the member returns within a few seconds, its partitions are
    /// reassigned. A member with an instance id is expected to restart, and keeps its partitions
    /// for its session timeout.
    pub fn client_left(self) {
        let is_static = self.shard.groups().read(|groups| {
            let member = groups.group(&self.group).and_then(|group| group.member(&self.member));
            member.is_some_and(|member| member.instance().is_some())
        });
        let disconnected_at =
            if is_static { None } else { Some(self.coordinator.node.clock.monotonic()) };
        self.close(disconnected_at);
    }

    fn close(&self, disconnected_at: Option<Duration>) {
        let sessions = &self.coordinator.sessions;
        sessions.close(&self.group, &self.member, self.stream, disconnected_at);
    }

    /// The epoch that was last sent to the member.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.last_sent.as_ref().map_or(0, |last_sent| last_sent.epoch.get())
    }
}

impl Drop for Membership {
    fn drop(&mut self) {
        self.close(None);
    }
}
