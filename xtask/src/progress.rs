//! Shows a single progress line for a long build, instead of one line for each of hundreds of
//! packages.

use std::io::{BufRead, BufReader, IsTerminal as _, Read as _, Write as _};
use std::process::Stdio;

use anyhow::{Context, Result, ensure};

use crate::run;

/// The status words that cargo prints during a normal build.
const ROUTINE: &[&str] = &[
    "Compiling",
    "Downloading",
    "Downloaded",
    "Updating",
    "Locking",
    "Adding",
    "Finished",
    "Fresh",
];

/// Runs cargo with these arguments and prints its progress, as well as all non-routine output such
/// as warnings and errors.
///
/// # Errors
///
/// When the build fails.
pub(crate) fn cargo(args: &[&str]) -> Result<()> {
    run::building(args, || run_cargo(args))
}

fn run_cargo(args: &[&str]) -> Result<()> {
    let mut command = run::cargo_command(args);
    command.stderr(Stdio::piped());
    command.env("CARGO_TERM_PROGRESS_WHEN", "always").env("CARGO_TERM_PROGRESS_WIDTH", "100");
    let mut cargo = command.spawn().context("start cargo")?;
    show(BufReader::new(cargo.stderr.take().context("open the standard error of cargo")?))?;
    let status = cargo.wait()?;
    ensure!(status.success(), "cargo {} failed: {status}", args.join(" "));
    Ok(())
}

fn show(mut output: impl BufRead) -> Result<()> {
    let is_terminal = std::io::stderr().is_terminal();
    let mut tenths = 0;
    let mut piece = Vec::new();
    loop {
        piece.clear();
        // Cargo ends its progress line with a carriage return.
        if output.by_ref().take(64 << 10).read_until(b'\r', &mut piece)? == 0 {
            break;
        }
        for line in String::from_utf8_lossy(&piece).split(['\r', '\n']) {
            match (progress(line), is_terminal) {
                (Some((done, all)), true) => {
                    let mut terminal = std::io::stderr().lock();
                    write!(terminal, "\r\x1b[2Kbuilding: {done} of {all} packages")?;
                    terminal.flush()?;
                }
                (Some((done, all)), false) if done * 10 / all.max(1) > tenths => {
                    tenths = done * 10 / all.max(1);
                    run::say(&format!("building: {done} of {all} packages"));
                }
                (Some(_), false) => {}
                (None, _) if is_routine(line) => {}
                (None, _) => run::say(line),
            }
        }
    }
    if is_terminal {
        run::say("");
    }
    Ok(())
}

/// Parses `Building [===>   ] 12/390: serde, …` into the completed count and the total.
fn progress(line: &str) -> Option<(u64, u64)> {
    let (_, rest) = line.split_once("Building [")?.1.split_once("] ")?;
    let (done, rest) = rest.split_once('/')?;
    let all = rest.split(|c: char| !c.is_ascii_digit()).next()?;
    Some((done.trim().parse().ok()?, all.parse().ok()?))
}

fn is_routine(line: &str) -> bool {
    // The word may be preceded by colour codes and other terminal control sequences.
    let word = line.split_whitespace().next().unwrap_or_default();
    word.is_empty() || ROUTINE.iter().any(|it| word.contains(it)) || word.starts_with('\u{1b}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_read_from_cargo_and_errors_are_no_routine() {
        let line = "    Building [=====>       ] 120/391: quipu-types, tonic(build)";
        assert_eq!(progress(line), Some((120, 391)));
        assert_eq!(progress("error: could not compile `quipu-kv`"), None);
        assert!(is_routine("   Compiling serde v1.0.228"));
        assert!(!is_routine("error: could not compile `quipu-kv`"));
        assert!(!is_routine("warning: unused variable"));
    }
}
