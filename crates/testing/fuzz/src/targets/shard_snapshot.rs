//! A shard's snapshot: manifest, chunks, installation.

use bytes::Bytes;
use quipu_consensus::{SnapshotCursor, StateMachine};
use quipu_shard::Command;

use super::shard_rig::{
    ShardStorage, apply, assert_survives, bundle, filled, open_partition, state,
};
use crate::input::{all_joined, all_parts, shared};
use crate::{Seed, Verdict, reseal, samples};

/// Maximum number of parts per input, counting the manifest and its chunks.
const PARTS_MAX: usize = 6;

/// The input is the manifest and the chunks, each with a length prefix.
pub(crate) fn run(input: &[u8]) -> Verdict {
    let parts = all_parts(input, PARTS_MAX);
    let verdict = on_both(&parts);
    let mut resealed: Vec<Vec<u8>> = parts.iter().map(|part| part.to_vec()).collect();
    if let Some((manifest, chunks)) = resealed.split_first_mut() {
        reseal::manifest(manifest);
        chunks.iter_mut().for_each(|chunk| reseal::chunk(chunk));
    }
    let resealed: Vec<&[u8]> = resealed.iter().map(Vec::as_slice).collect();
    if resealed == parts { verdict } else { verdict.or(on_both(&resealed)) }
}

/// Installs the snapshot on an empty replica and on a replica that already has part of the data.
fn on_both(parts: &[&[u8]]) -> Verdict {
    let (storage, running) = filled();
    drop(running);
    install(&ShardStorage::new(), parts).or(install(&storage, parts))
}

fn install(storage: &ShardStorage, parts: &[&[u8]]) -> Verdict {
    let Some((manifest, chunks)) = parts.split_first() else { return Verdict::Refused };
    let mut shard = storage.open().expect("the test storage holds valid rows");
    let Ok(mut receiver) = shard.machine.receiver(shared(manifest)) else {
        return Verdict::Refused;
    };
    for chunk in chunks {
        if receiver.write(shared(chunk)).is_err() {
            return Verdict::Refused;
        }
    }
    if receiver.finish().is_err() || shard.machine.install(state(9), receiver).is_err() {
        return Verdict::Refused;
    }
    let source = shard.machine.snapshot().expect("the disk has no faults");
    let (mut cursor, have) = (SnapshotCursor::default(), have(&mut shard, &source.manifest()));
    let rest = source.chunk(&have, &mut cursor).expect("an installed snapshot can be sent");
    assert_eq!(rest, None, "a replica that has all the data needs no chunk");
    assert_survives(storage, shard, 9);
    Verdict::Accepted
}

/// The data that this replica reports already having.
fn have(shard: &mut quipu_shard::sim::SimShard, manifest: &Bytes) -> Bytes {
    shard.machine.receiver(manifest.clone()).expect("the manifest is valid").have()
}

pub(crate) fn seeds() -> Vec<Seed> {
    let (_, mut shard) = filled();
    let append = |index, batch| Command::Append { partition: samples::partition(index), batch };
    let more = bundle(vec![
        append(1, samples::batch(2, b"more")),
        append(0, samples::from_producer(9, 2, 1)),
        open_partition(4),
    ]);
    let before = parts_of(&mut shard, &ShardStorage::new());
    apply(&mut shard, 2, more).expect("the bundle is valid");
    let (storage, running) = filled();
    drop(running);
    let rest = parts_of(&mut shard, &storage);
    let whole = parts_of(&mut shard, &ShardStorage::new());
    let input = |parts: &[Bytes]| {
        all_joined(&parts.iter().map(|part| part.as_ref()).collect::<Vec<&[u8]>>())
    };
    vec![("ok-same", input(&before)), ("ok-rest", input(&rest)), ("ok-whole", input(&whole))]
}

/// The snapshot parts that are sent to a replica on this storage.
fn parts_of(shard: &mut quipu_shard::sim::SimShard, storage: &ShardStorage) -> Vec<Bytes> {
    let source = shard.machine.snapshot().expect("the disk has no faults");
    let mut parts = vec![source.manifest()];
    let mut follower = storage.open().expect("the test storage holds valid rows");
    let (have, mut cursor) = (have(&mut follower, &parts[0]), SnapshotCursor::default());
    while let Some(chunk) = source.chunk(&have, &mut cursor).expect("the disk has no faults") {
        parts.push(chunk);
    }
    parts
}
