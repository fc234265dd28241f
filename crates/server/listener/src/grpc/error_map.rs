//! Converts errors to protocol messages. Wire codes are assigned only here.

use quipu_broker::OperationError;
use quipu_proto::v1;
use quipu_types::{Effect, ErrorCode, Retry};
use tonic::{Code, Status};

/// Converts an error to its protocol message.
pub(crate) fn error(error: &impl OperationError) -> v1::Error {
    let code = error.code();
    let effect = match error.effect() {
        Effect::None => v1::Effect::None,
        Effect::Unknown => v1::Effect::Unknown,
    };
    let fields = error.fields().into_iter().map(|(name, value)| (name.to_owned(), value));
    v1::Error {
        code: code.to_string(),
        name: code.name().to_owned(),
        message: error.to_string(),
        effect: effect.into(),
        retry: retry(error.retry()),
        fields: fields.collect(),
    }
}

fn retry(retry: Retry) -> Option<v1::Retry> {
    match retry {
        Retry::Never => None,
        Retry::After(pause) => {
            let after_ms = u32::try_from(pause.as_millis()).unwrap_or(u32::MAX);
            Some(v1::Retry { after_ms: Some(after_ms), node_id: None })
        }
        Retry::At(node) => Some(v1::Retry { after_ms: Some(0), node_id: Some(node.get()) }),
    }
}

/// Parses the error code of a protocol error, for metrics.
pub(crate) fn code_of(error: &v1::Error) -> Option<ErrorCode> {
    ErrorCode::from_number(error.code.strip_prefix("QP")?.parse().ok()?)
}

/// The gRPC status for a call whose response has no error field. The status details contain the
/// encoded `v1::Error`.
pub(crate) fn status(failure: &impl OperationError) -> Status {
    status_of(failure.code(), &error(failure))
}

/// Like [`status`], for an error that is already converted.
pub(crate) fn status_of(code: ErrorCode, message: &v1::Error) -> Status {
    let text = format!("{} {}: {}", message.code, message.name, message.message);
    Status::with_details(status_code(code), text, prost::Message::encode_to_vec(message).into())
}

/// The closest standard gRPC code.
fn status_code(code: ErrorCode) -> Code {
    use ErrorCode as E;
    #[expect(clippy::wildcard_enum_match_arm, reason = "the enum is non-exhaustive")]
    match code {
        E::Malformed
        | E::InvalidAcks
        | E::InvalidTopicName
        | E::InvalidPartitions
        | E::InvalidReplication
        | E::InvalidConfig
        | E::InvalidGroup
        | E::InvalidSubscription
        | E::InvalidCommit
        | E::InvalidTransaction
        | E::InvalidTransactionTimeout
        | E::InvalidPlacement
        | E::InvalidPolicy
        | E::InvalidAccess
        | E::TopicNameNotAllowed
        | E::InvalidAlias
        | E::InvalidQueue
        | E::InvalidDelay
        | E::InvalidReceipt
        | E::InvalidStream
        | E::InvalidAppend
        | E::InvalidListing
        | E::InvalidFlow
        | E::InvalidRules
        | E::InvalidErasure
        | E::InvalidRestore
        | E::InvalidRecord
        | E::InvalidSubject
        | E::InvalidSchema
        | E::InvalidSchemaVersion
        | E::CorruptBatch
        | E::KeyRequired
        | E::UnsupportedCodec
        | E::InvalidTimestamp => Code::InvalidArgument,
        E::RequestTooLarge | E::RecordTooLarge | E::SchemaTooLarge | E::OffsetOutOfRange => {
            Code::OutOfRange
        }
        E::UnknownTopic
        | E::UnknownTopicId
        | E::UnknownPartition
        | E::UnknownGroup
        | E::UnknownNode
        | E::UnknownPolicy
        | E::UnknownAccessEntry
        | E::UnknownAlias
        | E::UnknownQueue
        | E::StreamDeleted
        | E::HistoryTruncated
        | E::UnknownFlow
        | E::UnknownInstance
        | E::UnknownErasure
        | E::UnknownSubject
        | E::UnknownSchemaVersion
        | E::UnknownSchema
        | E::SubjectDeleted
        | E::SchemaVersionDeleted
        | E::UnknownShard => Code::NotFound,
        E::TopicExists | E::EventIdInUse | E::InstanceExists => Code::AlreadyExists,
        E::TopicProtected | E::Denied => Code::PermissionDenied,
        E::Unauthenticated | E::CredentialExpired => Code::Unauthenticated,
        E::OutOfOrderSequence
        | E::ProducerFenced
        | E::UnknownProducer
        | E::DuplicateSequence
        | E::WrongTransactionState
        | E::NotInTransaction
        | E::LogReplaced
        | E::FencedEpoch
        | E::UnknownEpoch
        | E::WrongNode
        | E::NodeInUse
        | E::NodeNeeded
        | E::TopicNotApproved
        | E::InvalidApproval
        | E::LevelUnsupported
        | E::WrongCluster
        | E::RecordsHeld
        | E::StreamHeld
        | E::StreamExpired
        | E::GroupNotEmpty
        | E::UnknownMember
        | E::StaleMemberEpoch
        | E::StaleCommit
        | E::QueueConflict
        | E::QueueDeleted
        | E::RestoreConflict
        | E::LockLost
        | E::TooLate
        | E::StreamConflict
        | E::StreamsOnly
        | E::ErasureInProgress
        | E::NotAStore
        | E::StreamNotOpen
        | E::RequestLimit
        | E::WrongFlowState
        | E::IncompatibleSchema
        | E::SubjectNotDeleted
        | E::SchemaVersionNotDeleted
        | E::SchemaReferenced
        | E::SchemaChangeForbidden
        | E::InstanceInUse => Code::FailedPrecondition,
        E::NotLeader
        | E::LeaderUnknown
        | E::LeadershipLost
        | E::PartitionNotReady
        | E::TopicRestoring
        | E::TransactionBusy
        | E::ControllerUnavailable
        | E::NodeIsolated
        | E::IssuerUnavailable
        | E::NotEnoughReplicas
        | E::ArchiveUnavailable
        | E::Stopping => Code::Unavailable,
        E::AuditFull | E::QueueFull => Code::ResourceExhausted,
        E::StorageFull | E::Overloaded | E::Throttled | E::GroupFull | E::RegistryFull => {
            Code::ResourceExhausted
        }
        E::DeadlineExceeded => Code::DeadlineExceeded,
        E::BackupPointFailed | E::BackupPointLost => Code::Aborted,
        E::DataCorrupt => Code::DataLoss,
        _ => Code::Internal,
    }
}

#[cfg(test)]
mod tests;
