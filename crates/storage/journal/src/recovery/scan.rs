//! Examines the data after the first bad frame of a file. Files are recycled, so only frames of the
//! current *generation* count: those that were written under the file's current number.

use std::collections::BTreeSet;

use quipu_types::ShardId;

use crate::frame::{ALIGNMENT, Frame, HEADER_BYTES, Header, Kind, MAGIC, offset, read_header};
use crate::width::{to_u64, to_usize};
use crate::{Ambiguity, Ambiguous, Damage, JournalFileId, JournalPosition};

/// The first bad frame of a file, and the intact frames of the same generation that follow it.
pub(crate) struct DamagedTail {
    pub(crate) place: JournalPosition,
    pub(crate) damage: Damage,
    /// The bad frame's header, if it is intact.
    pub(crate) bad_header: Option<Header>,
    pub(crate) later: Vec<Header>,
    /// The highest durable position that any of the later frames records.
    pub(crate) durable: u64,
    /// Whether a broken header, at this position or later, appears to have been written in this
    /// generation of the file.
    has_traces: bool,
}

impl DamagedTail {
    pub(crate) fn examine(bytes: &[u8], file: JournalFileId, byte: u64, damage: Damage) -> Self {
        let (later, has_later_traces) = scan(bytes, file, byte + to_u64(ALIGNMENT));
        Self {
            place: JournalPosition { file, byte },
            damage,
            bad_header: read_header(bytes, file, byte).ok(),
            durable: later.iter().map(|header| header.durable).max().unwrap_or(0),
            later,
            has_traces: has_later_traces || has_traces(bytes, file, byte),
        }
    }

    /// Whether this is a torn write, as opposed to the clean end of the log.
    pub(crate) fn is_torn(&self) -> bool {
        self.has_traces || self.bad_header.is_some() || !self.later.is_empty()
    }

    /// The Raft groups that have frames in this tail.
    pub(crate) fn shards(&self) -> BTreeSet<ShardId> {
        let headers = self.bad_header.iter().chain(&self.later);
        let subjects = headers.map(|header| header.subject);
        subjects.filter(|one| one.kind.has_shard()).map(|one| one.shard).collect()
    }

    /// The frames that may once have been complete.
    pub(crate) fn ambiguous(&self) -> Vec<Ambiguous> {
        let is_full_length = matches!(self.damage, Damage::Payload { .. });
        let bad = self.bad_header.iter().filter(|_| is_full_length);
        let bad = bad.map(|header| (header, Ambiguity::BadBody));
        let later = self.later.iter().map(|header| (header, Ambiguity::AfterBadFrame));
        bad.chain(later)
            .filter(|(header, _)| header.subject.kind.has_shard())
            .map(|(header, reason)| {
                let subject = header.subject;
                let entry = (subject.kind == Kind::Entry).then_some(subject.id);
                Ambiguous { shard: subject.shard, entry, position: header.place, reason }
            })
            .collect()
    }
}

/// The intact frames of this file generation from `from` on, wherever they start.
pub(crate) fn later_frames(bytes: &[u8], file: JournalFileId, from: u64) -> Vec<Header> {
    scan(bytes, file, from).0
}

/// Returns the intact frames of this file generation from `from` on, and whether broken frames of
/// this generation were also found.
fn scan(bytes: &[u8], file: JournalFileId, from: u64) -> (Vec<Header>, bool) {
    let mut found = Vec::new();
    let mut is_any_broken = false;
    let mut at = to_usize(from);
    // Every start scans the unused rest of a file, so the usual step calls no function.
    while at + HEADER_BYTES <= bytes.len() {
        if bytes[at] == MAGIC[0] && bytes[at..].starts_with(&MAGIC) {
            if let Ok(frame) = Frame::read(bytes, file, to_u64(at)) {
                found.push(frame.header);
                at = to_usize(frame.header.end());
                continue;
            }
            is_any_broken |= has_traces(bytes, file, to_u64(at));
        }
        at += ALIGNMENT;
    }
    (found, is_any_broken)
}

/// Whether a broken header contains this file generation's id.
fn has_traces(bytes: &[u8], file: JournalFileId, byte: u64) -> bool {
    let Some(rest) = bytes.get(to_usize(byte)..) else { return false };
    let named = rest.get(offset::FILE..).and_then(|rest| rest.first_chunk());
    rest.starts_with(&MAGIC) && named.map(|id| u64::from_le_bytes(*id)) == Some(file.get())
}
