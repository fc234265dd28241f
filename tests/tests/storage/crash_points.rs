//! A node that crashes at any durability-critical failpoint, as leader or as follower, loses no
//! acknowledged data.
//!
//! Each case arms one failpoint on one node under load, drives the node to that failpoint, waits
//! for the crash and restarts the node. It then checks three things: every acknowledged record is
//! at its offset exactly once, the last acknowledged offset commit is present, and all replicas are
//! identical. Every failpoint is tested in both roles, except those that the table of unreachable
//! failpoints lists with a reason.

mod cases;
mod reach;
mod rig;
mod trimmed;
mod workload;

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use quipu_failpoint_names::POINTS;
use quipu_runtime::first_seed;
use quipu_testkit::quipu_binary;

use crate::storage::crash_points::cases::{
    BOTH, JOURNAL, OUT_OF_REACH, Part, Role, SHARDS, STORAGE,
};
use crate::storage::crash_points::rig::Rig;

/// The quick tests run only every seventh (failpoint, role) pair of each `Part`. This suffices
/// because nearly all bugs that lose data at one failpoint also lose it at other failpoints.
const QUICK_STEP: usize = 7;

/// Runs every `step`th case of a part, one after another, on one cluster. The seed chooses which.
async fn run(part: &Part, step: usize) -> Result<()> {
    let first = usize::try_from(first_seed())? % step;
    let mut rig = Rig::start(part.entries_kept).await?;
    let pairs = part.cases.iter().flat_map(|case| case.roles.iter().map(move |role| (case, *role)));
    for (case, role) in pairs.skip(first).step_by(step) {
        rig.run(case, role).await?;
    }
    rig.end().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_journal_survives_crashes() -> Result<()> {
    run(&JOURNAL, QUICK_STEP).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: a minute or two"]
async fn the_journal_survives_a_crash_at_every_point() -> Result<()> {
    run(&JOURNAL, 1).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn segments_and_tables_survive_crashes() -> Result<()> {
    run(&STORAGE, QUICK_STEP).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: a minute or two"]
async fn segments_and_tables_survive_a_crash_at_every_point() -> Result<()> {
    run(&STORAGE, 1).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shards_survive_crashes() -> Result<()> {
    run(&SHARDS, QUICK_STEP).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: a minute or two"]
async fn shards_survive_a_crash_at_every_point() -> Result<()> {
    run(&SHARDS, 1).await
}

#[test]
fn every_failpoint_is_tested_in_both_roles_or_listed_as_unreachable() {
    let cases = [JOURNAL, STORAGE, SHARDS].map(|part| part.cases).concat();
    let tried = cases.iter().flat_map(|case| case.roles.iter().map(|role| (case.point, *role)));
    let excused = OUT_OF_REACH.iter().flat_map(|(point, roles, reason)| {
        assert!(!reason.is_empty(), "{point}");
        roles.iter().map(|role| (*point, *role))
    });
    let listed: Vec<(&str, Role)> = tried.chain(excused).collect();
    let all: BTreeSet<(&str, Role)> =
        POINTS.iter().flat_map(|point| BOTH.iter().map(|role| (*point, *role))).collect();
    assert_eq!(listed.iter().copied().collect::<BTreeSet<_>>(), all);
    assert_eq!(listed.len(), all.len(), "each pair is listed once");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn an_unknown_failpoint_keeps_a_node_from_starting() -> Result<()> {
    let output = tokio::process::Command::new(quipu_binary()?)
        .args(["serve", "--set", "node.id=1", "--set", "node.data-dir=/nonexistent"])
        .env(quipu_failpoint::VARIABLE, "journal.flush.sideways=crash")
        .output()
        .await?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.code() == Some(2), "{:?}: {said}", output.status);
    ensure!(said.contains("there is no failpoint \"journal.flush.sideways\""), "{said}");
    Ok(())
}
