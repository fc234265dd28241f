//! Faults that were first reported by users, each in its own run: clocks that are wrong from the
//! start, clusters grown from one node, copied directories, clients that do not read, unknown
//! clients, crash loops, and typical user services.

use anyhow::Result;

use super::{run, seed};

#[test]
#[ignore = "long: three minutes"]
fn clocks_that_are_wrong_from_the_start_delete_nothing_that_is_young() -> Result<()> {
    run(3, &["--begin", "wrong-clocks", "--faults", "clock,kill", "--seed", &seed(1)]).map(drop)
}

#[test]
#[ignore = "long: three minutes"]
fn a_cluster_grown_from_one_node_outlives_what_any_other_does() -> Result<()> {
    run(
        3,
        &["--begin", "grown", "--faults", "kill,wiped,new-addresses,partition", "--seed", &seed(2)],
    )
    .map(drop)
}

#[test]
#[ignore = "long: three minutes"]
fn copies_of_directories_take_no_part() -> Result<()> {
    run(3, &["--begin", "usual", "--faults", "identity,kill", "--seed", &seed(3)]).map(drop)
}

#[test]
#[ignore = "long: a minute"]
fn producers_that_outlive_a_restore_lose_no_later_event() -> Result<()> {
    run(1, &["--begin", "usual", "--faults", "restored-all", "--seed", &seed(8)]).map(drop)
}

#[test]
#[ignore = "long: three minutes"]
fn unknown_clients_on_all_ports_disturb_no_other_client() -> Result<()> {
    run(3, &["--begin", "usual", "--faults", "ports,kill-one", "--seed", &seed(4)]).map(drop)
}

#[test]
#[ignore = "long: ten minutes, some 200 starts"]
fn hundreds_of_restarts_fill_no_disk() -> Result<()> {
    let begin = "restarted,small-disks,default-settings";
    run(10, &["--begin", begin, "--faults", "restarts", "--seed", &seed(5)]).map(drop)
}

#[test]
#[ignore = "long: four minutes"]
fn clients_that_do_not_read_or_stand_still_harm_no_others() -> Result<()> {
    let faults = ["--begin", "services", "--faults", "idle-clients"];
    // Keep the rate far below the machine's capacity. The effect on other clients is visible only
    // if the machine is not the bottleneck.
    run(4, &[&faults[..], &["--rate", "250", "--seed", &seed(6)]].concat()).map(drop)
}

#[test]
#[ignore = "long: three minutes"]
fn services_as_users_write_them_handle_every_event() -> Result<()> {
    run(3, &["--begin", "services", "--faults", "kill,partition,new-addresses", "--seed", &seed(7)])
        .map(drop)
}

#[test]
#[ignore = "long: two minutes"]
fn a_queue_settles_every_record_while_leaders_receivers_and_clusters_are_killed() -> Result<()> {
    let faults = ["--begin", "queues", "--faults", "kill-leader,kill-all"];
    let (result, _) = run(2, &[&faults[..], &["--rate", "250", "--seed", &seed(9)]].concat())?;
    let notes = &result["report"]["notes"];
    for (name, least) in [
        ("records", 1_000),
        ("delayed", 100),
        ("redelivered", 100),
        ("dead_letters", 10),
        ("cancelled", 20),
        ("dropped", 5),
        ("replayed", 1),
    ] {
        assert!(notes[format!("queue_{name}")].as_u64() >= Some(least), "{name}: {notes}");
    }
    Ok(())
}

#[test]
#[ignore = "long: two minutes"]
fn streams_stay_linearizable_while_nodes_are_killed_and_paused() -> Result<()> {
    let faults = ["--begin", "streams", "--faults", "kill-leader,kill-all,pause"];
    let (result, _) = run(2, &[&faults[..], &["--rate", "250", "--seed", &seed(10)]].concat())?;
    let notes = &result["report"]["notes"];
    for (name, least) in [("stream_appends", 100), ("stream_conflicts", 20)] {
        assert!(notes[name].as_u64() >= Some(least), "{name}: {notes}");
    }
    Ok(())
}

#[test]
#[ignore = "long: two minutes"]
fn sagas_end_as_their_effects_show_while_nodes_and_workers_are_killed() -> Result<()> {
    let faults = ["--begin", "sagas", "--faults", "kill-leader,kill-all,pause"];
    let (result, _) = run(2, &[&faults[..], &["--rate", "250", "--seed", &seed(13)]].concat())?;
    let notes = &result["report"]["notes"];
    for name in ["completed", "compensated", "cancelled", "retried"] {
        assert!(notes[format!("sagas_{name}")].as_u64() >= Some(3), "{name}: {notes}");
    }
    Ok(())
}

#[test]
#[ignore = "long: two minutes"]
fn transactions_are_atomic_despite_late_requests_kills_and_moves() -> Result<()> {
    let faults = ["--begin", "transactions", "--faults", "kill,isolate-leader,move-partition"];
    // A transaction is a dozen requests in a row. More appends can saturate two cores, and then
    // leave too few transactions for a verdict.
    let (result, _) = run(2, &[&faults[..], &["--rate", "50", "--seed", &seed(11)]].concat())?;
    let notes = &result["report"]["notes"];
    for (name, least) in [("aborted", 30), ("fenced", 3), ("with_late_requests", 30)] {
        assert!(notes[format!("transactions_{name}")].as_u64() >= Some(least), "{name}: {notes}");
    }
    Ok(())
}
