//! The storage of one node under faults: no violation occurs, and planted bugs are detected.

use std::ops::Range;

use quipu_runtime::seeds;
use quipu_sim::{Plant, Trace, run_seed, run_seeds};

use crate::check_found;

const SEEDS_QUICK: u64 = 200;
const SEEDS: u64 = 10_000;
/// A planted bug must be detected within this many seeds.
const SEEDS_TO_FIND: u64 = 2_000;

fn run(offsets: Range<u64>, plant: Option<Plant>) {
    for seed in seeds(offsets) {
        if let Err(failure) = run_seeds(seed..seed + 1, 1, plant, &|| {}) {
            panic!("{failure}");
        }
    }
}

#[test]
fn nothing_that_was_promised_is_lost_and_nothing_is_invented() {
    run(0..SEEDS_QUICK, None);
}

#[test]
#[ignore = "long: a wide range of seeds"]
fn nothing_is_lost_in_a_wide_range_of_seeds() {
    run(SEEDS_QUICK..SEEDS, None);
}

#[test]
#[ignore = "long: it tests the simulator, not the product"]
fn one_seed_gives_one_trace() {
    let hash = |seed| run_seed(seed, &Trace::hashed(), None).unwrap();
    let mut hashes: Vec<u64> = (0..50)
        .map(|seed| {
            let first = hash(seed);
            assert_eq!(hash(seed), first, "seed {seed}");
            first.hash
        })
        .collect();
    hashes.sort_unstable();
    hashes.dedup();
    assert_eq!(hashes.len(), 50, "different seeds produce different traces");
}

/// Guards against runs that pass only because they exercise nothing.
#[test]
#[ignore = "long: it tests the simulator, not the product"]
fn every_kind_of_event_happens_often() {
    let mut text = String::new();
    for seed in 0..150 {
        let trace = Trace::readable();
        run_seed(seed, &trace, None).unwrap();
        text += &trace.text();
    }
    for (event, least) in [
        (" appends ", 1_000),
        (" applied ", 2_000),
        (" checkpoints ", 500),
        (" purges to ", 100),
        (" truncates after ", 100),
        (" votes in ", 300),
        (" installed ", 100),
        (" drops its log", 1),
        ("\nPowerCut", 300),
        ("\nKill", 100),
        ("\nclose", 50),
        ("the power is cut", 300),
        ("Input/output error", 50),
        ("no storage space", 10),
        ("/partitions/generation-1/", 1_000),
        (".timeindex", 1_000),
    ] {
        let found = text.matches(event).count();
        assert!(found >= least, "{event:?} happened {found} times, expected at least {least}");
    }
}

#[test]
#[ignore = "long: it tests the simulator, not the product"]
fn planted_faults_are_found() {
    check_found(&Plant::HARMFUL, SEEDS_TO_FIND, |seeds, threads, plant| {
        run_seeds(seeds, threads, plant, &|| {})
    });
}

/// Indexes are derived data and are rebuilt at startup.
#[test]
fn indexes_that_never_reach_the_disk_do_no_harm() {
    run(0..100, Some(Plant::IndexFlushLies));
}

#[test]
#[ignore = "long: a wide range of seeds"]
fn indexes_that_never_reach_the_disk_do_no_harm_in_a_wide_range_of_seeds() {
    run(100..500, Some(Plant::IndexFlushLies));
}
