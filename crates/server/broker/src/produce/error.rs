//! Produce errors.

use quipu_compression::DecompressError;
use quipu_consensus::Full;
use quipu_node::BacklogError;
use quipu_registry::{InvalidRecord, ValidationError};
use quipu_shard::AppendError;
use quipu_types::record::{InvalidBatch, RecordError};
use quipu_types::stream::StreamError;
use quipu_types::{Acks, Offset, OperationError, ProducerId, Sequence, TopicName};

use crate::error::{RETRY_LATER, RouteError, not_leader};

/// The reason why a batch was not acknowledged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, OperationError)]
pub enum ProduceError {
    /// The request could not be routed to the partition's leader.
    #[error(transparent)]
    Route(#[from] RouteError),
    /// The topic is an event store, whose records are written by appends to its streams.
    #[error(transparent)]
    Store(#[from] StreamError),
    /// The topic is internal.
    #[error("only the nodes write to topic {0}: publish to another topic")]
    #[op(TopicProtected, effect = None, topic = _0)]
    Protected(TopicName),
    /// The topic waits for a change ticket.
    #[error(
        "topic {0} accepts no events until it is approved: ask a principal other than its creator, \
         with the permission approve:{0}, to run `quipu topic approve {0} --ticket TICKET`"
    )]
    #[op(TopicNotApproved, effect = None, topic = _0)]
    NotApproved(TopicName),
    /// A stronger `acks` level is required, either by the topic or because the batch has a producer
    /// id.
    #[error(
        "acks {found} is too weak: this topic, or a batch with a producer id, requires {required}"
    )]
    #[op(InvalidAcks, effect = None, found, required)]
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
    #[op(RecordTooLarge, effect = None, actual, limit)]
    RecordTooLarge {
        /// Bytes of the batch.
        actual: usize,
        /// The topic's maximum batch size, in bytes.
        limit: usize,
    },
    /// The batch is not one that a producer may send.
    #[error(transparent)]
    Invalid(InvalidBatch),
    /// A record of the batch is damaged.
    #[error(transparent)]
    #[op(_0.code(), effect = None, record = _0)]
    Record(RecordError),
    /// A record has no key. A compacted topic keeps the newest record of each key, so it cannot
    /// store such a record.
    #[error("record {index} of the batch has no key, but the topic is compacted: set a key")]
    #[op(KeyRequired, effect = None, record = index)]
    NoKey {
        /// The record's index in the batch.
        index: i32,
    },
    /// Records fail the topic's schema validation. The list is ordered and not empty. It is bounded, so
    /// records after its last one may be invalid too.
    #[error("{}", invalid_message(.0))]
    #[op(InvalidRecord, effect = None, record? = _0.first().map(|first| first.index))]
    InvalidRecords(Vec<InvalidRecord>),
    /// Records have an invalid due time or ticket. The list is like that of `InvalidRecords`.
    #[error("{}", invalid_message(.0))]
    #[op(InvalidDelay, effect = None, record? = _0.first().map(|first| first.index))]
    InvalidDelays(Vec<InvalidRecord>),
    /// The batch cannot be decompressed, or is too large when decompressed. No reader could read
    /// past it.
    #[error("the batch cannot be decompressed: {}{}", .0, decompress_hint(.0))]
    #[op(as _0)]
    Decompress(DecompressError),
    /// The batch has a producer id that was issued to another principal.
    #[error("producer id {0} was issued to another principal: request a new producer id")]
    #[op(Denied, effect = None, producer = _0)]
    ForeignProducer(ProducerId),
    /// Another batch is stored under the same producer id, epoch and sequence.
    #[error(
        "sequence {sequence} of producer id {producer} is already stored at offset {offset} with \
         other records: continue with the next epoch or a new producer id"
    )]
    #[op(OutOfOrderSequence, effect = None, found = sequence, offset)]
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
    #[op(StorageFull, effect = None, retry = RETRY_LATER, free = _0.free, required = _0.required)]
    StorageFull(Full),
    /// The writes to archived topics have outrun the uploads.
    #[error(transparent)]
    Backlog(#[from] BacklogError),
    /// The shard rejected the batch, or its outcome is unknown.
    #[error("{}", append_message(.0))]
    #[op(as _0)]
    Append(AppendError),
}

impl From<ValidationError> for ProduceError {
    fn from(error: ValidationError) -> Self {
        match error {
            ValidationError::InvalidRecords(records) => Self::InvalidRecords(records),
            ValidationError::Record(error) => Self::Record(error),
            ValidationError::Decompress(error) => Self::Decompress(error),
            ValidationError::Unconfirmed => Self::Route(RouteError::NotReady),
            ValidationError::Overloaded | ValidationError::CompilerFailed => {
                Self::Append(AppendError::Overloaded)
            }
            ValidationError::Stopping => Self::Append(AppendError::Stopping),
        }
    }
}

impl ProduceError {
    /// The records that fail schema validation or have an invalid delay. Empty for other errors.
    #[must_use]
    pub fn invalid_records(&self) -> &[InvalidRecord] {
        if let Self::InvalidRecords(records) | Self::InvalidDelays(records) = self {
            records
        } else {
            &[]
        }
    }

    /// Whether the batch was rejected because earlier sequences of its producer are missing.
    #[must_use]
    pub const fn is_gap(&self) -> bool {
        use quipu_partition::AppendRefused::{OutOfOrderSequence, UnknownProducer};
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
        not_leader(*leader).to_string()
    } else {
        error.to_string()
    }
}
