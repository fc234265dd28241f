//! Finds the age of the record at a cursor that does not move. That record has no entry, so a queue
//! that cannot admit it might otherwise have no age at all.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quipu_delivery::Queue;
use quipu_node::ColdReader;
use quipu_runtime::Deadline;
use quipu_types::record::BatchHeader;
use quipu_types::{Offset, TimestampMs};

use crate::led::LedPartition;
use crate::reader::NO_READ_AHEAD;

/// A cursor has stalled if it stays at a record for this long.
const INTERVAL: Duration = Duration::from_secs(3);

/// Keeps [`LedPartition::stalls`] up to date.
pub(crate) async fn run(led: &LedPartition) {
    loop {
        let mut changes = led.changes();
        let before = cursors_with_backlog(led);
        if before.is_empty() {
            if changes.next().await.is_err() {
                return;
            }
            continue;
        }
        tokio::time::sleep(INTERVAL).await;

        let mut stalls = BTreeMap::new();
        let stalled = &before & &cursors_with_backlog(led);
        for cursor in stalled {
            let known = led.stalls.lock().get(&cursor).copied();
            let since = match known {
                Some(since) => since,
                None => waiting_since(led, cursor).await,
            };
            stalls.insert(cursor, since);
        }
        *led.stalls.lock() = stalls;
    }
}

fn cursors_with_backlog(led: &LedPartition) -> BTreeSet<Offset> {
    let end = led.handle.progress().high_watermark();
    let state = led.state();
    let cursors = state.ids().filter_map(|id| state.get(id)).map(Queue::cursor);
    cursors.filter(|cursor| *cursor < end).collect()
}

/// The timestamp of the batch at `offset`, even in an open transaction. If it is unreadable, absent
/// or in the future, the age counts from now.
async fn waiting_since(led: &LedPartition, offset: Offset) -> TimestampMs {
    let log = led.handle.clone();
    let read = move || log.read(offset, NO_READ_AHEAD);
    let reader = ColdReader::random("stalled queues");
    let deadline = Deadline::after(&led.node.clock, INTERVAL);
    let batches = Box::pin(led.node.read(&reader, Some(deadline), read)).await.unwrap_or_default();

    let header = batches.first().and_then(|stored| BatchHeader::decode(stored));
    let timestamp = header.map(|header| header.max_timestamp);
    let now = led.node.cluster_time();
    timestamp.filter(|time| (1..now.get()).contains(&time.get())).unwrap_or(now)
}
