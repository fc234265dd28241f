//! The table of APIs: keys, versions, and the error codes that each API may return.
//!
//! The lowest versions are those of Kafka 4.0, or the older ones that sarama 1.38 sends by default
//! without checking ApiVersions. The highest are at most those of Kafka 3.9, unless KIP-848 or
//! one of Kafka's tools needs a later one. Some clients infer the broker's release from them. A
//! version is a promise of behaviour as well as a layout, so raise a maximum only together with a
//! test of that behaviour.

use std::ops::RangeInclusive;

use crate::KafkaError;

macro_rules! apis {
    ($(
        $api:ident = $key:literal, $label:literal,
        versions $versions:expr, flexible $flexible:literal, errors [$($error:ident),* $(,)?];
    )+) => {
        /// An API that Quipu serves.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
        #[repr(i16)]
        pub enum ApiKey {
            $(#[doc = concat!("API key ", stringify!($key), ".")] $api = $key,)+
        }

        impl ApiKey {
            /// All APIs, in ascending order of their keys.
            pub const ALL: &[Self] = &[$(Self::$api),+];

            /// Kafka's name, such as `ListOffsets`.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$api => stringify!($api),)+ }
            }

            /// The name in metrics and spans, such as `kafka_list_offsets`.
            pub const fn label(self) -> &'static str {
                match self { $(Self::$api => $label,)+ }
            }

            /// The versions that are advertised and decoded.
            pub const fn versions(self) -> RangeInclusive<i16> {
                match self { $(Self::$api => $versions,)+ }
            }

            /// Whether `version` has varint lengths and tagged fields (KIP-482).
            pub const fn is_flexible(self, version: i16) -> bool {
                version >= match self { $(Self::$api => $flexible,)+ }
            }

            /// The only error codes that a response may contain, including `None`.
            ///
            /// Clients handle a fixed set of codes per API. The Java consumer throws any other code
            /// to the application, even one that is retriable in another API.
            pub const fn errors(self) -> &'static [KafkaError] {
                match self {$(
                    Self::$api => {
                        &[KafkaError::UnknownServerError, KafkaError::None, $(KafkaError::$error),*]
                    }
                )+}
            }
        }
    };
}

apis! {
    // Versions 0 to 2 carry record formats that Quipu rejects. They are advertised because
    // librdkafka up to 2.11.0 does not compress otherwise (KAFKA-18659).
    Produce = 0, "kafka_produce", versions 0..=11, flexible 9, errors [
        CorruptMessage, UnknownTopicOrPartition, NotLeaderOrFollower, RequestTimedOut,
        MessageTooLarge, InvalidTopicException, NotEnoughReplicas, InvalidRequiredAcks,
        TopicAuthorizationFailed, InvalidTimestamp, UnsupportedVersion, InvalidRequest,
        OutOfOrderSequenceNumber, DuplicateSequenceNumber, InvalidProducerEpoch, KafkaStorageError,
        UnknownProducerId, UnsupportedCompressionType, InvalidRecord, PolicyViolation,
    ];
    // `kafka-replica-verification.sh` sends version 18 without checking ApiVersions, and reports no
    // lag if its requests fail. That version only adds a tagged field for Kafka's controllers.
    Fetch = 1, "kafka_fetch", versions 4..=18, flexible 12, errors [
        OffsetOutOfRange, CorruptMessage, UnknownTopicOrPartition, NotLeaderOrFollower,
        ReplicaNotAvailable, TopicAuthorizationFailed, KafkaStorageError, FetchSessionIdNotFound,
        InvalidFetchSessionEpoch, FencedLeaderEpoch, UnknownLeaderEpoch, UnsupportedCompressionType,
        OffsetNotAvailable, UnknownTopicId,
    ];
    ListOffsets = 2, "kafka_list_offsets", versions 1..=11, flexible 6, errors [
        UnknownTopicOrPartition, LeaderNotAvailable, NotLeaderOrFollower, ReplicaNotAvailable,
        TopicAuthorizationFailed, UnsupportedVersion, InvalidRequest, KafkaStorageError,
        FencedLeaderEpoch, UnknownLeaderEpoch, OffsetNotAvailable,
    ];
    Metadata = 3, "kafka_metadata", versions 0..=12, flexible 9, errors [
        UnknownTopicOrPartition, LeaderNotAvailable, ReplicaNotAvailable, InvalidTopicException,
        TopicAuthorizationFailed, InvalidPartitions, InvalidReplicationFactor, InvalidRequest,
        UnknownTopicId,
    ];
    OffsetCommit = 8, "kafka_offset_commit", versions 1..=9, flexible 8, errors [
        UnknownTopicOrPartition, RequestTimedOut, OffsetMetadataTooLarge, CoordinatorLoadInProgress,
        CoordinatorNotAvailable, NotCoordinator, IllegalGeneration, InvalidGroupId, UnknownMemberId,
        RebalanceInProgress, InvalidCommitOffsetSize, TopicAuthorizationFailed,
        GroupAuthorizationFailed, GroupIdNotFound, FencedInstanceId, StaleMemberEpoch,
    ];
    OffsetFetch = 9, "kafka_offset_fetch", versions 1..=9, flexible 6, errors [
        UnknownTopicOrPartition, CoordinatorLoadInProgress, NotCoordinator, InvalidGroupId,
        UnknownMemberId, TopicAuthorizationFailed, GroupAuthorizationFailed, UnstableOffsetCommit,
        StaleMemberEpoch,
    ];
    FindCoordinator = 10, "kafka_find_coordinator", versions 0..=6, flexible 3, errors [
        CoordinatorNotAvailable, InvalidGroupId, GroupAuthorizationFailed, InvalidRequest,
        TransactionalIdAuthorizationFailed,
    ];
    JoinGroup = 11, "kafka_join_group", versions 0..=9, flexible 6, errors [
        CoordinatorLoadInProgress, CoordinatorNotAvailable, NotCoordinator,
        InconsistentGroupProtocol, InvalidGroupId, UnknownMemberId, InvalidSessionTimeout,
        RebalanceInProgress, GroupAuthorizationFailed, UnsupportedVersion, InvalidRequest,
        MemberIdRequired, GroupMaxSizeReached, FencedInstanceId,
    ];
    Heartbeat = 12, "kafka_heartbeat", versions 0..=4, flexible 4, errors [
        CoordinatorNotAvailable, NotCoordinator, IllegalGeneration, InvalidGroupId, UnknownMemberId,
        RebalanceInProgress, GroupAuthorizationFailed, FencedInstanceId,
    ];
    LeaveGroup = 13, "kafka_leave_group", versions 0..=5, flexible 4, errors [
        CoordinatorLoadInProgress, CoordinatorNotAvailable, NotCoordinator, InvalidGroupId,
        UnknownMemberId, GroupAuthorizationFailed, FencedInstanceId,
    ];
    SyncGroup = 14, "kafka_sync_group", versions 0..=5, flexible 4, errors [
        CoordinatorNotAvailable, NotCoordinator, IllegalGeneration, InconsistentGroupProtocol,
        InvalidGroupId, UnknownMemberId, RebalanceInProgress, GroupAuthorizationFailed,
        FencedInstanceId,
    ];
    DescribeGroups = 15, "kafka_describe_groups", versions 0..=5, flexible 5, errors [
        CoordinatorLoadInProgress, CoordinatorNotAvailable, NotCoordinator, InvalidGroupId,
        GroupAuthorizationFailed,
    ];
    ListGroups = 16, "kafka_list_groups", versions 0..=5, flexible 3, errors [
        CoordinatorLoadInProgress, CoordinatorNotAvailable,
    ];
    // librdkafka turns SASL off if version 0 is missing. No version is flexible.
    SaslHandshake = 17, "kafka_sasl_handshake", versions 0..=1, flexible 2, errors [
        UnsupportedSaslMechanism, IllegalSaslState,
    ];
    ApiVersions = 18, "kafka_api_versions", versions 0..=4, flexible 3, errors [
        UnsupportedVersion, InvalidRequest,
    ];
    CreateTopics = 19, "kafka_create_topics", versions 2..=7, flexible 5, errors [
        RequestTimedOut, InvalidTopicException, TopicAuthorizationFailed,
        ClusterAuthorizationFailed, TopicAlreadyExists, InvalidPartitions, InvalidReplicationFactor,
        InvalidReplicaAssignment, InvalidConfig, InvalidRequest, PolicyViolation,
    ];
    DeleteTopics = 20, "kafka_delete_topics", versions 1..=6, flexible 4, errors [
        UnknownTopicOrPartition, RequestTimedOut, InvalidTopicException, TopicAuthorizationFailed,
        InvalidRequest, UnknownTopicId,
    ];
    DeleteRecords = 21, "kafka_delete_records", versions 0..=2, flexible 2, errors [
        OffsetOutOfRange, UnknownTopicOrPartition, NotLeaderOrFollower, RequestTimedOut,
        TopicAuthorizationFailed, PolicyViolation,
    ];
    InitProducerId = 22, "kafka_init_producer_id", versions 0..=5, flexible 2, errors [
        CoordinatorLoadInProgress, CoordinatorNotAvailable, NotCoordinator,
        ClusterAuthorizationFailed, InvalidRequest, InvalidProducerEpoch, InvalidTransactionTimeout,
        ConcurrentTransactions, TransactionalIdAuthorizationFailed, ProducerFenced,
    ];
    OffsetForLeaderEpoch = 23, "kafka_offset_for_leader_epoch", versions 2..=4, flexible 4, errors [
        UnknownTopicOrPartition, NotLeaderOrFollower, TopicAuthorizationFailed,
    ];
    // Only brokers send later versions.
    AddPartitionsToTxn = 24, "kafka_add_partitions_to_txn", versions 0..=3, flexible 3, errors [
        UnknownTopicOrPartition, NotCoordinator, TopicAuthorizationFailed, InvalidRequest,
        PolicyViolation, InvalidProducerEpoch, InvalidTxnState, InvalidProducerIdMapping,
        ConcurrentTransactions, TransactionalIdAuthorizationFailed, OperationNotAttempted,
        UnknownProducerId, ProducerFenced,
    ];
    AddOffsetsToTxn = 25, "kafka_add_offsets_to_txn", versions 0..=4, flexible 3, errors [
        NotCoordinator, InvalidGroupId, GroupAuthorizationFailed, InvalidRequest,
        InvalidProducerEpoch, InvalidTxnState, InvalidProducerIdMapping, ConcurrentTransactions,
        TransactionalIdAuthorizationFailed, UnknownProducerId, ProducerFenced,
    ];
    // Version 5 of EndTxn and TxnOffsetCommit is not advertised, because it implies support for
    // `transaction.version` 2 (KIP-890).
    EndTxn = 26, "kafka_end_txn", versions 0..=4, flexible 3, errors [
        NotCoordinator, InvalidRequest, InvalidProducerEpoch, InvalidTxnState,
        InvalidProducerIdMapping, ConcurrentTransactions, TransactionalIdAuthorizationFailed,
        ProducerFenced,
    ];
    TxnOffsetCommit = 28, "kafka_txn_offset_commit", versions 0..=4, flexible 3, errors [
        UnknownTopicOrPartition, OffsetMetadataTooLarge, CoordinatorLoadInProgress, NotCoordinator,
        IllegalGeneration, InvalidGroupId, UnknownMemberId, InvalidCommitOffsetSize,
        TopicAuthorizationFailed, GroupAuthorizationFailed, InvalidRequest, InvalidProducerEpoch,
        TransactionalIdAuthorizationFailed, FencedInstanceId,
    ];
    DescribeAcls = 29, "kafka_describe_acls", versions 0..=3, flexible 2, errors [
        RequestTimedOut, ClusterAuthorizationFailed, SecurityDisabled,
    ];
    DescribeConfigs = 32, "kafka_describe_configs", versions 0..=4, flexible 4, errors [
        UnknownTopicOrPartition, RequestTimedOut, InvalidTopicException, TopicAuthorizationFailed,
        ClusterAuthorizationFailed, InvalidRequest,
    ];
    AlterConfigs = 33, "kafka_alter_configs", versions 0..=2, flexible 2, errors [
        UnknownTopicOrPartition, RequestTimedOut, InvalidTopicException, TopicAuthorizationFailed,
        InvalidConfig, InvalidRequest,
    ];
    DescribeLogDirs = 35, "kafka_describe_log_dirs", versions 0..=4, flexible 2, errors [
        ClusterAuthorizationFailed, KafkaStorageError,
    ];
    SaslAuthenticate = 36, "kafka_sasl_authenticate", versions 0..=2, flexible 2, errors [
        IllegalSaslState, SaslAuthenticationFailed,
    ];
    CreatePartitions = 37, "kafka_create_partitions", versions 0..=3, flexible 2, errors [
        UnknownTopicOrPartition, RequestTimedOut, InvalidTopicException, TopicAuthorizationFailed,
        InvalidPartitions, InvalidReplicationFactor, InvalidReplicaAssignment, InvalidRequest,
    ];
    DeleteGroups = 42, "kafka_delete_groups", versions 0..=2, flexible 2, errors [
        NotCoordinator, InvalidGroupId, GroupAuthorizationFailed, NonEmptyGroup, GroupIdNotFound,
    ];
    ElectLeaders = 43, "kafka_elect_leaders", versions 0..=2, flexible 2, errors [
        UnknownTopicOrPartition, RequestTimedOut, TopicAuthorizationFailed,
        ClusterAuthorizationFailed, InvalidRequest, PreferredLeaderNotAvailable,
        EligibleLeadersNotAvailable, ElectionNotNeeded,
    ];
    IncrementalAlterConfigs = 44, "kafka_incremental_alter_configs",
    versions 0..=1, flexible 1, errors [
        UnknownTopicOrPartition, RequestTimedOut, InvalidTopicException, TopicAuthorizationFailed,
        InvalidConfig, InvalidRequest,
    ];
    ListPartitionReassignments = 46, "kafka_list_partition_reassignments",
    versions 0..=0, flexible 0, errors [RequestTimedOut, ClusterAuthorizationFailed];
    // OffsetDelete has no flexible version, so `flexible` is above the highest version.
    OffsetDelete = 47, "kafka_offset_delete", versions 0..=0, flexible 1, errors [
        UnknownTopicOrPartition, NotCoordinator, InvalidGroupId, TopicAuthorizationFailed,
        GroupAuthorizationFailed, InvalidRequest, NonEmptyGroup, GroupIdNotFound,
        GroupSubscribedToTopic,
    ];
    // The Java client needs this API to ask for the permitted operations, and kafka-ui fails
    // without it.
    DescribeCluster = 60, "kafka_describe_cluster", versions 0..=2, flexible 0, errors [
        MismatchedEndpointType, UnsupportedEndpointType,
    ];
    DescribeProducers = 61, "kafka_describe_producers", versions 0..=0, flexible 0, errors [
        UnknownTopicOrPartition, NotLeaderOrFollower, InvalidTopicException,
        TopicAuthorizationFailed,
    ];
    // Every request is rejected. Without the API, `kafka-cluster.sh unregister` exits with 0.
    UnregisterBroker = 64, "kafka_unregister_broker", versions 0..=0, flexible 0, errors [
        RequestTimedOut, ClusterAuthorizationFailed, InvalidRequest,
    ];
    DescribeTransactions = 65, "kafka_describe_transactions", versions 0..=0, flexible 0, errors [
        NotCoordinator, InvalidRequest, TransactionalIdAuthorizationFailed, TransactionalIdNotFound,
    ];
    ListTransactions = 66, "kafka_list_transactions", versions 0..=1, flexible 0, errors [
        CoordinatorLoadInProgress,
    ];
    ConsumerGroupHeartbeat = 68, "kafka_consumer_group_heartbeat",
    versions 0..=1, flexible 0, errors [
        CoordinatorLoadInProgress, NotCoordinator, UnknownMemberId, TopicAuthorizationFailed,
        GroupAuthorizationFailed, InvalidRequest, GroupMaxSizeReached, FencedInstanceId,
        FencedMemberEpoch, UnreleasedInstanceId, UnsupportedAssignor, InvalidRegularExpression,
    ];
    ConsumerGroupDescribe = 69, "kafka_consumer_group_describe",
    versions 0..=1, flexible 0, errors [
        NotCoordinator, InvalidGroupId, GroupAuthorizationFailed, GroupIdNotFound,
    ];
}

impl ApiKey {
    /// The number on the wire.
    pub const fn key(self) -> i16 {
        self as i16
    }

    /// The API with the number `key`, if Quipu serves it.
    pub fn from_key(key: i16) -> Option<Self> {
        Self::ALL.iter().copied().find(|api| api.key() == key)
    }

    /// Whether a client may send this request before it has logged in.
    pub const fn precedes_login(self) -> bool {
        matches!(self, Self::ApiVersions | Self::SaslHandshake | Self::SaslAuthenticate)
    }

    /// The largest request, in bytes, without the four bytes of its length.
    pub const fn frame_bytes_max(self) -> usize {
        if matches!(self, Self::Produce) {
            // The largest batch that a topic can allow, and the rest of the request.
            17 << 20
        } else if matches!(self, Self::SyncGroup) {
            // The assignments of all members of a group.
            8 << 20
        } else if self.precedes_login() {
            64 << 10
        } else {
            4 << 20
        }
    }
}
