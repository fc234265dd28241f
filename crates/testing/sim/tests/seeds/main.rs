//! Seeded fault simulations: no violation occurs, and planted bugs are detected. The quick set runs
//! a few seeds of each layer. The long set runs the wide seed ranges and the tests of
//! the simulator itself. Those have fixed seeds, because they measure what a range of seeds finds.

mod archive;
mod found;
mod l0;
mod l1;
mod l2;

use std::collections::BTreeSet;
use std::fmt::Display;
use std::ops::Range;
use std::path::Path;
use std::process::Command;

use quipu_runtime::{Seeds, seeds};
use quipu_sim::l1::{Census, Event};
use quipu_sim::{Failure, Layer};

fn program() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_quipu-sim"))
}

/// Checks two things in one pass over the seeds: that no violation occurs, and that each event
/// happens at least as often as `coverage` says, so that the runs are able to detect a bug.
#[expect(clippy::print_stdout, reason = "the test output shows what the runs exercised")]
fn check_seeds(
    offsets: Range<u64>,
    coverage: &[(Event, u64)],
    run: impl Fn(u64) -> Result<Census, Failure>,
) {
    let is_covered = |census: &Census, seeds: &Seeds| {
        coverage.iter().all(|&(event, least)| census.of(event) >= seeds.scaled(least))
    };
    let mut census = Census::default();
    let mut seeds = seeds(offsets);
    while let Some(seed) = seeds.next_until(is_covered(&census, &seeds)) {
        census.merge(&run(seed).unwrap_or_else(|failure| panic!("{failure}")));
    }

    println!("{census}");
    for &(event, least) in coverage {
        let found = census.of(event);
        let least = seeds.scaled(least);
        assert!(found >= least, "{event:?} happened {found} times, expected at least {least}");
    }
}

/// Checks that each of the first `count` seeds of a layer gives the same trace twice, and a trace
/// of its own.
fn check_traces(layer: &str, count: u64) {
    let trace = |seed: u64| {
        let mut command = Command::new(program());
        command.args([layer, "--trace", "--seeds", "1", "--from", &seed.to_string()]);
        command.output().expect("the program runs").stdout
    };
    let mut traces: Vec<Vec<u8>> = (0..count)
        .map(|seed| {
            let first = trace(seed);
            assert!(trace(seed) == first, "two runs of seed {seed} produced different traces");
            first
        })
        .collect();
    traces.sort_unstable();
    traces.dedup();
    assert_eq!(u64::try_from(traces.len()), Ok(count), "different seeds produce different traces");
}

/// Checks that each planted bug fails one of the first `count` seeds, and that the same seed passes
/// without it. `run` takes the seeds, the number of threads, and the bug.
#[expect(clippy::print_stdout, reason = "the test output shows how each bug was found")]
fn check_found<P: Copy + Display, T>(
    plants: &[P],
    count: u64,
    run: impl Fn(Range<u64>, usize, Option<P>) -> Result<T, Failure>,
) {
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let mut missed = Vec::new();
    let mut finders = BTreeSet::new();
    for &plant in plants {
        match run(0..count, threads, Some(plant)) {
            Err(failure) => {
                println!("{plant}: {failure}\n");
                finders.insert(failure.seed);
            }
            Ok(_) => missed.push(plant.to_string()),
        }
    }
    assert!(missed.is_empty(), "not found within {count} seeds: {missed:?}");

    for seed in finders {
        if let Err(failure) = run(seed..seed + 1, 1, None) {
            panic!("without a planted bug, {failure}");
        }
    }
}

#[test]
#[should_panic(expected = "without a planted bug, seed 0 failed")]
fn a_seed_that_always_fails_detects_no_planted_bug() {
    let failure = Failure { layer: Layer::L0, seed: 0, plant: None, reason: String::new() };
    check_found(&["a bug"], 1, |_, _, _| Err::<(), _>(failure.clone()));
}
