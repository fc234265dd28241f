//! How many records a worker locks in addition to one for each free handler.
//!
//! Each receive is a replicated write, during which quick handlers are idle. Larger receives make
//! those pauses rare. Each receive is sized by what has happened since the one before it.

use std::time::Duration;

use quipu_client::Record;
use quipu_client::queue::Locked;
use quipu_types::limits::QUEUE_CALL_ITEMS_MAX;

/// How long a locked record waits for a free handler, before it is deferred.
pub(super) const START_TIMEOUT: Duration = Duration::from_millis(100);
/// The work that is locked ahead for each free handler. It is well below [`START_TIMEOUT`].
const WORK_AHEAD: Duration = Duration::from_millis(25);
/// The size of the records that are locked ahead, if they are no larger than the last ones. In any
/// case they are part of one response, which has at most 8 MiB.
const BYTES_AHEAD: usize = 1 << 20;

/// What a worker has seen since it last asked for records.
#[derive(Default)]
pub(super) struct LockAhead {
    successes: u32,
    /// The total time of the handlers that have finished.
    handler_time: Duration,
    record_bytes_max: usize,
    /// A crash uses a delivery of each locked record. That must be rare, and harmless for a record
    /// that has not started, so repeated and last deliveries rule out locking ahead.
    is_risky: bool,
}

impl LockAhead {
    pub(super) fn note_received(&mut self, records: &[Locked]) {
        self.record_bytes_max = records.iter().map(|it| size(&it.record)).max().unwrap_or(0);
        self.is_risky = records.iter().any(|it| it.deliveries > 1 || it.is_last_delivery);
    }

    pub(super) fn note_finished(&mut self, time: Duration, is_success: bool) {
        self.handler_time += time;
        self.successes += u32::from(is_success);
    }

    /// Returns how many records the next receive locks ahead, and starts a new observation.
    pub(super) fn take(&mut self, free_handlers: usize) -> usize {
        let Self { successes, handler_time, record_bytes_max, is_risky } = std::mem::take(self);
        if is_risky || successes == 0 {
            return 0;
        }

        let mean_time = handler_time / successes;
        let per_handler = WORK_AHEAD.as_micros() / mean_time.as_micros().max(1);
        let by_time = usize::try_from(per_handler).expect("at most 25,000") * free_handlers;
        let by_size = BYTES_AHEAD / record_bytes_max.max(1);
        (successes as usize).min(by_time).min(by_size).min(QUEUE_CALL_ITEMS_MAX)
    }
}

fn size(Record { key, value, headers, .. }: &Record) -> usize {
    let header_values = headers.iter().filter_map(|header| header.value());
    let value_bytes: usize = key.iter().chain(value).chain(header_values).map(|it| it.len()).sum();
    let name_bytes: usize = headers.iter().map(|header| header.key().len()).sum();
    value_bytes + name_bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_quick_handlers_and_small_records_are_locked_ahead() {
        let free_handlers = 4;
        for (successes, handler_ms, record_bytes_max, expected) in [
            (0, 0, 100, 0),
            (50, 0, 100, 50),
            (5_000, 0, 100, 1_000),
            (50, 10, 100, 8),
            (50, 26, 100, 0),
            (50, 0, 256 << 10, 4),
            (50, 0, 2 << 20, 0),
        ] {
            let mut ahead = LockAhead { record_bytes_max, ..LockAhead::default() };
            for _ in 0..successes {
                ahead.note_finished(Duration::from_millis(handler_ms), true);
            }
            assert_eq!(ahead.take(free_handlers), expected, "{successes} of {handler_ms} ms");
            assert_eq!(ahead.take(free_handlers), 0);
        }
    }
}
