//! The measurements of a release build. `cargo xtask bench` compares it, or `QUIPU_BIN`, with other
//! systems. `cargo xtask counts` counts its instructions, system calls and bytes.

use anyhow::Result;

use crate::python::{BENCHMARK, COUNTS};
use crate::{packages, release, run};

pub(crate) fn bench(args: &[&str]) -> Result<()> {
    let binary = run::in_target_dir("release/quipu");
    if args.iter().any(|word| matches!(*word, "--help" | "-h")) {
        return BENCHMARK.run_against(&binary, args);
    }

    packages::install_optional(packages::KAFKA_CLIENTS);
    if let Some(quipu) = std::env::var_os("QUIPU_BIN") {
        return BENCHMARK.run_against(&std::path::absolute(quipu)?, args);
    }

    release::build()?;
    BENCHMARK.run_against(&binary, args)
}

/// Ignores `QUIPU_BIN`, because the recorded counts are those of a release build.
pub(crate) fn counts(args: &[&str]) -> Result<()> {
    let needs_no_build = |word: &&str| ["--help", "-h"].contains(word);
    if !args.iter().any(needs_no_build) {
        prepare_counts()?;
    }
    COUNTS.run_against(&run::in_target_dir("release/quipu"), args)
}

/// Installs and builds what [`counts`] needs.
pub(crate) fn prepare_counts() -> Result<()> {
    packages::install_optional(packages::COUNTS);
    release::build()
}
