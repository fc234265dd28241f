//! Runs that must find no anomaly: the load is sufficient, the faults take effect, and no guarantee
//! is violated.

use std::path::Path;

use anyhow::Result;
use quipu_jepsen::checker::{Checker, Report, Verdict};
use quipu_jepsen::cluster::Lab;
use quipu_jepsen::history::{Event, Reader, Stage};
use quipu_testkit::not_run;

use super::seed;

/// Minimum number of records that a cluster acknowledges per minute under the faults of these runs.
const RECORDS_A_MINUTE: u64 = 7_500;
const FAULTS_A_MINUTE: u64 = 4;

/// Runs for `minutes` minutes and checks all the output.
fn judge(minutes: u64, args: &[&str]) -> Result<()> {
    let (result, out) = super::run(minutes, args)?;
    let dir = out.path().join(result["seed"].to_string());
    let report = judge_again(&dir)?;
    assert_eq!(report.verdict, Verdict::Valid);
    assert!(report.counts.acked_records >= minutes * RECORDS_A_MINUTE, "{:?}", report.counts);
    assert!(report.counts.faults >= minutes * FAULTS_A_MINUTE, "{:?}", report.counts);
    for name in ["kafka_records", "kafka_commits", "kafka_handovers"] {
        assert!(report.notes.get(name).is_some_and(|it| *it > 0), "{name}: {:?}", report.notes);
    }
    assert_eq!(
        result["report"]["counts"]["lines"], report.counts.lines,
        "both checkers read the same history"
    );
    let page = std::fs::read_to_string(dir.join("report.html"))?;
    assert!(page.contains("class=\"valid\">valid<"));
    assert!(dir.join("node-1.log").is_file() && dir.join("results.json").is_file());
    assert!(!dir.join("node-1").exists(), "the nodes' data is deleted after a valid run");
    Ok(())
}

/// Checks that the history is self-contained, so that a second checker reaches the same verdict,
/// and that every injected fault was healed.
fn judge_again(dir: &Path) -> Result<Report> {
    let path = dir.join("history.jsonl");
    let mut lasting = 0;
    for line in Reader::open(&path)? {
        if let Event::Fault(fault) = line?.1.event {
            lasting += if fault.stage == Stage::Injected { 1 } else { -1 };
        }
    }
    assert_eq!(lasting, 0, "every fault was healed");
    Ok(Checker::check(Reader::open(&path)?)?)
}

/// The faults for runs with a separate network and disk per node.
const ALL_FAULTS: &str = "kill,pause,partition,net,power,rolling";
/// A minute has time for half of the kinds of faults. The plan of this seed includes a kill, and a
/// power loss of one node and of all nodes.
const QUICK_SEED: &str = "303";

#[test]
fn a_minute_of_all_faults_breaks_no_promise() -> Result<()> {
    if let Some(why) = Lab::unavailable_reason() {
        not_run(&format!("the nodes were only killed and paused: {why}"));
        let args =
            ["--loopback", "--faults", "kill,pause", "--begin", "usual", "--seed", QUICK_SEED];
        return judge(1, &args);
    }
    judge(1, &["--faults", ALL_FAULTS, "--begin", "usual", "--seed", QUICK_SEED])
}

#[test]
#[ignore = "long: two minutes"]
fn killed_and_paused_nodes_on_loopback_break_no_promise() -> Result<()> {
    judge(2, &["--loopback", "--faults", "kill,pause", "--seed", &seed(101)])
}

#[test]
#[ignore = "long: two minutes"]
fn networks_disks_and_processes_that_fail_in_turn_break_no_promise() -> Result<()> {
    if let Some(why) = Lab::unavailable_reason() {
        not_run(why);
        return Ok(());
    }
    judge(2, &["--faults", ALL_FAULTS, "--seed", &seed(202)])
}
