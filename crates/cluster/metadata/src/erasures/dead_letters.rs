//! Recognises the dead letter of an erased record.
//!
//! A consumer that had a record before its erasure can send a dead letter at any later time. That
//! copy is above the end offsets of the erasure, so it is recognised by the origin in its headers.

use quipu_types::erasure::Erasure;
use quipu_types::record::Record;
use quipu_types::{Offset, PartitionId, PartitionIndex, TopicName};

use crate::image::Image;

const TOPIC_HEADER: &str = "quipu-dlq-topic";
const PARTITION_HEADER: &str = "quipu-dlq-partition";
/// A header that every dead letter has.
pub const OFFSET_HEADER: &str = "quipu-dlq-offset";

/// Whether `record` is the dead letter of a record that `erasure` covers.
#[must_use]
pub fn is_erased_by(erasure: &Erasure, image: &Image, record: &Record) -> bool {
    let Some((partition, offset)) = origin(image, record) else { return false };
    erasure.erases(partition, offset, record.key.as_deref())
}

/// Like [`is_erased_by`], for all stored erasures.
#[must_use]
pub fn is_erased(image: &Image, record: &Record) -> bool {
    let Some((partition, offset)) = origin(image, record) else { return false };
    image.erasures.all().any(|erasure| erasure.erases(partition, offset, record.key.as_deref()))
}

fn origin(image: &Image, record: &Record) -> Option<(PartitionId, Offset)> {
    // No offset is above `i64::MAX`.
    let offset = u64::try_from(header(record, OFFSET_HEADER)?.parse::<i64>().ok()?).ok()?;
    let index = PartitionIndex::new(header(record, PARTITION_HEADER)?.parse().ok()?);
    let name = TopicName::new(header(record, TOPIC_HEADER)?).ok()?;
    Some((PartitionId::new(image.topic(&name)?.id, index), Offset::new(offset)))
}

fn header<'a>(record: &'a Record, key: &str) -> Option<&'a str> {
    let header = record.headers.iter().find(|header| header.key() == key)?;
    str::from_utf8(header.value()?).ok()
}
