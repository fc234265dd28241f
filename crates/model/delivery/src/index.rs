//! The rows that are derived from the delayed records and the markers of a partition
//! (`docs/formats/queues.md`).

use std::collections::BTreeMap;
use std::ops::Range;

use quipu_types::dead_letters::REDRIVE_GROUP;
use quipu_types::queue::{QueueId, TICKET_HEADER, TYPE_HEADER, TicketHash};
use quipu_types::record::Record;
use quipu_types::{Offset, TimestampMs};
use serde::{Deserialize, Serialize};

use crate::command::{self, Target, Undecodable};
use crate::marker::{Mark, Payload};
use crate::record::{due, header_text, size};
use crate::waiting::DueKey;

/// The first byte of each kind of key.
const DELAY: u8 = 0;
const CANCELLATION: u8 = 1;
const MARK: u8 = 2;

/// A key and its value.
pub type Row = (Vec<u8>, Vec<u8>);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot read the index of delays: {0}")]
pub struct IndexError(pub String);

/// The rows of one partition, ordered by key. A read must fail if the index was discarded since the
/// last call of [`Self::covered`].
pub trait Index {
    /// The offsets whose rows are all present. A trim alone does not raise their start.
    fn covered(&self) -> Range<Offset>;

    /// The current start of the partition's log.
    fn log_start(&self) -> Offset;

    /// The first `rows_max` rows in `start..end`.
    ///
    /// # Errors
    /// [`IndexError`].
    fn scan(&self, start: &[u8], end: &[u8], rows_max: usize) -> Result<Vec<Row>, IndexError>;

    /// # Errors
    /// [`IndexError`].
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, IndexError> {
        Ok(self.scan(key, &successor(key), 1)?.pop().map(|(_, value)| value))
    }
}

/// An index for tests.
#[derive(Clone, Debug, Default)]
pub struct MemoryIndex {
    pub rows: BTreeMap<Vec<u8>, Vec<u8>>,
    pub covered: Range<Offset>,
    pub log_start: Offset,
}

impl Index for MemoryIndex {
    fn covered(&self) -> Range<Offset> {
        self.covered.clone()
    }

    fn log_start(&self) -> Offset {
        self.log_start
    }

    fn scan(&self, start: &[u8], end: &[u8], rows_max: usize) -> Result<Vec<Row>, IndexError> {
        let rows = self.rows.range(start.to_vec()..end.to_vec()).take(rows_max);
        Ok(rows.map(|(key, value)| (key.clone(), value.clone())).collect())
    }
}

/// Why a record waits for a time.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Delay {
    /// The hashes are those of the record's type, and of the name that it was redriven for.
    Published {
        bytes: u32,
        type_hash: Option<u64>,
        name_hash: Option<u64>,
        ticket: Option<TicketHash>,
    },
    Postponed {
        first_id: QueueId,
    },
}

/// The row of a record, if it is delayed.
#[must_use]
pub fn record_row(offset: Offset, record: &Record) -> Option<Row> {
    let key = due_key(offset, record)?;
    let delay = Delay::Published {
        bytes: size(record),
        type_hash: header_text(record, TYPE_HEADER).map(text_hash),
        name_hash: header_text(record, REDRIVE_GROUP).map(text_hash),
        ticket: ticket(record),
    };
    Some((delay_key(key), command::encode(&(offset, delay))))
}

/// The rows of the marker at the offset `marker`. They replace earlier rows with the same keys.
///
/// # Errors
/// [`Undecodable`].
pub fn marker_rows(marker: Offset, payload: &[u8]) -> Result<Vec<Row>, Undecodable> {
    let mut rows = Vec::new();
    match command::decode::<Payload>(payload)? {
        Payload::Cancelled(targets) | Payload::Renewed(targets) => {
            for (due, target) in targets {
                rows.push((cancellation_key(due, target), command::encode(&marker)));
            }
        }
        Payload::Marked(first_id, marks) => {
            for (offset, mark) in marks {
                rows.push((mark_key(first_id, offset), command::encode(&(marker, mark))));
                if let Mark::Postponed { until, .. } = mark {
                    let mut key = delay_key(DueKey { time: until, offset });
                    key.extend(first_id.get().to_be_bytes());
                    rows.push((key, command::encode(&(marker, Delay::Postponed { first_id }))));
                }
            }
        }
    }
    Ok(rows)
}

/// The offset of the record or marker from which a row with this value was derived.
#[must_use]
pub fn row_source(value: &[u8]) -> Option<Offset> {
    postcard::from_bytes(value).ok()
}

/// Times before 1970 count as 0, so that the bytes of keys sort as their times do.
pub(crate) fn due_key(offset: Offset, record: &Record) -> Option<DueKey> {
    Some(DueKey { time: due(record)?.max(TimestampMs::new(0)), offset })
}

pub(crate) fn ticket(record: &Record) -> Option<TicketHash> {
    TicketHash::from_header(record.header(TICKET_HEADER)??)
}

/// FNV-1a. It need not resist attacks, because a publisher may choose any type anyway.
pub(crate) fn text_hash(text: &str) -> u64 {
    let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    text.bytes().fold(0xcbf2_9ce4_8422_2325, step)
}

fn key_of(kind: u8, first: [u8; 8], rest: &[u8]) -> Vec<u8> {
    [[kind].as_slice(), first.as_slice(), rest].concat()
}

pub(crate) fn delay_key(key: DueKey) -> Vec<u8> {
    key_of(DELAY, key.time.get().to_be_bytes(), &key.offset.get().to_be_bytes())
}

pub(crate) fn parse_delay_key(key: &[u8]) -> Option<DueKey> {
    let (time, rest) = key.get(1..)?.split_first_chunk::<8>()?;
    let time = TimestampMs::new(i64::from_be_bytes(*time));
    let offset = Offset::new(u64::from_be_bytes(*rest.first_chunk::<8>()?));
    Some(DueKey { time, offset })
}

pub(crate) fn cancellation_key(due: TimestampMs, target: Target) -> Vec<u8> {
    key_of(CANCELLATION, due.get().to_be_bytes(), &command::encode(&target))
}

/// The keys of the cancellations that are due from `first` to `last`.
pub(crate) fn cancellation_keys(first: TimestampMs, last: TimestampMs) -> Range<Vec<u8>> {
    let start = key_of(CANCELLATION, first.get().to_be_bytes(), &[]);
    let end = key_of(CANCELLATION, last.get().to_be_bytes(), &[u8::MAX]);
    start..end
}

pub(crate) fn mark_key(first_id: QueueId, offset: Offset) -> Vec<u8> {
    key_of(MARK, first_id.get().to_be_bytes(), &offset.get().to_be_bytes())
}

/// The lowest key above `key`.
pub(crate) fn successor(key: &[u8]) -> Vec<u8> {
    [key, [0].as_slice()].concat()
}
