//! Replaces the dead letters and redrives of erased records with gaps, before they are stored.
//!
//! The batch is acknowledged, as if it had been stored and then erased. A consumer would otherwise
//! retry, and could not continue after its record.

use quipu_metadata::Image;
use quipu_metadata::erasures::dead_letters;
use quipu_types::TopicId;
use quipu_types::dead_letters::{OFFSET_HEADER, REDRIVE_ORIGIN};
use quipu_types::limits::BATCH_BYTES_MAX;
use quipu_types::record::ValidatedBatch;

use super::ProduceError;

/// A quick test of a batch's decompressed records, so that other batches are not decoded.
pub(super) fn may_be_in(image: &Image, section: &[u8]) -> bool {
    let has = |header: &str| memchr::memmem::find(section, header.as_bytes()).is_some();
    image.erasures.all().next().is_some() && (has(OFFSET_HEADER) || has(REDRIVE_ORIGIN))
}

/// The batch to store instead of `batch`, if that has such copies.
pub(super) fn remove(
    image: &Image,
    topic: TopicId,
    batch: &ValidatedBatch,
) -> Result<Option<ValidatedBatch>, ProduceError> {
    let rest =
        quipu_compression::erase(batch, |_, record| dead_letters::is_erased(image, topic, record));
    let Some(mut rest) = rest.filter(|it| it.header().has_gaps()) else { return Ok(None) };

    // The producer may have compressed better.
    let actual = rest.bytes().len();
    if actual > BATCH_BYTES_MAX {
        return Err(ProduceError::RecordTooLarge { actual, limit: BATCH_BYTES_MAX });
    }

    // A batch loses its producer with its last record, but the sequence must continue.
    let sent = batch.header();
    rest.set_producer(sent.producer_id, sent.producer_epoch, sent.base_sequence)
        .map_err(ProduceError::Invalid)?;
    Ok(Some(rest))
}
