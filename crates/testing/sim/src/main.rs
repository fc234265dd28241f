//! `quipu-sim`: runs the simulator over many seeds.

use std::io::{self, Write};
use std::ops::Range;
use std::path::Path;
use std::process::ExitCode;

use clap::{Args, Parser, Subcommand, ValueEnum};
use indicatif::{ProgressBar, ProgressStyle};
use quipu_sim::{Failure, Plant, Trace, archive, l1, l2, run_seed, run_seeds};

/// Simulates Quipu under faults. Exit codes: 0 no violation found, 1 a seed failed, 2 usage error.
#[derive(Debug, Parser)]
#[command(version, about)]
struct Cli {
    #[command(subcommand)]
    layer: Layer,
}

#[derive(Debug, Subcommand)]
enum Layer {
    /// Simulates the storage of one node: power cuts, lost and torn writes, failed flushes and a
    /// full disk.
    L0(Runs<Plant>),
    /// Simulates a cluster under load: process kills, power cuts, network partitions and slow
    /// disks.
    L1(Runs<l1::Plant>),
    /// Simulates a cluster with archived topics. In addition to the faults of l1, requests to the
    /// bucket fail, arrive late and repeat.
    Archive(Runs<archive::Plant>),
    /// Simulates a cluster with brokers, producers and consumer groups. In addition to the faults
    /// of l1, members crash, stall and return late, old records are deleted, and clocks jump.
    ///
    /// Example: `quipu-sim l2 --seeds 200 --from 0`.
    /// With a planted bug that must be detected:
    /// `quipu-sim l2 --seeds 200 --plant commits-are-unfenced`.
    /// One seed with a full trace: `quipu-sim l2 --from 17 --seeds 1 --trace`.
    #[command(verbatim_doc_comment)]
    L2(Runs<l2::Plant>),
}

#[derive(Debug, Args)]
struct Runs<P: ValueEnum + Send + Sync + 'static> {
    /// Number of seeds to run.
    #[arg(long, default_value_t = 10_000)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Number of seeds to run in parallel.
    #[arg(long, default_value_t = 1)]
    jobs: usize,
    /// Print every event. Requires a single seed.
    #[arg(long)]
    trace: bool,
    /// Plant a bug, to verify that the simulator detects it.
    #[arg(long)]
    plant: Option<P>,
}

fn main() -> ExitCode {
    let ended = match Cli::parse().layer {
        Layer::L0(runs) => l0(&runs),
        Layer::L1(runs) => apart(&runs, l1::run_seed, l1::run_seeds),
        Layer::Archive(runs) => apart(&runs, archive::run_seed, archive::run_seeds),
        Layer::L2(runs) => apart(&runs, l2::run_seed, l2::run_seeds),
    };
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(End::Found(failure)) => {
            say(&failure.to_string());
            ExitCode::from(1)
        }
        Err(End::Usage(message)) => {
            say(&message);
            ExitCode::from(2)
        }
    }
}

/// The reason for a non-zero exit code.
enum End {
    Found(Failure),
    Usage(String),
}

impl From<Failure> for End {
    fn from(failure: Failure) -> Self {
        Self::Found(failure)
    }
}

fn l0(runs: &Runs<Plant>) -> Result<(), End> {
    if runs.trace {
        return show(runs, |trace| run_seed(runs.from, trace, runs.plant).map(drop));
    }
    runs.with_bar(|passed| run_seeds(runs.range(), runs.jobs, runs.plant, passed))?;
    say(&format!("{} seeds from {}: nothing found", runs.seeds, runs.from));
    Ok(())
}

/// A function that runs many seeds, each in its own process.
type Many<P> =
    fn(&Path, Range<u64>, usize, Option<P>, &(dyn Fn() + Sync)) -> Result<l1::Census, Failure>;

/// Runs a single seed in this process, or several seeds in one process each.
fn apart<P: ValueEnum + Copy + Send + Sync>(
    runs: &Runs<P>,
    one: fn(u64, &Trace, Option<P>) -> Result<l1::Passed, Failure>,
    many: Many<P>,
) -> Result<(), End> {
    if runs.trace {
        return show(runs, |trace| one(runs.from, trace, runs.plant).map(drop));
    }
    if runs.seeds == 1 {
        let passed = one(runs.from, &Trace::silent(), runs.plant)?;
        say(&format!("{}{}", l1::PASSED, passed.census));
        return Ok(());
    }
    let program = std::env::current_exe().map_err(|error| End::Usage(error.to_string()))?;
    let census =
        runs.with_bar(|passed| many(&program, runs.range(), runs.jobs, runs.plant, passed))?;
    say(&format!("{} seeds from {}: nothing found in\n{census}", runs.seeds, runs.from));
    Ok(())
}

impl<P: ValueEnum + Send + Sync> Runs<P> {
    fn range(&self) -> Range<u64> {
        self.from..self.from.saturating_add(self.seeds)
    }

    /// Calls `run` with a progress bar that advances with each seed that passes.
    fn with_bar<T>(&self, run: impl FnOnce(&(dyn Fn() + Sync)) -> T) -> T {
        let bar = ProgressBar::new(self.seeds);
        let template = "{bar:40} {pos}/{len} seeds, {per_sec}, {eta} left";
        bar.set_style(ProgressStyle::with_template(template).expect("the template is valid"));
        let ran = run(&|| bar.inc(1));
        bar.finish_and_clear();
        ran
    }
}

/// Runs one seed and prints its trace.
fn show<P: ValueEnum + Send + Sync>(
    runs: &Runs<P>,
    run: impl FnOnce(&Trace) -> Result<(), Failure>,
) -> Result<(), End> {
    if runs.seeds != 1 {
        return Err(End::Usage("--trace shows one seed: add --seeds 1".to_owned()));
    }
    let trace = Trace::readable();
    let found = run(&trace);
    say(trace.text().trim_end());
    found?;
    say(&format!("passed: {} events, hash {:016x}", trace.events(), trace.hash()));
    Ok(())
}

/// Prints a line. Ignores write errors, such as a closed pipe.
fn say(message: &str) {
    let _ = writeln!(io::stdout(), "{message}");
}
