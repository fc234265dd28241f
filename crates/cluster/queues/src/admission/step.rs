//! One `Admit` command of one queue.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use quipu_delivery::{Admission, Queue};
use quipu_node::error::{RETRY_LATER, RETRY_SOON, RouteError};
use quipu_runtime::Deadline;
use quipu_types::queue::QueueRecord;
use quipu_types::{Offset, QueueId};

use super::IDLE_INTERVAL;
use crate::error::QueueError;
use crate::led::{Changes, EntryShare, LedPartition, stable_log, subject};
use crate::queues::Queues;
use crate::reader::Reuse;
use crate::runner::Runner;

/// The time for the due cursor, and for the sweep. A new record can wait twice for each.
const SOURCE_TIME: Duration = Duration::from_millis(5);
/// The time after which the cursor stops if the command is urgent. It bounds the delay of a record
/// that was found.
const CURSOR_TIME: Duration = Duration::from_millis(20);

/// The offset that a failed admission stores in [`LedPartition::scanned`]. It is above every
/// record, so that no call waits for the admission while it pauses before its retry.
const ALL_OFFSETS: Offset = Offset::new(u64::MAX);

pub(super) struct Step<'a> {
    pub(super) queues: &'a Queues,
    pub(super) led: &'a LedPartition,
    pub(super) name: String,
    pub(super) queue: Arc<QueueRecord>,
}

/// What has kept the sources of an admission from ending.
#[derive(Default)]
struct Obstacles {
    /// A source has failed or run out of time.
    is_cut_short: bool,
    has_cursor_failed: bool,
    /// Offsets that the index does not cover yet.
    unindexed: Option<Range<Offset>>,
    /// A record that is being loaded from the archive.
    loading: Option<Offset>,
}

impl Step<'_> {
    /// Runs the admission. Returns the queue, and the reservation for the new entries. The caller
    /// must keep the reservation until the partition's own share includes those entries.
    pub(super) async fn run(self) -> (QueueId, Option<EntryShare>) {
        let reservation = match Box::pin(self.admit()).await {
            Ok(reservation) => reservation,
            Err(error) => {
                self.log(&error);
                self.led.report_scanned(self.queue.id, Some(ALL_OFFSETS));
                tokio::time::sleep(RETRY_LATER).await;
                None
            }
        };
        (self.queue.id, reservation)
    }

    async fn admit(&self) -> Result<Option<EntryShare>, QueueError> {
        let led = self.led;
        let mut turn = led.turn(self.queue.id).await;
        if let Some(command) = led.postponement(self.queue.id, stable_log(&led.handle)) {
            led.propose(command, led.node.commit_deadline()).await?;
        }

        let mut changes = led.changes();
        let idle_deadline = Deadline::after(&led.node.clock, IDLE_INTERVAL);
        let had_capacity = led.shard_capacity() > 0;
        let version = self.version();
        let Some(admission) = self.start() else { return Ok(None) };
        let mut runner = Runner::new(self.queues, &led.handle, admission);
        let mut obstacles = self.scan(&mut runner, idle_deadline).await;

        // While only the cursor would move, wait for more records before a command is spent on it.
        while !obstacles.is_cut_short && !self.is_pressing(runner.job(), idle_deadline) {
            drop(turn);
            self.linger(&mut changes, idle_deadline).await?;
            turn = led.turn(self.queue.id).await;
            if self.version() != version {
                led.report_scanned(self.queue.id, None);
                return Ok(None);
            }
            runner.job().extend(led.node.cluster_time(), led.end());
            obstacles = self.scan(&mut runner, idle_deadline).await;
        }
        if had_capacity && led.shard_capacity() == 0 {
            // Other partitions have taken the capacity during the scan.
            return Ok(None);
        }

        let reservation = led.reserve_entries(runner.job().entry_count());
        let Some(command) = runner.into_job().into_command() else {
            drop(turn);
            self.pause(&mut changes, obstacles).await;
            return Ok(None);
        };
        // If the reply is `Stale` or `Full`, the next step starts from the new state.
        led.propose(command, led.node.commit_deadline()).await?;
        Ok(Some(reservation))
    }

    fn start(&self) -> Option<Admission> {
        let led = self.led;
        let log = stable_log(&led.handle);
        let subject = subject(&self.name, &self.queue);
        led.state().admission(subject, led.node.cluster_time(), log, led.shard_capacity())
    }

    fn version(&self) -> Option<u64> {
        self.led.state().get(self.queue.id).map(Queue::version)
    }

    /// Whether the command must be proposed now, for its own sake or for that of the next one.
    fn is_pressing(&self, admission: &Admission, idle_deadline: Deadline) -> bool {
        admission.is_urgent()
            || idle_deadline.is_past(&self.led.node.clock)
            || self.has_work_below_cursor()
    }

    fn has_work_below_cursor(&self) -> bool {
        self.led.wants_admission(self.queue.id, Offset::ZERO)
    }

    /// Gives each source its time. One that fails keeps its progress, and does not stop the others.
    async fn scan(&self, runner: &mut Runner<'_, Admission>, idle_deadline: Deadline) -> Obstacles {
        let mut obstacles = Obstacles::default();
        loop {
            let result = self.run_source(runner, idle_deadline).await;
            if result == Ok(true) {
                break;
            }

            obstacles.is_cut_short = true;
            if let Err(error) = result {
                self.log(&error);
                obstacles.has_cursor_failed = runner.job().is_at_cursor();
                if let QueueError::Loading { offset } = error {
                    obstacles.loading = Some(offset);
                } else if error.is_indexing() || error.is_loading() {
                    obstacles.unindexed = Some(runner.needed.clone());
                }
            }
            runner.job().end_source();
        }
        self.led.report_scanned(self.queue.id, self.scanned(runner.job(), &obstacles));
        obstacles
    }

    /// Runs the admission until a source has had its time. Returns true if all sources have ended.
    async fn run_source(
        &self,
        runner: &mut Runner<'_, Admission>,
        idle_deadline: Deadline,
    ) -> Result<bool, QueueError> {
        let clock = &self.led.node.clock;
        // If commits are slow, a short scan would save no time, and a long sweep would take hours.
        let time_min = (*self.led.commit_time.lock() / 2).min(IDLE_INTERVAL);
        let source_deadline = Deadline::after(clock, SOURCE_TIME.max(time_min));
        let cursor_deadline = Deadline::after(clock, CURSOR_TIME.max(time_min));

        while !runner.catch_up_and_step(reuse, source_deadline).await? {
            let is_over = if runner.job().is_at_cursor() {
                cursor_deadline.is_past(clock) && self.is_pressing(runner.job(), idle_deadline)
            } else {
                source_deadline.is_past(clock)
            };
            if is_over {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The value for [`LedPartition::scanned`]. Calls wait for entries that are about to exist, but
    /// not for a source that has found nothing in its time.
    fn scanned(&self, admission: &Admission, obstacles: &Obstacles) -> Option<Offset> {
        if admission.entry_count() > 0 || obstacles.loading.is_some() {
            return None;
        }
        if obstacles.has_cursor_failed {
            return Some(ALL_OFFSETS);
        }
        let may_find_more = admission.is_urgent() || self.has_work_below_cursor();
        if may_find_more && !obstacles.is_cut_short { None } else { Some(admission.next_offset()) }
    }

    /// Waits for a change, for the queue's next due time, or until the deadline.
    async fn linger(&self, changes: &mut Changes, deadline: Deadline) -> Result<(), RouteError> {
        let node = &self.led.node;
        let remaining = deadline.remaining(&node.clock);
        let until_due = self.led.until_due(self.queue.id, node.cluster_time());
        // The due time may have passed since the last check.
        if self.has_work_below_cursor() {
            return Ok(());
        }
        let wait = remaining.min(until_due.unwrap_or(remaining));
        tokio::time::timeout(wait, changes.next()).await.unwrap_or(Ok(()))
    }

    /// Waits after an admission without progress, until one of the sources may do better.
    async fn pause(&self, changes: &mut Changes, obstacles: Obstacles) {
        let Obstacles { unindexed, loading, .. } = obstacles;
        let is_indexed = async {
            let Some(offsets) = unindexed else { return false };
            self.queues.indexes.wait_for_delays(&self.led.handle, offsets).await.is_ok()
        };
        let is_loaded = async {
            let Some(offset) = loading else { return false };
            self.queues.reader.wait_for_load(self.led.handle.id(), offset).await;
            true
        };
        let has_changed = async {
            tokio::time::sleep(RETRY_SOON).await;
            changes.next().await.is_ok()
        };
        tokio::select! {
            biased;
            true = is_indexed => {}
            true = is_loaded => {}
            true = has_changed => {}
            () = tokio::time::sleep(RETRY_LATER) => {}
        }
    }

    /// The reader and the index report their own failures as warnings and health problems.
    fn log(&self, error: &QueueError) {
        let partition = self.led.handle.id();
        let queue = &self.name;
        tracing::debug!(%partition, queue, %error, "cannot admit records; retrying");
    }
}

fn reuse(admission: &Admission) -> Reuse {
    if admission.reads_for_delivery() { Reuse::Likely } else { Reuse::Unlikely }
}
