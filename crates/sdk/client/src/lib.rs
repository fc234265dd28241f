#![doc = include_str!("../README.md")]
//!
//! # Design
//!
//! - Must not know: anything about the server except `proto/`.
//! - The defaults are safe: quorum acknowledgement, idempotence, batches of 64 KiB, and reading
//!   from the earliest event. (Kafka's default, the latest event, makes a new service miss its
//!   first events.) The topic limits the size of an event, by default to about 1 MiB. The limit
//!   includes key, headers and about 80 bytes of framing, so a value must be a little smaller.
//!   Store larger blobs elsewhere and send a reference.
//! - Tasks: one that refreshes metadata, one per producer and per reader that owns its state, two
//!   per consumer (membership, fetching), one per stream to a node. They stop when their handle is
//!   dropped or closed. A call that appends share has a task, which ends with the call.
//! - Invariants: records of one partition are stored in the order in which they were enqueued; a
//!   retry of an idempotent producer never stores a duplicate; every [`Error`] reports whether the
//!   operation may have taken effect and what to do next.
//! - There are three ways to read, each built on the previous one: a [`Reader`] without a group, a
//!   [`Consumer`] that acknowledges, and a `Worker` (crate `quipu-worker`) that retries and stores
//!   dead letters. In a [`queue`], any number of receivers share a partition. A [`Pipe`] reads
//!   and writes in transactions.
//! - Start reading at [`Client`], then `producer/queue.rs`, which decides what is sent when.

#![warn(missing_docs)]

// For maintainers:
// - All tasks run on the application's runtime, except the heartbeats and commits of consumers,
//   which have one thread per process (`tasks.rs`).
// - `quipu-failpoint` is a dependency only with the feature `sim`, with which the simulator injects
//   known defects and checks that it detects them.

mod address;
mod admin;
mod appends;
mod backoff;
mod cache;
mod call;
mod channels;
mod client;
mod clock;
mod cluster_view;
mod consumer;
mod convert;
mod copies;
mod error;
mod first_use;
#[doc(hidden)]
pub mod framework;
mod leader;
mod link;
mod liveness;
mod metrics;
mod position;
mod producer;
pub mod queue;
mod reader;
mod record;
mod refresh;
pub mod schemas;
mod security;
mod shared;
mod signals;
#[cfg(feature = "sim")]
pub mod sim;
mod stall;
pub mod stream;
mod tasks;
mod token;
mod trace;
mod transactor;
#[doc(hidden)]
pub mod transport;

pub use address::{Bootstrap, InvalidBootstrap};
pub use admin::access::{
    Denial, Denials, Identity, IssuersAndGroups, NewToken, RolesAndUsers, Token,
};
pub use admin::archive::{
    ArchiveClaim, DamagedObject, PartitionArchive, SweepPlan, UnknownTopicFolder, VerifiedObjects,
};
#[doc(hidden)]
pub use admin::backup;
pub use admin::erasure::{ErasedReplica, ErasingNode, ErasureReceipt, NewErasure};
pub use admin::search::{FoundEvent, Search, SearchKey, SearchPage};
pub use admin::{
    AccessChange, Admin, Alias, Approval, AuditDescription, AuditHead, ClusterDescription,
    ConfigEntry, DiskUsage, FinalizedLevel, Group, GroupDescription, GroupMember, GroupOffset,
    GroupPartition, GrownTopic, Holders, Issuer, Names, NewTopic, NodeChange, NodeDescription,
    OffsetAt, OffsetFound, PartitionChecksum, PartitionDescription, PermissionHolder, Policy,
    Quota, ReplicaDescription, ReplicaMove, Role, ScalePlan, ScaleRequest, ShardDescription,
    SnapshotReceipt, StorageFull, Ticket, TopicChange, TopicDescription, Traffic, Transaction,
    TransactionTopic, User, UserGroup, Verdict, summary,
};
pub use client::{Client, ClientBuilder};
pub use cluster_view::ConnectionState;
pub use consumer::{
    Assignor, Batch, Consumer, ConsumerBuilder, ConsumerEvent, ConsumerState, Message, Pipe,
    Rebalance, StartAt,
};
pub use convert::{IntoName, IntoPayload};
pub use copies::Copies;
pub use error::{
    AckError, ConnectError, Corrupt, Error, NoPosition, OffsetOutOfRange, ProcessingTimeout,
    RunError, ServerError, StepError, TimeoutError, TooLarge, TransportError, TransportErrorKind,
};
#[doc(hidden)]
pub use metrics::describe as describe_metrics;
pub use position::{End, InvalidPosition, Start};
pub use producer::{Delivery, PipeOutput, Producer, ProducerBuilder, TryEnqueueError};
pub use quipu_proto::v1::{GroupState, NodeState, ReplicaRole, TransactionState};
pub use quipu_types::health;
pub use quipu_types::partition_for_key;
pub use quipu_types::record::{Codec, RecordHeader};
pub use quipu_types::{
    Acks, Effect, Enforcement, ErrorCode, NodeId, OffsetGaps, Retry, Secret, ShardId, TimestampMs,
    TopicId,
};
pub use reader::{OutOfRange, Reader, ReaderBuilder};
pub use record::{NewRecord, Receipt, Record, TopicPartition};
pub use security::Security;
pub use signals::stop_signal;
pub use token::{TokenCallback, TokenSource};
pub use trace::{
    CAUSATION_ID, CORRELATION_ID, InvalidTraceParent, SpanContext, TRACEPARENT, TRACESTATE,
    TraceContext,
};

/// What calls of this crate return.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Compiles the code examples in the documentation as doctests.
#[cfg(doctest)]
mod shown {
    #[doc = include_str!("../../../../README.md")]
    mod readme {}
    #[doc = include_str!("../../../../docs/how-to/dead-letters.md")]
    mod dead_letters {}
    #[doc = include_str!("../../../../docs/how-to/secure.md")]
    mod secure {}
    #[doc = include_str!("../../../../docs/monitoring.md")]
    mod monitoring {}
    #[doc = include_str!("../../../../docs/how-to/transactions.md")]
    mod transactions {}
}
