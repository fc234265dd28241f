//! Periodic work for the groups of one shard: expiring sessions, picking up new topics, and
//! expiring positions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use quipu_group_state::{
    Command, Group, GroupName, Leave, LeaveReason, Member, Outcome, Refusal, Subscribed,
};
use quipu_metadata::Image;
use quipu_node::error::RouteError;
use quipu_runtime::Deadline;
use quipu_shard::Shard;
use quipu_types::{MetadataVersion, Term, TopicId, TopicName, dead_letters};

use crate::classic::{Leadership, has_native_members};
use crate::session::{Overdue, SessionLimits};
use crate::subscription::resolve;
use crate::worker::Change;
use crate::{Coordinator, GroupError};

/// Interval between session checks.
const TICK: Duration = Duration::from_millis(500);
/// If a tick is this late, this node is assumed to have been paused and unable to receive
/// heartbeats.
const LATE: Duration = Duration::from_secs(2);
/// Interval between sweeps for expired positions.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);
const DAY_MS: u64 = 24 * 3_600_000;
/// A new leader waits this long before it expires any group.
const SETTLED_AFTER: Duration = Duration::from_secs(3_600);
/// Timeout of a sweep.
const WAIT: Duration = Duration::from_secs(10);

/// Runs the periodic work for a shard's groups while this node is the leader, until cancelled.
pub(crate) async fn run(coordinator: Arc<Coordinator>, shard: Shard) {
    let mut keeper = Keeper { coordinator, shard, led: None };
    loop {
        tokio::time::sleep(TICK).await;
        keeper.tick().await;
    }
}

struct Keeper {
    coordinator: Arc<Coordinator>,
    shard: Shard,
    led: Option<LeaderState>,
}

/// State that is kept while this node is the leader. Times are on the monotonic clock.
struct LeaderState {
    term: Term,
    since: Duration,
    ticked: Duration,
    swept: Duration,
    image: MetadataVersion,
}

impl Keeper {
    async fn tick(&mut self) {
        if !self.shard.is_ready_leader() {
            self.coordinator.classic.clear(self.shard.id());
            if self.led.take().is_some() {
                let ours = self.names();
                self.coordinator.sessions.retain(|group| !ours.contains(group));
            }
            return;
        }

        self.coordinator.record_takeover(&self.shard);
        let now = self.coordinator.node.clock.monotonic();
        let term = self.shard.group().status().borrow().term;

        let is_new = self
            .led
            .as_ref()
            .is_none_or(|led| led.term != term || now.saturating_sub(led.ticked) > LATE);
        if is_new {
            let before = self.led.as_ref().filter(|led| led.term == term);
            let since = before.map_or(now, |led| led.since);
            let image = MetadataVersion::new(0);
            self.led = Some(LeaderState { term, since, ticked: now, swept: now, image });
        }

        let is_native = |group: &GroupName| has_native_members(&self.shard, group);
        let classic = &self.coordinator.classic;
        let leadership = Leadership::of(&self.shard);
        if self.coordinator.node.consensus.has_majority(self.shard.group()) {
            classic.expire(leadership, now, is_new, is_native);
        } else {
            classic.suspend(leadership, now);
        }

        self.expire(now, is_new).await;
        self.refresh().await;

        let Some(led) = &mut self.led else { return };
        if now.saturating_sub(led.swept) >= SWEEP_INTERVAL {
            led.swept = now;
            // Force another refresh of the subscriptions, because a join that was in flight during
            // the last refresh may have been resolved against an older metadata image.
            led.image = MetadataVersion::new(0);
            self.coordinator.classic.delete_unused(leadership);
            self.keep_dead_letters().await;
            self.sweep().await;
        }

        // Update the tick time last, so that slow work above is not mistaken for a pause of the
        // node.
        if let Some(led) = &mut self.led {
            led.ticked = self.coordinator.node.clock.monotonic();
        }
    }

    fn names(&self) -> BTreeSet<GroupName> {
        self.shard.groups().read(|groups| groups.names().cloned().collect())
    }

    /// Removes members whose session has expired, and members that have not released revoked
    /// partitions in time. If `grant` is set, the timers of all members are restarted first.
    async fn expire(&self, now: Duration, grant: bool) {
        let sessions = &self.coordinator.sessions;
        let over = self.shard.groups().read(|groups| {
            let mut over = Vec::new();
            for name in groups.names() {
                let Some(group) = groups.group(name) else { continue };
                let terms =
                    |member: &Member| (member.id().clone(), SessionLimits::new(group, member));
                let overdue = sessions.review(name, group.members().map(terms), now, grant);
                over.extend(overdue.into_iter().map(|(member, why)| {
                    let joined = group.member(&member).map(Member::joined);
                    (name.clone(), member, why, joined)
                }));
            }
            over
        });

        let leaves = over.into_iter().map(async |(group, member, why, joined)| {
            let reason = match why {
                Overdue::Silent | Overdue::Gone => LeaveReason::SessionExpired,
                Overdue::Holding => LeaveReason::ProcessingTimeout,
            };
            let why_text = why.reason();
            tracing::info!(group = group.as_str(), %member, why = why_text, "removing a group member");

            let leave = Leave { member: member.clone(), reason, temporary: false, joined };
            let left =
                self.coordinator.change_group(&self.shard, &group, Change::Leave(leave)).await;
            match left {
                Ok(()) => {
                    why.count();
                    sessions.remove_silent(&group, &member, now);
                }
                // The member has rejoined in the meantime, and its new session continues.
                Err(GroupError::Refused(Refusal::StaleLeave { .. })) => {}
                Err(error) => {
                    tracing::warn!(group = group.as_str(), %member, %error, "cannot remove the expired member")
                }
            }
        });
        join_all(leaves).await;
    }

    /// Updates subscriptions for new topics that match their names or patterns, and for changed
    /// partition counts.
    async fn refresh(&mut self) {
        let image = self.coordinator.node.image();
        if self.led.as_ref().is_none_or(|led| led.image == image.version) {
            return;
        }

        // Applying entries is blocked while the groups are being read, so only collect the patterns
        // here and match them afterwards.
        let patterns: Vec<Vec<String>> = self.shard.groups().read(|groups| {
            let found = groups.names().filter_map(|name| groups.group(name));
            let lists: BTreeSet<&[String]> =
                found.flat_map(Group::members).map(Member::patterns).collect();
            lists.into_iter().map(<[String]>::to_vec).collect()
        });

        let mut matches = Matches::new();
        for patterns in patterns {
            let found = self.coordinator.patterns.topics(&patterns, &image).await;
            matches.insert(patterns, found.ok());
        }

        let mut changes = Vec::new();
        let mut is_whole = true;
        for name in self.names() {
            self.shard.groups().read(|groups| {
                let Some(group) = groups.group(&name) else { return };
                // Members that joined in the meantime are handled on the next tick.
                is_whole &= group.members().all(|member| matches.contains_key(member.patterns()));
                changes.extend(changes_of(&name, group, &image, &matches));
            });
        }

        let made = changes.into_iter().map(async |(group, change)| {
            let changed = self.coordinator.change_group(&self.shard, &group, change).await;
            changed.inspect_err(|error| {
                tracing::warn!(group = group.as_str(), %error, "cannot refresh the group's topics yet");
            })
        });

        // Mark the image as handled only if every change succeeded, so that failures are retried.
        let is_done = join_all(made).await.into_iter().all(|made| made.is_ok()) && is_whole;
        if is_done && let Some(led) = &mut self.led {
            led.image = image.version;
        }
    }

    /// Renews the group that records which dead letters are settled. That group never has members,
    /// so it would otherwise expire, and all settled dead letters would count as open again. An
    /// empty offset commit resets the group's age.
    async fn keep_dead_letters(&self) {
        let now = self.coordinator.node.clock.cluster_ms();
        let old = self.shard.groups().read(|groups| {
            let group = groups.names().find(|name| name.as_str() == dead_letters::GROUP)?;
            let since = groups.group(group)?.empty_since()?;
            let age = u64::try_from(now.saturating_sub(since.get())).unwrap_or(0);
            (age >= DAY_MS).then(|| group.clone())
        });

        let Some(group) = old else { return };
        let deadline = Deadline::after(&self.coordinator.node.clock, WAIT);
        let command = Command::Commit { group, member: None, offsets: Vec::new() };
        if let Err(error) = self.coordinator.propose_group(&self.shard, &command, deadline).await {
            tracing::warn!(%error, "cannot renew the group of settled dead letters yet");
        }
    }

    /// Renews the groups that have classic members, because they look empty to the replicated state
    /// and would expire if their members commit nothing. Returns whether all were renewed.
    async fn keep_classic_groups(&self) -> bool {
        let mut names = self.coordinator.classic.names(Leadership::of(&self.shard));
        self.shard.groups().read(|groups| names.retain(|name| groups.group(name).is_some()));
        let deadline = Deadline::after(&self.coordinator.node.clock, WAIT);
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
        let is_settled = |led: &LeaderState| now.saturating_sub(led.since) >= SETTLED_AFTER;
        let is_time_trusted =
            self.coordinator.node.is_clock_trusted() && self.led.as_ref().is_some_and(is_settled);

        // By default, positions are kept as long as their topics exist.
        let is_renewed = self.coordinator.retention.is_some() && self.keep_classic_groups().await;
        let retention =
            if is_time_trusted && is_renewed { self.coordinator.retention } else { None };

        let (topics, is_due): (BTreeSet<TopicId>, bool) = self.shard.groups().read(|groups| {
            let found = groups.names().filter_map(|name| groups.group(name));
            let mut topics = BTreeSet::new();
            let mut is_due = false;
            for group in found {
                topics.extend(group.offsets().map(|(partition, _)| partition.topic));
                is_due |= retention.is_some() && group.empty_since().is_some();
            }
            (topics, is_due)
        });

        let deadline = Deadline::after(&self.coordinator.node.clock, WAIT);
        let known = self.coordinator.node.image_with_topics(topics.iter().copied(), deadline).await;
        let is_gone = |topic: &TopicId| {
            known.image.topic_by_id(topic).is_none()
                && matches!(known.missing(*topic), RouteError::UnknownTopicId { .. })
        };
        let gone: Vec<TopicId> = topics.into_iter().filter(is_gone).collect();
        if gone.is_empty() && !is_due {
            return;
        }

        let ms = |kept: Duration| u64::try_from(kept.as_millis()).unwrap_or(u64::MAX);
        let retention_ms = retention.map_or(u64::MAX, ms);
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

/// The topics that each list of patterns matches in one image. `None` if the patterns no longer
/// compile.
type Matches = BTreeMap<Vec<String>, Option<Arc<[TopicId]>>>;

/// The changes that a metadata image causes in a group.
fn changes_of(
    name: &GroupName,
    group: &Group,
    image: &Image,
    matches: &Matches,
) -> Vec<(GroupName, Change)> {
    let mut changes = Vec::new();
    // If this node's metadata image is older than the image that the group was resolved against,
    // change nothing until this node has caught up.
    if image.version < group.image() {
        return changes;
    }

    // Most members have the same subscription, so resolve each distinct one once.
    let mut lists: BTreeMap<(&[TopicName], &[String]), Vec<TopicId>> = BTreeMap::new();
    for member in group.members() {
        let wanted = (member.topics(), member.patterns());
        let Some(Some(matched)) = matches.get(wanted.1) else { continue };
        let resolved = lists.entry(wanted).or_insert_with(|| resolve(wanted.0, matched, image));
        if resolved != member.resolved() {
            let subscribed = Subscribed {
                member: member.id().clone(),
                topics: member.topics().to_vec(),
                patterns: member.patterns().to_vec(),
                resolved: resolved.clone(),
            };
            changes.push((name.clone(), Change::Subscribe(subscribed)));
        }
    }

    let counts = |(topic, count): (&TopicId, &u32)| {
        let found = image.topic_by_id(topic).map(|topic| topic.partitions.len());
        found.is_none_or(|found| u32::try_from(found).is_ok_and(|found| found <= *count))
    };
    // The group may lack a subscribed topic, because a command that was computed while another
    // command was in flight may have omitted it.
    let is_missing =
        |topic: &TopicId| image.topic_by_id(topic).is_some() && !group.topics().contains_key(topic);
    let is_incomplete = lists.values().flatten().any(is_missing);
    if changes.is_empty() && (is_incomplete || !group.topics().iter().all(counts)) {
        changes.push((name.clone(), Change::Recount));
    }
    changes
}
