//! Reads released offsets from the pieces in memory. Never waits for the bucket.

use std::cmp::Reverse;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use quipu_segment::object::{BlockEntry, BlockRead};
use quipu_types::record::BatchHeader;
use quipu_types::{Offset, TimestampMs};

use super::entry::Entry;
use super::miss::{ColdLog, Miss, Want};
use super::piece::Piece;
use super::section::{Location, Section};
use crate::error::ReadError;

const BEFORE_ALL: TimestampMs = TimestampMs::new(i64::MIN);

/// One attempt at a read. It collects the pieces that the next attempt would need again.
pub(crate) struct ColdRead<'a> {
    log: &'a Arc<ColdLog>,
    section: Arc<Section>,
    /// The released end when the attempt began. The section has all retained offsets below it.
    end: Offset,
    pins: Vec<Arc<Piece>>,
}

impl<'a> ColdRead<'a> {
    pub(crate) fn new(log: &'a Arc<ColdLog>) -> Self {
        // In this order, because a release follows the section that allows it.
        let end = log.state.released_end();
        let section = log.state.section();
        Self { log, section, end, pins: Vec::new() }
    }

    /// The offset at which the segments take over.
    pub(crate) const fn end(&self) -> Offset {
        self.end
    }

    /// Reads up to the first block that is not in memory. Only the first block is required.
    pub(crate) fn batches(&mut self, mut read: BlockRead) -> Result<Vec<Bytes>, ReadError> {
        let Some(from) = read.next_offset() else { return Ok(Vec::new()) };
        read.extend(self.block_of_scan(from)?.block());

        let required_count = self.pins.len();
        while let Some(next) = read.next_offset()
            && let Ok(piece) = self.block_at(next)
        {
            read.extend(piece.block());
        }
        self.pins.truncate(required_count);
        Ok(read.finish())
    }

    /// Reads only the batch that contains `offset`.
    pub(crate) fn one_batch(&mut self, offset: Offset) -> Result<Vec<Bytes>, ReadError> {
        // It may have been uploaded and released since the attempt began.
        self.section = self.log.state.section();

        let mut read = BlockRead::new(offset, offset.plus(1), 0);
        read.extend(self.block_at(offset)?.block());
        Ok(read.finish())
    }

    /// The header of the batch that contains `offset`.
    pub(crate) fn header_at(&mut self, offset: Offset) -> Result<BatchHeader, ReadError> {
        let piece = self.block_of_scan(offset)?;
        Ok(piece.block().header_at(offset).expect("a verified block has all its offsets"))
    }

    /// The first record in `offsets` that is not older than `at`.
    pub(crate) fn offset_for_timestamp(
        &mut self,
        at: TimestampMs,
        offsets: &Range<Offset>,
    ) -> Result<Option<(Offset, TimestampMs)>, ReadError> {
        for entry in self.entries_since(at, offsets)? {
            let index = self.get(Want::Index(entry), offsets.start)?;
            for block in index.index().blocks_in(offsets) {
                if block.max_timestamp < Some(at) {
                    continue;
                }

                let piece = self.get(Want::Block(entry, block.clone()), offsets.start)?;
                let hit = piece.block().offset_for_timestamp(at, offsets);
                if hit.is_some() {
                    return Ok(hit);
                }
            }
        }
        Ok(None)
    }

    /// The first record with the largest timestamp in `offsets`, unless that is below `floor`.
    pub(crate) fn offset_of_max_timestamp(
        &mut self,
        floor: TimestampMs,
        offsets: &Range<Offset>,
    ) -> Result<Option<(Offset, TimestampMs)>, ReadError> {
        let mut entries = self.entries_since(floor, offsets)?;
        entries.sort_by_key(|entry| Reverse(entry.max_timestamp));

        let mut max = None;
        for entry in entries {
            if Some(entry.max_timestamp) <= max {
                break;
            }
            max = max.max(self.max_timestamp(entry, offsets)?);
        }

        let Some(max) = max.filter(|max| *max >= floor) else { return Ok(None) };
        self.offset_for_timestamp(max, offsets)
    }

    /// The largest timestamp of an object's records in `offsets`.
    fn max_timestamp(
        &mut self,
        entry: Entry,
        offsets: &Range<Offset>,
    ) -> Result<Option<TimestampMs>, ReadError> {
        let index = self.get(Want::Index(entry), offsets.start)?;
        let mut max = None;
        for block in index.index().blocks_in(offsets).iter().rev() {
            let is_inside =
                offsets.start <= block.offsets.start && block.offsets.end <= offsets.end;
            if is_inside {
                max = max.max(block.max_timestamp);
            } else if block.max_timestamp > max {
                let piece = self.get(Want::Block(entry, block.clone()), offsets.start)?;
                max = max.max(piece.block().max_timestamp(offsets));
            }
        }
        Ok(max)
    }

    /// The entries that end above the log start.
    pub(crate) fn retained_entries(&mut self) -> Result<Vec<Entry>, ReadError> {
        let offsets = self.log.progress().log_start()..self.section.end();
        self.entries_since(BEFORE_ALL, &offsets)
    }

    /// The entries that overlap `offsets`, and may have a record that is not older than `at`.
    fn entries_since(
        &mut self,
        at: TimestampMs,
        offsets: &Range<Offset>,
    ) -> Result<Vec<Entry>, ReadError> {
        let overlaps = |start: Offset, end: Offset| start.max(offsets.start) < end.min(offsets.end);
        let matches =
            |entry: &&Entry| entry.max_timestamp >= at && overlaps(entry.start, entry.end);

        let mut entries: Vec<Entry> = Vec::new();
        if let Some(catalog) = self.section.catalog().copied()
            && catalog.max_timestamp >= at
            && overlaps(catalog.start, catalog.end)
        {
            let piece = self.get(Want::Catalog(catalog), offsets.start)?;
            entries.extend(piece.catalog().entries().iter().filter(matches));
        }
        entries.extend(self.section.entries().iter().filter(matches));
        Ok(entries)
    }

    /// The entry of the object that has `offset`.
    pub(crate) fn entry_at(&mut self, offset: Offset) -> Result<Option<Entry>, ReadError> {
        match self.section.locate(offset) {
            None => Ok(None),
            Some(Location::Object(entry)) => Ok(Some(entry)),
            Some(Location::Catalog(catalog)) => {
                let piece = self.get(Want::Catalog(catalog), offset)?;
                Ok(piece.catalog().find(offset).copied())
            }
        }
    }

    fn block_of_scan(&mut self, offset: Offset) -> Result<Arc<Piece>, ReadError> {
        let mut result = self.block_at(offset);
        if let Err(ReadError::Cold(miss)) = &mut result {
            miss.is_scan = true;
        }
        result
    }

    fn block_at(&mut self, offset: Offset) -> Result<Arc<Piece>, ReadError> {
        let (entry, block) = self.locate_block(offset)?;
        self.get(Want::Block(entry, block), offset)
    }

    fn locate_block(&mut self, offset: Offset) -> Result<(Entry, BlockEntry), ReadError> {
        let entry = self.entry_at(offset)?.ok_or_else(|| self.unreadable(offset))?;
        let index = self.get(Want::Index(entry), offset)?;
        let block = index.index().blocks_in(&(offset..entry.end)).first();
        Ok((entry, block.expect("a verified index covers its object").clone()))
    }

    /// Pins and returns a piece that a read from `offset` needs.
    fn get(&mut self, want: Want, offset: Offset) -> Result<Arc<Piece>, ReadError> {
        let is_trimmed = want.object_offsets().end <= self.log.kept_start();
        if is_trimmed || self.log.is_closed() {
            return Err(self.unreadable(offset));
        }

        let Some(piece) = self.log.piece(&want) else {
            return Err(ReadError::Cold(self.miss(want)));
        };
        piece.mark_used();
        self.pins.push(Arc::clone(&piece));
        Ok(piece)
    }

    fn miss(&self, want: Want) -> Miss {
        Miss {
            log: Arc::clone(self.log),
            section: Arc::clone(&self.section),
            want: Box::new(want),
            pins: self.pins.clone(),
            is_scan: false,
        }
    }

    /// The error for an offset whose object may have been swept. A retained offset is never out of
    /// range, because a consumer would then reset its position.
    fn unreadable(&self, offset: Offset) -> ReadError {
        let progress = self.log.progress();
        if offset < progress.log_start() {
            ReadError::out_of_range(offset, progress)
        } else {
            ReadError::Closed
        }
    }
}

impl Miss {
    /// The misses that a scan would have within `distance_bytes` of this block, as far as the
    /// indexes in memory show them.
    #[must_use]
    pub fn ahead(&self, distance_bytes: u64) -> Vec<Self> {
        let Some((_, first)) = self.scanned_block() else { return Vec::new() };
        let mut read = ColdRead::new(&self.log);
        let mut offset = first.offsets.end;
        let mut passed_bytes = first.size_bytes();

        let mut misses = Vec::new();
        while offset < read.end && passed_bytes < distance_bytes {
            read.pins.clear();
            let (entry, block) = match read.locate_block(offset) {
                Ok(found) => found,
                Err(ReadError::Cold(miss)) => {
                    misses.push(miss);
                    break;
                }
                Err(_) => break,
            };
            offset = block.offsets.end;
            passed_bytes += block.size_bytes();

            let want = Want::Block(entry, block);
            if self.log.piece(&want).is_none() {
                misses.push(Self { is_scan: true, ..read.miss(want) });
            }
        }
        misses
    }
}
