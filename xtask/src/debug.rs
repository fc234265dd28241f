//! The one debug build, which the demonstration, the tests and all other tasks share.
//!
//! Cargo compiles a crate again for each profile and each set of features, and the features depend
//! on the selected packages and targets. Every task therefore takes its command line from here, and
//! only adds targets to it.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use crate::{packages, run};

/// The packages and their features. Releases have no failpoints.
const SELECTION: &[&str] = &["--workspace", "--features=quipu/failpoints,quipu/otel"];

/// The targets of every build: the programs that tests start, and an example that explains itself.
const PROGRAMS: &[&str] = &["--bin=quipu", "--bin=orders-service", "--example=dev_features"];

/// The arguments of a cargo subcommand that selects tests or examples by itself, or links nothing.
pub(crate) fn arguments<'a>(subcommand: &'a str, rest: &[&'a str]) -> Vec<&'a str> {
    [&[subcommand], SELECTION, rest].concat()
}

/// The arguments with which cargo builds the programs, and these targets in addition.
pub(crate) fn build_arguments<'a>(targets: &[&'a str]) -> Vec<&'a str> {
    arguments("build", &[PROGRAMS, targets].concat())
}

/// Installs what the build needs. Then builds the programs, and these targets in addition.
pub(crate) fn build(targets: &[&str]) -> Result<()> {
    packages::install()?;
    run::cargo(&build_arguments(targets))
}

/// The same for the programs of the chaos suite.
pub(crate) fn build_chaos() -> Result<()> {
    packages::install_for_chaos()?;
    build(&["--bin=quipu-chaos", "--bin=chaos-service"])
}

/// The path of a program that has been built.
pub(crate) fn program(name: &str) -> PathBuf {
    run::in_target_dir("debug").join(name)
}

/// A program that has been built, and that starts the `quipu` of the same build.
pub(crate) fn command(name: &str) -> Command {
    let mut command = run::command(&program(name).to_string_lossy());
    command.env("QUIPU_BIN", program("quipu"));
    command
}
