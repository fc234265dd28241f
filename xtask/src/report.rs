//! The outcomes and timings of jobs and tests, and the tables at the end of a run.

use std::fmt::Write as _;

use anyhow::Result;
use serde_json::json;

use crate::jobs::Run;
use crate::{inputs, run};

/// Written beside the logs after each run.
const TIMES_FILE: &str = "times.json";
/// How many of the slowest tests are listed.
const SLOWEST: usize = 10;
/// The variable that names the file to which `quipu_testkit::until` appends a table row for each
/// wait that used more than half of its deadline.
pub(crate) const SLOW_WAITS: &str = "QUIPU_SLOW_WAITS";
pub(crate) const SLOW_WAITS_FILE: &str = "slow-waits.txt";

/// How a job or a run ended. The outcome of a run is the greatest of those of its jobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Outcome {
    Passed,
    /// Nothing failed, but something did not run.
    Skipped,
    Failed,
}

impl Outcome {
    pub(crate) const ALL: [Self; 3] = [Self::Passed, Self::Skipped, Self::Failed];

    pub(crate) const fn word(self) -> &'static str {
        match self {
            Self::Passed => "passed",
            Self::Skipped => "skipped",
            Self::Failed => "failed",
        }
    }

    /// The start of a line of progress.
    pub(crate) const fn label(self) -> &'static str {
        match self {
            Self::Passed => "ok",
            Self::Skipped => "SKIP",
            Self::Failed => "FAIL",
        }
    }
}

/// The duration and outcome of one test, as the harness reports it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct TestReport {
    pub(crate) name: String,
    pub(crate) seconds: f64,
    pub(crate) passed: bool,
}

impl TestReport {
    /// Parses a line of the test harness: `test module::name ... ok <1.234s>`.
    pub(crate) fn of_line(line: &str) -> Option<Self> {
        let (name, rest) = line.strip_prefix("test ")?.split_once(" ... ")?;
        let (outcome, seconds) = rest.strip_suffix("s>")?.rsplit_once(" <")?;
        Some(Self {
            name: name.trim_end_matches(" - should panic").to_owned(),
            seconds: seconds.parse().ok()?,
            passed: outcome.ends_with("ok"),
        })
    }
}

/// The duration and outcome of one test binary, or of another kind of check.
#[derive(Clone, Debug, Default)]
pub(crate) struct JobReport {
    pub(crate) name: String,
    pub(crate) seconds: f64,
    pub(crate) is_finished: bool,
    pub(crate) tests: Vec<TestReport>,
    /// If the job failed, the start of each error as indented lines.
    pub(crate) error: Option<String>,
    /// What did not run, each as `WHAT: WHY`.
    pub(crate) not_run: Vec<String>,
}

impl JobReport {
    /// The report of a job that could not be started.
    pub(crate) fn of_error(name: &str, error: &anyhow::Error) -> Self {
        let error = Some(format!("    {error:#}\n"));
        Self { name: name.to_owned(), is_finished: true, error, ..Self::default() }
    }

    pub(crate) fn outcome(&self) -> Outcome {
        if self.error.is_some() {
            Outcome::Failed
        } else if self.not_run.is_empty() {
            Outcome::Passed
        } else {
            Outcome::Skipped
        }
    }

    /// The names of the failed tests, or that of the job if it failed without naming one.
    pub(crate) fn failures(&self) -> Vec<&str> {
        let failed = self.tests.iter().filter(|test| !test.passed);
        let names = Vec::from_iter(failed.map(|test| test.name.as_str()));
        if names.is_empty() && self.error.is_some() { vec![&self.name] } else { names }
    }

    /// The number of tests that passed. The harness also calls a test passed that skipped itself.
    fn passes(&self) -> usize {
        let is_skipped = |test: &TestReport| {
            self.not_run.iter().any(|line| line.starts_with(&format!("{}: ", test.name)))
        };
        self.tests.iter().filter(|test| test.passed && !is_skipped(test)).count()
    }
}

/// The reports of all jobs of a run.
pub(crate) struct Report(pub(crate) Vec<JobReport>);

impl Report {
    pub(crate) fn outcome(&self) -> Outcome {
        self.0.iter().map(JobReport::outcome).max().unwrap_or(Outcome::Passed)
    }

    pub(crate) fn failures(&self) -> Vec<&str> {
        self.0.iter().flat_map(JobReport::failures).collect()
    }

    pub(crate) fn not_run(&self) -> Vec<&str> {
        self.0.iter().flat_map(|job| &job.not_run).map(String::as_str).collect()
    }

    /// Prints the tables and writes the file of timings.
    pub(crate) fn print(&self, run: &Run) -> Result<()> {
        run::say(&self.timings(run));
        std::fs::create_dir_all(&run.dir)?;
        std::fs::write(run.dir.join(TIMES_FILE), serde_json::to_string_pretty(&self.document())?)?;
        run::say(&format!("all times and logs: {}", run.dir.display()));

        // The problems come last, because a CI system may keep only the end of the output.
        run::say(&self.problems(run.seed));
        Ok(())
    }

    /// Formats the jobs that took at least ten seconds, the slowest tests, and the slow waits.
    fn timings(&self, run: &Run) -> String {
        let mut text = String::from("\n| seconds | suite | tests |\n|---:|---|---:|\n");
        let mut jobs = Vec::from_iter(self.0.iter().filter(|job| job.seconds >= 10.0));
        jobs.sort_by(|a, b| b.seconds.total_cmp(&a.seconds));
        for job in jobs {
            let _ = writeln!(text, "| {:.0} | {} | {} |", job.seconds, job.name, job.tests.len());
        }

        text.push_str("\n| seconds | slowest tests |\n|---:|---|\n");
        let tests = self.0.iter().flat_map(|job| job.tests.iter().map(move |test| (job, test)));
        let mut tests = Vec::from_iter(tests);
        tests.sort_by(|a, b| b.1.seconds.total_cmp(&a.1.seconds));
        for (job, test) in tests.iter().take(SLOWEST) {
            let _ = writeln!(text, "| {:.0} | {}: {} |", test.seconds, job.name, test.name);
        }

        if let Ok(rows) = std::fs::read_to_string(run.dir.join(SLOW_WAITS_FILE)) {
            text.push_str("\n| over half of the deadline | test | waited for |\n|---:|---|---|\n");
            text.push_str(&rows);
        }
        text
    }

    /// Formats what did not run, the errors, and the totals.
    fn problems(&self, seed: u64) -> String {
        let mut text = String::new();
        let not_run = self.not_run();
        if !not_run.is_empty() {
            text.push_str("\n| NOT run | because |\n|---|---|\n");
        }
        for line in &not_run {
            let _ = writeln!(text, "| {} |", line.replacen(": ", " | ", 1));
        }

        for job in &self.0 {
            if let Some(error) = &job.error {
                let _ = write!(text, "\nFAIL  {}\n{error}", job.name);
            }
        }

        let passed: usize = self.0.iter().map(JobReport::passes).sum();
        let failed = self.failures().len();
        let skipped = not_run.len();
        let variable = inputs::SEED;
        text + &format!("\n{passed} passed, {failed} failed, {skipped} skipped ({variable}={seed})")
    }

    fn document(&self) -> serde_json::Value {
        let test = |test: &TestReport| json!({ "name": test.name, "seconds": test.seconds, "passed": test.passed });
        let job = |job: &JobReport| {
            json!({
                "name": job.name,
                "seconds": job.seconds,
                "result": job.outcome().word(),
                "not_run": job.not_run,
                "tests": Vec::from_iter(job.tests.iter().map(test)),
            })
        };
        self.0.iter().map(job).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(lines: &[&str]) -> JobReport {
        let tests = lines.iter().filter_map(|line| TestReport::of_line(line)).collect();
        JobReport { name: "suite".to_owned(), tests, ..JobReport::default() }
    }

    #[test]
    fn each_failed_test_counts_and_so_does_a_suite_that_crashed() {
        let error = Some(String::new());
        let failed =
            job(&["test a ... FAILED <1s>", "test b ... ok <1s>", "test c ... FAILED <1s>"]);
        assert_eq!(JobReport { error: error.clone(), ..failed }.failures(), ["a", "c"]);
        assert_eq!(JobReport { error, ..job(&["test a ... ok <1s>"]) }.failures(), ["suite"]);
        assert_eq!(job(&["test a ... ok <1s>"]).failures(), [""; 0]);
    }

    #[test]
    fn a_test_that_skipped_itself_is_listed_and_does_not_count_as_passed() {
        let mut suite = job(&["test m::a ... ok <1s>", "test m::b ... ok <1s>"]);
        suite.not_run.push("m::b: it needs root".to_owned());
        let report = Report(vec![suite]);

        assert_eq!(report.outcome(), Outcome::Skipped);
        let text = report.problems(7);
        assert!(text.contains("| m::b | it needs root |\n"), "{text}");
        assert!(text.ends_with("1 passed, 0 failed, 1 skipped (QUIPU_SEED=7)"), "{text}");
    }

    #[test]
    fn a_line_of_the_test_harness_gives_name_time_and_outcome() {
        let test = |line| TestReport::of_line(line).map(|it| (it.name, it.seconds, it.passed));
        let line = "test groups::members_share ... ok <1.500s>";
        assert_eq!(test(line), Some(("groups::members_share".to_owned(), 1.5, true)));
        let line = "test a - should panic ... FAILED <0.001s>";
        assert_eq!(test(line), Some(("a".to_owned(), 0.001, false)));
        assert_eq!(test("test long ... ignored, long: a minute"), None);
        assert_eq!(test("test result: ok. 3 passed; 0 failed"), None);
    }
}
