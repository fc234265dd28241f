//! Development tasks: `cargo xtask <verb>`.
//!
//! Only Rust has to be installed. The tasks install the system packages that the build needs
//! ([`packages`]).

mod bench;
mod book;
mod clones;
mod debug;
mod failures;
mod fuzz;
mod gate;
mod inputs;
mod jobs;
mod links;
mod lints;
mod long;
mod not_run;
mod packages;
mod parts;
mod planted;
mod progress;
mod python;
mod quick;
mod release;
mod report;
mod results;
mod rocksdb;
mod run;
mod soak;
mod status;
mod suites;
mod tidy;
mod watch;
mod workspace;

use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, Result, ensure};

use crate::not_run::Incomplete;

const USAGE: &str = "\
Usage: cargo xtask <verb>

  demo    build, start three nodes, publish, kill the leader, verify, and undo a saga
          while a node is killed. --keep DIR: keep the nodes' data and logs in DIR
  test    run the quick set, which every change must pass
            --changed             only tests that your change can affect
            --long [--minutes N]  parts of the long set on the last commit, as many as fit into
                                  N minutes (default: 40): failed ones first, then the oldest
            --long PART…          these parts
            --all                 the gate, and every part that has not passed on its inputs;
                                  continues where it was interrupted
            other arguments go to `cargo test`: cargo xtask test --test processes groups::
  status  list the parts of the long set, and when each last passed; --json for scripts
  check   check formatting, lints and project rules; changes nothing. --quick: without the lints
          of test code, as the gate does
  gate    run .ci/run on a fresh clone of the last commit, unless that commit already passed
  setup   install the build dependencies and compile RocksDB, so that plain cargo works.
          --release: also for `cargo build --release`
  fix     format the code and apply the fixes that the lints suggest
  docs    write the generated reference pages and build the book
  tidy    check only the project rules
  chaos   build, inject faults into a cluster under load, and check the history.
          --help builds the suite, then lists its options
  soak    run an hour of chaos on a release build, and check that the use of resources levels off.
          --time SECONDS: a shorter trial
  kafka   build, then run Kafka clients in Python, Node, Java and Go against real nodes; see --help
  console build, then test the console in Chromium and the HTTP API with schemathesis; see --help
  python  build, then test the Python package; --quick for a subset; other arguments go to pytest
  scenarios
          build, then play the scenarios of examples/ on three secure nodes while nodes are
          killed; arguments go to pytest
  archive build, then test the archive with Kafka clients and an S3 server that fails; see --help
  fuzz    run fuzz targets under libFuzzer: [--seconds N] [TARGET…]. Default: all, 120 s each
  bench   compare a release build with Kafka, NATS and RabbitMQ. --help lists its options
  counts  count the instructions, system calls and bytes of a release build; see --help
  planted enable each planted defect in turn and check that the suites detect it; --only NAME
  deploy  check charts, Compose files, units, images and packages; see --help
  alerts  check the alerts and dashboards, also on three nodes; see --help
  kubernetes
          build, then run the chart on a real Kubernetes under load; see --help
  release build a tarball, a deb, the SDK's packages, checksums and a bill of materials; see --help

QUIPU_SEED=N repeats the random inputs of an earlier run. A suite exits with 3 if nothing failed but
this machine could not run everything. The quick set lists what it skipped, and exits with 0.
";

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let Some((verb, rest)) = words.split_first() else {
        run::say(USAGE);
        return ExitCode::from(2);
    };

    match dispatch(verb, rest) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => {
            run::say(&format!("Unknown command: cargo xtask {}\n\n{USAGE}", words.join(" ")));
            ExitCode::from(2)
        }
        Err(error) => {
            run::say(&format!("xtask {verb}: {error:#}"));
            if error.is::<Incomplete>() { not_run::EXIT_CODE.into() } else { ExitCode::FAILURE }
        }
    }
}

/// Returns whether the command exists.
fn dispatch(verb: &str, rest: &[&str]) -> Result<bool> {
    if let Some(suite) = python::of_verb(verb) {
        suite.run(rest)?;
        return Ok(true);
    }

    let is_help = |word: &str| matches!(word, "--help" | "-h");
    let wants_help = verb == "help" || is_help(verb) || rest.iter().any(|word| is_help(word));
    match (verb, rest) {
        ("chaos", _) => chaos(rest)?,
        ("bench", _) => bench::bench(rest)?,
        ("counts", _) => bench::counts(rest)?,
        ("release", _) => release::release(rest)?,
        _ if wants_help => run::say(USAGE),
        ("demo", _) => demo(rest)?,
        ("soak", _) => soak::soak(rest)?,
        ("fuzz", _) => fuzz::fuzz(rest)?,
        ("planted", _) => planted::planted(rest)?,
        ("test", []) => quick::test(&quick::Choice::All)?,
        ("test", ["--changed"]) => quick::test(&quick::Choice::changed()?)?,
        ("test", ["--long" | "--all", ..]) => long::test(rest)?,
        ("test", _) => quick::cargo_test(rest)?,
        ("status", []) => status::print_table()?,
        ("status", ["--json"]) => status::print_json()?,
        ("check", []) => check(lints::Targets::All)?,
        ("check", ["--quick"]) => check(lints::Targets::WithoutTests)?,
        ("gate", []) => gate::gate()?,
        ("setup", []) => packages::install()?,
        ("setup", ["--release"]) => packages::install_for_release()?,
        ("fix", []) => fix()?,
        ("tidy", []) => tidy::tidy()?,
        ("docs", []) => docs()?,
        // The long set starts this program with these two.
        (long::IN_CLONE, [results, args @ ..]) => long::test_here(Path::new(results), args)?,
        ("verify-crates", []) => release::verify_crates()?,
        _ => return Ok(false),
    }
    Ok(true)
}

fn demo(args: &[&str]) -> Result<()> {
    ensure!(matches!(args, [] | ["--keep", _]), "usage: cargo xtask demo [--keep DIR]");
    packages::install()?;
    run::say("building the demonstration (takes minutes the first time)");
    progress::cargo(&debug::build_arguments(&["--bin=quipu-demo"]))?;

    let status = debug::command("quipu-demo").args(args).status().context("start quipu-demo")?;
    ensure!(status.success(), "the demonstration failed: {status}");
    run::say(&format!(
        "\nTo try the commands in the README with this build, which is not optimised:\n  \
         export PATH=\"{}:$PATH\"",
        run::in_target_dir("debug").display()
    ));
    Ok(())
}

fn chaos(args: &[&str]) -> Result<()> {
    debug::build_chaos()?;
    let status = debug::command("quipu-chaos").args(args).status().context("start quipu-chaos")?;
    ensure!(status.success(), "the chaos run found a violation or was inconclusive: {status}");
    Ok(())
}

fn check(targets: lints::Targets) -> Result<()> {
    run::cargo(&["fmt", "--all", "--check"])?;
    tidy::tidy()?;
    packages::install()?;
    lints::check(targets)
}

fn fix() -> Result<()> {
    packages::install()?;
    run::cargo(&debug::arguments("clippy", &["--all-targets", "--fix", "--allow-dirty"]))?;
    run::cargo(&["fmt", "--all"])
}

fn docs() -> Result<()> {
    debug::build(&[])?;
    let quipu = debug::program("quipu");
    for (page, args) in tidy::GENERATED {
        let text = run::output(&quipu.to_string_lossy(), args)?;
        std::fs::write(run::root().join(page), text + "\n")?;
        run::say(&format!("wrote {page}"));
    }
    book::build()
}
