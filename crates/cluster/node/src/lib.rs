//! The context that the broker and the services of a node share: this node's id, consensus,
//! metadata, open shards and clock.
//!
//! It finds the shard and the leader of a partition, confirms that the local metadata is current,
//! compares the clock with those of other nodes, checks the names of new topics, and defines the
//! calls between nodes.
//!
//! - Must not know: client operations, consumer groups, how shards are opened.
//! - Tasks: the searches of [`Node::first_unread`]. `hosting` runs [`Node::compare_clocks`].
//! - Architecture invariants: only a leader that applied the first entry of its term serves; a
//!   topic is reported as unknown only after the metadata group confirmed it.
//! - No request of a client is routed to a topic that is being restored, except those of the
//!   restore itself.
//! - Start reading at [`Node`].

mod archive_searches;
mod backlog;
mod bounds;
pub mod calls;
mod commits;
mod elections;
pub mod error;
mod fetch_error;
mod first_record;
mod first_unread;
mod freshness;
pub mod long_poll;
pub mod metrics;
pub mod name_rule;
mod node;
mod renewal;
mod route;
mod steady_clock;
mod trusted_time;

pub use backlog::BacklogError;
pub use bounds::BoundsError;
pub use fetch_error::FetchError;
pub use first_record::first_record;
pub use metrics::describe as describe_metrics;
pub use node::{Node, NodeEnv, ShardDuty};
pub use quipu_bucket::{Load, Loader, Reader as ColdReader};
pub use quipu_consensus::encoding::Payload;
pub use route::{Known, Route};
