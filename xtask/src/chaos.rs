//! `cargo xtask chaos`: builds and runs the chaos suite.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};

use crate::run::DEBUG_FEATURES;
use crate::{packages, run};

/// Builds the suite and the server, then runs the suite.
pub(crate) fn chaos(rest: &[String]) -> Result<()> {
    let bin = build()?;
    let suite = bin.join("quipu-chaos");
    let status = run::command(suite.to_str().context("the target path is not valid UTF-8")?)
        .env("QUIPU_BIN", bin.join("quipu"))
        .args(rest)
        .status()
        .context("start quipu-chaos")?;
    ensure!(status.success(), "the chaos run found a violation or was inconclusive: {status}");
    Ok(())
}

/// Builds the suite and the server, and returns the directory of the binaries.
fn build() -> Result<PathBuf> {
    packages::install_for_chaos()?;
    let packages: &[&str] = &["build", "--package", "quipu", "--package", "quipu-jepsen"];
    let programs: &[&str] = &["--bin", "quipu", "--bin", "quipu-chaos", "--bin", "chaos-service"];
    run::cargo(&[packages, programs, DEBUG_FEATURES].concat())?;
    Ok(run::target_dir().join("debug"))
}
