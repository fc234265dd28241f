//! Builds and runs the tests: the quick set, or all of them.
//!
//! Two suites run concurrently, or three with the long tests. A test that belongs only to the long
//! set is marked `#[ignore = "long: …"]`.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use serde_json::Value;

use crate::run::{self, DEBUG_FEATURES};
use crate::times::{self, Figures, SuiteFigures, TestFigures};
use crate::{
    console, demo, deploy, failures, gate, kafka, kubernetes, lints, packages, python, scenarios,
};

/// Builds the tests together with the binaries that the process-based tests start. A single build
/// gives them the same dependencies and features, so nothing is compiled twice.
pub(crate) const BUILD: &[&str] =
    &["build", "--workspace", "--tests", "--bin", "quipu", "--bin", "orders-service"];

/// The part of [`BUILD`] that the suite [`PROCESSES`] needs.
const BUILD_PROCESSES: &[&str] =
    &["build", "--workspace", "--test=processes", "--bin", "quipu", "--bin", "orders-service"];

/// Tests of the test suites, of this program and of the Rust examples. They are compiled and run
/// only with the long set (`test = false` in their manifests).
const LONG: &[&str] = &[
    "test",
    "--no-run",
    "--workspace",
    "--lib",
    "--test=checkers",
    "--test=checkouts",
    "--test=programs",
];

/// Builds the programs that the tests of the Rust examples start. The quick set only lints them.
pub(crate) const EXAMPLES: &[&str] = &["build", "--workspace", "--examples"];

/// The chaos runs. The long ones take over half an hour, most of it waiting.
const CHAOS: &str = "jepsen: runs";

/// The suite that mostly waits for real processes, and the least number of its tests that run
/// concurrently.
const PROCESSES: &str = "tests: processes";
const PROCESSES_THREADS_MIN: usize = 3;

/// The name under which a failed build of the other suites is reported.
const COMPILATION: &str = "compilation of the other suites";

/// The end of the name of each test that mounts a disk image. `quipu_testkit::Image` enforces it.
const NEEDS_ROOT: &str = "_needs_root";

/// The long tests that depend on response times, each with its suite. They fail if other suites take
/// their CPU time, so they run after them.
const ALONE: [(&str, &str); 2] =
    [(CHAOS, "families::clients_that_do_not_read"), (PROCESSES, "timed::")];

/// Which tests to run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Choice {
    /// The tests that are most likely to catch a bug in the product.
    Quick,
    /// The quick tests, and the lints of the product's code.
    Gate,
    /// The long tests too. Run these before a release.
    All,
    /// The quick tests of these packages (`crates/cluster/shard`, `tests`, `deploy`, …).
    Packages(BTreeSet<String>),
}

impl Choice {
    fn has(&self, package: &str) -> bool {
        match self {
            Self::Quick | Self::Gate | Self::All => true,
            Self::Packages(packages) => packages.contains(package),
        }
    }

    fn is_all(&self) -> bool {
        *self == Self::All
    }
}

/// Which tests of a program to run.
#[derive(Clone, Copy)]
enum Tests {
    Quick,
    /// The tests that the gate skips.
    Long,
    All,
}

impl Tests {
    /// The flag to pass to the test harness.
    const fn flag(self) -> Option<&'static str> {
        match self {
            Self::Quick => None,
            Self::Long => Some("--ignored"),
            Self::All => Some("--include-ignored"),
        }
    }

    /// A program that finishes no test for this long is taken to hang, and is killed.
    const fn timeout(self) -> Duration {
        match self {
            Self::Quick => run::QUICK_TIMEOUT,
            Self::Long | Self::All => run::LONG_TIMEOUT,
        }
    }
}

/// One test binary.
#[derive(Clone)]
struct Suite {
    /// The package's folder in the checkout.
    package: String,
    name: String,
    program: PathBuf,
    /// The package's directory, which the binary expects as its working directory.
    home: PathBuf,
    tests: Tests,
    /// Arguments that select tests by name.
    filter: Vec<&'static str>,
}

type Check = Box<dyn Fn() -> Result<()> + Sync>;

/// One row in the table of durations.
enum Job<'a> {
    /// A suite that another thread has started, and its result. It counts as a running job.
    Started(&'a Suite, &'a OnceLock<SuiteFigures>),
    Suite(Suite),
    /// A check that is not a test binary, with its name.
    Other(&'static str, Check),
}

impl Job<'_> {
    /// Jobs start in this order. The longest start first, and they mostly wait, so the CPU-bound
    /// suites run beside them.
    fn rank(&self, is_all: bool) -> u8 {
        match self {
            Self::Started(..) => 0,
            Self::Suite(suite) if suite.name == CHAOS && is_all => 1,
            Self::Suite(suite) if suite.package.starts_with("crates/") => 2,
            Self::Other(..) => 3,
            Self::Suite(_) => 4,
        }
    }

    fn run(&self) -> SuiteFigures {
        match self {
            Self::Started(suite, result) => result.get_or_init(|| suite.run()).clone(),
            Self::Suite(suite) => suite.run(),
            Self::Other(name, check) => timed(name, check),
        }
    }
}

/// Builds and runs the chosen tests, then reports the failures and the timings.
///
/// # Errors
///
/// If a build or a test fails. The remaining tests still run after a test failure.
pub(crate) fn run_all(choice: &Choice) -> Result<()> {
    if matches!(choice, Choice::Packages(packages) if packages.is_empty()) {
        return Ok(());
    }
    packages::install()?;
    if ["tests", "jepsen", "deploy"].iter().any(|package| choice.has(package)) {
        packages::install_for_tests()?;
        if choice.is_all() {
            packages::install_browser();
        }
    }
    let mut figures = Figures::start();
    // Skip the tests that the gate has already run for this commit.
    let has_passed = choice.is_all() && gate::has_passed()?;
    figures.suites = build_and_run(choice, has_passed, &mut figures)?;
    figures.report()?;
    let failed = figures.suites.iter().filter(|suite| !suite.passed);
    let failed = Vec::from_iter(failed.map(|suite| suite.name.as_str()));
    if failed.is_empty() { Ok(()) } else { bail!("failed: {}", failed.join(", ")) }
}

/// Fails only if [`PROCESSES`] does not compile. Any later failure is one of the results.
fn build_and_run(
    choice: &Choice,
    has_passed: bool,
    figures: &mut Figures,
) -> Result<Vec<SuiteFigures>> {
    let is_all = choice.is_all();
    let tests = match (is_all, has_passed) {
        (false, _) => Tests::Quick,
        (true, true) => Tests::Long,
        (true, false) => Tests::All,
    };
    let mut alone = Vec::new();
    let mut chosen = |mut suites: Vec<Suite>| {
        suites.retain(|suite| choice.has(&suite.package));
        if is_all {
            alone.extend(split_off_alone(&mut suites));
        }
        suites
    };
    let mut processes = chosen(built(BUILD_PROCESSES, tests)?).pop();
    if let Some(suite) = processes.as_mut().filter(|_| !packages::can_mount()) {
        suite.filter.extend(["--skip", NEEDS_ROOT]);
        figures.not_run = format!(
            "\nNOT run: the tests named `*{NEEDS_ROOT}`, which mount disk images. Run them as \
             root, and in a container with `--privileged`.\n"
        );
    }
    let mut ran = run_beside(processes.as_ref(), is_all, || {
        let suites = other_suites(is_all, tests);
        figures.built();
        let suites = chosen(suites?).into_iter().map(Job::Suite);
        Ok(suites.chain(other_checks(choice, has_passed)).collect())
    });
    if ran.iter().all(|suite| suite.name != COMPILATION) {
        ran.extend(alone.iter().map(Suite::run));
        if is_all {
            ran.push(timed("Kafka clients, alone", kafka::check_timed));
            ran.extend(run_last_checks(figures));
        }
    }
    Ok(ran)
}

/// Starts `first`, which takes longest and mostly waits. Meanwhile, compiles and runs the other jobs.
fn run_beside(
    first: Option<&Suite>,
    is_all: bool,
    compile: impl FnOnce() -> Result<Vec<Job<'static>>>,
) -> Vec<SuiteFigures> {
    let result = OnceLock::new();
    let started = || first.map(|suite| Job::Started(suite, &result));
    thread::scope(|scope| {
        scope.spawn(|| started().map(|job| job.run()));
        let mut jobs: Vec<Job<'_>> = compile().unwrap_or_else(|error| {
            vec![Job::Other(COMPILATION, Box::new(move || bail!("{error:#}")))]
        });
        jobs.extend(started());
        jobs.sort_by_key(|job| job.rank(is_all));
        run::in_parallel(&jobs, if is_all { 3 } else { 2 }, Job::run)
    })
}

/// Compiles and returns every suite except [`PROCESSES`].
fn other_suites(is_all: bool, tests: Tests) -> Result<Vec<Suite>> {
    let mut suites = built(BUILD, tests)?;
    if is_all {
        run::cargo(&[EXAMPLES, DEBUG_FEATURES].concat())?;
        let known: BTreeSet<PathBuf> = suites.iter().map(|suite| suite.program.clone()).collect();
        let more = built(LONG, Tests::All)?;
        suites.extend(more.into_iter().filter(|suite| !known.contains(&suite.program)));
    }
    suites.retain(|suite| suite.name != PROCESSES);
    Ok(suites)
}

/// The chosen checks that are not test binaries.
fn other_checks(choice: &Choice, has_passed: bool) -> Vec<Job<'static>> {
    let is_all = choice.is_all();
    // Cargo compiles at low priority, so it may be silent for longer than a test.
    let timeout = if is_all { run::LONG_TIMEOUT } else { 2 * run::QUICK_TIMEOUT };
    let cargo =
        |args: Vec<&'static str>| -> Check { Box::new(move || watched_cargo(&args, timeout)) };
    let doctests = [&["test", "--workspace", "--doc"], DEBUG_FEATURES].concat();
    let private_docs = || {
        run::cargo_with(
            &["doc", "--workspace", "--no-deps", "--document-private-items"],
            &[("RUSTDOCFLAGS", "-D warnings -A rustdoc::private-intra-doc-links")],
        )
    };
    let checks: [(bool, &str, Check); 8] = [
        (choice.has("tests"), "Kafka clients", Box::new(move || kafka::check(is_all))),
        (choice.has("deploy"), "deploy", Box::new(move || deploy::check(is_all))),
        (
            !has_passed && choice.has("crates/sdk/client"),
            "examples in documentation",
            cargo(doctests),
        ),
        (*choice == Choice::Gate, "lints", cargo(lints::arguments(lints::Targets::WithoutTests))),
        (is_all, "lints of tests", cargo(lints::arguments(lints::Targets::All))),
        (is_all, "documentation of private items", Box::new(private_docs)),
        (is_all, "packaged crates", Box::new(crate::release::verify_crates)),
        // No other check builds with its profile, its features and its copy of RocksDB.
        (is_all, "cargo xtask demo", Box::new(|| demo::demo(&[]))),
    ];
    let chosen = checks.into_iter().filter(|(is_chosen, ..)| *is_chosen);
    chosen.map(|(_, name, check)| Job::Other(name, check)).collect()
}

/// Runs the long checks that need a machine with little load. Kubernetes takes longer than the others
/// together and mostly waits, so they run beside it, one after another.
fn run_last_checks(figures: &mut Figures) -> Vec<SuiteFigures> {
    let suite = |program: &'static str| -> Check {
        Box::new(move || run::python_suite(program, &[], run::LONG_TIMEOUT))
    };
    let jobs = [
        Job::Other("Kubernetes", Box::new(|| kubernetes::check(&[]))),
        Job::Other("console", Box::new(|| console::check(&[]))),
        Job::Other("Python package", Box::new(|| python::check(&[]))),
        Job::Other("scenarios", Box::new(|| scenarios::check(&[]))),
        Job::Other("restore drill", suite("tests/backup/run.py")),
        Job::Other("sinks", suite("tests/sinks/run.py")),
    ];
    let Some(note) = kubernetes::obstacle() else { return run::in_parallel(&jobs, 2, Job::run) };
    figures.not_run += &note;
    jobs[1..].iter().map(Job::run).collect()
}

/// Removes the tests that must run alone from their suites, and returns each as a suite.
fn split_off_alone(suites: &mut [Suite]) -> Vec<Suite> {
    let split_off = |(name, test)| {
        let suite = suites.iter_mut().find(|suite| suite.name == name)?;
        suite.filter = vec!["--skip", test];
        Some(Suite { name: format!("{name}, alone"), filter: vec![test], ..suite.clone() })
    };
    ALONE.into_iter().filter_map(split_off).collect()
}

/// Runs and times a check that is not a test binary.
#[expect(clippy::disallowed_methods, reason = "the elapsed time is only reported to the user")]
fn timed(name: &str, run: impl FnOnce() -> Result<()>) -> SuiteFigures {
    let began = Instant::now();
    let result = run();
    if let Err(error) = &result {
        run::say(&format!("FAIL  {name}: {error:#}"));
    }
    let seconds = began.elapsed().as_secs_f64();
    let passed = result.is_ok();
    let errors = result.err().map(|error| format!("    {error:#}\n")).unwrap_or_default();
    SuiteFigures { name: name.to_owned(), seconds, passed, tests: Vec::new(), errors }
}

impl Suite {
    /// Extracts a suite from a cargo message, if the message describes a test binary.
    fn of_message(message: &Value, tests: Tests) -> Option<Self> {
        let is_test = message["profile"]["test"].as_bool().unwrap_or(false);
        let program = message["executable"].as_str().filter(|_| is_test)?;
        let home = Path::new(message["manifest_path"].as_str()?).parent()?.to_owned();
        let package = home.strip_prefix(run::root()).unwrap_or(&home).display().to_string();
        let target = message["target"]["name"].as_str()?;
        let kind = message["target"]["kind"][0].as_str()?;
        let name = if kind == "test" {
            format!("{package}: {target}")
        } else {
            format!("{package}: {kind} {target}")
        };
        Some(Self { package, name, program: program.into(), home, tests, filter: Vec::new() })
    }

    /// Prints one line when all tests pass, and otherwise the suite's output without the lines of
    /// the tests that passed.
    #[expect(clippy::disallowed_methods, reason = "the elapsed time is only reported to the user")]
    fn run(&self) -> SuiteFigures {
        run::say(&format!("run   {}", self.name));
        let began = Instant::now();
        let mut command = run::command(&self.program.to_string_lossy());
        command.current_dir(&self.home).env("CARGO_MANIFEST_DIR", &self.home);
        // This unstable option is the only way to get the duration of each test. The variable
        // enables it in the test harness.
        command.args(["-Zunstable-options", "--report-time"]).env("RUSTC_BOOTSTRAP", "1");
        command.args(&self.filter);
        command.args(self.tests.flag()).env(times::SLOW_WAITS, times::slow_waits_file());
        let has_few =
            thread::available_parallelism().is_ok_and(|it| it.get() < PROCESSES_THREADS_MIN);
        if self.name == PROCESSES && has_few && std::env::var_os("RUST_TEST_THREADS").is_none() {
            command.arg(format!("--test-threads={PROCESSES_THREADS_MIN}"));
        }
        let (passed, printed) = watched(&mut command, self.tests.timeout())
            .unwrap_or_else(|error| (false, format!("{}: {error:#}\n", self.program.display())));
        let seconds = began.elapsed().as_secs_f64();
        let tests: Vec<TestFigures> = printed.lines().filter_map(TestFigures::of_line).collect();
        let mut errors = String::new();
        if passed {
            run::say(&format!("ok    {}: {} tests ({seconds:.0} s)", self.name, tests.len()));
        } else {
            let is_ok = |line: &str| TestFigures::of_line(line).is_some_and(|test| test.passed);
            let rest = Vec::from_iter(printed.lines().filter(|line| !is_ok(line))).join("\n");
            run::say(&format!("{rest}\nFAIL  {} ({seconds:.0} s)", self.name));
            errors = failures::summary(&rest);
        }
        SuiteFigures { name: self.name.clone(), seconds, passed, tests, errors }
    }
}

/// Runs a test binary and reports each failing test immediately. Kills it if it prints nothing
/// within the timeout. Returns whether the binary succeeded, and its complete output.
fn watched(command: &mut Command, timeout: Duration) -> Result<(bool, String)> {
    let (reader, writer) = std::io::pipe()?;
    command.stdout(writer.try_clone()?).stderr(writer);
    let mut program = command.spawn()?;
    // Drop the command's copies of the pipe's write end, or the reader would wait forever.
    command.stdout(Stdio::null()).stderr(Stdio::null());
    let (sender, lines) = mpsc::sync_channel(1);
    // The thread is not joined, because a process that a killed test started may keep the pipe open.
    thread::spawn(move || BufReader::new(reader).split(b'\n').try_for_each(|it| sender.send(it)));
    let mut printed = String::new();
    loop {
        let line = match lines.recv_timeout(timeout) {
            Ok(line) => String::from_utf8_lossy(&line?).into_owned(),
            Err(RecvTimeoutError::Disconnected) => return Ok((program.wait()?.success(), printed)),
            Err(RecvTimeoutError::Timeout) => {
                program.kill()?;
                program.wait()?;
                let unfinished = failures::unfinished(&printed).join(", ");
                return Ok((false, format!("{printed}killed after {timeout:?}: {unfinished}\n")));
            }
        };
        if line.starts_with("test ") && line.contains("FAILED <") {
            run::say(&line);
        }
        printed.extend([&line, "\n"]);
    }
}

/// Runs cargo under [`watched`], and prints its output if it fails.
fn watched_cargo(args: &[&str], timeout: Duration) -> Result<()> {
    run::say(&format!("cargo {}", args.join(" ")));
    let (passed, printed) =
        run::building(args, || watched(&mut run::cargo_command(args), timeout))?;
    if !passed {
        run::say(&printed);
        bail!("cargo {} failed: {}", args.join(" "), printed.lines().last().unwrap_or_default());
    }
    Ok(())
}

/// Compiles the tests and returns their binaries.
fn built(args: &[&str], tests: Tests) -> Result<Vec<Suite>> {
    let format: &[&str] = &["--message-format", "json-render-diagnostics"];
    let messages = run::cargo_output(&[args, DEBUG_FEATURES, format].concat())?;
    let messages = String::from_utf8(messages)?;
    let messages: Vec<Value> =
        messages.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
    let suites: Vec<Suite> =
        messages.iter().filter_map(|message| Suite::of_message(message, tests)).collect();
    ensure!(!suites.is_empty(), "cargo reported no test binary");
    Ok(suites)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn suite(program: &str) -> Suite {
        Suite {
            package: "xtask".to_owned(),
            name: program.to_owned(),
            program: program.into(),
            home: run::root(),
            tests: Tests::Quick,
            filter: Vec::new(),
        }
    }

    #[test]
    fn a_failed_compilation_is_reported_with_the_suite_that_had_started() {
        let ran = run_beside(Some(&suite("true")), false, || bail!("a syntax error"));
        let ran = Vec::from_iter(ran.iter().map(|suite| (suite.name.as_str(), suite.passed)));
        assert_eq!(ran, [("true", true), (COMPILATION, false)]);
    }

    #[test]
    fn a_suite_that_fails_or_does_not_start_is_named_and_the_others_run() {
        let ran = run::in_parallel(&["false", "true", "no-such-program"].map(suite), 2, Suite::run);
        let passed: Vec<bool> = ran.iter().map(|suite| suite.passed).collect();
        assert_eq!(passed, [false, true, false]);
    }

    #[test]
    fn a_suite_that_hangs_is_killed_and_its_unfinished_test_is_named() {
        let script = "echo 'test a has been running for over 60 seconds'; echo 'test a ... ok <61s>'; \
                      echo 'test b has been running for over 60 seconds'; exec sleep 600";
        let ran = watched(Command::new("sh").args(["-c", script]), Duration::from_secs(3));
        let (passed, printed) = ran.expect("the shell starts");
        assert!(!passed && printed.ends_with("killed after 3s: b\n"), "{printed}");
    }

    #[test]
    fn programs_with_tests_are_suites_and_others_are_not() {
        let message = |is_test: bool| {
            serde_json::json!({
                "reason": "compiler-artifact",
                "manifest_path": run::root().join("crates/base/types/Cargo.toml"),
                "target": { "kind": ["test"], "name": "record" },
                "profile": { "test": is_test },
                "executable": "/target/debug/deps/record-1",
            })
        };
        let suite = Suite::of_message(&message(true), Tests::Quick)
            .expect("the message describes a test binary");
        assert_eq!(
            (suite.package.as_str(), suite.name.as_str()),
            ("crates/base/types", "crates/base/types: record")
        );
        assert!(Suite::of_message(&message(false), Tests::Quick).is_none());
    }
}
