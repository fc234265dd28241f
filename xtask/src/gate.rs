//! `cargo xtask gate`: runs the CI checks on a fresh clone of the last commit.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};

use crate::{rocksdb, run};

/// Runs `.ci/run` on a clone of HEAD, unless it has already passed for this commit on this machine.
/// `.ci/run` itself records that it passed.
///
/// # Errors
///
/// If `.ci/run` fails.
pub(crate) fn gate() -> Result<()> {
    let commit = run::output("git", &["rev-parse", "HEAD"])?;
    let _lock = run::lock(&run::cache_dir().join("gate.lock"), "another run of the gate")?;
    let passed = passed_dir().join(&commit);
    if passed.exists() {
        run::say(&format!("{commit} has passed: {}", passed.display()));
        return Ok(());
    }
    let clone = run::cache_dir().join("gate-clone");
    // An interrupted run leaves its clone behind.
    if clone.exists() {
        std::fs::remove_dir_all(&clone).context("remove the clone of an earlier run")?;
    }
    let dir = clone.to_str().context("the path is not valid UTF-8")?;
    run::output("git", &["clone", "--quiet", ".", dir])?;
    // HEAD may have moved while this task waited for the lock.
    run::output("git", &["-C", dir, "checkout", "--quiet", &commit])?;
    run::say(&format!("running .ci/run of {commit} in {dir}"));
    let mut command = std::process::Command::new("bash");
    command.arg(".ci/run").current_dir(&clone).env("CI", "true");
    // The variables that cargo set for this program refer to this checkout, not to the clone.
    command.env_remove("CARGO_MANIFEST_DIR");
    if !rocksdb::is_chosen() {
        command.env_remove("ROCKSDB_LIB_DIR").env_remove("ROCKSDB_STATIC");
    }
    let status = command.status().context("start .ci/run");
    std::fs::remove_dir_all(&clone)?;
    let status = status?;
    ensure!(status.success(), "the gate did not pass: {status}");
    Ok(())
}

/// Whether the checkout is a commit for which `.ci/run` passed on this machine.
pub(crate) fn has_passed() -> Result<bool> {
    let commit = run::output("git", &["rev-parse", "HEAD"])?;
    let changes = run::output("git", &["status", "--porcelain"])?;
    Ok(changes.is_empty() && passed_dir().join(commit).exists())
}

fn passed_dir() -> PathBuf {
    run::cache_dir().join("gate")
}
