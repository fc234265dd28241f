//! Reads a stream in steps, so that the caller holds no memory for the response while it waits
//! for a quorum, the index or the archive.

use std::sync::Arc;

use quipu_indexes::{IndexError, StreamRows, read_batches};
use quipu_node::Route;
use quipu_partition::PartitionHandle;
use quipu_runtime::Deadline;
use quipu_types::Offset;
use quipu_types::record::{IndexedRecords, Record, RecordHeader};
use quipu_types::stream::{Entry, Page, StreamError};

use crate::cold::{ONE_BATCH, leading_cold};
use crate::error::StreamsError;
use crate::streams::Streams;

/// The events that a read returns, before they are loaded.
#[derive(Debug)]
pub struct Located {
    handle: PartitionHandle,
    stream: String,
    head: u64,
    /// The revision and the offset of each event.
    events: Vec<(u64, Offset)>,
}

impl Located {
    /// The last revision, or 0 if the stream does not exist.
    #[must_use]
    pub const fn head(&self) -> u64 {
        self.head
    }

    #[must_use]
    pub fn event_count(&self) -> usize {
        self.events.len()
    }

    fn offsets_to_preload(&self) -> Vec<Offset> {
        let offsets = self.events.iter().map(|(_, offset)| *offset);
        leading_cold(offsets, self.handle.released_end())
    }
}

impl Streams {
    /// Finds up to `max` events from the revision `from`, or else the last one. It sees every
    /// append that was acknowledged before the call.
    pub async fn locate(
        self: &Arc<Self>,
        route: &Route,
        stream: &str,
        from: Option<u64>,
        max: u32,
        deadline: Deadline,
    ) -> Result<Located, StreamsError> {
        self.confirm_leader(route.shard, deadline).await?;
        let stream = stream.to_owned();
        let find = move |index: &StreamRows<'_>, handle| {
            let head = index.head(&stream)?;
            let mut events = Vec::new();
            for revision in head.to_read(&stream, from, max)? {
                let Some(offset) = index.offset(&stream, revision)? else {
                    let first = index.first_retained(&stream, revision)?;
                    let truncated = StreamError::Truncated { stream: stream.clone(), first };
                    return Err(StreamsError::Rejected(truncated));
                };
                events.push((revision, offset));
            }
            Ok(Located { handle, stream: stream.clone(), head: head.revision, events })
        };
        self.look_up(route, deadline, find).await
    }

    /// Waits for the archive, if the first event is only there.
    pub async fn preload_events(
        &self,
        located: &Located,
        principal: &str,
        deadline: Deadline,
    ) -> Result<(), StreamsError> {
        self.preload(&located.handle, located.offsets_to_preload(), principal, deadline).await
    }

    /// Loads events up to `bytes_max` or a cold one, and at least one. Also returns their size.
    pub async fn load(
        self: &Arc<Self>,
        located: Located,
        bytes_max: usize,
        principal: &str,
        deadline: Deadline,
    ) -> Result<(Page, usize), StreamsError> {
        // Without events, the log is not read, so no job is needed.
        if located.events.is_empty() {
            return self.read_log(&located, bytes_max);
        }
        self.run_read(located.handle.id(), principal, deadline, move |streams| {
            streams.read_log(&located, bytes_max)
        })
        .await
    }

    fn read_log(&self, located: &Located, bytes_max: usize) -> Result<(Page, usize), StreamsError> {
        let mut events = Vec::new();
        let mut bytes = 0;
        let mut batch = None::<IndexedRecords>;
        for &(revision, offset) in &located.events {
            if batch.as_ref().is_none_or(|records| !records.offsets().contains(&offset)) {
                let stored = match read_batches(&located.handle, offset, ONE_BATCH) {
                    Err(IndexError::Cold { .. }) if !events.is_empty() => break,
                    result => result?.next(),
                };
                batch = stored.map(|(header, section)| IndexedRecords::new(header, section));
            }
            // The event was erased. Its row still exists, because an erasure changes the log before
            // the index.
            if batch.as_ref().is_some_and(|records| records.is_gap(offset)) {
                return Err(StreamError::Deleted { stream: located.stream.clone() }.into());
            }

            let stored = batch.as_ref().and_then(|records| records.get(offset));
            let Some(record) = stored.filter(|record| is_event(record, &located.stream, revision))
            else {
                return Err(self.indexes.report_damage("a row does not match the log").into());
            };

            let bytes_with_record = bytes + size_bytes(&record);
            if bytes_with_record > bytes_max && !events.is_empty() {
                break;
            }
            bytes = bytes_with_record;
            events.push((offset, record));
        }

        Ok((Page { events, head: located.head, now: self.node.cluster_time() }, bytes))
    }
}

/// Whether a record is the event with this revision in this stream.
fn is_event(record: &Record, stream: &str, revision: u64) -> bool {
    Entry::of(record)
        .is_some_and(|entry| entry.stream == stream.as_bytes() && entry.head.revision == revision)
}

/// The memory of a decoded record, which exceeds its size in a response.
pub(crate) fn size_bytes(record: &Record) -> usize {
    let key_bytes = record.key.as_ref().map_or(0, |key| key.len());
    let value_bytes = record.value.as_ref().map_or(0, |value| value.len());
    let mut bytes = size_of::<Record>() + key_bytes + value_bytes;
    for header in &record.headers {
        bytes += size_of::<RecordHeader>() + header.key().len();
        bytes += header.value().map_or(0, |value| value.len());
    }
    bytes
}
