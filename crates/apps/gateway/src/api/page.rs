//! Reads a bounded number of records as JSON documents, or waits for the next ones.

use std::sync::Arc;
use std::time::Duration;

use quipu_client::{Error, ErrorCode, OffsetOutOfRange, Reader, Record};
use quipu_insight::decode::{Decoder, Resolved};
use quipu_insight::document::Document;
use quipu_insight::extent::{Cursor, Extent};
use quipu_insight::scan::STEP_TIME;
use serde::Serialize;
use tokio::time::{Instant, timeout_at};

use super::Call;
use crate::limits::{BODY_BYTES_MAX, CLUSTER_TIMEOUT};
use crate::problem::{Problem, Result};
use crate::session::Session;

/// Maximum size of a fetch that waits for new records at the end of a topic.
const TAIL_FETCH_BYTES: usize = 64 << 10;
/// How long a leader may hold a fetch at the end of a topic before it responds without records.
const TAIL_FETCH_WAIT: Duration = Duration::from_secs(2);

/// Gives a record its JSON form.
pub(super) type Render = for<'r> fn(&'r Record, &Resolved) -> Document<'r>;

/// A record as a JSON object on one line.
pub(super) struct Line {
    pub(super) partition: u32,
    pub(super) offset: u64,
    pub(super) json: String,
}

/// Gives a cursor the partitions of an extent of the whole topic. Those that were added since
/// start at 0, so that [`resume`] notices if their first records are deleted.
pub(super) fn add_partitions(cursor: &mut Cursor, extent: &Extent) -> Result<()> {
    let unknown = cursor.offsets.keys().find(|it| !extent.ranges.contains_key(*it));
    if let Some(partition) = unknown
        && cursor.topic == extent.id
    {
        // Without its offset in the next token, the caller would read the partition again.
        let detail = format!("this node does not know partition {partition} of the token yet");
        return Err(Problem::new(ErrorCode::ControllerUnavailable, detail));
    }

    for partition in extent.ranges.keys() {
        cursor.offsets.entry(*partition).or_insert(0);
    }
    Ok(())
}

/// Starts an extent at a cursor, or fails if that would skip records.
pub(super) async fn resume(extent: &mut Extent, cursor: &Cursor) -> Result<()> {
    extent.pass_open_transactions(cursor).await?;
    let retained_ranges = extent.ranges.clone();
    extent.start_at(cursor)?;
    for (partition, range) in retained_ranges {
        let gaps = extent.gaps(partition);
        if let Some(&offset) = cursor.offsets.get(&partition)
            && (offset > range.end || gaps.count(offset..range.start) > 0)
        {
            let topic = extent.topic.clone();
            let log_start = range.start;
            let high_watermark = range.end;
            let error =
                OffsetOutOfRange { topic, partition, offset, log_start, high_watermark, gaps };
            let mut problem = Problem::from(Error::OffsetOutOfRange(Arc::new(error)));
            problem.detail.push_str("; choose another position, such as `start` or `end`");
            return Err(problem);
        }
    }
    Ok(())
}

/// Takes up to `limit` records or [`BODY_BYTES_MAX`] from the extent, but at least one if it has one.
/// `fetched` are its first records, if the caller already has them. A failure leaves it unchanged.
pub(super) async fn read(
    call: &Call,
    extent: &mut Extent,
    limit: usize,
    fetched: Vec<Record>,
) -> Result<Vec<Line>> {
    let decoder = call.session.decoder.clone();
    let render = call.render;
    let mut rest = extent.clone();

    let reading = call.session.run(move || {
        Box::pin(async move {
            let lines = read_lines(&decoder, render, &mut rest, limit, fetched).await?;
            Ok((lines, rest))
        })
    });

    let (lines, rest) = reading.await?;
    *extent = rest;
    Ok(lines)
}

/// The job of [`read`]. It advances the extent past each record that it returns.
async fn read_lines(
    decoder: &Decoder,
    render: Render,
    extent: &mut Extent,
    limit: usize,
    mut fetched: Vec<Record>,
) -> Result<Vec<Line>> {
    let started_at = Instant::now();
    let mut lines = Vec::new();
    let mut total_bytes = 0;

    while !extent.is_empty()
        && lines.len() < limit
        && (lines.is_empty() || started_at.elapsed() < STEP_TIME)
    {
        let mut extent_after_read = extent.clone();
        let needs_read = fetched.is_empty();
        let records = if needs_read {
            extent_after_read.take(limit - lines.len()).await?
        } else {
            std::mem::take(&mut fetched)
        };
        // A page that is full before the last of these records may also pass such a batch.
        extent.undecodable.clone_from(&extent_after_read.undecodable);

        let schemas = decoder.resolve(&records).await;
        for record in &records {
            let json =
                serde_json::to_string(&render(record, &schemas)).expect("a document is JSON");
            total_bytes += json.len();
            if total_bytes > BODY_BYTES_MAX && !lines.is_empty() {
                return Ok(lines);
            }
            if let Some(range) = extent.ranges.get_mut(&record.partition) {
                range.start = record.offset + 1;
            }
            lines.push(Line { partition: record.partition, offset: record.offset, json });
        }

        if needs_read {
            // This also passes the offsets that compaction has emptied.
            *extent = extent_after_read;
        }
    }
    Ok(lines)
}

/// The documents that fit into a response, and at least one.
pub(super) fn serialize_page(documents: impl Iterator<Item = impl Serialize>) -> Vec<String> {
    let mut lines = Vec::new();
    let mut total_bytes = 0;
    for document in documents {
        let line = serde_json::to_string(&document).expect("a document is JSON");
        total_bytes += line.len();
        if total_bytes > BODY_BYTES_MAX && !lines.is_empty() {
            break;
        }
        lines.push(line);
    }
    lines
}

/// Returns whether a record followed the extent before `deadline`, and before the node began to stop.
pub(super) async fn wait_for_more(call: &Call, extent: &Extent, deadline: Instant) -> Result<bool> {
    if Instant::now() >= deadline {
        return Ok(false);
    }

    let _permit = call.session.stream_permit()?;
    let mut reader = tail(&call.session, extent).await?;
    let stopping = call.tasks.token();
    let waiting = timeout_at(deadline, stopping.run_until_cancelled(reader.next()));
    let Ok(Some(Some(record))) = waiting.await else { return Ok(false) };
    match record {
        // The next read passes an undecodable record.
        Ok(_) | Err(Error::Undecodable(_)) => Ok(true),
        Err(error) => Err(error.into()),
    }
}

/// Opens a reader for the records after the extent. Its buffer is minimal, because many requests
/// may wait concurrently.
pub(super) async fn tail(session: &Session, extent: &Extent) -> Result<Reader> {
    let builder = session
        .client
        .reader(&extent.topic)
        .partitions(extent.ranges.keys().copied())
        .start_offsets(extent.ends().offsets)
        .copies(extent.copies.clone())
        .buffer_bytes(1)
        .fetch_bytes(TAIL_FETCH_BYTES)
        .max_wait(TAIL_FETCH_WAIT)
        .give_up_after(CLUSTER_TIMEOUT);
    Ok(builder.open().await?)
}
