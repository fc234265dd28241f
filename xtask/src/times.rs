//! Timings of suites and tests, which determine what belongs in the quick set.

use std::fmt::Write as _;
use std::path::PathBuf;
use std::time::Instant;

use anyhow::Result;
use serde_json::json;

use crate::run;

/// Written into the target directory after each run.
const FILE: &str = "test-times.json";
/// How many of the slowest tests are listed.
const SLOWEST: usize = 10;
/// The variable that names the file to which `quipu_testkit::until` appends a table row for each
/// wait that used more than half of its deadline.
pub(crate) const SLOW_WAITS: &str = "QUIPU_SLOW_WAITS";

/// The value of [`SLOW_WAITS`]. The path is absolute, because each suite has its own working
/// directory.
pub(crate) fn slow_waits_file() -> PathBuf {
    run::root().join(run::target_dir()).join("slow-waits.txt")
}

/// The duration and outcome of one test.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct TestFigures {
    name: String,
    seconds: f64,
    pub(crate) passed: bool,
}

impl TestFigures {
    /// Parses a line of the test harness: `test module::name ... ok <1.234s>`.
    pub(crate) fn of_line(line: &str) -> Option<Self> {
        let (name, rest) = line.strip_prefix("test ")?.split_once(" ... ")?;
        let (outcome, seconds) = rest.strip_suffix("s>")?.rsplit_once(" <")?;
        let passed = outcome.ends_with("ok");
        Some(Self { name: name.to_owned(), seconds: seconds.parse().ok()?, passed })
    }
}

/// The duration and outcome of one test binary, or of another kind of check.
#[derive(Clone, Debug)]
pub(crate) struct SuiteFigures {
    pub(crate) name: String,
    pub(crate) seconds: f64,
    pub(crate) passed: bool,
    pub(crate) tests: Vec<TestFigures>,
    /// The start of each error, as indented lines. Empty if the suite passed.
    pub(crate) errors: String,
}

impl SuiteFigures {
    /// The number of failed tests. A suite that failed without naming a test counts as one.
    fn failures(&self) -> usize {
        self.tests.iter().filter(|test| !test.passed).count().max(usize::from(!self.passed))
    }
}

/// The timings of one run of the tests.
pub(crate) struct Figures {
    began: Instant,
    building: f64,
    pub(crate) suites: Vec<SuiteFigures>,
    /// A paragraph about the tests that this machine cannot run, if there are any.
    pub(crate) not_run: String,
}

impl Figures {
    #[expect(clippy::disallowed_methods, reason = "the elapsed time is only reported to the user")]
    pub(crate) fn start() -> Self {
        // The file exists only if an earlier run had slow waits.
        let _ = std::fs::remove_file(slow_waits_file());
        Self { began: Instant::now(), building: 0.0, suites: Vec::new(), not_run: String::new() }
    }

    /// Records that compilation has finished.
    pub(crate) fn built(&mut self) {
        self.building = self.began.elapsed().as_secs_f64();
    }

    /// Prints the tables and writes the timings file.
    pub(crate) fn report(&mut self) -> Result<()> {
        let total = self.began.elapsed().as_secs_f64();
        self.suites.sort_by(|a, b| b.seconds.total_cmp(&a.seconds));
        run::say(&format!("\n{}", self.table(total)));
        let file = run::target_dir().join(FILE);
        std::fs::write(&file, serde_json::to_string_pretty(&self.document(total))?)?;
        run::say(&format!("all times: {}", file.display()));
        let passed = self.suites.iter().flat_map(|it| &it.tests).filter(|it| it.passed).count();
        let failed: usize = self.suites.iter().map(SuiteFigures::failures).sum();
        // The errors come last, because a CI system may keep only the end of the output.
        for suite in self.suites.iter().filter(|it| !it.passed) {
            run::say(&format!("\nFAIL  {}\n{}", suite.name, suite.errors));
        }
        run::say(&format!("{passed} passed, {failed} failed"));
        Ok(())
    }

    /// Formats the suites that took at least ten seconds, the slowest tests, and the slow waits.
    fn table(&self, total: f64) -> String {
        let mut text = format!(
            "{total:.0} s in all, {:.0} s until all was compiled\n\n| seconds | suite | tests |\n|---:|---|---:|\n",
            self.building
        );
        for suite in self.suites.iter().filter(|suite| suite.seconds >= 10.0) {
            let _ =
                writeln!(text, "| {:.0} | {} | {} |", suite.seconds, suite.name, suite.tests.len());
        }
        text.push_str("\n| seconds | slowest tests |\n|---:|---|\n");
        let mut tests: Vec<(&str, &TestFigures)> = self
            .suites
            .iter()
            .flat_map(|suite| suite.tests.iter().map(|test| (suite.name.as_str(), test)))
            .collect();
        tests.sort_by(|a, b| b.1.seconds.total_cmp(&a.1.seconds));
        for (suite, test) in tests.iter().take(SLOWEST) {
            let _ = writeln!(text, "| {:.0} | {suite}: {} |", test.seconds, test.name);
        }
        if let Ok(rows) = std::fs::read_to_string(slow_waits_file()) {
            text.push_str("\n| over half of the deadline | test | waited for |\n|---:|---|---|\n");
            text.push_str(&rows);
        }
        text + &self.not_run
    }

    fn document(&self, total: f64) -> serde_json::Value {
        let suites = self.suites.iter().map(|suite| {
            let tests = suite.tests.iter().map(
                |test| json!({ "name": test.name, "seconds": test.seconds, "passed": test.passed }),
            );
            json!({
                "name": suite.name,
                "seconds": suite.seconds,
                "passed": suite.passed,
                "tests": tests.collect::<Vec<_>>(),
            })
        });
        json!({
            "seconds": total,
            "compiling": self.building,
            "suites": suites.collect::<Vec<_>>(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_failed_test_counts_and_so_does_a_suite_that_crashed() {
        let failures = |passed, tests: &[bool]| {
            let test = |&passed| TestFigures { name: String::new(), seconds: 0.0, passed };
            let (name, errors) = Default::default();
            let tests = tests.iter().map(test).collect();
            SuiteFigures { name, seconds: 0.0, passed, tests, errors }.failures()
        };
        assert_eq!(failures(true, &[true]), 0);
        assert_eq!(failures(false, &[false, true, false]), 2);
        assert_eq!(failures(false, &[true]), 1);
    }

    #[test]
    fn a_line_of_the_test_harness_gives_name_time_and_outcome() {
        let test = |line| TestFigures::of_line(line).map(|it| (it.name, it.seconds, it.passed));
        let line = "test groups::members_share ... ok <1.500s>";
        assert_eq!(test(line), Some(("groups::members_share".to_owned(), 1.5, true)));
        let line = "test a ... FAILED <0.001s>";
        assert_eq!(test(line), Some(("a".to_owned(), 0.001, false)));
        assert_eq!(test("test long ... ignored, long: a minute"), None);
        assert_eq!(test("test result: ok. 3 passed; 0 failed"), None);
    }
}
