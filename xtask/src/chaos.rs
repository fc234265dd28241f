//! `cargo xtask chaos`: builds and runs the chaos suite.

use anyhow::{Context, Result, ensure};

use crate::{debug, packages};

/// Builds the suite and the server, then runs the suite.
pub(crate) fn chaos(args: &[&str]) -> Result<()> {
    build()?;
    let status = debug::command("quipu-chaos").args(args).status().context("start quipu-chaos")?;
    ensure!(status.success(), "the chaos run found a violation or was inconclusive: {status}");
    Ok(())
}

/// Builds the suite and the server.
pub(crate) fn build() -> Result<()> {
    packages::install_for_chaos()?;
    debug::build(&["--bin=quipu-chaos", "--bin=chaos-service"])
}
