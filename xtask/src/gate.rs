//! `cargo xtask gate`: runs the CI checks on a fresh clone of the last commit.

use std::process::{Command, ExitStatus};

use anyhow::{Context, Result, ensure};

use crate::{rocksdb, run};

/// Runs `.ci/run` on a clone of HEAD, unless it has already passed for this commit on this machine.
/// `.ci/run` itself records that it passed.
///
/// # Errors
///
/// If `.ci/run` fails.
pub(crate) fn gate() -> Result<()> {
    let commit = head()?;
    if has_passed(&commit) {
        run::say(&format!("{commit} has passed the gate on this machine"));
        return Ok(());
    }
    let status = in_clone(&commit, "bash", &[".ci/run"])?;
    ensure!(status.success(), "the gate did not pass: {status}");
    Ok(())
}

/// Whether the commit has passed the gate on this machine, with nothing skipped.
pub(crate) fn has_passed(commit: &str) -> bool {
    run::cache_dir().join("gate").join(commit).exists()
}

/// The last commit of this checkout.
pub(crate) fn head() -> Result<String> {
    run::output("git", &["rev-parse", "HEAD"])
}

/// Runs a program in a fresh clone of a commit. Only one such clone exists at a time.
pub(crate) fn in_clone(commit: &str, program: &str, args: &[&str]) -> Result<ExitStatus> {
    let lock = run::cache_dir().join("clone.lock");
    let lock = run::lock(&lock, "another run of the gate or the long set")?;
    let clone = run::cache_dir().join("clone");
    // An interrupted run leaves its clone behind.
    run::remove_dir(&clone)?;

    let dir = clone.to_str().context("the path is not valid UTF-8")?;
    run::output("git", &["clone", "--quiet", ".", dir])?;
    // HEAD may have moved while this task waited for the lock.
    run::output("git", &["-C", dir, "checkout", "--quiet", commit])?;
    run::say(&format!("testing {commit} in {dir}"));

    let mut command = Command::new(program);
    command.args(args).current_dir(&clone).env("CI", "true");
    // The program then holds the lock too, so its clone stays if only this process is killed.
    command.stdin(lock.try_clone()?);
    // The variables that cargo set for this program refer to this checkout, not to the clone.
    command.env_remove("CARGO_MANIFEST_DIR");
    if !rocksdb::is_chosen() {
        command.env_remove("ROCKSDB_LIB_DIR").env_remove("ROCKSDB_STATIC");
    }
    let status = command.status().with_context(|| format!("start {program}"));
    run::remove_dir(&clone)?;
    status
}
