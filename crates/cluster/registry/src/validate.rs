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
use rules::{Named, Problem, Rules};

/// How long a request keeps a thread before it waits for its next turn.
const SLICE: Duration = Duration::from_millis(100);
/// The number of invalid records after which a request reports only the first one of each batch. It
/// bounds the response, which can be far larger than the records that it is about.
const REPORTS_MAX: usize = 1_000;

/// A batch for a topic that validates schemas.
pub struct Unvalidated {
    /// Its position in the request.
    pub at: usize,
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
    checked: usize,
    /// The invalid ones among them.
    invalid: Vec<InvalidRecord>,
    reports_left: usize,
    /// The schema that was used last, or why it does not compile. It is usually needed next, and the
    /// cache may evict it at any time.
    schema: Option<(SchemaGuid, Result<Arc<Schema>, String>)>,
    rejected: Vec<(usize, ValidationError)>,
}

/// Why a slice ended before the last record.
enum Pause {
    /// Its time is over.
    Yield,
    /// A record is invalid, unless this node's metadata is out of date.
    Confirm,
    /// A schema is not in the cache.
    Compile(SchemaId, SchemaGuid),
}

impl Schemas {
    /// Validates batches. Returns the position and the error of each batch that is rejected.
    ///
    /// # Errors
    /// `Overloaded`: the deadline passed first. `Stopping`: the node is shutting down.
    pub async fn validate(
        self: &Arc<Self>,
        batches: VecDeque<Unvalidated>,
        image: Arc<Image>,
        deadline: Deadline,
    ) -> Result<Vec<(usize, ValidationError)>, ValidationError> {
        let clock = &self.node.clock;
        let mut validator = Validator::new(Arc::clone(self), image, batches);
        let mut may_confirm = true;
        loop {
            let turn = Arc::clone(&self.validating).acquire_owned();
            let turn =
                deadline.timeout(clock, turn).await.map_err(|_| ValidationError::Overloaded)?;

            let slice = run_blocking(move || {
                let _turn = turn;
                (validator.run(), validator)
            });
            let ended;
            (ended, validator) = slice.await.map_err(|_| ValidationError::Stopping)?;

            match ended {
                Ok(()) => return Ok(validator.rejected),
                Err(_) if deadline.is_past(clock) => return Err(ValidationError::Overloaded),
                Err(Pause::Yield) => {}
                Err(Pause::Confirm) => {
                    if std::mem::take(&mut may_confirm) && self.node.confirm_image(deadline).await {
                        validator.image = self.node.image();
                        validator.is_confirmed = true;
                    } else {
                        // The client retries, and gets the result once the controller responds.
                        validator.finish_batch(Some(ValidationError::Unconfirmed));
                    }
                }
                Err(Pause::Compile(id, guid)) => {
                    let registry = Arc::clone(&validator.image.schemas);
                    let compiled = self.compiler.compiled(Purpose::Produce, &registry, id);
                    let compiled = deadline
                        .timeout(clock, compiled)
                        .await
                        .map_err(|_| ValidationError::Overloaded)?;
                    if matches!(compiled, Err(SchemaError::Lost)) {
                        return Err(ValidationError::Overloaded);
                    }
                    validator.schema = Some((guid, compiled.map_err(|error| error.to_string())));
                }
            }
        }
    }
}

impl Validator {
    fn new(schemas: Arc<Schemas>, image: Arc<Image>, batches: VecDeque<Unvalidated>) -> Self {
        Self {
            schemas,
            image,
            is_confirmed: false,
            batches,
            checked: 0,
            invalid: Vec::new(),
            reports_left: REPORTS_MAX,
            schema: None,
            rejected: Vec::new(),
        }
    }

    /// Checks records for one slice, starting where the previous slice ended.
    fn run(&mut self) -> Result<(), Pause> {
        let image = Arc::clone(&self.image);
        let mut slice_end = None;
        while let Some(Unvalidated { topic, batch, .. }) = self.batches.front() {
            // A confirmed image may have newer settings.
            let topic = Arc::clone(image.topic_by_id(&topic.id).unwrap_or(topic));
            let error = match records(batch) {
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
        for (record, index) in records.zip(0..).skip(self.checked) {
            let record = match record {
                Ok((_, record)) => record,
                Err(error) => return Ok(Some(ValidationError::Record(error))),
            };

            // The time starts with the first record, so that every slice makes progress.
            let clock = &self.schemas.node.clock;
            match slice_end {
                Some(end) if end.is_past(clock) => return Err(Pause::Yield),
                Some(_) => {}
                None => *slice_end = Some(Deadline::after(clock, SLICE)),
            }

            self.check_record(index, &record, &rules, topic)?;
            self.checked += 1;
            if self.reports_left == 0 && !self.invalid.is_empty() {
                break;
            }
        }

        let invalid = std::mem::take(&mut self.invalid);
        Ok((!invalid.is_empty()).then_some(ValidationError::InvalidRecords(invalid)))
    }

    /// Adds the record to `invalid` if it has a problem. Tombstones have none.
    fn check_record(
        &mut self,
        index: i32,
        record: &Record,
        rules: &Rules<'_>,
        topic: &TopicRecord,
    ) -> Result<(), Pause> {
        let Some(value) = &record.value else { return Ok(()) };

        let named = rules.named(record, value);
        let problem = match &named {
            Ok(named) => match rules.allow(record, named.id) {
                Ok(()) if topic.config.validation == Validation::Full => self.check_value(named)?,
                allowed => allowed.err(),
            },
            Err(problem) => Some(problem.clone()),
        };
        let Some(problem) = problem else { return Ok(()) };
        if problem.depends_on_metadata() && !self.is_confirmed {
            return Err(Pause::Confirm);
        }

        metrics::invalid_record(problem.label());
        let report = rules::report(index, record, named.as_ref().ok(), &problem);
        // Clients based on librdkafka do not show the reason. The message may quote the value.
        if let Some(suppressed) = self.schemas.invalid_log.admit(&self.schemas.node.clock) {
            tracing::warn!(
                topic = %topic.name, schema = report.schema.map(SchemaId::get),
                reason = problem.label(), suppressed,
                "rejected a record that failed the topic's schema validation"
            );
        }

        self.invalid.push(report);
        self.reports_left = self.reports_left.saturating_sub(1);
        Ok(())
    }

    fn check_value(&mut self, named: &Named<'_>) -> Result<Option<Problem>, Pause> {
        let guid = named.schema.guid;
        let last = self.schema.take().filter(|(last, _)| *last == guid);
        let cached = || Some((guid, Ok(self.schemas.compiler.cached(guid)?)));
        let schema = last.or_else(cached).ok_or(Pause::Compile(named.id, guid))?;
        Ok(match &self.schema.insert(schema).1 {
            Ok(schema) => schema.validate(&named.value).err().map(Problem::Value),
            Err(reason) => Some(Problem::Unusable(reason.clone())),
        })
    }

    fn finish_batch(&mut self, error: Option<ValidationError>) {
        let at = self.batches.pop_front().map(|batch| batch.at);
        self.rejected.extend(at.zip(error));
        self.checked = 0;
        self.invalid.clear();
    }
}

fn records(batch: &ValidatedBatch) -> Result<RecordsIter, ValidationError> {
    let section =
        quipu_compression::decompress(batch.codec(), &batch.section(), BATCH_PLAIN_BYTES_MAX);
    // With this timestamp type the iterator accepts any timestamp. Inspection has checked them.
    let attributes = BatchHeader::attributes(batch.codec(), TimestampType::LogAppend);
    let header = BatchHeader { attributes, ..*batch.header() };
    Ok(RecordsIter::new(header, section.map_err(ValidationError::Decompress)?))
}
