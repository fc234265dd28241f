//! Topic-specific checks of a batch, in addition to the checks of its format.

use quipu_metadata::TopicConfig;
use quipu_types::record::{InvalidBatch, TimestampType, ValidatedBatch};
use quipu_types::{Acks, TimestampMs, dead_letters};

use super::ProduceError;
use super::inspect::{Findings, Inspected};

/// Checks a batch and its inspection result against the topic's settings. Sets the batch's
/// timestamp to the leader's time if the settings require that.
pub(super) fn batch(
    batch: ValidatedBatch,
    mut inspected: Inspected,
    config: &TopicConfig,
    acks: Acks,
    now: TimestampMs,
) -> Result<ValidatedBatch, ProduceError> {
    if strength(acks) < strength(config.min_acks) {
        return Err(ProduceError::WeakAcks { found: acks, required: config.min_acks });
    }
    // A batch that only the leader has may be lost. The producer's later batches would then be
    // acknowledged on arrival but rejected at apply, because of the gap in their sequence numbers.
    if batch.header().is_idempotent() && strength(acks) < strength(Acks::Quorum) {
        return Err(ProduceError::WeakAcks { found: acks, required: Acks::Quorum });
    }

    let actual = batch.bytes().len();
    let limit = config.max_batch_bytes;
    if dead_letters::is_above_limit(&batch, limit) {
        return Err(ProduceError::RecordTooLarge { actual, limit });
    }

    // An error of the inspection is returned last, so that an invalid header takes precedence.
    let batch = inspected.as_mut().ok().and_then(Findings::take_replacement).unwrap_or(batch);
    let header_check = batch.check_from_producer(now, config.timestamp_ahead_max_ms);
    // These batches have gaps, which the check of the header forbids for producers.
    let batch = inspected.as_mut().ok().and_then(|it| it.without_erased.take()).unwrap_or(batch);
    let batch = if batch.is_fence() { batch.to_stored_fence() } else { batch };
    let batch = match (header_check, config.timestamp_type) {
        // The leader's time replaces the producer's timestamps.
        (Ok(()) | Err(InvalidBatch::FutureTimestamp { .. }), TimestampType::LogAppend) => {
            batch.with_log_append_time(now)
        }
        (Ok(()), TimestampType::Create) => batch,
        (Err(error), TimestampType::Create | TimestampType::LogAppend) => {
            return Err(ProduceError::Invalid(error));
        }
    };

    let findings = inspected?;
    if config.cleanup.is_compacted()
        && let Some(index) = findings.first_without_key
    {
        return Err(ProduceError::NoKey { index });
    }
    Ok(batch)
}

/// Whether all events of a batch are older than the topic's retention time. The next retention pass
/// deletes them, unless the same segment also holds younger events.
pub(super) fn is_expired(batch: &ValidatedBatch, config: &TopicConfig, now: TimestampMs) -> bool {
    if !config.cleanup.is_deleted() {
        return false;
    }
    let Some(retention_ms) = config.retention_ms else { return false };
    let newest_ms = batch.header().max_timestamp.get();
    newest_ms.saturating_add(i64::try_from(retention_ms).unwrap_or(i64::MAX)) <= now.get()
}

const fn strength(acks: Acks) -> u8 {
    match acks {
        Acks::None => 0,
        Acks::Leader => 1,
        Acks::Quorum => 2,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quipu_compression::DecompressError;
    use quipu_metadata::topic_config::Cleanup;
    use quipu_types::limits::BATCH_PLAIN_BYTES_MAX;
    use quipu_types::record::{
        BatchBuilder, BatchHeader, Codec, HEADER_BYTES, Record, RecordError,
    };
    use quipu_types::{ProducerEpoch, ProducerId, Sequence, limits};

    use super::super::inspect;
    use super::*;

    /// Inspects a batch and checks it.
    fn batch(
        batch: ValidatedBatch,
        config: &TopicConfig,
        acks: Acks,
        now: TimestampMs,
    ) -> Result<ValidatedBatch, ProduceError> {
        let inspected = inspect::alone(&batch, config.timestamp_type);
        super::batch(batch, inspected, config, acks, now)
    }

    const NOW: TimestampMs = TimestampMs::new(1_700_000_000_000);

    fn batch_at(timestamp: TimestampMs) -> ValidatedBatch {
        let mut builder = BatchBuilder::new(timestamp);
        let value = Some(Bytes::from_static(b"value"));
        builder.push(&Record { timestamp, key: None, value, headers: Vec::new() }).expect("small");
        builder.finish_plain()
    }

    fn config() -> TopicConfig {
        TopicConfig::default()
    }

    #[test]
    fn acks_weaker_than_the_topic_allows_are_refused() {
        let ranked = [Acks::None, Acks::Leader, Acks::Quorum];
        for (least, min_acks) in ranked.into_iter().enumerate() {
            for (asked, acks) in ranked.into_iter().enumerate() {
                let config = TopicConfig { min_acks, ..config() };
                let checked = batch(batch_at(NOW), &config, acks, NOW);
                assert_eq!(
                    checked.is_ok(),
                    asked >= least,
                    "acks {acks}, topic minimum {min_acks}"
                );
            }
        }
    }

    #[test]
    fn a_batch_with_a_producer_id_requires_quorum_acks_on_any_topic() {
        let mut idempotent = batch_at(NOW);
        let id = ProducerId::new(7);
        let epoch = ProducerEpoch::new(0);
        let sequence = Sequence::new(0);
        idempotent.set_producer(id, epoch, sequence).expect("the producer fields are not negative");
        let config = TopicConfig { min_acks: Acks::None, ..config() };
        for found in [Acks::None, Acks::Leader] {
            assert!(batch(batch_at(NOW), &config, found, NOW).is_ok());
            let refused = batch(idempotent.clone(), &config, found, NOW).map(drop);
            let required = Acks::Quorum;
            assert_eq!(refused, Err(ProduceError::WeakAcks { found, required }));
        }
        assert!(batch(idempotent, &config, Acks::Quorum, NOW).is_ok());
    }

    #[test]
    fn a_batch_above_the_topics_limit_is_refused_with_both_numbers() {
        let whole = batch_at(NOW);
        let actual = whole.bytes().len();
        let limited = |max_batch_bytes| TopicConfig { max_batch_bytes, ..config() };
        assert!(batch(whole.clone(), &limited(actual), Acks::Quorum, NOW).is_ok());
        let refused = batch(whole, &limited(actual - 1), Acks::Quorum, NOW).map(drop);
        assert_eq!(refused, Err(ProduceError::RecordTooLarge { actual, limit: actual - 1 }));
    }

    #[test]
    fn a_timestamp_may_run_ahead_by_the_tolerance_and_no_more() {
        let ahead = |ms| TimestampMs::new(NOW.get() + limits::TIMESTAMP_AHEAD_MS_MAX + ms);
        assert!(batch(batch_at(ahead(0)), &config(), Acks::Quorum, NOW).is_ok());
        let refused = batch(batch_at(ahead(1)), &config(), Acks::Quorum, NOW).map(drop);
        let max = ahead(1);
        let latest = ahead(0);
        let expected = InvalidBatch::FutureTimestamp { max, latest };
        assert_eq!(refused, Err(ProduceError::Invalid(expected)));
        let raised = TopicConfig { timestamp_ahead_max_ms: 3_600_001, ..config() };
        assert!(batch(batch_at(max), &raised, Acks::Quorum, NOW).is_ok());
        assert!(batch(batch_at(TimestampMs::new(0)), &config(), Acks::Quorum, NOW).is_ok());
    }

    #[test]
    fn events_older_than_their_topic_keeps_are_noticed() {
        let day = 24 * 3_600_000;
        let config = TopicConfig { retention_ms: Some(7 * day), ..config() };
        let aged = |days: i64| batch_at(TimestampMs::new(NOW.get() - days * 24 * 3_600_000));
        assert!(!is_expired(&aged(6), &config, NOW) && is_expired(&aged(7), &config, NOW));
        assert!(
            !is_expired(&aged(7), &TopicConfig::default(), NOW),
            "the default retention is unlimited"
        );
        let compacted = TopicConfig { cleanup: Cleanup::Compact, ..config };
        assert!(!is_expired(&aged(7), &compacted, NOW));
    }

    #[test]
    fn log_append_time_replaces_even_a_far_future_timestamp() {
        let timestamp_type = TimestampType::LogAppend;
        let config = TopicConfig { timestamp_type, ..config() };
        let stamped = batch(batch_at(TimestampMs::new(i64::MAX)), &config, Acks::Quorum, NOW);
        let header = *stamped.expect("stamped").header();
        assert_eq!(header.max_timestamp, NOW);
        assert_eq!(header.timestamp_type(), TimestampType::LogAppend);
    }

    #[test]
    fn a_compacted_topic_accepts_only_records_with_a_key() {
        let keyed = |keys: &[Option<&'static str>]| {
            let mut builder = BatchBuilder::new(NOW);
            for key in keys {
                let key = key.map(|key| Bytes::from_static(key.as_bytes()));
                let record = Record { timestamp: NOW, key, value: None, headers: Vec::new() };
                builder.push(&record).expect("small");
            }
            builder
        };
        for cleanup in [Cleanup::Compact, Cleanup::CompactAndDelete] {
            let config = TopicConfig { cleanup, ..config() };
            let sent = |sent| batch(sent, &config, Acks::Quorum, NOW).map(drop);
            assert_eq!(sent(keyed(&[Some("a"), Some("")]).finish_plain()), Ok(()));
            let refused = sent(keyed(&[Some("a"), None]).finish_plain());
            assert_eq!(refused, Err(ProduceError::NoKey { index: 1 }));
        }
    }

    #[test]
    fn a_compacted_topic_inspects_compressed_batches_up_to_a_limit() {
        let config = TopicConfig { cleanup: Cleanup::Compact, ..config() };
        let of = |key: Option<&'static str>, bytes: usize, codec| {
            let mut builder = BatchBuilder::new(NOW);
            for key in [Some("first"), key] {
                let key = key.map(|key| Bytes::from_static(key.as_bytes()));
                let value = Some(Bytes::from(vec![0; bytes / 2]));
                let record = Record { timestamp: NOW, key, value, headers: Vec::new() };
                builder.push(&record).expect("the record is below the size limit of readers");
            }
            let packed = quipu_compression::finish(builder, codec).expect("compressed");
            assert_eq!(packed.codec(), codec);
            batch(packed, &config, Acks::Quorum, NOW).map(drop)
        };
        let limit = BATCH_PLAIN_BYTES_MAX;
        for codec in [Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
            assert_eq!(of(Some("a"), 900, codec), Ok(()), "{codec}");
            assert_eq!(of(None, 900, codec), Err(ProduceError::NoKey { index: 1 }), "{codec}");
            let bomb = DecompressError::TooLarge { codec, limit };
            assert_eq!(of(Some("a"), limit, codec), Err(ProduceError::Decompress(bomb)), "{codec}");
            let noise = with_damaged_record(codec);
            let refused = batch(noise, &config, Acks::Quorum, NOW).map(drop);
            assert!(matches!(refused, Err(ProduceError::Decompress(_))), "{codec}: {refused:?}");
        }
        // A valid compressed stream that does not contain valid records.
        let mut builder = BatchBuilder::new(NOW);
        let value = Some(Bytes::from(vec![0; 900]));
        builder.push(&Record { value, ..Record::default() }).expect("small");
        let packed = builder
            .finish(Codec::Zstd, |plain| quipu_compression::compress(Codec::Zstd, &plain[1..]));
        let refused = batch(packed.expect("made"), &config, Acks::Quorum, NOW).map(drop);
        assert!(matches!(refused, Err(ProduceError::Record(_))), "{refused:?}");
    }

    #[test]
    fn only_the_leader_may_set_log_append_time() {
        let forged = batch_at(NOW).with_log_append_time(NOW);
        let refused = batch(forged, &config(), Acks::Quorum, NOW).map(drop);
        assert_eq!(refused, Err(ProduceError::Invalid(InvalidBatch::NotAllowed)));
    }

    /// A valid batch whose only record is corrupt.
    fn with_damaged_record(codec: Codec) -> ValidatedBatch {
        let whole = batch_at(NOW);
        let header = BatchHeader {
            attributes: BatchHeader::attributes(codec, TimestampType::Create),
            ..*whole.header()
        };
        let mut bytes = whole.bytes().to_vec();
        header.encode_into(&mut bytes);
        bytes[HEADER_BYTES + 1] = 0x7F;
        BatchHeader::seal_checksum(&mut bytes);
        ValidatedBatch::parse(Bytes::from(bytes)).expect("the header and the checksum are valid")
    }

    #[test]
    fn a_record_that_no_reader_could_decode_is_refused() {
        let damaged = with_damaged_record(Codec::None);
        let refused = batch(damaged, &config(), Acks::Quorum, NOW).map(drop);
        assert!(
            matches!(&refused, Err(ProduceError::Record(RecordError::Attributes { .. }))),
            "{refused:?}"
        );
        let noise = with_damaged_record(Codec::Zstd);
        let refused = batch(noise, &config(), Acks::Quorum, NOW).map(drop);
        assert!(matches!(refused, Err(ProduceError::Decompress(_))), "{refused:?}");
    }
}
