//! The values in the calls with which an operator lists and changes the records of a queue.

use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{EntryState, QueueError};
use crate::limits::QUEUE_CALL_ITEMS_MAX;
use crate::{Offset, TimestampMs};

/// A listing shows this many bytes of a key, which bounds the size of a page.
const LISTED_KEY_BYTES_MAX: usize = 256;

/// Selects unsettled records of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Selection {
    /// It may reach beyond both ends of the log.
    pub offsets: Range<Offset>,
    pub key: Option<Bytes>,
    pub state: Option<EntryState>,
}

/// A record that a queue has yet to settle.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unsettled {
    pub offset: Offset,
    pub state: EntryState,
    pub timestamp: TimestampMs,
    /// The result of [`listed_key`].
    pub key: Option<Bytes>,
    /// The end of its lock, delay or pause.
    pub until: Option<TimestampMs>,
    pub deliveries: u32,
    pub is_exhausted: bool,
}

/// The result of scanning the start of a [`Selection`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnsettledPage {
    /// In offset order. It can be empty although the scan is not complete.
    pub records: Vec<Unsettled>,
    /// The offsets that remain to be scanned. They end at the high watermark or below it.
    pub rest: Range<Offset>,
    /// The bytes that the scan has read from the log.
    pub read_bytes: u64,
}

/// What an operator does with an unsettled record. The order of variants is persisted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Verb {
    /// Settles the record as not handled.
    Drop,
    /// Gives the caller an exhausted lock. The caller stores the dead letter, and then acks.
    DeadLetter,
    /// Ends the record's delay or pause.
    Run,
}

/// A [`Verb`] for some records of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Revision {
    pub verb: Verb,
    pub offsets: Vec<Offset>,
    /// Whether to drop or dead-letter a record although a receiver holds its lock.
    pub includes_locked: bool,
}

/// The result of a [`Verb`] for one record. The order of variants is persisted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ReviseOutcome {
    /// The verb took effect.
    Done,
    /// The record is not in the queue, possibly because of an earlier attempt of the same call.
    AlreadySettled,
    /// A receiver holds the record's lock. Nothing changed.
    Locked,
    /// The record has no delay or pause to end. Nothing changed.
    NotWaiting,
}

/// The records of one partition that a purge drops. Both bounds are fixed before the first attempt,
/// so that a repeated purge drops nothing more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Purge {
    /// The records from this offset on stay.
    pub end: Offset,
    /// The records that are due after this time stay. With `None`, they are dropped too.
    pub due_by: Option<TimestampMs>,
}

/// What a purge would do in one partition now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PurgePreview {
    /// The high watermark.
    pub end: Offset,
    /// The time on the leader's clock.
    pub now: TimestampMs,
    /// The unsettled records other than `delayed`.
    pub due: u64,
    /// The records whose due time has not arrived.
    pub delayed: u64,
    /// The delays have not been counted yet, so both numbers may be far off.
    pub is_counting: bool,
}

impl Selection {
    /// # Errors
    /// [`QueueError::ReversedRange`].
    pub fn check(&self) -> Result<(), QueueError> {
        let Range { start, end } = self.offsets;
        if start > end {
            return Err(QueueError::ReversedRange { start: start.get(), end: end.get() });
        }
        Ok(())
    }

    /// Whether a record in the range is selected.
    #[must_use]
    pub fn matches(&self, key: Option<&[u8]>, state: EntryState) -> bool {
        self.key.as_deref().is_none_or(|wanted| Some(wanted) == key)
            && self.state.is_none_or(|wanted| wanted == state)
    }
}

impl Revision {
    /// # Errors
    /// [`QueueError::Offsets`].
    pub fn check(&self) -> Result<(), QueueError> {
        let count = self.offsets.len();
        let is_valid =
            (1..=QUEUE_CALL_ITEMS_MAX).contains(&count) && self.offsets.is_sorted_by(|a, b| a < b);
        if is_valid { Ok(()) } else { Err(QueueError::Offsets { count }) }
    }
}

/// The start of a key. It is a copy, so that it does not keep the record's batch in memory.
#[must_use]
pub fn listed_key(key: &[u8]) -> Bytes {
    Bytes::copy_from_slice(&key[..key.len().min(LISTED_KEY_BYTES_MAX)])
}
