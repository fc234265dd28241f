//! Tests the console in a browser, and `/v1` against its description. The suite is in
//! `tests/console`.

use anyhow::Result;

use crate::{packages, run, suites};

/// Builds the `quipu` command and the examples, and runs the suite.
pub(crate) fn console(args: &[String]) -> Result<()> {
    packages::install()?;
    packages::install_browser();
    run::cargo(&[suites::EXAMPLES, &["--bin", "quipu"], run::DEBUG_FEATURES].concat())?;
    check(args)
}

/// Runs the suite with the existing binaries.
pub(crate) fn check(args: &[String]) -> Result<()> {
    run::python_suite("tests/console/run.py", args, run::LONG_TIMEOUT)
}
