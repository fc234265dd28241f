//! A single record, as producers publish it and readers receive it.

use std::fmt;

use bytes::Bytes;

use crate::TimestampMs;

/// One event.
///
/// A null value is a tombstone, and is different from an empty value. Null and empty are also
/// different for keys and for header values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Record {
    /// The time of the event, in milliseconds since the Unix epoch. With timestamp type log-append,
    /// readers see the leader's time instead.
    pub timestamp: TimestampMs,
    /// Determines the partition, and which records compaction keeps.
    pub key: Option<Bytes>,
    /// The payload.
    pub value: Option<Bytes>,
    /// The headers, in order. A key may occur more than once.
    pub headers: Vec<RecordHeader>,
}

impl Record {
    /// The value of the first header with this key, or `Some(None)` if that value is null.
    #[must_use]
    pub fn header(&self, key: &str) -> Option<Option<&Bytes>> {
        self.headers.iter().find(|header| header.key() == key).map(RecordHeader::value)
    }
}

/// A name and an optional value, attached to a record.
#[derive(Clone, PartialEq, Eq)]
pub struct RecordHeader {
    /// Always valid UTF-8, which every constructor ensures.
    key: Bytes,
    value: Option<Bytes>,
}

impl RecordHeader {
    /// Creates a header.
    #[must_use]
    pub fn new(key: impl Into<String>, value: Option<Bytes>) -> Self {
        Self { key: Bytes::from(key.into()), value }
    }

    /// A header whose key is a slice of a batch; `None` unless the key is UTF-8.
    pub(super) fn from_stored(key: Bytes, value: Option<Bytes>) -> Option<Self> {
        std::str::from_utf8(&key).ok()?;
        Some(Self { key, value })
    }

    /// The name.
    #[must_use]
    pub fn key(&self) -> &str {
        std::str::from_utf8(&self.key).expect("the key was checked when the header was created")
    }

    /// The value. `None` means null, which is different from an empty value.
    #[must_use]
    pub const fn value(&self) -> Option<&Bytes> {
        self.value.as_ref()
    }
}

impl fmt::Debug for RecordHeader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RecordHeader")
            .field("key", &self.key())
            .field("value", &self.value)
            .finish()
    }
}
