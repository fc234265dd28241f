//! A cluster with an archive under faults: no violation occurs, and planted bugs are detected.

use clap::ValueEnum;
use quipu_sim::Failure;
use quipu_sim::archive::{Plant, run_seeds};
use quipu_sim::l1::{Census, Event};

use crate::{check_found, check_seeds, check_traces, program};

/// A seed takes several seconds.
const SEEDS_QUICK: u64 = 1;
const SEEDS: u64 = 90;
/// A planted bug must be detected within this many seeds.
const SEEDS_TO_FIND: u64 = 20;

fn run(seed: u64) -> Result<Census, Failure> {
    run_seeds(program(), seed..seed + 1, 1, None, &|| {})
}

#[test]
fn the_bucket_has_exactly_the_retained_records() {
    let coverage = [(Event::Uploaded, 3), (Event::Released, 3), (Event::ColdRead, 10)];
    check_seeds(0..SEEDS_QUICK, &coverage, run);
}

#[test]
#[ignore = "long: a wide range of seeds"]
fn the_bucket_has_exactly_the_retained_records_while_everything_happens_often() {
    let coverage = [
        (Event::Stored, 8_000),
        (Event::Uploaded, 2_500),
        (Event::Rewritten, 60),
        (Event::CatalogNamed, 1_000),
        (Event::Released, 2_000),
        (Event::ColdRead, 12_000),
        (Event::SnapshotSkipped, 200),
        (Event::MoveSkipped, 120),
        (Event::Adopted, 150),
        (Event::Unsealed, 8),
        (Event::Retired, 200),
        (Event::Deleted, 300),
        (Event::ObjectSwept, 1_000),
        (Event::OrphanSwept, 120),
        (Event::CatalogSwept, 200),
        (Event::TopicSwept, 500),
        (Event::RequestFailed, 1_200),
        (Event::ChangedLate, 80),
        (Event::ChangedTwice, 80),
        (Event::CopyDetected, SEEDS / 3),
        (Event::Killed, 100),
        (Event::Partitioned, 100),
        (Event::MoveDone, 150),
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
