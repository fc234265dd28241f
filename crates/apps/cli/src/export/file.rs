//! The lines of an export, as docs/formats/export.md describes them.

use std::io::{BufRead, Read};

use anyhow::{Context, bail, ensure};
use quipu_insight::document::Draft;
use quipu_insight::text::cut;
use quipu_types::limits::BATCH_BYTES_MAX;
use quipu_types::schema::SchemaGuid;
use serde::{Deserialize, Serialize};

pub(crate) const VERSION: u32 = 1;
/// Maximum length of a line. It fits the largest record even if JSON escapes each byte as six.
const LINE_BYTES_MAX: usize = 8 * BATCH_BYTES_MAX;

/// A line that is not a record.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Control {
    Export { version: u32, topic: String, partitions: u32 },
    Schema(Schema),
    End { records: u64 },
}

/// A schema that the following records name.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Schema {
    /// `None` if the records name the schema by its GUID, so that its id does not matter.
    pub(crate) id: Option<u32>,
    pub(crate) guid: SchemaGuid,
    pub(crate) format: String,
    pub(crate) text: String,
}

/// A line between the first and the last.
#[derive(Debug)]
pub enum Item {
    Schema(Schema),
    Record(Draft),
}

/// Reads an export, and checks that it is complete.
pub struct Reader<R> {
    input: R,
    /// The line that was read last.
    pub(crate) text: Vec<u8>,
    /// The byte at which that line starts.
    pub(crate) line_start: u64,
    records: u64,
    /// The number of the line that was read last, from 1.
    pub(crate) line: u64,
    /// The number of partitions of the exported topic.
    pub(crate) partitions: u32,
}

impl<R: BufRead> Reader<R> {
    /// Reads the first line.
    pub fn new(input: R) -> anyhow::Result<Self> {
        let mut reader =
            Self { input, text: Vec::new(), line_start: 0, records: 0, line: 0, partitions: 0 };
        reader.read_line()?;
        match serde_json::from_slice(&reader.text) {
            Ok(Control::Export { version: VERSION, partitions, .. }) => {
                Ok(Self { partitions, ..reader })
            }
            Ok(Control::Export { version, .. }) => bail!(
                "the file has version {version}, but this release reads {VERSION}: use the release \
                 that wrote it"
            ),
            Ok(_) | Err(_) => bail!(
                "line 1 is not the start of an export: decompress the file if it is compressed, and \
                 publish other files with `quipu pub --file`"
            ),
        }
    }

    /// The next item, or `None` at the last line.
    pub fn read(&mut self) -> anyhow::Result<Option<Item>> {
        self.read_line()?;
        self.parse().with_context(|| format!("line {}", self.line))
    }

    fn parse(&mut self) -> anyhow::Result<Option<Item>> {
        match serde_json::from_slice(&self.text) {
            Ok(Control::Schema(schema)) => Ok(Some(Item::Schema(schema))),
            Ok(Control::Export { topic, .. }) => {
                bail!("an export of {:?} starts inside another: export again", cut(&topic, 80))
            }
            Ok(Control::End { records }) => {
                ensure!(
                    records == self.records,
                    "the count is {records}, but the file has {} records: export again, or correct \
                     the count if you have edited the file",
                    self.records
                );
                while self.read_line()? {
                    let is_blank = self.text.trim_ascii().is_empty();
                    ensure!(is_blank, "text follows the end: import each export by itself");
                }
                Ok(None)
            }
            // Any other line must be a record.
            Err(_) => {
                ensure!(
                    self.text.ends_with(b"\n"),
                    "the file is cut short: copy or export it again"
                );
                let draft = Draft::parse(self.text.trim_ascii_end())?;
                if let Some(index) = draft.partition
                    && index >= self.partitions
                {
                    bail!("partition {index} is not among the {} of line 1", self.partitions);
                }

                self.records += 1;
                Ok(Some(Item::Record(draft)))
            }
        }
    }

    /// Reads the next line into `text`. Returns `false` at the end of the file.
    fn read_line(&mut self) -> anyhow::Result<bool> {
        self.line_start += self.text.len() as u64;
        self.text.clear();
        let mut limited = self.input.by_ref().take(LINE_BYTES_MAX as u64 + 1);
        let bytes = limited.read_until(b'\n', &mut self.text)?;
        if bytes > 0 {
            self.line += 1;
        }
        ensure!(
            bytes <= LINE_BYTES_MAX,
            "line {} has more than {LINE_BYTES_MAX} bytes, which no topic accepts",
            self.line
        );
        Ok(bytes > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn documented() -> &'static str {
        let page = include_str!("../../../../../docs/formats/export.md");
        page.split("```").nth(1).unwrap().trim_start_matches("json\n")
    }

    fn items(text: &str) -> anyhow::Result<Vec<Item>> {
        let mut reader = Reader::new(text.as_bytes())?;
        std::iter::from_fn(|| reader.read().transpose()).collect()
    }

    #[test]
    fn the_documented_export_is_read_but_no_prefix_of_it() {
        let text = documented();
        let all = items(text).unwrap();
        assert!(matches!(all[..], [Item::Record(_), Item::Schema(_), Item::Record(_)]), "{all:?}");
        assert!((0..text.trim_end().len()).all(|end| items(&text[..end]).is_err()));
    }

    #[test]
    fn a_fault_is_reported_with_its_line() {
        let text = documented();
        for (faulty, expected) in [
            (text.replace(r#""version":1"#, r#""version":2"#), "has version 2"),
            (text.replace(r#""records":2"#, r#""records":3"#), "line 5: the count is 3"),
            (text.replace(r#""partition":0"#, r#""partition":1"#), "line 2: partition 1"),
            (text.replace(r#""key""#, r#""kye""#), "line 2: kye: expected"),
            (text.repeat(2), "line 6: text follows the end"),
        ] {
            let error = format!("{:#}", items(&faulty).unwrap_err());
            assert!(error.contains(expected), "{error}");
        }
    }
}
