//! `cargo xtask demo`: builds and runs the demonstration.

use anyhow::{Context, Result, ensure};

use crate::{debug, packages, progress, run};

/// Builds the binaries and runs the demonstration program.
pub(crate) fn demo(args: &[&str]) -> Result<()> {
    ensure!(matches!(args, [] | ["--keep", _]), "usage: cargo xtask demo [--keep DIR]");
    packages::install()?;
    run::say("building the demonstration (takes minutes the first time)");
    progress::cargo(&debug::build_arguments(&["--bin=quipu-demo"]))?;

    let status = debug::command("quipu-demo").args(args).status().context("start quipu-demo")?;
    ensure!(status.success(), "the demonstration failed: {status}");
    run::say(&format!(
        "\nTo try the commands in the README with this build, which is not optimised:\n  \
         export PATH=\"{}:$PATH\"",
        run::in_target_dir("debug").display()
    ));
    Ok(())
}
