//! `cargo xtask demo`: builds and runs the demonstration.

use anyhow::{Context, Result, ensure};

use crate::{packages, progress, run};

/// The binaries that the demonstration needs, without optimisation and without the optional
/// features of `quipu`. That is enough to show that nothing is lost. `cargo xtask bench`
/// measures speed.
const BUILD: &[&str] = &[
    "--profile",
    "demo",
    "--no-default-features",
    "-p",
    "quipu",
    "-p",
    "quipu-tests",
    "--bin",
    "quipu",
    "--bin",
    "quipu-demo",
];

/// Builds the binaries and runs the demonstration program.
pub(crate) fn demo(rest: &[String]) -> Result<()> {
    let is_valid = rest.is_empty() || matches!(rest, [flag, _] if flag == "--keep");
    ensure!(is_valid, "usage: cargo xtask demo [--keep DIR]");
    let library = packages::install_for_demo()?;
    run::say("building the demonstration (takes minutes the first time)");
    progress::build(BUILD, library)?;
    let bin = run::target_dir().join("demo");
    let status = run::command(
        bin.join("quipu-demo").to_str().context("the target path is not valid UTF-8")?,
    )
    .env("QUIPU_BIN", bin.join("quipu"))
    .args(rest)
    .status()
    .context("start quipu-demo")?;
    ensure!(status.success(), "the demonstration failed: {status}");
    run::say(&format!(
        "\nTo try the commands in the README with this build, which is slow and has no `top`:\n  \
         export PATH=\"{}:$PATH\"",
        run::root().join(bin).display()
    ));
    Ok(())
}
