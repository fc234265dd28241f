//! Examines the data after the first bad frame of a file. Files are recycled, so only frames of the
//! current *generation* count: those that were written under the file's current number.

use std::collections::BTreeSet;

use quipu_types::ShardId;

use crate::frame::{ALIGNMENT, Frame, HEADER_BYTES, Header, Kind, MAGIC, offset, read_header};
use crate::width::{to_u64, to_usize};
use crate::{Ambiguity, Ambiguous, Damage, JournalFileId, JournalPosition};

/// The first bad frame of a file, and the intact frames of the same generation that follow it.
pub(crate) struct DamagedTail {
    pub(crate) position: JournalPosition,
    pub(crate) damage: Damage,
    /// The bad frame's header, if it is intact.
    pub(crate) bad_header: Option<Header>,
    pub(crate) later: Vec<Header>,
    /// The highest durable position that any of the later frames records.
    pub(crate) durable_end: u64,
    /// Whether a broken header, at this position or later, appears to have been written in this
    /// generation of the file.
    has_broken_header: bool,
}

impl DamagedTail {
    pub(crate) fn examine(bytes: &[u8], file: JournalFileId, byte: u64, damage: Damage) -> Self {
        let ScannedFrames { intact: later, has_broken } =
            scan(bytes, file, byte + to_u64(ALIGNMENT));
        Self {
            position: JournalPosition { file, byte },
            damage,
            bad_header: read_header(bytes, file, byte).ok(),
            durable_end: later.iter().map(|header| header.durable_end).max().unwrap_or(0),
            later,
            has_broken_header: has_broken || is_current_generation(bytes, file, byte),
        }
    }

    /// Whether this is a torn write, as opposed to the clean end of the log.
    pub(crate) fn is_torn(&self) -> bool {
        self.has_broken_header || self.bad_header.is_some() || !self.later.is_empty()
    }

    /// The Raft groups that have frames in this tail.
    pub(crate) fn shards(&self) -> BTreeSet<ShardId> {
        self.bad_header
            .iter()
            .chain(&self.later)
            .filter(|header| header.meta.kind.has_shard())
            .map(|header| header.meta.shard)
            .collect()
    }

    /// The frames that may once have been complete.
    pub(crate) fn ambiguous(&self) -> Vec<Ambiguous> {
        let mut frames = Vec::new();
        // If only the payload's checksum is wrong, the frame has its full length. It may then have
        // been written completely and damaged later.
        if let Some(header) = &self.bad_header
            && matches!(self.damage, Damage::Payload { .. })
        {
            frames.push((header, Ambiguity::BadBody));
        }
        for header in &self.later {
            frames.push((header, Ambiguity::AfterBadFrame));
        }

        frames
            .into_iter()
            .filter(|(header, _)| header.meta.kind.has_shard())
            .map(|(header, reason)| {
                let meta = header.meta;
                let entry = (meta.kind == Kind::Entry).then_some(meta.id);
                Ambiguous { shard: meta.shard, entry, position: header.position, reason }
            })
            .collect()
    }
}

/// The intact frames of this file generation from `from` on, wherever they start.
pub(crate) fn later_frames(bytes: &[u8], file: JournalFileId, from: u64) -> Vec<Header> {
    scan(bytes, file, from).intact
}

struct ScannedFrames {
    intact: Vec<Header>,
    /// Whether broken frames of this generation were also found.
    has_broken: bool,
}

/// Searches for the frames of this file generation from `from` on.
fn scan(bytes: &[u8], file: JournalFileId, from: u64) -> ScannedFrames {
    let mut intact = Vec::new();
    let mut has_broken = false;
    let mut at = to_usize(from);
    // This loop runs over the unused rest of a file at every start. Comparing the first byte
    // separately avoids a function call at almost every position.
    while at + HEADER_BYTES <= bytes.len() {
        if bytes[at] == MAGIC[0] && bytes[at..].starts_with(&MAGIC) {
            if let Ok(frame) = Frame::read(bytes, file, to_u64(at)) {
                intact.push(frame.header);
                at = to_usize(frame.header.end());
                continue;
            }
            has_broken |= is_current_generation(bytes, file, to_u64(at));
        }
        at += ALIGNMENT;
    }
    ScannedFrames { intact, has_broken }
}

/// Whether a broken header contains this file generation's id.
fn is_current_generation(bytes: &[u8], file: JournalFileId, byte: u64) -> bool {
    let Some(rest) = bytes.get(to_usize(byte)..) else { return false };
    let stored_id = rest.get(offset::FILE..).and_then(|rest| rest.first_chunk());
    rest.starts_with(&MAGIC) && stored_id.map(|id| u64::from_le_bytes(*id)) == Some(file.get())
}
