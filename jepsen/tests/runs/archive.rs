//! Every workload on topics that keep only their active segments on the disks.

use anyhow::Result;
use quipu_jepsen::chaos::workloads_of;
use quipu_jepsen::initial_state::Condition;

use super::{run, seed};

/// The workloads of the run with moves. Each other one has its own run with power losses, because
/// two cores are too slow for all their processes at a time.
const WITH_MOVES: [Condition; 2] = [Condition::Streams, Condition::Transactions];

/// The argument that begins a run with the archive and these conditions.
fn begin(conditions: impl IntoIterator<Item = Condition>) -> String {
    let names = Vec::from_iter(conditions.into_iter().map(Condition::name));
    format!("--begin=archive,{}", names.join(","))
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
    for workload in workloads.filter(|it| !WITH_MOVES.contains(it)) {
        let (result, _) = run(2, &[&begin([workload]), faults, "--rate=250", "--seed", &seed(15)])?;
        let notes = &result["report"]["notes"];
        unseen.retain(|name| notes[*name].as_u64().unwrap_or(0) == 0);
    }
    assert!(unseen.is_empty(), "no run has {unseen:?}");
    Ok(())
}

/// With four nodes, the move of a shard replaces a replica with an empty one.
#[test]
#[ignore = "long: three minutes"]
fn archived_workloads_survive_moves_and_new_replicas() -> Result<()> {
    let begin = begin(WITH_MOVES);
    let faults = "--faults=bucket,move-shard,move-partition,kill-leader,power-one,isolate-leader";

    let (result, _) = run(3, &[&begin, faults, "--nodes=4", "--rate=250", "--seed", &seed(16)])?;
    let notes = &result["report"]["notes"];
    for name in ["stream_appends", "stream_conflicts", "transactions_aborted"] {
        assert!(notes[name].as_u64() > Some(0), "{name}: {notes}");
    }
    Ok(())
}
