//! Rebuild of a node that cannot read its journal. Its replicas may have lost votes and
//! acknowledged entries, so they must never count toward a quorum again, and new replicas replace
//! them.
//!
//! 1. The node opens no replica and sends a rebuild request to the other nodes.
//! 2. While the node takes no part in Raft, the other nodes check that each of its Raft groups has
//!    a quorum without it.
//! 3. If so, and if the node confirms its request, the metadata group atomically replaces all of
//!    the node's replicas. From then on the old replicas are invalid, whatever happens to the node.
//! 4. Only then does the node move its data aside ([`crate::identity::Rebuild`]).
//! 5. The node continues with new, empty replicas. They catch up from their leaders like any
//!    replica that was moved to the node.
//!
//! This is safe because:
//! - Old replica ids are never reused. The cluster grants the node a new replica id in the metadata
//!   group, and the node never opens a replica with a lower id.
//! - A quorum existed without the node, and that quorum has everything that was ever acknowledged.
//! - No data is moved before the ids are replaced, and the persisted record of the replacement is
//!   kept.

mod client;
mod request;
mod server;
mod watch;

pub use client::{NotRebuilt, RebuildClient};
pub(crate) use server::serve;
pub(crate) use watch::{replicas_left, watch};
