//! A cluster under faults: no violation occurs, and planted bugs are detected.

use std::process::Command;

use crate::{check_found, check_seeds, check_traces, program};
use quipu_sim::Failure;
use quipu_sim::l1::{Census, Event, Plant, run_seeds};

const SEEDS_QUICK: u64 = 10;
const SEEDS: u64 = 310;
/// A planted bug must be detected within this many seeds.
const SEEDS_TO_FIND: u64 = 1_000;

fn run(seed: u64) -> Result<Census, Failure> {
    run_seeds(program(), seed..seed + 1, 1, None, &|| {})
}

#[test]
fn nothing_that_was_promised_is_lost() {
    check_seeds(0..SEEDS_QUICK, &[(Event::Applied, 100 * SEEDS_QUICK)], run);
}

#[test]
#[ignore = "long: a wide range of seeds"]
fn nothing_that_was_promised_is_lost_while_everything_happens_often() {
    let coverage = [
        (Event::Applied, 20_000),
        (Event::Acknowledged, 5_000),
        (Event::Unknown, 200),
        (Event::Refused, 200),
        (Event::Repeated, 100),
        (Event::Read, 800),
        (Event::Elected, 500),
        (Event::HandedOver, 30),
        (Event::Checkpointed, 2_000),
        (Event::Purged, 100),
        (Event::Installed, 30),
        (Event::Truncated, 15),
        (Event::Killed, 400),
        (Event::PowerCut, 800),
        (Event::Stopped, 60),
        (Event::Blackout, 150),
        (Event::DiskFailed, 60),
        (Event::Partitioned, 500),
        (Event::Disconnected, 1_500),
        (Event::Paused, 300),
        (Event::Slowed, 300),
        (Event::Compared, 2_000),
        (Event::MoveBegun, 200),
        (Event::MovedBack, 20),
        (Event::MoveDone, 100),
        (Event::ReplicaAdded, 100),
        (Event::ReplicaRemoved, 100),
        (Event::MetadataVoterAdded, 20),
        (Event::ReplicaReplaced, 20),
        (Event::FreshFed, 50),
        (Event::FeedCutShort, 3),
        (Event::Evicted, 100),
    ];
    check_seeds(SEEDS_QUICK..SEEDS_QUICK + SEEDS, &coverage, run);
}

#[test]
#[ignore = "long: it tests the simulator, not the product"]
fn one_seed_gives_one_trace() {
    check_traces("l1", 50);
}

/// Covers the planted bugs that need only a few seeds. Use `quipu-sim` to detect the others.
#[test]
#[ignore = "long: it tests the simulator, not the product"]
fn planted_faults_are_found() {
    check_found(&Plant::QUICK, SEEDS_TO_FIND, |seeds, threads, plant| {
        run_seeds(program(), seeds, threads, plant, &|| {})
    });
}

/// In this seed, a node's image is still old when its registration times out. A change of the
/// timing can move that situation to another seed; wide ranges of seeds then cover it.
#[test]
fn a_restarted_node_opens_no_shard_with_an_old_image() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quipu-sim"));
    let output = command.args(["l1", "--seeds", "1", "--from", "4646"]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}
