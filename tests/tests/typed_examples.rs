//! Checks the text of the Rust examples. The long tests in `examples/rust/tests` run them.

use std::fs;

use anyhow::{Context, Result};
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
