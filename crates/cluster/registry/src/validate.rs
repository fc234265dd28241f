//! Schema validation: checks the records of a batch against the registry before it is proposed.
//!
//! The time that a value takes depends on its schema, so all checks run on the blocking pool, in slices
//! between which other requests get their turn. A request waits for a turn, for newer metadata or for a
//! compiled schema without holding decompressed records. Requests of one connection keep their order,
//! because the listener admits one at a time.

mod error;
mod rules;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use quipu_metadata::{Image, TopicRecord, Validation};
use quipu_runtime::{Deadline, run_blocking};
use quipu_schema::Schema;
use quipu_types::limits::BATCH_PLAIN_BYTES_MAX;
use quipu_types::record::{BatchHeader, Record, RecordsIter, TimestampType, ValidatedBatch};
use quipu_types::schema::{SchemaGuid, SchemaId};

use crate::compiler::Purpose;
use crate::error::SchemaError;
use crate::metrics;
use crate::schemas::Schemas;
pub use error::{InvalidRecord, ValidationError};
use rules::{NamedSchema, Problem, Rules};

/// The length of a time slice: how long the validation of one request may occupy a thread before
/// other requests get their turn.
const TIME_SLICE: Duration = Duration::from_millis(100);
/// The number of invalid records after which a request reports only the first one of each batch. It
/// bounds the response, which can be far larger than the records that it is about.
const REPORTS_MAX: usize = 1_000;

/// A batch for a topic that validates schemas.
pub struct Unvalidated {
    /// Its position in the request.
    pub index: usize,
    pub topic: Arc<TopicRecord>,
    /// Its records are known to be well-formed.
    pub batch: ValidatedBatch,
}

/// The progress of the validation of one request.
struct Validator {
    schemas: Arc<Schemas>,
    image: Arc<Image>,
    /// Whether `image` has every change that was made before the request arrived.
    is_confirmed: bool,
    /// The batches that are not finished.
    batches: VecDeque<Unvalidated>,
    /// The number of records of the first batch that have been checked.
    checked_records: usize,
    /// The checked records of the first batch that are invalid.
    invalid_records: Vec<InvalidRecord>,
    reports_left: usize,
    /// The schema that was used last. It is usually needed next, and the cache may evict it at any
    /// time.
    last_schema: Option<LoadedSchema>,
    /// The error of each rejected batch, with the batch's position in the request.
    rejected_batches: Vec<(usize, ValidationError)>,
}

struct LoadedSchema {
    guid: SchemaGuid,
    /// The schema, or why it does not compile.
    compiled: Result<Arc<Schema>, String>,
}

/// Why a slice ended before the last record.
enum Pause {
    /// The time slice is used up.
    Yield,
    /// A record is invalid according to an image that may be stale, so the image must be confirmed.
    Confirm,
    /// A schema is not in the cache.
    Compile(SchemaId, SchemaGuid),
}

impl Schemas {
    /// Validates batches. Returns the position and the error of each batch that is rejected.
    ///
    /// # Errors
    /// `Overloaded`: the deadline passed first. `Stopping`: the node is shutting down.
    /// `CompilerFailed`: the thread that compiles schemas failed.
    pub async fn validate(
        self: &Arc<Self>,
        batches: VecDeque<Unvalidated>,
        image: Arc<Image>,
        deadline: Deadline,
    ) -> Result<Vec<(usize, ValidationError)>, ValidationError> {
        let clock = &self.node.clock;
        let mut validator = Validator::new(Arc::clone(self), image, batches);
        let mut has_tried_to_confirm = false;
        loop {
            let permit = deadline
                .timeout(clock, Arc::clone(&self.validation_permits).acquire_owned())
                .await
                .map_err(|_| ValidationError::Overloaded)?;

            let slice = run_blocking(move || {
                let _permit = permit;
                (validator.run_slice(), validator)
            });
            let outcome;
            (outcome, validator) = slice.await.map_err(|_| ValidationError::Stopping)?;

            let Err(pause) = outcome else { return Ok(validator.rejected_batches) };
            if deadline.is_past(clock) {
                return Err(ValidationError::Overloaded);
            }
            match pause {
                Pause::Yield => {}
                Pause::Confirm => {
                    if !has_tried_to_confirm && self.node.confirm_image(deadline).await {
                        validator.image = self.node.image();
                        validator.is_confirmed = true;
                    } else {
                        // The client retries, and gets the result once the controller responds.
                        validator.finish_batch(Some(ValidationError::Unconfirmed));
                    }
                    has_tried_to_confirm = true;
                }
                Pause::Compile(id, guid) => {
                    let schema = self.load_schema(&validator.image, id, guid, deadline).await?;
                    validator.last_schema = Some(schema);
                }
            }
        }
    }

    async fn load_schema(
        &self,
        image: &Image,
        id: SchemaId,
        guid: SchemaGuid,
        deadline: Deadline,
    ) -> Result<LoadedSchema, ValidationError> {
        let compiling = self.compiler.compiled(Purpose::Produce, &image.schemas, id);
        let Ok(result) = deadline.timeout(&self.node.clock, compiling).await else {
            return Err(ValidationError::Overloaded);
        };
        if matches!(result, Err(SchemaError::Lost)) {
            return Err(ValidationError::CompilerFailed);
        }
        Ok(LoadedSchema { guid, compiled: result.map_err(|error| error.to_string()) })
    }
}

impl Validator {
    fn new(schemas: Arc<Schemas>, image: Arc<Image>, batches: VecDeque<Unvalidated>) -> Self {
        Self {
            schemas,
            image,
            is_confirmed: false,
            batches,
            checked_records: 0,
            invalid_records: Vec::new(),
            reports_left: REPORTS_MAX,
            last_schema: None,
            rejected_batches: Vec::new(),
        }
    }

    /// Checks records for one slice, starting where the previous slice ended.
    fn run_slice(&mut self) -> Result<(), Pause> {
        let image = Arc::clone(&self.image);
        let mut slice_end = None;
        while let Some(Unvalidated { topic, batch, .. }) = self.batches.front() {
            // A confirmed image may have newer settings.
            let topic = Arc::clone(image.topic_by_id(&topic.id).unwrap_or(topic));
            let error = match decode_records(batch) {
                Ok(records) => self.check_batch(records, &topic, &image, &mut slice_end)?,
                Err(error) => Some(error),
            };
            self.finish_batch(error);
        }
        Ok(())
    }

    /// Checks the remaining records of the first batch, and returns the batch's error.
    fn check_batch(
        &mut self,
        records: RecordsIter,
        topic: &TopicRecord,
        image: &Image,
        slice_end: &mut Option<Deadline>,
    ) -> Result<Option<ValidationError>, Pause> {
        if topic.config.validation == Validation::Off {
            return Ok(None);
        }

        let rules = Rules::new(topic, &image.schemas);
        for (record, index) in records.zip(0..).skip(self.checked_records) {
            let record = match record {
                Ok((_, record)) => record,
                Err(error) => return Ok(Some(ValidationError::Record(error))),
            };

            // The time starts with the first record, so that every slice makes progress.
            let clock = &self.schemas.node.clock;
            match slice_end {
                Some(end) if end.is_past(clock) => return Err(Pause::Yield),
                Some(_) => {}
                None => *slice_end = Some(Deadline::after(clock, TIME_SLICE)),
            }

            self.check_record(index, &record, &rules, topic)?;
            self.checked_records += 1;
            if self.reports_left == 0 && !self.invalid_records.is_empty() {
                break;
            }
        }

        if self.invalid_records.is_empty() {
            return Ok(None);
        }
        Ok(Some(ValidationError::InvalidRecords(std::mem::take(&mut self.invalid_records))))
    }

    /// Adds the record to `invalid_records` if it has a problem. Tombstones have none.
    fn check_record(
        &mut self,
        index: i32,
        record: &Record,
        rules: &Rules<'_>,
        topic: &TopicRecord,
    ) -> Result<(), Pause> {
        let Some(value) = &record.value else { return Ok(()) };

        let named = rules.named_schema(record, value);
        let problem = match &named {
            Ok(named) => match rules.check_allowed(record, named.id) {
                Ok(()) if topic.config.validation == Validation::Full => self.check_value(named)?,
                Ok(()) => None,
                Err(problem) => Some(problem),
            },
            Err(problem) => Some(problem.clone()),
        };
        let Some(problem) = problem else { return Ok(()) };
        if problem.depends_on_metadata() && !self.is_confirmed {
            return Err(Pause::Confirm);
        }

        metrics::invalid_record(problem.label());
        let report = rules::report(index, record, named.as_ref().ok(), &problem);
        // This is logged because clients based on librdkafka do not show the reason. The report's
        // message is left out, because it may quote the value.
        if let Some(suppressed) = self.schemas.invalid_log.admit(&self.schemas.node.clock) {
            tracing::warn!(
                topic = %topic.name, schema = report.schema.map(SchemaId::get),
                reason = problem.label(), suppressed,
                "rejected a record that failed the topic's schema validation"
            );
        }

        self.invalid_records.push(report);
        self.reports_left = self.reports_left.saturating_sub(1);
        Ok(())
    }

    fn check_value(&mut self, named: &NamedSchema<'_>) -> Result<Option<Problem>, Pause> {
        let guid = named.schema.guid;
        let loaded = match self.last_schema.take() {
            Some(last) if last.guid == guid => last,
            _ => {
                let Some(schema) = self.schemas.compiler.cached(guid) else {
                    return Err(Pause::Compile(named.id, guid));
                };
                LoadedSchema { guid, compiled: Ok(schema) }
            }
        };

        let problem = match &loaded.compiled {
            Ok(schema) => schema.validate(&named.value).err().map(Problem::Value),
            Err(reason) => Some(Problem::Unusable(reason.clone())),
        };
        self.last_schema = Some(loaded);
        Ok(problem)
    }

    fn finish_batch(&mut self, error: Option<ValidationError>) {
        let batch = self.batches.pop_front();
        if let (Some(batch), Some(error)) = (batch, error) {
            self.rejected_batches.push((batch.index, error));
        }
        self.checked_records = 0;
        self.invalid_records.clear();
    }
}

fn decode_records(batch: &ValidatedBatch) -> Result<RecordsIter, ValidationError> {
    let section =
        quipu_compression::decompress(batch.codec(), &batch.section(), BATCH_PLAIN_BYTES_MAX)
            .map_err(ValidationError::Decompress)?;
    // The broker has already checked the timestamps. Decode with `LogAppend`, for which the
    // iterator does not check them again.
    let attributes = BatchHeader::attributes(batch.codec(), TimestampType::LogAppend);
    let header = BatchHeader { attributes, ..*batch.header() };
    Ok(RecordsIter::new(header, section))
}
