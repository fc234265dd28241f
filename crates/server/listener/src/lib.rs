//! The client-facing front ends, which translate gRPC and Kafka requests into broker operations.
//!
//! This crate validates requests at the protocol level (lengths, counts, enums). The broker checks
//! everything that depends on topics and partitions. This is the last place where record bytes are
//! validated.
//!
//! - Must not know: shards, Raft, data files. Keeps no state that outlives a connection.
//! - Tasks: the server, one task per open stream that ends with the stream, and one that publishes
//!   health.
//! - Architecture invariants: the requests of a produce stream reach the broker in arrival order;
//!   memory is reserved before a request is processed and released when its response is ready.
//! - Both front ends share TLS, logins, permissions and one memory budget. Only one Kafka request
//!   of up to 64 KiB per connection needs no reservation. A connection is not read while its
//!   request waits for memory, which slows the client down.
//! - Each protocol assigns its wire codes in its `error_map.rs`.
//! - Start reading at [`grpc`] or [`kafka`].

#![recursion_limit = "256"]

mod build_digest;
mod config;
pub mod grpc;
pub mod kafka;
mod memory;
mod metrics;
mod spans;

pub use build_digest::build_digest;
#[cfg(feature = "fuzz")]
pub use grpc::fuzz;
pub use grpc::{routes, serve};
pub use memory::RequestMemory;
pub use metrics::describe as describe_metrics;
pub use spans::Spans;
