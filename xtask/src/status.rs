//! `cargo xtask status`: what is known about each part of the long set for this checkout.

use std::fmt::Write as _;
use std::io::Write as _;
use std::path::Path;

use anyhow::Result;
use serde_json::json;

use crate::inputs::{Inputs, Key};
use crate::parts::{PARTS, Part};
use crate::report::Outcome;
use crate::results::{self, Results};
use crate::run;

/// The parts with their keys in this checkout, and the results so far.
pub(crate) struct Status {
    pub(crate) parts: Vec<(&'static Part, Key)>,
    pub(crate) results: Results,
}

pub(crate) fn print_table() -> Result<()> {
    Ok(writeln!(std::io::stdout(), "{}", Status::of_checkout()?.table())?)
}

pub(crate) fn print_json() -> Result<()> {
    Ok(writeln!(std::io::stdout(), "{:#}", Status::of_checkout()?.document())?)
}

impl Status {
    pub(crate) fn of_checkout() -> Result<Self> {
        Self::read(&run::root().join(results::FILE))
    }

    /// The status of this checkout according to a file of results, which may be that of another.
    pub(crate) fn read(results: &Path) -> Result<Self> {
        let inputs = Inputs::read()?;
        let parts =
            PARTS.iter().map(|part| Ok((part, part.key(&inputs)?))).collect::<Result<_>>()?;
        Ok(Self { parts, results: Results::read(results)? })
    }

    /// The parts that have not passed on the inputs of this checkout.
    pub(crate) fn open(&self) -> Vec<&(&'static Part, Key)> {
        self.parts.iter().filter(|(part, key)| !self.results.has_passed(part.name, key)).collect()
    }

    pub(crate) fn table(&self) -> String {
        let mut text = format!("{:<17} {:<36} {:>7}  NOTE\n", "PART", "STATE", "MINUTES");
        for (part, key) in &self.parts {
            let row = self.results.latest(part.name, key);
            let state = state(&self.results, part.name, key);
            let minutes = row.map_or_else(|| "-".into(), |it| it.seconds.div_ceil(60).to_string());
            let note = row.map(|it| it.note.as_str()).filter(|it| !it.is_empty());
            let note = note.unwrap_or(part.about);
            let _ = writeln!(text, "{:<17} {state:<36} {minutes:>7}  {note}", part.name);
        }

        let all = self.parts.len();
        let passed = all - self.open().len();
        text + &format!("\n{passed} of {all} parts have passed on these inputs")
    }

    fn document(&self) -> serde_json::Value {
        let describe = |(part, key): &(&Part, Key)| {
            let latest = self.results.latest(part.name, key).map(|row| {
                json!({
                    "key": row.key,
                    "commit": row.commit,
                    "date": row.date,
                    "seconds": row.seconds,
                    "result": row.outcome.word(),
                    "note": row.note,
                })
            });
            json!({
                "part": part.name,
                "key": key.as_str(),
                "passed_on_these_inputs": self.results.has_passed(part.name, key),
                "latest": latest,
            })
        };
        self.parts.iter().map(describe).collect()
    }
}

fn state(results: &Results, part: &str, key: &Key) -> String {
    let Some(row) = results.latest(part, key) else { return "never run".to_owned() };
    let result = row.outcome.word();

    if row.key == key.as_str() {
        // A failure that went away without a change has not been explained.
        let has_failed =
            results.of(part).any(|it| it.key == row.key && it.outcome == Outcome::Failed);
        if has_failed && row.outcome != Outcome::Failed {
            return format!("{result} on these inputs, FAILED too");
        }
        return format!("{result} on these inputs");
    }

    let since = format!("{}..HEAD", row.commit);
    match run::output("git", &["rev-list", "--count", &since]).as_deref() {
        Ok("0") => format!("{result} on other inputs"),
        Ok("1") => format!("{result} 1 commit ago"),
        Ok(count) => format!("{result} {count} commits ago"),
        // This clone does not have the commit.
        Err(_) => format!("{result} on {:.10}, on other inputs", row.date),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::results::Row;
    use crate::results::tests::row;

    #[test]
    fn the_state_of_a_part_says_whether_its_result_is_for_these_inputs() {
        let state = |rows: &[Row]| state(&Results::new(rows.to_vec()), "a", &Key::of("now"));
        let passed = row("a", "now", 2, Outcome::Passed);
        let failed = row("a", "now", 1, Outcome::Failed);

        assert_eq!(state(&[]), "never run");
        assert_eq!(state(&[row("a", "now", 1, Outcome::Skipped)]), "skipped on these inputs");
        assert_eq!(state(&[failed, passed]), "passed on these inputs, FAILED too");
        let elsewhere = row("a", "other", 1, Outcome::Passed);
        assert_eq!(state(&[elsewhere]), "passed on 2027-01-01, on other inputs");
    }
}
