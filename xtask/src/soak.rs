//! `cargo xtask soak`: the soak run of the chaos suite, on a release build.

use anyhow::{Context, Result, ensure};

use crate::{inputs, not_run, packages, release, run};

/// Builds, and runs `quipu-chaos --soak` with these further arguments.
pub(crate) fn soak(args: &[&str]) -> Result<()> {
    prepare()?;
    let seed = inputs::seed()?.to_string();
    let out = run::empty_dir("soak")?;

    let program = run::in_target_dir("release/quipu-chaos");
    let mut command = run::command(&program.to_string_lossy());
    command.env("QUIPU_BIN", run::in_target_dir("release/quipu"));
    command.args(["--soak", "--seed", seed.as_str(), "--out"]).arg(&out).args(args);
    let status = command.status().context("start quipu-chaos")?;
    ensure!(status.success(), "the soak run found a violation or was inconclusive: {status}");

    let results = std::fs::read(out.join(seed).join("results.json"))?;
    let mut results: serde_json::Value = serde_json::from_slice(&results)?;
    let omitted: Vec<String> = serde_json::from_value(results["not_run"].take())?;
    not_run::report(&Vec::from_iter(omitted.iter().map(|why| format!("the soak run: {why}"))))
}

/// Installs and builds what [`soak`] needs.
pub(crate) fn prepare() -> Result<()> {
    packages::install_for_chaos()?;
    release::build()?;
    // The suite is optimised too, because it serves the nodes' disks and checks an hour of history.
    // It has a command of its own, so that its features do not reach the server.
    run::cargo(&["build", "--release", "--package", "quipu-jepsen", "--bins"])
}
