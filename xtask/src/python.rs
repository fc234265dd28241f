//! The test suites that are written in Python, and what each needs.

use std::path::Path;

use anyhow::{Context, Result, bail, ensure};

use crate::jobs::Job;
use crate::not_run::{self, Incomplete};
use crate::packages::{self, Packages};
use crate::{debug, inputs, run};

/// A program that tests the debug build of `quipu`.
pub(crate) struct PythonSuite {
    pub(crate) path: &'static str,
    /// What cargo must build besides the programs of every build.
    targets: &'static [&'static str],
    /// What it needs besides the packages of the quick set.
    packages: Packages,
    /// Whether it downloads and builds clients, and does only that if it gets `--install`.
    has_clients: bool,
}

const EXAMPLES: &[&str] = &["--examples"];

pub(crate) const KAFKA: PythonSuite =
    PythonSuite { has_clients: true, ..suite("tests/kafka/run.py", &[], &[]) };
pub(crate) const CONSOLE: PythonSuite = suite("tests/console/run.py", EXAMPLES, packages::BROWSER);
pub(crate) const PACKAGE: PythonSuite = suite("clients/python/tests/run.py", &[], packages::PYTHON);
pub(crate) const SCENARIOS: PythonSuite = suite("tests/scenarios/run.py", EXAMPLES, &[]);
pub(crate) const SINKS: PythonSuite = suite("tests/sinks/run.py", &[], &[]);
pub(crate) const RESTORE_DRILL: PythonSuite = suite("tests/backup/run.py", EXAMPLES, &[]);
pub(crate) const ARCHIVE: PythonSuite = suite("tests/archive/run.py", &[], &[]);
pub(crate) const DEPLOY: PythonSuite = suite("deploy/tests/run.py", &[], packages::LINTIAN);
pub(crate) const ALERTS: PythonSuite = suite("deploy/prometheus/tests/run.py", &[], &[]);
pub(crate) const KUBERNETES: PythonSuite =
    suite("deploy/tests/kubernetes/run.py", &[], packages::KUBERNETES);
pub(crate) const BENCHMARK: PythonSuite = suite("benches/versus.py", &[], &[]);
pub(crate) const WAITS: PythonSuite = suite("benches/waits.py", &["--bin=queue_waits"], &[]);
pub(crate) const LINKS: PythonSuite = suite("benches/links.py", &[], &[]);
pub(crate) const COUNTS: PythonSuite = suite("benches/counts.py", &[], packages::COUNTS);
/// Tests that the other suites report what they cannot run.
pub(crate) const OUTCOMES: PythonSuite = suite("tests/kafka/test_suite_outcome.py", &[], &[]);

const fn suite(
    path: &'static str,
    targets: &'static [&'static str],
    packages: Packages,
) -> PythonSuite {
    PythonSuite { path, targets, packages, has_clients: false }
}

/// The suite that `cargo xtask VERB` runs.
pub(crate) fn of_verb(verb: &str) -> Option<&'static PythonSuite> {
    match verb {
        "kafka" => Some(&KAFKA),
        "console" => Some(&CONSOLE),
        "python" => Some(&PACKAGE),
        "scenarios" => Some(&SCENARIOS),
        "archive" => Some(&ARCHIVE),
        "deploy" => Some(&DEPLOY),
        "alerts" => Some(&ALERTS),
        "kubernetes" => Some(&KUBERNETES),
        _ => None,
    }
}

impl PythonSuite {
    /// Installs and builds what the suite needs.
    pub(crate) fn prepare(&self) -> Result<()> {
        packages::install_for_tests()?;
        packages::install_optional(self.packages);
        debug::build(self.targets)
    }

    /// Installs the clients that the suite needs with these arguments. Otherwise its first run
    /// would spend minutes of a part's time on that.
    pub(crate) fn install_clients(&self, args: &[&str]) -> Result<()> {
        if !self.has_clients {
            return Ok(());
        }
        let mut python = run::command("python3");
        python.arg(self.path).args(args).arg("--install");
        let status = python.status().context("start python3")?;
        ensure!(status.success(), "{} --install failed: {status}", self.path);
        Ok(())
    }

    pub(crate) fn job(&self, args: &[&'static str]) -> Job {
        Job::Python([&[self.path], args].concat())
    }

    /// Runs the suite with the user's arguments, and shows all of its output.
    pub(crate) fn run(&self, args: &[&str]) -> Result<()> {
        let needs_no_build = args.iter().any(|word| ["--help", "-h", "--down"].contains(word));
        if !needs_no_build {
            self.prepare()?;
        }
        self.run_against(&debug::program("quipu"), args)
    }

    /// The same with a `quipu` that the caller has built.
    pub(crate) fn run_against(&self, quipu: &Path, args: &[&str]) -> Result<()> {
        let mut python = run::command("python3");
        python.arg(self.path).args(args).env("QUIPU_BIN", quipu);
        python.envs(inputs::seed_variables(inputs::seed()?));
        let status = python.status().context("start python3")?;
        if status.code() == Some(not_run::EXIT_CODE.into()) {
            bail!(Incomplete);
        }
        ensure!(status.success(), "{} failed: {status}", self.path);
        Ok(())
    }
}
