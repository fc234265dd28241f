//! The description of one object with batches.

use bytes::{Buf, BufMut};
use quipu_segment::Extent;
use quipu_segment::object::{Digest, ObjectSummary};
use quipu_types::{Offset, TimestampMs};

use super::name::ObjectName;

/// Names an object with batches, and has what is needed to verify it and to apply retention.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Entry {
    /// The base offset of the first batch.
    pub start: Offset,
    /// The offset after the last batch.
    pub end: Offset,
    /// The version of the section under which the object was written.
    pub version: u64,
    /// Distinguishes the attempts under one version.
    pub random: u64,
    /// The size of the batches.
    pub batch_bytes: u32,
    /// The size of everything after the batches.
    pub index_bytes: u32,
    /// The hash of everything after the batches.
    pub digest: Digest,
    /// The largest timestamp of a record.
    pub max_timestamp: TimestampMs,
    /// The time from which retention measures the object's age.
    pub retention_time: TimestampMs,
    /// When the batches were first uploaded. A queue's wait counts from this time.
    pub written_at: TimestampMs,
    /// The last erasure that rewrote the object, or 0.
    pub erasure: u64,
}

impl Entry {
    /// The size of an encoded entry.
    pub const BYTES: usize = 104;

    /// The name of the object.
    #[must_use]
    pub const fn name(&self) -> ObjectName {
        let Self { start, end, version, random, .. } = *self;
        ObjectName::Log { start, end, version, random }
    }

    /// The size of the whole object.
    #[must_use]
    pub fn object_bytes(&self) -> u64 {
        u64::from(self.batch_bytes) + u64::from(self.index_bytes)
    }

    /// What is needed to verify the object.
    #[must_use]
    pub const fn summary(&self) -> ObjectSummary {
        let Self { start, end, batch_bytes, index_bytes, digest, max_timestamp, .. } = *self;
        ObjectSummary { start, end, batch_bytes, index_bytes, index_digest: digest, max_timestamp }
    }

    /// The object as a segment, for retention.
    #[must_use]
    pub fn extent(&self) -> Extent {
        Extent {
            base: self.start,
            next: self.end,
            bytes: self.batch_bytes.into(),
            max_timestamp: Some(self.retention_time),
            is_sealed: true,
        }
    }

    pub(super) fn put(&self, bytes: &mut impl BufMut) {
        bytes.put_u64(self.start.get());
        bytes.put_u64(self.end.get());
        bytes.put_u64(self.version);
        bytes.put_u64(self.random);
        bytes.put_u32(self.batch_bytes);
        bytes.put_u32(self.index_bytes);
        bytes.put_slice(&self.digest);
        bytes.put_i64(self.max_timestamp.get());
        bytes.put_i64(self.retention_time.get());
        bytes.put_i64(self.written_at.get());
        bytes.put_u64(self.erasure);
    }

    fn get(bytes: &mut &[u8]) -> Option<Self> {
        let mut fields = bytes.split_off(..Self::BYTES)?;
        let entry = Self {
            start: Offset::new(fields.get_u64()),
            end: Offset::new(fields.get_u64()),
            version: fields.get_u64(),
            random: fields.get_u64(),
            batch_bytes: fields.get_u32(),
            index_bytes: fields.get_u32(),
            digest: get_digest(&mut fields),
            max_timestamp: TimestampMs::new(fields.get_i64()),
            retention_time: TimestampMs::new(fields.get_i64()),
            written_at: TimestampMs::new(fields.get_i64()),
            erasure: fields.get_u64(),
        };
        (entry.start < entry.end).then_some(entry)
    }
}

/// At least 32 bytes must remain.
pub(super) fn get_digest(bytes: &mut &[u8]) -> Digest {
    let mut digest = Digest::default();
    bytes.copy_to_slice(&mut digest);
    digest
}

/// Decodes at most `count_max` entries, each of which must start where the previous one ends.
pub(super) fn decode_list(mut bytes: &[u8], count_max: usize) -> Option<Vec<Entry>> {
    if bytes.len() > count_max * Entry::BYTES {
        return None;
    }

    let mut entries: Vec<Entry> = Vec::with_capacity(bytes.len() / Entry::BYTES);
    while !bytes.is_empty() {
        let entry = Entry::get(&mut bytes)?;
        if entries.last().is_some_and(|previous| previous.end != entry.start) {
            return None;
        }
        entries.push(entry);
    }
    Some(entries)
}

/// The index of the entry that contains `offset`.
pub(super) fn position(entries: &[Entry], offset: Offset) -> Option<usize> {
    let index = entries.partition_point(|entry| entry.end <= offset);
    (entries.get(index)?.start <= offset).then_some(index)
}

pub(super) fn batch_bytes(entries: &[Entry]) -> u64 {
    entries.iter().map(|entry| u64::from(entry.batch_bytes)).sum()
}
