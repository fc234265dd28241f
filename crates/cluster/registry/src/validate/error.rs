//! Why validation does not accept a batch.

use quipu_compression::DecompressError;
use quipu_types::record::RecordError;
use quipu_types::schema::SchemaId;

/// The reason why a batch did not pass validation. A client receives it as a produce error.
#[derive(Debug)]
pub enum ValidationError {
    /// These records are invalid. The list is ordered, bounded and not empty.
    InvalidRecords(Vec<InvalidRecord>),
    /// A record is damaged.
    Record(RecordError),
    /// The batch cannot be decompressed.
    Decompress(DecompressError),
    /// A record may be valid according to newer metadata, which this node could not get.
    Unconfirmed,
    /// The deadline passed before all records were checked.
    Overloaded,
    /// The thread that compiles schemas could not be started, or it panicked.
    CompilerFailed,
    /// The node is shutting down.
    Stopping,
}

/// A record that fails the schema validation of its topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvalidRecord {
    /// The record's index in the batch.
    pub index: i32,
    /// What is wrong, such as `CaseFiled (schema 42): /case_id: 17 is not of type "string"`. It may
    /// quote the value, so it must not be logged.
    pub message: String,
    /// The record's event type, or else the name of its schema.
    pub event_type: Option<String>,
    /// The schema that the record names.
    pub schema: Option<SchemaId>,
    /// The position in the value that does not match the schema, as a JSON Pointer.
    pub path: Option<String>,
}

impl InvalidRecord {
    /// The event type, schema id and path as (name, value) pairs, so that a client need not parse
    /// `message`. A value that is unknown is omitted.
    #[must_use]
    pub fn fields(&self) -> Vec<(&'static str, String)> {
        let fields = [
            ("type", self.event_type.clone()),
            ("schema", self.schema.map(|id| id.to_string())),
            ("path", self.path.clone()),
        ];
        fields.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
    }
}
