//! Converts Quipu's error codes to Kafka's.
//!
//! Clients handle a fixed set of codes per API, and the Java client throws any other code to the
//! application. The same error therefore has different codes in different APIs.

use quipu_kafka_wire::{ApiKey, KafkaError};
use quipu_types::{Effect, ErrorCode};

/// The code that reports an error in a response of `api`. It is always in [`ApiKey::errors`].
pub(super) fn kafka_error(
    api: ApiKey,
    version: i16,
    code: ErrorCode,
    effect: Effect,
) -> KafkaError {
    // The batch may be stored. Producers treat most retriable codes as proof that it is not, but
    // `RequestTimedOut` leaves the outcome open.
    if api == ApiKey::Produce && effect == Effect::Unknown && code != ErrorCode::DuplicateSequence {
        return KafkaError::RequestTimedOut;
    }

    // A transactional request with an unknown outcome gets `NotCoordinator`, so that the client
    // repeats it. After another code, the client could report a commit as failed although it has
    // happened.
    let is_transactional = matches!(
        api,
        ApiKey::InitProducerId
            | ApiKey::AddPartitionsToTxn
            | ApiKey::AddOffsetsToTxn
            | ApiKey::TxnOffsetCommit
            | ApiKey::EndTxn
    );
    if is_transactional && effect == Effect::Unknown && code != ErrorCode::TransactionBusy {
        return KafkaError::NotCoordinator;
    }

    candidates(api, version, code)
        .iter()
        .copied()
        .find(|error| api.errors().contains(error))
        .unwrap_or(KafkaError::UnknownServerError)
}

/// The codes that describe an error, best first.
fn candidates(api: ApiKey, version: i16, code: ErrorCode) -> &'static [KafkaError] {
    use {ErrorCode as E, KafkaError as K};

    // Clients that use older versions do not know `UnknownTopicId` (KIP-516), `KafkaStorageError`
    // (KIP-112) or `ProducerFenced` (KIP-588).
    let has_topic_ids = api != ApiKey::Fetch || version >= 13;
    let has_storage_error = matches!(
        (api, version),
        (ApiKey::Produce, 4..) | (ApiKey::Fetch, 6..) | (ApiKey::ListOffsets, _)
    );
    let has_producer_fenced =
        if api == ApiKey::InitProducerId { version >= 4 } else { version >= 2 };

    #[expect(clippy::wildcard_enum_match_arm, reason = "the enum is non-exhaustive")]
    match code {
        E::PartitionNotReady if api == ApiKey::ListOffsets => match version {
            ..5 => &[K::LeaderNotAvailable],
            5.. => &[K::OffsetNotAvailable],
        },
        E::LeadershipLost | E::DeadlineExceeded | E::Overloaded if api == ApiKey::Produce => {
            &[K::RequestTimedOut]
        }
        E::TopicRestoring if matches!(api, ApiKey::OffsetCommit | ApiKey::OffsetFetch) => {
            &[K::CoordinatorLoadInProgress, K::NotCoordinator]
        }
        E::DeadlineExceeded if api == ApiKey::DeleteRecords => &[K::RequestTimedOut],
        E::NotEnoughReplicas if api == ApiKey::Produce => &[K::NotEnoughReplicas],
        // Not `CorruptMessage`, which would stop a consumer while the segment is being repaired.
        E::StorageFull | E::DataCorrupt | E::ArchiveUnavailable if has_storage_error => {
            &[K::KafkaStorageError]
        }
        E::TransactionBusy if api == ApiKey::TxnOffsetCommit => match version {
            // The only code after which KafkaJS retries. Other clients use later versions.
            ..3 => &[K::UnknownTopicOrPartition],
            3.. => &[K::CoordinatorLoadInProgress],
        },
        E::TransactionBusy if api.errors().contains(&K::ConcurrentTransactions) => {
            &[K::ConcurrentTransactions]
        }
        E::NotLeader
        | E::TransactionBusy
        | E::LeaderUnknown
        | E::LeadershipLost
        | E::PartitionNotReady
        | E::TopicRestoring
        | E::ControllerUnavailable
        | E::NodeIsolated
        | E::IssuerUnavailable
        | E::NotEnoughReplicas
        | E::StorageFull
        | E::DataCorrupt
        | E::ArchiveUnavailable
        | E::Overloaded
        | E::DeadlineExceeded
        | E::Stopping
        | E::Throttled
        | E::AuditFull
        // The connection closes after this response, and the client logs in again.
        | E::CredentialExpired => retriable(api),
        E::Denied => &[
            K::GroupAuthorizationFailed,
            K::TopicAuthorizationFailed,
            K::ClusterAuthorizationFailed,
            K::TransactionalIdAuthorizationFailed,
        ],
        E::UnknownTopicId if has_topic_ids => &[K::UnknownTopicId, K::UnknownTopicOrPartition],
        E::UnknownTopic | E::UnknownTopicId | E::UnknownPartition => &[K::UnknownTopicOrPartition],
        E::InvalidTopicName | E::TopicProtected => {
            &[K::InvalidTopicException, K::UnknownTopicOrPartition]
        }
        E::TopicNameNotAllowed | E::TopicNotApproved | E::StreamsOnly => {
            &[K::PolicyViolation, K::InvalidTopicException]
        }
        // Not `UnknownTopicOrPartition`, which clients retry while they wait for the topic.
        E::InvalidAlias => &[K::InvalidTopicException, K::InvalidRequest, K::UnknownTopicOrPartition],
        E::FencedEpoch => &[K::FencedLeaderEpoch],
        E::UnknownEpoch => &[K::UnknownLeaderEpoch],
        E::OffsetOutOfRange => &[K::OffsetOutOfRange],
        E::RecordsHeld | E::StreamHeld => &[K::PolicyViolation],
        E::RecordTooLarge => &[K::MessageTooLarge],
        E::RequestTooLarge => &[K::MessageTooLarge, K::InvalidCommitOffsetSize, K::InvalidRequest],
        E::InvalidTimestamp => &[K::InvalidTimestamp],
        E::InvalidAcks => &[K::InvalidRequiredAcks],
        E::CorruptBatch | E::KeyRequired | E::InvalidRecord | E::InvalidDelay => &[K::InvalidRecord],
        E::UnsupportedCodec => &[K::UnsupportedCompressionType],
        // `DuplicateSequence` means that the batch is too old to be compared with the stored one.
        // It must not become `DuplicateSequenceNumber`, which clients take as an acknowledgement. A
        // real retry is never that old: a Kafka client has at most five batches in flight, and the
        // partition remembers those.
        E::OutOfOrderSequence | E::DuplicateSequence => &[K::OutOfOrderSequenceNumber],
        E::UnknownProducer => &[K::InvalidProducerIdMapping, K::UnknownProducerId],
        E::ProducerFenced if has_producer_fenced => &[K::ProducerFenced, K::InvalidProducerEpoch],
        // Not `InvalidTxnState`, from which Kafka Streams does not recover.
        E::ProducerFenced | E::NotInTransaction => &[K::InvalidProducerEpoch],
        E::WrongTransactionState => &[K::InvalidTxnState],
        E::InvalidTransactionTimeout => &[K::InvalidTransactionTimeout],
        E::TopicExists => &[K::TopicAlreadyExists],
        E::InvalidPartitions => &[K::InvalidPartitions],
        E::InvalidReplication => &[K::InvalidReplicationFactor],
        E::InvalidPlacement => &[K::InvalidReplicaAssignment],
        E::InvalidConfig | E::QueueConflict => &[K::InvalidConfig],
        E::InvalidGroup => &[K::InvalidGroupId, K::InvalidRequest],
        // The member joins again. `GroupIdNotFound` would be fatal.
        E::UnknownGroup if api == ApiKey::ConsumerGroupHeartbeat => &[K::UnknownMemberId],
        E::UnknownGroup => &[K::GroupIdNotFound],
        E::GroupNotEmpty => &[K::NonEmptyGroup],
        E::GroupFull => &[K::GroupMaxSizeReached],
        E::UnknownMember => &[K::UnknownMemberId],
        E::StaleMemberEpoch => &[K::IllegalGeneration, K::FencedMemberEpoch],
        E::InstanceInUse => &[K::FencedInstanceId],
        E::InvalidCommit => &[K::OffsetMetadataTooLarge],
        // Codes below 2000 are the client's fault.
        _ if code.number() < 2000 => &[K::InvalidRequest],
        _ => &[],
    }
}

/// The code after which a client of `api` refreshes its routing and retries.
const fn retriable(api: ApiKey) -> &'static [KafkaError] {
    use {ApiKey as A, KafkaError as K};
    match api {
        A::Produce
        | A::Fetch
        | A::ListOffsets
        | A::OffsetForLeaderEpoch
        | A::DeleteRecords
        | A::DescribeProducers => &[K::NotLeaderOrFollower],
        A::Metadata => &[K::LeaderNotAvailable],
        A::FindCoordinator => &[K::CoordinatorNotAvailable],
        A::InitProducerId | A::ListGroups | A::ListTransactions => &[K::CoordinatorLoadInProgress],
        A::JoinGroup
        | A::SyncGroup
        | A::Heartbeat
        | A::ConsumerGroupHeartbeat
        | A::ConsumerGroupDescribe
        | A::LeaveGroup
        | A::OffsetCommit
        | A::OffsetFetch
        | A::OffsetDelete
        | A::DeleteGroups
        | A::AddPartitionsToTxn
        | A::AddOffsetsToTxn
        | A::TxnOffsetCommit
        | A::EndTxn
        | A::DescribeTransactions
        | A::DescribeGroups => &[K::NotCoordinator],
        A::CreateTopics
        | A::DeleteTopics
        | A::CreatePartitions
        | A::DescribeConfigs
        | A::DescribeAcls
        | A::ElectLeaders
        | A::UnregisterBroker
        | A::ListPartitionReassignments
        | A::AlterConfigs
        | A::IncrementalAlterConfigs => &[K::RequestTimedOut],
        A::SaslHandshake
        | A::SaslAuthenticate
        | A::ApiVersions
        | A::DescribeLogDirs
        | A::DescribeCluster => &[],
    }
}

#[cfg(test)]
mod tests {
    use {ApiKey as A, ErrorCode as E};

    use super::*;

    #[test]
    fn errors_have_the_codes_that_clients_expect() {
        for (api, version, error, expected) in [
            (A::Produce, 11, E::NotLeader, 6),
            (A::Produce, 11, E::Overloaded, 7),
            (A::Produce, 11, E::NotEnoughReplicas, 19),
            (A::Produce, 11, E::StorageFull, 56),
            (A::Produce, 3, E::StorageFull, 6),
            (A::Produce, 11, E::UnknownTopicId, 3),
            (A::Fetch, 17, E::DeadlineExceeded, 6),
            (A::Fetch, 17, E::DataCorrupt, 56),
            (A::Fetch, 17, E::ArchiveUnavailable, 56),
            (A::Fetch, 13, E::UnknownTopicId, 100),
            (A::Fetch, 12, E::UnknownTopicId, 3),
            (A::Fetch, 12, E::TopicProtected, 3),
            (A::ListOffsets, 5, E::PartitionNotReady, 78),
            (A::ListOffsets, 4, E::PartitionNotReady, 5),
            (A::Metadata, 12, E::ControllerUnavailable, 5),
            (A::Metadata, 12, E::TopicProtected, 17),
            (A::FindCoordinator, 6, E::ControllerUnavailable, 15),
            (A::InitProducerId, 5, E::ControllerUnavailable, 14),
            (A::Heartbeat, 4, E::LeadershipLost, 16),
            (A::ConsumerGroupHeartbeat, 1, E::UnknownGroup, 25),
            (A::ConsumerGroupHeartbeat, 1, E::GroupFull, 81),
            (A::OffsetCommit, 9, E::NotEnoughReplicas, 16),
            (A::CreateTopics, 7, E::ControllerUnavailable, 7),
            (A::CreatePartitions, 3, E::UnknownTopicId, 3),
            (A::DeleteRecords, 2, E::NotLeader, 6),
            (A::DeleteRecords, 2, E::RecordsHeld, 44),
            (A::DeleteRecords, 2, E::StreamHeld, 44),
            (A::DeleteRecords, 2, E::DeadlineExceeded, 7),
            (A::Fetch, 17, E::Denied, 29),
            (A::Fetch, 17, E::CredentialExpired, 6),
            (A::JoinGroup, 4, E::Denied, 30),
            (A::InitProducerId, 5, E::Denied, 31),
            (A::InitProducerId, 4, E::ProducerFenced, 90),
            (A::InitProducerId, 3, E::ProducerFenced, 47),
            (A::EndTxn, 2, E::ProducerFenced, 90),
            (A::EndTxn, 1, E::ProducerFenced, 47),
            (A::TxnOffsetCommit, 4, E::ProducerFenced, 47),
            (A::Produce, 11, E::ProducerFenced, 47),
            (A::Produce, 11, E::UnknownProducer, 59),
            (A::AddPartitionsToTxn, 3, E::UnknownProducer, 49),
            (A::AddOffsetsToTxn, 4, E::UnknownProducer, 49),
            (A::EndTxn, 4, E::UnknownProducer, 49),
            (A::AddPartitionsToTxn, 3, E::TransactionBusy, 51),
            (A::TxnOffsetCommit, 3, E::TransactionBusy, 14),
            (A::TxnOffsetCommit, 2, E::TransactionBusy, 3),
            (A::FindCoordinator, 6, E::LevelUnsupported, 42),
            (A::CreateTopics, 7, E::Malformed, 42),
            (A::CreateTopics, 7, E::Internal, -1),
        ] {
            let code = kafka_error(api, version, error, Effect::None).code();
            assert_eq!(code, expected, "{error:?} in {api:?} version {version}");
        }
    }

    #[test]
    fn a_batch_or_a_commit_that_may_be_stored_gets_a_code_that_clients_retry() {
        for error in [E::LeadershipLost, E::Stopping, E::NotEnoughReplicas, E::Internal] {
            let code = kafka_error(A::Produce, 11, error, Effect::Unknown);
            assert_eq!(code, KafkaError::RequestTimedOut, "{error:?}");
            let code = kafka_error(A::EndTxn, 4, error, Effect::Unknown);
            assert_eq!(code, KafkaError::NotCoordinator, "{error:?}");
        }
    }

    #[test]
    fn a_temporary_error_is_never_reported_as_an_unknown_server_error() {
        let is_temporary = |error: &&E| {
            (2000..4000).contains(&error.number())
                && ![E::WrongNode, E::WrongCluster, E::FencedEpoch, E::UnknownEpoch].contains(error)
                && ![E::BackupPointFailed, E::BackupPointLost].contains(error)
        };
        // The handlers of these APIs return no errors.
        let apis = A::ALL.iter().filter(|api| {
            !api.precedes_login() && ![A::DescribeLogDirs, A::DescribeCluster].contains(api)
        });
        for (api, version) in apis.flat_map(|api| api.versions().map(|version| (*api, version))) {
            for error in E::ALL.iter().filter(is_temporary) {
                let code = kafka_error(api, version, *error, Effect::None);
                assert_ne!(code, KafkaError::UnknownServerError, "{error:?} in {api:?} {version}");
            }
        }
    }
}
