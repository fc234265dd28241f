//! A seeded cluster of L1 with archived topics.
//!
//! It has L1's faults, replica moves and model, and the real metadata group. Each node also runs
//! the real archiver, loader, release, retention and partition moves. Requests to the `bucket`
//! fail, stall, take effect after their caller has given up or crashed, and repeat.
//!
//! - `checker` checks these properties at each command, deletion and read:
//!   - Every named object above the log start exists, and has the batches of the log.
//!   - No name is written twice.
//!   - A read of any replica returns the batches of the log, or reports an outage.
//!   - A trim deletes only records that have expired or whose deletion was requested.
//! - `world` checks these once the faults are healed:
//!   - Every record is archived and released, and the nodes report no problem.
//!   - After a blackout and a sweep, only the named objects and a few old catalogs exist.
//!   - Every replica returns every retained record.
//!   - A started copy of the disks deletes nothing, and a claim ends the conflict.
//! - Not simulated: the erasure of keys, backups, disk pressure and retention by size.
//! - Start reading at `world.rs`, then `checker.rs`.

mod bucket;
mod checker;
mod client;
mod env;
mod operator;
mod plan;
mod plant;
mod route;
mod run;
pub(crate) mod world;

pub(crate) use env::ArchiveSimEnv;
pub use plant::Plant;
pub use run::{run_seed, run_seeds};
