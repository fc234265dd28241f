//! The id of an event.

use std::cell::Cell;
use std::fmt;

use bytes::Bytes;
use quipu_client::framework::wall;
use quipu_client::{Record, TimestampMs};
use quipu_types::dead_letters::origin;
use quipu_worker::REDRIVE_ORIGIN;
use uuid::Uuid;

use super::attributes::ATTRIBUTE_BYTES_MAX;

/// Identifies an event. An event that is delivered again has the same id.
///
/// A [`crate::Bus`] generates UUIDs. Other producers may use any text of up to 512 bytes. The id of
/// a record that carries none is `topic/partition@offset`; for a redriven dead letter, this is the
/// position of the original record.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EventId(Bytes);

thread_local! {
    /// The last id that this thread generated, and when.
    static LAST: Cell<Option<(TimestampMs, u128)>> = const { Cell::new(None) };
}

impl EventId {
    /// Generates a version 7 UUID. Within a millisecond it increments the previous one (RFC 9562,
    /// section 6.2), which saves a system call for random bytes per event.
    pub(crate) fn generate() -> Self {
        let now = wall();
        let id = if let Some((generated_at, last_id)) = LAST.get()
            && generated_at == now
        {
            last_id + 1
        } else {
            Uuid::now_v7().as_u128()
        };
        LAST.set(Some((now, id)));
        Self::of_uuid(Uuid::from_u128(id))
    }

    pub(crate) fn of_uuid(id: Uuid) -> Self {
        Self::of_text(id.hyphenated().encode_lower(&mut Uuid::encode_buffer()))
    }

    /// The length of `text` is checked when an envelope is read or written.
    pub(crate) fn of_text(text: &str) -> Self {
        Self(Bytes::copy_from_slice(text.as_bytes()))
    }

    pub(super) fn of_position(record: &Record) -> Self {
        match origin_of(record) {
            Some(first_position) => Self::of_text(first_position),
            None => Self(origin(&record.topic, record.partition, record.offset).into()),
        }
    }

    /// The id as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        str::from_utf8(&self.0).expect("every constructor takes text")
    }

    pub(super) fn to_bytes(&self) -> Bytes {
        self.0.clone()
    }
}

/// The position `topic/partition@offset` at which a redriven dead letter was first stored.
pub(crate) fn origin_of(record: &Record) -> Option<&str> {
    let value = record.header(REDRIVE_ORIGIN).flatten()?;
    str::from_utf8(value).ok().filter(|origin| (1..=ATTRIBUTE_BYTES_MAX).contains(&origin.len()))
}

impl fmt::Display for EventId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl fmt::Debug for EventId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
    }
}
