//! The reader, which prefetches and validates batches and returns their records one at a time.
//!
//! Each reader has one task, the [`fetcher`], which owns the positions and streams. Fetched data
//! waits in the [`output`] until the reader takes it. Leader changes and broken connections are
//! handled internally.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::{Stream, StreamExt};
use metrics::Counter;
use quipu_types::limits::FETCH_RESPONSE_BYTES_MAX;
use quipu_types::{NodeId, PartitionId, PartitionIndex, ProducerId};

use crate::cluster_view::Topic;
use crate::copies::Copies;
use crate::position::{End, Start};
use crate::record::Record;
use crate::shared::Shared;
use crate::tasks::{Task, spawn_owned};
use crate::{Error, Result, clock, metrics as names};

mod alias;
pub(crate) mod bounds;
pub(crate) mod cursor;
pub(crate) mod fetcher;
pub(crate) mod output;
pub(crate) mod plan;

use bounds::{Bounds, RequestedRange, Search};
use cursor::{Cursor, Turns, Undecodable};
use fetcher::Fetcher;
use output::Output;
use plan::{Plan, PlannedPartition};

/// Records of a topic, in order within each partition. Partitions with a backlog take turns.
///
/// The reader is a [`Stream`] that yields `None` once every partition has reached its end. An error
/// is the last item, and [`Self::positions`] returns the offsets at which to resume. Dropping the
/// reader stops reading.
///
/// Events that cannot be decoded are the only error that does not end the stream. They yield one
/// [`Error::Undecodable`] item, and the next item is the first event after them.
///
/// ```no_run
/// # async fn example(client: quipu_client::Client) -> quipu_client::Result<()> {
/// use std::time::Duration;
///
/// use quipu_client::Start;
///
/// let mut reader = client.reader("fees").from(Start::Ago(Duration::from_secs(3600))).open().await?;
/// while let Some(record) = reader.next().await {
///     let record = record?;
///     println!("{}/{}@{}", record.topic, record.partition, record.offset);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Reader {
    output: Arc<Output>,
    cursor: Option<Cursor>,
    copies: Copies,
    turns: Turns,
    plan: Arc<Plan>,
    /// Next offsets of the partitions from which records have been returned.
    positions: BTreeMap<u32, u64>,
    consumed: Counter,
    service: String,
    has_ended: bool,
    _fetcher: Task,
}

/// What to do when records were deleted before they were read, or when the position is beyond the
/// end of the partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OutOfRange {
    /// The reader ends with [`Error::OffsetOutOfRange`].
    #[default]
    Fail,
    /// The reader continues at the first retained record and logs a warning.
    Earliest,
    /// The reader continues at the next record to be written and logs a warning.
    Latest,
}

/// Settings of a [`Reader`].
#[derive(Clone, Debug)]
#[must_use = "call open()"]
pub struct ReaderBuilder {
    client: Arc<Shared>,
    topic: String,
    start: Start,
    end: End,
    partitions: Vec<u32>,
    start_offsets: BTreeMap<u32, u64>,
    copies: Copies,
    config: Config,
}

/// The settings of a reader. See [`ReaderBuilder`] for the meaning of each field.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Config {
    pub(crate) buffer_bytes: usize,
    pub(crate) fetch_bytes: usize,
    pub(crate) max_wait: Duration,
    pub(crate) below_start: OutOfRange,
    pub(crate) above_end: OutOfRange,
    pub(crate) give_up_after: Duration,
    pub(crate) node: Option<NodeId>,
}

impl ReaderBuilder {
    pub(crate) fn new(client: Arc<Shared>, topic: &str) -> Self {
        Self {
            client,
            topic: topic.to_owned(),
            start: Start::Earliest,
            end: End::Never,
            partitions: Vec::new(),
            start_offsets: BTreeMap::new(),
            copies: Copies::None,
            config: Config {
                buffer_bytes: 32 << 20,
                fetch_bytes: 4 << 20,
                max_wait: Duration::from_millis(500),
                below_start: OutOfRange::Fail,
                above_end: OutOfRange::Fail,
                give_up_after: Duration::from_secs(120),
                node: None,
            },
        }
    }

    /// Where to start reading. Defaults to the earliest record.
    pub fn from(self, start: Start) -> Self {
        Self { start, ..self }
    }

    /// Where to stop reading. By default a reader never stops, and a replay stops at the latest
    /// record.
    pub fn until(self, end: End) -> Self {
        Self { end, ..self }
    }

    /// Reads only these partitions. The default is all partitions, including, for a reader without
    /// an end, those added to the topic later.
    pub fn partitions(self, partitions: impl IntoIterator<Item = u32>) -> Self {
        Self { partitions: partitions.into_iter().collect(), ..self }
    }

    /// Start offsets of individual partitions, as returned by [`Reader::positions`]. They override
    /// [`Self::from`].
    pub fn start_offsets(self, offsets: impl IntoIterator<Item = (u32, u64)>) -> Self {
        Self { start_offsets: offsets.into_iter().collect(), ..self }
    }

    /// Which redriven copies to return if the topic is a store. The default is none.
    pub fn copies(self, copies: Copies) -> Self {
        Self { copies, ..self }
    }

    /// Fetching pauses while this many fetched bytes are unread. Defaults to 32 MiB.
    pub fn buffer_bytes(self, bytes: usize) -> Self {
        Self { config: Config { buffer_bytes: bytes, ..self.config }, ..self }
    }

    /// Maximum size of one fetch response, unless a single batch is larger. Defaults to 4 MiB.
    /// Responses grow beyond 1 MiB only on a fast link, and to an eighth of the buffer at most.
    pub fn fetch_bytes(self, bytes: usize) -> Self {
        Self { config: Config { fetch_bytes: bytes, ..self.config }, ..self }
    }

    /// How long a server waits for records before it sends an empty response. New records are
    /// returned immediately. Defaults to 500 ms.
    pub fn max_wait(self, wait: Duration) -> Self {
        Self { config: Config { max_wait: wait, ..self.config }, ..self }
    }

    /// What to do when a position is outside the retained range. The default is to fail.
    pub fn on_out_of_range(self, policy: OutOfRange) -> Self {
        let config = Config { below_start: policy, above_end: policy, ..self.config };
        Self { config, ..self }
    }

    /// The reader ends with an error when a partition has been unreadable for this long. Defaults
    /// to 2 minutes.
    pub fn give_up_after(self, timeout: Duration) -> Self {
        Self { config: Config { give_up_after: timeout, ..self.config }, ..self }
    }

    /// Reads from one node instead of the leaders, and fails if that node does not serve a
    /// partition. Use this to compare replicas.
    pub fn at_node(self, node: NodeId) -> Self {
        Self { config: Config { node: Some(node), ..self.config }, ..self }
    }

    /// Resolves the start and end offsets and starts fetching.
    ///
    /// A partition whose leader does not respond does not delay the others. It is read as soon as
    /// it becomes available, and its start and end are resolved at that time. The reader does not
    /// end before then.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC` or `UNKNOWN_PARTITION`; [`Error::Timeout`] if all partitions stay without a
    /// leader for too long; [`Error::Invalid`] if a setting is out of range; `INVALID_ALIAS` for an
    /// alias, which [`Self::open_all`] reads.
    pub async fn open(self) -> Result<Reader> {
        self.config.validate()?;
        let topic = self.client.topic(&self.topic).await?;

        let mut search = Search::new(&self.client, &topic, self.requested_ranges(&topic)?);
        let mut bounds = BTreeMap::new();
        for (index, result) in search.resolve_available().await? {
            bounds.insert(index, Some(result?));
        }

        let unresolved = search.into_unresolved();
        bounds.extend(unresolved.keys().map(|index| (*index, None)));
        let is_growing = self.partitions.is_empty() && self.end == End::Never;
        let remaining_search = Search::new(&self.client, &topic, unresolved);
        Ok(Reader::start(
            &self.client,
            &topic,
            bounds,
            is_growing,
            remaining_search,
            self.config,
            self.copies,
        ))
    }

    /// Returns the offset at which each partition would start, without reading any records.
    ///
    /// # Errors
    /// The same as [`Self::open`], and [`Error::Timeout`] if any partition stays without a leader
    /// for too long.
    pub async fn find_starts(self) -> Result<BTreeMap<u32, u64>> {
        let topic = self.client.topic(&self.topic).await?;
        let bounds_by_partition =
            bounds::find(&self.client, &topic, self.requested_ranges(&topic)?).await?;
        Ok(bounds_by_partition.into_iter().map(|(index, bounds)| (index, bounds.start)).collect())
    }

    fn requested_ranges(&self, topic: &Topic) -> Result<BTreeMap<u32, RequestedRange>> {
        let now = clock::wall();
        let mut ranges = BTreeMap::new();
        for index in topic.select_partitions(&self.partitions)? {
            let start = self.start_offsets.get(&index).copied().map_or(self.start, Start::Offset);
            ranges.insert(index, RequestedRange { start, end: self.end, now });
        }
        Ok(ranges)
    }
}

impl Config {
    pub(crate) fn validate(&self) -> Result<()> {
        let Self { fetch_bytes, buffer_bytes, .. } = *self;
        if !(1..=FETCH_RESPONSE_BYTES_MAX).contains(&fetch_bytes) {
            return Err(Error::invalid(format!(
                "fetch_bytes is {fetch_bytes}; it must be 1 to {FETCH_RESPONSE_BYTES_MAX}"
            )));
        }
        if buffer_bytes == 0 {
            return Err(Error::invalid("buffer_bytes is 0; it must be at least 1"));
        }
        Ok(())
    }
}

impl Reader {
    fn start(
        client: &Arc<Shared>,
        topic: &Arc<Topic>,
        bounds: BTreeMap<u32, Option<Bounds>>,
        is_growing: bool,
        remaining_search: Search,
        config: Config,
        copies: Copies,
    ) -> Self {
        let output = Arc::new(Output::new());
        let partitions = bounds.into_iter().map(|(index, bounds)| {
            let id = PartitionId::new(topic.id, PartitionIndex::new(index));
            (id, PlannedPartition { topic: topic.name.clone(), generation: 0, bounds })
        });
        let plan = Arc::new(Plan::fixed(partitions.collect()));

        let mut fetcher = Fetcher::new(client.clone(), plan.clone(), config);
        if is_growing {
            fetcher = fetcher.growing_with(topic.name.clone());
        }

        let planning = plan_remaining(plan.clone(), topic.clone(), remaining_search);
        let fetching = fetcher.run(output.clone());
        let task_output = output.clone();
        Self {
            plan,
            positions: BTreeMap::new(),
            consumed: names::consumed(&client.service, &topic.name),
            service: client.service.clone(),
            _fetcher: spawn_owned(async move {
                tokio::select! {
                    Err(error) = planning => task_output.end(Err(error)),
                    () = fetching => {}
                }
            }),
            output,
            cursor: None,
            copies,
            turns: Turns::default(),
            has_ended: false,
        }
    }

    /// Returns the next record, or `None` at the end. Cancel-safe: dropping the future loses no
    /// record.
    pub async fn next(&mut self) -> Option<Result<Record>> {
        StreamExt::next(self).await
    }

    /// The producer of the record that [`Self::next`] has just returned.
    #[doc(hidden)]
    #[must_use]
    pub fn last_producer(&self) -> Option<ProducerId> {
        self.cursor.as_ref()?.producer()
    }

    /// The position of each partition: the offset after the last record returned or skipped.
    /// Partitions whose start is not yet known are omitted.
    #[must_use]
    pub fn positions(&self) -> BTreeMap<u32, u64> {
        let mut positions = self.positions.clone();
        for (id, partition) in self.plan.read() {
            if let Some(bounds) = partition.bounds {
                positions.entry(id.index.get()).or_insert(bounds.start);
            }
        }
        positions
    }

    /// The end offset (exclusive) of each partition, or `None` if it has no end or the end is not
    /// yet known.
    #[must_use]
    pub fn ends(&self) -> BTreeMap<u32, Option<u64>> {
        self.plan
            .read()
            .into_iter()
            .map(|(id, partition)| (id.index.get(), partition.bounds.and_then(|bounds| bounds.end)))
            .collect()
    }

    fn hand_out(&mut self, record: Record) -> Record {
        self.positions.insert(record.partition, record.offset + 1);
        self.consumed.increment(1);
        record
    }
}

/// Adds partitions to the plan as soon as their bounds are resolved.
async fn plan_remaining(plan: Arc<Plan>, topic: Arc<Topic>, mut search: Search) -> Result<()> {
    while let Some(bounds_by_partition) = search.next().await {
        for (index, bounds) in bounds_by_partition {
            let id = PartitionId::new(topic.id, PartitionIndex::new(index));
            let bounds = Some(bounds?);
            // The partition was planned without bounds in generation 0. A new generation makes the
            // fetcher restart it with the bounds.
            plan.set(id, PlannedPartition { topic: topic.name.clone(), generation: 1, bounds });
        }
    }
    Ok(())
}

impl Stream for Reader {
    type Item = Result<Record>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        // Buffered records may keep this stream ready for a long time, so yield to the other tasks
        // on this thread.
        let budget = ready!(tokio::task::coop::poll_proceed(context));
        let this = &mut *self;
        this.turns.rotate(&mut this.cursor, &this.output);

        while !self.has_ended {
            if let Some(cursor) = &mut self.cursor {
                match cursor.next() {
                    Some(Ok(record)) if self.copies.skips(&record) => {
                        self.positions.insert(record.partition, record.offset + 1);
                        continue;
                    }
                    Some(Ok(record)) => {
                        budget.made_progress();
                        return Poll::Ready(Some(Ok(self.hand_out(record))));
                    }
                    Some(Err(undecodable)) => {
                        undecodable.report_skipped(&self.service);
                        let Undecodable { corrupt, next } = undecodable;
                        self.positions.insert(corrupt.partition, next);
                        return Poll::Ready(Some(Err(Error::Undecodable(corrupt))));
                    }
                    None => self.cursor = None,
                }
            }

            match ready!(self.output.poll_take(context)) {
                Some(Ok(chunk)) => self.cursor = Some(Cursor::new(chunk)),
                Some(Err(error)) => {
                    self.has_ended = true;
                    return Poll::Ready(Some(Err(error)));
                }
                None => self.has_ended = true,
            }
        }
        Poll::Ready(None)
    }
}
