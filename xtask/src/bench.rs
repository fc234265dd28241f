//! `cargo xtask bench`: builds the server, the load generator and the comparison tool, and runs the
//! comparison tool.

use anyhow::{Context, Result, ensure};

use crate::{packages, run};

/// The benchmarks have their own workspace, so that the clients of other systems stay out of the
/// main workspace.
const MANIFEST: &str = "benches/load/Cargo.toml";

/// Builds in release mode and runs the comparison tool, which has its own `--help`.
pub(crate) fn bench(rest: &[&str]) -> Result<()> {
    if rest.first() == Some(&"micro") {
        return micro(&rest[1..]);
    }
    packages::install_for_release()?;
    run::say("building (the clients of other systems take several minutes the first time)");
    run::cargo(&["build", "--release", "--locked", "--manifest-path", MANIFEST])?;
    let bin = run::target_dir().join("release");
    let needs_server = !rest.iter().any(|word| matches!(*word, "--help" | "-h" | "list"));
    if needs_server && std::env::var_os("QUIPU_BIN").is_none() {
        run::cargo(&["build", "--release", "--package", "quipu", "--bin", "quipu"])?;
    }
    let program = bin.join("quipu-compare");
    let mut command = run::command(program.to_str().context("the target path is not valid UTF-8")?);
    if std::env::var_os("QUIPU_BIN").is_none() {
        command.env("QUIPU_BIN", bin.join("quipu"));
    }
    let status = command.args(rest).status().context("start quipu-compare")?;
    ensure!(status.success(), "the benchmark failed: {status}");
    Ok(())
}

/// Runs microbenchmarks of a node's internals: codec, checksum, journal, segments and apply.
fn micro(rest: &[&str]) -> Result<()> {
    packages::install_for_release()?;
    let mut args = vec!["bench", "--manifest-path", MANIFEST, "--package", "quipu-micro"];
    if !rest.is_empty() {
        args.push("--");
        args.extend(rest);
    }
    run::cargo(&args)
}
