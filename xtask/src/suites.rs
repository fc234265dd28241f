//! The test binaries, and the tests in them.
//!
//! A test that belongs only to the long set is marked `#[ignore = "long: …"]`.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::{debug, packages, run};

/// The suite with most tests on real processes.
pub(crate) const PROCESSES: &str = "tests: processes";

/// The end of the name of each test that mounts a disk image. `quipu_testkit::Image` enforces it.
const NEEDS_ROOT: &str = "_needs_root";

/// The reason with which the entry point of a test's child process is ignored.
const ENTRY_POINT: &str = "other tests start it as a process of its own";

/// Cargo reports the paths of the test binaries only in this format.
const AS_JSON: &[&str] = &["--message-format", "json-render-diagnostics"];

/// Which tests of a binary to run.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Tests {
    Quick,
    Long,
    All,
}

/// One test binary, and the tests of it that are to run.
#[derive(Clone, Debug)]
pub(crate) struct Suite {
    /// The package's folder in the checkout.
    pub(crate) package: String,
    pub(crate) name: String,
    pub(crate) program: PathBuf,
    pub(crate) tests: Vec<String>,
    /// How many tests run concurrently. By default, one for each processor.
    pub(crate) threads: Option<usize>,
}

/// Compiles the programs and these targets, and returns the test binaries among them.
pub(crate) fn build(targets: &[&str], tests: Tests) -> Result<Vec<Suite>> {
    compile(&debug::build_arguments(targets), tests)
}

/// Compiles the unit tests of every library, including those that have `test = false` in their
/// manifests, which only `cargo test` compiles.
pub(crate) fn build_libraries(tests: Tests) -> Result<Vec<Suite>> {
    compile(&debug::arguments("test", &["--no-run", "--lib"]), tests)
}

fn compile(args: &[&str], tests: Tests) -> Result<Vec<Suite>> {
    let messages = String::from_utf8(run::cargo_output(&[args, AS_JSON].concat())?)?;
    let mut suites = Vec::new();
    for message in messages.lines() {
        suites.extend(Suite::of_message(&serde_json::from_str(message)?));
    }
    ensure!(!suites.is_empty(), "cargo reported no test binary");

    suites.sort_by(|a, b| a.name.cmp(&b.name));
    for suite in &mut suites {
        suite.tests = suite.list(tests)?;
    }
    Ok(suites)
}

/// Why this machine cannot run a test, if that is known before it starts.
pub(crate) fn obstacle(test: &str) -> Option<&'static str> {
    let is_unable = test.ends_with(NEEDS_ROOT) && !packages::can_mount();
    is_unable
        .then_some("it mounts a disk image, which needs root, and `--privileged` in a container")
}

impl Suite {
    /// Extracts a suite from a cargo message, if the message describes a test binary.
    fn of_message(message: &Value) -> Option<Self> {
        let is_test = message["profile"]["test"].as_bool().unwrap_or(false);
        let program = message["executable"].as_str().filter(|_| is_test)?;
        let home = Path::new(message["manifest_path"].as_str()?).parent()?;
        let package = home.strip_prefix(run::root()).unwrap_or(home).display().to_string();

        let target = message["target"]["name"].as_str()?;
        let name = match message["target"]["kind"][0].as_str()? {
            "test" => format!("{package}: {target}"),
            kind => format!("{package}: {kind} {target}"),
        };
        Some(Self { package, name, program: program.into(), tests: Vec::new(), threads: None })
    }

    /// The binary, in the directory of its package, as cargo starts it.
    fn harness(&self) -> Command {
        let home = run::root().join(&self.package);
        let mut command = run::command(&self.program.to_string_lossy());
        command.current_dir(&home).env("CARGO_MANIFEST_DIR", &home);
        command
    }

    fn list(&self, tests: Tests) -> Result<Vec<String>> {
        let listed = |flags: &[&str]| -> Result<Vec<String>> {
            let output = self.harness().arg("--list").args(flags).output();
            let output = output.with_context(|| format!("start {}", self.program.display()))?;
            ensure!(output.status.success(), "{} cannot list its tests", self.name);
            let text = String::from_utf8(output.stdout)?;
            Ok(text.lines().filter_map(|it| it.strip_suffix(": test")).map(String::from).collect())
        };

        match tests {
            Tests::All => listed(&[]),
            Tests::Long => self.without_entry_points(listed(&["--ignored"])?),
            Tests::Quick => {
                let long = listed(&["--ignored"])?;
                Ok(listed(&[])?.into_iter().filter(|test| !long.contains(test)).collect())
            }
        }
    }

    /// Removes the ignored tests that check nothing, and exist only for other tests to start them.
    fn without_entry_points(&self, mut ignored: Vec<String>) -> Result<Vec<String>> {
        if ignored.is_empty() {
            return Ok(ignored);
        }
        // The harness runs none of them, and prints the reason for each.
        let output = self.harness().arg("--exact").args(&ignored).output()?;
        let reasons = String::from_utf8(output.stdout)?;
        ignored
            .retain(|test| !reasons.contains(&format!("test {test} ... ignored, {ENTRY_POINT}")));
        Ok(ignored)
    }

    /// The command that runs exactly these tests.
    pub(crate) fn command(&self, tests: &[&str]) -> Command {
        assert!(!tests.is_empty(), "without a name, the harness would run every test");
        let mut command = self.harness();
        // This unstable option is the only way to get the duration of each test. The variable
        // enables it in the test harness.
        command.args(["-Zunstable-options", "--report-time"]).env("RUSTC_BOOTSTRAP", "1");
        // A test that starts cargo must not leave a cache which says that the compiler is a nightly.
        command.env("CARGO_CACHE_RUSTC_INFO", "0");
        command.args(["--include-ignored", "--exact"]).args(tests);

        let is_chosen = std::env::var_os("RUST_TEST_THREADS").is_some();
        if let Some(threads) = self.threads.filter(|_| !is_chosen) {
            command.arg(format!("--test-threads={threads}"));
        }
        command
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
        let suite = Suite::of_message(&message(true)).expect("the message describes a test binary");
        assert_eq!(suite.package, "crates/base/types");
        assert_eq!(suite.name, "crates/base/types: record");
        assert!(Suite::of_message(&message(false)).is_none());
    }
}
