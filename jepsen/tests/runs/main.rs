//! Runs of the chaos suite that test the product. They need the `quipu` binary, which `cargo xtask
//! test` builds.

mod clean;
mod families;
mod planted;
mod smoke;
mod tls;

use std::process::{Command, Output};
use std::sync::{Mutex, MutexGuard, PoisonError};

use anyhow::Result;
use quipu_failpoint_names::Plant;
use serde_json::Value;
use tempfile::TempDir;

/// Locks a mutex so that only one cluster runs at a time. Two clusters would starve each other of
/// resources.
fn lock_cluster() -> MutexGuard<'static, ()> {
    static ONE: Mutex<()> = Mutex::new(());
    ONE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Performs one run, optionally with a bug planted in every node. Returns what the suite printed,
/// and its output directory.
fn start(args: &[&str], plant: Option<&Plant>) -> Result<(Output, TempDir)> {
    let out = tempfile::tempdir()?;
    let _turn = lock_cluster();
    let done = Command::new(env!("CARGO_BIN_EXE_quipu-chaos"))
        .args(args)
        .args(["--format", "json", "--out"])
        .arg(out.path())
        .envs(plant.map(|plant| ("QUIPU_NODE_FAILPOINTS", format!("{}=return", plant.name))))
        .output()?;
    Ok((done, out))
}

/// Runs for `minutes` minutes and expects no anomaly. Returns the suite's result and its output
/// directory. After a failure, the directory is kept, because a run cannot be repeated exactly.
fn run(minutes: u64, args: &[&str]) -> Result<(Value, TempDir)> {
    let seconds = (60 * minutes).to_string();
    let (done, out) = start(&[&["--time", &seconds], args].concat(), None)?;
    let (said, told) =
        (String::from_utf8_lossy(&done.stdout), String::from_utf8_lossy(&done.stderr));
    if !done.status.success() {
        panic!("{}; history and logs: {}\n{said}\n{told}", done.status, out.keep().display());
    }
    Ok((serde_json::from_str(&said)?, out))
}
