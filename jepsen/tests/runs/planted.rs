//! Bugs planted in the nodes that a chaos run must detect. Other tests detect the remaining bugs of
//! `cargo xtask planted`. These tests need the `quipu` binary with failpoints, which
//! `cargo xtask test` builds.

use anyhow::{Result, bail};
use quipu_failpoint_names::{Finder, PLANTS, Plant};
use serde_json::Value;

use super::start;

/// Bugs that ordinary reads and queries detect in the shortest run, with almost no faults needed.
const OBVIOUS: [&str; 2] = ["plant.end.beyond-high-watermark", "plant.fetch.one-late"];
/// The other bugs need a fault at the right moment, which not every run has.
const RUNS_MAX: u32 = 20;

#[test]
#[ignore = "long: it tests the suite, not the product"]
fn planted_defects_are_found() -> Result<()> {
    for plant in PLANTS {
        let Finder::Chaos(faults) = plant.finder else { continue };
        if OBVIOUS.contains(&plant.name) {
            let result = first_invalid_run(plant, faults, &["--loopback", "--time", "8"], 1)?;
            assert_eq!(
                result["deaths"],
                Value::Array(Vec::new()),
                "{}: the bug must be found through reads, not through a node exit",
                plant.name
            );
        } else {
            first_invalid_run(plant, faults, &["--time", "40"], RUNS_MAX)?;
        }
    }
    Ok(())
}

/// Runs the suite with successive seeds until a run is invalid, and returns that run's result.
fn first_invalid_run(plant: &Plant, faults: &str, args: &[&str], runs_max: u32) -> Result<Value> {
    for seed in 1..=runs_max {
        let seed = seed.to_string();
        let args = [args, &["--begin", "usual", "--faults", faults, "--seed", &seed]].concat();
        let (done, _out) = start(&args, Some(plant))?;
        if done.status.code() == Some(1) {
            let result: Value = serde_json::from_slice(&done.stdout)?;
            assert_eq!(result["report"]["verdict"], "invalid", "{}: {result}", plant.name);
            return Ok(result);
        }
    }
    bail!("{}: not found in {runs_max} runs", plant.name)
}
