//! The threaded journal under power cuts, with several callers and per-group ordering.

use std::sync::{Arc, Mutex};

use quipu_disk::{Faults, FaultyDisk};
use quipu_journal::{Config, Journal, RaftGroupJournal};
use quipu_runtime::{Rng, seeds};
use quipu_types::{LogIndex, ShardId};

use crate::model::{Model, Record, id, matching_prefix, observe};
use crate::rig::{WAIT, awaited, dir, entry, ignore, small};

/// The records that one Raft group enqueued, and how many of them were acknowledged.
#[derive(Default)]
struct Submitted {
    records: Vec<Record>,
    acknowledged: usize,
}

fn work(group: &RaftGroupJournal, seed: u64, submitted: &Arc<Mutex<Submitted>>) {
    let mut rng = Rng::seeded(seed);
    let (mut next, mut first, mut term) = (0, 0, 1);
    for _ in 0..60 {
        let callback = {
            let submitted = Arc::clone(submitted);
            move |records: usize| {
                Box::new(move |result: Result<(), _>| {
                    if result.is_ok() {
                        submitted.lock().expect("lock").acknowledged = records;
                    }
                })
            }
        };
        let submit = |record: Record| {
            let mut submitted = submitted.lock().expect("lock");
            submitted.records.push(record);
            submitted.records.len()
        };
        match rng.below(10) {
            0 if next > first => {
                next -= 1;
                term += 1;
                let kept = if next == 0 { None } else { Some(LogIndex::new(next - 1)) };
                submit(Record::Truncate(group.shard(), kept));
                group.truncate_after(kept);
            }
            1 if next > first + 3 => {
                first = next - 2;
                submit(Record::Purge(group.shard(), id(term, first - 1)));
                group.purge(id(term, first - 1));
            }
            2 => {
                let vote = bytes::Bytes::from(format!("vote {term} {next}"));
                let count = submit(Record::Vote(group.shard(), vote.clone()));
                group.save_vote(vote, callback(count));
            }
            _ => {
                let size = usize::try_from(rng.below(1500)).expect("small");
                let one = entry(term, next, vec![u8::try_from(next % 251).expect("small"); size]);
                let count =
                    submit(Record::Entry(group.shard(), one.id, one.payload.clone().into_bytes()));
                group.append(vec![one], callback(count));
                next += 1;
            }
        }
        let read = group.read(LogIndex::new(first), LogIndex::new(next), 3_000);
        if let Ok(read) = read {
            assert_eq!(read.is_empty(), first == next);
        }
    }
    let (callback, receiver) = awaited();
    group.barrier(callback);
    // The callback must fire, whether it succeeds or fails.
    let _ = receiver.recv_timeout(WAIT).expect("every callback is called");
}

#[test]
fn several_callers_keep_their_order_through_a_power_cut() {
    for seed in seeds(0..300) {
        let mut rng = Rng::seeded(seed);
        let disk = FaultyDisk::new(seed, Faults::default());
        let config = Config { tail_bytes_max: 4_000, ..small() };
        let (journal, _) =
            Journal::open(Arc::new(disk.clone()), dir(), config, ignore()).expect("open");
        let at = 1 + rng.below(250);
        disk.set_faults(Faults { power_cut_at: Some(at), ..Faults::default() });
        let submitted: Vec<Arc<Mutex<Submitted>>> = (0..3).map(|_| Arc::default()).collect();
        std::thread::scope(|scope| {
            for (shard, submitted) in (0..).zip(&submitted) {
                let group = journal.group(ShardId::new(shard));
                scope.spawn(move || work(&group, seed ^ u64::from(shard) << 32, submitted));
            }
        });
        let disk = disk.power_cut();
        drop(journal);
        let (journal, _) =
            Journal::open(Arc::new(disk), dir(), config, ignore()).expect("open again");
        let found = observe(&journal);
        for (shard, submitted) in (0..).zip(&submitted) {
            let submitted = submitted.lock().expect("lock");
            let only = |model: &Model| -> Model {
                let shard = ShardId::new(shard);
                model.get(&shard).map(|group| (shard, group.clone())).into_iter().collect()
            };
            let prefix = matching_prefix(
                &Model::new(),
                &submitted.records,
                submitted.acknowledged,
                &only(&found),
            );
            assert!(prefix.is_some(), "shard {shard}: {} acknowledged", submitted.acknowledged);
        }
    }
}
