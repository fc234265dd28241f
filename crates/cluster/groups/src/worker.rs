//! Turns group changes into commands. Changes that are queued together are batched into one
//! command.
//!
//! While one command is in flight, further changes accumulate for the next command. A thousand
//! members that join at the same time therefore cause a few epochs, not a thousand.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use quipu_group_state::{
    Command, Confirmation, Group, GroupName, Join, Leave, LeaveReason, Member, MemberId, Outcome,
    Subscribed,
};
use quipu_node::error::RouteError;
use quipu_runtime::Deadline;
use quipu_shard::Shard;
use quipu_types::{TopicId, limits};
use tokio::sync::{mpsc, oneshot};

use crate::command::{decode_outcome, encode_command};
use crate::{Coordinator, GroupError, subscription};

/// Maximum number of queued changes. Beyond this, back-pressure is applied to the members' streams.
pub(crate) const CHANGES_MAX: usize = 4_096;
/// Size of a topic id in an encoded command, including the quotes and a comma.
const TOPIC_ID_BYTES: usize = 39;

/// A change to a group.
#[derive(Clone, Debug)]
pub(crate) enum Change {
    /// A member joins.
    Join(Join),
    /// A member leaves.
    Leave(Leave),
    /// A member changed its subscription, or new topics match it.
    Subscribe(Subscribed),
    /// The partition counts of topics changed.
    Recount,
    /// A member released partitions.
    Confirm(Confirmation),
}

/// A queued change and the channel for its result.
#[derive(Debug)]
pub(crate) struct PendingChange {
    group: GroupName,
    change: Change,
    responder: oneshot::Sender<Result<(), GroupError>>,
}

/// The queue to which changes are submitted.
pub(crate) type Inbox = mpsc::Sender<PendingChange>;

impl Coordinator {
    /// Changes a group; resolves once the change is applied.
    pub(crate) async fn change_group(
        &self,
        shard: &Shard,
        group: &GroupName,
        change: Change,
    ) -> Result<(), GroupError> {
        let inbox = self
            .inboxes()
            .get(&shard.id())
            .cloned()
            .ok_or(GroupError::NotCoordinator { leader: None })?;

        let (responder, response) = oneshot::channel();
        let pending = PendingChange { group: group.clone(), change, responder };
        inbox.send(pending).await.map_err(|_| GroupError::Route(RouteError::Stopping))?;

        // The change's command may have been proposed, so the outcome is unknown.
        response
            .await
            .map_err(|_| GroupError::Control(quipu_shard::ControlError::LeadershipLost))?
    }

    /// Like [`Self::propose_group`], for a command that no caller's deadline bounds.
    pub(crate) async fn propose_own(
        &self,
        shard: &Shard,
        command: &Command,
    ) -> Result<Outcome, GroupError> {
        let proposal = self.propose_group(shard, command, self.node.commit_deadline());
        let result = self.node.wait_for_commit(shard.id(), proposal).await;
        result.ok_or(quipu_shard::ControlError::Deadline)?
    }

    /// Sends one command to the groups' state machine.
    pub(crate) async fn propose_group(
        &self,
        shard: &Shard,
        command: &Command,
        deadline: Deadline,
    ) -> Result<Outcome, GroupError> {
        decode_outcome(&shard.change_groups(encode_command(command)?, deadline).await?)
    }
}

/// Turns changes into commands until the queue is closed. One task runs per shard.
pub(crate) async fn run(
    coordinator: Arc<Coordinator>,
    shard: Shard,
    mut changes: mpsc::Receiver<PendingChange>,
) {
    loop {
        let mut received = Vec::new();
        let count = changes.recv_many(&mut received, CHANGES_MAX).await;
        if count == 0 {
            // The queue is closed.
            return;
        }

        let mut groups: BTreeMap<GroupName, Vec<PendingChange>> = BTreeMap::new();
        for pending in received {
            groups.entry(pending.group.clone()).or_default().push(pending);
        }

        join_all(
            groups.into_iter().map(|(group, pending)| apply(&coordinator, &shard, group, pending)),
        )
        .await;
    }
}

async fn apply(
    coordinator: &Coordinator,
    shard: &Shard,
    group: GroupName,
    pending: Vec<PendingChange>,
) {
    // One command holds either confirmations or other changes.
    let (confirmations, updates): (Vec<_>, Vec<_>) =
        pending.into_iter().partition(|queued| matches!(queued.change, Change::Confirm(_)));
    for batch in [confirmations, updates] {
        propose_and_respond(coordinator, shard, &group, batch).await;
    }
}

/// Proposes changes as one command, and sends each caller the result of its change.
async fn propose_and_respond(
    coordinator: &Coordinator,
    shard: &Shard,
    group: &GroupName,
    batch: Vec<PendingChange>,
) {
    let (changes, responders): (Vec<Change>, Vec<_>) =
        batch.into_iter().map(|pending| (pending.change, pending.responder)).unzip();
    let results =
        propose_bisecting(&changes, &|batch| propose(coordinator, shard, group, batch).boxed())
            .await;
    for (responder, result) in responders.into_iter().zip(results) {
        // The caller may have stopped waiting.
        drop(responder.send(result));
    }
}

/// Returns the result of each change. If a batch is rejected, it is bisected until the offending
/// change is isolated, so that the other changes still succeed. A batch that is too large is split
/// in the same way.
async fn propose_bisecting<'a, T: Sync>(
    batch: &'a [T],
    propose: &(dyn Fn(&'a [T]) -> BoxFuture<'a, Result<(), GroupError>> + Sync),
) -> Vec<Result<(), GroupError>> {
    if batch.is_empty() {
        return Vec::new();
    }
    let result = propose(batch).await;

    let is_divisible = matches!(result, Err(GroupError::Refused(_) | GroupError::TooLarge { .. }));
    if !is_divisible || batch.len() == 1 {
        return vec![result; batch.len()];
    }

    let (first_half, second_half) = batch.split_at(batch.len() / 2);
    let mut results = Box::pin(propose_bisecting(first_half, propose)).await;
    results.extend(Box::pin(propose_bisecting(second_half, propose)).await);
    results
}

async fn propose(
    coordinator: &Coordinator,
    shard: &Shard,
    group: &GroupName,
    changes: &[Change],
) -> Result<(), GroupError> {
    let command = build_command(coordinator, shard, group, changes)?;
    let started_at = coordinator.node.clock.monotonic();
    coordinator.propose_own(shard, &command).await?;
    coordinator.record_write_time(started_at);
    Ok(())
}

fn build_command(
    coordinator: &Coordinator,
    shard: &Shard,
    group: &GroupName,
    changes: &[Change],
) -> Result<Command, GroupError> {
    let group = group.clone();
    // Keep a member that sent a heartbeat after its expiry was queued.
    let sessions = &coordinator.sessions;
    let now = coordinator.node.clock.monotonic();
    let has_returned = |leave: &Leave| {
        leave.reason == LeaveReason::SessionExpired && sessions.is_live(&group, &leave.member, now)
    };

    let mut joins = Vec::new();
    let mut leaves = Vec::new();
    let mut subscriptions = Vec::new();
    let mut confirmations = Vec::new();
    for change in changes {
        match change.clone() {
            Change::Join(join) => joins.push(join),
            Change::Leave(leave) if has_returned(&leave) => {}
            Change::Leave(leave) => leaves.push(leave),
            Change::Subscribe(subscribed) => subscriptions.push(subscribed),
            Change::Confirm(confirmation) => confirmations.push(confirmation),
            Change::Recount => {}
        }
    }

    if !confirmations.is_empty() {
        return Ok(Command::Confirm { group, confirmations });
    }

    // Resolve the subscriptions again, because the image may have changed since they were queued.
    let image = coordinator.node.image();
    let joined = joins.iter_mut().map(|join| (&join.topics, &join.patterns, &mut join.resolved));
    let changed = subscriptions
        .iter_mut()
        .map(|change| (&change.topics, &change.patterns, &mut change.resolved));
    let subscribed: Vec<_> = joined.chain(changed).collect();

    let mut bytes = 0;
    let limit = limits::GROUP_COMMAND_BYTES_MAX;
    for (topics, patterns, resolved) in subscribed {
        // Matching here would stall all groups of the shard. Without a cached result, the submitted
        // topics stay, and `refresher` corrects them if they are outdated.
        if let Some(matched) = coordinator.patterns.cached_topics(patterns, &image) {
            *resolved = subscription::resolve(topics, &matched, &image);
        }
        // Check the size as the topics are resolved, to bound memory use: each of a thousand
        // members may subscribe to every topic.
        bytes += resolved.len() * TOPIC_ID_BYTES;
        if bytes > limit {
            return Err(GroupError::TooLarge { actual: bytes, limit });
        }
    }

    let topic_ids = topics_after(shard, &group, &joins, &leaves, &subscriptions);
    let topics = subscription::partition_counts(&topic_ids, &image);
    Ok(Command::Update { group, joins, leaves, subscriptions, topics, image: image.version })
}

/// The topics that the group's members subscribe to once these changes are applied.
fn topics_after(
    shard: &Shard,
    group: &GroupName,
    joins: &[Join],
    leaves: &[Leave],
    subscriptions: &[Subscribed],
) -> BTreeSet<TopicId> {
    let joined = joins.iter().map(|join| (&join.member, &join.resolved));
    let changed = subscriptions.iter().map(|change| (&change.member, &change.resolved));
    let new_topics: BTreeMap<&MemberId, &Vec<TopicId>> = joined.chain(changed).collect();
    let mut topics: BTreeSet<TopicId> = new_topics.values().copied().flatten().copied().collect();

    let leaving = leaves.iter().filter(|leave| !leave.temporary).map(|leave| &leave.member);
    let affected: BTreeSet<&MemberId> = new_topics.keys().copied().chain(leaving).collect();
    shard.groups().read(|groups| {
        let members = groups.group(group).into_iter().flat_map(Group::members);
        let unaffected = members.filter(|member| !affected.contains(member.id()));
        // Most members have the same subscription, so deduplicate the lists.
        let lists: BTreeSet<&[TopicId]> = unaffected.map(Member::resolved).collect();
        topics.extend(lists.into_iter().flatten());
    });

    topics
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;
    use quipu_group_state::Refusal;

    use super::*;

    fn refusal() -> GroupError {
        let group = GroupName::new("readers").unwrap();
        GroupError::Refused(Refusal::UnknownGroup { group })
    }

    /// Returns the result of each change and the number of proposals that were needed.
    async fn settled(
        changes: &[u32],
        judge: impl Fn(&[u32]) -> Result<(), GroupError> + Sync,
    ) -> (Vec<Result<(), GroupError>>, usize) {
        let proposals = Mutex::new(0);
        let results = propose_bisecting(changes, &|batch| {
            *proposals.lock() += 1;
            let result = judge(batch);
            async { result }.boxed()
        })
        .await;
        (results, proposals.into_inner())
    }

    #[tokio::test]
    async fn one_rejected_change_does_not_fail_the_other_changes() {
        let changes: Vec<u32> = (0..64).collect();
        for bad in [0, 17, 63] {
            let judge = |batch: &[u32]| if batch.contains(&bad) { Err(refusal()) } else { Ok(()) };
            let (results, proposals) = settled(&changes, judge).await;
            for (change, result) in changes.iter().zip(results) {
                assert_eq!(result.is_err(), *change == bad, "change {change}");
            }
            assert_eq!(proposals, 13, "one proposal of 64 changes, and two of each smaller size");
        }
    }

    #[tokio::test]
    async fn a_batch_is_split_if_it_is_too_large_but_not_after_other_failures() {
        let large = |batch: &[u32]| match batch.len() {
            actual @ 17.. => Err(GroupError::TooLarge { actual, limit: 16 }),
            _ => Ok(()),
        };
        let (results, proposals) = settled(&[1; 64], large).await;
        assert_eq!((results.iter().filter(|it| it.is_ok()).count(), proposals), (64, 7));

        let no_leader = |_: &[u32]| Err(GroupError::NotCoordinator { leader: None });
        let (results, proposals) = settled(&[1; 64], no_leader).await;
        assert_eq!((results.iter().filter(|it| it.is_err()).count(), proposals), (64, 1));
        assert_eq!(settled(&[], no_leader).await, (Vec::new(), 0));
    }
}
