//! Turns the reports of the nodes into findings with advice. Start reading at [`cluster`].

pub mod backups;
pub mod builds;
pub mod cluster;
pub mod finding;
pub mod flows;
pub mod groups;
pub mod kafka;
pub mod nodes;
pub mod outage;
pub mod queues;
mod racks;
#[cfg(any(test, feature = "samples"))]
pub mod samples;
mod shards;
pub mod transactions;
pub mod views;
