//! Removes the gaps of compacted batches before they are sent to a Kafka client.
//!
//! Quipu's compaction leaves a placeholder for each removed record. Kafka clients would return it
//! as a record without key and value, so such a batch is rewritten as Kafka's log cleaner leaves
//! it. A batch without any record, such as an aborted one for a committed reader, is never sent.
//! docs/adr/2027-01-01-no-empty-batches-for-kafka.md says what each client would do with it.
//! A queue marker counts as such a batch, because kafka-go would deliver it as a record.

use std::error::Error;

use bytes::{Bytes, BytesMut};
use quipu_compression::{compress, decompress};
use quipu_types::limits::DECOMPRESSED_BYTES_MAX;
use quipu_types::record::{BatchBuilder, BatchHeader, Record, ValidatedBatch};
use quipu_types::slices::copy_if_sparse;
use quipu_types::transaction::{Enlistment, TransactionKey, TransactionResult};
use quipu_types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, ShardId, TimestampMs};

/// A stored batch cannot be decoded.
#[derive(Debug, thiserror::Error)]
#[error("cannot remove the gaps of a compacted batch: {0}")]
pub struct GapsError(Box<dyn Error + Send + Sync>);

/// What a client does with the transaction markers that it fetches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MarkerHandling {
    /// It skips them, as the protocol requires.
    Skips,
    /// It delivers them to the application as records, as kafka-go does.
    Delivers,
}

/// Whether any of the stored batches has gaps or is a queue marker. Each buffer holds whole batches.
#[must_use]
pub fn has_gaps(buffers: &[Bytes]) -> bool {
    buffers
        .iter()
        .flat_map(batches)
        .any(|(header, _)| header.has_gaps() || header.is_queue_marker())
}

/// Returns the batches of a fetch at the offset `from` without gaps. Batches that have no record at
/// or after `from` are omitted. If the last batch is omitted, a record that the application does
/// not see lets the client advance.
///
/// `budget_bytes` is the number of decompressed bytes that may still be rewritten. Once it is 0,
/// the result ends before the next batch with gaps, and the client fetches the rest later.
///
/// # Errors
/// [`GapsError`] if a batch with gaps is damaged.
pub fn remove_gaps(
    buffers: &[Bytes],
    from: Offset,
    markers: MarkerHandling,
    budget_bytes: &mut usize,
) -> Result<Vec<Bytes>, GapsError> {
    let mut parts = Vec::new();
    let mut omitted_last = None;
    let mut rewritten_bytes = 0;
    for (header, bytes) in buffers.iter().flat_map(batches) {
        let part = if header.is_empty() || header.is_queue_marker() {
            None
        } else if !header.has_gaps() {
            Some(bytes)
        } else if *budget_bytes == 0 {
            break;
        } else {
            rewritten_bytes += bytes.len();
            rewrite(bytes, from, budget_bytes).map_err(GapsError)?
        };
        omitted_last = part.is_none().then_some(header);
        parts.extend(part);
    }

    // The unchanged batches may share a buffer with the originals of the rewritten ones.
    let stored_bytes: usize = buffers.iter().map(Bytes::len).sum();
    copy_if_sparse(&mut parts, stored_bytes - rewritten_bytes, stored_bytes);

    let Some(omitted) = omitted_last else { return Ok(parts) };
    match markers {
        MarkerHandling::Skips => {
            parts.push(place_before(omitted.end_offset(), &marker(&omitted), &omitted))
        }
        // The client drops a record below its fetch offset, and continues after that record's batch.
        MarkerHandling::Delivers if parts.is_empty() => {
            parts.push(place_before(from, &blank(), &omitted))
        }
        // After other records, such a record could move the client back. Its next fetch gets one.
        MarkerHandling::Delivers => {}
    }
    Ok(parts)
}

/// An abort marker. It affects no other batch, because a response lists no aborted transactions.
fn marker(omitted: &BatchHeader) -> ValidatedBatch {
    // The marker ends no transaction, so its producer, epoch and coordinator are arbitrary.
    let key = TransactionKey { producer: ProducerId::new(0), number: 0 };
    let enlistment = Enlistment { key, epoch: ProducerEpoch::new(0), coordinator: ShardId::new(0) };
    ValidatedBatch::marker(enlistment, TransactionResult::Abort, omitted.max_timestamp, &[])
}

/// A record without key and value. The low-level methods of kafka-go do not drop it, but return
/// no bytes, as they do for an empty batch from Kafka.
fn blank() -> ValidatedBatch {
    let mut builder = BatchBuilder::new(TimestampMs::new(0));
    builder.push(&Record::default()).expect("an empty record is within every limit");
    builder.finish_plain()
}

/// Moves a batch of one record to the offset before `offset`, and extends it to the end of `omitted`.
fn place_before(offset: Offset, batch: &ValidatedBatch, omitted: &BatchHeader) -> Bytes {
    let further_offsets = omitted.end_offset().get().saturating_sub(offset.get());
    let header = BatchHeader {
        // Offsets are signed on the wire, where the one before 0 is -1.
        base_offset: Offset::new(offset.get().wrapping_sub(1)),
        // A longer range takes several fetches.
        last_offset_delta: i32::try_from(further_offsets).unwrap_or(i32::MAX),
        leader_epoch: omitted.leader_epoch,
        ..*batch.header()
    };
    let mut bytes = batch.bytes().to_vec();
    header.seal(&mut bytes);
    bytes.into()
}

/// Returns a batch without its gaps, or `None` if all its records are below `from`.
fn rewrite(
    bytes: Bytes,
    from: Offset,
    budget_bytes: &mut usize,
) -> Result<Option<Bytes>, Box<dyn Error + Send + Sync>> {
    let batch = ValidatedBatch::parse(bytes)?;
    let section = decompress(batch.codec(), &batch.section(), DECOMPRESSED_BYTES_MAX)?;
    *budget_bytes = budget_bytes.saturating_sub(section.len());

    let mut records = batch.records_of(section.clone());
    if records.all(|record| record.is_ok_and(|(offset, _)| offset < from)) {
        return Ok(None);
    }
    batch
        .without_gaps(&section, |kept_records| Ok(compress(batch.codec(), kept_records)?))
        .map(Some)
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
    use quipu_types::record::{Codec, HEADER_BYTES};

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
        remove_gaps(&[stored.concat().into()], Offset::ZERO, MarkerHandling::Skips, &mut budget)
            .unwrap()
    }

    /// As [`response_from`], for a log of [`compacted`] batches.
    fn response(log: &[&[u64]], from: u64, markers: MarkerHandling) -> String {
        let log: Vec<Bytes> = log.iter().map(|kept| compacted(kept, Codec::None)).collect();
        response_from(&log, from, markers)
    }

    /// Describes the response from a log. Each batch is shown as the offsets of its records, and
    /// the offset at which a client continues.
    fn response_from(log: &[Bytes], from: u64, markers: MarkerHandling) -> String {
        let mut stored = Vec::new();
        let mut next = Offset::ZERO;
        for batch in log {
            let mut batch = batch.to_vec();
            batch[..8].copy_from_slice(&next.get().to_be_bytes());
            next = BatchHeader::decode(&batch).unwrap().end_offset();
            stored.push(Bytes::from(batch));
        }

        let mut budget = usize::MAX;
        let mut shown = Vec::new();
        for mut batch in remove_gaps(&stored, Offset::new(from), markers, &mut budget).unwrap() {
            let header = BatchHeader::decode(&batch).unwrap();
            let base = header.base_offset.get().cast_signed();
            let end = base + i64::from(header.last_offset_delta) + 1;
            let records = RecordBatchDecoder::decode(&mut batch).unwrap().records;
            let kind = match (header.is_control(), &records[0].key, &records[0].value) {
                (true, _, _) => "marker ",
                (false, None, None) => "blank ",
                (false, _, _) => "",
            };
            let offsets: Vec<i64> = records.iter().map(|it| it.offset).collect();
            shown.push(format!("{kind}{offsets:?} to {end}"));
        }
        shown.join(", ")
    }

    #[test]
    fn an_independent_decoder_finds_only_the_kept_records_at_their_offsets() {
        for kept in [&[1, 4][..], &[5], &[0]] {
            let mut batch = sent(&[compacted(kept, Codec::None)], 1 << 20).remove(0);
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
    fn a_batch_without_requested_records_is_omitted() {
        for markers in [MarkerHandling::Skips, MarkerHandling::Delivers] {
            assert_eq!(response(&[&[], &[], &[1]], 0, markers), "[13] to 18");
            assert_eq!(response(&[&[1], &[], &[], &[1]], 1, markers), "[1] to 6, [19] to 24");
            assert_eq!(response(&[&[1], &[1]], 2, markers), "[7] to 12");
        }
    }

    #[test]
    fn a_client_that_skips_markers_gets_one_at_the_last_omitted_offset() {
        let markers = MarkerHandling::Skips;
        assert_eq!(response(&[&[], &[]], 0, markers), "marker [11] to 12");
        assert_eq!(response(&[&[1]], 2, markers), "marker [5] to 6");
        assert_eq!(response(&[&[1], &[], &[]], 0, markers), "[1] to 6, marker [17] to 18");
    }

    #[test]
    fn a_client_that_delivers_markers_gets_a_blank_record_only_alone_and_below_its_offset() {
        let markers = MarkerHandling::Delivers;
        assert_eq!(response(&[&[], &[]], 0, markers), "blank [-1] to 12");
        assert_eq!(response(&[&[1]], 2, markers), "blank [1] to 6");
        assert_eq!(response(&[&[1], &[], &[]], 0, markers), "[1] to 6");
    }

    #[test]
    fn queue_markers_are_omitted_and_every_client_advances_past_them() {
        let marker = ValidatedBatch::queue_marker(TimestampMs::new(0), b"withdrawal");
        let markers = vec![marker.bytes().clone(); 3_000];
        let record = [compacted(&[0], Codec::None)];
        assert!(has_gaps(&markers));

        let at_start = [&markers[..], &record[..]].concat();
        let at_end = [&record[..], &markers[..]].concat();
        for (log, if_skipped, if_delivered) in [
            (at_start, "[3000] to 3006", "[3000] to 3006"),
            (at_end, "[0] to 6, marker [3005] to 3006", "[0] to 6"),
            (markers, "marker [2999] to 3000", "blank [-1] to 3000"),
        ] {
            assert_eq!(response_from(&log, 0, MarkerHandling::Skips), if_skipped);
            assert_eq!(response_from(&log, 0, MarkerHandling::Delivers), if_delivered);
        }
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
    fn a_result_with_many_rewritten_batches_does_not_keep_the_originals() {
        let whole = compacted(&[0, 1, 2, 3, 4, 5], Codec::None);
        let thinned = compacted(&[0, 1, 2, 3, 4], Codec::None);
        for (whole_count, is_copy) in [(2, true), (8, false)] {
            let stored = [Bytes::from([&whole.repeat(whole_count)[..], &thinned[..]].concat())];
            let mut budget = usize::MAX;
            let parts = remove_gaps(&stored, Offset::ZERO, MarkerHandling::Skips, &mut budget);

            assert_eq!(stored[0].is_unique(), is_copy, "{whole_count} whole batches");
            assert_eq!(parts.unwrap()[0], whole);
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
