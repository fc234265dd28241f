//! Decides which segments a node releases, and which it seals so that they are uploaded.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use quipu_consensus::DiskUsage;
use quipu_partition::Extent;
use quipu_partition::retention::{self, Limits};
use quipu_types::{Offset, PartitionId, Progress, TimestampMs};

/// Releases keep this part of the disk free, which is more than the alert `DiskLow` expects.
const FREE_DIVISOR: u64 = 5;
/// They also keep this multiple of the space that writes require, because a small disk fills in
/// seconds.
const REQUIRED_FACTOR: u64 = 2;
/// The active segments that are too small to seal take at most this part of the disk.
const UNSEALED_DIVISOR: u64 = 10;
/// A segment of this size fills an object, so it is never too small to seal.
const SEAL_BYTES: u64 = 32 << 20;

/// The disk has too little free space to keep all that the topics' local limits allow.
#[derive(Clone, Copy)]
pub(super) struct Pressure {
    missing_bytes: u64,
    disk_bytes: u64,
}

impl Pressure {
    pub(super) fn of(disk: DiskUsage) -> Option<Self> {
        let wanted_bytes = disk.total / FREE_DIVISOR + disk.required * REQUIRED_FACTOR;
        let missing_bytes = wanted_bytes.saturating_sub(disk.free);
        (missing_bytes > 0).then_some(Self { missing_bytes, disk_bytes: disk.total })
    }
}

/// The segments of one replica.
pub(super) struct LocalLog {
    /// From the local start on.
    pub(super) segments: Vec<Extent>,
    pub(super) archive_end: Offset,
    pub(super) limits: Limits,
    pub(super) may_seal: bool,
    /// The segments up to this offset are released whatever the limits are.
    pub(super) damaged_at: Option<Offset>,
}

impl LocalLog {
    fn releasable(&self) -> &[Extent] {
        let count = self.segments.partition_point(|it| it.is_sealed && it.next <= self.archive_end);
        &self.segments[..count]
    }

    /// How many segments are released even without pressure.
    fn due_count(&self, now: TimestampMs) -> usize {
        let releasable = self.releasable();
        let Some(last) = releasable.last() else { return 0 };

        let bounds = Progress::new(releasable[0].base, last.next);
        let cut = retention::cut(&self.segments, bounds, self.limits, now, usize::MAX);
        let by_limits = cut.map_or(0, |cut| releasable.partition_point(|it| it.next <= cut.to));

        let damaged_at = self.damaged_at.filter(|at| *at < last.next);
        let by_damage = damaged_at.map_or(0, |at| releasable.partition_point(|it| it.base <= at));
        by_limits.max(by_damage)
    }
}

/// A segment that pressure may release. The oldest sorts first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    /// Includes the earlier segments of the partition, which must be released with it.
    max_timestamp: Option<TimestampMs>,
    partition: PartitionId,
    end: Offset,
    bytes: u64,
}

#[derive(Default)]
pub(super) struct Plan {
    /// The new local starts.
    pub(super) releases: BTreeMap<PartitionId, Offset>,
    /// The largest segment is first.
    pub(super) seals: Vec<PartitionId>,
    released_bytes: u64,
}

impl Plan {
    pub(super) fn make(
        logs: &BTreeMap<PartitionId, LocalLog>,
        pressure: Option<Pressure>,
        now: TimestampMs,
    ) -> Self {
        let mut plan = Self::default();
        let mut candidates = Vec::new();
        for (&partition, log) in logs {
            let (due, kept) = log.releasable().split_at(log.due_count(now));
            for segment in due {
                plan.release(partition, segment.next, segment.bytes);
            }
            candidates.extend(candidates_of(partition, kept));
        }

        let Some(pressure) = pressure else { return plan };
        candidates.sort_unstable();
        for Candidate { partition, end, bytes, .. } in candidates {
            if plan.released_bytes < pressure.missing_bytes {
                plan.release(partition, end, bytes);
            }
        }

        if plan.released_bytes < pressure.missing_bytes {
            plan.seals = worth_sealing(logs, pressure.disk_bytes);
        }
        plan
    }

    fn release(&mut self, partition: PartitionId, end: Offset, bytes: u64) {
        self.releases.insert(partition, end);
        self.released_bytes += bytes;
    }
}

fn candidates_of(partition: PartitionId, segments: &[Extent]) -> Vec<Candidate> {
    let mut candidates = Vec::new();
    let mut max_timestamp: Option<TimestampMs> = None;
    for segment in segments {
        max_timestamp = max_timestamp.max(segment.max_timestamp);
        candidates.push(Candidate {
            max_timestamp,
            partition,
            end: segment.next,
            bytes: segment.bytes,
        });
    }
    candidates
}

/// Omits small segments. If other data causes the pressure, each pass would create tiny objects.
fn worth_sealing(logs: &BTreeMap<PartitionId, LocalLog>, disk_bytes: u64) -> Vec<PartitionId> {
    let share_bytes = disk_bytes / UNSEALED_DIVISOR / logs.len().max(1) as u64;
    let bytes_min = share_bytes.min(SEAL_BYTES);

    let mut largest_first = Vec::new();
    for (&partition, log) in logs {
        let Some(last) = log.segments.last() else { continue };
        if log.may_seal && !last.is_sealed && last.bytes >= bytes_min {
            largest_first.push((Reverse(last.bytes), partition));
        }
    }
    largest_first.sort_unstable();
    largest_first.into_iter().map(|(_, partition)| partition).collect()
}

#[cfg(test)]
mod tests {
    use quipu_types::{PartitionIndex, TopicId};

    use super::*;

    const NOW: TimestampMs = TimestampMs::new(100);

    fn partition(index: u32) -> PartitionId {
        PartitionId::new(TopicId::default(), PartitionIndex::new(index))
    }

    /// Three sealed segments and an active one, each with ten records and 100 bytes.
    fn log(timestamps: [i64; 4], archive_end: u64) -> LocalLog {
        let segments = (0_u64..).zip(timestamps).map(|(number, timestamp)| Extent {
            base: Offset::new(number * 10),
            next: Offset::new(number * 10 + 10),
            bytes: 100,
            max_timestamp: Some(TimestampMs::new(timestamp)),
            is_sealed: number < 3,
        });
        LocalLog {
            segments: segments.collect(),
            archive_end: Offset::new(archive_end),
            limits: Limits::default(),
            may_seal: true,
            damaged_at: None,
        }
    }

    fn local_start(plan: &Plan, index: u32) -> u64 {
        plan.releases.get(&partition(index)).map_or(0, |to| to.get())
    }

    #[test]
    fn limits_and_damage_release_only_sealed_segments_that_are_archived() {
        for (case, age_ms, bytes, damaged_at, archive_end, expected) in [
            ("no limit", None, None, None, 40, 0),
            ("by age", Some(80), None, None, 40, 20),
            ("the active segment stays", Some(0), None, None, 40, 30),
            ("unarchived bytes count", None, Some(300), None, 20, 10),
            ("one record is unarchived", Some(0), Some(0), None, 19, 10),
            ("nothing is archived", Some(0), Some(0), None, 0, 0),
            ("archived damage", None, None, Some(10), 30, 20),
            ("unarchived damage", None, None, Some(20), 25, 0),
        ] {
            let limits = Limits { age_ms, bytes, ahead_ms: 0 };
            let damaged_at = damaged_at.map(Offset::new);
            let log = LocalLog { limits, damaged_at, ..log([10, 20, 30, 40], archive_end) };

            let plan = Plan::make(&BTreeMap::from([(partition(0), log)]), None, NOW);
            assert_eq!(local_start(&plan, 0), expected, "{case}");
        }
    }

    #[test]
    fn pressure_releases_the_oldest_segments_and_then_seals_those_that_are_large_enough() {
        let unordered = log([30, 1, 50, 60], 40);
        let moving = LocalLog { may_seal: false, ..log([20, 40, 45, 60], 20) };
        let logs = BTreeMap::from([(partition(0), unordered), (partition(1), moving)]);

        for (missing_bytes, disk_bytes, starts, seals) in [
            (100, 2_000, [0, 10], vec![]),
            (201, 2_000, [20, 10], vec![]),
            (500, 2_000, [30, 20], vec![]),
            (501, 2_000, [30, 20], vec![partition(0)]),
            (501, 3_000, [30, 20], vec![]),
        ] {
            let plan = Plan::make(&logs, Some(Pressure { missing_bytes, disk_bytes }), NOW);
            assert_eq!([0, 1].map(|index| local_start(&plan, index)), starts, "{missing_bytes}");
            assert_eq!(plan.seals, seals, "{missing_bytes} of {disk_bytes}");
        }
    }
}
