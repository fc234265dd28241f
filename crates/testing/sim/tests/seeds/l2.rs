//! Clients of a cluster under faults: no violation occurs, and planted bugs are detected.

use std::ops::Range;

use crate::{check_found, check_seeds, check_traces, program};
use quipu_sim::Failure;
use quipu_sim::l2::{Census, Event, Plant, run_seeds};

const SEEDS_QUICK: u64 = 3;
const SEEDS: u64 = 40;
/// A planted bug must be detected within this many seeds. In practice each is detected within
/// forty.
const SEEDS_TO_FIND: u64 = 200;
/// Number of seeds that are run twice.
const SEEDS_TWICE: u64 = 4;
/// How often each event must happen per seed that has an event store.
const STORE_FREQUENCIES: &[(Event, u64)] = &[
    (Event::StreamAppended, 30),
    (Event::StreamDuplicate, 5),
    (Event::StreamConflict, 10),
    (Event::StreamRead, 30),
    (Event::SlotChanged, 1),
    (Event::Adopted, 1),
];

fn run(seed: u64) -> Result<Census, Failure> {
    run_seeds(program(), seed..seed + 1, 1, None, &|| {})
}

#[test]
fn clients_are_given_what_they_are_promised() {
    check_seeds(0..SEEDS_QUICK, &[(Event::Applied, 100 * SEEDS_QUICK)], run);
}

/// Runs a series of seeds that have the same features. `nth` maps a number to the simulator's seed.
/// Each event must happen as often as its frequency times the number of offsets.
fn run_series(offsets: Range<u64>, nth: fn(u64) -> u64, frequencies: &[(Event, u64)]) {
    let count = offsets.end - offsets.start;
    let coverage = Vec::from_iter(frequencies.iter().map(|&(event, least)| (event, least * count)));
    check_seeds(offsets, &coverage, |at| run(nth(at)));
}

fn run_with_queues(offsets: Range<u64>, rare_events: &[Event]) {
    let mut frequencies = vec![(Event::Settled, 100), (Event::SettledLate, 3), (Event::Adopted, 1)];
    frequencies.extend(rare_events.iter().map(|event| (*event, 1)));
    run_series(offsets, |at| 4 * at + 3, &frequencies);
}

#[test]
fn records_that_leaders_compress_are_stored_once_and_in_order() {
    run_series(0..2, |at| 8 * at + 5, &[(Event::Compressed, 5)]);
}

#[test]
fn streams_are_linearizable() {
    // These two seeds detect all planted defects of streams. The long test has varying ones.
    let mut census = Census::default();
    for seed in [6, 30] {
        census.merge(&run(seed).unwrap_or_else(|failure| panic!("{failure}")));
    }

    for &(event, frequency) in STORE_FREQUENCIES {
        assert!(census.of(event) >= 2 * frequency, "{event:?} is too rare:\n{census}");
    }
}

#[test]
#[ignore = "long: a wide range of seeds"]
fn streams_are_linearizable_in_many_seeds() {
    run_series(0..SEEDS, |at| 8 * at + 6, STORE_FREQUENCIES);
}

#[test]
fn queues_settle_every_record_once() {
    run_with_queues(0..SEEDS_QUICK, &[Event::CameDue]);
}

#[test]
#[ignore = "long: a wide range of seeds"]
fn queues_settle_every_record_once_in_many_seeds() {
    let rare_events = [
        Event::Swept,
        Event::CameDue,
        Event::Cancelled,
        Event::Revised,
        Event::QueueReset,
        Event::QueuePurged,
    ];
    run_with_queues(SEEDS_QUICK..SEEDS_QUICK + SEEDS, &rare_events);
}

#[test]
#[ignore = "long: a wide range of seeds"]
fn clients_are_given_what_they_are_promised_while_everything_happens_often() {
    let coverage = [
        (Event::Applied, 10_000),
        (Event::Elected, 120),
        (Event::HandedOver, 15),
        (Event::Installed, 15),
        (Event::Killed, 50),
        (Event::PowerCut, 100),
        (Event::Partitioned, 60),
        (Event::Paused, 30),
        (Event::Stored, 3_000),
        (Event::Duplicate, 50),
        (Event::InDoubt, 100),
        (Event::Identified, 150),
        (Event::Joined, 120),
        (Event::Taken, 250),
        (Event::LetGo, 20),
        (Event::HandedOn, 20),
        (Event::TakenAway, 100),
        (Event::Lost, 40),
        (Event::CutOff, 15),
        (Event::Died, 30),
        (Event::Stalled, 40),
        (Event::LeftGroup, 15),
        (Event::Handled, 6_000),
        (Event::HandledAgain, 150),
        (Event::Committed, 600),
        (Event::CommitRefused, 1),
        (Event::LateCommit, 5),
        (Event::LookedUp, 250),
        (Event::Retired, 250),
        (Event::Deleted, 35),
        (Event::Skipped, 80),
        (Event::Jumped, 70),
    ];
    check_seeds(SEEDS_QUICK..SEEDS_QUICK + SEEDS, &coverage, run);
}

#[test]
#[ignore = "long: it tests the simulator, not the product"]
fn one_seed_gives_one_trace() {
    check_traces("l2", SEEDS_TWICE);
}

#[test]
#[ignore = "long: it tests the simulator, not the product"]
fn planted_faults_are_found() {
    check_found(&Plant::QUICK, SEEDS_TO_FIND, |seeds, threads, plant| {
        run_seeds(program(), seeds, threads, plant, &|| {})
    });
}
