//! What a process remembers of the triggers that it will attempt again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quipu_client::{Record, TimestampMs};
use tokio::time::Instant;

/// How long a signal waits for its instance, whose start may be in another topic or partition.
const SIGNAL_WAIT: Duration = Duration::from_secs(60);
/// A trigger without an attempt for this long has moved to another process.
const FORGET_AFTER: Duration = Duration::from_secs(600);

/// The progress of one trigger.
#[derive(Debug, Default)]
pub(super) struct Firing {
    /// The result of each action that needs no further attempt, by the action's text.
    pub(super) ended: BTreeMap<String, Result<(), String>>,
    /// When a signal first found no instance, on the monotonic and on the wall clock.
    waits_since: Option<(Instant, TimestampMs)>,
}

/// The topic, partition and offset of a trigger.
type Position = (Arc<str>, u32, u64);

/// Its size is bounded, because a service handles a bounded number of events at a time.
#[derive(Debug, Default)]
pub(super) struct Deferred {
    firings: BTreeMap<Position, (Instant, Firing)>,
    /// For each topic, the start of the latest wait that has expired.
    expired_waits: BTreeMap<Arc<str>, TimestampMs>,
}

impl Deferred {
    pub(super) fn take(&mut self, record: &Record) -> Firing {
        self.firings.remove(&position(record)).map(|(_, firing)| firing).unwrap_or_default()
    }

    pub(super) fn keep(&mut self, record: &Record, firing: Firing) {
        self.firings.retain(|_, (kept_at, _)| kept_at.elapsed() < FORGET_AFTER);
        self.firings.insert(position(record), (Instant::now(), firing));
    }

    /// Whether a signal may still wait for its instance. An expired wait also counts for the
    /// triggers that were stored before it started, or each one of a backlog would wait in turn.
    pub(super) fn may_wait(
        &mut self,
        record: &Record,
        firing: &mut Firing,
        now: TimestampMs,
    ) -> bool {
        let expired = self.expired_waits.get(&record.topic);
        if expired.is_some_and(|start| record.timestamp <= *start) {
            return false;
        }

        let (since, start) = *firing.waits_since.get_or_insert_with(|| (Instant::now(), now));
        if since.elapsed() < SIGNAL_WAIT {
            return true;
        }
        let latest = self.expired_waits.entry(Arc::clone(&record.topic)).or_insert(start);
        *latest = start.max(*latest);
        false
    }
}

fn position(record: &Record) -> Position {
    (Arc::clone(&record.topic), record.partition, record.offset)
}
