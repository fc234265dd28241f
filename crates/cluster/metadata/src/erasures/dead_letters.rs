//! Recognises the dead letter of an erased record, and its redriven event.
//!
//! A consumer that had a record before its erasure can send a dead letter at any later time. That
//! copy is above the end offsets of the erasure, so it is recognised by the origin in its headers.
//! The same holds for a redrive that had read the dead letter before the erasure.

use std::sync::Arc;

use quipu_types::dead_letters::{
    OFFSET_HEADER, PARTITION_HEADER, REDRIVE_ORIGIN, TOPIC_HEADER, TOPIC_SUFFIX, parse_origin,
};
use quipu_types::erasure::Erasure;
use quipu_types::record::Record;
use quipu_types::stream::is_valid_copy;
use quipu_types::{Offset, PartitionId, PartitionIndex, TopicId, TopicName};

use crate::image::Image;

/// Selects all that an erasure removes from a partition: the records of its keys, and their copies.
pub fn matcher(
    erasure: &Arc<Erasure>,
    image: Arc<Image>,
    partition: PartitionId,
) -> impl Fn(Offset, &Record) -> bool + use<> {
    let erasure = Arc::clone(erasure);
    move |at, record| {
        erasure.erases(partition, at, record.key.as_deref())
            || is_erased_by(&erasure, &image, partition.topic, record)
    }
}

/// Whether `record` in the topic `target` is such a copy of a record that `erasure` covers.
#[must_use]
pub fn is_erased_by(erasure: &Erasure, image: &Image, target: TopicId, record: &Record) -> bool {
    origins(target, record).any(|origin| origin.is_erased_by(erasure, image))
}

/// Like [`is_erased_by`], for all stored erasures.
#[must_use]
pub fn is_erased(image: &Image, target: TopicId, record: &Record) -> bool {
    origins(target, record)
        .any(|origin| image.erasures.all().any(|erasure| origin.is_erased_by(erasure, image)))
}

/// The dead letter of a redriven event has two.
fn origins(target: TopicId, record: &Record) -> impl Iterator<Item = Origin<'_>> {
    Origin::of_letter(target, record).into_iter().chain(Origin::of_redrive(target, record))
}

/// The record from which one in the topic `target` was copied.
struct Origin<'a> {
    target: TopicId,
    record: &'a Record,
    key: &'a [u8],
    source: TopicName,
    index: PartitionIndex,
    offset: Offset,
}

impl<'a> Origin<'a> {
    fn of_letter(target: TopicId, record: &'a Record) -> Option<Self> {
        // No offset is above `i64::MAX`.
        let offset = u64::try_from(header(record, OFFSET_HEADER)?.parse::<i64>().ok()?).ok()?;
        Some(Self {
            target,
            record,
            key: record.key.as_deref()?,
            source: TopicName::new(header(record, TOPIC_HEADER)?).ok()?,
            index: PartitionIndex::new(header(record, PARTITION_HEADER)?.parse().ok()?),
            offset: Offset::new(offset),
        })
    }

    fn of_redrive(target: TopicId, record: &'a Record) -> Option<Self> {
        let (source, index, offset) = parse_origin(header(record, REDRIVE_ORIGIN)?)?;
        Some(Self {
            target,
            record,
            key: record.key.as_deref()?,
            source: TopicName::new(source).ok()?,
            index: PartitionIndex::new(index),
            offset: Offset::new(offset),
        })
    }

    fn is_erased_by(&self, erasure: &Erasure, image: &Image) -> bool {
        let Some(source) = self.source_id(erasure, image) else { return false };
        erasure.erases(PartitionId::new(source, self.index), self.offset, Some(self.key))
            && self.is_in_reach(erasure, image)
    }

    /// Also finds a deleted topic, so that replicas erase the same before and after its deletion.
    fn source_id(&self, erasure: &Erasure, image: &Image) -> Option<TopicId> {
        if let Some(topic) = image.topic(&self.source) {
            return Some(topic.id);
        }
        erasure.topics.iter().find(|(_, topic)| topic.name == self.source).map(|(id, _)| *id)
    }

    /// Whether the erasure includes the target, or would if the target had existed at its start.
    /// Headers alone must not let an erasure remove records from somebody else's topic.
    fn is_in_reach(&self, erasure: &Erasure, image: &Image) -> bool {
        let Some(target) = image.topic_by_id(&self.target) else { return false };
        // A stream cannot have gaps, but a redriven copy belongs to no stream.
        if target.config.is_store && !is_valid_copy(self.record) {
            return false;
        }

        let source = self.source.as_str();
        let is_default = target.name.as_str().strip_suffix(TOPIC_SUFFIX) == Some(source);
        if is_default || erasure.topics.contains_key(&self.target) {
            return true;
        }

        let Some(topic) = image.topic(&self.source) else { return false };
        topic
            .queues
            .values()
            .any(|queue| queue.settings.dead_letter_topic(source).is_ok_and(|it| it == target.name))
    }
}

fn header<'a>(record: &'a Record, key: &str) -> Option<&'a str> {
    let header = record.headers.iter().find(|header| header.key() == key)?;
    str::from_utf8(header.value()?).ok()
}
