//! Updates the subscriptions of a shard's groups for new topics and changed partition counts.
//!
//! Patterns are matched in the turns of their users, which can take long. Each group is therefore
//! refreshed on its own, and no other work waits for it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use quipu_group_state::{Group, GroupEpoch, GroupName, Subscribed};
use quipu_metadata::Image;
use quipu_shard::Shard;
use quipu_types::{MetadataVersion, TopicId, TopicName};

use crate::subscription::resolve;
use crate::worker::Change;
use crate::{Coordinator, GroupError};

/// Interval between searches for outdated groups.
const TICK: Duration = Duration::from_millis(500);

/// A group is refreshed whenever one of these changes. The epoch counts because a join or a new
/// subscription may have been resolved against older metadata.
type Versions = (MetadataVersion, GroupEpoch);

/// Refreshes a shard's groups while this node is the leader, until cancelled.
pub(crate) async fn run(coordinator: Arc<Coordinator>, shard: Shard) {
    let mut ticks = quipu_runtime::grid::interval(TICK);
    let mut schedule = Schedule::default();
    let mut refreshes = FuturesUnordered::new();

    loop {
        for name in schedule.start(current_versions(&coordinator, &shard)) {
            refreshes.push(refresh(&coordinator, &shard, name));
        }
        loop {
            tokio::select! {
                biased;
                Some((name, result)) = refreshes.next() => schedule.finish(&name, result),
                _ = ticks.tick() => break,
            }
        }
    }
}

/// Decides which groups to refresh.
#[derive(Default)]
struct Schedule {
    /// The versions at the start of each group's latest refresh, unless that has failed.
    started_at: BTreeMap<GroupName, Versions>,
    running: BTreeSet<GroupName>,
}

impl Schedule {
    /// Returns the outdated groups whose refresh is not running yet.
    fn start(&mut self, current: BTreeMap<GroupName, Versions>) -> Vec<GroupName> {
        self.started_at.retain(|name, _| current.contains_key(name));

        let mut due = Vec::new();
        for (name, versions) in current {
            let is_outdated = self.started_at.get(&name) != Some(&versions);
            if is_outdated && !self.running.contains(&name) {
                self.running.insert(name.clone());
                self.started_at.insert(name.clone(), versions);
                due.push(name);
            }
        }
        due
    }

    fn finish(&mut self, name: &GroupName, result: Result<(), GroupError>) {
        self.running.remove(name);
        if let Err(error) = result {
            tracing::warn!(group = name.as_str(), %error, "cannot refresh the group's topics yet");
            self.started_at.remove(name);
        }
    }
}

/// The versions of the groups that have members. Empty unless this node is the leader.
fn current_versions(coordinator: &Coordinator, shard: &Shard) -> BTreeMap<GroupName, Versions> {
    let mut versions = BTreeMap::new();
    if !shard.is_ready_leader() {
        return versions;
    }

    let metadata = coordinator.node.image().version;
    shard.groups().read(|groups| {
        for name in groups.names() {
            let Some(group) = groups.group(name) else { continue };
            if group.members().next().is_some() {
                versions.insert(name.clone(), (metadata, group.epoch()));
            }
        }
    });
    versions
}

async fn refresh(
    coordinator: &Coordinator,
    shard: &Shard,
    name: GroupName,
) -> (GroupName, Result<(), GroupError>) {
    let image = coordinator.node.image();
    let clock = &coordinator.node.clock;

    // No entry is applied while the groups are being read, so the patterns are matched afterwards.
    let submitted = shard.groups().read(|groups| groups.group(&name).map(patterns_of));
    let mut matches = Matches::new();
    for (patterns, user) in submitted.unwrap_or_default() {
        let topics = coordinator.patterns.topics(&user, &patterns, &image, clock).await;
        matches.insert(patterns, topics.ok());
    }

    let changes = shard.groups().read(|groups| {
        let Some(group) = groups.group(&name) else { return Vec::new() };
        changes_of(group, &image, &matches)
    });
    let updates = changes.into_iter().map(|change| coordinator.change_group(shard, &name, change));
    let results = join_all(updates).await;
    (name, results.into_iter().collect())
}

/// Each list of patterns in a group, with a user who has submitted it.
fn patterns_of(group: &Group) -> BTreeMap<Vec<String>, String> {
    let mut lists = BTreeMap::<Vec<String>, String>::new();
    for member in group.members() {
        if !lists.contains_key(member.patterns()) {
            lists.insert(member.patterns().to_vec(), member.user().to_owned());
        }
    }
    lists
}

/// The topics that each list of patterns matches in one image. `None` if the patterns no longer
/// compile.
type Matches = BTreeMap<Vec<String>, Option<Arc<[TopicId]>>>;

/// The changes that a metadata image causes in a group.
fn changes_of(group: &Group, image: &Image, matches: &Matches) -> Vec<Change> {
    let mut changes = Vec::new();
    // If this node's metadata image is older than the image that the group was resolved against,
    // change nothing until this node has caught up.
    if image.version < group.image() {
        return changes;
    }

    // Most members have the same subscription, so resolve each distinct one once.
    let mut lists: BTreeMap<(&[TopicName], &[String]), Vec<TopicId>> = BTreeMap::new();
    for member in group.members() {
        let Some(Some(matched)) = matches.get(member.patterns()) else { continue };
        let resolved = lists
            .entry((member.topics(), member.patterns()))
            .or_insert_with(|| resolve(member.topics(), matched, image));
        if resolved != member.resolved() {
            let subscribed = Subscribed {
                member: member.id().clone(),
                topics: member.topics().to_vec(),
                patterns: member.patterns().to_vec(),
                resolved: resolved.clone(),
                kafka: None,
            };
            changes.push(Change::Subscribe(subscribed));
        }
    }

    let has_new_partitions = group.topics().iter().any(|(topic, count)| {
        image.topic_by_id(topic).is_some_and(|record| record.partitions.len() > *count as usize)
    });
    // The group may lack a subscribed topic, because a command that was computed while another
    // command was in flight may have omitted it.
    let is_missing =
        |topic: &TopicId| image.topic_by_id(topic).is_some() && !group.topics().contains_key(topic);
    let is_incomplete = lists.values().flatten().any(is_missing);
    if changes.is_empty() && (is_incomplete || has_new_partitions) {
        changes.push(Change::Recount);
    }
    changes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_is_refreshed_after_each_change_or_failure_while_another_is_slow() {
        let names = ["quick", "slow"].map(|name| GroupName::new(name).unwrap());
        let [quick, slow] = &names;
        let at = |metadata, epoch| {
            let versions = (MetadataVersion::new(metadata), GroupEpoch::new(epoch));
            BTreeMap::from(names.clone().map(|name| (name, versions)))
        };
        let mut schedule = Schedule::default();
        assert_eq!(schedule.start(at(1, 1)), names);

        let failure = Err(GroupError::NotFormed);
        for (result, current) in [(Ok(()), at(2, 1)), (Ok(()), at(2, 2)), (failure, at(2, 2))] {
            schedule.finish(quick, result);
            assert_eq!(schedule.start(current), std::slice::from_ref(quick));
        }

        schedule.finish(quick, Ok(()));
        schedule.finish(slow, Ok(()));
        assert_eq!(schedule.start(at(2, 2)), std::slice::from_ref(slow));
    }
}
