//! Replication and membership: nodes fail, catch up, join, leave and are rebuilt.

mod availability;
mod bad_peers;
mod catch_up;
mod elasticity;
mod many_partitions;
mod membership;
mod racks;
mod rebuild;
pub(crate) mod recover;
mod zones;
