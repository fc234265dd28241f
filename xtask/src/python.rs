//! Tests the Python package in `clients/python`, its examples and its guide, on real nodes.

use anyhow::Result;

use crate::{packages, run};

/// Builds the `quipu` command and runs the suite. `words` go to pytest.
pub(crate) fn python(words: &[String]) -> Result<()> {
    packages::install_for_tests()?;
    run::cargo(&[&["build", "--workspace", "--bin", "quipu"], run::DEBUG_FEATURES].concat())?;
    check(words)
}

/// Runs the suite with the existing binary.
pub(crate) fn check(words: &[String]) -> Result<()> {
    run::python_suite("clients/python/tests/run.py", words, run::LONG_TIMEOUT)
}
