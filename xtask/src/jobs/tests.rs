use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use tempfile::TempDir;

use super::*;
use crate::report::Outcome;

/// A directory for logs, and for a script that stands in for a test binary.
struct Bench(TempDir);

impl Bench {
    fn new() -> Self {
        Self(TempDir::new().unwrap())
    }

    fn run(&self) -> Run {
        Run::new(self.0.path().into(), 7, Limit::Silence(Duration::from_secs(60)))
    }

    /// A suite with the tests `a` and `b`.
    fn suite(&self, script: &str) -> Job {
        let program = self.0.path().join("harness");
        // A file that this process has open for writing cannot be executed, and a concurrent fork
        // could keep it open.
        let write = Command::new("sh")
            .args(["-c", r##"printf '#!/bin/sh\n%s' "$0" > "$1""##, script])
            .arg(&program)
            .status();
        assert!(write.unwrap().success());
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();

        Job::Tests(Suite {
            package: "xtask".to_owned(),
            name: "suite".to_owned(),
            program,
            tests: vec!["a".to_owned(), "b".to_owned()],
            threads: None,
        })
    }

    fn interrupt_after(&self, log: &str) {
        fs::write(self.0.path().join("suite.log"), log).unwrap();
    }
}

/// Passes each test that it is given.
const PASSES: &str =
    r#"shift 4; for test; do echo "test $test ... ok <1s>"; done; echo "test result: ok. ""#;

fn names(report: &JobReport) -> Vec<&str> {
    report.tests.iter().map(|test| test.name.as_str()).collect()
}

#[test]
fn every_way_for_a_program_to_end_has_its_outcome() {
    let reports = "import os; open(os.environ['QUIPU_NOT_RUN'], 'a').write('x: y')";
    let reports_and_fails = format!("{reports}; exit(1)").leak();
    let cases = [
        ("pass", Outcome::Passed),
        ("import os; assert os.environ['QUIPU_SEED'] == '7'", Outcome::Passed),
        ("exit(1)", Outcome::Failed),
        ("import os; os.abort()", Outcome::Failed),
        ("exit(3)", Outcome::Skipped),
        (reports, Outcome::Skipped),
        (reports_and_fails, Outcome::Failed),
    ];
    for (script, outcome) in cases {
        let bench = Bench::new();
        let job = Job::Python(vec!["-c", script]);
        assert_eq!(job.run(&bench.run()).outcome(), outcome, "{script}");
    }
}

#[test]
fn a_suite_that_does_not_start_has_failed() {
    let bench = Bench::new();
    let job = bench.suite("");
    fs::remove_file(bench.0.path().join("harness")).unwrap();
    assert_eq!(job.run(&bench.run()).outcome(), Outcome::Failed);
}

#[test]
fn a_suite_that_exits_early_without_an_error_has_failed() {
    let bench = Bench::new();
    let job = bench.suite("echo 'test a ... ok <1s>'; exit 0");
    assert_eq!(job.run(&bench.run()).outcome(), Outcome::Failed);
}

#[test]
fn a_job_whose_log_was_removed_has_failed() {
    let bench = Bench::new();
    let job = bench.suite(&format!("rm {}/suite.log; exit 1", bench.0.path().display()));
    assert_eq!(job.run(&bench.run()).outcome(), Outcome::Failed);
}

#[test]
fn a_failure_of_a_suite_in_python_is_named_even_after_an_interruption() {
    let cases: [(&str, &[&str]); 4] = [
        ("FAIL  a test\n", &["a test"]),
        ("test_shop.py::test_refund FAILED [ 10%]\n", &["test_refund"]),
        ("test_shop.py::test_refund ERROR [ 10%]\n", &["test_refund"]),
        ("test_shop.py::test_refund PASSED [ 10%]\n", &[]),
    ];
    for (log, failures) in cases {
        let bench = Bench::new();
        let job = Job::Python(vec!["-c", "pass"]);
        fs::write(job.file(&bench.run(), "log"), log).unwrap();
        assert_eq!(job.run(&bench.run()).failures(), failures, "{log}");
    }
}

#[test]
fn a_suite_that_hangs_is_stopped_and_its_unfinished_test_is_named() {
    let bench = Bench::new();
    let job = bench.suite(
        "echo 'test a has been running for over 60 seconds'; echo 'test a ... ok <61s>'; \
         echo 'test b has been running for over 60 seconds'; exec sleep 600",
    );
    let run = Run { limit: Limit::Silence(Duration::from_secs(3)), ..bench.run() };
    let error = job.run(&run).error.expect("the suite has failed");
    assert!(error.contains("printed nothing for 3s; unfinished: b\n"), "{error}");
}

#[test]
fn an_interrupted_suite_runs_only_its_remaining_tests_and_keeps_its_time() {
    let bench = Bench::new();
    bench.interrupt_after("test a ... ok <100s>\nxtask: seconds: 100.0\n");
    let report = bench.suite(PASSES).run(&bench.run());
    assert_eq!(report.outcome(), Outcome::Passed);
    assert_eq!(names(&report), ["a", "b"]);
    assert!(report.seconds >= 100.0);
}

#[test]
fn a_failure_before_an_interruption_is_not_forgotten() {
    let bench = Bench::new();
    bench.interrupt_after("test a ... FAILED <1s>\nxtask: seconds: 1.0\n");
    assert_eq!(bench.suite(PASSES).run(&bench.run()).outcome(), Outcome::Failed);
}

#[test]
fn a_finished_job_is_not_started_again() {
    let bench = Bench::new();
    assert_eq!(bench.suite("exit 1").run(&bench.run()).outcome(), Outcome::Failed);
    assert_eq!(bench.suite(PASSES).run(&bench.run()).outcome(), Outcome::Failed);
}
