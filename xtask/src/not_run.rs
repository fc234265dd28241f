//! How a check reports that this machine cannot run it, so that it never counts as passed.
//!
//! It appends a line `WHAT: WHY` to the file that [`VARIABLE`] names. For a test in Rust, `WHAT` is
//! its name. A program in which nothing failed also exits with [`EXIT_CODE`].

use std::collections::BTreeSet;
use std::fmt;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;

use anyhow::{Context, Result};

use crate::run;

pub(crate) const VARIABLE: &str = "QUIPU_NOT_RUN";
pub(crate) const EXIT_CODE: u8 = 3;

/// The error of a task in which nothing failed, but something did not run.
#[derive(Debug)]
pub(crate) struct Incomplete;

impl fmt::Display for Incomplete {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("nothing failed, but this machine could not run everything")
    }
}

impl std::error::Error for Incomplete {}

/// The distinct lines of such a file, which exists only if something did not run.
pub(crate) fn read(path: &Path) -> Vec<String> {
    let text = fs::read_to_string(path).unwrap_or_default();
    BTreeSet::from_iter(text.lines()).into_iter().map(str::to_owned).collect()
}

pub(crate) fn append(path: &Path, line: &str) -> Result<()> {
    let file = File::options().create(true).append(true).open(path);
    let written = file.and_then(|mut file| file.write_all(format!("{line}\n").as_bytes()));
    written.with_context(|| format!("write {}", path.display()))
}

/// Passes a line on to the program that started this one, if it has asked for that.
pub(crate) fn pass_on(line: &str) -> Result<()> {
    std::env::var_os(VARIABLE).map_or(Ok(()), |path| append(Path::new(&path), line))
}

/// Prints the lines and passes them on. Fails with [`Incomplete`] if there are any.
pub(crate) fn report(lines: &[String]) -> Result<()> {
    for line in lines {
        run::say(&format!("NOT RUN  {line}"));
        pass_on(line)?;
    }
    if lines.is_empty() { Ok(()) } else { Err(Incomplete.into()) }
}
