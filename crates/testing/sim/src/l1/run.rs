//! Runs seeds, each in a process of its own.
//!
//! tokio counts the runtimes in a process and derives the order in which it wakes waiters from that
//! count, so only the first run in a process is reproducible.

use std::ops::Range;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Builder;

use super::census::Census;
use super::entropy::seed_thread;
use super::plant::Plant;
use super::run_context::RunContext;
use super::world::World;
use crate::archive::world::World as ArchiveWorld;
use crate::l2::has_feature_of;
use crate::l2::world::World as L2World;
use crate::panics::caught;
use crate::planted::Planted;
use crate::seeds::{Failure, Layer, run_all};
use crate::trace::Trace;

/// Real-time limit of a run. Most runs take a fraction of a second, but a run whose tasks keep
/// waking each other would never end.
const ENDS_WITHIN: Duration = Duration::from_secs(300);

/// A seed that ran to its end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Passed {
    /// The hash of everything that happened.
    pub hash: u64,
    /// The event counts.
    pub census: Census,
}

/// Runs one seed in this process and writes all events to `trace`. A seed gives a reproducible
/// trace only in the first run of a process. A fault planted in the product code stays armed in the
/// process.
///
/// # Errors
/// The failure that the seed found.
///
/// # Panics
/// Panics if a thread cannot be spawned.
pub fn run_seed(seed: u64, trace: &Trace, plant: Option<Plant>) -> Result<Passed, Failure> {
    if let Some(name) = plant.and_then(Plant::of_the_product) {
        quipu_failpoint::arm(&format!("{name}=return"), quipu_failpoint_names::is_known)
            .expect("the planted fault is a known failpoint");
    }
    run_one(Layer::L1, seed, trace, plant.map(Planted::L1))
}

/// Runs one seed of a layer in this process.
pub(crate) fn run_one(
    layer: Layer,
    seed: u64,
    trace: &Trace,
    plant: Option<Planted>,
) -> Result<Passed, Failure> {
    let (sender, answer) = mpsc::channel();
    let run_trace = trace.clone();
    let run = move || {
        seed_thread(seed);
        let ran = caught(|| simulate(layer, seed, run_trace, plant)).unwrap_or_else(Err);
        // Sending fails if the run timed out, because the receiver has been dropped.
        let _ = sender.send(ran);
    };
    std::thread::Builder::new().spawn(run).expect("a thread can be spawned");
    let ran = answer.recv_timeout(ENDS_WITHIN).unwrap_or_else(|_| {
        Err(format!(
            "the run did not finish within {ENDS_WITHIN:?}: simulated time is not advancing"
        ))
    });
    let plant = plant.map(|plant| plant.to_string());
    ran.map(|census| Passed { hash: trace.hash(), census }).map_err(|reason| Failure {
        layer,
        seed,
        plant,
        reason,
    })
}

fn simulate(
    layer: Layer,
    seed: u64,
    trace: Trace,
    plant: Option<Planted>,
) -> Result<Census, String> {
    let runtime = Builder::new_current_thread().enable_time().start_paused(true).build();
    let runtime = runtime.map_err(|error| error.to_string())?;
    let context = runtime.block_on(async {
        let context = RunContext::new(trace, plant);
        match layer {
            Layer::L0 | Layer::L1 => Box::pin(World::new(seed, context.clone()).run()).await,
            Layer::Archive => Box::pin(ArchiveWorld::new(seed, context.clone()).run()).await,
            Layer::L2 => Box::pin(L2World::new(seed, context.clone()).run()).await,
        }
        context
    });
    // Processes that still run end with the runtime. Nothing is checked after this point.
    drop(runtime);
    match context.violation() {
        None => Ok(context.census()),
        Some(violation) => Err(violation),
    }
}

/// Runs seeds in up to `jobs` concurrent processes of `program` (`quipu-sim`) until one fails.
/// `passed` is called after each seed that passes. Returns the combined event counts.
///
/// # Errors
/// Returns the failure of the lowest failing seed among the seeds that ran.
pub fn run_seeds(
    program: &Path,
    seeds: Range<u64>,
    jobs: usize,
    plant: Option<Plant>,
    passed: &(dyn Fn() + Sync),
) -> Result<Census, Failure> {
    run_all_apart(Layer::L1, program, seeds, jobs, plant.map(Planted::L1), passed)
}

/// Runs seeds of a layer, each in a process of its own. Skips the seeds that lack the feature in
/// which the bug is planted.
pub(crate) fn run_all_apart(
    layer: Layer,
    program: &Path,
    seeds: Range<u64>,
    jobs: usize,
    plant: Option<Planted>,
    passed: &(dyn Fn() + Sync),
) -> Result<Census, Failure> {
    let all = Mutex::new(Census::default());
    let name = plant.map(|plant| plant.to_string());
    run_all(seeds, jobs, &|seed| {
        if plant.is_some_and(|plant| !is_reachable(plant, seed)) {
            passed();
            return Ok(());
        }

        let census = run_process(layer, program, seed, name.as_deref()).map_err(|reason| {
            let plant = name.clone();
            Failure { layer, seed, plant, reason }
        })?;
        all.lock().merge(&census);
        passed();
        Ok(())
    })?;
    Ok(all.into_inner())
}

/// Whether the run of a seed has the feature in which a fault is planted.
fn is_reachable(plant: Planted, seed: u64) -> bool {
    match plant {
        Planted::L1(_) | Planted::Archive(_) => true,
        Planted::L2(plant) => has_feature_of(seed, plant),
    }
}

/// Runs one seed in a child process and parses the result from its output.
fn run_process(
    layer: Layer,
    program: &Path,
    seed: u64,
    plant: Option<&str>,
) -> Result<Census, String> {
    let mut command = Command::new(program);
    command.args([layer.name(), "--seeds", "1", "--from", &seed.to_string()]);
    command.args(plant.iter().flat_map(|plant| ["--plant", plant]));
    let ran = command.stderr(Stdio::inherit()).output().map_err(|error| error.to_string())?;
    let said = String::from_utf8_lossy(&ran.stdout);
    match said.trim_end().strip_prefix(PASSED) {
        Some(census) if ran.status.success() => census.parse(),
        Some(_) | None => Err(Failure::reason_in(&said).unwrap_or_else(|| {
            let (status, said) = (ran.status, said.trim_end());
            format!("the process exited with {status}: {said}")
        })),
    }
}

/// The prefix that a process prints before the event counts of a seed that passed.
pub const PASSED: &str = "passed: ";
