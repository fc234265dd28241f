//! Reads a bounded number of records as JSON documents, or waits for the next ones.

use std::sync::Arc;
use std::time::Duration;

use quipu_client::{Error, OffsetOutOfRange, Reader, Record};
use quipu_insight::document::Document;
use quipu_insight::extent::{Cursor, Extent};
use quipu_insight::scan::STEP_TIME;
use serde::Serialize;
use tokio::time::Instant;

use crate::limits::{BODY_BYTES_MAX, CLUSTER_WAIT};
use crate::problem::{Problem, Result};
use crate::session::Session;

/// A record as a JSON object on one line.
pub(super) struct Line {
    pub(super) partition: u32,
    pub(super) offset: u64,
    pub(super) json: String,
}

/// Starts an extent at a cursor, or fails if that would skip records.
pub(super) async fn resume(extent: &mut Extent, cursor: &Cursor) -> Result<()> {
    extent.pass_open_transactions(cursor).await?;
    let kept = extent.ranges.clone();
    extent.start_at(cursor)?;
    for (partition, range) in kept {
        if let Some(&offset) =
            cursor.offsets.get(&partition).filter(|it| !(range.start..=range.end).contains(it))
        {
            let topic = extent.topic.clone();
            let log_start = range.start;
            let high_watermark = range.end;
            let error = OffsetOutOfRange { topic, partition, offset, log_start, high_watermark };
            let mut problem = Problem::from(Error::OffsetOutOfRange(Arc::new(error)));
            problem.detail.push_str("; choose another position, such as `start` or `end`");
            return Err(problem);
        }
    }
    Ok(())
}

/// Takes up to `limit` records or [`BODY_BYTES_MAX`] from the extent, but at least one if it has one.
/// `fetched` are its first records, if the caller already has them. A failure leaves it unchanged.
pub(super) async fn take(
    session: &Session,
    extent: &mut Extent,
    limit: usize,
    mut fetched: Vec<Record>,
) -> Result<Vec<Line>> {
    let decoder = session.decoder.clone();
    let mut rest = extent.clone();

    let reading = session.run(move || {
        Box::pin(async move {
            let begun = Instant::now();
            let mut lines = Vec::new();
            let mut bytes = 0;
            while !rest.is_empty()
                && lines.len() < limit
                && (lines.is_empty() || begun.elapsed() < STEP_TIME)
            {
                let mut after = rest.clone();
                let is_read = fetched.is_empty();
                let records = if is_read {
                    after.take(limit - lines.len()).await?
                } else {
                    std::mem::take(&mut fetched)
                };

                let schemas = decoder.resolve(&records).await;
                for record in &records {
                    let json = serde_json::to_string(&Document::decoded(record, &schemas))
                        .expect("a document is JSON");
                    bytes += json.len();
                    if bytes > BODY_BYTES_MAX && !lines.is_empty() {
                        return Ok((lines, rest));
                    }
                    rest.ranges
                        .entry(record.partition)
                        .and_modify(|it| it.start = record.offset + 1);
                    lines.push(Line { partition: record.partition, offset: record.offset, json });
                }
                if is_read {
                    // This also passes the offsets that compaction has emptied.
                    rest = after;
                }
            }
            Ok((lines, rest))
        })
    });

    let (lines, rest) = reading.await?;
    *extent = rest;
    Ok(lines)
}

/// The documents that fit into a response, and at least one.
pub(super) fn fitting(documents: impl Iterator<Item = impl Serialize>) -> Vec<String> {
    let mut bytes = 0;
    let lines = documents.map(|it| serde_json::to_string(&it).expect("a document is JSON"));
    Vec::from_iter(lines.take_while(|line| {
        bytes += line.len();
        bytes <= BODY_BYTES_MAX || bytes == line.len()
    }))
}

/// A reader for the records after the extent, which holds as little as it can.
pub(super) async fn tail(session: &Session, extent: &Extent) -> Result<Reader> {
    let reader = session.client.reader(&extent.topic).partitions(extent.ranges.keys().copied());
    let reader = reader.start_offsets(extent.ends().offsets).buffer_bytes(1).fetch_bytes(64 << 10);
    Ok(reader.max_wait(Duration::from_secs(2)).give_up_after(CLUSTER_WAIT).open().await?)
}
