//! The client API, generated from `proto/*.proto`.
//!
//! - Each request implements [`Rpc`], from the option `op` of its method. From it, the client and
//!   the listener learn whether a call may be repeated, and its size class, quota and timeout.
//! - Results implement `Serialize`, unless they have bytes or an enum that `build.rs` omits.
//!   `quipu-client` returns many of them as they are, so their field names and order are those of
//!   the CLI's JSON.
//! - `bytes` fields are [`bytes::Bytes`]: decoding a request does not copy its records.
//! - [`DESCRIPTORS`] feeds gRPC reflection.

#![allow(
    unreachable_pub,
    unused_qualifications,
    elided_lifetimes_in_paths,
    clippy::all,
    clippy::allow_attributes_without_reason,
    clippy::wildcard_enum_match_arm,
    clippy::large_futures,
    reason = "generated code"
)]

mod announcement;
mod codec;
mod enums;
mod health;
mod methods;
mod offset_gaps;
mod queue;
mod rpc;
mod stream;

pub use codec::{BytesCodec, Encoding};
pub use rpc::Rpc;
pub use tonic_prost::ProstCodec;

/// `quipu.v1`: clients and tools.
pub mod v1 {
    tonic::include_proto!("quipu.v1");
    include!(concat!(env!("OUT_DIR"), "/rpc.rs"));
}

/// All files of `proto/`, as an encoded `FileDescriptorSet`.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// The request header in which a gateway names the IP address of its own client. Nodes record it in
/// the audit log, and decide nothing by it.
pub const CLAIMED_ADDRESS: &str = "quipu-claimed-address";
/// The response header with the milliseconds for which the node still accepts the call's token.
pub const EXPIRES_IN_HEADER: &str = "quipu-token-expires-in-ms";
