//! `Log.Fetch` and `Log.ListOffsets`.

use std::sync::Arc;
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use quipu_proto::v1;
use quipu_proto::v1::offset_query::At;
use quipu_types::{ErrorCode, TimestampMs, limits};
use tokio::time::{Instant, timeout_at};
use tonic::{Status, Streaming};

use crate::refusal::{Refusal, Result};
use crate::state::{Shared, State};
use crate::topics::{Topics, parse_partition};

/// Maximum number of long polls per stream. It is above what the client sends.
const WAITING_MAX: usize = 256;
/// The size of a response if the request sets none.
const RESPONSE_BYTES_DEFAULT: usize = 1 << 20;

pub(crate) fn serve(
    shared: Arc<Shared>,
    requests: Streaming<v1::FetchRequest>,
) -> BoxStream<'static, std::result::Result<v1::FetchResponse, Status>> {
    let polls = requests.map_ok(move |request| {
        let shared = Arc::clone(&shared);
        async move { Ok(long_poll(&shared, request).await) }
    });
    polls.try_buffer_unordered(WAITING_MAX).boxed()
}

async fn long_poll(shared: &Shared, request: v1::FetchRequest) -> v1::FetchResponse {
    let wait_ms = request.max_wait_ms.min(limits::FETCH_WAIT_MS_MAX);
    let deadline = Instant::now() + Duration::from_millis(wait_ms.into());
    let mut changes = shared.changes();
    loop {
        let partitions = shared.read(|state| read_all(&state.topics, &request));
        let bytes: usize = partitions.iter().map(|it| it.records.len()).sum();
        let is_ready = bytes >= request.min_bytes.max(1) as usize
            || partitions.iter().any(|it| it.error.is_some());
        let response =
            v1::FetchResponse { request_id: request.request_id, partitions, error: None };
        if is_ready {
            return response;
        }

        let has_timed_out = timeout_at(deadline, changes.changed()).await.is_err();
        if has_timed_out {
            return response;
        }
    }
}

fn read_all(topics: &Topics, request: &v1::FetchRequest) -> Vec<v1::FetchedPartition> {
    let bytes_max = match request.max_bytes as usize {
        0 => RESPONSE_BYTES_DEFAULT,
        max_bytes => max_bytes.min(limits::FETCH_RESPONSE_BYTES_MAX),
    };

    let mut bytes = 0;
    let mut partitions = Vec::new();
    for position in &request.positions {
        let fetched = read(topics, position, bytes, bytes_max).unwrap_or_else(|refusal| {
            v1::FetchedPartition { error: Some(refusal.into()), ..Default::default() }
        });
        bytes += fetched.records.len();
        let topic_id = position.topic_id.clone();
        let partition = position.partition;
        partitions.push(v1::FetchedPartition { topic_id, partition, ..fetched });
    }
    partitions
}

/// Reads one partition into a response that already has `used_bytes` of its `bytes_max` bytes.
fn read(
    topics: &Topics,
    position: &v1::FetchPosition,
    used_bytes: usize,
    bytes_max: usize,
) -> Result<v1::FetchedPartition> {
    let partition = topics.partition(parse_partition(&position.topic_id, position.partition)?)?;
    let partition_bytes_max =
        if position.max_bytes == 0 { bytes_max } else { position.max_bytes as usize };

    let mut records = Vec::new();
    for batch in partition.read(position.offset)? {
        // A first batch is returned even if it is too large, or the reader could never pass it.
        let bytes_with_batch = records.len() + batch.bytes().len();
        let fits_partition = records.is_empty() || bytes_with_batch <= partition_bytes_max;
        let fits_response =
            used_bytes + records.len() == 0 || used_bytes + bytes_with_batch <= bytes_max;
        if !(fits_partition && fits_response) {
            break;
        }
        records.extend_from_slice(batch.bytes());
    }

    Ok(v1::FetchedPartition {
        log_start: partition.log_start(),
        high_watermark: partition.high_watermark(),
        records: records.into(),
        ..Default::default()
    })
}

pub(crate) fn list_offsets(
    state: &State,
    request: v1::ListOffsetsRequest,
) -> v1::ListOffsetsResponse {
    let answers = request.queries.into_iter().map(|query| {
        let result = look_up(&state.topics, &query).unwrap_or_else(|refusal| v1::OffsetAnswer {
            error: Some(refusal.into()),
            ..Default::default()
        });
        v1::OffsetAnswer { topic_id: query.topic_id, partition: query.partition, ..result }
    });
    v1::ListOffsetsResponse { answers: answers.collect() }
}

/// Returns the offset and, for a lookup by time, the record's timestamp.
fn look_up(topics: &Topics, query: &v1::OffsetQuery) -> Result<v1::OffsetAnswer> {
    let partition = topics.partition(parse_partition(&query.topic_id, query.partition)?)?;
    let Some(at) = &query.at else {
        return Err(Refusal::new(ErrorCode::Malformed, "the query names no offset and no time"));
    };

    let mut result = v1::OffsetAnswer::default();
    match at {
        At::Earliest(_) => result.offset = Some(partition.log_start()),
        At::Latest(_) | At::HighWatermark(_) => result.offset = Some(partition.high_watermark()),
        At::TimestampMs(ms) => {
            if let Some((offset, timestamp)) =
                partition.find(partition.log_start(), TimestampMs::new(*ms))
            {
                result.offset = Some(offset);
                result.timestamp_ms = Some(timestamp.get());
            }
        }
    }
    Ok(result)
}
