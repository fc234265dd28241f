//! Reads the records after each queue's cursor and proposes their entries, ahead of the receivers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quipu_delivery::Admission;
use quipu_node::error::{RETRY_LATER, RETRY_SOON, RouteError};
use quipu_runtime::Deadline;
use quipu_types::Offset;
use quipu_types::queue::QueueRecord;

use crate::error::QueueError;
use crate::led::{EntryShare, LedPartition};
use crate::reader::Reader;

/// The interval of commands that only move the cursor, and of checks whether a full shard has
/// capacity again.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// How long a record that was found waits while the scan looks for more.
const SCAN_TIME_MAX: Duration = Duration::from_millis(20);
/// Records and bytes after which a scan lets other tasks run.
const STEP_RECORDS: usize = 1_024;
const STEP_BYTES: usize = 256 << 10;

/// Keeps one admission in flight for each queue that needs one. `share` has the current entries.
pub(crate) async fn run(reader: &Reader, led: &LedPartition, mut share: EntryShare) {
    while !led.knows_time() {
        tokio::time::sleep(RETRY_SOON).await;
    }
    let mut topic = led.topic.clone();
    let mut progress = led.handle.watch();
    let mut state = led.handle.queues().clone();
    let mut in_flight = FuturesUnordered::new();
    let mut busy = BTreeSet::new();
    let mut reserved = None;

    loop {
        let entries = state.borrow_and_update().entry_count();
        drop(std::mem::replace(&mut share, led.share(entries)));
        drop(reserved.take());

        progress.mark_unchanged();
        let end = led.end();
        let mut is_short = led.shard_capacity() == 0;
        for (name, queue) in &Arc::clone(&topic.borrow_and_update()).queues {
            if !busy.contains(&queue.id) && led.admission(queue.id, end).is_some() {
                busy.insert(queue.id);
                let name = name.clone();
                let queue = Arc::clone(queue);
                in_flight.push(Step { reader, led, name, queue }.run());
            }
        }
        is_short |= led.shard_capacity() == 0;

        tokio::select! {
            biased;
            Some((queue, entries)) = in_flight.next() => {
                busy.remove(&queue.id);
                reserved = entries;
            }
            Ok(()) = state.changed() => {}
            Ok(()) = progress.changed() => {}
            Ok(()) = topic.changed() => {}
            () = tokio::time::sleep(IDLE_INTERVAL), if is_short => {}
            else => return,
        }
    }
}

/// One `Admit` command of one queue.
struct Step<'a> {
    reader: &'a Reader,
    led: &'a LedPartition,
    name: String,
    queue: Arc<QueueRecord>,
}

impl Step<'_> {
    /// The new entries stay reserved until the caller has counted them.
    async fn run(self) -> (Arc<QueueRecord>, Option<EntryShare>) {
        let admitted = self.admit().await;
        if let Err(error) = &admitted {
            let partition = self.led.handle.id();
            let queue = &self.name;
            tracing::debug!(%partition, queue, %error, "cannot admit records; retrying");
            self.note_scanned(Offset::new(u64::MAX));
            tokio::time::sleep(RETRY_LATER).await;
        }

        self.led.scanned.send_if_modified(|scanned| scanned.remove(&self.queue.id).is_some());
        (self.queue, admitted.ok().flatten())
    }

    async fn admit(&self) -> Result<Option<EntryShare>, QueueError> {
        let led = self.led;
        let clock = &self.led.node.clock;
        let idle = Deadline::after(clock, IDLE_INTERVAL);
        let mut progress = led.handle.watch();
        let mut skipped_until = Offset::ZERO;

        loop {
            progress.mark_unchanged();
            let end = led.end();
            let had_capacity = led.shard_capacity() > 0;
            let Some(mut admission) = led.admission(self.queue.id, end) else { return Ok(None) };
            if let Some(last) = skipped_until.get().checked_sub(1) {
                admission.skip(Offset::new(last));
            }

            let from = admission.next_offset();
            // The records before an unreadable one are admitted, and the next step fails.
            let scanned = self.scan(&mut admission, idle).await;
            if admission.next_offset() == from {
                scanned.clone()?;
            }

            if admission.entry_count() == 0 && scanned.is_ok() && !idle.is_past(clock) {
                skipped_until = admission.next_offset();
                self.note_scanned(skipped_until);
                if let Ok(Err(_closed)) = idle.timeout(clock, progress.changed()).await {
                    return Err(RouteError::NotReady.into());
                }
            } else if had_capacity && led.shard_capacity() == 0 {
                // Other partitions have taken the capacity during the scan.
                return Ok(None);
            } else {
                let reserved = led.share(admission.entry_count());
                led.propose(admission.into_command(), led.command_deadline()).await?;
                return Ok(Some(reserved));
            }
        }
    }

    async fn scan(&self, admission: &mut Admission, idle: Deadline) -> Result<(), QueueError> {
        let clock = &self.led.node.clock;
        let found = Deadline::after(clock, SCAN_TIME_MAX);
        let mut records = 0;
        let mut bytes = 0;

        while !admission.is_complete() {
            if records >= STEP_RECORDS || bytes >= STEP_BYTES {
                let until = if admission.entry_count() > 0 { found } else { idle };
                if until.is_past(clock) {
                    break;
                }
                records = 0;
                bytes = 0;
                tokio::task::yield_now().await;
            }

            let mut offset = admission.next_offset();
            let batch = self.reader.batch(&self.led.handle, offset, STEP_BYTES).await?;
            bytes += batch.size_bytes();
            // A batch that is only a header can cover billions of offsets.
            if batch.is_gap(offset) && batch.is_empty() {
                admission.skip(Offset::new(batch.offsets().end.get() - 1));
                continue;
            }

            while offset < batch.offsets().end && records < STEP_RECORDS && !admission.is_complete()
            {
                match batch.get(offset) {
                    Some(record) => {
                        admission.push(offset, &record, &self.name, &self.queue.settings)
                    }
                    None if batch.is_gap(offset) => _ = admission.skip(offset),
                    None => admission.push_undecodable(offset),
                }
                offset = offset.plus(1);
                records += 1;
            }
        }
        Ok(())
    }

    fn note_scanned(&self, end: Offset) {
        self.led.scanned.send_modify(|scanned| scanned.extend([(self.queue.id, end)]));
    }
}
