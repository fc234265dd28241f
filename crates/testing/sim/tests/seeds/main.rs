//! Seeded fault simulations: no violation occurs, and planted bugs are detected. The quick set runs
//! a few seeds of each layer. The long set runs the wide seed ranges and the tests of
//! the simulator itself. Those have fixed seeds, because they measure what a range of seeds finds.

mod found;
mod l0;
mod l1;
mod l2;

use std::fmt::Display;
use std::ops::Range;
use std::path::Path;
use std::process::Command;

use quipu_runtime::seeds;
use quipu_sim::Failure;
use quipu_sim::l1::{Census, Event};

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
    let is_covered =
        |census: &Census| coverage.iter().all(|&(event, least)| census.of(event) >= least);
    let mut census = Census::default();
    let mut seeds = seeds(offsets);
    while let Some(seed) = seeds.next_until(is_covered(&census)) {
        census.merge(&run(seed).unwrap_or_else(|failure| panic!("{failure}")));
    }

    println!("{census}");
    for &(event, least) in coverage {
        let found = census.of(event);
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

/// Checks that `run` fails with each of the planted bugs.
#[expect(clippy::print_stdout, reason = "the test output shows how each bug was found")]
fn check_found<P: Copy + Display, T, E: Display>(plants: &[P], run: impl Fn(P) -> Result<T, E>) {
    let mut missed = Vec::new();
    for &plant in plants {
        match run(plant) {
            Err(failure) => println!("{plant}: {failure}\n"),
            Ok(_) => missed.push(plant.to_string()),
        }
    }
    assert!(missed.is_empty(), "no seed found {missed:?}");
}
