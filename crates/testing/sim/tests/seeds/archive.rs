//! A cluster with an archive under faults: no violation occurs, and planted bugs are detected.

use clap::ValueEnum;
use quipu_sim::Failure;
use quipu_sim::archive::{Plant, run_seeds};
use quipu_sim::l1::{Census, Event};

use crate::{check_found, check_seeds, check_traces, program};

const SEEDS_QUICK: u64 = 3;
const SEEDS: u64 = 150;
/// A planted bug must be detected within this many seeds.
const SEEDS_TO_FIND: u64 = 20;

fn run(seed: u64) -> Result<Census, Failure> {
    run_seeds(program(), seed..seed + 1, 1, None, &|| {})
}

#[test]
fn the_bucket_has_exactly_the_retained_records() {
    let coverage = [
        (Event::Uploaded, 20),
        (Event::CatalogNamed, 3),
        (Event::Released, 20),
        (Event::ColdRead, 30),
        (Event::SnapshotSkipped, 1),
        (Event::ObjectSwept, 3),
        (Event::CopyDetected, 1),
    ];
    check_seeds(0..SEEDS_QUICK, &coverage, run);
}

#[test]
#[ignore = "long: a wide range of seeds"]
fn the_bucket_has_exactly_the_retained_records_while_everything_happens_often() {
    let coverage = [
        (Event::Stored, 5_000),
        (Event::Uploaded, 1_500),
        (Event::Rewritten, 30),
        (Event::CatalogNamed, 400),
        (Event::Released, 1_500),
        (Event::ColdRead, 3_000),
        (Event::SnapshotSkipped, 50),
        (Event::MoveSkipped, 50),
        (Event::Adopted, 100),
        (Event::Unsealed, 3),
        (Event::Retired, 50),
        (Event::Deleted, 200),
        (Event::ObjectSwept, 400),
        (Event::OrphanSwept, 50),
        (Event::CatalogSwept, 10),
        (Event::TopicSwept, 200),
        (Event::RequestFailed, 500),
        (Event::ChangedLate, 30),
        (Event::ChangedTwice, 30),
        (Event::CopyDetected, 50),
        (Event::Killed, 80),
        (Event::Partitioned, 100),
        (Event::MoveDone, 100),
    ];
    check_seeds(SEEDS_QUICK..SEEDS_QUICK + SEEDS, &coverage, run);
}

#[test]
#[ignore = "long: it tests the simulator, not the product"]
fn one_seed_gives_one_trace() {
    check_traces("archive", 6);
}

#[test]
#[ignore = "long: it tests the simulator, not the product"]
fn planted_faults_are_found() {
    check_found(Plant::value_variants(), SEEDS_TO_FIND, |seeds, threads, plant| {
        run_seeds(program(), seeds, threads, plant, &|| {})
    });
}
