//! Removes the gaps of compacted batches before they are sent to a Kafka client.
//!
//! Quipu's compaction leaves a placeholder for each removed record. Kafka clients would return it
//! as a record without key and value, so such a batch is rewritten as Kafka's log cleaner leaves
//! it. A batch without any record is sent with a count of 0, and clients advance past its last
//! offset (KAFKA-5443). A committed reader gets an aborted batch in the same form.

use std::error::Error;

use bytes::{Bytes, BytesMut};
use quipu_compression::{compress, decompress};
use quipu_types::limits::DECOMPRESSED_BYTES_MAX;
use quipu_types::record::{BatchHeader, ValidatedBatch};
use quipu_types::transaction::{Enlistment, TransactionKey, TransactionResult};
use quipu_types::{LeaderEpoch, ProducerEpoch, ProducerId, ShardId};

/// A stored batch cannot be decoded.
#[derive(Debug, thiserror::Error)]
#[error("cannot remove the gaps of a compacted batch: {0}")]
pub struct GapsError(Box<dyn Error + Send + Sync>);

/// Whether any of the stored batches has gaps. Each buffer holds whole batches.
#[must_use]
pub fn has_gaps(buffers: &[Bytes]) -> bool {
    buffers.iter().flat_map(batches).any(|(header, _)| header.has_gaps())
}

/// Returns the stored batches without gaps. Batches that have no gaps are not copied.
///
/// `budget_bytes` is the number of decompressed bytes that may still be rewritten. Once it is 0,
/// the result ends before the next batch with gaps, and the client fetches the rest later.
///
/// # Errors
/// [`GapsError`] if a batch with gaps is damaged.
pub fn remove_gaps(buffers: &[Bytes], budget_bytes: &mut usize) -> Result<Vec<Bytes>, GapsError> {
    let mut parts = Vec::new();
    let mut last_header = None;
    for (header, bytes) in buffers.iter().flat_map(batches) {
        if !header.has_gaps() {
            parts.push(bytes);
        } else if *budget_bytes == 0 {
            break;
        } else {
            parts.push(rewrite(bytes, budget_bytes).map_err(GapsError)?);
        }
        last_header = Some(header);
    }

    if let Some(empty) = last_header.filter(BatchHeader::is_empty) {
        parts.pop();
        parts.push(marker_for(&empty));
    }
    Ok(parts)
}

/// An abort marker at the last offset of an empty batch, which replaces that batch at the end of a
/// response. If a response has only empty batches, KafkaJS fetches them again forever, and librdkafka
/// doubles its fetch size until it reports an error. The marker affects no other batch, because a
/// response lists no aborted transactions.
fn marker_for(empty: &BatchHeader) -> Bytes {
    // The marker ends no transaction, so its producer, epoch and coordinator are arbitrary.
    let key = TransactionKey { producer: ProducerId::new(0), number: 0 };
    let enlistment = Enlistment { key, epoch: ProducerEpoch::new(0), coordinator: ShardId::new(0) };
    let marker =
        ValidatedBatch::marker(enlistment, TransactionResult::Abort, empty.max_timestamp, &[]);
    let last_offset = empty.base_offset.plus(empty.last_offset_delta.unsigned_abs().into());
    let prefix = marker.stamped_prefix(last_offset, empty.leader_epoch);
    [&prefix[..], &marker.bytes()[prefix.len()..]].concat().into()
}

fn rewrite(bytes: Bytes, budget_bytes: &mut usize) -> Result<Bytes, Box<dyn Error + Send + Sync>> {
    let batch = ValidatedBatch::parse(bytes)?;
    let section = decompress(batch.codec(), &batch.section(), DECOMPRESSED_BYTES_MAX)?;
    *budget_bytes = budget_bytes.saturating_sub(section.len());
    batch.without_gaps(&section, |kept_records| Ok(compress(batch.codec(), kept_records)?))
}

/// Returns a copy of stored batches with another leader epoch, which their checksums do not cover.
#[must_use]
pub fn with_epoch(buffer: &Bytes, epoch: LeaderEpoch) -> Bytes {
    let mut copy = BytesMut::with_capacity(buffer.len());
    let epoch = epoch.get().to_be_bytes();
    for (_, batch) in batches(buffer) {
        let (prefix, rest) = batch.split_at(BatchHeader::LENGTH_PREFIX_BYTES);
        copy.extend_from_slice(prefix);
        copy.extend_from_slice(&epoch);
        copy.extend_from_slice(&rest[epoch.len()..]);
    }
    copy.freeze()
}

/// Splits a buffer into its batches.
fn batches(buffer: &Bytes) -> impl Iterator<Item = (BatchHeader, Bytes)> + use<> {
    let mut rest = buffer.clone();
    std::iter::from_fn(move || {
        let header = BatchHeader::decode(&rest)?;
        let length =
            BatchHeader::LENGTH_PREFIX_BYTES + usize::try_from(header.batch_length).ok()?;
        Some((header, rest.split_to(length.min(rest.len()))))
    })
}

#[cfg(test)]
mod tests {
    use kafka_protocol::records::RecordBatchDecoder;
    use quipu_types::record::{BatchBuilder, Codec, HEADER_BYTES, Record};
    use quipu_types::{Offset, TimestampMs};

    use super::*;

    /// A batch of six records, of which compaction kept those at the given offsets.
    fn compacted(kept: &[u64], codec: Codec) -> Bytes {
        let mut builder = BatchBuilder::new(TimestampMs::new(0));
        for number in 0..6 {
            let value = Some(Bytes::from(vec![number; 500]));
            builder.push(&Record { value, ..Record::default() }).unwrap();
        }
        let whole = builder.finish_plain();
        let is_kept = |offset: Offset, _: &Record| kept.contains(&offset.get());
        let thinned = whole.with_gaps(&whole.section(), is_kept).unwrap().unwrap_or(whole);
        thinned.compressed(codec, |plain| compress(codec, plain)).unwrap().bytes().clone()
    }

    fn sent(stored: &[Bytes], mut budget: usize) -> Vec<Bytes> {
        remove_gaps(&[stored.concat().into()], &mut budget).unwrap()
    }

    #[test]
    fn an_independent_decoder_finds_only_the_kept_records_at_their_offsets() {
        for kept in [&[1, 4][..], &[5], &[0], &[]] {
            let mut batch =
                sent(&[compacted(kept, Codec::None), compacted(&[0], Codec::None)], 1 << 20)
                    .remove(0);
            let header = BatchHeader::decode(&batch).unwrap();
            assert_eq!((header.last_offset_delta, header.attributes), (5, 0));
            let records = RecordBatchDecoder::decode(&mut batch).unwrap().records;
            let offsets: Vec<u64> = records.iter().map(|it| it.offset.cast_unsigned()).collect();
            assert_eq!(offsets, kept);
            assert!(
                records
                    .iter()
                    .all(|it| it.value.as_ref().unwrap()[0] == it.offset.to_le_bytes()[0])
            );
        }
    }

    #[test]
    fn an_empty_batch_at_the_end_becomes_an_abort_marker_at_its_last_offset() {
        let mut parts = sent(&[compacted(&[], Codec::None), compacted(&[], Codec::None)], 1);
        let counts = parts.iter().map(|it| BatchHeader::decode(it).unwrap().record_count);
        assert_eq!(counts.collect::<Vec<_>>(), [0, 1]);
        let marker = RecordBatchDecoder::decode(&mut parts[1]).unwrap().records.remove(0);
        assert_eq!((marker.control, marker.offset), (true, 5));
        assert_eq!(marker.key.unwrap(), [0; 4][..]);
    }

    #[test]
    fn a_compressed_batch_keeps_its_codec() {
        let plain = sent(&[compacted(&[1, 4], Codec::None)], 1).remove(0);
        for codec in [Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
            let batch = sent(&[compacted(&[1, 4], codec)], 1).remove(0);
            let header = BatchHeader::decode(&batch).unwrap();
            assert_eq!((header.codec(), header.record_count), (Some(codec), 2));
            let records = decompress(codec, &batch.slice(HEADER_BYTES..), 1 << 20).unwrap();
            assert_eq!(records, plain[HEADER_BYTES..], "{codec}");
        }
    }

    #[test]
    fn the_result_ends_at_the_first_batch_with_gaps_after_the_budget_is_spent() {
        let whole = compacted(&[0, 1, 2, 3, 4, 5], Codec::None);
        let thinned = compacted(&[1], Codec::None);
        let stored = [whole.clone(), thinned.clone(), whole.clone(), thinned, whole.clone()];
        assert!(has_gaps(&stored) && !has_gaps(&stored[..1]));
        assert_eq!(sent(&stored, 1 << 20).len(), 5);
        let cut = sent(&stored, 1);
        assert_eq!((cut.len(), &cut[0], &cut[2]), (3, &whole, &whole));
    }
}
