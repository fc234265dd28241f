//! Runs one test binary or another check, and determines whether it passed, failed or was skipped.
//!
//! A job writes its output to a log. If it finds a log of an interrupted run, it continues after the
//! tests that have a result there.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use crate::report::{self, JobReport, TestReport};
use crate::suites::{self, Suite};
use crate::watch::{self, Limit};
use crate::{debug, failures, inputs, not_run, run};

/// The start of the lines that a job adds to its log. They have the seconds that it has run, and in
/// the last line also [`SUCCEEDED`] or [`FAILED`].
const MARK: &str = "xtask: seconds: ";
const SUCCEEDED: &str = ", succeeded";
const FAILED: &str = ", failed";

/// The start of the test harness's last line, if no test failed.
const HARNESS_SUCCESS: &str = "\ntest result: ok. ";

/// One row of a report.
#[derive(Clone, Debug)]
pub(crate) enum Job {
    Tests(Suite),
    /// Cargo with these arguments, under this name.
    Cargo(&'static str, Vec<&'static str>),
    /// A suite in Python: its path and its arguments.
    Python(Vec<&'static str>),
    /// This program with these arguments.
    Xtask(Vec<&'static str>),
}

/// What the jobs of one run share.
#[derive(Clone, Debug)]
pub(crate) struct Run {
    /// The absolute path of the directory of the logs.
    pub(crate) dir: PathBuf,
    pub(crate) seed: u64,
    pub(crate) limit: Limit,
    /// Further variables for every job.
    pub(crate) environment: Vec<(&'static str, String)>,
}

impl Run {
    pub(crate) const fn new(dir: PathBuf, seed: u64, limit: Limit) -> Self {
        Self { dir, seed, limit, environment: Vec::new() }
    }
}

impl Job {
    pub(crate) fn name(&self) -> String {
        match self {
            Self::Tests(suite) => suite.name.clone(),
            Self::Cargo(name, _) => (*name).to_owned(),
            Self::Python(words) => words.join(" "),
            Self::Xtask(words) => format!("xtask {}", words.join(" ")),
        }
    }

    /// Runs what has not run yet, and prints one line with the outcome.
    pub(crate) fn run(&self, run: &Run) -> JobReport {
        let name = self.name();
        run::say(&format!("run   {name}"));
        let report = self.finish(run).unwrap_or_else(|error| JobReport::of_error(&name, &error));

        let seconds = report.seconds;
        run::say(&format!("{:<5} {name} ({seconds:.0} s)", report.outcome().label()));
        report
    }

    /// What the logs in the directory say about this job.
    pub(crate) fn report(&self, run: &Run) -> JobReport {
        let path = self.file(run, "log");
        let log = self.log(run);
        let mark = log.lines().rev().find_map(|line| line.strip_prefix(MARK)).unwrap_or("0");
        let tests = match self {
            Self::Tests(_) => log.lines().filter_map(TestReport::of_line).collect(),
            Self::Python(_) if mark.ends_with(FAILED) => {
                log.lines().filter_map(failed_python_test).collect()
            }
            Self::Cargo(..) | Self::Python(_) | Self::Xtask(_) => Vec::new(),
        };

        // A test may have failed before an interruption, and the rest have passed after it.
        let has_failed = mark.ends_with(FAILED) || tests.iter().any(|it: &TestReport| !it.passed);
        let error = has_failed.then(|| {
            let output = Vec::from_iter(log.lines().filter(|line| !line.starts_with(MARK)));
            format!("{}  all output: {}\n", failures::summary(&output.join("\n")), path.display())
        });

        JobReport {
            name: self.name(),
            seconds: mark.split(',').next().and_then(|it| it.parse().ok()).unwrap_or(0.0),
            is_finished: mark.ends_with(SUCCEEDED) || mark.ends_with(FAILED),
            tests,
            error,
            not_run: not_run::read(&self.file(run, "not-run")),
        }
    }

    fn finish(&self, run: &Run) -> Result<JobReport> {
        let earlier = self.report(run);
        if earlier.is_finished {
            return Ok(earlier);
        }
        fs::create_dir_all(&run.dir).with_context(|| format!("create {}", run.dir.display()))?;
        let mut log = Log {
            file: File::options().create(true).append(true).open(self.file(run, "log"))?,
            earlier_seconds: earlier.seconds,
            began: run::now(),
        };

        // A suite in Python starts from its beginning, and might then pass.
        let has_failed_before = matches!(self, Self::Python(_))
            && self.log(run).lines().any(|line| failed_python_test(line).is_some());
        let has_succeeded = match self.command(run, &earlier)? {
            _ if has_failed_before => false,
            Some(command) => self.execute(command, run, &mut log)?,
            None => true,
        };
        log.mark(if has_succeeded { SUCCEEDED } else { FAILED })?;

        let report = self.report(run);
        ensure!(report.is_finished, "the log was removed from {}", run.dir.display());
        Ok(report)
    }

    /// The command for the work that remains, if there is any.
    fn command(&self, run: &Run, earlier: &JobReport) -> Result<Option<Command>> {
        let with_arguments = |program: &str, args: &[&str]| {
            let mut command = run::command(program);
            command.args(args);
            Some(command)
        };

        Ok(match self {
            Self::Tests(suite) => {
                let mut remaining = Vec::new();
                for test in &suite.tests {
                    if let Some(why) = suites::obstacle(test) {
                        not_run::append(&self.file(run, "not-run"), &format!("{test}: {why}"))?;
                    } else if earlier.tests.iter().all(|it| it.name != *test) {
                        remaining.push(test.as_str());
                    }
                }
                (!remaining.is_empty()).then(|| suite.command(&remaining))
            }
            Self::Cargo(_, args) => Some(run::cargo_command(args)),
            Self::Python(words) => with_arguments("python3", words),
            // A build may have replaced the file from which this program was started.
            Self::Xtask(words) => with_arguments("/proc/self/exe", words),
        })
    }

    /// Returns whether nothing failed.
    fn execute(&self, mut command: Command, run: &Run, log: &mut Log) -> Result<bool> {
        let not_run_file = self.file(run, "not-run");
        command.envs(inputs::seed_variables(run.seed)).envs(run.environment.iter().cloned());
        command.env(not_run::VARIABLE, &not_run_file);
        command.env(report::SLOW_WAITS, run.dir.join(report::SLOW_WAITS_FILE));
        command.env("QUIPU_BIN", debug::program("quipu")).env("PYTHONUNBUFFERED", "1");

        let watched = || watch::watch(command, run.limit, |line| log.line(line));
        let status = match self {
            Self::Cargo(_, args) => run::building(args, watched)?,
            Self::Tests(_) | Self::Python(_) | Self::Xtask(_) => watched()?,
        };

        let Some(status) = status else {
            let why = match run.limit {
                Limit::Silence(longest) => format!("it printed nothing for {longest:?}"),
                Limit::Deadline(_) => "its part of the long set has used up its time".to_owned(),
            };
            let unfinished = failures::unfinished(&self.log(run)).join(", ");
            log.line(&format!("stopped, because {why}; unfinished: {unfinished}"))?;
            return Ok(false);
        };

        let knows_exit_code = matches!(self, Self::Python(_) | Self::Xtask(_));
        if knows_exit_code && status.code() == Some(not_run::EXIT_CODE.into()) {
            if not_run::read(&not_run_file).is_empty() {
                not_run::append(&not_run_file, "some checks: the job's log has the reason")?;
            }
            return Ok(true);
        }
        if !status.success() {
            log.line(&format!("the program failed: {status}"))?;
            return Ok(false);
        }
        // A test can end its whole binary with the exit code 0.
        Ok(!matches!(self, Self::Tests(_)) || self.log(run).contains(HARNESS_SUCCESS))
    }

    /// What the job has written so far.
    fn log(&self, run: &Run) -> String {
        String::from_utf8_lossy(&fs::read(self.file(run, "log")).unwrap_or_default()).into_owned()
    }

    fn file(&self, run: &Run, extension: &str) -> PathBuf {
        let name = self.name();
        let words = name.split(|it: char| !it.is_ascii_alphanumeric()).filter(|it| !it.is_empty());
        run.dir.join(format!("{}.{extension}", Vec::from_iter(words).join("-")))
    }
}

/// The failed test that a line reports, in the form of `suite_outcome.py` or of `pytest --verbose`.
fn failed_python_test(line: &str) -> Option<TestReport> {
    let name = line.strip_prefix("FAIL  ").or_else(|| {
        let (_, test) = line.split_once(".py::")?;
        let (name, _) = test.split_once(" FAILED").or_else(|| test.split_once(" ERROR"))?;
        Some(name)
    })?;
    Some(TestReport { name: name.to_owned(), seconds: 0.0, passed: false })
}

struct Log {
    file: File,
    /// How long the job ran before it was interrupted.
    earlier_seconds: f64,
    began: std::time::Instant,
}

impl Log {
    fn line(&mut self, line: &str) -> Result<()> {
        writeln!(self.file, "{line}")?;
        let Some(test) = TestReport::of_line(line) else { return Ok(()) };
        if !test.passed {
            run::say(line);
        }
        self.mark("")
    }

    fn mark(&mut self, outcome: &str) -> Result<()> {
        let seconds = self.earlier_seconds + self.began.elapsed().as_secs_f64();
        Ok(writeln!(self.file, "{MARK}{seconds:.1}{outcome}")?)
    }
}

#[cfg(test)]
mod tests;
