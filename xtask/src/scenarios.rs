//! Plays the scenarios of `examples/` on a secure cluster. The suite is in `tests/scenarios`.

use anyhow::Result;

use crate::{packages, run, suites};

/// Builds the `quipu` command and the examples, and runs the suite. `args` go to pytest.
pub(crate) fn scenarios(args: &[String]) -> Result<()> {
    packages::install_for_tests()?;
    run::cargo(&[suites::EXAMPLES, &["--bin", "quipu"], run::DEBUG_FEATURES].concat())?;
    check(args)
}

/// Runs the suite with the existing binaries.
pub(crate) fn check(args: &[String]) -> Result<()> {
    run::python_suite("tests/scenarios/run.py", args, run::LONG_TIMEOUT)
}
