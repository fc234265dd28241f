//! Runs seeds, each in its own process, as L1 does.

use std::ops::Range;
use std::path::Path;

use super::plant::Plant;
use crate::l1::run::{run_all_apart, run_one};
use crate::l1::{Census, Passed};
use crate::seeds::{Failure, Layer};
use crate::trace::Trace;

/// Runs one seed in the current process and records all events in `trace`. The trace is
/// reproducible only for the first run in a process, and a bug planted in product code stays armed
/// until the process exits.
///
/// # Errors
/// Returns the violation that the seed found.
///
/// # Panics
/// Panics if a thread cannot be spawned.
pub fn run_seed(seed: u64, trace: &Trace, plant: Option<Plant>) -> Result<Passed, Failure> {
    if let Some(name) = plant.and_then(Plant::of_the_product) {
        quipu_failpoint::arm(&format!("{name}=return"), quipu_failpoint_names::is_known)
            .expect("the planted bug is a known failpoint");
    }
    run_one(Layer::L2, seed, trace, plant.map(Into::into))
}

/// Runs seeds in up to `jobs` concurrent processes of `program` (`quipu-sim`) until one fails.
/// Calls `passed` after each seed that passes. Returns the event counts of all runs.
///
/// # Errors
/// Returns the failure of the lowest failing seed among those that ran.
pub fn run_seeds(
    program: &Path,
    seeds: Range<u64>,
    jobs: usize,
    plant: Option<Plant>,
    passed: &(dyn Fn() + Sync),
) -> Result<Census, Failure> {
    run_all_apart(Layer::L2, program, seeds, jobs, plant.map(Into::into), passed)
}
