//! A partition with queues, while this node leads it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quipu_delivery::{Command, Queue, Reply, Rules, Subject, Waiting};
use quipu_metadata::TopicRecord;
use quipu_node::Node;
use quipu_node::error::RouteError;
use quipu_partition::PartitionHandle;
use quipu_runtime::Deadline;
use quipu_shard::Shard;
use quipu_types::limits::{QUEUE_DELAY_MAX, SHARD_QUEUE_ENTRIES_MAX};
use quipu_types::queue::{QueueRecord, QueueSettings};
use quipu_types::{Offset, Progress, QueueId, TimestampMs};
use tokio::sync::{OwnedMutexGuard, watch};

use crate::error::QueueError;

/// The longest sleep until a record is due, because the cluster's time can jump.
pub(crate) const SLEEP_MAX: Duration = Duration::from_secs(5);

/// A commit can take this many times as long as the one before it, depending on the flushes that it
/// queues behind.
const COMMIT_SPREAD: u32 = 3;
/// The most that a lock allows for its commit, because a long commit may have been an outage.
const COMMIT_ALLOWANCE_MAX: Duration = Duration::from_secs(30);

/// Minimum number of locks that are granted between two removals of ended locks from [`Holders`]. A
/// removal scans all entries, so the number grows by one for each [`PRUNE_ENTRIES_PER_LOCK`]
/// entries, which keeps the average cost per lock constant.
const PRUNE_LOCKS_MIN: usize = 16;
const PRUNE_ENTRIES_PER_LOCK: usize = 8;

pub(crate) struct LedPartition {
    pub(crate) node: Arc<Node>,
    pub(crate) shard: Shard,
    pub(crate) handle: PartitionHandle,
    /// The latest record of the partition's topic. The channel closes when this node no longer
    /// leads the partition.
    pub(crate) topic: watch::Receiver<Arc<TopicRecord>>,
    /// The sum of the shard's [`EntryShare`]s.
    pub(crate) shard_entries: Arc<AtomicUsize>,
    /// For each queue whose admission is waiting or slow, the offset below which it has found
    /// nothing to admit. Calls need not wait for the admission of records below that offset.
    pub(crate) scanned: watch::Sender<BTreeMap<QueueId, Offset>>,
    /// See [`Self::turn`].
    pub(crate) turns: Mutex<BTreeMap<QueueId, Arc<tokio::sync::Mutex<()>>>>,
    /// The result of the last census, by queue and its epoch.
    pub(crate) waiting: Mutex<BTreeMap<(QueueId, u64), Waiting>>,
    /// For each offset at which a cursor has stalled, the time from which its age counts.
    pub(crate) stalls: Mutex<BTreeMap<Offset, TimestampMs>>,
    pub(crate) holders: Mutex<Holders>,
    /// The end of the wait for a trusted time. From then on the partition is served even if no
    /// other node has reported its time.
    pub(crate) clock_wait: Deadline,
    /// How long the latest command took to commit.
    pub(crate) commit_time: Arc<Mutex<Duration>>,
}

/// The receivers to which this leader has granted locks.
#[derive(Default)]
pub(crate) struct Holders {
    pub(crate) by_lock: BTreeMap<(QueueId, u64), Arc<str>>,
    /// The size of `by_lock` above which the locks that have ended are removed.
    prune_at: usize,
}

/// Entries that count against the bound of their shard until this value is dropped.
pub(crate) struct EntryShare {
    total: Arc<AtomicUsize>,
    entries: usize,
}

impl Drop for EntryShare {
    fn drop(&mut self) {
        self.total.fetch_sub(self.entries, Ordering::Relaxed);
    }
}

/// Watches the queues and the log of a partition.
pub(crate) struct Changes {
    state: watch::Receiver<Arc<quipu_delivery::Queues>>,
    log: watch::Receiver<Progress>,
}

impl Changes {
    /// Waits until either has changed. Fails if the partition is closed.
    pub(crate) async fn next(&mut self) -> Result<(), RouteError> {
        let changed = tokio::select! {
            biased;
            changed = self.state.changed() => changed,
            changed = self.log.changed() => changed,
        };
        changed.map_err(|_| RouteError::NotReady)
    }
}

impl LedPartition {
    /// The changes from now on.
    pub(crate) fn changes(&self) -> Changes {
        let mut changes = Changes { state: self.handle.queues().clone(), log: self.handle.watch() };
        changes.state.mark_unchanged();
        changes.log.mark_unchanged();
        changes
    }

    /// The applied state. Apply waits while it is borrowed, so a second borrow can deadlock.
    pub(crate) fn state(&self) -> watch::Ref<'_, Arc<quipu_delivery::Queues>> {
        self.handle.queues().borrow()
    }

    /// Whether commands may use this node's cluster time. Until a node that has just started
    /// compares clocks, that time is its own clock. If the clock were wrong, commands would deliver
    /// records early, or hide them for too long.
    pub(crate) fn knows_time(&self) -> bool {
        self.clock_wait.is_past(&self.node.clock) || self.node.trusted_time().is_some()
    }

    /// The end of the records that queues may admit.
    pub(crate) fn end(&self) -> Offset {
        self.handle.last_stable()
    }

    pub(crate) fn has_ready(&self, queue: QueueId) -> bool {
        self.state().get(queue).is_some_and(|it| it.ready(self.node.cluster_time(), 1) > 0)
    }

    pub(crate) fn wants_admission(&self, queue: QueueId, end: Offset) -> bool {
        self.state().wants_admission(queue, self.node.cluster_time(), end, self.shard_capacity())
    }

    pub(crate) fn postponement(&self, queue: QueueId, log: Progress) -> Option<Command> {
        self.state().postponement(queue, self.node.cluster_time(), log, self.shard_capacity())
    }

    /// The time until the queue's next delay ends, if that is after `now`.
    pub(crate) fn until_due(&self, queue: QueueId, now: TimestampMs) -> Option<Duration> {
        let due = self.state().get(queue)?.next_due_at().filter(|due| *due > now)?;
        Some(Duration::from_millis(due.get().abs_diff(now.get())).min(QUEUE_DELAY_MAX))
    }

    /// Returns `None` if no census has counted the queue since this node became the leader, or since
    /// the queue was reset or purged.
    pub(crate) fn counted(&self, id: QueueId, queue: &Queue) -> Option<Waiting> {
        self.waiting.lock().get(&(id, queue.epoch())).copied()
    }

    /// Admissions and revisions of a queue take turns, because each makes the others stale.
    pub(crate) async fn turn(&self, queue: QueueId) -> OwnedMutexGuard<()> {
        let turn = Arc::clone(self.turns.lock().entry(queue).or_default());
        turn.lock_owned().await
    }

    pub(crate) fn report_scanned(&self, queue: QueueId, end: Option<Offset>) {
        self.scanned.send_if_modified(|scanned| match end {
            Some(end) => scanned.insert(queue, end) != Some(end),
            None => scanned.remove(&queue).is_some(),
        });
    }

    /// Drops what is kept for the queues that are not admitting, which includes deleted ones.
    pub(crate) fn forget_idle(&self, admitting: &BTreeSet<QueueId>) {
        self.turns.lock().retain(|_, turn| Arc::strong_count(turn) > 1);
        self.scanned.send_if_modified(|scanned| {
            let count_before = scanned.len();
            scanned.retain(|queue, _| admitting.contains(queue));
            scanned.len() < count_before
        });
    }

    /// Whether `queue` may still admit records below `end`, so that a call that finds nothing ready
    /// should wait.
    pub(crate) fn is_admitting(&self, queue: QueueId, end: Offset) -> bool {
        let is_scanned = self.scanned.borrow().get(&queue).is_some_and(|scanned| *scanned >= end);
        let is_created = self.state().get(queue).is_some();
        !is_scanned && (!is_created || self.wants_admission(queue, end))
    }

    pub(crate) fn shard_capacity(&self) -> usize {
        SHARD_QUEUE_ENTRIES_MAX.saturating_sub(self.shard_entries.load(Ordering::Relaxed))
    }

    pub(crate) fn reserve_entries(&self, entries: usize) -> EntryShare {
        self.shard_entries.fetch_add(entries, Ordering::Relaxed);
        EntryShare { total: Arc::clone(&self.shard_entries), entries }
    }

    /// The rules for a command that is proposed now.
    pub(crate) fn rules(&self, settings: &QueueSettings) -> Rules {
        let mut settings = settings.clone();
        settings.lock = lock_time(settings.lock, *self.commit_time.lock());
        Rules::from(&settings)
    }

    /// Proposes a command for the partition's queues. The command is queued before this returns,
    /// and dropping the future does not cancel it.
    pub(crate) fn propose(
        &self,
        command: Command,
        deadline: Deadline,
    ) -> impl Future<Output = Result<Reply, QueueError>> + use<> {
        let proposal = self.shard.change_queues(self.handle.id(), command, deadline);
        let clock = self.node.clock.clone();
        let proposed_at = clock.monotonic();
        let commit_time = Arc::clone(&self.commit_time);
        async move {
            let reply = proposal.await?;
            *commit_time.lock() = clock.monotonic().saturating_sub(proposed_at);
            match reply {
                // The shard does not have the partition or the queue. Return a retryable error: the
                // retry finds out from the metadata whether it was moved or deleted.
                None | Some(Reply::UnknownQueue) => Err(RouteError::NotReady.into()),
                Some(reply) => Ok(reply),
            }
        }
    }

    pub(crate) fn record_holder(&self, queue: QueueId, lock: u64, receiver: &str) {
        let mut holders = self.holders.lock();
        holders.by_lock.insert((queue, lock), receiver.into());
        if holders.by_lock.len() > holders.prune_at {
            self.prune_holders(&mut holders);
        }
    }

    fn prune_holders(&self, holders: &mut Holders) {
        let state = self.state();
        let now = self.node.cluster_time();
        let mut locks_in_use = BTreeSet::new();
        for id in state.ids() {
            if let Some(queue) = state.get(id) {
                locks_in_use.extend(queue.entries(now).map(|entry| (id, entry.lock)));
            }
        }

        holders.by_lock.retain(|lock, _| locks_in_use.contains(lock));
        holders.prune_at =
            holders.by_lock.len() + PRUNE_LOCKS_MIN + state.entry_count() / PRUNE_ENTRIES_PER_LOCK;
    }
}

/// The part of the log that queues may read. Do not call it while the state is borrowed.
pub(crate) fn stable_log(handle: &PartitionHandle) -> Progress {
    let log_start = handle.progress().log_start();
    Progress::new(log_start, handle.last_stable().max(log_start))
}

pub(crate) fn subject<'a>(name: &'a str, queue: &'a QueueRecord) -> Subject<'a> {
    Subject { id: queue.id, name, settings: &queue.settings }
}

/// The shorter of two waits, where `None` is unlimited.
pub(crate) fn shorter(first: Option<Duration>, second: Option<Duration>) -> Option<Duration> {
    first.into_iter().chain(second).min()
}

/// How long a lock lasts. It starts when it is proposed, but its holder can renew it only after the
/// commit, so half of the configured time must be left by then.
fn lock_time(configured: Duration, commit_time: Duration) -> Duration {
    let allowance = (commit_time * COMMIT_SPREAD).min(COMMIT_ALLOWANCE_MAX);
    configured.max(allowance + configured / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_is_longer_only_if_its_commit_could_use_up_half_of_it() {
        let seconds = Duration::from_secs;
        assert_eq!(lock_time(seconds(30), seconds(3)), seconds(30));
        assert_eq!(lock_time(seconds(2), seconds(3)), seconds(10));
        assert_eq!(lock_time(seconds(2), seconds(50)), seconds(31));
    }
}
