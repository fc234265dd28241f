#![doc = include_str!("../README.md")]
//!
//! # Design
//!
//! - It has no socket, thread, task or file, and all its timers are tokio's. With
//!   `#[tokio::test(start_paused = true)]`, timeouts, pauses, locks and delays take no time. The
//!   timestamps of records, except in stores, come from the system clock, which is not paused.
//! - It supports publishing, reading, offset lookups, all calls of groups, queues and streams,
//!   creating, describing, growing and deleting topics, and deleting records. Every other call
//!   fails with `LEVEL_UNSUPPORTED`, except those of the next item.
//! - It gives an id to every schema that is registered, and keeps announcements without their day.
//!   It does not parse a schema, check its compatibility, or validate records.
//! - It is one node without access control. It keeps every record until the record is deleted on
//!   request: the settings for retention, segments, compaction and replicas are accepted without
//!   validation and have no effect, except that they limit delays and pauses. The description of a
//!   queue has no holders and no idle time.
//! - Must not know: storage, replication. Groups and queues use the state machines of a real node.
//! - Invariant: every case in `tests/conformance.rs` passes on this broker and on a cluster.
//! - Start reading at [`MemoryBroker`], then `service.rs`, which lists the calls.

#![warn(missing_docs)]

mod broker;
mod config;
mod fetch;
mod join;
mod members;
mod offsets;
mod partition;
mod produce;
mod queues;
mod refusal;
mod registry;
mod service;
mod state;
mod streams;
mod topics;

pub use broker::MemoryBroker;

#[cfg(test)]
mod tests;
