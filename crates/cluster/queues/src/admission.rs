//! Admission: the leader finds the records that a queue can soon deliver, and proposes an `Admit`
//! command that gives them entries. They follow the queue's cursor, wait behind a parked key, or
//! have become due. Only a record with an entry can be delivered.

mod step;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quipu_node::error::RETRY_SOON;

use self::step::Step;
use crate::led::{EntryShare, LedPartition, SLEEP_MAX, shorter, stable_log};
use crate::queues::Queues;

/// How long a scan that finds nothing to admit may last before a command only advances the queue's
/// cursor. Also the interval between checks whether a full shard has capacity for entries again.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps one admission in flight for each queue that needs one. `share` counts the partition's
/// current entries against the limit of its shard.
pub(crate) async fn run(queues: &Queues, led: &LedPartition, mut share: EntryShare) {
    while !led.knows_time() {
        tokio::time::sleep(RETRY_SOON).await;
    }
    let mut topic = led.topic.clone();
    let mut in_flight = FuturesUnordered::new();
    let mut admitting_queues = BTreeSet::new();
    let mut reservation = None;

    loop {
        let mut changes = led.changes();
        let entries = led.state().entry_count();
        // Count the current entries before the old count and the reservation are released, so that
        // the shard's total is never too low.
        let old_share = std::mem::replace(&mut share, led.reserve_entries(entries));
        drop(old_share);
        drop(reservation.take());

        let log = stable_log(&led.handle);
        let now = led.node.cluster_time();
        let mut sleep = None;
        // Other partitions change the capacity at any time, so check it before and after the loop.
        let mut is_shard_full = led.shard_capacity() == 0;
        for (name, queue) in &Arc::clone(&topic.borrow_and_update()).queues {
            if admitting_queues.contains(&queue.id) {
                continue;
            }
            if led.wants_admission(queue.id, log.high_watermark())
                || led.postponement(queue.id, log).is_some()
            {
                admitting_queues.insert(queue.id);
                let name = name.clone();
                let queue = Arc::clone(queue);
                in_flight.push(Step { queues, led, name, queue }.run());
            } else {
                // A delay that has already ended waits for capacity, which is a change of state.
                sleep = shorter(sleep, led.until_due(queue.id, now));
            }
        }
        is_shard_full |= led.shard_capacity() == 0;
        let sleep = shorter(sleep, is_shard_full.then_some(IDLE_INTERVAL));
        let pause = sleep.unwrap_or_default().min(SLEEP_MAX);
        led.forget_idle(&admitting_queues);

        tokio::select! {
            biased;
            Some((queue, entries)) = in_flight.next() => {
                admitting_queues.remove(&queue);
                reservation = entries;
            }
            Ok(()) = changes.next() => {}
            Ok(()) = topic.changed() => {}
            () = tokio::time::sleep(pause), if sleep.is_some() => {}
            else => return,
        }
    }
}
