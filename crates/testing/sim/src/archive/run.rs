//! Runs seeds, each in its own process, as L1 does.

use std::ops::Range;
use std::path::Path;

use super::plant::Plant;
use crate::l1::run::{run_all_apart, run_one};
use crate::l1::{Census, Passed};
use crate::seeds::{Failure, Layer};
use crate::trace::Trace;

/// Like [`crate::l1::run_seed`], for a cluster with an archive.
pub fn run_seed(seed: u64, trace: &Trace, plant: Option<Plant>) -> Result<Passed, Failure> {
    if plant == Some(Plant::ReleaseEarly) {
        quipu_failpoint::arm("plant.archive.release-early=return", quipu_failpoint_names::is_known)
            .expect("the planted bug is a known failpoint");
    }
    run_one(Layer::Archive, seed, trace, plant.map(Into::into))
}

/// Like [`crate::l1::run_seeds`], for a cluster with an archive.
pub fn run_seeds(
    program: &Path,
    seeds: Range<u64>,
    jobs: usize,
    plant: Option<Plant>,
    passed: &(dyn Fn() + Sync),
) -> Result<Census, Failure> {
    run_all_apart(Layer::Archive, program, seeds, jobs, plant.map(Into::into), passed)
}
