//! Events other than calls: faults, leaders, replicas, retention and ownership.

use serde::{Deserialize, Serialize};

use super::{Membership, Partition};

/// The phases of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// Load and faults.
    Load,
    /// All faults are healed.
    Healed,
    /// The clients of the load send no more appends. Services may still be working.
    LoadStopped,
    /// Everything is read again from the beginning.
    FinalReads,
    /// The run is complete.
    End,
}

/// Whether a fault begins or ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// The fault was injected.
    Injected,
    /// The fault was healed.
    Healed,
}

/// The injection or healing of a fault.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Fault {
    /// For example `kill`, `pause`, `partition`, `clock_jump`.
    pub name: String,
    /// Whether the fault begins or ends.
    pub stage: Stage,
    /// The affected nodes. If empty, the fault affects some clients, and all other clients must
    /// continue unaffected.
    #[serde(default)]
    pub nodes: Vec<u64>,
    /// Whether the fault was verified to have taken effect.
    #[serde(default)]
    pub bit: bool,
    /// Whether the affected nodes include the leader of a partition under load.
    #[serde(default)]
    pub leader: bool,
    /// Whether the fault leaves the cluster without a healthy majority.
    #[serde(default)]
    pub no_majority: bool,
}

impl Fault {
    /// Whether the fault affects the archive's bucket.
    #[must_use]
    pub fn is_of_bucket(&self) -> bool {
        self.name.starts_with("bucket")
    }
}

/// A node was seen as leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LeaderSeen {
    /// A partition of the shard.
    pub partition: Partition,
    /// Raft term.
    pub term: u64,
    pub leader: u64,
}

/// The state of one replica, on the node that the line names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReplicaSeen {
    pub partition: Partition,
    /// Raft term.
    #[serde(default)]
    pub term: u64,
    /// Node voted for in this term.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vote: Option<u64>,
    /// Committed log index.
    #[serde(default)]
    pub committed: u64,
    /// Applied log index.
    #[serde(default)]
    pub applied: u64,
    /// The first retained offset.
    #[serde(default)]
    pub log_start: u64,
    /// The end of the offset range that the digest covers.
    #[serde(default)]
    pub end: u64,
    /// The comparison round of the digests. All replicas in one round must agree.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub round: Option<u64>,
    /// Checksum over (offset, bytes) of `log_start..end`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<u64>,
    /// Checksum of the producer table.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub producers: Option<u64>,
    /// Checksum of the groups' state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub groups: Option<u64>,
}

/// Retention of a topic, as configured.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TopicSettings {
    /// The topic, written as in partition names.
    pub topic: String,
    /// Age limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retention_ms: Option<u64>,
    /// Size limit of a partition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retention_bytes: Option<u64>,
    /// Size of a segment.
    #[serde(default)]
    pub segment_bytes: u64,
    /// Pause between two retention runs.
    #[serde(default)]
    pub check_interval_ms: u64,
}

/// Why the log start moved.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TrimCause {
    /// By age.
    Time,
    /// By size.
    Size,
    /// On request.
    Request,
}

/// The log start of a partition moved.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Trimmed {
    pub partition: Partition,
    /// The new first retained offset.
    pub log_start: u64,
    /// The reason why the log start moved.
    pub cause: TrimCause,
    /// The bytes remaining after the trim.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes_left: Option<u64>,
    /// Base offset of the active segment.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub active_segment: Option<u64>,
}

/// Where a replica of an archived partition finds its records.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ArchiveSeen {
    pub partition: Partition,
    /// The first retained offset.
    pub log_start: u64,
    /// The node's disk has the records from this offset on.
    pub local_start: u64,
    /// The archive has the records below this offset.
    pub archive_end: u64,
}

impl ArchiveSeen {
    /// Whether a retained record is neither on the disk nor in the archive.
    #[must_use]
    pub fn is_released_early(&self) -> bool {
        self.local_start > self.archive_end.max(self.log_start)
    }
}

/// The size of a partition on disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SizeSeen {
    pub partition: Partition,
    /// The size of the partition in bytes.
    pub bytes: u64,
}

/// An event that a service logged, or an observation about the service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ServiceSeen {
    /// The name of the service, which is also the name of its group.
    pub name: String,
    /// The event or observation.
    pub note: Note,
}

/// An observation about a service. Event numbers are unique within a history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Note {
    /// A process of the service was started.
    Started {
        /// Maximum attempts per event and process. 0 means that the service only publishes events.
        attempts: u64,
        /// Maximum time for which an event may wait to be processed while no fault is active.
        wait_max_ms: u64,
        /// Maximum time for which the service may stall without logging why.
        silence_ms: u64,
    },
    /// An event that the service published was acknowledged.
    Stored {
        /// The number of the event.
        event: u64,
    },
    /// A handler was called.
    Called {
        /// The number of the event.
        event: u64,
        /// The event's partition.
        partition: Partition,
        /// The event's offset.
        offset: u64,
    },
    /// A handler finished processing an event.
    Handled {
        /// The number of the event.
        event: u64,
    },
    /// An event is an open dead letter of the group.
    GivenUp {
        /// The event's partition.
        partition: Partition,
        /// The event's offset.
        offset: u64,
    },
    /// The group's committed offset was fetched.
    Position {
        partition: Partition,
        /// The next record to read.
        offset: u64,
    },
    /// The service logged a warning or an error.
    Said {
        /// The message.
        text: String,
    },
    /// Something happened to a record of the queue.
    Queue {
        /// The record's partition and offset.
        record: (u32, u64),
        step: Step,
    },
    /// Something happened to the stream with this number.
    Stream { stream: u64, step: StreamStep },
    /// Something happened to the instance of the flow with this number.
    Saga { instance: u64, step: SagaStep },
    /// Something happened to the transaction with this number.
    Transaction { number: u64, step: TransactionStep },
    /// A committed reader got a response, within the transaction `by` if there is one.
    Read { by: Option<u64>, read: CommittedRead },
    /// A partition was read from its start at the end of the run, when its high watermark was `end`.
    /// The group's `position` is `None` if a transaction still had one staged.
    FinalLog { read: CommittedRead, end: u64, position: Option<u64> },
}

/// What the client of a transaction did or learned.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum TransactionStep {
    /// It is about to write `records` records, and to move the group's position in `source` from
    /// `from` to `next`.
    Began { records: u64, source: Partition, from: u64, next: u64 },
    /// A held request of an earlier transaction was delivered, and got this error code.
    LateRequest { response: String },
    /// A new instance has got an epoch for its transactional id.
    Fenced,
    /// It is about to request the commit.
    Committing,
    /// The commit was acknowledged.
    Committed,
    /// It will not request the commit, or was told that the transaction is aborted.
    Aborted,
}

/// The records that a committed reader got for the offsets from `from` up to `next`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CommittedRead {
    pub partition: Partition,
    pub from: u64,
    pub next: u64,
    /// For each record, its offset, its transaction, and its index in that transaction.
    pub records: Vec<(u64, u64, u64)>,
}

/// What was seen of a stream. Times are on the wall clock that all clients share.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum StreamStep {
    /// A call that started at `requested_ms` returned the head and its event.
    Read { head: u64, event: Option<u64>, requested_ms: i64, at_ms: i64 },
    /// The events got the revisions from `first` on.
    Appended { events: Vec<u64>, expected: Option<u64>, first: u64, at_ms: i64 },
    /// The events were rejected.
    Conflict { events: Vec<u64>, expected: Option<u64>, actual: u64 },
    /// The next record of the stream in the log, at the end of the run.
    Stored { revision: u64, event: u64 },
}

/// What was seen of an instance of the flow.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum SagaStep {
    /// Its start was acknowledged.
    Started,
    /// A cancel was acknowledged.
    Cancelled,
    /// It was stuck, and a retry was acknowledged.
    Retried,
    /// An action was called with this effect key. The note is the action's effect.
    Effect { action: SagaAction, key: String },
    /// The list of instances had this state at the end of the run.
    Listed { state: String },
}

/// The actions and compensations of the flow. `Ship` is its pivot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SagaAction {
    Reserve,
    Release,
    Charge,
    Refund,
    Ship,
    Notify,
}

/// A step of a record through a queue. Times are on the wall clock that all clients share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Step {
    /// Its publisher got the acknowledgement.
    Published { key: u64, due_ms: Option<i64> },
    /// A call that started at `requested_ms` returned it.
    Delivered { requested_ms: i64, at_ms: i64 },
    /// A handler is about to send an ack.
    Acking { lock: u64, at_ms: i64 },
    /// That ack removed it from the queue.
    Acked { at_ms: i64 },
    /// That ack had no effect.
    LockLost { lock: u64 },
    /// A receiver is about to store its dead letter.
    Exhausted { at_ms: i64 },
    /// Its dead letter was read at the end of the run.
    Dead,
    /// Its cancellation or its drop is about to be sent.
    Withdrawing,
    /// That cancellation was confirmed.
    Cancelled,
    /// That drop was confirmed.
    Dropped { at_ms: i64 },
    /// An operator is about to run it or dead-letter it.
    Taking { at_ms: i64 },
    /// Its partition is about to be reset to the offset `start`.
    Replaying { start: u64 },
    /// The records before it are about to be purged.
    Purging,
}

/// Partitions that a member was assigned, released or lost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Owned {
    /// The member, with the epoch of the assignment.
    pub by: Membership,
    pub partitions: Vec<Partition>,
}
