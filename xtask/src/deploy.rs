//! Checks the deployment artifacts (Helm charts, Compose files, systemd units and images) without
//! needing a real cluster.

use anyhow::Result;

use crate::run;

/// Builds the `quipu` command and runs the checks in `deploy/` against it. `args` are passed to
/// the suite.
pub(crate) fn deploy(args: &[String]) -> Result<()> {
    let build: &[&str] = &["build", "--workspace", "--bin", "quipu", "--bin", "orders-service"];
    run::cargo(&[build, run::DEBUG_FEATURES].concat())?;
    run::python_suite("deploy/tests/run.py", args, run::LONG_TIMEOUT)?;
    run::python_suite("deploy/prometheus/tests/run.py", &[], run::LONG_TIMEOUT)
}

/// Runs the checks in `deploy/` with the existing binary. The quick set skips the checks that take
/// minutes: packages, and alerts and panels on a live cluster.
pub(crate) fn check(is_all: bool) -> Result<()> {
    let args = |args: &[&str]| args.iter().map(|&word| word.to_owned()).collect::<Vec<_>>();
    let (quick, offline) = if is_all {
        (args(&[]), args(&[]))
    } else {
        // The checks with `_notice` in their names test the other checks.
        (args(&["helm", "compose", "systemd", "--skip", "_notice"]), args(&["--offline"]))
    };
    let timeout = if is_all { run::LONG_TIMEOUT } else { run::QUICK_TIMEOUT };
    run::python_suite("deploy/tests/run.py", &quick, timeout)?;
    if !is_all {
        // A new package in the workspace can break the build of the image.
        run::python_suite(
            "deploy/tests/run.py",
            &args(&["image", "--only", "check_ignore"]),
            timeout,
        )?;
    }
    run::python_suite("deploy/prometheus/tests/run.py", &offline, timeout)
}
