//! Removes the records that failed a topic's schema validation from their batch.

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
        let whole = result.error.as_ref().filter(|_| !result.record_errors.is_empty())?;
        let refusal = Error::from_proto(whole.clone(), address);
        if refusal.code() != Some(ErrorCode::InvalidRecord) || refusal.retry() != Retry::Never {
            return None;
        }

        let error = |record: &v1::RecordError| {
            let message = record.message.clone();
            let fields = record.fields.clone();
            let error = v1::Error { message, fields, ..whole.clone() };
            (record.index, Error::from_proto(error, address))
        };
        Some(Self { errors: result.record_errors.iter().map(error).collect(), stops_at_failure })
    }

    /// Why the record at `index` is not resent.
    fn error_of(&self, index: u32) -> Option<Error> {
        let is_stopped = self.stops_at_failure && self.errors.range(..index).next().is_some();
        self.errors.get(&index).cloned().or_else(|| is_stopped.then_some(Error::Closed))
    }
}

/// The records that were removed from one batch.
#[derive(Debug, Default)]
pub(super) struct Removed {
    /// By the record's original index: its error, and the effect of the attempts that included it.
    records: BTreeMap<u64, (Error, Effect)>,
}

impl Removed {
    /// Removes the invalid records from `batch`. Returns the batch of the remaining records, if there
    /// are any. Returns `None` and changes nothing if the server named no record of this batch.
    pub(super) fn remove(
        &mut self,
        batch: &ValidatedBatch,
        invalid: &InvalidRecords,
        earlier: Effect,
    ) -> Option<Option<ValidatedBatch>> {
        let records = compression::records(batch, BATCH_PLAIN_BYTES_MAX).ok()?;
        let originals = (0_u64..).filter(|index| !self.records.contains_key(index));
        let mut builder = BatchBuilder::new(batch.header().base_timestamp);
        let mut removed = Vec::new();
        for ((record, index), original) in records.zip(0..).zip(originals) {
            match invalid.error_of(index) {
                Some(error) => removed.push((original, (error, earlier))),
                None => builder.push(&record.ok()?.1).ok()?,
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
        Some(rest)
    }

    /// The error of each removed record. `is_exact` means that no earlier attempt was stored.
    pub(super) fn finish(self, is_exact: bool) -> Option<Arc<[(u64, Error)]>> {
        let error = |(index, (error, effect))| {
            (index, with_effect(error, if is_exact { Effect::None } else { effect }))
        };
        (!self.records.is_empty()).then(|| self.records.into_iter().map(error).collect())
    }
}
