//! Raft groups and the connections between nodes. This is the only crate that uses openraft.
//!
//! - Overview: each node has one [`Consensus`], which keeps one connection to every other node and
//!   hosts one [`RaftGroup`] per shard. A Raft group accepts commands ([`RaftGroup::propose`]), has
//!   a quorum of replicas flush them to their journals, and applies them to a [`StateMachine`] in
//!   the same order on every replica.
//! - Must not know: topics, partitions, batches. Commands, replies and manifests are opaque bytes.
//! - Tasks: a dialer per peer, a reader per incoming stream, and a supervisor per Raft group in
//!   addition to openraft's own tasks. One task sends node heartbeats, and one starts elections
//!   after a node failure.
//! - Invariants: a vote is durable before it is granted; an entry counts only once it is flushed; a
//!   restarted leader never resumes its term; a checkpoint never covers more than the journal
//!   holds; the death of a Raft core terminates the process, unless the core stopped at an entry
//!   that cannot be applied.
//! - A command from another node is decoded before it is proposed, so a malformed command never
//!   enters the log. A delayed copy of it is never proposed after its retry (`fence.rs`).
//! - Every connection verifies the peer's cluster id, node id and incarnation. With TLS, the peer's
//!   certificate must be valid for that node. The exception is the call with which a node requests
//!   its id, which needs a certificate that names no single node.
//! - Start reading at [`RaftGroup`], then `log_store`, `machine`, `network`.

mod bounds;
mod call;
mod config;
mod consensus;
mod data_queue;
mod dial;
mod disk_space;
mod disk_watch;
pub mod encoding;
mod entry;
mod error;
mod exchange;
mod failover;
mod fence;
mod flushes;
mod frame;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod group;
mod identity;
mod lag;
mod link;
mod listen;
mod log_store;
mod machine;
mod membership;
mod metrics;
mod network;
mod offline;
mod peer_channel;
mod peer_service;
mod peers;
mod pending;
mod raft_runtime;
mod rejection;
mod secure;
mod snapshot;
mod state_machine;
mod status;
mod throttle;
mod transport;
mod type_config;
mod vote;
mod wire;

pub use call::{CALL_BY_ADDRESS, CallHandler};
pub use config::Config;
pub use consensus::{Consensus, check_journal_matches_checkpoint};
pub use dial::ProbeResult;
pub use disk_space::{DiskSpace, DiskState, DiskUsage};
pub use entry::Proposal;
pub use error::{
    CallError, ChangeMembersError, CheckpointError, InitializeError, OpenRaftGroupError,
    ProposeError, ReadIndexError, StoppedAt, TransferError,
};
pub use group::{COMMAND_BYTES_MAX, FormerVoters, MemberProgress, Proposed, RaftGroup};
pub use identity::{AddressBook, Hello, HelloPolicy, MembersOnly, PeerIdentity, PeerRequest};
pub use listen::{serve_peers, serve_peers_on};
pub use metrics::describe as describe_metrics;
pub use offline::{OfflineError, OfflineLog, membership_since};
pub use peer_channel::{Connector, PeerChannel, ResponseFuture};
pub use peer_service::PeerService;
pub use peers::PeerStatus;
pub use quipu_types::health::Full;
pub use rejection::{DuplicateNode, IdentityConflict, Rejection};
pub use state_machine::{
    AppliedState, CheckpointCleanup, CheckpointJob, CommandCheck, InvalidCommand, Payload, Reply,
    SnapshotCursor, SnapshotReceiver, SnapshotSource, StateMachine, StateMachineError,
};
pub use status::{LeaderHint, Leadership, Member, MembersChange, Positions, RaftGroupStatus, Role};
pub use type_config::FlushHook;

#[cfg(test)]
extern crate self as quipu_consensus;
#[cfg(test)]
#[path = "../tests/cluster/ledger.rs"]
mod ledger;
