//! Produce errors.

use quipu_compression::DecompressError;
use quipu_partition::AppendRefused;
use quipu_shard::AppendError;
use quipu_types::record::{InvalidBatch, RecordError};
use quipu_types::schema::SchemaId;
use quipu_types::{Acks, Effect, ErrorCode, Offset, ProducerId, Retry, Sequence, TopicName};

use crate::error::{
    OperationError, RETRY_LATER, RETRY_SOON, RouteError, not_leader, not_leader_code,
    not_leader_fields,
};
use quipu_consensus::Full;

/// The reason why a batch was not acknowledged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProduceError {
    /// The request could not be routed to the partition's leader.
    #[error(transparent)]
    Route(#[from] RouteError),
    /// The topic is internal.
    #[error("only the nodes write to topic {0}: publish to another topic")]
    Protected(TopicName),
    /// The topic waits for a change ticket.
    #[error(
        "topic {0} accepts no events until it is approved: ask a principal other than its creator, \
         with the permission approve:{0}, to run `quipu topic approve {0} --ticket TICKET`"
    )]
    NotApproved(TopicName),
    /// A stronger `acks` level is required, either by the topic or because the batch has a producer
    /// id.
    #[error(
        "acks {found} is too weak: this topic, or a batch with a producer id, requires {required}"
    )]
    WeakAcks {
        /// The requested level.
        found: Acks,
        /// The required level.
        required: Acks,
    },
    /// The batch is above the topic's limit.
    #[error(
        "batch of {actual} bytes is above the limit of {limit}; store the blob elsewhere and send \
         a reference"
    )]
    RecordTooLarge {
        /// Bytes of the batch.
        actual: usize,
        /// What the topic allows.
        limit: usize,
    },
    /// The batch is not one that a producer may send.
    #[error(transparent)]
    Invalid(InvalidBatch),
    /// A record of the batch is damaged.
    #[error(transparent)]
    Record(RecordError),
    /// A record has no key. A compacted topic keeps the newest record of each key, so it cannot
    /// store such a record.
    #[error("record {index} of the batch has no key, but the topic is compacted: set a key")]
    NoKey {
        /// The record's index in the batch.
        index: i32,
    },
    /// Records fail the topic's schema validation. The list is ordered and not empty. It is bounded, so
    /// records after its last one may be invalid too.
    #[error("{}", invalid_message(.0))]
    InvalidRecords(Vec<InvalidRecord>),
    /// The batch cannot be decompressed, or is too large when decompressed. No reader could read
    /// past it.
    #[error("the batch cannot be decompressed: {}{}", .0, decompress_hint(.0))]
    Decompress(DecompressError),
    /// The batch has a producer id that was issued to another principal.
    #[error("producer id {0} was issued to another principal: request a new producer id")]
    ForeignProducer(ProducerId),
    /// Another batch is stored under the same producer id, epoch and sequence.
    #[error(
        "sequence {sequence} of producer id {producer} is already stored at offset {offset} with \
         other records: continue with the next epoch or a new producer id"
    )]
    SequenceTaken {
        /// The id that two producers use.
        producer: ProducerId,
        /// The first sequence of both batches.
        sequence: Sequence,
        /// The offset of the stored batch.
        offset: Offset,
    },
    /// The disk is nearly full.
    #[error("{0}: the node rejects writes")]
    StorageFull(Full),
    /// The shard rejected the batch, or its outcome is unknown.
    #[error("{}", append_message(.0))]
    Append(AppendError),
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
    /// The values in the message that are known, by name.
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

impl ProduceError {
    /// The records that fail schema validation. Empty for all other errors.
    #[must_use]
    pub fn invalid_records(&self) -> &[InvalidRecord] {
        if let Self::InvalidRecords(records) = self { records } else { &[] }
    }

    /// Whether the batch was rejected because earlier sequences of its producer are missing.
    #[must_use]
    pub const fn is_gap(&self) -> bool {
        use AppendRefused::{OutOfOrderSequence, UnknownProducer};
        matches!(
            self,
            Self::Append(AppendError::Refused(OutOfOrderSequence { .. } | UnknownProducer))
        )
    }
}

fn invalid_message(records: &[InvalidRecord]) -> String {
    match records {
        [] => "a record is invalid".to_owned(),
        [only] => format!("record {}, {}", only.index, only.message),
        [first, more @ ..] => {
            format!("record {}, {}; and {} more", first.index, first.message, more.len())
        }
    }
}

/// Advice to add to the error message if the batch is valid but too large.
const fn decompress_hint(error: &DecompressError) -> &'static str {
    if matches!(error, DecompressError::TooLarge { .. }) {
        "; send fewer records per batch"
    } else {
        ""
    }
}

fn append_message(error: &AppendError) -> String {
    if let AppendError::NotLeader { leader } = error {
        not_leader(*leader)
    } else {
        error.to_string()
    }
}

impl OperationError for ProduceError {
    fn classify(&self) -> (ErrorCode, Effect, Retry) {
        match self {
            Self::Route(error) => error.classify(),
            Self::Protected(_) => (ErrorCode::TopicProtected, Effect::None, Retry::Never),
            Self::NotApproved(_) => (ErrorCode::TopicNotApproved, Effect::None, Retry::Never),
            Self::WeakAcks { .. } => (ErrorCode::InvalidAcks, Effect::None, Retry::Never),
            Self::RecordTooLarge { .. } => (ErrorCode::RecordTooLarge, Effect::None, Retry::Never),
            Self::Invalid(refused) => (refused.code(), Effect::None, Retry::Never),
            Self::Record(refused) => (refused.code(), Effect::None, Retry::Never),
            Self::NoKey { .. } => (ErrorCode::KeyRequired, Effect::None, Retry::Never),
            Self::InvalidRecords(_) => (ErrorCode::InvalidRecord, Effect::None, Retry::Never),
            Self::Decompress(error) => (error.code(), Effect::None, Retry::Never),
            Self::ForeignProducer(_) => (ErrorCode::Denied, Effect::None, Retry::Never),
            Self::SequenceTaken { .. } => {
                (ErrorCode::OutOfOrderSequence, Effect::None, Retry::Never)
            }
            Self::StorageFull(_) => {
                (ErrorCode::StorageFull, Effect::None, Retry::After(RETRY_LATER))
            }
            // The partition may have moved to another shard since it was routed, so a retry can
            // succeed.
            Self::Append(error @ AppendError::UnknownPartition) => {
                (append_code(error), error.effect(), Retry::After(RETRY_SOON))
            }
            Self::Append(error) => (append_code(error), error.effect(), error.retry()),
        }
    }

    fn fields(&self) -> Vec<(&'static str, String)> {
        match self {
            Self::Route(error) => error.fields(),
            Self::Protected(name) | Self::NotApproved(name) => vec![("topic", name.to_string())],
            Self::WeakAcks { found, required } => {
                vec![("found", found.to_string()), ("required", required.to_string())]
            }
            Self::RecordTooLarge { actual, limit } => {
                vec![("actual", actual.to_string()), ("limit", limit.to_string())]
            }
            Self::Invalid(refused) => invalid_fields(refused),
            Self::Record(refused) => vec![("record", refused.to_string())],
            Self::NoKey { index } => vec![("record", index.to_string())],
            Self::InvalidRecords(records) => {
                Vec::from_iter(records.first().map(|first| ("record", first.index.to_string())))
            }
            Self::Decompress(error) => packed_fields(error),
            Self::ForeignProducer(producer) => vec![("producer", producer.to_string())],
            Self::SequenceTaken { sequence, offset, .. } => {
                vec![("found", sequence.to_string()), ("offset", offset.to_string())]
            }
            Self::StorageFull(full) => {
                vec![("free", full.free.to_string()), ("required", full.required.to_string())]
            }
            Self::Append(error) => append_fields(error),
        }
    }
}

fn append_code(error: &AppendError) -> ErrorCode {
    match error {
        AppendError::NotLeader { leader } => not_leader_code(*leader),
        AppendError::LeadershipLost => ErrorCode::LeadershipLost,
        AppendError::NotEnoughReplicas { .. } => ErrorCode::NotEnoughReplicas,
        // The partition was closed, or moved to another shard, between the lookup and the append.
        AppendError::UnknownPartition | AppendError::PartitionNotReady => {
            ErrorCode::PartitionNotReady
        }
        AppendError::TooLarge { .. } => ErrorCode::RecordTooLarge,
        AppendError::Refused(AppendRefused::OutOfOrderSequence { .. }) => {
            ErrorCode::OutOfOrderSequence
        }
        AppendError::Refused(AppendRefused::ProducerFenced { .. }) => ErrorCode::ProducerFenced,
        AppendError::Refused(AppendRefused::UnknownProducer) => ErrorCode::UnknownProducer,
        AppendError::Refused(AppendRefused::DuplicateSequence) => ErrorCode::DuplicateSequence,
        AppendError::Deadline => ErrorCode::DeadlineExceeded,
        AppendError::Overloaded => ErrorCode::Overloaded,
        AppendError::Stopping => ErrorCode::Stopping,
    }
}

fn append_fields(error: &AppendError) -> Vec<(&'static str, String)> {
    match error {
        AppendError::NotLeader { leader } => not_leader_fields(*leader),
        AppendError::NotEnoughReplicas { live, required } => {
            vec![("live", live.to_string()), ("required", required.to_string())]
        }
        AppendError::TooLarge { bytes, limit } => {
            vec![("actual", bytes.to_string()), ("limit", limit.to_string())]
        }
        AppendError::Refused(AppendRefused::OutOfOrderSequence { expected, found }) => {
            vec![("expected", expected.to_string()), ("found", found.to_string())]
        }
        AppendError::Refused(AppendRefused::ProducerFenced { current }) => {
            vec![("current", current.to_string())]
        }
        AppendError::Refused(AppendRefused::UnknownProducer | AppendRefused::DuplicateSequence)
        | AppendError::LeadershipLost
        | AppendError::UnknownPartition
        | AppendError::PartitionNotReady
        | AppendError::Deadline
        | AppendError::Overloaded
        | AppendError::Stopping => Vec::new(),
    }
}

/// The fields of a decompression error. The enum may gain variants, which are then described only
/// by their message.
fn packed_fields(error: &DecompressError) -> Vec<(&'static str, String)> {
    if let DecompressError::TooLarge { codec, limit } = error {
        vec![("codec", codec.to_string()), ("limit", limit.to_string())]
    } else {
        Vec::new()
    }
}

/// The fields of an invalid-batch error. The enum may gain variants, which are then described only
/// by their message.
fn invalid_fields(refused: &InvalidBatch) -> Vec<(&'static str, String)> {
    let pair = |expected: &dyn ToString, found: &dyn ToString| {
        vec![("expected", expected.to_string()), ("found", found.to_string())]
    };
    #[expect(clippy::wildcard_enum_match_arm, reason = "the enum is non-exhaustive")]
    match refused {
        InvalidBatch::Short { actual } => vec![("actual", actual.to_string())],
        InvalidBatch::Length { declared, actual } => {
            vec![("declared", declared.to_string()), ("actual", actual.to_string())]
        }
        InvalidBatch::Magic { found } => vec![("found", found.to_string())],
        InvalidBatch::Checksum { expected, found } => pair(expected, found),
        InvalidBatch::UnknownCodec { bits } => vec![("codec", bits.to_string())],
        InvalidBatch::Attributes { attributes } => vec![("attributes", attributes.to_string())],
        InvalidBatch::Count { count, last_offset_delta } => {
            vec![("count", count.to_string()), ("last_offset_delta", last_offset_delta.to_string())]
        }
        InvalidBatch::TooManyRecords { count, limit } => {
            vec![("actual", count.to_string()), ("limit", limit.to_string())]
        }
        InvalidBatch::FutureTimestamp { max, latest } => {
            vec![("timestamp", max.to_string()), ("latest", latest.to_string())]
        }
        _ => Vec::new(),
    }
}
