//! Gaps: placeholders that compaction leaves for removed records, so that offsets stay dense.
//!
//! A record that is superseded by a later record with the same key becomes a *gap*: a record of
//! seven to nine bytes with attribute bit 0 set and no key, value or headers. Its batch has
//! attribute bit 7 set. Batch boundaries, counts and offsets do not change, so no component between
//! the disk and the reader needs to know about gaps; [`RecordsIter`](super::RecordsIter) skips
//! them. Producers must not set either bit.
//!
//! A batch with no remaining records is *empty* and consists of its header only. Empty batches can
//! be merged and split, so a single header can cover all removed offsets between two records.

use bytes::{Bytes, BytesMut};

use super::decode::next_layout;
use super::header::{BATCH_HAS_GAPS, BatchHeader, CODEC_BITS, Codec, HEADER_BYTES};
use super::walk::{NULL_LENGTH, RECORD_IS_GAP};
use super::{Record, RecordError, ValidatedBatch, varint};
use crate::{Offset, ProducerEpoch, ProducerId, Sequence};

impl ValidatedBatch {
    /// Returns an uncompressed copy of the batch in which the records rejected by `is_kept` are
    /// replaced by gaps. Returns an empty batch if no record is kept, and `None` if nothing
    /// changes. `section` holds the decompressed records. Kept records are copied byte for byte.
    ///
    /// # Errors
    /// [`RecordError`] if the records cannot be decoded.
    pub fn with_gaps(
        &self,
        section: &Bytes,
        mut is_kept: impl FnMut(Offset, &Record) -> bool,
    ) -> Result<Option<Self>, RecordError> {
        if self.header().is_empty() {
            return Ok(None);
        }

        let mut is_kept_by_index = vec![false; self.record_count() as usize];
        let mut kept_count = 0;
        let mut removed_count = 0;
        for record in self.records_of(section.clone()) {
            let (offset, record) = record?;
            let index = usize::try_from(offset.get() - self.header().base_offset.get())
                .expect("the record's index is below the record count");
            if is_kept(offset, &record) {
                is_kept_by_index[index] = true;
                kept_count += 1;
            } else {
                removed_count += 1;
            }
        }

        if kept_count == 0 {
            return Ok(Some(Self::emptied(self.header())));
        }
        if removed_count == 0 {
            return Ok(None);
        }

        let mut position = 0;
        let mut bytes = BytesMut::with_capacity(HEADER_BYTES + section.len());
        bytes.resize(HEADER_BYTES, 0);
        for (index, is_kept) in (0..).zip(is_kept_by_index) {
            let layout = next_layout(self.header(), section, position, index)?;
            let (_, end) = layout.expect("the batch has as many records as its header declares");
            if is_kept {
                bytes.extend_from_slice(&section[position..end]);
            } else {
                put_gap(&mut bytes, index);
            }
            position = end;
        }

        let attributes = (self.header().attributes & !CODEC_BITS) | BATCH_HAS_GAPS;
        Ok(Some(Self::sealed(BatchHeader { attributes, ..*self.header() }, bytes)))
    }

    /// Encodes the batch as Kafka's log cleaner would leave it: without gaps, with the same offset
    /// range, and with a count of the remaining records. The result is for Kafka clients, and is
    /// not a valid stored batch. `section` holds the decompressed records, and `compress` applies
    /// the batch's codec.
    ///
    /// # Errors
    /// The records cannot be decoded, or `compress` fails.
    pub fn without_gaps<E: From<RecordError>>(
        &self,
        section: &[u8],
        compress: impl FnOnce(&[u8]) -> Result<Bytes, E>,
    ) -> Result<Bytes, E> {
        let mut kept_records = Vec::with_capacity(section.len());
        let mut record_count = 0;
        let mut position = 0;
        let mut index = 0;
        while let Some((layout, end)) = next_layout(self.header(), section, position, index)? {
            if !layout.is_gap {
                kept_records.extend_from_slice(&section[position..end]);
                record_count += 1;
            }
            position = end;
            index += 1;
        }

        let mut bytes = BytesMut::zeroed(HEADER_BYTES);
        bytes.extend_from_slice(&compress(&kept_records)?);
        let attributes = self.header().attributes & !BATCH_HAS_GAPS;
        let (bytes, _) = seal(BatchHeader { attributes, record_count, ..*self.header() }, bytes);
        Ok(bytes)
    }

    /// The batch that has this header, without its records. The header must be a valid batch's.
    #[must_use]
    pub fn emptied(original: &BatchHeader) -> Self {
        let header = BatchHeader {
            attributes: BATCH_HAS_GAPS,
            base_timestamp: original.max_timestamp,
            producer_id: ProducerId::new(-1),
            producer_epoch: ProducerEpoch::new(-1),
            base_sequence: Sequence::new(-1),
            ..*original
        };
        Self::sealed(header, BytesMut::zeroed(HEADER_BYTES))
    }

    /// Merges this empty batch with the empty batch that follows it. Returns `None` if either has
    /// records, if their leader epochs differ, or if together they cover too many offsets for one
    /// batch.
    ///
    /// # Panics
    /// Panics if `next` does not start at the offset where this batch ends.
    #[must_use]
    pub fn joined(&self, next: &Self) -> Option<Self> {
        let header = self.header();
        let next_header = next.header();
        assert_eq!(next_header.base_offset, header.end_offset(), "the batches must be adjacent");

        let are_empty = header.is_empty() && next_header.is_empty();
        if !are_empty || header.leader_epoch != next_header.leader_epoch {
            return None;
        }

        let record_count = header.record_count.checked_add(next_header.record_count)?;
        let max_timestamp = header.max_timestamp.max(next_header.max_timestamp);
        Some(Self::empty_with_range(BatchHeader { record_count, max_timestamp, ..*header }))
    }

    /// Returns the part of an empty batch within `[from, until)`, or `None` if the batch has
    /// records or does not overlap that range.
    #[must_use]
    pub fn cut_to(&self, from: Offset, until: Offset) -> Option<Self> {
        let header = self.header();
        let base_offset = header.base_offset.max(from);
        let end = header.end_offset().min(until);
        if !header.is_empty() || base_offset >= end {
            return None;
        }

        let record_count = i32::try_from(end.get() - base_offset.get())
            .expect("the new record count is at most the old count");
        Some(Self::empty_with_range(BatchHeader { base_offset, record_count, ..*header }))
    }

    /// Creates an empty batch with a different offset range.
    fn empty_with_range(header: BatchHeader) -> Self {
        let last_offset_delta = header.record_count - 1;
        let base_timestamp = header.max_timestamp;
        let header = BatchHeader { last_offset_delta, base_timestamp, ..header };
        Self::sealed(header, BytesMut::zeroed(HEADER_BYTES))
    }

    /// Compresses the records of this uncompressed batch with `compress`. Returns the batch
    /// unchanged if that does not make it smaller.
    ///
    /// # Errors
    /// Whatever `compress` returns.
    pub fn compressed<E>(
        &self,
        codec: Codec,
        compress: impl FnOnce(&[u8]) -> Result<Bytes, E>,
    ) -> Result<Self, E> {
        assert_eq!(self.codec(), Codec::None, "a compressed batch must not be compressed again");
        if codec == Codec::None {
            return Ok(self.clone());
        }

        let plain = self.section();
        let compressed = compress(&plain)?;
        if compressed.len() >= plain.len() {
            return Ok(self.clone());
        }

        let mut bytes = BytesMut::with_capacity(HEADER_BYTES + compressed.len());
        bytes.resize(HEADER_BYTES, 0);
        bytes.extend_from_slice(&compressed);
        let attributes = self.header().attributes | codec.bits();
        Ok(Self::sealed(BatchHeader { attributes, ..*self.header() }, bytes))
    }

    /// Builds a batch from encoded records and a header, recomputing the length and the checksum.
    fn sealed(header: BatchHeader, bytes: BytesMut) -> Self {
        let (bytes, header) = seal(header, bytes);
        Self::built(bytes, header)
    }
}

/// Writes the header in front of the records, with their length and checksum.
fn seal(header: BatchHeader, mut bytes: BytesMut) -> (Bytes, BatchHeader) {
    let length = bytes.len() - BatchHeader::LENGTH_PREFIX_BYTES;
    let batch_length = i32::try_from(length).expect("a gap is not larger than a record");
    let header = BatchHeader { batch_length, ..header }.seal(&mut bytes);
    (bytes.freeze(), header)
}

/// Appends a gap, which is the smallest possible record.
fn put_gap(out: &mut BytesMut, index: i32) {
    let mut body = vec![RECORD_IS_GAP];
    varint::put(&mut body, 0); // timestamp delta
    varint::put(&mut body, i64::from(index)); // offset delta
    varint::put(&mut body, NULL_LENGTH.into()); // key
    varint::put(&mut body, NULL_LENGTH.into()); // value
    varint::put(&mut body, 0); // header count

    let mut length = Vec::new();
    varint::put(&mut length, i64::try_from(body.len()).expect("a gap has at most nine bytes"));
    out.extend_from_slice(&length);
    out.extend_from_slice(&body);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::{BatchBuilder, InvalidBatch};
    use crate::{LeaderEpoch, TimestampMs};

    fn batch(count: u8) -> ValidatedBatch {
        let mut builder = BatchBuilder::new(TimestampMs::new(1000));
        for n in 0..count {
            let timestamp = TimestampMs::new(1000 + i64::from(n));
            let key = Some(Bytes::from(vec![n; 5]));
            let value = Some(Bytes::from(vec![n; 100]));
            builder.push(&Record { timestamp, key, value, ..Record::default() }).unwrap();
        }
        let built = builder.finish_plain();
        let prefix = built.stamped_prefix(Offset::new(70), LeaderEpoch::new(3));
        let stored = [&prefix[..], &built.bytes()[16..]].concat();
        ValidatedBatch::parse(stored.into()).unwrap()
    }

    fn gaps(
        batch: &ValidatedBatch,
        is_kept: impl FnMut(Offset, &Record) -> bool,
    ) -> Option<ValidatedBatch> {
        batch.with_gaps(&batch.section(), is_kept).unwrap()
    }

    fn records(batch: &ValidatedBatch) -> Vec<(Offset, Record)> {
        batch.records().unwrap().map(Result::unwrap).collect()
    }

    #[test]
    fn kept_records_keep_their_offsets_and_gaps_are_skipped() {
        let whole = batch(200);
        let is_kept = |offset: Offset, _: &Record| offset.get().is_multiple_of(3);
        let thinned = gaps(&whole, is_kept).unwrap();
        let expected: Vec<_> =
            records(&whole).into_iter().filter(|(offset, it)| is_kept(*offset, it)).collect();
        assert_eq!(records(&thinned), expected);
        assert_eq!(thinned.record_count(), 200);
        assert_eq!(thinned.header().base_offset, whole.header().base_offset);
        assert_eq!(thinned.header().leader_epoch, whole.header().leader_epoch);
        assert_eq!(thinned.header().max_timestamp, whole.header().max_timestamp);
        assert!(thinned.bytes().len() < whole.bytes().len() / 2);
        thinned.check_records().unwrap();
        let again = ValidatedBatch::parse(thinned.bytes().clone()).unwrap();
        assert_eq!(records(&again), expected);
    }

    #[test]
    fn compacting_twice_equals_compacting_once_and_keeping_nothing_empties_the_batch() {
        let once = gaps(&batch(20), |offset, _| offset.get() >= 80).unwrap();
        assert!(gaps(&once, |offset, _| offset.get() >= 80).is_none());
        let twice = gaps(&once, |offset, _| offset.get() >= 85).unwrap();
        let directly = gaps(&batch(20), |offset, _| offset.get() >= 85).unwrap();
        assert_eq!(twice.bytes(), directly.bytes());
        let empty = gaps(&twice, |_, _| false).unwrap();
        assert_eq!((records(&empty).len(), empty.record_count()), (0, 20));
        assert!(gaps(&batch(20), |_, _| true).is_none());
    }

    #[test]
    fn empty_batches_are_joined_and_cut_and_have_no_records() {
        let empty = gaps(&batch(20), |_, _| false).unwrap();
        assert_eq!((empty.bytes().len(), empty.header().is_empty()), (HEADER_BYTES, true));
        assert_eq!(empty.header().max_timestamp, TimestampMs::new(1019));
        assert!(gaps(&empty, |_, _| false).is_none(), "an empty batch cannot change any more");
        let span = |batch: &ValidatedBatch| {
            let batch = ValidatedBatch::parse(batch.bytes().clone()).unwrap();
            batch.check_records().unwrap();
            assert!(records(&batch).is_empty());
            (batch.header().base_offset.get(), batch.record_count())
        };
        let cut = |batch: &ValidatedBatch, from, until| {
            batch.cut_to(Offset::new(from), Offset::new(until))
        };
        let first = cut(&empty, 0, 75).unwrap();
        let second = cut(&empty, 75, 900).unwrap();
        assert_eq!([span(&first), span(&second)], [(70, 5), (75, 15)]);
        assert_eq!(first.joined(&second).unwrap().bytes(), empty.bytes());
        assert!(
            cut(&empty, 0, 70).is_none() && cut(&empty, 90, 99).is_none(),
            "the range does not overlap the batch"
        );
        assert!(cut(&batch(20), 75, 80).is_none(), "a batch with records cannot be cut");
        let prefix = second.stamped_prefix(Offset::new(75), LeaderEpoch::new(4));
        let later = [&prefix[..], &second.bytes()[16..]].concat();
        assert!(first.joined(&ValidatedBatch::parse(later.into()).unwrap()).is_none());
    }

    #[test]
    fn far_more_offsets_than_a_producer_may_send_fit_into_an_empty_batch() {
        let mut all = gaps(&batch(200), |_, _| false).unwrap();
        let mut doublings = 0;
        while let Some(twice) = {
            let end = all.header().base_offset.plus(all.record_count().into());
            let prefix = all.stamped_prefix(end, LeaderEpoch::new(3));
            let next = [&prefix[..], &all.bytes()[16..]].concat();
            all.joined(&ValidatedBatch::parse(next.into()).unwrap())
        } {
            all = twice;
            doublings += 1;
        }
        assert_eq!((doublings, all.record_count()), (23, 200 << 23));
        assert_eq!(records(&all), []);
    }

    /// Uses arbitrary bytes instead of a real codec's output, because they are never decompressed.
    #[test]
    fn a_compressed_batch_is_compacted_by_its_records_and_stays_uncompressed_if_that_is_smaller() {
        let whole = batch(50);
        let zipped = |bytes: usize| {
            whole.compressed::<()>(Codec::Lz4, |_| Ok(Bytes::from(vec![9; bytes]))).unwrap()
        };
        let small = zipped(100);
        assert_eq!((small.codec(), small.bytes().len()), (Codec::Lz4, HEADER_BYTES + 100));
        assert_eq!(zipped(whole.section().len()).bytes(), whole.bytes());
        let is_kept = |offset: Offset, _: &Record| offset.get() == 90;
        let thinned = small.with_gaps(&whole.section(), is_kept).unwrap().unwrap();
        assert_eq!(thinned.bytes(), gaps(&whole, is_kept).unwrap().bytes());
        let again = thinned.compressed::<()>(Codec::Zstd, |_| Ok(Bytes::from_static(b"z")));
        let again = ValidatedBatch::parse(again.unwrap().bytes().clone()).unwrap();
        assert_eq!((again.codec(), again.header().has_gaps()), (Codec::Zstd, true));
        assert_eq!(again.header().base_offset, whole.header().base_offset);
        again.check_records_of(&thinned.section()).unwrap();
        assert!(small.with_gaps(&Bytes::from_static(b"none"), is_kept).is_err());
        assert!(small.check_records_of(b"none").is_err());
    }

    #[test]
    fn no_producer_may_send_gaps() {
        let now = TimestampMs::new(2000);
        let empty = gaps(&batch(3), |_, _| false).unwrap();
        assert_eq!(empty.check_from_producer(now, 0), Err(InvalidBatch::NotAllowed));
        let thinned = gaps(&batch(3), |offset, _| offset.get() == 71).unwrap();
        assert_eq!(thinned.check_from_producer(now, 0), Err(InvalidBatch::NotAllowed));
        // A gap is also rejected in a batch that is not marked as having gaps.
        let header = BatchHeader { attributes: 0, ..*thinned.header() };
        let mut bytes = thinned.bytes().to_vec();
        header.encode_into(&mut bytes);
        BatchHeader::seal_checksum(&mut bytes);
        let unmarked = ValidatedBatch::parse(bytes.into()).unwrap();
        assert!(matches!(unmarked.check_records(), Err(RecordError::Attributes { .. })));
    }
}
