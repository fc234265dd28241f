//! A shard's checkpoint: its rows in the tables.

use bytes::Bytes;
use quipu_consensus::StateMachine;
use quipu_kv::{Key, WriteBatch};
use quipu_shard::{Command, PartitionControl};

use super::shard_rig::{ShardStorage, apply, assert_survives, bundle, filled, open_partition};
use crate::input::{joined, parts, shared, text};
use crate::{Seed, Verdict, reseal, samples};

/// The input is the shard's row, a partition's row, and a group's name and row. Empty parts are not
/// written.
pub(crate) fn run(input: &[u8]) -> Verdict {
    let parts = parts::<4>(input);
    let verdict = check(&parts);
    let mut resealed = parts.map(<[u8]>::to_vec);
    reseal::trailer(&mut resealed[0]);
    // The partition's own state is at the end of its row, before the row's checksum.
    if let Some(body) = resealed[1].len().checked_sub(4).filter(|body| *body > 36) {
        reseal::trailer(&mut resealed[1][36..body]);
    }
    reseal::trailer(&mut resealed[1]);
    let resealed = resealed.each_ref().map(Vec::as_slice);
    if resealed == parts { verdict } else { verdict.or(check(&resealed)) }
}

fn check(parts: &[&[u8]; 4]) -> Verdict {
    let [shard_row, partition_row, group, group_row] = *parts;
    let (storage, running) = filled();
    drop(running);
    let mut batch = WriteBatch::new();
    let mut put = |key: &Key, row: &[u8]| {
        if !row.is_empty() {
            batch.put(key, shared(row));
        }
    };
    put(&Key::ShardCheckpoint(samples::SHARD), shard_row);
    put(&Key::PartitionCheckpoint(samples::SHARD, samples::partition(0)), partition_row);
    if let Some(group) = text(group) {
        put(&Key::ConsumerGroup(samples::SHARD, group.into()), group_row);
    }
    storage.store().write(batch).expect("the tables have no faults");
    check_still_works(&storage)
}

/// Checks that a shard that opens keeps working.
fn check_still_works(storage: &ShardStorage) -> Verdict {
    let Ok(mut shard) = storage.open() else { return Verdict::Refused };
    let _ = shard.machine.applied_state();
    let partition = samples::partition(0);
    let commands = vec![
        Command::Append { partition, batch: samples::batch(1, b"next") },
        Command::Control(PartitionControl::Close { partition, arrived_by: None }),
        open_partition(0),
    ];
    let outcomes = apply(&mut shard, 2, bundle(commands)).expect("the disk has no faults");
    assert_eq!(outcomes.len(), 3);
    let source = shard.machine.snapshot().expect("the disk has no faults");
    assert!(!source.manifest().is_empty());
    assert_survives(storage, shard, 2);
    Verdict::Accepted
}

pub(crate) fn seeds() -> Vec<Seed> {
    let (storage, shard) = filled();
    drop(shard);
    let row = |key: &Key| -> Bytes {
        storage.store().get(key).expect("the tables have no faults").expect("the row was written")
    };
    let shard = row(&Key::ShardCheckpoint(samples::SHARD));
    let partition = row(&Key::PartitionCheckpoint(samples::SHARD, samples::partition(0)));
    let group = row(&Key::ConsumerGroup(samples::SHARD, "sms".into()));
    vec![
        ("ok-all", joined(&[&shard, &partition, b"sms", &group])),
        ("ok-shard", joined(&[&shard, &[], &[], &[]])),
        ("ok-partition", joined(&[&[], &partition, &[], &[]])),
        ("ok-floor", joined(&[&[], &[], &[], br#"{"v":1,"floor":7}"#])),
    ]
}
