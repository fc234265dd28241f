//! Removes the records with an invalid value or an invalid delay from their batch.

use std::collections::BTreeMap;
use std::sync::Arc;

use quipu_compression as compression;
use quipu_proto::v1;
use quipu_types::limits::BATCH_PLAIN_BYTES_MAX;
use quipu_types::record::{BatchBuilder, ValidatedBatch};
use quipu_types::{Effect, ErrorCode, Retry};

use super::super::delivery::with_effect;
use crate::Error;

/// The records that a server named when it rejected a batch.
#[derive(Debug)]
pub(super) struct InvalidRecords {
    /// The error of each record, by its index in the batch that was sent.
    errors: BTreeMap<u32, Error>,
    /// Whether the records after the first invalid one must not be stored either.
    stops_at_failure: bool,
}

impl InvalidRecords {
    /// The invalid records of a result, if it names any.
    pub(super) fn of(
        result: &v1::ProduceResult,
        address: &str,
        stops_at_failure: bool,
    ) -> Option<Self> {
        if result.record_errors.is_empty() {
            return None;
        }
        let batch_error = result.error.as_ref()?;
        let refusal = Error::from_proto(batch_error.clone(), address);
        let blames_records =
            matches!(refusal.code(), Some(ErrorCode::InvalidRecord | ErrorCode::InvalidDelay));
        if !blames_records || refusal.retry() != Retry::Never {
            return None;
        }

        let mut errors = BTreeMap::new();
        for record in &result.record_errors {
            let message = record.message.clone();
            let fields = record.fields.clone();
            let error = v1::Error { message, fields, ..batch_error.clone() };
            errors.insert(record.index, Error::from_proto(error, address));
        }
        Some(Self { errors, stops_at_failure })
    }

    /// Why the record at `index` is not resent.
    fn error_of(&self, index: u32) -> Option<Error> {
        if let Some(error) = self.errors.get(&index) {
            return Some(error.clone());
        }
        let follows_invalid_record = self.errors.range(..index).next().is_some();
        if self.stops_at_failure && follows_invalid_record { Some(Error::Closed) } else { None }
    }
}

/// The records that were removed from one batch.
#[derive(Debug, Default)]
pub(super) struct Removed {
    /// By the record's original index: its error, and the effect of the attempts that included it.
    records: BTreeMap<u64, (Error, Effect)>,
}

/// What is left of a batch without its invalid records.
pub(super) struct Remainder {
    /// The rebuilt batch, or `None` if no record is left.
    pub(super) batch: Option<ValidatedBatch>,
}

impl Removed {
    /// Removes the invalid records from `batch`. Returns `None` and changes nothing if the server
    /// named no record of this batch, or the batch cannot be rebuilt. The whole batch then fails
    /// with the server's error.
    pub(super) fn remove(
        &mut self,
        batch: &ValidatedBatch,
        invalid: &InvalidRecords,
        earlier_effect: Effect,
    ) -> Option<Remainder> {
        let records = compression::records(batch, BATCH_PLAIN_BYTES_MAX).ok()?;
        let original_indexes = (0_u64..).filter(|index| !self.records.contains_key(index));
        let mut builder = BatchBuilder::new(batch.header().base_timestamp);
        let mut removed = Vec::new();
        for ((record, index), original_index) in records.zip(0..).zip(original_indexes) {
            match invalid.error_of(index) {
                Some(error) => removed.push((original_index, (error, earlier_effect))),
                None => {
                    let (_, record) = record.ok()?;
                    builder.push(&record).ok()?;
                }
            }
        }
        if removed.is_empty() {
            return None;
        }

        let rest = if builder.is_empty() {
            None
        } else {
            Some(compression::finish(builder, batch.codec()).ok()?)
        };
        self.records.extend(removed);
        Some(Remainder { batch: rest })
    }

    /// The original index and the error of each removed record, or `None` if none was removed.
    /// `is_exact` means that no attempt that included those records was stored, so their errors get
    /// `Effect::None`.
    pub(super) fn finish(self, is_exact: bool) -> Option<Arc<[(u64, Error)]>> {
        if self.records.is_empty() {
            return None;
        }
        let errors = self.records.into_iter().map(|(index, (error, effect))| {
            let effect = if is_exact { Effect::None } else { effect };
            (index, with_effect(error, effect))
        });
        Some(errors.collect())
    }
}
