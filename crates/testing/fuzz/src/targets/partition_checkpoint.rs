//! Decoding a partition's checkpoint, and continuing from it.

use std::path::PathBuf;
use std::sync::Arc;

use quipu_partition::archive::{Entry, Section};
use quipu_partition::{Partition, PartitionCheckpoint, PartitionEnv, Slot, SlotCheck};
use quipu_types::{LeaderEpoch, Offset, limits};

use crate::input::{also_resealed, disk};
use crate::{Seed, Verdict, reseal, samples};

/// Higher offsets are unreachable, because a partition would need centuries to get there.
const OFFSET_MAX: u64 = 1 << 62;

pub(crate) fn run(input: &[u8]) -> Verdict {
    also_resealed(input, reseal::trailer, check)
}

fn check(bytes: &[u8]) -> Verdict {
    let state = match PartitionCheckpoint::decode(bytes) {
        Ok(state) => state,
        Err(refused) => {
            assert!(!refused.to_string().is_empty());
            return Verdict::Refused;
        }
    };
    let written = state.encode();
    assert_eq!(PartitionCheckpoint::decode(&written).as_ref(), Ok(&state));
    assert_eq!(written.len(), bytes.len(), "re-encoding omits nothing");
    assert!(state.producer_count() <= limits::PARTITION_PRODUCERS_MAX);
    assert_eq!(state.progress().high_watermark(), state.log_end().next);
    continues(state);
    Verdict::Accepted
}

fn env() -> PartitionEnv {
    PartitionEnv {
        disk: Arc::new(disk()),
        root_dir: PathBuf::from("/partitions"),
        segment: quipu_segment::Config::default(),
    }
}

/// A partition opens even without its files, and accepts appends.
fn continues(state: PartitionCheckpoint) {
    let progress = state.progress();
    let mut partition =
        Partition::open(&env(), samples::partition(0), state).expect("the disk has no faults");
    if progress.high_watermark() > Offset::new(OFFSET_MAX) {
        return;
    }
    for (id, sequence) in [(9, 0), (9, 2), (4, i32::MAX), (9, 0)] {
        let batch = samples::from_producer(id, sequence, 2);
        let applied = partition.apply_append(LeaderEpoch::new(1), &batch);
        let _refused = applied.expect("the disk has no faults");
    }
    partition.publish();
    let after = partition.checkpoint().expect("the disk has no faults");
    assert!(after.progress().high_watermark() >= progress.high_watermark());
    assert_eq!(PartitionCheckpoint::decode(&after.encode()), Ok(after));
}

pub(crate) fn seeds() -> Vec<Seed> {
    let mut partition =
        Partition::open(&env(), samples::partition(0), PartitionCheckpoint::default())
            .expect("a new partition opens");
    let mut checkpoint = |producers: i64, trimmed: u64| {
        for id in 0..producers {
            for sequence in 0..2 {
                let batch = samples::from_producer(id, sequence, 1);
                let applied = partition.apply_append(LeaderEpoch::new(1), &batch);
                assert!(applied.expect("the disk has no faults").is_ok());
            }
        }
        partition.apply_trim(Offset::new(trimmed)).expect("the trim succeeds");
        partition.checkpoint().expect("the disk has no faults").encode().to_vec()
    };
    let mut seeds = vec![
        ("ok-new", PartitionCheckpoint::default().encode().to_vec()),
        ("ok-producers", checkpoint(3, 2)),
        ("ok-trimmed", checkpoint(5, u64::MAX)),
    ];
    partition
        .apply_to_queues(LeaderEpoch::new(1), &super::queues::commands()[0])
        .expect("the disk has no faults");
    let state = partition.checkpoint().expect("the disk has no faults");
    seeds.push(("ok-queues", state.encode().to_vec()));
    let check = SlotCheck { slot: Slot::of("a"), checked_at: Offset::ZERO };
    let applied = partition.apply_append_if(LeaderEpoch::new(1), check, &samples::batch(1, b"x"));
    assert!(applied.expect("the disk has no faults").is_ok());
    seeds.push(("ok-slots", partition.handover().encode().to_vec()));

    let entry = Entry { end: partition.progress().high_watermark(), ..Entry::default() };
    let mut section = Section::default();
    section.append(entry, Offset::ZERO).expect("the entry starts at 0");
    partition.apply_archive(None, &section).expect("the section fits");
    seeds.push(("ok-archive", partition.handover().encode().to_vec()));
    seeds
}
