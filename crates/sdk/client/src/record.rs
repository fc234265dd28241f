//! Records to publish, records that were read, and receipts for stored records.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use quipu_types::TimestampMs;
use quipu_types::dead_letters::REDRIVE_COUNT;
use quipu_types::record::RecordHeader;
use quipu_types::stream::request::SUBJECT_HEADER;
use quipu_types::stream::{AUTHOR_HEADER, DELETED_HEADER, REQUEST_HEADER, REVISION_HEADER};

use crate::convert::{IntoName, IntoPayload};

/// The header that holds the original timestamp of a redriven event (a dead letter that was
/// published again). The record's own timestamp is the time of the redrive, and retention is
/// measured from that time.
pub const REDRIVE_TIMESTAMP: &str = "quipu-redrive-timestamp";

/// An event to be published.
///
/// ```
/// use quipu_client::NewRecord;
///
/// let record = NewRecord::new("fees", r#"{"amount":120}"#).key("T-1").header("source", "desk");
/// assert_eq!(record.key.as_deref(), Some(&b"T-1"[..]));
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewRecord {
    /// The topic's name.
    pub topic: Arc<str>,
    /// The partition chosen by the caller. If unset, the key selects the partition, and records
    /// without a key are spread over all partitions.
    pub partition: Option<u32>,
    /// The key. Events with the same key stay in order.
    pub key: Option<Bytes>,
    /// The payload. `None` is a tombstone.
    pub value: Option<Bytes>,
    /// The headers, in order. Keys may repeat.
    pub headers: Vec<RecordHeader>,
    /// When the event occurred. Defaults to the current time.
    pub timestamp: Option<TimestampMs>,
}

impl NewRecord {
    /// Creates an event for `topic`.
    #[must_use]
    pub fn new(topic: impl IntoName, value: impl IntoPayload) -> Self {
        Self {
            topic: topic.into_name(),
            partition: None,
            key: None,
            value: Some(value.into_payload()),
            headers: Vec::new(),
            timestamp: None,
        }
    }

    /// Creates a record with a key and no value. In a compacted topic it deletes the key.
    #[must_use]
    pub fn tombstone(topic: impl IntoName, key: impl IntoPayload) -> Self {
        Self { value: None, ..Self::new(topic, Bytes::new()).key(key) }
    }

    /// Sets the key.
    #[must_use]
    pub fn key(self, key: impl IntoPayload) -> Self {
        Self { key: Some(key.into_payload()), ..self }
    }

    /// Adds a header.
    #[must_use]
    pub fn header(mut self, key: impl Into<String>, value: impl IntoPayload) -> Self {
        self.headers.push(RecordHeader::new(key, Some(value.into_payload())));
        self
    }

    /// Adds a header whose value is null, which is different from an empty value.
    #[must_use]
    pub fn null_header(mut self, key: impl Into<String>) -> Self {
        self.headers.push(RecordHeader::new(key, None));
        self
    }

    /// Sets the time at which the event occurred, as a [`std::time::SystemTime`] or a
    /// [`TimestampMs`]. Retention counts from this time: an event that is older than its topic's
    /// `retention-time` is stored and then deleted, and the producer logs a warning.
    #[must_use]
    pub fn timestamp(self, timestamp: impl Into<TimestampMs>) -> Self {
        Self { timestamp: Some(timestamp.into()), ..self }
    }

    /// Sets the partition, regardless of the key.
    #[must_use]
    pub fn partition(self, partition: u32) -> Self {
        Self { partition: Some(partition), ..self }
    }
}

/// Confirmation that an event is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Receipt {
    /// The topic's name.
    pub topic: Arc<str>,
    /// The partition that the event was written to.
    pub partition: u32,
    /// The event's offset. It is `None` with acks `none` and `leader`. It is also `None` if a retry
    /// arrived so late that the server knew that the event was stored, but no longer knew its
    /// offset.
    pub offset: Option<u64>,
    /// The timestamp readers will see. For a store, it is the client's time of the response.
    pub timestamp: TimestampMs,
    /// Whether a retry found the event already stored.
    pub is_duplicate: bool,
}

/// An event that was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The topic's name.
    pub topic: Arc<str>,
    /// The partition it was read from.
    pub partition: u32,
    /// The offset in the partition. Offsets are consecutive from 0 and never change.
    pub offset: u64,
    /// When the event occurred or when it was stored, depending on the topic's configuration.
    pub timestamp: TimestampMs,
    /// The key.
    pub key: Option<Bytes>,
    /// The payload. `None` is a tombstone.
    pub value: Option<Bytes>,
    /// The headers, in order. Keys may repeat.
    pub headers: Vec<RecordHeader>,
    /// Whether the topic is a store. In other topics, a publisher can set any header.
    pub is_in_store: bool,
}

impl Record {
    /// The value of the first header with this key, or `Some(None)` if that value is null.
    #[must_use]
    pub fn header(&self, key: &str) -> Option<Option<&Bytes>> {
        self.headers.iter().find(|header| header.key() == key).map(RecordHeader::value)
    }

    /// The value of the first header with this key, unless it is missing, null or not UTF-8.
    #[must_use]
    pub fn header_text(&self, key: &str) -> Option<&str> {
        str::from_utf8(self.header(key)??).ok()
    }

    /// The event's number in its stream, from 1, if it was appended to a store.
    #[must_use]
    pub fn revision(&self) -> Option<u64> {
        self.store_header(REVISION_HEADER)?.parse().ok()
    }

    /// The principal that appended the event to a store, as verified by the cluster.
    #[must_use]
    pub fn author(&self) -> Option<&str> {
        self.store_header(AUTHOR_HEADER)
    }

    /// The subject, if the event was stored by [`crate::stream::Streams::request`].
    #[must_use]
    pub fn request_subject(&self) -> Option<&str> {
        self.store_header(REQUEST_HEADER)?;
        self.header_text(SUBJECT_HEADER)
    }

    /// A header that only the leader writes in a store, and that proves nothing elsewhere.
    fn store_header(&self, key: &str) -> Option<&str> {
        if self.is_in_store { self.header_text(key) } else { None }
    }

    /// Whether a record of a store is an event of its stream, and neither a redriven copy nor the
    /// mark of a deletion.
    #[must_use]
    pub fn is_stream_event(&self) -> bool {
        self.revision().is_some() && self.header(DELETED_HEADER).is_none()
    }

    /// Whether the event has been redriven. In a store, such a copy has no revision and no author.
    #[must_use]
    pub fn is_copy(&self) -> bool {
        self.header(REDRIVE_COUNT).is_some()
    }

    /// When the event originally occurred. This is its timestamp, except for a redriven dead
    /// letter, whose timestamp is the time of the redrive.
    #[must_use]
    pub fn happened_at(&self) -> TimestampMs {
        self.header_text(REDRIVE_TIMESTAMP)
            .and_then(|text| text.parse().ok())
            .map_or(self.timestamp, TimestampMs::new)
    }
}

/// A partition, identified by its topic's name and its index.
///
/// ```
/// use quipu_client::TopicPartition;
///
/// assert_eq!(TopicPartition::new("fees", 3).to_string(), "fees/3");
/// ```
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TopicPartition {
    /// The topic's name.
    pub topic: Arc<str>,
    /// The index of the partition.
    pub partition: u32,
}

impl TopicPartition {
    /// Creates a `TopicPartition` from a topic name and a partition index.
    pub fn new(topic: impl IntoName, partition: u32) -> Self {
        Self { topic: topic.into_name(), partition }
    }
}

impl fmt::Display for TopicPartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.topic, self.partition)
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    #[test]
    fn a_record_is_built_from_borrowed_values_and_a_system_time() {
        let topic = "fees".to_owned();
        let text = "T-1".to_owned();
        let bytes = [1_u8, 2];
        let record = NewRecord::new(&topic, &bytes[..1]).key(&text).header("id", text.as_str());
        let record = record.timestamp(UNIX_EPOCH + Duration::from_secs(7));
        let owned = NewRecord::new(topic, bytes[..1].to_vec()).key(text.clone()).header("id", text);
        assert_eq!(record, owned.timestamp(TimestampMs::new(7_000)));
    }

    #[test]
    fn only_a_header_with_a_text_value_has_a_text() {
        let NewRecord { topic, key, value, headers, .. } =
            NewRecord::new("fees", "").header("id", "T-1").null_header("null").header("b", b"\xff");
        let timestamp = TimestampMs::new(0);
        let record = Record {
            topic,
            partition: 0,
            offset: 0,
            timestamp,
            key,
            value,
            headers,
            is_in_store: false,
        };
        assert_eq!(record.header("null"), Some(None));
        let texts = ["id", "null", "b", "missing"].map(|key| record.header_text(key));
        assert_eq!(texts, [Some("T-1"), None, None, None]);
    }
}
