//! Runs real Kafka clients against three nodes and against `quipu dev`. The programs and their
//! runner are in `tests/kafka`.

use anyhow::Result;

use crate::{packages, run};

/// Builds the `quipu` command and runs the suites named in `words`, or all suites.
pub(crate) fn kafka(words: &[String]) -> Result<()> {
    packages::install()?;
    packages::install_kafka_clients();
    run::cargo(&[&["build", "--workspace", "--bin", "quipu"], run::DEBUG_FEATURES].concat())?;
    suites(words)
}

/// Runs the suites with the existing binary. The quick set uses only clients that Debian packages,
/// on `quipu dev` and on one secure cluster.
pub(crate) fn check(is_all: bool) -> Result<()> {
    if is_all { suites(&[]) } else { suites(&["quick".to_owned()]) }
}

fn suites(words: &[String]) -> Result<()> {
    run::python_suite("tests/kafka/run.py", words)
}
