//! Deterministic simulation of Quipu: a seed selects the faults, and all guarantees must still
//! hold.
//!
//! - [`run_seed`] simulates the storage of one node (layer L0): disks that lose, tear and fail
//!   writes, and a model of the data that must survive.
//! - [`l1`] simulates a cluster: several nodes running openraft, network partitions and process
//!   crashes.
//! - [`archive`] adds archived topics and a faulty bucket to that cluster.
//! - [`l2`] adds clients: brokers on those nodes, producers, consumer groups and retention.
//!
//! The seed determines everything: sizes, commands, faults, and the times of crashes and power
//! failures. All layers run the real journal, shard state machines, partitions, segments,
//! checkpoints and snapshots. RocksDB is replaced by an in-memory table with the same contract
//! (`quipu_kv::SimTables`). A shard has four partitions, because a checkpoint of more than four
//! changed partitions would use threads.
//!
//! In L0, `world` and `replica` stand in for consensus. They append, truncate, apply, checkpoint,
//! install, purge and vote in the same order as openraft, and they wait for the journal before a
//! checkpoint and before a snapshot install. L0 uses no sockets, tasks or clocks.
//!
//! - L0 checks: `journal_model` (no acknowledged write is lost, nothing appears that was not
//!   written, votes never regress), `replica` (recovery finds a checkpoint that was really taken,
//!   and the journal continues from it) and `model` (partitions byte for byte, producers and
//!   groups, at each applied index).
//! - Invariant: the same seed always produces the same trace.
//! - Start reading at [`run_seed`], then `world.rs`, then `replica.rs`. For clusters start at
//!   [`l1`], for clients at [`l2`].

pub mod archive;
mod batch;
mod cluster;
mod commands;
mod disk;
mod journal_model;
pub mod l1;
pub mod l2;
mod model;
mod node;
mod panics;
mod peer;
mod plan;
mod plant;
mod planted;
mod replica;
mod seeds;
mod stop;
mod trace;
mod world;

pub use plant::Plant;
pub use seeds::{Failure, Layer, Passed, run_seed, run_seeds};
pub use trace::Trace;
