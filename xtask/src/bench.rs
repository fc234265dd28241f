//! `cargo xtask bench`: compares a release build, or `QUIPU_BIN`, with other systems.

use anyhow::Result;

use crate::python::BENCHMARK;
use crate::{packages, run};

pub(crate) fn bench(args: &[&str]) -> Result<()> {
    let release = run::target_dir().join("release/quipu");
    if args.iter().any(|word| matches!(*word, "--help" | "-h")) {
        return BENCHMARK.run_against(&release, args);
    }

    packages::install_optional(packages::KAFKA_CLIENTS);
    if let Some(quipu) = std::env::var_os("QUIPU_BIN") {
        return BENCHMARK.run_against(&std::path::absolute(quipu)?, args);
    }

    packages::install_for_release()?;
    run::cargo(&["build", "--release", "--package", "quipu", "--bin", "quipu"])?;
    BENCHMARK.run_against(&release, args)
}
