//! Seeded fault simulations: no violation occurs, and planted bugs are detected. The quick set runs
//! a few seeds of each layer. `cargo xtask test --all` runs the wide seed ranges and the tests of
//! the simulator itself.

mod found;
mod l0;
mod l1;
mod l2;

use std::fmt::Display;
use std::path::Path;
use std::process::Command;

fn program() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_quipu-sim"))
}

/// Checks that each of the first `seeds` of a layer gives the same trace twice, and a trace of its
/// own.
fn check_traces(layer: &str, seeds: u64) {
    let trace = |seed: u64| {
        let mut command = Command::new(program());
        command.args([layer, "--trace", "--seeds", "1", "--from", &seed.to_string()]);
        command.output().expect("the program runs").stdout
    };
    let mut traces: Vec<Vec<u8>> = (0..seeds)
        .map(|seed| {
            let first = trace(seed);
            assert!(trace(seed) == first, "two runs of seed {seed} produced different traces");
            first
        })
        .collect();
    traces.sort_unstable();
    traces.dedup();
    assert_eq!(u64::try_from(traces.len()), Ok(seeds), "different seeds produce different traces");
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
