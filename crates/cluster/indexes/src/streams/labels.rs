//! The rows of labelled streams. Unlike those of events, they are a fold of the log: an event changes
//! the rows that earlier events left. Byte tables: `docs/formats/indexes.md`.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quipu_kv::{Change, IndexTable, WriteBatch};
use quipu_partition::PartitionHandle;
use quipu_types::record::Record;
use quipu_types::stream::{Entry, Label, Labelled, Origin};
use quipu_types::{Offset, PartitionId, TimestampMs};

use super::rows::{EventRow, hash, revision_key};
use crate::error::{IndexError, Result};
use crate::row::{self, Keys, Row};

/// The byte after the partition in a key. Persisted; never reuse.
pub(crate) const OPEN: u8 = 16;
pub(crate) const CLOSED: u8 = 17;
pub(crate) const TALLY: u8 = 18;
const MARK: u8 = 19;

/// The number of offsets in a block. Closed streams are tallied by the block of their first event.
/// A trim therefore invalidates only the tallies of the block in which the log starts.
pub(crate) const BLOCK_OFFSETS: u64 = 4_096;

pub(crate) fn block_start(offset: Offset) -> Offset {
    Offset::new(offset.get() - offset.get() % BLOCK_OFFSETS)
}

pub(crate) fn key(partition: PartitionId, section: u8, offset: Offset) -> Vec<u8> {
    Keys::STREAMS.row(partition, &[&[section], &offset.get().to_be_bytes()])
}

pub(crate) fn is_in_section(key: &[u8], partition: PartitionId, section: u8) -> bool {
    key.starts_with(&Keys::STREAMS.row(partition, &[&[section]]))
}

/// The key of a row that exists once the partition has had a label.
pub(crate) fn mark_key(partition: PartitionId) -> Vec<u8> {
    Keys::STREAMS.row(partition, &[&[MARK]])
}

impl Row for Labelled {
    fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::new();
        bytes.put_u64(self.first_offset.get());
        bytes.put_u64(self.head);
        bytes.put_i64(self.created_at.get());
        bytes.put_i64(self.updated_at.get());
        bytes.put_i64(self.open_until.get());
        bytes.put_u128(self.tenant_hash);
        bytes.put_slice(self.label.to_string().as_bytes());
        bytes.freeze()
    }

    fn decode(mut bytes: &[u8]) -> Option<Self> {
        Some(Self {
            first_offset: Offset::new(bytes.try_get_u64().ok()?),
            head: bytes.try_get_u64().ok()?,
            created_at: TimestampMs::new(bytes.try_get_i64().ok()?),
            updated_at: TimestampMs::new(bytes.try_get_i64().ok()?),
            open_until: TimestampMs::new(bytes.try_get_i64().ok()?),
            tenant_hash: bytes.try_get_u128().ok()?,
            label: Label::decode(bytes).ok()?,
        })
    }
}

/// The number of closed streams with one text that start in one block.
pub(crate) struct Tally {
    /// The last offset of the block, with which the row is trimmed.
    last_offset: Offset,
    pub(crate) streams: u64,
    pub(crate) text: String,
}

impl Row for Tally {
    fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::new();
        bytes.put_u64(self.last_offset.get());
        bytes.put_u64(self.streams);
        bytes.put_slice(self.text.as_bytes());
        bytes.freeze()
    }

    fn decode(mut bytes: &[u8]) -> Option<Self> {
        let last_offset = Offset::new(bytes.try_get_u64().ok()?);
        let streams = bytes.try_get_u64().ok()?;
        Some(Self { last_offset, streams, text: str::from_utf8(bytes).ok()?.to_owned() })
    }
}

/// Adds to `batch` what `events` change, in an index that starts at `start` and ends before them.
pub(crate) fn fold(
    table: &IndexTable,
    handle: &PartitionHandle,
    start: Offset,
    events: &[(Offset, Record)],
    batch: &mut WriteBatch,
) -> Result<()> {
    if events.is_empty() {
        return Ok(());
    }
    // A store without labels pays for one lookup per step, and not per append.
    let mark = mark_key(handle.id());
    if table.get(&mark)?.is_none() {
        if events.iter().all(|(_, event)| Label::of(event).is_none()) {
            return Ok(());
        }
        // The value is the highest offset, so that the row is never trimmed.
        batch.push(Change::Put(mark, Bytes::from_static(&[u8::MAX; 8])));
    }

    let mut fold = Fold { table, handle, start, firsts: BTreeMap::new(), changed: BTreeMap::new() };
    for (offset, event) in events {
        fold.follow(*offset, event)?;
    }
    for (key, value) in fold.changed {
        batch.push(match value {
            Some(value) => Change::Put(key, value),
            None => Change::Delete(key),
        });
    }
    Ok(())
}

/// The table as one step has changed it so far.
struct Fold<'a> {
    table: &'a IndexTable,
    handle: &'a PartitionHandle,
    start: Offset,
    /// The first events in this step, by the name of their stream.
    firsts: BTreeMap<&'a [u8], (Offset, &'a Record)>,
    changed: BTreeMap<Vec<u8>, Option<Bytes>>,
}

impl<'a> Fold<'a> {
    fn follow(&mut self, offset: Offset, event: &'a Record) -> Result<()> {
        let entry = Entry::of(event).expect("only the events of streams are folded");
        if entry.head.revision == 1 {
            self.firsts.insert(entry.stream, (offset, event));
        }
        let Some(first_offset) = self.first_offset(entry.stream)? else { return Ok(()) };

        let mut before = self.take(first_offset)?;
        if before.is_none() && Label::of(event).is_some() {
            before = self.new_stream(entry.stream, first_offset)?;
        }
        match before.and_then(|stream| stream.follow(event)) {
            Some(after) => self.put(&after),
            None => Ok(()),
        }
    }

    /// `None` if the index does not cover the stream's first event.
    fn first_offset(&self, name: &[u8]) -> Result<Option<Offset>> {
        let offset = match self.firsts.get(name) {
            Some((offset, _)) => Some(*offset),
            None => {
                self.get::<EventRow>(&revision_key(self.handle.id(), name, 1))?.map(|it| it.offset)
            }
        };
        Ok(offset.filter(|offset| *offset >= self.start))
    }

    fn new_stream(&self, name: &[u8], first_offset: Offset) -> Result<Option<Labelled>> {
        if let Some((_, first)) = self.firsts.get(name) {
            return Ok(Some(Labelled::new(first_offset, Origin::of(first))));
        }
        if first_offset < self.handle.progress().log_start() {
            return Ok(None);
        }

        let first = self.get::<EventRow>(&revision_key(self.handle.id(), name, 1))?;
        let origin = first.and_then(|row| row.origin).ok_or_else(IndexError::malformed_row)?;
        Ok(Some(Labelled::new(first_offset, origin)))
    }

    fn take(&mut self, first_offset: Offset) -> Result<Option<Labelled>> {
        for section in [OPEN, CLOSED] {
            let key = key(self.handle.id(), section, first_offset);
            if let Some(stream) = self.get::<Labelled>(&key)? {
                self.changed.insert(key, None);
                self.tally(&stream, -1)?;
                return Ok(Some(stream));
            }
        }
        Ok(None)
    }

    fn put(&mut self, stream: &Labelled) -> Result<()> {
        let section = if stream.label.phase.is_open() { OPEN } else { CLOSED };
        let key = key(self.handle.id(), section, stream.first_offset);
        self.changed.insert(key, Some(stream.encode()));
        self.tally(stream, 1)
    }

    fn tally(&mut self, stream: &Labelled, change: i64) -> Result<()> {
        if stream.label.phase.is_open() {
            return Ok(());
        }
        let block = block_start(stream.first_offset);
        let text = stream.label.text.clone();
        let mut key = key(self.handle.id(), TALLY, block);
        key.extend(hash(text.as_bytes(), &[]));

        let before: u64 = self.get::<Tally>(&key)?.map_or(0, |tally| tally.streams);
        let Some(streams) = before.checked_add_signed(change) else {
            return Err(IndexError::damaged("a closed stream is not tallied"));
        };
        let tally = Tally { last_offset: block.plus(BLOCK_OFFSETS - 1), streams, text };
        self.changed.insert(key, (streams > 0).then(|| tally.encode()));
        Ok(())
    }

    fn get<T: Row>(&self, key: &[u8]) -> Result<Option<T>> {
        let value = match self.changed.get(key) {
            Some(value) => value.clone(),
            None => self.table.get(key)?,
        };
        value.as_deref().map(row::decode).transpose()
    }
}
