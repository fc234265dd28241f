//! Reads a stream in two steps, so that the caller holds no memory for the response while it waits
//! for a quorum or for the index.

use std::sync::Arc;

use quipu_node::Route;
use quipu_partition::PartitionHandle;
use quipu_runtime::Deadline;
use quipu_types::Offset;
use quipu_types::record::{IndexedRecords, Record, RecordHeader};
use quipu_types::stream::{Entry, Page, StreamError};

use crate::error::StreamsError;
use crate::index::{Index, read_batches};
use crate::streams::Streams;

/// The events that a read returns, before they are loaded.
#[derive(Debug)]
pub struct Located {
    handle: PartitionHandle,
    stream: String,
    head: u64,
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
        self.confirm(route.shard, deadline).await?;
        let stream = stream.to_owned();
        let find = move |index: &Index, handle| {
            let head = index.head(&stream)?;
            let revisions = head.to_read(&stream, from, max)?;
            let events = revisions.map(|at| index.offset(&stream, at).map(|offset| (at, offset)));
            let events = events.collect::<Result<_, _>>()?;
            Ok(Located { handle, stream: stream.clone(), head: head.revision, events })
        };
        self.look_up(route, deadline, find).await
    }

    /// Loads the events that fit into `bytes_max`, and at least one. Also returns their size.
    pub async fn load(
        self: &Arc<Self>,
        located: Located,
        bytes_max: usize,
        deadline: Deadline,
    ) -> Result<(Page, usize), StreamsError> {
        self.blocking(located.handle.id(), deadline, move |own| own.read_log(&located, bytes_max))
            .await
    }

    fn read_log(&self, located: &Located, bytes_max: usize) -> Result<(Page, usize), StreamsError> {
        let mut events = Vec::new();
        let mut bytes = 0;
        let mut batch = None::<IndexedRecords>;
        for &(revision, offset) in &located.events {
            if batch.as_ref().is_none_or(|it| !it.offsets().contains(&offset)) {
                let stored = read_batches(&located.handle, offset, 0)?.next();
                batch = stored.map(|(header, section)| IndexedRecords::new(header, section));
            }
            // An erasure changes the log before the index.
            if batch.as_ref().is_some_and(|it| it.is_gap(offset)) {
                return Err(StreamError::Deleted { stream: located.stream.clone() }.into());
            }

            let wanted = Some((located.stream.as_bytes(), revision));
            let is_wanted =
                |it: &Record| Entry::of(it).map(|it| (it.stream, it.head.revision)) == wanted;
            let Some(record) = batch.as_ref().and_then(|it| it.get(offset)).filter(is_wanted)
            else {
                // The database notes the failure, and is then rebuilt.
                let damage = StreamsError::damaged_index("a row does not match the log");
                return self.database.with(located.handle.id(), |_| Err(damage));
            };

            let with_record = bytes + size_bytes(&record);
            if with_record > bytes_max && !events.is_empty() {
                break;
            }
            bytes = with_record;
            events.push((offset, record));
        }

        Ok((Page { events, head: located.head, now: self.node.cluster_time() }, bytes))
    }
}

/// The memory of a decoded record, which exceeds its size in a response.
fn size_bytes(record: &Record) -> usize {
    let headers = record.headers.iter();
    let names: usize = headers.clone().map(|it| size_of::<RecordHeader>() + it.key().len()).sum();
    let values = headers.filter_map(RecordHeader::value).chain(&record.key).chain(&record.value);
    size_of::<Record>() + names + values.map(|it| it.len()).sum::<usize>()
}
