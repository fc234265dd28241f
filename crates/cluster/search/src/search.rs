//! The request for a page, its result, and the steps before and after the scan.

use std::collections::BTreeMap;
use std::sync::Arc;

use quipu_hosting::Hosting;
use quipu_node::error::{RETRY_LATER, RouteError};
use quipu_node::{BoundsError, ColdReader, FetchError, Node};
use quipu_partition::{PartitionHandle, ReadError};
use quipu_runtime::{Deadline, run_blocking};
use quipu_types::{Offset, OperationError, PartitionId, TimestampMs};
use tokio::sync::Mutex;

use crate::index::Index;
use crate::scan::{Scan, Scanned};

/// What the events must have. Texts are compared exactly.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SearchKey {
    /// This id.
    EventId(String),
    /// This correlation id. An event without one has its own id as its correlation id.
    CorrelationId(String),
}

impl SearchKey {
    /// The id.
    #[must_use]
    pub fn text(&self) -> &str {
        let (Self::EventId(text) | Self::CorrelationId(text)) = self;
        text
    }
}

/// A request for one page. The page starts at the latest of `since`, `from` and the log start.
#[derive(Clone, Debug)]
pub struct SearchCommand {
    /// The partition.
    pub partition: PartitionId,
    /// What to find.
    pub key: SearchKey,
    /// Skips the records before the first one whose timestamp is at or after this time.
    pub since: Option<TimestampMs>,
    /// Skips the records before this offset.
    pub from: Offset,
    /// The first offset that is not searched. `None` means the high watermark.
    pub end: Option<Offset>,
}

/// The result for the offsets `start..next`. The search is complete if `next` equals `end`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SearchPage {
    /// The events, in offset order.
    pub events: Vec<FoundEvent>,
    /// The first offset of this page.
    pub start: Offset,
    /// The first offset of the next page.
    pub next: Offset,
    /// The first offset that the search does not cover.
    pub end: Offset,
    /// The number of records that were read. The index ruled out the others.
    pub records_read: u64,
    /// The stored size of the batches that were read.
    pub bytes_read: u64,
    /// The number of batches that were not searched, because they cannot be decoded.
    pub undecodable_batches: u32,
    /// The number of offsets that cannot be searched until an open transaction ends.
    pub hidden_offsets: u64,
}

/// An event's position and attributes. Each attribute has at most [`crate::ID_BYTES_MAX`] bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundEvent {
    /// The record's offset.
    pub offset: Offset,
    /// The record's timestamp.
    pub timestamp: TimestampMs,
    /// The event's id, or else `topic/partition@offset`.
    pub id: String,
    /// Its correlation id, or else its id.
    pub correlation_id: String,
    /// The id of the event that caused it.
    pub causation_id: Option<String>,
    /// The service that published it.
    pub source: Option<String>,
    /// Its type.
    pub event_type: Option<String>,
    /// The headers of dead letters and redriven events, shortened.
    pub headers: BTreeMap<String, String>,
}

/// The reason why a page could not be searched. Searches have no side effects.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, OperationError)]
#[op(no_effect)]
pub enum SearchError {
    /// The request could not be routed to the partition's leader.
    #[error(transparent)]
    Route(#[from] RouteError),
    /// The end of the partition could not be confirmed.
    #[error(transparent)]
    Bounds(#[from] BoundsError),
    /// The log could not be read.
    #[error(transparent)]
    Read(#[from] FetchError),
    /// The deadline passed while the search waited for other searches.
    #[error("the node is busy with other searches, and runs one at a time; retry later")]
    #[op(Overloaded, retry = RETRY_LATER)]
    Busy,
}

/// Scans one page. Blocks.
type ScanJob = dyn Fn(&mut Index) -> Result<Scanned, FetchError> + Send + Sync;

/// Searches the partitions that a node leads.
pub struct Search {
    node: Arc<Node>,
    /// Repairs the damage that a search finds.
    hosting: Arc<Hosting>,
    /// The node's Bloom filters. A search holds the lock for a whole page, so searches run one at a
    /// time, in order of arrival.
    index: Arc<Mutex<Index>>,
}

impl Search {
    /// Starts with an empty index.
    #[must_use]
    pub fn new(node: &Arc<Node>, hosting: &Arc<Hosting>) -> Self {
        Self { node: Arc::clone(node), hosting: Arc::clone(hosting), index: Arc::default() }
    }

    /// Searches one page. Without `end`, the search covers every append that was acknowledged before
    /// the call. The page ends at the latest with the batch that reaches `bytes_max`, which is above
    /// 0. Dropping the future does not stop a page that has begun.
    pub async fn page(
        &self,
        command: SearchCommand,
        principal: &str,
        bytes_max: usize,
        deadline: Deadline,
    ) -> Result<SearchPage, SearchError> {
        let partition = command.partition;
        // Confirm the end with a quorum. A deposed leader could otherwise report a complete search
        // that lacks the newest events.
        let confirmed_end = self.node.own_bounds(partition, deadline).await?.high_watermark();
        let known = self.node.image_with_partitions(std::iter::once(partition), deadline).await;
        let route = known.route(partition.topic, partition.index)?;
        let handle = route.find(&self.node.led_shard(route.shard)?)?;
        let stable_end = confirmed_end.min(handle.last_stable());
        let hidden_offsets = confirmed_end.get() - stable_end.get();
        let end = command.end.unwrap_or(stable_end).min(stable_end);

        let searching = async {
            let start = self.start_of(&handle, &command, end, principal, deadline).await?;
            let scan = move |index: &mut Index| {
                let topic = route.topic.name.as_str();
                let scan = Scan::new(topic, partition, &command.key, start..end, bytes_max);
                scan.run(index, |from, bytes| handle.read_committed(from, bytes))
            };
            self.scan_until_progress(Arc::new(scan), principal, deadline).await
        };
        let mut page = Box::pin(searching).await;

        if let Err(SearchError::Read(FetchError::Corrupt { asked, is_repairing, .. })) = &mut page {
            *is_repairing = self.hosting.note_damage(&known.image, partition, *asked);
        }
        Ok(SearchPage { hidden_offsets, ..page? })
    }

    /// The first offset of a page, at most `end`.
    async fn start_of(
        &self,
        handle: &PartitionHandle,
        command: &SearchCommand,
        end: Offset,
        principal: &str,
        deadline: Deadline,
    ) -> Result<Offset, FetchError> {
        let log_start = handle.progress().log_start();
        let mut start = log_start;
        if let Some(since) = command.since {
            let log = handle.clone();
            let find = move || log.offset_for_timestamp(since);
            let reader = ColdReader::random(principal).of_principal();
            let archive_deadline = deadline.halfway(&self.node.clock);
            start = match self.node.read(&reader, Some(archive_deadline), find).await {
                Ok(Some((offset, _))) => offset,
                Ok(None) => end,
                // The log was trimmed during the lookup.
                Err(ReadError::OffsetOutOfRange { .. }) => return Err(RouteError::NotReady.into()),
                Err(error) => return Err(FetchError::from_read(&error, log_start)),
            };
        }
        Ok(start.max(command.from).min(end))
    }

    /// Repeats a scan whose first batch must be loaded from the archive. Other searches run during
    /// the load.
    async fn scan_until_progress(
        &self,
        scan: Arc<ScanJob>,
        principal: &str,
        deadline: Deadline,
    ) -> Result<SearchPage, SearchError> {
        let clock = &self.node.clock;
        let mut pin = None;
        loop {
            // The job owns the lock, so a client that cancels its calls cannot run several jobs.
            let locking = Arc::clone(&self.index).lock_owned();
            let mut index =
                deadline.timeout(clock, locking).await.map_err(|_| SearchError::Busy)?;
            let scan = Arc::clone(&scan);
            let job = run_blocking(move || scan(&mut index));
            let Scanned { page, miss } = job.await.expect("the blocking search does not panic")?;

            let Some(miss) = miss else { return Ok(page) };
            if page.next > page.start {
                return Ok(page);
            }

            let load =
                pin.insert(self.node.load(miss, &ColdReader::sequential(principal).of_principal()));
            load.wait_until(deadline.halfway(clock), clock).await.map_err(FetchError::from)?;
        }
    }
}
