//! Replays frames in the order in which they were written, to rebuild the state and the index of
//! each Raft group.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use quipu_types::{LogIndex, ShardId};

use crate::frame::{FLAG_NONE_KEPT, Frame, FrameMeta, Kind, start};
use crate::index::Slot;
use crate::ledger::Ledger;
use crate::recovery::runs::Runs;
use crate::{Damage, JournalFileId};

#[derive(Default)]
pub(crate) struct Replay {
    pub(crate) ledger: Ledger,
    /// The entries found so far. Some entries that the ledger lists as live may be missing.
    pub(crate) found: BTreeMap<ShardId, Runs>,
    /// Bytes of frames replayed.
    pub(crate) bytes: u64,
    /// The furthest byte of the current file that is known to be durable.
    pub(crate) durable_end: u64,
    /// Whether frames may be missing.
    pub(crate) has_gaps: bool,
}

/// Where a replay has stopped.
pub(crate) struct Stop {
    pub(crate) byte: u64,
    /// The damage at that byte, or `None` if the replay has reached the end of its range.
    pub(crate) damage: Option<Damage>,
}

impl Replay {
    /// Replays the frames in part of a file, up to the first damaged frame.
    pub(crate) fn run(&mut self, bytes: &[u8], file: JournalFileId, part: Range<u64>) -> Stop {
        let mut byte = part.start;
        while byte < part.end {
            let frame = match Frame::read(bytes, file, byte) {
                Ok(frame) => frame,
                Err(damage) => return Stop { byte, damage: Some(damage) },
            };
            if let Err(damage) = self.apply(frame) {
                return Stop { byte, damage: Some(damage) };
            }

            self.durable_end = self.durable_end.max(frame.header.durable_end);
            self.bytes += frame.header.end() - byte;
            byte = frame.header.end();
        }
        Stop { byte, damage: None }
    }

    pub(crate) fn apply(&mut self, frame: Frame<'_>) -> Result<(), Damage> {
        let Frame { header, payload } = frame;
        let shard = header.meta.shard;
        let id = header.meta.id;
        start::check_index(id.index)?;

        match header.meta.kind {
            Kind::Start => self.restate(header.position.file, payload)?,
            Kind::Entry => self.append(frame)?,
            Kind::Vote => self.ledger.save_vote(shard, Bytes::copy_from_slice(payload)),
            Kind::Committed => self.ledger.save_committed(shard, Bytes::copy_from_slice(payload)),
            Kind::Truncate => {
                let is_none_kept = header.meta.flags & FLAG_NONE_KEPT != 0;
                let last_kept = if is_none_kept { None } else { Some(id.index) };
                self.truncate(shard, last_kept);
            }
            Kind::Purge => {
                self.found.entry(shard).or_default().drop_before(id.index.next().get());
                self.ledger.purge(shard, id);
            }
            Kind::Remove => {
                self.found.remove(&shard);
                self.ledger.remove(shard);
            }
            Kind::Mark => {}
        }
        Ok(())
    }

    fn append(&mut self, frame: Frame<'_>) -> Result<(), Damage> {
        let Frame { header, payload } = frame;
        let FrameMeta { shard, id, .. } = header.meta;

        let live = self.ledger.groups.get(&shard).and_then(|group| group.live);
        if let Some(live) = live
            && id.index != live.last.next()
        {
            if !self.has_gaps {
                let reason = "an entry does not follow the one before";
                return Err(Damage::Contradiction(reason));
            }
            if id.index <= live.last {
                // The index went backwards, so a truncation frame was lost. The frames
                // between that truncation and this entry may be lost too. The entry that
                // was found at the preceding index may therefore predate the truncation, so
                // drop it as well.
                let last_kept = id.index.get().checked_sub(2).map(LogIndex::new);
                self.truncate(shard, last_kept);
            }
        }

        let mut slot = Slot::new(id.term, payload.len());
        slot.set_position(header.position);
        self.found.entry(shard).or_default().push(id.index, slot);
        self.ledger.append(header.position.file, shard, id.index);
        Ok(())
    }

    fn truncate(&mut self, shard: ShardId, last_kept: Option<LogIndex>) {
        let end = last_kept.map_or(0, |last| last.next().get());
        self.found.entry(shard).or_default().truncate(end);
        self.ledger.truncate_after(shard, last_kept);
    }

    /// Loads the full state from a start frame. The files before it may be missing.
    fn restate(&mut self, file: JournalFileId, payload: &[u8]) -> Result<(), Damage> {
        self.ledger = start::decode(payload)?;
        let groups = &self.ledger.groups;
        self.found.retain(|shard, _| groups.contains_key(shard));
        for (shard, group) in groups {
            self.found.entry(*shard).or_default().keep(group.live);
        }
        self.ledger.start_file(file);
        Ok(())
    }
}
