//! The floor: the lowest offset of a partition that is still needed. Retention by age waits for it
//! for a bounded time, and a trim on request passes it only if forced.
//! Nothing passes the held streams of a store, which its leader finds in the index.

use quipu_delivery::Queues;
use quipu_segment::Extent;
use quipu_types::{Offset, Progress, QueueId, TimestampMs};
use serde::{Deserialize, Serialize};

use crate::retention::{is_aged, total_bytes};

/// How long before its end a wait becomes urgent.
const NOTICE_MS: u64 = 86_400_000;
/// A hold of fewer bytes is not urgent because of its size. One delayed record is enough to double
/// a quiet partition.
const URGENT_BYTES_MIN: u64 = 256 << 20;

/// The lowest offset that is still needed, and the queue that needs it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Floor {
    pub offset: Offset,
    pub holder: QueueId,
}

impl Floor {
    /// The floor of a partition, or `None` if no record is needed. `declared` has the queues of the
    /// metadata with their start offsets, so that a queue holds before the partition has created it.
    #[must_use]
    pub fn of(queues: &Queues, declared: &[(QueueId, Offset)], log: Progress) -> Option<Self> {
        let new_queues = declared.iter().filter(|(id, _)| queues.get(*id).is_none());
        let starts = new_queues.map(|&(id, start)| (start.max(log.log_start()), id));
        let (offset, holder) = starts.chain(queues.floor()).min()?;
        (offset < log.high_watermark()).then_some(Self { offset, holder })
    }
}

/// How retention by age waits for a floor.
#[derive(Clone, Copy, Debug)]
pub struct Wait {
    pub floor: Floor,
    /// How much longer than other records those from the floor on are kept.
    pub extra_ms: u64,
}

/// The segments that retention would have deleted without a floor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Held {
    pub holder: QueueId,
    pub bytes: u64,
    /// The time until the first of them is deleted regardless.
    pub ends_in_ms: u64,
    /// Whether the wait ends within a day, or has doubled the partition.
    pub is_urgent: bool,
}

/// The segments that retention would have deleted without the held streams of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeldByStream {
    /// The first offset of the oldest held stream.
    pub floor: Offset,
    pub bytes: u64,
    /// Whether the hold has doubled the partition.
    pub is_urgent: bool,
}

impl HeldByStream {
    /// `young_bytes` is the size of the segments that retention keeps in any case.
    #[must_use]
    pub fn new(floor: Offset, bytes: u64, young_bytes: u64) -> Self {
        Self { floor, bytes, is_urgent: has_doubled(bytes, young_bytes) }
    }
}

fn has_doubled(held_bytes: u64, young_bytes: u64) -> bool {
    held_bytes >= young_bytes.max(URGENT_BYTES_MIN)
}

impl Wait {
    /// Advances the timestamps of the segments that are older than `age_ms` and still needed, so
    /// that they reach that age when the wait ends.
    ///
    /// The wait counts from the time when a segment was written, if that is later than its
    /// timestamps. An old event may have been imported today, with a delay.
    pub(crate) fn extend(
        self,
        segments: &mut [Extent],
        age_ms: u64,
        now: TimestampMs,
        written_at: impl Fn(&Extent) -> Option<TimestampMs>,
    ) -> Option<Held> {
        let first = segments.partition_point(|segment| segment.next <= self.floor.offset);
        let needed = &mut segments[first..];
        let aged_count = needed.iter().take_while(|it| is_aged(it, Some(age_ms), now)).count();
        let (aged, young) = needed.split_at_mut(aged_count);

        for segment in &mut *aged {
            let since = segment.max_timestamp.max(written_at(segment));
            segment.max_timestamp =
                since.map(|at| TimestampMs::new(at.get().saturating_add_unsigned(self.extra_ms)));
        }

        let ends_at_ms = aged.first()?.max_timestamp?.get().saturating_add_unsigned(age_ms);
        let ends_in_ms = u64::try_from(ends_at_ms.saturating_sub(now.get())).unwrap_or(0);
        let bytes = total_bytes(aged);
        let is_urgent = has_doubled(bytes, total_bytes(young)) || ends_in_ms <= NOTICE_MS;
        Some(Held { holder: self.floor.holder, bytes, ends_in_ms, is_urgent })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::retention::{self, Limits};

    const DAY_MS: u64 = 86_400_000;

    fn day(number: u64) -> TimestampMs {
        TimestampMs::new(i64::try_from(number * DAY_MS).unwrap())
    }

    #[test]
    fn a_queue_holds_before_the_partition_has_created_it() {
        let log = Progress::new(Offset::new(10), Offset::new(20));
        for (start, expected) in [(0, Some(10)), (15, Some(15)), (20, None)] {
            let declared = [(QueueId::new(1), Offset::new(start))];
            let floor = Floor::of(&Queues::default(), &declared, log);
            assert_eq!(floor.map(|it| it.offset.get()), expected);
        }
    }

    #[test]
    fn retention_waits_for_a_bounded_time_and_only_by_age() {
        let floor = Floor { offset: Offset::new(15), holder: QueueId::new(1) };
        let wait = Wait { floor, extra_ms: 7 * DAY_MS };
        let log = Progress::new(Offset::ZERO, Offset::new(40));
        for (case, today, written_on, segment_bytes, size_limit, kept_from, is_urgent) in [
            ("the needed segment is young", 1, 0, 100, None, 10, None),
            ("it is held", 5, 0, 100, None, 10, Some(false)),
            ("the hold is large", 5, 0, URGENT_BYTES_MIN, None, 10, Some(true)),
            ("the last day", 8, 0, 100, None, 10, Some(true)),
            ("the wait has ended", 9, 0, 100, None, 20, Some(true)),
            ("old events were imported", 90, 89, 100, None, 10, Some(false)),
            ("the size limit does not wait", 5, 0, 100, Some(100), 30, Some(false)),
        ] {
            let mut segments = [0, 1, 2, 3].map(|number| Extent {
                base: Offset::new(number * 10),
                next: Offset::new(number * 10 + 10),
                bytes: segment_bytes,
                max_timestamp: Some(day(number)),
                is_sealed: true,
            });
            let held = wait.extend(&mut segments, DAY_MS, day(today), |_| Some(day(written_on)));
            assert_eq!(held.map(|it| it.is_urgent), is_urgent, "{case}");

            let limits = Limits { age_ms: Some(DAY_MS), bytes: size_limit, ahead_ms: 0 };
            let cut = retention::cut(&segments, log, limits, day(today), 16).unwrap();
            assert_eq!(cut.to.get(), kept_from, "{case}");
        }
    }
}
