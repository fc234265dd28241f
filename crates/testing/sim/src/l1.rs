//! Simulation layer L1: a seeded cluster, which checks the guarantees that several nodes provide
//! together.
//!
//! It runs several nodes with several shards each in one process and one thread, with simulated
//! time. The following parts are the real code: consensus and openraft, the sessions between nodes,
//! the journal, the shards' state machines, checkpoints, purges and snapshots. The network carries
//! the peer protocol's calls in memory (`net`), the disks come from the storage simulator, and all
//! randomness comes from the seed (`entropy`).
//!
//! - `oracle` and `witness` check these properties:
//!   - There is one leader per shard and term.
//!   - All replicas apply the same log and reach the model's state, byte for byte.
//!   - Acknowledged data is at the reported position.
//!   - Every applied command was proposed and was not rejected.
//!   - A read sees everything that was acknowledged before it.
//!   - Durable state never regresses.
//!   - Nothing panics, and a process exits only after a fault.
//!   - Once the faults are healed, the cluster serves again and all replicas agree.
//! - In half of the runs, replicas move. Each shard then has three replicas in a cluster of four or
//!   five nodes, and its `ShardRecord` in the metadata is changed to name other nodes while faults
//!   are injected. The metadata group runs, memberships change, new replicas catch up and old
//!   replicas are deleted, all as on a real node. `members` and `replicas` check each step: only
//!   one change happens at a time, no replica votes before it has caught up, no id is used twice,
//!   no member's data is deleted, and no replica starts on another replica's data.
//! - In half of the runs that move replicas, the metadata group starts with a single voter, and
//!   other nodes become voters while faults are injected.
//! - Each process has its own wall clock, and some of these clocks are off by years.
//! - A killed process keeps running for a few steps without any effect: its disk is a copy, its
//!   connections are broken, and its output is ignored.
//! - Start reading at [`run_seed`], then `world.rs`, then `host.rs`.

pub(crate) mod census;
pub(crate) mod client;
pub(crate) mod cluster_env;
pub(crate) mod durable;
pub(crate) mod entropy;
pub(crate) mod forgotten;
pub(crate) mod host;
pub(crate) mod ids;
pub(crate) mod life;
pub(crate) mod members;
pub(crate) mod mover;
pub(crate) mod nemesis;
pub(crate) mod net;
pub(crate) mod oracle;
pub(crate) mod pace;
pub(crate) mod plan;
pub(crate) mod plant;
pub(crate) mod process;
pub(crate) mod proposals;
pub(crate) mod replicas;
pub(crate) mod run;
pub(crate) mod run_context;
#[cfg(test)]
mod scripted;
pub(crate) mod snapshot;
pub(crate) mod witness;
pub(crate) mod world;

pub use census::{Census, Event};
pub use plant::Plant;
pub use run::{PASSED, Passed, run_seed, run_seeds};
