//! Periodic work for the groups of one shard: expiring sessions and positions.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use quipu_group_state::{Command, GroupName, Leave, LeaveReason, Member, Outcome, Refusal};
use quipu_node::error::RouteError;
use quipu_runtime::{Deadline, grid};
use quipu_shard::Shard;
use quipu_types::{Term, TopicId, dead_letters};

use crate::classic::{Leadership, has_native_members};
use crate::session::{Overdue, SessionLimits, Timers};
use crate::worker::Change;
use crate::{Coordinator, GroupError};

/// Interval between session checks.
const TICK: Duration = Duration::from_millis(500);
/// If a tick is this late, this node is assumed to have been paused and unable to receive
/// heartbeats.
const PAUSE_THRESHOLD: Duration = Duration::from_secs(2);
/// Interval between sweeps. A sweep removes expired groups, and positions in deleted topics.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);
/// How long the group that records settled dead letters may be unused before an empty offset commit
/// resets its age. Without that commit, it could expire like any unused group.
const RENEW_AFTER_MS: u64 = 24 * 3_600_000;
/// A new leader waits this long before it expires any group.
const EXPIRY_DELAY: Duration = Duration::from_secs(3_600);
/// Timeout of a sweep, and of the offset commits that keep groups from expiring.
const SWEEP_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs the periodic work for a shard's groups while this node is the leader, until cancelled.
pub(crate) async fn run(coordinator: Arc<Coordinator>, shard: Shard) {
    let mut keeper = Keeper { coordinator, shard, leader: None };
    loop {
        grid::sleep(TICK).await;
        keeper.tick().await;
    }
}

struct Keeper {
    coordinator: Arc<Coordinator>,
    shard: Shard,
    leader: Option<LeaderState>,
}

/// State that is kept while this node is the leader. Times are on the monotonic clock.
struct LeaderState {
    term: Term,
    since: Duration,
    ticked_at: Duration,
    swept_at: Duration,
}

/// A member that is to be removed.
struct OverdueMember {
    group: GroupName,
    why: Overdue,
    leave: Leave,
}

impl Keeper {
    async fn tick(&mut self) {
        self.shard
            .groups()
            .read(|groups| self.coordinator.handovers.prune(self.shard.id(), groups));
        if !self.shard.is_ready_leader() {
            self.coordinator.classic.clear(self.shard.id());
            if self.leader.is_some() {
                self.leader = None;
                let shard_groups = self.names();
                self.coordinator.sessions.retain(|group| !shard_groups.contains(group));
            }
            return;
        }

        self.coordinator.record_takeover(&self.shard);
        let now = self.coordinator.node.clock.monotonic();
        let term = self.shard.group().status().borrow().term;

        let has_missed_heartbeats = self.leader.as_ref().is_none_or(|leader| {
            leader.term != term || now.saturating_sub(leader.ticked_at) > PAUSE_THRESHOLD
        });
        if has_missed_heartbeats {
            let same_term = self.leader.as_ref().filter(|leader| leader.term == term);
            let since = same_term.map_or(now, |leader| leader.since);
            self.leader = Some(LeaderState { term, since, ticked_at: now, swept_at: now });
        }
        let timers = if has_missed_heartbeats { Timers::Restart } else { Timers::Continue };

        let is_native = |group: &GroupName| has_native_members(&self.shard, group);
        let classic = &self.coordinator.classic;
        let leadership = Leadership::of(&self.shard);
        if self.coordinator.node.consensus.has_majority(self.shard.group()) {
            classic.expire(leadership, now, timers, is_native);
        } else {
            classic.suspend(leadership, now);
        }

        self.expire_members(now, timers).await;

        let Some(leader) = &mut self.leader else { return };
        if now.saturating_sub(leader.swept_at) >= SWEEP_INTERVAL {
            leader.swept_at = now;
            self.coordinator.classic.delete_unused(leadership);
            self.coordinator.waiting.prune(now);
            self.renew_dead_letter_group().await;
            self.sweep().await;
        }

        // Update the tick time last, so that slow work above is not mistaken for a pause of the
        // node.
        if let Some(leader) = &mut self.leader {
            leader.ticked_at = self.coordinator.node.clock.monotonic();
        }
    }

    fn names(&self) -> BTreeSet<GroupName> {
        self.shard.groups().read(|groups| groups.names().cloned().collect())
    }

    /// Removes members whose session has expired, and members that have not released revoked
    /// partitions in time.
    async fn expire_members(&self, now: Duration, timers: Timers) {
        let overdue = self.review_sessions(now, timers);
        join_all(overdue.into_iter().map(|member| self.remove_member(member, now))).await;
    }

    fn review_sessions(&self, now: Duration, timers: Timers) -> Vec<OverdueMember> {
        self.shard.groups().read(|groups| {
            let mut overdue = Vec::new();
            for name in groups.names() {
                let Some(group) = groups.group(name) else { continue };
                let limits = group
                    .members()
                    .map(|member| (member.id().clone(), SessionLimits::new(group, member)));
                for (member, why) in self.coordinator.sessions.review(name, limits, now, timers) {
                    let reason = match why {
                        Overdue::Silent | Overdue::Gone => LeaveReason::SessionExpired,
                        Overdue::Holding => LeaveReason::ProcessingTimeout,
                    };
                    let joined = group.member(&member).map(Member::joined);
                    let leave = Leave { member, reason, temporary: false, joined };
                    overdue.push(OverdueMember { group: name.clone(), why, leave });
                }
            }
            overdue
        })
    }

    async fn remove_member(&self, overdue: OverdueMember, now: Duration) {
        let OverdueMember { group, why, leave } = overdue;
        let member = leave.member.clone();
        let why_text = why.reason();
        tracing::info!(group = group.as_str(), %member, why = why_text, "removing a group member");

        match self.coordinator.change_group(&self.shard, &group, Change::Leave(leave)).await {
            Ok(()) => {
                why.count();
                self.coordinator.sessions.remove_silent(&group, &member, now);
            }
            // The member has rejoined in the meantime, and its new session continues.
            Err(GroupError::Refused(Refusal::StaleLeave { .. })) => {}
            Err(error) => {
                tracing::warn!(group = group.as_str(), %member, %error, "cannot remove the expired member")
            }
        }
    }

    /// Renews the group that records which dead letters are settled. That group never has members,
    /// so it would otherwise expire, and all settled dead letters would count as open again. An
    /// empty offset commit resets the group's age.
    async fn renew_dead_letter_group(&self) {
        let now_ms = self.coordinator.node.clock.cluster_ms();
        let due_group = self.shard.groups().read(|groups| {
            let group = groups.names().find(|name| name.as_str() == dead_letters::GROUP)?;
            let since = groups.group(group)?.empty_since()?;
            let age_ms = u64::try_from(now_ms.saturating_sub(since.get())).unwrap_or(0);
            if age_ms >= RENEW_AFTER_MS { Some(group.clone()) } else { None }
        });

        let Some(group) = due_group else { return };
        let deadline = Deadline::after(&self.coordinator.node.clock, SWEEP_TIMEOUT);
        let command = Command::Commit { group, member: None, offsets: Vec::new() };
        if let Err(error) = self.coordinator.propose_group(&self.shard, &command, deadline).await {
            tracing::warn!(%error, "cannot renew the group of settled dead letters yet");
        }
    }

    /// Renews the groups that have classic members, because they look empty to the replicated state
    /// and would expire if their members commit nothing. Returns whether all were renewed.
    async fn renew_classic_groups(&self) -> bool {
        let mut names = self.coordinator.classic.names(Leadership::of(&self.shard));
        self.shard.groups().read(|groups| names.retain(|name| groups.group(name).is_some()));
        let deadline = Deadline::after(&self.coordinator.node.clock, SWEEP_TIMEOUT);
        let renewals = names.into_iter().map(async |group| {
            let command = Command::Commit { group, member: None, offsets: Vec::new() };
            self.coordinator.propose_group(&self.shard, &command, deadline).await.is_ok()
        });
        join_all(renewals).await.into_iter().all(|is_renewed| is_renewed)
    }

    /// Removes groups that have been unused for too long, and positions in deleted topics.
    async fn sweep(&self) {
        // Expire groups only if the clock is trusted. With a wrong clock, a group that was just
        // used could appear to have been unused for years.
        let now = self.coordinator.node.clock.monotonic();
        let has_led_long_enough = self
            .leader
            .as_ref()
            .is_some_and(|leader| now.saturating_sub(leader.since) >= EXPIRY_DELAY);
        let is_time_trusted = self.coordinator.node.is_clock_trusted() && has_led_long_enough;

        // By default, positions are kept as long as their topics exist.
        let is_renewed = self.coordinator.retention.is_some() && self.renew_classic_groups().await;
        let retention =
            if is_time_trusted && is_renewed { self.coordinator.retention } else { None };

        let mut topics: BTreeSet<TopicId> = BTreeSet::new();
        let mut has_empty_group = false;
        self.shard.groups().read(|groups| {
            for group in groups.names().filter_map(|name| groups.group(name)) {
                topics.extend(group.offsets().map(|(partition, _)| partition.topic));
                has_empty_group |= group.empty_since().is_some();
            }
        });
        let may_expire_groups = retention.is_some() && has_empty_group;

        let deadline = Deadline::after(&self.coordinator.node.clock, SWEEP_TIMEOUT);
        let known = self.coordinator.node.image_with_topics(topics.iter().copied(), deadline).await;
        let is_deleted = |topic: &TopicId| {
            known.image.topic_by_id(topic).is_none()
                && matches!(known.missing_topic_error(*topic), RouteError::UnknownTopicId { .. })
        };
        let gone: Vec<TopicId> = topics.into_iter().filter(is_deleted).collect();
        if gone.is_empty() && !may_expire_groups {
            return;
        }

        // No group reaches the age `u64::MAX`, so with that value none expires.
        let retention_ms = retention
            .and_then(|retention| u64::try_from(retention.as_millis()).ok())
            .unwrap_or(u64::MAX);
        let command = Command::Sweep { retention_ms, gone };
        match self.coordinator.propose_group(&self.shard, &command, deadline).await {
            Ok(Outcome::Swept { groups, offsets }) if groups + offsets > 0 => {
                tracing::info!(groups, offsets, "removed expired groups and positions");
            }
            Ok(_) => {}
            Err(error) => tracing::debug!(%error, "cannot remove expired positions yet"),
        }
    }
}
