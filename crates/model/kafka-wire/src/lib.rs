//! The Kafka wire protocol: frames, headers, and the requests and responses that Quipu serves.
//!
//! A server checks the start of a frame with [`frame_length`] and [`check_frame`], reads the frame,
//! calls [`Request::decode`], and writes the [`Frame`] that [`Response::encode`] returns.
//!
//! - Must not know: sockets, tasks, the broker.
//! - Invariant: a length is compared with the remaining input before anything is allocated, and a
//!   decoded message uses at most [`EXPANSION_MAX`] times the memory of its frame, plus 4 KiB.
//! - Invariant: record batches are not copied into or out of a frame, unless they are small.
//! - Every advertised version is tested against an independent codec, the crate `kafka-protocol`.
//!
//! Source: <https://kafka.apache.org/protocol>; KIP-482 for flexible versions.

pub mod api;
mod batch;
mod body;
mod error;
mod error_code;
mod field;
mod frame;
mod gaps;
mod header;
mod message;
mod reader;
#[cfg(test)]
mod tests;
mod versions;
mod writer;

pub use batch::{ParsedBatch, parse_batch};
pub use body::{ApiRequest, Request, Response};
pub use error::DecodeError;
pub use error_code::KafkaError;
pub use field::Records;
pub use frame::{Frame, FrameError, check_frame, frame_length};
pub use gaps::{GapsError, MarkerHandling, has_gaps, remove_gaps, with_epoch};
pub use header::RequestHeader;
pub use reader::{DECODED_BYTES_MAX, EXPANSION_MAX};
pub use uuid::Uuid;
pub use versions::ApiKey;
