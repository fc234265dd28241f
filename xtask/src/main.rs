//! Development tasks: `cargo xtask <verb>`.
//!
//! Only Rust has to be installed. The tasks install the system packages that the build needs
//! ([`packages`]).

mod bench;
mod book;
mod chaos;
mod clones;
mod console;
mod demo;
mod deploy;
mod failures;
mod fuzz;
mod gate;
mod kafka;
mod kubernetes;
mod links;
mod lints;
mod packages;
mod planted;
mod progress;
mod python;
mod reach;
mod release;
mod rocksdb;
mod run;
mod scenarios;
mod suites;
mod tidy;
mod times;
mod wording;

use std::process::ExitCode;

use anyhow::Result;

use crate::run::DEBUG_FEATURES;
use crate::suites::Choice;

const USAGE: &str = "\
Usage: cargo xtask <verb>

  demo    build, start three nodes, publish, kill the leader, verify, and undo a saga
          while a node is killed. --keep DIR: keep the nodes' data and logs in DIR
  test    run the quick tests, which every change must pass. --all: the long tests too;
          --changed: only tests that your change can affect; other arguments go to `cargo test`
  check   check formatting, lints and project rules; changes nothing. --quick: without the lints
          of test code, as the gate does
  gate    run .ci/run on a fresh clone of the last commit, unless that commit already passed
  ci      run check --quick and test together, as .ci/run does
  setup   install the build dependencies and compile RocksDB, so that plain cargo works
  fix     format the code and apply the fixes that the lints suggest
  docs    write the generated reference pages and build the book
  tidy    check only the project rules
  chaos   build, inject faults into a cluster under load, and check the history.
          --help builds the suite, then lists its options
  kafka   build, then run Kafka clients in Python, Node, Java and Go against real nodes; see --help
  console build, then test the console in Chromium and the HTTP API with schemathesis; see --help
  python  build, then test the Python package; arguments go to pytest
  scenarios
          build, then play the scenarios of examples/ on three secure nodes while nodes are
          killed; arguments go to pytest
  fuzz    run fuzz targets under libFuzzer: [--seconds N] [TARGET…]. Default: all, 120 s each
  bench   build and benchmark against other systems. micro: benchmarks inside a node.
          --help builds the benchmark, then lists its options
  planted enable each planted defect in turn and check that the suites detect it; --only NAME
  deploy  check charts, Compose files, units, images and packages
  kubernetes
          build, then run the chart on a real Kubernetes under load; see --help
  release build a tarball, a deb, the SDK's packages, checksums and a bill of materials; see --help
";

fn main() -> ExitCode {
    let mut args = std::env::args().skip(1);
    let verb = args.next().unwrap_or_default();
    let rest: Vec<String> = args.collect();
    match dispatch(&verb, &rest) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => {
            if !verb.is_empty() {
                let line = [&[verb], &rest[..]].concat().join(" ");
                run::say(&format!("Unknown command: cargo xtask {line}\n"));
            }
            run::say(USAGE);
            ExitCode::from(2)
        }
        Err(error) => {
            run::say(&format!("xtask {verb}: {error:#}"));
            ExitCode::FAILURE
        }
    }
}

fn dispatch(verb: &str, rest: &[String]) -> Result<bool> {
    let is_help = |word: &str| matches!(word, "--help" | "-h");
    let wants_help = verb == "help" || is_help(verb) || rest.iter().any(|word| is_help(word));
    match verb {
        "kafka" if wants_help => run::python_suite("tests/kafka/run.py", rest, run::QUICK_TIMEOUT)?,
        "console" if wants_help => console::check(rest)?,
        "kubernetes" if wants_help || rest == ["--down"] => kubernetes::check(rest)?,
        "deploy" if wants_help => {
            run::python_suite("deploy/tests/run.py", rest, run::QUICK_TIMEOUT)?
        }
        _ if wants_help && !["chaos", "bench", "release"].contains(&verb) => run::say(USAGE),
        "demo" => demo::demo(rest)?,
        "chaos" => chaos::chaos(rest)?,
        "kafka" => kafka::kafka(rest)?,
        "console" => console::console(rest)?,
        "python" => python::python(rest)?,
        "scenarios" => scenarios::scenarios(rest)?,
        "fuzz" => fuzz::fuzz(rest)?,
        "bench" => bench::bench(rest)?,
        "planted" => planted::planted(rest)?,
        "release" => release::release(rest)?,
        "deploy" => deploy::deploy(rest)?,
        "kubernetes" => kubernetes::kubernetes(rest)?,
        "test" => test(rest)?,
        "check" if rest == ["--quick"] => check(lints::Targets::WithoutTests)?,
        // The remaining verbs take no arguments.
        _ if !rest.is_empty() => return Ok(false),
        "check" => check(lints::Targets::All)?,
        "ci" => check_text().and_then(|()| suites::run_all(&Choice::Gate))?,
        "gate" => gate::gate()?,
        "setup" => packages::install()?,
        "fix" => fix()?,
        "tidy" => tidy::tidy()?,
        "docs" => docs()?,
        _ => return Ok(false),
    }
    Ok(true)
}

fn test(args: &[String]) -> Result<()> {
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    match args[..] {
        [] => suites::run_all(&Choice::Quick),
        ["--all"] => suites::run_all(&Choice::All),
        ["--changed"] => suites::run_all(&reach::changed()?),
        _ => {
            // Let cargo reject a mistyped flag now, and not after the build.
            let flags = args.split(|word| *word == "--").next().unwrap_or_default();
            run::output("cargo", &[&["test"], flags, &["--help"]].concat())?;
            packages::install()?;
            run::cargo(&[suites::BUILD, DEBUG_FEATURES].concat())?;
            run::cargo(
                &[&["test", "--workspace", "--no-fail-fast"], DEBUG_FEATURES, &args].concat(),
            )
        }
    }
}

fn check(targets: lints::Targets) -> Result<()> {
    check_text()?;
    packages::install()?;
    lints::check(targets)
}

/// The checks that compile nothing.
fn check_text() -> Result<()> {
    run::cargo(&["fmt", "--all", "--check"])?;
    tidy::tidy()
}

fn fix() -> Result<()> {
    packages::install()?;
    run::cargo(&["clippy", "--workspace", "--all-targets", "--fix", "--allow-dirty"])?;
    run::cargo(&["fmt", "--all"])
}

fn docs() -> Result<()> {
    packages::install()?;
    for (page, args) in tidy::GENERATED {
        let program: &[&str] = &["run", "--quiet", "--package", "quipu", "--bin", "quipu"];
        let mut line = [program, DEBUG_FEATURES, &["--"]].concat();
        line.extend(args.iter().copied());
        std::fs::write(run::root().join(page), run::cargo_output(&line)?)?;
        run::say(&format!("wrote {page}"));
    }
    book::build()
}
