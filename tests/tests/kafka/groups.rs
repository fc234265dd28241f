//! Consumer groups on the Kafka port: rebalances, offset commits, and how these groups coexist with
//! Quipu's own clients and commands.

mod consumer;
mod delete;
pub(super) mod failover;
mod heartbeats;
mod membership;
mod native;
mod offsets;
mod static_members;
