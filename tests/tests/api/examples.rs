//! Checks the text and the dependencies of the Rust examples. The long tests in `examples/rust/tests`
//! run them.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use quipu_testkit::{document, package_dir};

/// Maximum length of an example's file. `cargo xtask check` ensures that it is formatted.
const LINES_MAX: usize = 20;

#[test]
fn no_file_of_an_example_has_more_than_twenty_lines() -> Result<()> {
    for dir in ["examples", "src"] {
        for entry in fs::read_dir(package_dir().join("../examples/rust").join(dir))? {
            let path = entry?.path();
            let lines = fs::read_to_string(&path)?.lines().count();
            assert!(lines <= LINES_MAX, "{}: {lines} lines, at most {LINES_MAX}", path.display());
        }
    }
    Ok(())
}

#[test]
fn the_tutorial_shows_exactly_the_code_of_its_example() -> Result<()> {
    let tutorial = fs::read_to_string(package_dir().join("../docs/tutorial.md"))?;
    let example = fs::read_to_string(package_dir().join("../examples/rust/tutorial.rs"))?;
    let (_comment, code) = example.split_once("\n\n").context("the example is empty")?;
    let is_shown = document::blocks(&tutorial).iter().any(|block| block.text.trim() == code.trim());
    assert!(is_shown, "docs/tutorial.md differs from examples/rust/tutorial.rs");
    Ok(())
}

/// The names of the packages that a service compiles if it depends on this one.
fn packages_of(package: &str) -> Result<BTreeSet<String>> {
    let mut tree = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    tree.args(["tree", "--locked", "--edges=normal,build", "--prefix=none", "--package", package]);
    let output = tree.current_dir(package_dir()).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let lines = String::from_utf8(output.stdout)?;
    Ok(lines.lines().filter_map(|line| Some(line.split_once(' ')?.0.to_owned())).collect())
}

#[test]
fn typed_events_add_only_their_macros_and_the_json_check_to_a_worker() -> Result<()> {
    let (events, worker) = (packages_of("quipu-events")?, packages_of("quipu-worker")?);
    let expected = ["quipu-events", "quipu-json", "quipu-macros"];
    assert_eq!(Vec::from_iter(events.difference(&worker)), expected);
    Ok(())
}
