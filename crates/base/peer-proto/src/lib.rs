//! The protocol between nodes, `quipu.peer.v1`, generated from `peer.proto`. The only handwritten
//! code is the checksum that every message carries.
//!
//! It is separate from `quipu-proto`, so that a change of the client API does not rebuild consensus
//! and the crates above it.

#![allow(
    missing_docs,
    unreachable_pub,
    unused_qualifications,
    elided_lifetimes_in_paths,
    clippy::all,
    clippy::allow_attributes_without_reason,
    clippy::wildcard_enum_match_arm,
    clippy::large_futures,
    reason = "generated code"
)]

mod checked;

pub use checked::{Checked, CheckedDecoder, CheckedEncoder};

tonic::include_proto!("quipu.peer.v1");

/// `peer.proto`, as an encoded `FileDescriptorSet`.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));
