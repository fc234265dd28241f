//! Protocol-independent operations: produce, fetch, topic management, and cluster descriptions.
//!
//! The broker finds the shard of a partition in the metadata image (this node's copy of the cluster
//! metadata), runs the checks that depend on the topic, and passes the operation to the shard. A
//! front end gets a [`Caller`] from the [`Gate`], and reaches the operations only through that
//! caller, which checks their permissions. Groups, queues, streams, schemas, search, restore and
//! erasure are crates on `quipu-node`, and the caller passes their requests on. A new feature
//! belongs in such a crate.
//!
//! - Must not know: sockets, gRPC, Kafka's wire format. It accepts and returns plain values.
//! - Tasks: `stand-ins`, `isolation`, `rates` and `history`.
//! - Architecture invariants: the batches of one request reach their shards in the order in which
//!   the caller submitted them; a leader serves requests only after it has applied the first entry
//!   of its term.
//! - The bytes of a batch normally reach the journal, the segment and the consumer as the client
//!   sent them. Apply sets only the base offset and the leader epoch, which the checksum does not
//!   cover. If a topic has the setting `compression`, the leader compresses a batch before it
//!   proposes it.
//! - An operation that changes the cluster runs inside `Caller::audited`. If the node keeps an
//!   audit log, the operation returns only after its record is flushed.
//! - Start reading at [`Caller`], then [`produce`], then [`fetch`].

mod admin_error;
mod advertised;
mod audit;
mod broker;
pub mod caller;
mod certificates;
pub mod cluster;
pub mod delete_records;
#[cfg(test)]
mod error_tests;
pub mod fetch;
mod gate;
pub mod health;
pub mod history;
mod isolation;
mod kafka_addresses;
pub mod levels;
pub mod list_offsets;
pub mod log_filter;
mod meters;
pub mod metrics;
pub mod names;
pub mod nodes;
pub mod policies;
pub mod produce;
pub mod queues;
pub mod replica;
mod stand_ins;
mod start;
pub mod streams;
pub mod summary;
pub mod topics;
pub mod transfer;

pub use admin_error::AdminError;
pub use advertised::Advertised;
pub use broker::Broker;
pub use caller::Caller;
pub use gate::{AuthConfig, CLUSTER_NAME_DEFAULT, Gate, Presented};
pub use metrics::describe as describe_metrics;
pub use quipu_consensus::{DiskUsage, Full};
pub use quipu_hosting::backup;
pub use quipu_metadata::lineage::Lineage;
pub use quipu_node::error::{self, RouteError};
pub use quipu_security::audit::{AuditConfig, AuditDescription, WhenFull};
pub use quipu_security::{denials, quotas};
pub use quipu_types::OperationError;
pub use quipu_types::health::NodeWarning;
