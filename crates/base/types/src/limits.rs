//! Fixed limits that operators cannot configure, each with its rationale.

use std::time::Duration;

/// Maximum length of a topic name. It is the same as in Kafka, so that names are portable, and
/// leaves space for suffixes in a 255-byte file name.
pub const TOPIC_NAME_BYTES_MAX: usize = 249;
/// Default for the maximum batch size of a topic. As in Kafka, it is 1 MiB plus the offset and the
/// length in front of a batch. Larger events belong in a blob store.
pub const BATCH_BYTES_MAX_DEFAULT: usize = (1 << 20) + 12;
/// Upper bound for a topic's `max-batch-bytes`. A batch must fit into one bundle.
pub const BATCH_BYTES_MAX: usize = 8 << 20;
/// Maximum size of a produce request, which can carry batches for many partitions.
pub const PRODUCE_REQUEST_BYTES_MAX: usize = 16 << 20;
/// Maximum size of a fetch response, regardless of the size requested.
pub const FETCH_RESPONSE_BYTES_MAX: usize = 16 << 20;
/// Maximum number of search calls that a client keeps in flight. A node searches one page at a
/// time, so more calls would only wait.
///
/// A node also limits each page to one second of the caller's fetch quota divided by this number.
/// Larger pages could exceed the quota so far that the same principal's fetch streams are ended.
pub const SEARCH_CALLS_MAX: usize = 8;
/// Maximum size of a gRPC message in either direction: the payload plus the fields around it.
pub const GRPC_MESSAGE_BYTES_MAX: usize = (16 << 20) + (1 << 20);
/// Maximum number of partitions in one request.
pub const REQUEST_PARTITIONS_MAX: usize = 10_000;
/// Maximum wait time of a fetch. It stays below the idle timeouts of common proxies.
pub const FETCH_WAIT_MS_MAX: u32 = 30_000;
/// Maximum timeout of a produce request.
pub const PRODUCE_TIMEOUT_MS_MAX: u32 = 300_000;
/// Maximum number of headers per record. A header that is encoded in 2 bytes takes 64 bytes once it
/// is decoded. The limit keeps the decoded headers of a record within 4 MiB, instead of 256 MiB.
pub const RECORD_HEADERS_MAX: usize = 65_536;
/// Maximum number of records per batch. It bounds the work of a consumer that decodes the batch.
pub const BATCH_RECORDS_MAX: u32 = 1_000_000;
/// Maximum number of partitions per topic.
pub const TOPIC_PARTITIONS_MAX: u32 = 10_000;
/// Maximum number of partitions per cluster. Each costs a table row and two small files.
pub const CLUSTER_PARTITIONS_MAX: u32 = 200_000;
/// Maximum number of replicas per shard.
pub const REPLICATION_MAX: u8 = 7;
/// Maximum size of a bundle, which is one Raft entry. It is small enough not to delay heartbeats
/// and large enough to make good use of a flush.
pub const BUNDLE_BYTES_MAX: usize = 1 << 20;
/// Maximum number of commands per bundle.
pub const BUNDLE_COMMANDS_MAX: usize = 4_096;
/// Maximum number of bundles that a shard leader has proposed but not yet applied. The next bundle
/// fills in the meantime.
pub const BUNDLES_IN_FLIGHT_MAX: usize = 8;
/// Maximum bytes in one shard's queue. Beyond this, producers get back-pressure at the socket.
pub const SHARD_QUEUE_BYTES_MAX: usize = 32 << 20;
/// Maximum total size of the requests that a node holds in memory, across all connections.
pub const NODE_REQUEST_BYTES_MAX: usize = 256 << 20;
/// Maximum number of in-flight produce requests per connection.
pub const CONNECTION_PRODUCE_IN_FLIGHT_MAX: usize = 64;
/// Maximum number of appends of one `AppendEach` call that a node executes concurrently.
pub const CALL_APPENDS_IN_FLIGHT_MAX: usize = 64;
/// Number of batches remembered per producer for deduplication (KIP-98). This is therefore also the
/// maximum number of batches that a producer may have in flight per partition. See
/// `docs/adr/2026-11-23-thirty-two-batches-on-their-way.md`.
pub const PRODUCER_BATCHES_KEPT: usize = 32;
/// Minimum number of batches remembered per producer when many producers share a partition. Kafka
/// remembers the same number.
pub const PRODUCER_BATCHES_KEPT_MIN: usize = 5;
/// Maximum number of producers remembered per partition. The producer that has been idle longest is
/// evicted first.
pub const PARTITION_PRODUCERS_MAX: usize = 20_000;
/// Number of batches remembered per partition, shared among its producers. A producer that wrote
/// while there were few producers keeps a larger share, so the total can reach three times this
/// number. The limit is needed because the remembered batches are transferred as one log entry when
/// the partition moves.
pub const PARTITION_BATCHES_KEPT: usize = 100_000;
/// Maximum amount by which a timestamp may be ahead of the leader's clock (Kafka's default since
/// 4.0).
pub const TIMESTAMP_AHEAD_MS_MAX: i64 = 3_600_000;
/// Maximum size to which a reader decompresses a batch, which protects against decompression bombs.
/// It exceeds the limit for producers, because stored batches may have been written before that
/// limit was enforced.
pub const DECOMPRESSED_BYTES_MAX: usize = 64 << 20;
/// Maximum decompressed size of a batch from a producer. It equals the limit for uncompressed
/// batches, because the broker inspects every batch and compaction may rewrite one uncompressed.
pub const BATCH_PLAIN_BYTES_MAX: usize = BATCH_BYTES_MAX;
/// Maximum number of batches that a node decompresses concurrently in the background. It bounds
/// memory and leaves CPU for other work.
pub const BATCH_CHECKS_MAX: usize = 4;
/// Maximum size of one AppendEntries request between nodes.
pub const PEER_APPEND_BYTES_MAX: usize = 4 << 20;
/// Maximum number of AppendEntries requests in flight per shard and follower.
pub const PEER_APPENDS_IN_FLIGHT_MAX: usize = 64;

/// Maximum number of members per consumer group. Every change to the group recomputes the
/// assignment of all members.
pub const GROUP_MEMBERS_MAX: usize = 5_000;
/// Maximum size of the members of one native group, with their subscriptions.
pub const GROUP_MEMBER_BYTES_MAX: usize = 64 << 20;
/// Maximum size of the members of all native groups of a shard. Every replica keeps them in memory.
pub const SHARD_MEMBER_BYTES_MAX: usize = 128 << 20;
/// Maximum size of one user's members in the native groups of a shard. It allows one full group.
pub const USER_MEMBER_BYTES_MAX: usize = 64 << 20;
/// Maximum number of consumer groups per shard. All of them are kept in memory.
pub const GROUPS_PER_SHARD_MAX: usize = 20_000;
/// Maximum number of transactional ids per shard. All of them are kept in memory.
pub const TRANSACTIONAL_IDS_PER_SHARD_MAX: usize = 50_000;
/// Maximum number of partitions and groups in one transaction, which are stored in one row.
pub const TRANSACTION_PARTICIPANTS_MAX: usize = 10_000;
/// Maximum number of open transactions in one partition or group. Those of a partition are
/// transferred as one log entry when it moves.
pub const PARTICIPANT_TRANSACTIONS_MAX: usize = 2_000;
/// The longest timeout of a transaction, which is the default of Flink. Committed readers of its
/// partitions can be delayed for this long. Unit: milliseconds.
pub const TRANSACTION_TIMEOUT_MS_MAX: u32 = 3_600_000;
/// Maximum number of topics, and of groups, that a `Summary` request names. Each gets a series.
pub const SUMMARY_NAMES_MAX: usize = 100;
/// Number of values in a series of `Summary`. Nodes keep them in memory.
pub const SUMMARY_POINTS: usize = 60;
/// Time between two consecutive values in a series of `Summary`, in milliseconds.
pub const SUMMARY_STEP_MS: i64 = 15_000;
/// For how many minutes nodes keep one value per minute.
pub const HISTORY_MINUTES: usize = 1_440;
/// A group or a queue is behind if a record has waited this long for it, in milliseconds.
pub const BEHIND_AFTER_MS: u64 = 15_000;

/// Maximum length of a group name, the same as for topic names in other systems.
pub const GROUP_NAME_BYTES_MAX: usize = 255;
/// Maximum length of a member id or an instance id. It is enough for Kafka's longest instance id
/// and a random suffix.
pub const MEMBER_ID_BYTES_MAX: usize = 300;
/// Maximum size of the metadata of an offset commit (Kafka's default).
pub const OFFSET_METADATA_BYTES_MAX: usize = 4_096;
/// Maximum number of topics and patterns per subscription.
pub const SUBSCRIPTION_TOPICS_MAX: usize = 1_000;
/// Maximum number of patterns per subscription. Every topic is matched against all of them.
pub const SUBSCRIPTION_PATTERNS_MAX: usize = 50;
/// Maximum total length of a subscription's patterns. Parsing even a few of them can take
/// milliseconds.
pub const SUBSCRIPTION_PATTERN_BYTES_MAX: usize = 4 << 10;
/// Maximum compiled size of a subscription's patterns. It bounds memory and the cost of matching a
/// topic.
pub const SUBSCRIPTION_COMPILED_BYTES_MAX: usize = 1 << 20;
/// Maximum size of one consumer group command, which is replicated as one log entry in one message.
pub const GROUP_COMMAND_BYTES_MAX: usize = 8 << 20;
/// Maximum number of protocols (assignors) that a member of a classic group offers. Clients offer
/// up to three, and a join compares them with those of every other member.
pub const CLASSIC_PROTOCOLS_MAX: usize = 16;
/// Maximum length of a protocol type or a protocol name in a classic group. It is enough for a Java
/// class name.
pub const CLASSIC_PROTOCOL_NAME_BYTES_MAX: usize = 255;
/// Maximum length of the instance id of a static member in a classic group (Kafka's limit).
pub const CLASSIC_INSTANCE_ID_BYTES_MAX: usize = 249;
/// Maximum memory of one classic group: its members, their subscriptions and their assignments. The
/// group's leader receives all subscriptions in one response.
pub const CLASSIC_GROUP_BYTES_MAX: usize = 64 << 20;
/// Maximum memory of all classic groups that a node coordinates.
pub const NODE_CLASSIC_GROUPS_BYTES_MAX: usize = 256 << 20;
/// Number of coordinator slices, among which consumer groups are distributed. It is fixed when the
/// cluster is formed.
pub const COORDINATOR_SLICES: u32 = 16;
/// The first replica id of data shards. Their ids are allocated from this value on and never
/// reused. Lower replica ids are node ids, which the metadata group uses as its replica ids.
pub const REPLICA_ID_FIRST: u64 = 1 << 32;

/// Maximum number of queues per topic. Each queue keeps state in every partition of the topic.
pub const TOPIC_QUEUES_MAX: usize = 100;
/// Number of deleted queues whose names a topic keeps. They are part of its metadata record.
pub const TOPIC_DELETED_QUEUES_MAX: usize = 100;
/// Maximum number of queues per cluster. Every node holds their settings in memory.
pub const CLUSTER_QUEUES_MAX: usize = 20_000;
/// Maximum number of start offsets in all queues of a topic. They are part of its metadata record.
pub const TOPIC_QUEUE_STARTS_MAX: usize = 50_000;
/// Maximum length of one setting of a queue, such as its list of types.
pub const QUEUE_SETTING_BYTES_MAX: usize = 4 << 10;
/// Minimum `lock` of a queue. A shorter lock would end during an election.
pub const QUEUE_LOCK_MIN: Duration = Duration::from_secs(1);
/// Maximum `lock` of a queue. Longer work renews its lock.
pub const QUEUE_LOCK_MAX: Duration = Duration::from_hours(12);
/// Maximum `max-deliveries` of a queue, other than `unlimited`.
pub const QUEUE_DELIVERIES_MAX: u32 = 1_000;
/// Maximum delay of a record, and maximum pause of a verdict.
pub const QUEUE_DELAY_MAX: Duration = Duration::from_hours(365 * 24);
/// Maximum number of records in a `Receive`, of verdicts in a `Settle`, and of queues in a `Wait`.
pub const QUEUE_CALL_ITEMS_MAX: usize = 1_000;
/// Maximum size of the records of a `Receive`. The largest record fits.
pub const QUEUE_RECEIVE_BYTES_MAX: usize = 8 << 20;
/// Maximum wait time of the queue calls `Wait` and `WaitSettled`, in milliseconds. It stays below
/// the idle timeouts of common proxies.
pub const QUEUE_WAIT_MS_MAX: u32 = FETCH_WAIT_MS_MAX;
/// Maximum length of a receiver's name, which the leader keeps for each lock.
pub const QUEUE_RECEIVER_BYTES_MAX: usize = 64;
/// Number of queue entries and parked keys per partition at which admission stops. They are
/// transferred as one log entry when the partition moves.
pub const PARTITION_QUEUE_ENTRIES_MAX: usize = 32_000;
/// Number of queue entries per shard at which admission stops. All of them are kept in memory.
pub const SHARD_QUEUE_ENTRIES_MAX: usize = 1_000_000;
/// Number of entries that each queue may have in a partition even if the partition or its shard is
/// at its limit of entries. One queue with a large backlog therefore cannot stop the others.
pub const QUEUE_ENTRIES_RESERVED: usize = 100;

/// Maximum length of the name of a stream. It is part of the keys of the index.
pub const STREAM_NAME_BYTES_MAX: usize = 200;
/// Maximum number of events in an append to a stream, and in a read of one.
pub const STREAM_CALL_EVENTS_MAX: usize = 1_000;
/// Maximum size of the events of one read of a stream. A larger event is returned alone.
pub const STREAM_READ_BYTES_MAX: usize = 4 << 20;
/// Maximum length of the text of a stream's label. It is part of a row of the index.
pub const LABEL_TEXT_BYTES_MAX: usize = 200;
/// How long after its label's time an open stream is overdue. It outlasts a restart of its writers.
pub const STREAM_OVERDUE_MS: i64 = 300_000;
/// Maximum number of rows that one call for a list of streams examines. Appends wait meanwhile.
pub const STREAM_LIST_ROWS_MAX: usize = 10_000;
/// Maximum number of names that such a call reads. Each is a read of the log.
pub const STREAM_LIST_NAMES_MAX: usize = 500;
/// Maximum length of the id of an event.
pub const EVENT_ID_BYTES_MAX: usize = 512;

/// Maximum length of a schema subject. It is enough for a topic name and a full record name.
pub const SUBJECT_BYTES_MAX: usize = 512;
/// Maximum size of the text of a schema. Even with every byte escaped, it fits in one Raft entry.
pub const SCHEMA_TEXT_BYTES_MAX: usize = 1 << 20;
/// Maximum number of schemas that a schema refers to, directly or through others.
pub const SCHEMA_REFERENCES_MAX: usize = 100;
/// Maximum total size of all schemas. Every node holds them in memory.
pub const REGISTRY_BYTES_MAX: usize = 64 << 20;
/// Maximum number of subjects. Their list fits in one response.
pub const REGISTRY_SUBJECTS_MAX: usize = 20_000;
/// Maximum number of schema versions in all subjects together. It bounds the work of a deletion,
/// which reads all versions.
pub const REGISTRY_VERSIONS_MAX: usize = 100_000;
/// Maximum number of versions per subject, including soft-deleted ones. A transitive compatibility
/// check compares all of them.
pub const SUBJECT_VERSIONS_MAX: usize = 1_000;
/// How long a node keeps the view of a backup without a call. After that, a command that was killed
/// or cut off no longer prevents the deletion of segments.
pub const BACKUP_IDLE_MAX: Duration = Duration::from_secs(300);

const _: () =
    assert!(PARTITION_PRODUCERS_MAX * 12 + 3 * PARTITION_BATCHES_KEPT * 24 < BATCH_BYTES_MAX);
const _: () = assert!(BATCH_BYTES_MAX_DEFAULT <= BATCH_BYTES_MAX);
const _: () = assert!(BATCH_BYTES_MAX <= PRODUCE_REQUEST_BYTES_MAX);
const _: () = assert!(PRODUCE_REQUEST_BYTES_MAX < GRPC_MESSAGE_BYTES_MAX);
const _: () = assert!(FETCH_RESPONSE_BYTES_MAX < GRPC_MESSAGE_BYTES_MAX);
const _: () = assert!(BATCH_BYTES_MAX + BUNDLE_BYTES_MAX < GRPC_MESSAGE_BYTES_MAX);
const _: () = assert!(BATCH_PLAIN_BYTES_MAX <= DECOMPRESSED_BYTES_MAX);
const _: () = assert!(BATCH_PLAIN_BYTES_MAX < FETCH_RESPONSE_BYTES_MAX);
const _: () = assert!(BATCH_BYTES_MAX <= SHARD_QUEUE_BYTES_MAX);
