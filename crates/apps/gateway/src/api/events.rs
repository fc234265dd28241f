//! Streams a topic as server-sent events.
//!
//! The `id` after each write is the cursor of the next record, so a client can continue at any node.
//! Browsers stop after an error status, so a stream waits while the cluster is unavailable.

use std::fmt::Write as _;
use std::time::Duration;

use axum::body::Body;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::FutureExt;
use quipu_client::{Error, Start};
use quipu_insight::extent::{Cursor, Extent, size};
use quipu_runtime::OnExit;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout, timeout_at};

use super::{Call, page};
use crate::limits::{KEEP_ALIVE, RECORDS_MAX, WRITE_BYTES_MAX};
use crate::problem::{Problem, Result};

const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// An empty comment, which keeps proxies from closing an idle stream.
const KEEP_ALIVE_COMMENT: &str = ":\n\n";

struct Stream {
    call: Call,
    partitions: Vec<u32>,
    from: Start,
    /// The next records to send. `None` until `from` is resolved.
    cursor: Option<Cursor>,
    has_sent_start: bool,
    writes: mpsc::Sender<Bytes>,
}

pub(super) async fn stream(call: Call) -> Result<Response> {
    let query = &call.exchange.query;
    let last_event_id: Option<Cursor> = match call.exchange.header("last-event-id") {
        None | Some("") => None,
        Some(id) => Some(id.parse().map_err(|why| Problem::invalid("Last-Event-ID", why))?),
    };
    let cursor = last_event_id.or(query.one("after")?);
    let partitions = query.all("partition")?;
    let from = query.one("from")?.unwrap_or(Start::Latest);

    let permit = call.session.stream_permit()?;
    let tasks = call.tasks.clone();
    let (writes, receiver) = mpsc::channel(1);
    let mut stream =
        Stream { call, partitions, from, cursor, has_sent_start: false, writes: writes.clone() };
    if let Err(problem) = stream.refresh_extent().await
        && !problem.is_transient()
    {
        return Err(problem);
    }

    // Run the stream in its own task. As part of the response body, it would not be polled while
    // the client does not read.
    tasks.spawn("events", OnExit::Log, async move {
        tokio::select! {
            () = Box::pin(stream.run()) => {}
            () = writes.closed() => {}
        }
        drop(permit);
    });

    let body = futures::stream::unfold(receiver, |mut receiver| async move {
        let chunk = match timeout(KEEP_ALIVE, receiver.recv()).await {
            Ok(chunk) => chunk?,
            Err(_) => Bytes::from(KEEP_ALIVE_COMMENT),
        };
        Some((Ok::<_, !>(chunk), receiver))
    });

    // Without the second header, nginx holds events back until its buffer is full.
    let headers =
        [("content-type", "text/event-stream; charset=utf-8"), ("x-accel-buffering", "no")];
    Ok((headers, Body::from_stream(body)).into_response())
}

impl Stream {
    /// Returns what the topic holds, and resolves `from` at the first call.
    async fn refresh_extent(&mut self) -> Result<Extent> {
        let extent =
            Extent::of(&self.call.session.client, &self.call.name, &self.partitions).await?;
        self.call.require(&format!("subscribe:{}", self.call.name)).await?;
        if self.cursor.is_none() {
            let start = extent.find(self.from).await?;
            // This only checks that the topic has these offsets.
            page::resume(&mut extent.clone(), &start).await?;
            self.cursor = Some(start);
        }
        Ok(extent)
    }

    async fn run(&mut self) {
        let mut was_gone = false;
        loop {
            let Err(problem) = self.follow().await else {
                was_gone = false;
                continue;
            };

            // A first 410 Gone is retried, because the next call of `follow` finds out whether the
            // topic was trimmed, created again or deleted. A second one in a row ends the stream.
            let is_gone = problem.status == StatusCode::GONE;
            if !problem.is_transient() && (!is_gone || was_gone) {
                let event = format!("event: problem\ndata: {}\n\n", problem.document());
                // Sending fails only if the client has left, which also ends the task.
                let _ = self.writes.send(event.into()).await;
                return;
            }

            was_gone = is_gone;
            let comment = format!(": waiting: {}\n\n", problem.code.name());
            let _ = self.writes.send(comment.into()).await;
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Catches up, and then sends records as they arrive. Returns after [`KEEP_ALIVE`], so that the
    /// next round finds added partitions.
    async fn follow(&mut self) -> Result<()> {
        let mut extent = self.refresh_extent().await?;
        let cursor = self.cursor.as_mut().expect("`refresh_extent` sets it");
        if self.partitions.is_empty() {
            page::add_partitions(cursor, &extent)?;
        }
        // Do this lookup before `resume`, whose errors reset the client's position. A failed lookup
        // must not cause a reset.
        extent.pass_open_transactions(cursor).await?;
        if let Err(problem) = page::resume(&mut extent, cursor).await {
            self.write(format!("event: reset\ndata: {}\n", problem.document()), extent.starts())
                .await?;
        }

        if !self.has_sent_start {
            self.has_sent_start = true;
            // Some libraries ignore the id of an event without data, so this one has empty data.
            let text = format!("retry: {}\nevent: start\ndata\n", RETRY_PAUSE.as_millis());
            self.write(text, extent.starts()).await?;
        }
        while !extent.is_empty() {
            self.send(&mut extent, Vec::new()).await?;
        }

        let mut reader = page::tail(&self.call.session, &extent).await?;
        let deadline = Instant::now() + KEEP_ALIVE;
        while let Ok(mut next) = timeout_at(deadline, reader.next()).await {
            let mut records = Vec::new();
            let mut bytes = 0;
            while let Some(record) = next {
                let record = match record {
                    Err(Error::Undecodable(_)) => return Ok(()),
                    record => record?,
                };

                bytes += size(&record);
                if bytes > WRITE_BYTES_MAX {
                    // Too much has arrived to buffer here. The next round reads it in a job, and
                    // the limit on jobs bounds the memory of all streams.
                    return Ok(());
                }
                if let Some(range) = extent.ranges.get_mut(&record.partition) {
                    range.end = record.offset + 1;
                }
                records.push(record);
                next = reader.next().now_or_never().flatten();
            }

            self.send(&mut extent, records).await?;
            if !extent.is_empty() || Instant::now() >= deadline {
                break;
            }
        }
        Ok(())
    }

    /// Sends the next page of the extent.
    async fn send(
        &mut self,
        extent: &mut Extent,
        fetched: Vec<quipu_client::Record>,
    ) -> Result<()> {
        let mut cursor = extent.starts();
        let lines = page::read(&self.call, extent, RECORDS_MAX, fetched).await?;

        // The report is first, so that no id passes a batch before the client knows of it.
        let mut text = match extent.skipped().as_slice() {
            [] => String::new(),
            reasons => format!("event: skipped\ndata: {}\n", serde_json::json!(reasons)),
        };
        extent.undecodable.clear();

        let mut write_start = 0;
        for line in lines {
            if !text.is_empty() {
                if text.len() - write_start + line.json.len() > WRITE_BYTES_MAX {
                    writeln!(text, "id: {cursor}").expect("writing to a String cannot fail");
                    write_start = text.len();
                }
                text.push('\n');
            }
            writeln!(text, "data: {}", line.json).expect("writing to a String cannot fail");
            cursor.offsets.insert(line.partition, line.offset + 1);
        }

        self.write(text, extent.starts()).await
    }

    /// Ends the last event of `text` with an id, and waits until the client has taken it.
    async fn write(&mut self, mut text: String, cursor: Cursor) -> Result<()> {
        write!(text, "id: {cursor}\n\n").expect("writing to a String cannot fail");
        let chunk = self.call.exchange.memory().hold(text.into()).await?;
        // If the client has left, the task is about to end.
        let _ = self.writes.send(chunk).await;
        // The channel has one slot, which is free again once the body has read the chunk.
        let _ = self.writes.reserve().await;
        self.cursor = Some(cursor);
        Ok(())
    }
}
