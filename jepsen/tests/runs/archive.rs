//! Every workload on topics that keep only their active segments on the disks.

use anyhow::Result;
use quipu_jepsen::chaos::workloads_of;
use quipu_jepsen::initial_state::Condition;

use super::{run, seed};

/// The workloads that run with moves, and the notes that each must cause. The others run with power
/// losses.
const WITH_MOVES: [(Condition, &[&str]); 2] = [
    (Condition::Transactions, &["transactions_aborted"]),
    (Condition::Streams, &["stream_appends", "stream_conflicts"]),
];

/// The argument that begins a run with the archive and one workload. On two cores, a second
/// workload would leave too little CPU time for the first to reach its minimum.
fn begin(workload: Condition) -> String {
    format!("--begin=archive,{}", workload.name())
}

#[test]
#[ignore = "long: two minutes"]
fn writes_and_tail_reads_continue_while_the_bucket_fails() -> Result<()> {
    let faults = "--faults=bucket-down,bucket-hung";
    let (result, _) = run(2, &["--begin=archive", faults, "--rate=400", "--seed", &seed(14)])?;

    let notes = &result["report"]["notes"];
    assert!(notes["cold_reads_refused"].as_u64() > Some(0), "no reader met an outage: {notes}");
    Ok(())
}

#[test]
#[ignore = "long: two minutes for each of three workloads"]
fn archived_workloads_survive_power_losses_and_partitions() -> Result<()> {
    let workloads = Condition::all().filter(|it| !workloads_of(*it).is_empty());
    let faults = "--faults=bucket,kill,power,pause-leader,isolate-leader,halves,wiped";

    let mut unseen = vec!["queue_delayed", "queue_cancelled", "sagas_completed"];
    for workload in workloads.filter(|it| WITH_MOVES.iter().all(|(other, _)| other != it)) {
        let (result, _) = run(2, &[&begin(workload), faults, "--rate=250", "--seed", &seed(15)])?;
        let notes = &result["report"]["notes"];
        unseen.retain(|name| notes[*name].as_u64().unwrap_or(0) == 0);
    }
    assert!(unseen.is_empty(), "no run has {unseen:?}");
    Ok(())
}

/// With four nodes, the move of a shard replaces a replica with an empty one.
#[test]
#[ignore = "long: three minutes for each of two workloads"]
fn archived_workloads_survive_moves_and_new_replicas() -> Result<()> {
    let faults = "--faults=bucket,move-shard,move-partition,kill-leader,power-one,isolate-leader";

    for (workload, expected_notes) in WITH_MOVES {
        let args = [&begin(workload), faults, "--nodes=4", "--rate=250", "--seed", &seed(16)];
        let (result, _) = run(3, &args)?;
        let notes = &result["report"]["notes"];
        for name in expected_notes {
            assert!(notes[*name].as_u64() > Some(0), "{name}: {notes}");
        }
    }
    Ok(())
}
