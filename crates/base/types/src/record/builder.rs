//! Builds batches. This is the only place where records are encoded.

use bytes::{BufMut, Bytes, BytesMut};

use super::header::{BatchHeader, Codec, HEADER_BYTES, TimestampType};
use super::validate::ValidatedBatch;
use super::walk::{NULL_LENGTH, RECORD_NO_ATTRIBUTES};
use super::{PushError, Record, varint};
use crate::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence, TimestampMs, limits};

/// Collects records and encodes them as one batch.
///
/// - Order: offsets follow the order of [`Self::push`].
/// - Units: sizes are bytes of the whole batch before compression, its header included.
/// - The batch has base offset 0, leader epoch −1 and no producer; see
///   [`ValidatedBatch::set_producer`] and [`ValidatedBatch::stamped_prefix`].
#[derive(Clone, Debug)]
pub struct BatchBuilder {
    /// Space for the header, followed by the encoded records.
    plain: Vec<u8>,
    base_timestamp: TimestampMs,
    max_timestamp: TimestampMs,
    count: u32,
}

impl BatchBuilder {
    /// Creates an empty batch. Timestamps are stored relative to `base_timestamp`, which is usually
    /// that of the first record. A base before 1970 is clamped to 1970.
    #[must_use]
    pub fn new(base_timestamp: TimestampMs) -> Self {
        Self::with_capacity(base_timestamp, 0)
    }

    /// Like [`Self::new`], with capacity for a batch of `bytes`.
    #[must_use]
    pub fn with_capacity(base_timestamp: TimestampMs, bytes: usize) -> Self {
        let mut plain = Vec::with_capacity(bytes.max(HEADER_BYTES));
        plain.resize(HEADER_BYTES, 0);
        let base_timestamp = base_timestamp.max(TimestampMs::new(0));
        Self { plain, base_timestamp, max_timestamp: base_timestamp, count: 0 }
    }

    /// Number of records.
    #[must_use]
    pub const fn record_count(&self) -> u32 {
        self.count
    }

    /// Whether there is no record yet.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The current size of the batch without compression.
    #[must_use]
    pub const fn size_bytes(&self) -> usize {
        self.plain.len()
    }

    /// The size that the batch would have with `record` added. Call this before [`Self::push`] to
    /// enforce a limit.
    #[must_use]
    pub fn size_bytes_with(&self, record: &Record) -> usize {
        let body_bytes = self.body_bytes(record);
        self.plain.len() + varint::len(as_i64(body_bytes)) + body_bytes
    }

    /// Adds a record.
    ///
    /// # Errors
    /// [`PushError`] names the exceeded limit, and the batch is unchanged. Only the limits that
    /// apply to every reader are checked here; the caller must enforce the topic's own limit.
    pub fn push(&mut self, record: &Record) -> Result<(), PushError> {
        self.check(record)?;
        let body_bytes = self.body_bytes(record);
        let end = self.plain.len() + varint::len(as_i64(body_bytes)) + body_bytes;

        let out = &mut self.plain;
        varint::put(out, as_i64(body_bytes));
        out.push(RECORD_NO_ATTRIBUTES);
        varint::put(out, record.timestamp.get() - self.base_timestamp.get());
        varint::put(out, i64::from(self.count));
        put_bytes(out, record.key.as_ref());
        put_bytes(out, record.value.as_ref());
        varint::put(out, as_i64(record.headers.len()));
        for header in &record.headers {
            varint::put(out, as_i64(header.key().len()));
            out.extend_from_slice(header.key().as_bytes());
            put_bytes(out, header.value());
        }

        assert_eq!(out.len(), end, "the computed size of a record must equal its written size");
        self.max_timestamp = self.max_timestamp.max(record.timestamp);
        self.count += 1;
        Ok(())
    }

    /// Finishes the batch without compression.
    ///
    /// # Panics
    /// Panics if the batch has no records, because an empty batch is invalid on the wire.
    #[must_use]
    pub fn finish_plain(self) -> ValidatedBatch {
        let header = self.header(Codec::None);
        seal(header, BytesMut::from(Bytes::from(self.plain)))
    }

    /// Finishes the batch and compresses its records with `compress`. If compression does not make
    /// the records smaller, the batch stays uncompressed, so that readers need not decompress it.
    ///
    /// # Errors
    /// Whatever `compress` returns.
    ///
    /// # Panics
    /// Panics if the batch has no records, because an empty batch is invalid on the wire.
    pub fn finish<E>(
        self,
        codec: Codec,
        compress: impl FnOnce(&[u8]) -> Result<Bytes, E>,
    ) -> Result<ValidatedBatch, E> {
        if codec == Codec::None {
            return Ok(self.finish_plain());
        }

        let plain = &self.plain[HEADER_BYTES..];
        let compressed = compress(plain)?;
        if compressed.len() >= plain.len() {
            return Ok(self.finish_plain());
        }

        let mut bytes = BytesMut::with_capacity(HEADER_BYTES + compressed.len());
        bytes.put_bytes(0, HEADER_BYTES);
        bytes.extend_from_slice(&compressed);
        Ok(seal(self.header(codec), bytes))
    }

    fn check(&self, record: &Record) -> Result<(), PushError> {
        if self.count >= limits::BATCH_RECORDS_MAX {
            return Err(PushError::TooManyRecords { limit: limits::BATCH_RECORDS_MAX });
        }
        let actual = record.headers.len();
        let limit = limits::RECORD_HEADERS_MAX;
        if actual > limit {
            return Err(PushError::TooManyHeaders { actual, limit });
        }
        if record.timestamp.get() < 0 {
            return Err(PushError::Timestamp { timestamp: record.timestamp });
        }
        let actual = self.size_bytes_with(record);
        let limit = limits::DECOMPRESSED_BYTES_MAX;
        if actual > limit {
            return Err(PushError::TooLarge { actual, limit });
        }
        Ok(())
    }

    /// The encoded size of a record, excluding its length field.
    fn body_bytes(&self, record: &Record) -> usize {
        let timestamp_delta = record.timestamp.get().wrapping_sub(self.base_timestamp.get());
        let headers_bytes: usize = record
            .headers
            .iter()
            .map(|header| {
                let key_bytes = header.key().len();
                varint::len(as_i64(key_bytes)) + key_bytes + bytes_len(header.value())
            })
            .sum();
        size_of_val(&RECORD_NO_ATTRIBUTES)
            + varint::len(timestamp_delta)
            + varint::len(i64::from(self.count))
            + bytes_len(record.key.as_ref())
            + bytes_len(record.value.as_ref())
            + varint::len(as_i64(record.headers.len()))
            + headers_bytes
    }

    /// The header; length and checksum are filled in by [`seal`].
    fn header(&self, codec: Codec) -> BatchHeader {
        assert!(self.count > 0, "a batch has at least one record");
        let count = i32::try_from(self.count).expect("bounded by BATCH_RECORDS_MAX");
        BatchHeader {
            base_offset: Offset::ZERO,
            batch_length: 0,
            leader_epoch: LeaderEpoch::new(-1),
            crc: 0,
            attributes: BatchHeader::attributes(codec, TimestampType::Create),
            last_offset_delta: count - 1,
            base_timestamp: self.base_timestamp,
            max_timestamp: self.max_timestamp,
            producer_id: ProducerId::new(-1),
            producer_epoch: ProducerEpoch::new(-1),
            base_sequence: Sequence::new(-1),
            record_count: count,
        }
    }
}

/// Writes the header into the first bytes, with the length and the checksum.
fn seal(header: BatchHeader, mut bytes: BytesMut) -> ValidatedBatch {
    let batch_length = i32::try_from(bytes.len() - BatchHeader::LENGTH_PREFIX_BYTES)
        .expect("bounded by DECOMPRESSED_BYTES_MAX");
    let header = BatchHeader { batch_length, ..header }.seal(&mut bytes);
    ValidatedBatch::built(bytes.freeze(), header)
}

fn bytes_len(bytes: Option<&Bytes>) -> usize {
    match bytes {
        None => varint::len(NULL_LENGTH.into()),
        Some(bytes) => varint::len(as_i64(bytes.len())) + bytes.len(),
    }
}

fn put_bytes(out: &mut Vec<u8>, bytes: Option<&Bytes>) {
    match bytes {
        None => varint::put(out, NULL_LENGTH.into()),
        Some(bytes) => {
            varint::put(out, as_i64(bytes.len()));
            out.extend_from_slice(bytes);
        }
    }
}

fn as_i64(length: usize) -> i64 {
    i64::try_from(length).expect("no buffer is longer than isize::MAX")
}

const _: () = assert!(limits::DECOMPRESSED_BYTES_MAX < i32::MAX as usize);
