//! `cargo xtask test`: builds and runs the quick set, which every change must pass.

use std::collections::BTreeSet;
use std::sync::OnceLock;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use crate::jobs::{Job, Run};
use crate::python::{self, PythonSuite};
use crate::report::{JobReport, Outcome, Report};
use crate::suites::{self, PROCESSES, Tests};
use crate::watch::Limit;
use crate::{debug, inputs, not_run, packages, parts, run, workspace};

/// A job that prints nothing for this long is taken to hang. The slowest test needs two minutes.
const SILENCE_MAX: Duration = Duration::from_secs(10 * 60);

/// The least number of tests on real processes that run concurrently. They mostly wait.
const PROCESSES_THREADS_MIN: usize = 5;

/// The number of jobs that run concurrently.
const JOBS: usize = 2;

/// The suites in Python, each with the package that selects it. The arguments leave out the checks
/// that take minutes, and most Kafka clients that Debian does not package.
const PYTHON: &[(&str, &PythonSuite, &[&str])] = &[
    ("tests", &python::KAFKA, &["--part", "quick"]),
    ("clients/python", &python::PACKAGE, &["--quick"]),
    // The checks with `_notice` in their names test the other checks.
    ("deploy", &python::DEPLOY, &["helm", "compose", "systemd", "--skip", "_notice"]),
    // A new package in the workspace can break the build of the image.
    ("deploy", &python::DEPLOY, &["image", "--only", "check_ignore"]),
    ("deploy", &python::ALERTS, &["--offline"]),
];

/// The arguments with which `cargo test` runs the examples in the documentation.
const DOC_TESTS: &[&str] = &["--doc", "--config=build.rustdoc='xtask/rustdoc-if-examples.sh'"];

/// What the tests of a folder read or start, although cargo does not know of it.
const FURTHER_INPUTS: &[(&str, &[&str])] = &[
    ("tests", parts::OF_PROCESSES),
    ("tests", BINARY),
    ("deploy", parts::OF_DEPLOY),
    ("deploy", BINARY),
    ("jepsen", BINARY),
    ("clients/python", &["clients/python", "tests/kafka"]),
    ("clients/python", BINARY),
    ("clients/python", DOCUMENTS),
    ("crates/apps/cli", DOCUMENTS),
    ("crates/apps/quipu", DOCUMENTS),
    ("crates/sdk/client", DOCUMENTS),
    // It selects the examples in the documentation of all crates.
    ("crates/sdk/client", &["crates/sdk"]),
];
const BINARY: &[&str] = &["crates/apps/quipu"];
const DOCUMENTS: &[&str] = &["docs", "README.md"];

/// The branches with which `--changed` compares. The first that exists is used.
const BASES: [&str; 3] = ["@{upstream}", "origin/main", "main"];

/// The packages whose quick tests run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Choice {
    All,
    /// These folders: `crates/cluster/shard`, `tests`, `deploy`, …
    Packages(BTreeSet<String>),
}

impl Choice {
    /// The packages that the changes of this branch can affect, whether they are committed or not.
    pub(crate) fn changed() -> Result<Self> {
        let diverged = |name| Some((name, run::output("git", &["merge-base", "HEAD", name]).ok()?));
        let Some((branch, base)) = BASES.into_iter().find_map(diverged) else {
            run::say("there is no branch to compare with, so all quick tests run");
            return Ok(Self::All);
        };

        // A file that was moved affects the package that it left, too.
        let mut files = run::git_paths(&["diff", "--name-only", "--no-renames", &base])?;
        files.extend(run::git_paths(&["ls-files", "--others", "--exclude-standard"])?);
        run::say(&format!("files that differ from {branch}: {}", files.len()));

        let packages = affected_by(&files)?;
        let names = Vec::from_iter(packages.iter().map(String::as_str)).join(", ");
        run::say(&format!("affected packages: {}", if names.is_empty() { "none" } else { &names }));
        Ok(Self::Packages(packages))
    }

    fn has(&self, package: &str) -> bool {
        match self {
            Self::All => true,
            Self::Packages(packages) => packages.contains(package),
        }
    }
}

/// The folders whose test results the files can affect.
fn affected_by(files: &[String]) -> Result<BTreeSet<String>> {
    let compiled = workspace::affected_by(files)?;
    let has_changed =
        |path: &&str| files.iter().chain(&compiled).any(|it| inputs::contains(path, it));

    let mut folders = compiled.clone();
    for &(folder, paths) in FURTHER_INPUTS {
        if paths.iter().any(has_changed) {
            folders.insert(folder.to_owned());
        }
    }
    Ok(folders)
}

/// Builds and runs the tests, then reports the timings, the failures and what did not run.
///
/// # Errors
///
/// If a build or a test fails. The remaining tests still run after a test failure. What this machine
/// cannot run is no error, so that a user without root can check a change.
pub(crate) fn test(chosen: &Choice) -> Result<()> {
    if *chosen == Choice::Packages(BTreeSet::new()) {
        return Ok(());
    }
    let began = run::now();
    packages::install()?;
    if ["tests", "jepsen", "deploy", "clients/python"].iter().any(|package| chosen.has(package)) {
        packages::install_for_tests()?;
    }

    let processes = processes(chosen)?;
    // The build has excluded other checkouts, but not other runs in this one.
    let _lock = run::lock(&run::in_target_dir("tests/quick.lock"), "another run of the quick set")?;
    let dir = run::empty_dir("tests/quick")?;
    let run = Run::new(dir, inputs::seed()?, Limit::Silence(SILENCE_MAX));
    let report = run_beside(processes.as_ref(), &run, || other_jobs(chosen));

    run::say(&format!("\n{} s in all", began.elapsed().as_secs()));
    report.print(&run)?;
    report.not_run().into_iter().try_for_each(not_run::pass_on)?;
    if report.outcome() == Outcome::Failed {
        bail!("failed: {}", report.failures().join(", "));
    }
    Ok(())
}

/// Runs `cargo test` with the user's arguments, after it has built the programs that tests start.
pub(crate) fn cargo_test(args: &[&str]) -> Result<()> {
    // Let cargo reject a mistyped flag now, and not after the build.
    let flags = args.split(|word| *word == "--").next().unwrap_or_default();
    run::output("cargo", &[&["test"], flags, &["--help"]].concat())?;
    debug::build(&[])?;

    let seed = inputs::seed()?;
    let dir = run::empty_dir(&format!("tests/cargo-{}", std::process::id()))?;
    let not_run_file = dir.join("not-run");
    let args = debug::arguments("test", &[&["--no-fail-fast"], args].concat());
    let status = run::building(&args, || {
        let mut cargo = run::cargo_command(&args);
        cargo.envs(inputs::seed_variables(seed)).env(not_run::VARIABLE, &not_run_file);
        cargo.status().context("start cargo")
    })?;

    let completeness = not_run::report(&not_run::read(&not_run_file));
    run::remove_dir(&dir)?;
    ensure!(status.success(), "cargo test failed ({}={seed})", inputs::SEED);
    completeness
}

/// Compiles the programs, and the suite [`PROCESSES`] if it is chosen.
fn processes(chosen: &Choice) -> Result<Option<Job>> {
    if !chosen.has("tests") {
        debug::build(&[])?;
        return Ok(None);
    }
    let processors = thread::available_parallelism().map_or(1, usize::from);
    let mut suite = suites::build(&["--test=processes"], Tests::Quick)?.remove(0);
    suite.threads = Some(processors.max(PROCESSES_THREADS_MIN));
    Ok(Some(Job::Tests(suite)))
}

/// Compiles and returns all other jobs. The suites of the crates come first: they need processor
/// time, which the tests on real processes leave unused.
fn other_jobs(chosen: &Choice) -> Result<Vec<Job>> {
    let mut suites = suites::build(&["--tests"], Tests::Quick)?;
    suites.retain(|it| it.name != PROCESSES && chosen.has(&it.package) && !it.tests.is_empty());
    let (of_crates, others): (Vec<_>, Vec<_>) =
        suites.into_iter().partition(|suite| suite.package.starts_with("crates/"));

    let mut jobs = Vec::from_iter(of_crates.into_iter().map(Job::Tests));
    for (package, suite, args) in PYTHON {
        if chosen.has(package) {
            jobs.push(suite.job(args));
        }
    }
    if chosen.has("crates/sdk/client") {
        jobs.push(Job::Cargo("examples in documentation", debug::arguments("test", DOC_TESTS)));
    }
    jobs.extend(others.into_iter().map(Job::Tests));
    Ok(jobs)
}

/// Starts `first`, which takes longest and mostly waits. Meanwhile, compiles and runs the other jobs.
fn run_beside(
    first: Option<&Job>,
    run: &Run,
    compile: impl FnOnce() -> Result<Vec<Job>>,
) -> Report {
    let of_first = OnceLock::new();
    let await_first = || first.map(|job| of_first.get_or_init(|| job.run(run)).clone());

    thread::scope(|scope| {
        scope.spawn(await_first);
        let reports = match compile() {
            Ok(jobs) => {
                // `None` stands for the first job, which counts as one of those that run.
                let slots = Vec::from_iter([None].into_iter().chain(jobs.iter().map(Some)));
                run::in_parallel(&slots, JOBS, |slot| match slot {
                    None => await_first(),
                    Some(job) => Some(job.run(run)),
                })
            }
            Err(error) => vec![await_first(), Some(JobReport::of_error("compilation", &error))],
        };
        Report(reports.into_iter().flatten().collect())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn script(text: &'static str) -> Job {
        Job::Python(vec!["-c", text])
    }

    fn outcomes(compile: impl FnOnce() -> Result<Vec<Job>>) -> Vec<Outcome> {
        let dir = tempfile::tempdir().unwrap();
        let run = Run::new(dir.path().into(), 0, Limit::Silence(SILENCE_MAX));
        run_beside(Some(&script("pass")), &run, compile).0.iter().map(JobReport::outcome).collect()
    }

    fn affects(file: &str, folder: &str) -> bool {
        affected_by(&[file.to_owned()]).unwrap().contains(folder)
    }

    #[test]
    fn a_change_affects_the_tests_that_compile_start_or_read_it() {
        let journal = "crates/storage/journal/src/lib.rs";
        for folder in
            ["crates/storage/journal", "crates/server/listener", "deploy", "jepsen", "tests"]
        {
            assert!(affects(journal, folder), "{folder}");
        }
        assert!(affects("crates/testing/testkit/src/lib.rs", "examples/rust"));
        assert!(affects("proto/access.proto", "crates/sdk/client"));
        assert!(affects("docs/tutorial.md", "crates/sdk/client"));
        assert!(affects("clients/python/pyproject.toml", "clients/python"));
        assert!(affects("crates/apps/gateway/src/lib.rs", "clients/python"));
        assert!(affects(".cargo/config.toml", "crates/base/derive"));
    }

    #[test]
    fn a_change_affects_no_other_tests() {
        assert!(!affects("crates/storage/journal/src/lib.rs", "crates/base/types"));
        assert!(!affects("docs/tutorial.md", "jepsen"));

        let files = ["xtask/src/main.rs", "LICENSE"].map(String::from);
        assert_eq!(Vec::from_iter(affected_by(&files).unwrap()), ["xtask"]);
    }

    #[test]
    fn a_failed_compilation_is_reported_with_the_suite_that_had_started() {
        assert_eq!(outcomes(|| bail!("a syntax error")), [Outcome::Passed, Outcome::Failed]);
    }

    #[test]
    fn the_other_jobs_run_after_one_has_failed() {
        let jobs = vec![script("exit(1)"), script("exit(0)")];
        assert_eq!(outcomes(|| Ok(jobs)), [Outcome::Passed, Outcome::Failed, Outcome::Passed]);
    }
}
