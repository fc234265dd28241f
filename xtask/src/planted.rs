//! `cargo xtask planted`: verifies that the test suites detect planted bugs. A suite that misses
//! them would miss real bugs too.

use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use quipu_failpoint::VARIABLE;
use quipu_failpoint_names::{Finder, Nodes, PLANTS, Plant};

use crate::run::DEBUG_FEATURES;
use crate::{packages, run, suites};

/// Maximum number of chaos runs for detecting one bug.
const RUNS_MAX: u32 = 20;
/// Duration of load and faults in each run, in seconds.
const SECONDS: &str = "40";
/// The variable with the failpoints that the testkit and the chaos suite arm in their nodes.
const NODES: &str = "QUIPU_NODE_FAILPOINTS";

/// The result of the search for one planted bug.
struct Search {
    plant: &'static Plant,
    is_found: bool,
    runs: u32,
    took: Duration,
}

/// Plants each bug in turn, or only the named ones, and runs the suite until it detects the bug.
pub(crate) fn planted(args: &[String]) -> Result<()> {
    let plants = chosen(args)?;
    packages::install_for_chaos()?;
    // The build of `cargo xtask test`, which includes the chaos suite, so nothing is compiled twice.
    run::cargo(&[suites::BUILD, DEBUG_FEATURES].concat())?;
    let bin = run::target_dir().join("debug");
    let out = run::target_dir().join("planted");
    let mut searches = Vec::new();
    for plant in plants {
        let search = search(plant, &bin, &out)?;
        run::say(&line(&search));
        searches.push(search);
    }
    run::say("\n| plant | found by | runs | seconds |\n|---|---|---:|---:|");
    searches.iter().for_each(|search| run::say(&line(search)));
    let missed: Vec<&str> =
        searches.iter().filter(|it| !it.is_found).map(|it| it.plant.name).collect();
    ensure!(missed.is_empty(), "not found: {}", missed.join(", "));
    Ok(())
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

fn chosen(args: &[String]) -> Result<Vec<&'static Plant>> {
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    match args[..] {
        [] => Ok(PLANTS.iter().collect()),
        ["--only", part] => {
            let found: Vec<_> = PLANTS.iter().filter(|it| it.name.contains(part)).collect();
            ensure!(!found.is_empty(), "no planted bug has {part:?} in its name");
            Ok(found)
        }
        _ => bail!("usage: cargo xtask planted [--only NAME]"),
    }
}

fn line(Search { plant, is_found, runs, took }: &Search) -> String {
    let finder = match (is_found, plant.finder) {
        (false, _) => "none".to_owned(),
        (true, Finder::Chaos(faults)) => format!("chaos: {faults}"),
        (true, Finder::Test(target, part)) => format!("tests: {target} {part}"),
    };
    format!("| {} | {finder} | {runs} | {} |", plant.name, took.as_secs())
}

#[expect(clippy::disallowed_methods, reason = "the elapsed time is only reported to the user")]
fn search(plant: &'static Plant, bin: &Path, out: &Path) -> Result<Search> {
    run::say(&format!("{}: {}", plant.name, plant.does));
    let started = Instant::now();
    let (is_found, runs) = match plant.finder {
        Finder::Chaos(faults) => break_clusters(plant, faults, bin, out)?,
        Finder::Test(target, part) => (!test(plant, target, part)?.success(), 1),
    };
    Ok(Search { plant, is_found, runs, took: started.elapsed() })
}

/// Runs the chaos suite with successive seeds until a run is invalid.
fn break_clusters(plant: &Plant, faults: &str, bin: &Path, out: &Path) -> Result<(bool, u32)> {
    for seed in 1..=RUNS_MAX {
        if out.exists() {
            std::fs::remove_dir_all(out)?;
        }
        let status =
            run::command(bin.join("quipu-chaos").to_str().context("the path is not valid UTF-8")?)
                .args([
                    "--begin",
                    "usual",
                    "--time",
                    SECONDS,
                    "--faults",
                    faults,
                    "--seed",
                    &seed.to_string(),
                ])
                .arg("--out")
                .arg(out)
                .env("QUIPU_BIN", bin.join("quipu"))
                .envs(planted_in(plant))
                .stdout(Stdio::null())
                .status()
                .context("start quipu-chaos")?;
        match status.code() {
            Some(0) => {}
            Some(1) => return Ok((true, seed)),
            // The run is inconclusive: a cluster that fails to heal produces no verdict.
            _ => run::say(&format!("seed {seed}: {status}")),
        }
    }
    Ok((false, RUNS_MAX))
}

fn test(plant: &Plant, target: &str, part: &str) -> Result<ExitStatus> {
    let target: &[&str] = if target == "lib" { &["--lib"] } else { &["--test", target] };
    let build = [&["test", "--workspace", "--no-run"], DEBUG_FEATURES, target].concat();
    run::cargo(&build)?;
    let args =
        [&["test", "--workspace"], DEBUG_FEATURES, target, &["--", part, "--include-ignored"]]
            .concat();
    let mut command = run::cargo_command(&args);
    command.envs(planted_in(plant)).stdout(Stdio::null()).stderr(Stdio::null());
    command.status().context("start cargo")
}

/// The environment variables that plant a bug, both in nodes and in tests that run without nodes.
fn planted_in(plant: &Plant) -> Vec<(&'static str, String)> {
    let spec = format!("{}=return", plant.name);
    match plant.nodes {
        Nodes::Every => vec![(NODES, spec.clone()), (VARIABLE, spec)],
        Nodes::One => vec![(NODES, format!("1:{spec}"))],
    }
}
