//! The stable codes of all user-visible errors. The wire protocol, the client and the documentation
//! all use this one table.

use std::fmt;

/// The field of a `CREDENTIAL_EXPIRED` error that has its cause.
pub const REASON_FIELD: &str = "reason";
/// The value of that field if the credential has reached the end of its lifetime.
pub const EXPIRED: &str = "expired";

/// Defines the codes, each with a number, a wire name and a one-sentence summary.
macro_rules! error_codes {
    ($($variant:ident = $number:literal, $name:literal, $summary:literal;)+) => {
        /// A stable error code. Users' scripts depend on these numbers, so never reuse one.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        #[non_exhaustive]
        pub enum ErrorCode {
            $(#[doc = $summary] $variant,)+
        }

        impl ErrorCode {
            /// Every code, in order of number.
            pub const ALL: &'static [Self] = &[$(Self::$variant,)+];

            /// The number in `QP####`.
            #[must_use]
            pub const fn number(self) -> u16 {
                match self { $(Self::$variant => $number,)+ }
            }

            /// The wire name, for example `UNKNOWN_TOPIC`.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)+ }
            }

            /// One sentence for the reference page.
            #[must_use]
            pub const fn summary(self) -> &'static str {
                match self { $(Self::$variant => $summary,)+ }
            }

            /// Returns the code with this number, if this release knows it.
            #[must_use]
            pub const fn from_number(number: u16) -> Option<Self> {
                match number { $($number => Some(Self::$variant),)+ _ => None }
            }
        }
    };
}

error_codes! {
    Malformed = 1101, "MALFORMED", "A field of the request is invalid; the error names its path.";
    RequestTooLarge = 1102, "REQUEST_TOO_LARGE", "The request exceeds a size limit.";
    InvalidAcks = 1103, "INVALID_ACKS", "The acknowledgement level is unknown, or weaker than the topic allows.";
    InvalidTopicName = 1201, "INVALID_TOPIC_NAME", "The topic name violates the naming rules.";
    TopicExists = 1202, "TOPIC_EXISTS", "A topic with this name already exists.";
    UnknownTopic = 1203, "UNKNOWN_TOPIC", "No topic has this name.";
    UnknownTopicId = 1204, "UNKNOWN_TOPIC_ID", "No topic has this id: the topic was deleted, and may have been recreated under the same \
         name.";
    UnknownPartition = 1205, "UNKNOWN_PARTITION", "The topic has no partition with this index.";
    InvalidPartitions = 1206, "INVALID_PARTITIONS", "The number of partitions is out of bounds.";
    InvalidReplication = 1207, "INVALID_REPLICATION", "The replication factor is not valid for this cluster.";
    InvalidConfig = 1208, "INVALID_CONFIG", "A configuration key or value is not valid.";
    TopicProtected = 1209, "TOPIC_PROTECTED", "The topic is reserved for internal use.";
    InvalidPolicy = 1210, "INVALID_POLICY", "The policy's pattern is invalid, or the maximum number of policies is reached.";
    UnknownPolicy = 1211, "UNKNOWN_POLICY", "No policy has this pattern.";
    TopicNameNotAllowed = 1212, "TOPIC_NAME_NOT_ALLOWED", "The name does not match the cluster's `topic-name-rule`; the error quotes the rule.";
    InvalidAlias = 1213, "INVALID_ALIAS", "The topic alias is invalid, conflicts with a topic, or exceeds a limit.";
    UnknownAlias = 1214, "UNKNOWN_ALIAS", "No topic alias has this name.";
    TopicNotApproved = 1215, "TOPIC_NOT_APPROVED", "The topic accepts no events until it is approved with `quipu topic approve`.";
    InvalidApproval = 1216, "INVALID_APPROVAL", "The ticket is malformed, the topic does not wait for approval, or the caller created the \
         topic.";
    RestoreConflict = 1231, "RESTORE_CONFLICT", "The cluster is not empty, or the topic belongs to another restore.";
    InvalidRestore = 1232, "INVALID_RESTORE", "The data to restore is damaged, incomplete, or from a newer release.";
    CorruptBatch = 1301, "CORRUPT_BATCH", "The record batch is corrupt or its fields are inconsistent.";
    RecordTooLarge = 1302, "RECORD_TOO_LARGE", "The record batch exceeds the topic's size limit; store the blob elsewhere and send a \
         reference.";
    UnsupportedCodec = 1303, "UNSUPPORTED_CODEC", "The compression codec or batch format is unknown.";
    InvalidTimestamp = 1304, "INVALID_TIMESTAMP", "A timestamp is before 1970 or too far in the future.";
    KeyRequired = 1305, "KEY_REQUIRED", "The topic is compacted, and a record has no key.";
    InvalidRecord = 1306, "INVALID_RECORD", "A record violates the topic's schema validation or event types; the error names each \
         such record, and nothing of the batch was stored.";
    OutOfOrderSequence = 1401, "OUT_OF_ORDER_SEQUENCE", "There is a gap in the producer's sequence numbers.";
    ProducerFenced = 1402, "PRODUCER_FENCED", "A newer epoch of this producer id is active.";
    UnknownProducer = 1403, "UNKNOWN_PRODUCER", "The partition does not know the producer id, and the sequence number is not zero; or the \
         transactional id has another producer id.";
    DuplicateSequence = 1404, "DUPLICATE_SEQUENCE", "A batch with these sequence numbers is already stored, but too long ago for its offset to \
         be known.";
    InvalidTransaction = 1405, "INVALID_TRANSACTION", "The transactional id violates the naming rules, or the transaction has too many partitions \
         and groups.";
    InvalidTransactionTimeout = 1406, "INVALID_TRANSACTION_TIMEOUT", "The timeout of transactions is below 1 ms or above 1 h.";
    WrongTransactionState = 1407, "WRONG_TRANSACTION_STATE", "No transaction is open, or it has already ended with the opposite result.";
    NotInTransaction = 1408, "NOT_IN_TRANSACTION", "The partition or group is not part of an open transaction of this producer: the \
         transaction has timed out or was aborted, or it was never added.";
    OffsetOutOfRange = 1501, "OFFSET_OUT_OF_RANGE", "The offset is below the log start or above the end.";
    LogReplaced = 1502, "LOG_REPLACED", "The partition no longer holds the records that the reader has read: the cluster was restored \
         or recovered to an earlier state.";
    RecordsHeld = 1503, "RECORDS_HELD", "A queue has not settled the records that would be deleted; the error names it.";
    InvalidGroup = 1601, "INVALID_GROUP", "The name of a consumer group or a member violates the naming rules.";
    UnknownGroup = 1602, "UNKNOWN_GROUP", "No consumer group has this name.";
    GroupNotEmpty = 1603, "GROUP_NOT_EMPTY", "The consumer group has members, but the operation requires an empty group.";
    UnknownMember = 1604, "UNKNOWN_MEMBER", "The member no longer belongs to the group: it expired, or was fenced or replaced; join \
         again.";
    StaleMemberEpoch = 1605, "STALE_MEMBER_EPOCH", "The member does not own the partition in this epoch; nothing was committed.";
    InstanceInUse = 1606, "INSTANCE_IN_USE", "Another live member holds this instance id.";
    GroupFull = 1608, "GROUP_FULL", "The consumer group has reached its maximum number of members.";
    InvalidSubscription = 1609, "INVALID_SUBSCRIPTION", "The subscription is empty, exceeds a limit, or contains an invalid pattern.";
    InvalidCommit = 1610, "INVALID_COMMIT", "A position to commit is out of bounds.";
    StaleCommit = 1611, "STALE_COMMIT", "The coordinator has already accepted a later commit of this member; nothing was committed.";
    UnknownNode = 1701, "UNKNOWN_NODE", "No node has this id.";
    UnknownShard = 1702, "UNKNOWN_SHARD", "No shard has this id.";
    InvalidPlacement = 1703, "INVALID_PLACEMENT", "The nodes cannot host the replicas that the operation would place on them.";
    NodeInUse = 1704, "NODE_IN_USE", "The node still hosts replicas or is still reachable, so it cannot be removed or replaced \
         yet.";
    LevelUnsupported = 1705, "LEVEL_UNSUPPORTED", "A node does not support this format level, or the cluster is already at a higher level.";
    NodeNeeded = 1706, "NODE_NEEDED", "The node may not stop now, because shards would have too few replicas to accept writes.";
    InvalidSubject = 1801, "INVALID_SUBJECT", "The name of a schema subject violates the naming rules.";
    InvalidSchema = 1802, "INVALID_SCHEMA", "The schema cannot be parsed, is too complex, or refers to a version that does not exist.";
    SchemaTooLarge = 1803, "SCHEMA_TOO_LARGE", "The text of the schema exceeds the size limit.";
    IncompatibleSchema = 1804, "INCOMPATIBLE_SCHEMA", "The schema violates the subject's compatibility level; the error lists the differences.";
    UnknownSubject = 1805, "UNKNOWN_SUBJECT", "No schema is registered under this subject.";
    UnknownSchemaVersion = 1806, "UNKNOWN_SCHEMA_VERSION", "The subject has no version with this number.";
    UnknownSchema = 1807, "UNKNOWN_SCHEMA", "No schema has this id or GUID, or the subject does not have this schema.";
    SubjectDeleted = 1808, "SUBJECT_DELETED", "The subject is already soft-deleted.";
    SubjectNotDeleted = 1809, "SUBJECT_NOT_DELETED", "The subject must be soft-deleted before it is deleted permanently.";
    SchemaVersionDeleted = 1810, "SCHEMA_VERSION_DELETED", "The version is already soft-deleted.";
    SchemaVersionNotDeleted = 1811, "SCHEMA_VERSION_NOT_DELETED", "The version must be soft-deleted before it is deleted permanently.";
    SchemaReferenced = 1812, "SCHEMA_REFERENCED", "The version cannot be deleted, because another schema refers to it.";
    SchemaChangeForbidden = 1813, "SCHEMA_CHANGE_FORBIDDEN", "The mode of the subject does not allow the change, or an imported id or version is \
         already in use.";
    RegistryFull = 1814, "REGISTRY_FULL", "The schema registry has reached a limit; delete versions permanently.";
    InvalidSchemaVersion = 1815, "INVALID_SCHEMA_VERSION", "The version number is out of bounds.";
    InvalidQueue = 1901, "INVALID_QUEUE", "The name or a setting of the queue is invalid, or a limit on queues is reached.";
    UnknownQueue = 1902, "UNKNOWN_QUEUE", "The topic has no such queue, or the queue was recreated since the caller looked it up.";
    QueueConflict = 1903, "QUEUE_CONFLICT", "The queue exists with another `order` or other `types`, or the topic would both be \
         compacted and have queues.";
    LockLost = 1904, "LOCK_LOST", "The lock has ended, or another receiver has the record; nothing changed.";
    TooLate = 1905, "TOO_LATE", "The delayed record cannot be cancelled: it may be delivered, or has been.";
    QueueFull = 1906, "QUEUE_FULL", "The queues of the partition track the maximum number of records.";
    InvalidDelay = 1907, "INVALID_DELAY", "The delay or pause is malformed or too long, no queue would obey it, or the record to cancel has no due \
         time.";
    InvalidReceipt = 1908, "INVALID_RECEIPT", "The receipt is malformed; pass it as it was received.";
    QueueDeleted = 1915, "QUEUE_DELETED", "The queue was deleted, and a service does not create it again; use `quipu queue create --from`.";
    InvalidStream = 1921, "INVALID_STREAM", "The name of the stream is empty or too long, or the stream is in another partition.";
    InvalidAppend = 1922, "INVALID_APPEND", "The append has no events or too many, or an event has a reserved header or no id of its own.";
    StreamConflict = 1923, "STREAM_CONFLICT", "The stream is not at the expected revision; the error has the actual one, and nothing was \
         stored.";
    StreamDeleted = 1924, "STREAM_DELETED", "The stream was deleted, and can be neither read nor written.";
    HistoryTruncated = 1925, "HISTORY_TRUNCATED", "The requested events of the stream were removed; the error has the first retained revision.";
    StreamsOnly = 1926, "STREAMS_ONLY", "The topic is a store, which accepts only appends to its streams.";
    NotAStore = 1927, "NOT_A_STORE", "The topic was not created with `streams=on`, or the name is an alias.";
    EventIdInUse = 1928, "EVENT_ID_IN_USE", "The stream has some of the ids of the append, but not all; nothing was stored.";
    StreamNotOpen = 1930, "STREAM_NOT_OPEN", "The request needs an open stream; the error has the actual revision, which is 0 if the stream does not exist.";
    RequestLimit = 1931, "REQUEST_LIMIT", "The stream has the maximum number of requests of this kind from this author; nothing was stored.";
    StreamHeld = 1935, "STREAM_HELD", "The stream to delete is open, or the records to delete include the start of a stream that is open or has closed recently.";
    StreamExpired = 1936, "STREAM_EXPIRED", "The stream has lost its first event, or closed too long ago to be opened again; nothing was stored.";
    InvalidListing = 1937, "INVALID_LISTING", "The filter, the limit or the cursor of a list of streams is invalid.";
    InvalidFlow = 1941, "INVALID_FLOW", "The definition of the flow is invalid, or a name, an input or a signal is invalid or exceeds \
         a limit.";
    UnknownFlow = 1942, "UNKNOWN_FLOW", "No flow has this name; store its definition with `quipu flow apply`.";
    UnknownInstance = 1943, "UNKNOWN_INSTANCE", "The flow has no instance with this key.";
    InstanceExists = 1944, "INSTANCE_EXISTS", "The flow has an instance with this key and a different input.";
    WrongFlowState = 1945, "WRONG_FLOW_STATE", "The state of the instance does not allow the operation; nothing changed.";
    InvalidRules = 1946, "INVALID_RULES", "The rules are invalid; the error names the line.";
    InvalidErasure = 1991, "INVALID_ERASURE", "The keys, topics or ticket of the erasure are invalid, or a key names a stream that is not deleted.";
    UnknownErasure = 1992, "UNKNOWN_ERASURE", "No erasure has this number, or it is too old to be kept.";
    ErasureInProgress = 1993, "ERASURE_IN_PROGRESS", "Another erasure is not complete yet; only one runs at a time.";
    NotLeader = 2001, "NOT_LEADER", "Another node is the leader of this partition.";
    LeaderUnknown = 2002, "LEADER_UNKNOWN", "No leader is currently known; an election may be in progress.";
    LeadershipLost = 2003, "LEADERSHIP_LOST", "Leadership was lost while the operation was in progress.";
    WrongNode = 2004, "WRONG_NODE", "The connection was meant for another node.";
    WrongCluster = 2005, "WRONG_CLUSTER", "The connection was meant for another cluster.";
    PartitionNotReady = 2006, "PARTITION_NOT_READY", "The partition is being opened.";
    FencedEpoch = 2007, "FENCED_EPOCH", "The leader epoch of the request is older than the partition's.";
    UnknownEpoch = 2008, "UNKNOWN_EPOCH", "The leader epoch of the request is newer than the latest one known to this node.";
    ControllerUnavailable = 2009, "CONTROLLER_UNAVAILABLE", "The metadata group currently has no leader.";
    NodeIsolated = 2010, "NODE_ISOLATED", "The node is removed or cut off from the majority, so it cannot answer for the cluster; use \
         another node.";
    TopicRestoring = 2011, "TOPIC_RESTORING", "The topic is not served until `quipu backup restore` has finished.";
    TransactionBusy = 2012, "TRANSACTION_BUSY", "A transaction has to end first, or the coordinator is not ready for the request; retry.";
    NotEnoughReplicas = 3001, "NOT_ENOUGH_REPLICAS", "Fewer replicas are alive than min-insync requires; nothing was written.";
    StorageFull = 3002, "STORAGE_FULL", "The node is low on disk space and rejects writes.";
    Overloaded = 3003, "OVERLOADED", "A bounded queue is full.";
    DeadlineExceeded = 3004, "DEADLINE_EXCEEDED", "The deadline passed; the operation may still take effect.";
    Stopping = 3005, "STOPPING", "The node is shutting down.";
    DataCorrupt = 3006, "DATA_CORRUPT", "Stored data failed its checksum; the error names the affected range, which is never \
         served.";
    Throttled = 3007, "THROTTLED", "The caller is above one of its quotas on this node; the error names the quota and a pause.";
    ArchiveUnavailable = 3008, "ARCHIVE_UNAVAILABLE", "The node cannot reach the archive now; the error names the location and the cause.";
    BackupPointFailed = 3101, "BACKUP_POINT_FAILED", "The shards could not all pause at the same time; the error names the shard or the node.";
    BackupPointLost = 3102, "BACKUP_POINT_LOST", "A node can no longer serve its part of the backup point; start the backup again.";
    Unauthenticated = 4001, "UNAUTHENTICATED", "The token or client certificate is missing or invalid; the node's log has the reason.";
    CredentialExpired = 4002, "CREDENTIAL_EXPIRED", "The token or certificate has expired or was revoked, or its user is disabled.";
    Denied = 4003, "DENIED", "No rule allows the action, or a rule denies it; the error names the missing permission.";
    InvalidAccess = 4004, "INVALID_ACCESS", "A rule, an issuer or the name of a user or role is invalid, or a limit on them is reached.";
    UnknownAccessEntry = 4005, "UNKNOWN_ACCESS_ENTRY", "No user, role, token, issuer or user group has this name or id.";
    AuditFull = 4006, "AUDIT_FULL", "The node cannot store audit records, and `audit.when-full` is `refuse`.";
    IssuerUnavailable = 4007, "ISSUER_UNAVAILABLE", "The node cannot check a JWT, because it cannot fetch the keys of its issuer.";
    Internal = 9001, "INTERNAL", "An internal error, which is a bug; please report it with the node's log.";
}

impl ErrorCode {
    /// Whether the node could not serve the request because of where or when it arrived, such as
    /// `NOT_LEADER`. These codes have the numbers from 2001 to 2999.
    #[must_use]
    pub const fn is_routing(self) -> bool {
        matches!(self.number(), 2001..=2999)
    }
}

impl fmt::Display for ErrorCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "QP{:04}", self.number())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_unique_and_lead_back_to_their_code() {
        let mut seen = std::collections::BTreeSet::new();
        for code in ErrorCode::ALL {
            assert!(seen.insert(code.number()), "{code} twice");
            assert_eq!(ErrorCode::from_number(code.number()), Some(*code));
        }
        assert_eq!(ErrorCode::UnknownTopic.to_string(), "QP1203");
    }
}
