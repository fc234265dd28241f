//! Verifies a file: an export, or plain records such as those in a node's data directory.

use std::collections::BTreeMap;
use std::fmt::Display;

use quipu_types::TimestampMs;
use sha2::{Digest as _, Sha256};

use crate::chain::{Anchor, ChainId, Hash};
use crate::export::{Entry, Events, Header, Omitted, is_entry};
use crate::line::{InvalidLine, Line, VERSION};
use crate::report::{Finding, Problem, Report};
use crate::verify::Verifier;

/// Maximum number of events that an export may list, which is as many as one search returns.
const EVENTS_MAX: usize = 100_000;
/// Maximum length of the line of one event in an export. A genuine event is shorter: it has a topic
/// name, a UUID and two attributes of up to 512 bytes.
const EVENT_BYTES_MAX: usize = 8192;

/// Checks the lines of a file. A file cannot show why a chain starts after its first record, so that
/// is never a finding.
#[derive(Debug)]
pub struct FileVerifier {
    verifier: Verifier,
    /// For each chain, the highest record number among the heads from outside the file.
    given_heads: BTreeMap<ChainId, u64>,
    line_count: u64,
    header: Option<Header>,
    events: Events,
    event_count: usize,
    /// The heads that an export states.
    export_heads: BTreeMap<ChainId, Anchor>,
    hasher: Sha256,
    checksum: Option<Hash>,
}

impl FileVerifier {
    /// Creates a verifier that compares a file with `heads`, which come from outside the file. A
    /// file of plain records must reach every head. In an export, each record with content must be
    /// at or before a head of its chain, unless `heads` is empty.
    #[must_use]
    pub fn new(heads: impl IntoIterator<Item = Anchor>) -> Self {
        // Retention may have deleted any record that precedes the file.
        let mut verifier = Verifier::new(TimestampMs::new(i64::MAX));
        let mut given_heads = BTreeMap::new();
        for head in heads {
            verifier.expect_anchor(head);
            let last = given_heads.entry(head.chain).or_insert(head.seq);
            *last = head.seq.max(*last);
        }

        Self {
            verifier,
            given_heads,
            line_count: 0,
            header: None,
            events: Events::default(),
            event_count: 0,
            export_heads: BTreeMap::new(),
            hasher: Sha256::new(),
            checksum: None,
        }
    }

    /// Checks the next line, without its line end. Returns as [`Verifier::push`].
    pub fn push(&mut self, bytes: &[u8]) -> Option<Line> {
        self.line_count += 1;
        let position = format!("line {}", self.line_count);
        if self.checksum.is_some() {
            self.report_damage(format_args!("{position} follows its last line"));
            return None;
        }

        let line = if is_entry(bytes) {
            if let Err(error) = self.add_entry(bytes, &position) {
                self.verifier.report_unreadable(format_args!("{position}: {error}"));
            }
            None
        } else {
            self.verifier.push(bytes, &position)
        };

        if let Some(Line { record, .. }) = &line
            && let Some(topic) = &record.topic
            && self.events.in_record(record).any(|event| event.topic != *topic)
        {
            self.report_damage(format_args!("it lists an event of {position} under another topic"));
        }

        self.hasher.update(bytes);
        self.hasher.update(b"\n");
        line
    }

    /// The first line, if the file is an export.
    #[must_use]
    pub const fn header(&self) -> Option<&Header> {
        self.header.as_ref()
    }

    /// The events that an export lists.
    #[must_use]
    pub const fn events(&self) -> &Events {
        &self.events
    }

    /// The checksum that the last line of an export states.
    #[must_use]
    pub const fn checksum(&self) -> Option<Hash> {
        self.checksum
    }

    /// Ends the verification.
    #[must_use]
    pub fn finish(mut self) -> Report {
        if self.header.is_none() {
            for (chain, seq) in self.given_heads {
                self.verifier.require_up_to(chain, seq);
            }
            return self.verifier.finish_excerpt();
        }

        let summaries: Vec<_> = self.verifier.summaries().copied().collect();
        for summary in summaries {
            let chain = summary.chain;
            let head = summary.head;
            match self.export_heads.get(&chain) {
                // A head beyond the last record is reported below, as a missing tail.
                Some(stated) if *stated == head || stated.seq > head.seq => {}
                Some(_) => {
                    self.verifier.add_finding_at(Problem::HeadMismatch, head, &"the export's head")
                }
                None => self.verifier.add_finding_at(
                    Problem::ExportDamaged,
                    head,
                    &"no head follows it",
                ),
            }
            if !self.given_heads.is_empty() && summary.confirmed < summary.last_record {
                let first = summary.first.max(summary.confirmed + 1);
                let finding = Finding::of(Problem::Unconfirmed, chain, first, summary.last_record);
                self.verifier.add_finding(finding);
            }
        }

        // The writer of an export skips repeated records, so a repeat was added later. It must be
        // reported here, because `Verifier` does not check a repeat against its neighbors.
        if self.verifier.repeats() > 0 {
            self.report_damage("it has a record twice");
        }
        if self.checksum.is_none() {
            self.report_damage("its last line is missing");
        }

        for head in self.export_heads.into_values() {
            self.verifier.require_up_to(head.chain, head.seq);
        }
        self.verifier.finish_excerpt()
    }

    fn add_entry(&mut self, bytes: &[u8], position: &str) -> Result<(), InvalidLine> {
        let misplaced = || InvalidLine::Malformed("an export has no such line here".to_owned());
        match Entry::parse(bytes)? {
            Entry::Export { v, .. } if v != VERSION => return Err(InvalidLine::UnknownVersion(v)),
            Entry::Export { header, .. } if self.line_count == 1 => self.header = Some(header),
            _ if self.header.is_none() => return Err(misplaced()),
            Entry::Event(event)
                if self.event_count < EVENTS_MAX && bytes.len() <= EVENT_BYTES_MAX =>
            {
                self.event_count += 1;
                self.events.insert(event);
            }
            Entry::Export { .. } | Entry::Event(_) => return Err(misplaced()),
            Entry::Omitted(omitted) => self.add_omitted(omitted, position)?,
            // The head of a chain without records is reported at once and not stored. The limit on
            // chains thus also bounds `export_heads`.
            Entry::Head(head) if !self.verifier.has_records_of(head.chain) => {
                self.verifier.require_up_to(head.chain, head.seq);
            }
            Entry::Head(head) => {
                if self.export_heads.insert(head.chain, head).is_some() {
                    return Err(misplaced());
                }
            }
            Entry::End(checksum) => {
                self.checksum = Some(checksum);
                if Hash::from_bytes(self.hasher.finalize_reset().into()) != checksum {
                    self.report_damage(format_args!(
                        "it does not match the checksum in {position}"
                    ));
                }
            }
        }
        Ok(())
    }

    fn add_omitted(&mut self, omitted: Omitted, position: &str) -> Result<(), InvalidLine> {
        let Omitted { chain, seq: first, mut prev, digests } = omitted;
        let out_of_range = || InvalidLine::Malformed("`seq` is out of range".to_owned());
        if first == 0 {
            return Err(out_of_range());
        }
        let count = u64::try_from(digests.len()).unwrap_or(u64::MAX);
        let Some(end) = first.checked_add(count) else { return Err(out_of_range()) };

        for (seq, digest) in (first..end).zip(digests) {
            let hash = prev.link(digest);
            self.verifier.link(prev, Anchor { chain, seq, hash }, None, &position);
            prev = hash;
        }
        Ok(())
    }

    fn report_damage(&mut self, detail: impl Display) {
        self.verifier.add_finding(Finding::without_chain(Problem::ExportDamaged, detail));
    }
}
