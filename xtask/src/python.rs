//! Tests the Python package in `clients/python` and its guides, on real nodes.

use anyhow::Result;

use crate::{packages, run};

/// Builds the `quipu` command and runs the suite. `args` go to pytest.
pub(crate) fn python(args: &[String]) -> Result<()> {
    packages::install_for_tests()?;
    run::cargo(&[&["build", "--workspace", "--bin", "quipu"], run::DEBUG_FEATURES].concat())?;
    check(args)
}

/// Runs the suite with the existing binary.
pub(crate) fn check(args: &[String]) -> Result<()> {
    run::python_suite("clients/python/tests/run.py", args, run::LONG_TIMEOUT)
}
