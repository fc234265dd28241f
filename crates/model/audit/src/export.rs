//! An export: selected records, with the hashes that link them to later heads. See
//! `docs/formats/audit.md`. Names of fields and variants are persisted; never reuse one.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use quipu_types::TimestampMs;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::chain::{Anchor, ChainId, Hash};
use crate::line::{self, InvalidLine, Line};
use crate::record::{Record, rfc3339};

/// The number of hashes in one line, which keeps it below `LINE_BYTES_MAX`.
const DIGESTS_MAX: usize = 1000;

/// What the exporter says about an export. It is not part of any hash chain, so verification cannot
/// confirm it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// The id of the cluster.
    pub cluster: String,
    /// When it was written.
    #[serde(with = "rfc3339")]
    pub created: TimestampMs,
    /// If set, it has only the records about the events with this correlation id.
    pub correlation: Option<String>,
    /// If set, it has no record from before this time.
    #[serde(default, with = "rfc3339::optional")]
    pub since: Option<TimestampMs>,
    /// If set, it has no record that starts at or after this time.
    #[serde(default, with = "rfc3339::optional")]
    pub until: Option<TimestampMs>,
    /// Known reasons why it may be incomplete. Together they must stay below 32 KiB.
    pub remarks: Vec<String>,
}

/// An event that has the correlation id, according to the exporter. It is not part of any hash
/// chain, so verification cannot confirm it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Event {
    /// The name of its topic.
    pub topic: String,
    /// The id of its topic.
    pub topic_id: String,
    pub partition: u32,
    pub offset: u64,
    pub id: String,
    /// Its type.
    pub r#type: Option<String>,
}

/// Events, indexed by their position.
#[derive(Clone, Debug, Default)]
pub struct Events {
    /// The events of each topic, by partition and offset.
    by_topic_id: BTreeMap<String, BTreeMap<(u32, u64), Event>>,
}

/// A line of an export that is not a record.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Entry {
    Export {
        v: u32,
        #[serde(flatten)]
        header: Header,
    },
    Event(Event),
    Omitted(Omitted),
    Head(Anchor),
    /// The hash of all earlier bytes of the file.
    End(Hash),
}

/// Consecutive records, of which only the hashes of the bodies are given.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Omitted {
    pub(crate) chain: ChainId,
    /// The number of the first omitted record in its chain.
    pub(crate) seq: u64,
    /// The hash of the record that precedes the first omitted one.
    pub(crate) prev: Hash,
    pub(crate) digests: Vec<Hash>,
}

/// Builds an export. Its memory does not grow with the number of records, if the caller takes the
/// output regularly.
#[derive(Debug)]
pub struct Writer {
    /// The records of each chain that the export contains, with or without their content.
    spans: BTreeMap<ChainId, RangeInclusive<u64>>,
    heads: BTreeMap<ChainId, Anchor>,
    omitted: Option<Omitted>,
    output: Vec<u8>,
    checksum: Sha256,
}

impl Events {
    /// Adds an event.
    pub fn insert(&mut self, event: Event) {
        let topic_events = self.by_topic_id.entry(event.topic_id.clone()).or_default();
        topic_events.insert((event.partition, event.offset), event);
    }

    /// All events.
    pub fn iter(&self) -> impl Iterator<Item = &Event> {
        self.by_topic_id.values().flat_map(BTreeMap::values)
    }

    /// The events that are within the ranges of a record.
    pub fn in_record<'a>(&'a self, record: &'a Record) -> impl Iterator<Item = &'a Event> {
        let topic_events = record.topic_id.as_ref().and_then(|id| self.by_topic_id.get(id));
        topic_events.into_iter().flat_map(|events| {
            record
                .ranges
                .iter()
                .filter(|range| range.start < range.end)
                .flat_map(|range| {
                    events.range((range.partition, range.start)..(range.partition, range.end))
                })
                .map(|(_, event)| event)
        })
    }
}

impl Entry {
    /// Parses a line for which [`is_entry`] is true.
    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, InvalidLine> {
        let text = line::printable(bytes)?;
        serde_json::from_str(text).map_err(line::malformed)
    }
}

/// Whether a line is an export's own entry, such as its header, and not a record.
#[must_use]
pub fn is_entry(line: &[u8]) -> bool {
    let starts = ["{\"export\":", "{\"event\":", "{\"omitted\":", "{\"head\":", "{\"end\":"];
    starts.iter().any(|start| line.starts_with(start.as_bytes()))
}

impl Writer {
    /// Starts an export that covers the records of `spans`.
    #[must_use]
    pub fn new(
        header: Header,
        events: &Events,
        spans: BTreeMap<ChainId, RangeInclusive<u64>>,
    ) -> Self {
        let mut writer = Self {
            spans,
            heads: BTreeMap::new(),
            omitted: None,
            output: Vec::new(),
            checksum: Sha256::new(),
        };

        writer.write_entry(&Entry::Export { v: line::VERSION, header });
        for event in events.iter() {
            writer.write_entry(&Entry::Event(event.clone()));
        }
        writer
    }

    /// Adds the next record of the log: `bytes` if it is selected, and otherwise its hash. Repeats
    /// and records outside the spans are skipped. Returns whether `bytes` were added.
    pub fn push(&mut self, line: &Line, bytes: &[u8], is_selected: bool) -> bool {
        let Line { chain, seq, prev, digest, .. } = *line;
        let last = self.heads.get(&chain).copied();
        let is_covered = self.spans.get(&chain).is_some_and(|span| span.contains(&seq));
        if !is_covered || last.is_some_and(|last| seq <= last.seq) {
            return false;
        }

        self.heads.insert(chain, line.head().anchor());
        // An `Omitted` entry implies that its records follow each other. A record that does not
        // follow its predecessor therefore starts a new entry, so that the defect stays visible in
        // the export.
        let is_next = last.is_some_and(|last| last.seq + 1 == seq && last.hash == prev);
        let can_extend_omitted = self
            .omitted
            .as_ref()
            .is_some_and(|omitted| omitted.chain == chain && omitted.digests.len() < DIGESTS_MAX);
        if is_selected || !is_next || !can_extend_omitted {
            self.write_omitted();
        }

        if is_selected {
            self.write(bytes);
        } else {
            let omitted = self.omitted.get_or_insert_with(|| Omitted {
                chain,
                seq,
                prev,
                digests: Vec::new(),
            });
            omitted.digests.push(digest);
        }
        is_selected
    }

    /// Returns the bytes that were written since the last call.
    pub fn take_output(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.output)
    }

    /// Returns the remaining bytes, and the checksum that the last line states.
    #[must_use]
    pub fn finish(mut self) -> (Vec<u8>, Hash) {
        self.write_omitted();
        for head in std::mem::take(&mut self.heads).into_values() {
            self.write_entry(&Entry::Head(head));
        }
        let checksum = Hash::from_bytes(self.checksum.finalize_reset().into());
        self.write_entry(&Entry::End(checksum));
        (self.output, checksum)
    }

    fn write_omitted(&mut self) {
        if let Some(omitted) = self.omitted.take() {
            self.write_entry(&Entry::Omitted(omitted));
        }
    }

    fn write_entry(&mut self, entry: &Entry) {
        self.write(line::to_ascii_json(entry).as_bytes());
    }

    fn write(&mut self, line: &[u8]) {
        for bytes in [line, b"\n"] {
            self.checksum.update(bytes);
            self.output.extend_from_slice(bytes);
        }
    }
}
