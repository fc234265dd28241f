//! Runs the Helm chart on a real Kubernetes. The scenarios are in `deploy/tests/kubernetes`.

use anyhow::Result;

use crate::{packages, run};

/// Builds the `quipu` command and runs the scenarios named in `args`, or all scenarios.
pub(crate) fn kubernetes(args: &[String]) -> Result<()> {
    packages::install_for_tests()?;
    if let Some(note) = obstacle() {
        anyhow::bail!("{}", note.trim());
    }
    run::cargo(&[&["build", "--workspace", "--bin", "quipu"], run::DEBUG_FEATURES].concat())?;
    check(args)
}

/// Runs the scenarios with the existing binary.
pub(crate) fn check(args: &[String]) -> Result<()> {
    // On two busy cores, all scenarios together take an hour and a half.
    run::python_suite("deploy/tests/kubernetes/run.py", args, 2 * run::LONG_TIMEOUT)
}

/// What this machine lacks, as a paragraph of the test report. If the probe itself fails, so does
/// [`check`].
pub(crate) fn obstacle() -> Option<String> {
    let missing = run::output("bash", &["deploy/tests/kubernetes/cluster.sh", "probe"]).ok()?;
    let missing = missing.replace('\n', ", ");
    (!missing.is_empty()).then(|| format!("\nNOT run: Kubernetes, which needs {missing}.\n"))
}
