//! Runs real Kafka clients against three nodes and against `quipu dev`. The programs and their
//! runner are in `tests/kafka`.

use anyhow::Result;

use crate::{packages, run};

const RUNNER: &str = "tests/kafka/run.py";

/// Builds the `quipu` command and runs the suites named in `args`, or all suites.
pub(crate) fn kafka(args: &[String]) -> Result<()> {
    packages::install()?;
    packages::install_kafka_clients();
    run::cargo(&[&["build", "--workspace", "--bin", "quipu"], run::DEBUG_FEATURES].concat())?;
    run::python_suite(RUNNER, args, run::LONG_TIMEOUT)
}

/// Runs the suites with the existing binary. The quick set uses only clients that Debian packages,
/// on `quipu dev` and on one secure cluster.
pub(crate) fn check(is_all: bool) -> Result<()> {
    if is_all {
        return run::python_suite(RUNNER, &[], run::LONG_TIMEOUT);
    }
    run::python_suite(RUNNER, &["quick".to_owned()], run::QUICK_TIMEOUT)
}

/// Runs the long suite that checks response times.
pub(crate) fn check_timed() -> Result<()> {
    run::python_suite(RUNNER, &["failover".to_owned()], run::LONG_TIMEOUT)
}
