//! Tracks the last offset of each key in bounded memory.

use std::collections::HashMap;
use std::collections::hash_map::{Entry, RandomState};
use std::hash::BuildHasher;

use quipu_types::Offset;
use quipu_types::record::{Record, ValidatedBatch};

use super::{IsAborted, has_keys};
use crate::contents;
use crate::error::ReadError;
use crate::reader::SegmentReader;

/// Size of each read when computing a checksum.
const READ_BYTES: usize = 1 << 20;

/// Hashes keys to 128 bits with two random secrets. Among a billion keys, the probability of a
/// collision is below 10^-20, and an attacker cannot construct one.
#[derive(Debug, Default)]
pub(super) struct KeyHasher {
    high_secret: RandomState,
    low_secret: RandomState,
}

impl KeyHasher {
    fn digest(&self, key: &[u8]) -> u128 {
        let high = self.high_secret.hash_one(key);
        let low = self.low_secret.hash_one(key);
        (u128::from(high) << 64) | u128::from(low)
    }
}

/// The last offset of each key in one part of the key space.
#[derive(Debug)]
pub(super) struct LastOffsets<'a> {
    hasher: &'a KeyHasher,
    part: u128,
    parts: u128,
    keys_max: usize,
    offsets: HashMap<u128, Offset>,
    /// The number of records whose keys did not fit.
    untracked_records: usize,
}

impl<'a> LastOffsets<'a> {
    /// Tracks at most `keys_max` keys, from the whole key space.
    pub(super) fn bounded(hasher: &'a KeyHasher, keys_max: usize) -> Self {
        Self { hasher, part: 0, parts: 1, keys_max, offsets: HashMap::new(), untracked_records: 0 }
    }

    /// Divides the key space into `parts` equal parts, and tracks all keys of part number `part`.
    pub(super) fn for_part(hasher: &'a KeyHasher, part: u64, parts: u64) -> Self {
        Self { part: part.into(), parts: parts.into(), ..Self::bounded(hasher, usize::MAX) }
    }

    /// Records a key's offset. Offsets must be passed in ascending order.
    pub(super) fn insert(&mut self, key: &[u8], offset: Offset) {
        let digest = self.hasher.digest(key);
        if digest % self.parts != self.part {
            return;
        }

        let has_capacity = self.offsets.len() < self.keys_max;
        match self.offsets.entry(digest) {
            Entry::Occupied(mut entry) => {
                entry.insert(offset);
            }
            Entry::Vacant(entry) if has_capacity => {
                entry.insert(offset);
            }
            Entry::Vacant(_) => self.untracked_records += 1,
        }
    }

    /// Whether all keys fit.
    pub(super) fn has_all(&self) -> bool {
        self.untracked_records == 0
    }

    /// The number of parts into which the key space must be split so that the keys of each part fit
    /// in memory.
    pub(super) fn parts(&self) -> u64 {
        1 + u64::try_from(self.untracked_records.div_ceil(self.keys_max.max(1)))
            .unwrap_or(u64::MAX - 1)
    }

    /// The last offset of a key, if it was seen and belongs to this part.
    pub(super) fn get(&self, key: &[u8]) -> Option<Offset> {
        self.offsets.get(&self.hasher.digest(key)).copied()
    }
}

/// See [`SegmentReader::key_checksum`].
pub(super) fn checksum(
    reader: &SegmentReader,
    from: Offset,
    until: Offset,
    keys_max: usize,
    is_aborted: IsAborted<'_>,
) -> Result<u32, ReadError> {
    let hasher = KeyHasher::default();
    let records = until.get().saturating_sub(from.get());
    let parts = records.div_ceil(u64::try_from(keys_max.max(1)).unwrap_or(u64::MAX)).max(1);

    // Combine per-record sums in an order-independent way, because the parts are processed one
    // after another.
    let mut sum = 0_u64;
    let mut count = 0_u64;
    for part in 0..parts {
        let mut last_offsets = LastOffsets::for_part(&hasher, part, parts);
        each_record(reader, from, until, is_aborted, |offset, record| {
            if let Some(key) = &record.key {
                last_offsets.insert(key, offset);
            }
        })?;
        each_record(reader, from, until, is_aborted, |offset, record| {
            let is_counted = match &record.key {
                Some(key) => last_offsets.get(key) == Some(offset) && record.value.is_some(),
                // A record without a key is in no part, and must be counted only once.
                None => part == 0,
            };
            if is_counted {
                sum = sum.wrapping_add(record_sum(offset, record));
                count += 1;
            }
        })?;
    }

    let bytes = [sum.to_be_bytes(), count.to_be_bytes()].concat();
    Ok(crc32c::crc32c(&bytes))
}

/// A 64-bit hash of a record and its offset, the same on every replica.
fn record_sum(offset: Offset, record: &Record) -> u64 {
    let mut bytes = offset.get().to_be_bytes().to_vec();
    bytes.extend(record.timestamp.get().to_be_bytes());

    let mut put = |field: Option<&[u8]>| {
        // As in a record, the length -1 means null.
        let length = field.map_or(-1, |field| i64::try_from(field.len()).unwrap_or(i64::MAX));
        bytes.extend(length.to_be_bytes());
        bytes.extend(field.unwrap_or_default());
    };
    put(record.key.as_deref());
    put(record.value.as_deref());
    for header in &record.headers {
        put(Some(header.key().as_bytes()));
        put(header.value().map(|value| &value[..]));
    }

    // Spread the bits, so that two differences do not cancel out in the sum.
    u64::from(crc32c::crc32c(&bytes)).wrapping_mul(0x9E37_79B9_7F4A_7C15)
}

/// Iterates over the records of a range. An opaque batch is treated as one record without a key.
fn each_record(
    reader: &SegmentReader,
    from: Offset,
    until: Offset,
    is_aborted: IsAborted<'_>,
    mut visit: impl FnMut(Offset, &Record),
) -> Result<(), ReadError> {
    let mut next = from;
    while next < until {
        let batches = reader.read(next, until, READ_BYTES)?;
        for bytes in batches {
            let batch =
                ValidatedBatch::parse(bytes).expect("the batch was verified when it was read");
            let base = batch.header().base_offset;
            next = base.plus(batch.record_count().into());
            if !has_keys(&batch, is_aborted)? {
                continue;
            }

            match contents::plain(&batch) {
                Some(section) => {
                    // A record that cannot be decoded is skipped, in the same way on every replica.
                    for (offset, record) in batch.records_of(section).flatten() {
                        if offset >= from && offset < until {
                            visit(offset, &record);
                        }
                    }
                }
                None => {
                    let value = Some(batch.section());
                    visit(base, &Record { value, ..Record::default() });
                }
            }
        }
    }
    Ok(())
}
