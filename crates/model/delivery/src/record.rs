//! What a queue reads from a record.

use quipu_types::TimestampMs;
use quipu_types::dead_letters::REDRIVE_GROUP;
use quipu_types::queue::{DUE_HEADER, Order, QueueId, QueueSettings, TYPE_HEADER};
use quipu_types::record::Record;

use crate::command::NO_KEY;

/// The bytes that each header counts toward a record's size, in addition to its name and value.
/// Even an empty header takes space in a response.
const HEADER_OVERHEAD_BYTES: usize = 8;

/// The definition of the queue that a job works for.
#[derive(Clone, Copy, Debug)]
pub struct Subject<'a> {
    pub id: QueueId,
    pub name: &'a str,
    pub settings: &'a QueueSettings,
}

/// Whether the queue `name` delivers a record: it has one of the queue's types, and was not redriven
/// for another name.
#[must_use]
pub fn delivers(record: &Record, name: &str, settings: &QueueSettings) -> bool {
    settings.delivers(header_text(record, TYPE_HEADER).map(str::as_bytes))
        && header_text(record, REDRIVE_GROUP).is_none_or(|target| target == name)
}

/// The due time of a record, rounded up. A header that is not a number is ignored.
#[must_use]
pub fn due(record: &Record) -> Option<TimestampMs> {
    quipu_types::queue::parse_due(record.header(DUE_HEADER)??)
}

pub(crate) fn header_text<'a>(record: &'a Record, header: &str) -> Option<&'a str> {
    str::from_utf8(record.header(header)??).ok()
}

/// The hash by which a record without a delay waits for earlier records.
pub(crate) fn key_hash(record: &Record, order: Order) -> u32 {
    let key = record.key.as_ref().filter(|_| order == Order::Key);
    key.map_or(NO_KEY, |key| crc32c::crc32c(key).max(NO_KEY + 1))
}

/// A time in whole seconds, as an entry stores it.
pub(crate) fn to_seconds(time: TimestampMs) -> u32 {
    u32::try_from(time.get().max(0) / 1_000).unwrap_or(u32::MAX)
}

pub(crate) fn from_seconds(seconds: u32) -> TimestampMs {
    TimestampMs::new(i64::from(seconds) * 1_000)
}

/// The size with which a record counts in a `Receive`.
#[must_use]
pub fn size(record: &Record) -> u32 {
    let key_bytes = record.key.as_ref().map_or(0, |key| key.len());
    let value_bytes = record.value.as_ref().map_or(0, |value| value.len());
    let mut header_bytes = 0;
    for header in &record.headers {
        header_bytes += HEADER_OVERHEAD_BYTES + header.key().len();
        header_bytes += header.value().map_or(0, |value| value.len());
    }
    u32::try_from(key_bytes + value_bytes + header_bytes).unwrap_or(u32::MAX)
}
