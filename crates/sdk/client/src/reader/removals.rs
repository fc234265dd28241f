//! Finds out whether a record in memory has been removed from its partition, by fetching it again.
//!
//! An erasure, a trim, retention and compaction all look the same here. A record counts as removed
//! only if a node returns a gap in its place, or a log start above it.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_types::PartitionId;
use tokio::time::Instant;

use super::ReaderBuilder;
use super::cursor::Cursor;
use super::output::Chunk;
use crate::consumer::Handle;
use crate::metrics::{SkipReason, skipped};
use crate::position::{End, Start};
use crate::{Client, Error, Record, Result};

/// The size of one fetch, whose result also serves the following records.
const WINDOW_BYTES: usize = 256 << 10;

/// Locked during a fetch, so that concurrent checks share its result.
type SharedWindow = Arc<tokio::sync::Mutex<Option<Window>>>;

/// Checks the messages of a consumer.
#[derive(Debug)]
pub struct Removals {
    client: Client,
    windows: Mutex<BTreeMap<PartitionId, SharedWindow>>,
}

/// What one fetch has shown of a partition.
#[derive(Debug)]
struct Window {
    fetched_at: Instant,
    offsets: Range<u64>,
    /// In ascending order.
    gaps: Vec<Range<u64>>,
}

impl Removals {
    /// An age that is shorter than the usual pause before a retry, and longer than a record waits
    /// in a consumer without a backlog.
    pub const RECENT: Duration = Duration::from_millis(500);

    /// Creates a checker that has fetched nothing yet.
    pub fn new(client: &Client) -> Self {
        Self { client: client.clone(), windows: Mutex::default() }
    }

    /// Acknowledges and counts a message if its record was removed, and returns whether it was. A
    /// fetch that is younger than `age_max` is not repeated. Cancel-safe.
    pub async fn skip(&self, topic: &str, handle: &Handle, age_max: Duration) -> Result<bool> {
        if handle.age() < age_max {
            return Ok(false);
        }

        let offset = handle.offset;
        let shared = Arc::clone(self.windows.lock().entry(handle.id).or_default());
        let mut window = shared.lock().await;
        let is_known = window
            .as_ref()
            .is_some_and(|it| it.offsets.contains(&offset) && it.fetched_at.elapsed() < age_max);
        if !is_known {
            let partition = handle.id.index.get();
            *window = Box::pin(fetch(&self.client, topic, partition, offset, WINDOW_BYTES)).await?;
        }

        let is_removed = window.as_ref().is_some_and(|it| it.lacks(offset));
        if is_removed {
            skipped(self.client.service(), topic, SkipReason::Removed, 1);
            handle.ack_later();
        }
        Ok(is_removed)
    }
}

/// Whether a record has been removed by now.
pub async fn is_removed(client: &Client, record: &Record) -> Result<bool> {
    let Record { topic, partition, offset, .. } = record;
    // A response has at least one batch.
    let bytes = 1;
    let window = Box::pin(fetch(client, topic, *partition, *offset, bytes)).await?;
    Ok(window.is_some_and(|it| it.lacks(*offset)))
}

/// Returns `None` if the partition does not exist, or has not reached the offset.
async fn fetch(
    client: &Client,
    topic: &str,
    partition: u32,
    offset: u64,
    bytes: usize,
) -> Result<Option<Window>> {
    let builder = ReaderBuilder::new(Arc::clone(&client.shared), topic)
        .partitions([partition])
        .from(Start::Offset(offset))
        .until(End::Latest)
        .fetch_bytes(bytes)
        .buffer_bytes(bytes)
        .give_up_after(client.shared.settings.request_timeout);
    let first_chunk = async {
        if partition >= client.shared.topic(topic).await?.partitions() {
            client.shared.current_topic(topic).await?;
        }
        let reader = builder.open().await?;
        let output = Arc::clone(&reader.output);
        poll_fn(|context| output.poll_take(context)).await.transpose()
    };

    match Box::pin(first_chunk).await {
        Ok(chunk) => Ok(chunk.map(Window::of)),
        Err(Error::OffsetOutOfRange(range)) if range.is_below_start() => {
            let offsets = 0..range.log_start;
            let gaps = vec![offsets.clone()];
            Ok(Some(Window { fetched_at: Instant::now(), offsets, gaps }))
        }
        Err(Error::OffsetOutOfRange(_)) => Ok(None),
        Err(error) if error.is_not_found() => Ok(None),
        Err(error) => Err(error),
    }
}

impl Window {
    fn of(chunk: Chunk) -> Self {
        let fetched_at = chunk.fetched_at;
        let offsets = chunk.from..chunk.next.min(chunk.end.unwrap_or(u64::MAX));

        let mut gaps = Vec::new();
        let mut next = offsets.start;
        for item in Cursor::new(chunk) {
            let stored = match item {
                Ok(record) => record.offset..record.offset + 1,
                Err(undecodable) => next..undecodable.next,
            };
            if next < stored.start {
                gaps.push(next..stored.start);
            }
            next = stored.end;
        }
        if next < offsets.end {
            gaps.push(next..offsets.end);
        }
        Self { fetched_at, offsets, gaps }
    }

    fn lacks(&self, offset: u64) -> bool {
        let index = self.gaps.partition_point(|gap| gap.end <= offset);
        self.gaps.get(index).is_some_and(|gap| gap.contains(&offset))
    }
}
