//! Three nodes on loopback, with real connections and real journals.

#![expect(clippy::unwrap_used, reason = "test helpers may panic")]

mod calls;
mod cluster;
mod doubt;
mod failover;
mod gate;
mod hostile;
mod identity;
mod ledger;
mod node;
mod poison;
mod replication;
mod restart;
