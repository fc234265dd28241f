//! `cargo xtask planted`: verifies that the test suites detect planted defects. A suite that misses
//! them would miss real ones too.
//!
//! A defect is detected if a check fails with it, and the same check passes without it.

use std::fs::File;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use quipu_failpoint_names::{Finder, Nodes, PLANTS, Plant};
use serde_json::Value;

use crate::jobs::{Job, Run};
use crate::report::Outcome;
use crate::suites::{self, Suite, Tests};
use crate::watch::Limit;
use crate::{debug, not_run, run};

/// Maximum number of chaos runs for detecting one defect, which needs a fault at the right moment.
const RUNS_MAX: u64 = 20;
/// The same for a run with transactions, which has two minutes of load. With a further minute for
/// each, these runs and the one without the defect fit into a part of the long set.
const TRANSACTION_RUNS_MAX: u64 = 12;
/// A test that prints nothing for this long is taken to hang.
const SILENCE_MAX: Duration = Duration::from_secs(30 * 60);
/// The variable with the failpoints of a test's own process.
const OWN: &str = "QUIPU_FAILPOINTS";
/// The variable with the failpoints that the testkit and the chaos suite arm in their nodes.
const NODES: &str = "QUIPU_NODE_FAILPOINTS";

/// Something that can run with a defect and without it. Its seed is fixed, because the simulator
/// reaches some defects with only a few seeds.
enum Check {
    /// A suite with a single test.
    Test(Suite),
    Chaos {
        args: Vec<&'static str>,
        seed: u64,
        allows_exits: bool,
    },
}

/// What one run of a [`Check`] showed.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Verdict {
    Sound,
    Violated,
    /// Neither, such as a chaos run whose cluster did not heal.
    Unclear,
    /// This machine cannot run the check, for this reason.
    NotRun(String),
}

/// The result of the search for one defect.
#[derive(Debug, PartialEq, Eq)]
enum Search {
    /// By the check at this index.
    Found(usize),
    Missed,
    /// The check at this index does not pass without the defect either.
    Broken(usize),
    NotRun(String),
}

/// Plants each defect in turn, or only the named ones, and runs its checks until one detects it.
pub(crate) fn planted(args: &[&str]) -> Result<()> {
    let plants = chosen(args)?;
    debug::build_chaos()?;

    let mut rows = vec!["\n| defect | result | seconds |\n|---|---|---:|".to_owned()];
    let mut unproven = Vec::new();
    let mut skipped = Vec::new();
    for plant in plants {
        run::say(&format!("{}: {}", plant.name, plant.does));
        let suites = suites_for(plant.finder)?;
        let began = run::now();
        let checks = checks(plant.finder, &suites);
        let search =
            search(checks.len(), |index, is_planted| checks[index].run(plant, is_planted))?;

        let result = match &search {
            Search::Found(index) => format!("found by {}", checks[*index].name()),
            Search::Missed => format!("MISSED in {} runs", checks.len()),
            Search::Broken(index) => format!("{} FAILS without it too", checks[*index].name()),
            Search::NotRun(why) => format!("NOT run: {why}"),
        };
        rows.push(format!("| {} | {result} | {} |", plant.name, began.elapsed().as_secs()));
        match search {
            Search::Found(_) => {}
            Search::Missed | Search::Broken(_) => unproven.push(plant.name),
            Search::NotRun(why) => skipped.push(format!("{}: {why}", plant.name)),
        }
    }

    run::say(&rows.join("\n"));
    let completeness = not_run::report(&skipped);
    ensure!(unproven.is_empty(), "not detected: {}", unproven.join(", "));
    completeness
}

/// Runs the checks in turn with the defect. The first that fails runs again without it.
fn search(count: usize, mut run: impl FnMut(usize, bool) -> Result<Verdict>) -> Result<Search> {
    for index in 0..count {
        match run(index, true)? {
            Verdict::Sound | Verdict::Unclear => {}
            Verdict::NotRun(why) => return Ok(Search::NotRun(why)),
            Verdict::Violated => {
                return Ok(match run(index, false)? {
                    Verdict::Sound => Search::Found(index),
                    Verdict::Violated | Verdict::Unclear => Search::Broken(index),
                    Verdict::NotRun(why) => Search::NotRun(why),
                });
            }
        }
    }
    Ok(Search::Missed)
}

/// Compiles the suites that may have the finder's test. `--tests` omits the unit tests of some
/// libraries.
fn suites_for(finder: Finder) -> Result<Vec<Suite>> {
    if matches!(finder, Finder::Test("lib", _)) {
        return suites::build_libraries(Tests::All);
    }
    suites::build(&["--tests"], Tests::All)
}

fn checks(finder: Finder, suites: &[Suite]) -> Vec<Check> {
    let chaos_runs = |count: u64, args: &[&'static str]| {
        let with_seed = |seed| Check::Chaos { args: args.to_vec(), seed, allows_exits: true };
        (1..=count).map(with_seed).collect()
    };

    match finder {
        Finder::Reads => {
            let args = vec!["--begin=usual", "--loopback", "--time=8", "--faults=pause-one"];
            vec![Check::Chaos { args, seed: 1, allows_exits: false }]
        }
        Finder::Chaos(faults) => {
            chaos_runs(RUNS_MAX, &["--begin=usual", "--time=40", "--faults", faults])
        }
        Finder::Archive => {
            let args = vec![
                "--begin=archive",
                "--loopback",
                "--time=50",
                "--rate=250",
                "--faults=bucket-down",
            ];
            vec![Check::Chaos { args, seed: 1, allows_exits: true }]
        }
        Finder::Transactions => {
            let faults = "--faults=kill,isolate-leader,move-partition";
            let args = ["--begin=transactions", "--time=120", "--rate=250", faults];
            chaos_runs(TRANSACTION_RUNS_MAX, &args)
        }
        Finder::Test(target, filter) => {
            let mut checks = Vec::new();
            for suite in suites.iter().filter(|it| it.name.split(' ').nth(1) == Some(target)) {
                for test in suite.tests.iter().filter(|test| test.contains(filter)) {
                    checks.push(Check::Test(Suite { tests: vec![test.clone()], ..suite.clone() }));
                }
            }
            checks
        }
    }
}

impl Check {
    fn name(&self) -> String {
        match self {
            Self::Test(suite) => suite.tests[0].clone(),
            Self::Chaos { args, seed, .. } => format!("chaos {} --seed {seed}", args.join(" ")),
        }
    }

    fn run(&self, plant: &Plant, is_planted: bool) -> Result<Verdict> {
        let side = if is_planted { "with" } else { "without" };
        run::say(&format!("{side} the defect: {}", self.name()));
        let dir = run::empty_dir(&format!("planted/{}/{side}", plant.name))?;
        let environment = if is_planted { planted_in(plant) } else { Vec::new() };

        match self {
            Self::Test(suite) => {
                let run = Run { dir, seed: 0, limit: Limit::Silence(SILENCE_MAX), environment };
                let report = Job::Tests(suite.clone()).run(&run);
                Ok(match report.outcome() {
                    Outcome::Passed => Verdict::Sound,
                    Outcome::Failed => Verdict::Violated,
                    Outcome::Skipped => Verdict::NotRun(report.not_run.join("; ")),
                })
            }
            Self::Chaos { args, seed, allows_exits } => {
                let mut chaos = debug::command("quipu-chaos");
                chaos.args(args).args(["--seed", &seed.to_string()]);
                chaos.args(["--format", "json", "--out"]).arg(&dir);
                chaos.envs(environment).stderr(File::create(dir.join("stderr"))?);
                let output = chaos.output().context("start quipu-chaos")?;

                // A run that did not finish prints no result.
                let result = serde_json::from_slice(&output.stdout).unwrap_or_default();
                Ok(chaos_verdict(output.status.success(), &result, *allows_exits))
            }
        }
    }
}

/// Only an anomaly in the history is a detection. A run also fails if a node merely exits.
fn chaos_verdict(has_succeeded: bool, result: &Value, allows_exits: bool) -> Verdict {
    let has_exits = result["deaths"].as_array().is_none_or(|deaths| !deaths.is_empty());
    if result["report"]["verdict"] == "invalid" && (allows_exits || !has_exits) {
        return Verdict::Violated;
    }
    if let Some(why) = result["not_run"][0].as_str() {
        return Verdict::NotRun(why.to_owned());
    }
    if has_succeeded { Verdict::Sound } else { Verdict::Unclear }
}

/// The environment variables that plant a defect, both in nodes and in tests that run without nodes.
fn planted_in(plant: &Plant) -> Vec<(&'static str, String)> {
    let spec = format!("{}=return", plant.name);
    match plant.nodes {
        Nodes::Every => vec![(NODES, spec.clone()), (OWN, spec)],
        Nodes::One => vec![(NODES, format!("1:{spec}"))],
    }
}

fn chosen(args: &[&str]) -> Result<Vec<&'static Plant>> {
    match args {
        [] => Ok(PLANTS.iter().collect()),
        ["--only", part] => {
            let found: Vec<_> = PLANTS.iter().filter(|it| it.name.contains(part)).collect();
            ensure!(!found.is_empty(), "no planted defect has {part:?} in its name");
            Ok(found)
        }
        _ => bail!("usage: cargo xtask planted [--only NAME]"),
    }
}

/// Reports each plant whose test no longer exists, for example because it was renamed. A filter
/// must be the start of a test's name, optionally after the name of its file, or only the name of a
/// directory of tests followed by `::`.
pub(crate) fn check_finders(breaches: &mut Vec<String>) -> Result<()> {
    let grep = ["grep", "--no-index", "--exclude-standard", "-oE", "fn [a-z0-9_]+", "--", "*.rs"];
    let tests = run::output("git", &grep)?;
    for plant in PLANTS {
        let Finder::Test(_, filter) = plant.finder else { continue };
        let wanted = match filter.split_once("::") {
            Some((module, "")) => format!("/{module}/"),
            Some((file, test)) => format!("/{file}.rs:fn {test}"),
            None => format!(":fn {filter}"),
        };
        if !tests.contains(&wanted) {
            breaches.push(format!("{}: no test matches its finder {filter:?}", plant.name));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_defect_is_found_only_by_a_check_that_passes_without_it() {
        use Verdict::{Sound, Unclear, Violated};
        let not_run = || Verdict::NotRun("no root".to_owned());
        let cases = [
            (Violated, Sound, Search::Found(0)),
            (Violated, Violated, Search::Broken(0)),
            (Violated, Unclear, Search::Broken(0)),
            (Violated, not_run(), Search::NotRun("no root".to_owned())),
            (Sound, Sound, Search::Missed),
            (Unclear, Sound, Search::Missed),
            (not_run(), Sound, Search::NotRun("no root".to_owned())),
        ];
        for (with, without, expected) in cases {
            let run = |_, is_planted| Ok(if is_planted { with.clone() } else { without.clone() });
            assert_eq!(search(2, run).unwrap(), expected, "{with:?}, {without:?}");
        }
    }

    #[test]
    fn the_exit_of_a_node_is_no_detection() {
        let result = |verdict| json!({ "report": { "verdict": verdict }, "deaths": ["node 1"] });
        assert_eq!(chaos_verdict(false, &result("valid"), true), Verdict::Unclear);
        assert_eq!(chaos_verdict(false, &result("invalid"), true), Verdict::Violated);
        assert_eq!(chaos_verdict(false, &result("invalid"), false), Verdict::Unclear);
    }
}
