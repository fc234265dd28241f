//! Exposes to fuzz targets the request validation that runs before the broker is called.

use bytes::Bytes;
use prost::Message;
use quipu_proto::v1;
use quipu_types::limits;

use super::{fetch, groups, join, list_offsets, metadata, produce, validate};

/// A request type that has its own validation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Request {
    /// Appends batches.
    Produce,
    /// Reads batches.
    Fetch,
    /// Looks up offsets.
    ListOffsets,
    /// Requests routing metadata.
    Metadata,
    /// A member's first request.
    Join,
    /// A member's later requests.
    Heartbeat,
    /// Stores positions.
    CommitOffsets,
    /// Reads positions.
    FetchOffsets,
}

/// Decodes a request and validates it as its handler does. Returns the number of items in it.
///
/// # Errors
/// The error message that the client would receive.
pub fn check(request: Request, bytes: Bytes) -> Result<usize, String> {
    match request {
        Request::Produce => {
            let request = decode::<v1::ProduceRequest>(bytes)?;
            validate::acks(request.acks).map_err(error_text)?;
            // Only a panic matters here, not the value.
            let _ = produce::timeout(request.timeout_ms);
            produce::check(request.batches).map(|(slots, _)| slots.len()).map_err(error_text)
        }
        Request::Fetch => {
            let request = decode::<v1::FetchRequest>(bytes)?;
            // Only a panic matters here, not the value.
            let _ = fetch::response_bytes_max(request.max_bytes);
            fetch::positions(&request.positions).map(|items| items.len()).map_err(error_text)
        }
        Request::ListOffsets => {
            let request = decode::<v1::ListOffsetsRequest>(bytes)?;
            list_offsets::parse_queries(&request.queries)
                .map(|items| items.len())
                .map_err(error_text)
        }
        Request::Metadata => {
            let filter = metadata::parse_filter(decode(bytes)?).map_err(error_text)?;
            Ok(filter.names.len().max(filter.ids.len()))
        }
        Request::Join => {
            let command = join::parse_command(decode(bytes)?, String::new()).map_err(error_text)?;
            Ok(command.held.values().map(Vec::len).sum())
        }
        Request::Heartbeat => {
            let heartbeat = join::parse_heartbeat(decode(bytes)?).map_err(error_text)?;
            Ok(heartbeat.held.iter().flat_map(|held| held.values()).map(Vec::len).sum())
        }
        Request::CommitOffsets => {
            let request = decode::<v1::CommitOffsetsRequest>(bytes)?;
            groups::parse_positions(&request.offsets).map(|items| items.len()).map_err(error_text)
        }
        Request::FetchOffsets => {
            let request = decode::<v1::FetchOffsetsRequest>(bytes)?;
            let limit = limits::REQUEST_PARTITIONS_MAX;
            let partitions = groups::parse_partitions(&request.partitions, "partitions", limit)
                .map_err(error_text)?;
            Ok(partitions.len())
        }
    }
}

fn decode<T: Message + Default>(bytes: Bytes) -> Result<T, String> {
    T::decode(bytes).map_err(error_text)
}

#[expect(clippy::needless_pass_by_value, reason = "it is passed to map_err")]
fn error_text(error: impl ToString) -> String {
    error.to_string()
}
