//! The results of the long set. They are kept in the repository, because caches do not outlive
//! machines.

use std::fs::{self, File};
use std::io::{ErrorKind, Write as _};
use std::path::Path;

use anyhow::{Context, Result, bail};

use crate::inputs::Key;
use crate::report::Outcome;

/// The path of the results in a checkout. Git merges it by keeping the rows of both sides.
pub(crate) const FILE: &str = "tests/results.tsv";

const HEADER: &str = "part\tkey\tcommit\tdate\tseconds\tresult\tnote";

/// One finished run of a part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Row {
    pub(crate) part: String,
    pub(crate) key: String,
    pub(crate) commit: String,
    /// When the run ended, in UTC and in the form of RFC 3339, so that dates sort as text.
    pub(crate) date: String,
    pub(crate) seconds: u64,
    pub(crate) outcome: Outcome,
    /// What failed, or else what did not run.
    pub(crate) note: String,
}

/// All rows, from the oldest to the newest.
pub(crate) struct Results(Vec<Row>);

impl Row {
    fn parse(line: &str) -> Result<Self> {
        let fields = Vec::from_iter(line.split('\t'));
        let [part, key, commit, date, seconds, result, note] = fields[..] else {
            bail!("it has {} fields instead of these: {HEADER}", fields.len());
        };
        let outcome = Outcome::ALL.into_iter().find(|outcome| outcome.word() == result);

        Ok(Self {
            part: part.to_owned(),
            key: key.to_owned(),
            commit: commit.to_owned(),
            date: date.to_owned(),
            seconds: seconds.parse().with_context(|| format!("{seconds:?} is not a number"))?,
            outcome: outcome.with_context(|| format!("{result:?} is not a result"))?,
            note: if note == "-" { String::new() } else { note.to_owned() },
        })
    }

    pub(crate) fn append_to(&self, path: &Path) -> Result<()> {
        let Self { part, key, commit, date, seconds, outcome, note } = self;
        // Editors remove a tab at the end of a line.
        let note = if note.is_empty() { "-".to_owned() } else { note.replace(['\t', '\n'], " ") };
        let result = outcome.word();

        let opened = File::options().create(true).append(true).open(path);
        let mut file = opened.with_context(|| format!("open {}", path.display()))?;
        match fs::read(path)?.last() {
            None => writeln!(file, "{HEADER}")?,
            Some(b'\n') => {}
            Some(_) => writeln!(file)?,
        }

        let line = format!("{part}\t{key}\t{commit}\t{date}\t{seconds}\t{result}\t{note}\n");
        Ok(file.write_all(line.as_bytes())?)
    }
}

impl Results {
    pub(crate) fn read(path: &Path) -> Result<Self> {
        let text = match fs::read_to_string(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
            read => read.with_context(|| format!("read {}", path.display()))?,
        };

        let mut rows = Vec::new();
        for (number, line) in (1..).zip(text.lines()) {
            if !line.is_empty() && line != HEADER {
                let row = Row::parse(line);
                rows.push(row.with_context(|| format!("{}:{number}", path.display()))?);
            }
        }
        Ok(Self::new(rows))
    }

    pub(crate) fn new(mut rows: Vec<Row>) -> Self {
        // A merge leaves the rows out of order.
        rows.sort_by(|a, b| a.date.cmp(&b.date));
        Self(rows)
    }

    /// The rows of a part, from the newest to the oldest.
    pub(crate) fn of<'a>(&'a self, part: &'a str) -> impl Iterator<Item = &'a Row> {
        self.0.iter().rev().filter(move |row| row.part == part)
    }

    /// The newest row for these inputs, or else the newest of the part.
    pub(crate) fn latest<'a>(&'a self, part: &'a str, key: &Key) -> Option<&'a Row> {
        self.of(part).find(|row| row.key == key.as_str()).or_else(|| self.of(part).next())
    }

    pub(crate) fn has_passed(&self, part: &str, key: &Key) -> bool {
        let latest = self.latest(part, key);
        latest.is_some_and(|row| row.key == key.as_str() && row.outcome == Outcome::Passed)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A run of ten minutes on this day of one month.
    pub(crate) fn row(part: &str, key: &str, day: u32, outcome: Outcome) -> Row {
        Row {
            part: part.to_owned(),
            key: key.to_owned(),
            commit: "0000000000".to_owned(),
            date: format!("2027-01-{day:02}T00:00:00Z"),
            seconds: 600,
            outcome,
            note: String::new(),
        }
    }

    #[test]
    fn rows_are_read_back_in_the_order_of_their_dates() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("results.tsv");
        let newer = row("seeds", "a", 2, Outcome::Passed);
        let older = Row { note: "one\ttwo".to_owned(), ..row("seeds", "a", 1, Outcome::Failed) };
        newer.append_to(&path).unwrap();
        older.append_to(&path).unwrap();

        let expected = [Row { note: "one two".to_owned(), ..older }, newer];
        assert_eq!(Results::read(&path).unwrap().0, expected);
    }

    #[test]
    fn a_row_gets_its_own_line_although_an_editor_has_removed_the_last_newline() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("results.tsv");
        fs::write(&path, HEADER).unwrap();

        let row = row("seeds", "a", 1, Outcome::Passed);
        row.append_to(&path).unwrap();
        assert_eq!(Results::read(&path).unwrap().0, [row]);
    }

    #[test]
    fn a_damaged_row_is_reported_with_its_line() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("results.tsv");
        fs::write(&path, format!("{HEADER}\nseeds\ta\tb\tc\t1\tfine\t-\n")).unwrap();

        let error = format!("{:#}", Results::read(&path).err().expect("the row is damaged"));
        assert!(error.ends_with("results.tsv:2: \"fine\" is not a result"), "{error}");
    }

    #[test]
    fn a_part_has_passed_only_if_its_newest_run_on_these_inputs_passed() {
        let has_passed =
            |rows: &[Row]| Results::new(rows.to_vec()).has_passed("a", &Key::of("now"));
        let passed = row("a", "now", 2, Outcome::Passed);

        assert!(has_passed(&[passed.clone(), row("a", "other", 3, Outcome::Failed)]));
        assert!(!has_passed(&[passed, row("a", "now", 3, Outcome::Failed)]));
        assert!(!has_passed(&[row("a", "now", 1, Outcome::Skipped)]));
        assert!(!has_passed(&[row("a", "other", 1, Outcome::Passed)]));
        assert!(!has_passed(&[row("b", "now", 1, Outcome::Passed)]));
    }
}
