//! `cargo xtask test --long` and `--all`: runs parts of the long set, and records their results.
//!
//! The parts run one at a time, in a clone of the last commit. A row therefore describes exactly one
//! commit, and files can be edited meanwhile. Builds in other checkouts wait, because the clone has
//! the target directory.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use crate::inputs::Key;
use crate::jobs::{Job, Run};
use crate::not_run::{self, Incomplete};
use crate::parts::{PARTS, Part, TIME_MAX};
use crate::report::{Outcome, Report};
use crate::results::{self, Results, Row};
use crate::status::Status;
use crate::watch::Limit;
use crate::{debug, gate, run};

/// The verb with which this program runs in the clone. Its first argument is the file of results.
pub(crate) const IN_CLONE: &str = "long-set";

/// The most failures or omissions that the note of a row names.
const NOTED_MAX: usize = 3;

/// Which parts run.
#[derive(Debug, PartialEq, Eq)]
enum Choice {
    /// Every part that has not passed on its inputs.
    Open,
    /// As many of those as fit into this time.
    Fitting(Duration),
    /// These parts, even if they have passed.
    Named(Vec<String>),
}

impl Choice {
    fn parse(args: &[&str]) -> Result<Self> {
        match args {
            ["--all"] => Ok(Self::Open),
            ["--long"] => Ok(Self::Fitting(TIME_MAX)),
            ["--long", "--minutes", minutes] => {
                let parsed = minutes.parse::<std::num::NonZeroU32>();
                let minutes = parsed.context("--minutes must be a whole number of at least 1")?;
                Ok(Self::Fitting(Duration::from_secs(60) * minutes.get()))
            }
            ["--long", names @ ..] if names.iter().all(|name| !name.starts_with('-')) => {
                let known = Vec::from_iter(PARTS.iter().map(|part| part.name));
                for name in names {
                    ensure!(known.contains(name), "{name} is not a part: {}", known.join(", "));
                }
                Ok(Self::Named(names.iter().map(|&name| name.to_owned()).collect()))
            }
            _ => bail!("usage: cargo xtask test --all | --long [--minutes N | PART…]"),
        }
    }
}

/// Runs the chosen parts on the last commit. With `--all`, the gate runs first.
pub(crate) fn test(args: &[&str]) -> Result<()> {
    let choice = Choice::parse(args)?;
    let results = std::path::absolute(run::root().join(results::FILE))?;
    Results::read(&results)?;

    let others = format!(":!{}", results::FILE);
    if !run::output("git", &["status", "--porcelain", "--", ".", &others])?.is_empty() {
        run::say("the long set tests the last commit, WITHOUT the changes that are not committed");
    }
    let commit = gate::head()?;
    if choice == Choice::Open {
        gate::gate()?;
    }

    let results = results.to_str().context("the path is not valid UTF-8")?;
    let status = gate::in_clone(&commit, "cargo", &[&["xtask", IN_CLONE, results], args].concat())?;
    if status.code() == Some(not_run::EXIT_CODE.into()) {
        bail!(Incomplete);
    }
    ensure!(status.success(), "the long set did not pass: {status}");
    ensure!(choice != Choice::Open || gate::has_passed(&commit), Incomplete);
    Ok(())
}

/// Runs the chosen parts in this checkout, and appends a row for each to `results`. A part that
/// cannot be built has tested nothing, so it gets no row, and keeps the logs of its last run.
pub(crate) fn test_here(results: &Path, args: &[&str]) -> Result<()> {
    let choice = Choice::parse(args)?;
    let status = Status::read(results)?;
    let mut left = if let Choice::Fitting(time) = choice { time } else { Duration::MAX };
    let is_interrupted =
        |part: &Part, key: &Key| unfinished_mark(part, key).is_ok_and(|mark| mark.exists());
    let queue = queue(&status, &choice, is_interrupted);

    let mut outcomes = Vec::new();
    let mut unprepared = Vec::new();
    for (part, key) in &queue {
        if expected_time(&status.results, part) > left {
            continue;
        }

        run::say(&format!("\npart {} ({key}): {}", part.name, part.about));
        debug::build(&[]).context("no part can run")?;
        let jobs = match part.prepare() {
            Ok(jobs) => jobs,
            Err(error) => {
                unprepared.push(format!("{}: {error:#}", part.name));
                continue;
            }
        };

        let mut row = run_part(part, key, &jobs)?;
        // A row from a machine whose clock was ahead must not hide this one.
        if let Some(newest) = status.results.of(part.name).next() {
            row.date = row.date.max(newest.date.clone());
        }
        row.append_to(results)?;
        std::fs::remove_file(unfinished_mark(part, key)?)?;
        left = left.saturating_sub(Duration::from_secs(row.seconds));
        outcomes.push(row.outcome);
    }

    run::say(&format!("\n{}", Status::read(results)?.table()));
    if !outcomes.is_empty() {
        run::say(&format!("commit the new rows of {}", results::FILE));
    }
    ensure!(unprepared.is_empty(), "these parts cannot be built:\n{}", unprepared.join("\n"));

    let Some(outcome) = outcomes.into_iter().max() else {
        let times = queue.iter().map(|(part, _)| expected_time(&status.results, part));
        let Some(shortest) = times.min() else { return Ok(()) };
        bail!("no part fits: the shortest needs --minutes {}", shortest.as_secs().div_ceil(60));
    };
    match outcome {
        Outcome::Passed => Ok(()),
        Outcome::Skipped => bail!(Incomplete),
        Outcome::Failed => bail!("a part failed"),
    }
}

/// The chosen parts in the order in which they run: an interrupted part, failed parts, and then the
/// oldest. A run of all parts does not prefer failed ones, so that it gets further each time.
fn queue<'a>(
    status: &'a Status,
    choice: &Choice,
    is_interrupted: impl Fn(&Part, &Key) -> bool,
) -> Vec<&'a (&'static Part, Key)> {
    if let Choice::Named(names) = choice {
        let is_named = |part: &Part| names.iter().any(|name| name == part.name);
        return status.parts.iter().filter(|(part, _)| is_named(part)).collect();
    }

    let mut open = status.open();
    open.sort_by_cached_key(|(part, key)| {
        let latest = status.results.latest(part.name, key);
        let has_failed = latest.is_some_and(|row| row.outcome == Outcome::Failed);
        let is_urgent = has_failed && *choice != Choice::Open;
        (!is_interrupted(part, key), !is_urgent, latest.map(|row| row.date.clone()))
    });
    open
}

/// The time of the part's last pass. Other runs may have ended early.
fn expected_time(results: &Results, part: &Part) -> Duration {
    let passed = results.of(part.name).find(|row| row.outcome == Outcome::Passed);
    let time_max = part.time_max();
    passed.map_or(time_max, |row| Duration::from_secs(row.seconds).min(time_max))
}

fn run_part(part: &Part, key: &Key, jobs: &[Job]) -> Result<Row> {
    let mark = unfinished_mark(part, key)?;
    if !mark.exists() {
        run::empty_dir(&logs(part))?;
        std::fs::write(mark, "")?;
    }

    let dir = run::in_target_dir(&logs(part));
    let mut run = Run::new(dir, key.seed()?, Limit::Deadline(run::now()));
    let spent: f64 = jobs.iter().map(|job| job.report(&run).seconds).sum();
    let left = part.time_max().saturating_sub(Duration::from_secs_f64(spent));
    run.limit = Limit::Deadline(run::now() + left);

    let report = Report(jobs.iter().map(|job| job.run(&run)).collect());
    report.print(&run)?;

    let seconds: f64 = report.0.iter().map(|job| job.seconds).sum();
    Ok(Row {
        part: part.name.to_owned(),
        key: key.to_string(),
        commit: run::output("git", &["rev-parse", "--short=10", "HEAD"])?,
        date: run::output("date", &["--utc", "+%Y-%m-%dT%H:%M:%SZ"])?,
        seconds: Duration::from_secs_f64(seconds).as_secs(),
        outcome: report.outcome(),
        note: note(&report, run.seed),
    })
}

fn note(report: &Report, seed: u64) -> String {
    let abridged = |items: Vec<&str>| match items.split_at_checked(NOTED_MAX) {
        Some((named, rest)) if !rest.is_empty() => {
            format!("{}; and {} more", named.join("; "), rest.len())
        }
        Some(_) | None => items.join("; "),
    };
    match report.outcome() {
        Outcome::Failed => format!("seed {seed}: {}", abridged(report.failures())),
        Outcome::Skipped | Outcome::Passed => abridged(report.not_run()),
    }
}

/// The directory of the logs of the part's last run, in the target directory.
fn logs(part: &Part) -> String {
    format!("tests/{}", part.name)
}

/// A file that exists until a run has its row. A later run with the same inputs and seed continues
/// from the logs.
fn unfinished_mark(part: &Part, key: &Key) -> Result<PathBuf> {
    let name = format!("unfinished-{key}-{}", key.seed()?);
    Ok(run::in_target_dir(&logs(part)).join(name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::results::tests::row;

    /// The first five parts, of which `seeds-2` has never run.
    fn order(choice: &Choice, interrupted: &str) -> Vec<&'static str> {
        let results = Results::new(vec![
            row("static", "now", 1, Outcome::Passed),
            row("seeds-1", "other", 3, Outcome::Passed),
            row("processes-1", "now", 4, Outcome::Failed),
            row("processes-2", "now", 2, Outcome::Skipped),
        ]);
        let parts = PARTS[..5].iter().map(|part| (part, Key::of("now"))).collect();
        let status = Status { parts, results };
        let queue = queue(&status, choice, |part, _| part.name == interrupted);
        queue.into_iter().map(|(part, _)| part.name).collect()
    }

    #[test]
    fn failed_parts_run_first_and_then_the_oldest() {
        let order = order(&Choice::Fitting(TIME_MAX), "none");
        assert_eq!(order, ["processes-1", "seeds-2", "processes-2", "seeds-1"]);
    }

    #[test]
    fn a_run_of_all_parts_continues_where_it_was_interrupted() {
        assert_eq!(
            order(&Choice::Open, "seeds-1"),
            ["seeds-1", "seeds-2", "processes-2", "processes-1"]
        );
    }

    #[test]
    fn a_named_part_runs_although_it_has_passed() {
        assert_eq!(order(&Choice::Named(vec!["static".to_owned()]), "none"), ["static"]);
    }

    #[test]
    fn wrong_arguments_are_rejected() {
        let cases: [&[&str]; 5] = [
            &["--long", "--minutes"],
            &["--long", "--minutes", "0"],
            &["--long", "--minutes", "40", "seeds-1"],
            &["--long", "no-such-part"],
            &["--all", "seeds-1"],
        ];
        for args in cases {
            assert!(Choice::parse(args).is_err(), "{args:?}");
        }
    }
}
