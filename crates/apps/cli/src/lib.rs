//! The command line of `quipu`, and its subcommands that are clients of a cluster, one file each.
//!
//! - Data goes to stdout and human-readable messages go to stderr. `-o json` is a stable format for
//!   scripts.
//! - Exit codes: 0 done · 1 failed · 2 usage · 3 not found · 4 denied · 5 unavailable or timed out
//!   · 6 conflict · 7 incomplete ([`exit`]).
//! - Must not know: the internals of a cluster. Subcommands access it through `quipu-client`.
//!   The crate `quipu` has those that run a node or read its files, and calls the others.
//! - Start reading at [`args`].

pub mod access;
pub mod archive;
pub mod args;
pub mod audit;
pub mod backup;
pub mod bench;
pub mod catalog;
pub mod cluster;
pub mod component;
pub mod confirm;
pub mod connect;
pub mod context;
pub mod dlq;
pub mod doctor;
pub mod erase;
pub mod errors;
mod escape;
pub mod exit;
pub mod export;
pub mod flow;
pub mod group;
pub mod import;
pub mod kubernetes;
pub mod manual;
pub mod node;
pub mod outbox;
pub mod output;
pub mod partition;
pub mod policy;
pub mod publish;
pub mod queue;
pub mod quota;
mod racks;
mod readiness;
pub mod replay;
pub mod rules;
pub mod schema;
pub mod shard;
pub mod sink;
pub mod start_point;
pub mod stream;
pub mod subscribe;
pub mod top;
pub mod topic;
pub mod trace;
pub mod transaction;
mod waiting;
