//! Runs of the chaos suite that test the product. They need the `quipu` binary, which `cargo xtask
//! test` builds.

mod archive;
mod clean;
mod families;
mod slow;
mod smoke;
mod tls;

use std::process::Command;
use std::sync::{Mutex, MutexGuard, PoisonError};

use anyhow::{Context, Result};
use quipu_runtime::first_seed;
use quipu_testkit::not_run;
use serde_json::Value;
use tempfile::TempDir;

/// Locks a mutex so that only one cluster runs at a time. Two clusters would starve each other of
/// resources.
fn lock_cluster() -> MutexGuard<'static, ()> {
    static ONE: Mutex<()> = Mutex::new(());
    ONE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The argument of `--seed`. Each test has its own offset, so that the tests get different plans.
fn seed(offset: u64) -> String {
    (first_seed() + offset).to_string()
}

/// Runs for `minutes` minutes and expects no anomaly. Returns the suite's result and its output
/// directory. After a failure, the directory is kept, because a run cannot be repeated exactly.
fn run(minutes: u64, args: &[&str]) -> Result<(Value, TempDir)> {
    let seconds = (60 * minutes).to_string();
    let out = tempfile::tempdir()?;
    let _turn = lock_cluster();
    let done = Command::new(env!("CARGO_BIN_EXE_quipu-chaos"))
        .args(args)
        .args(["--time", &seconds, "--format", "json", "--out"])
        .arg(out.path())
        .output()?;

    let stdout = String::from_utf8_lossy(&done.stdout);
    if !done.status.success() {
        let stderr = String::from_utf8_lossy(&done.stderr);
        panic!("{}; history and logs: {}\n{stdout}\n{stderr}", done.status, out.keep().display());
    }

    let result: Value = serde_json::from_str(&stdout)?;
    for why in result["not_run"].as_array().context("the result has no list `not_run`")? {
        not_run(why.as_str().context("a reason is not a string")?);
    }
    Ok((result, out))
}
