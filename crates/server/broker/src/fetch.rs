//! Fetch: reads committed batches from several partitions within byte limits, and waits for them if
//! there are none.

mod loads;
mod memory;
mod rack;
mod round;
#[cfg(test)]
mod tests;

use std::time::Duration;

use bytes::Bytes;
use quipu_access::Principal;
use quipu_consensus::RaftGroupStatus;
use quipu_node::{Known, long_poll};
use quipu_runtime::{Deadline, run_blocking};
use quipu_types::{
    NodeId, Offset, OffsetGaps, PartitionId, PartitionIndex, Progress, ShardId, TopicId, limits,
};
use tokio::sync::watch;

use crate::Broker;
use crate::error::RouteError;

use loads::Loads;
pub(crate) use memory::{FetchMemory, Reservation};
pub use memory::{FetchPermit, FetchQuota};
pub use quipu_node::FetchError;
pub use round::Isolation;
use round::{Readable, Reader, Source};

/// Default size limit of a fetch response, in bytes.
pub const BYTES_MAX_DEFAULT: usize = 1 << 20;

/// How long a fetch waits for a quorum to confirm that a topic does not exist, or that an offset is
/// above the end of its partition.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a fetch without batches lasts at least, while the archive is being read or has failed.
/// Its client would otherwise repeat it without a pause.
const ARCHIVE_WAIT: Duration = Duration::from_millis(500);

/// How many partitions may be skipped because their next batch does not fit into the rest of the
/// response. After that, the remaining partitions wait for a later fetch. Stopping at the first
/// skipped partition would starve the partitions that follow a busy partition.
const MISSES_MAX: usize = 16;

/// What to read, and how long to wait for it.
#[derive(Clone, Debug)]
pub struct FetchCommand {
    /// The partitions and offsets to read from.
    pub positions: Vec<FetchPosition>,
    /// Respond before the deadline once this many bytes are available. 0 and 1 both mean any data.
    pub bytes_min: usize,
    /// Size limit of the whole response. At least one batch is returned even if it is larger.
    pub bytes_max: usize,
    /// When to respond with whatever data is available.
    pub deadline: Deadline,
    /// Index of the position that is read first. Callers rotate it so that a partition with a large
    /// backlog does not starve the others.
    pub first: usize,
    /// The client's memory quota, to which the response is charged.
    pub quota: FetchQuota,
    /// Whether the response also lists the partitions that have nothing to report, so that it has
    /// one entry per position, in order. Kafka clients require this.
    pub lists_all: bool,
    /// Whether to keep waiting while the batches that were read may have no record at or after the
    /// requested offset, as happens after compaction. A Kafka client that does not advance past
    /// those batches would repeat its request without a pause.
    pub waits_for_records: bool,
    pub isolation: Isolation,
    /// The nodes in the reader's rack, which may serve it as followers. Empty if it has no rack.
    pub rack_nodes: Vec<NodeId>,
}

/// The position from which to read a partition.
#[derive(Clone, Copy, Debug)]
pub struct FetchPosition {
    pub topic: TopicId,
    /// The partition's index.
    pub partition: PartitionIndex,
    /// The first offset to read.
    pub offset: Offset,
    /// Size limit for this partition.
    pub bytes_max: usize,
    /// Whether to report [`FetchedBatches::previous_checksum`].
    pub wants_previous_checksum: bool,
}

/// The result of a fetch. It holds its memory permit until it is dropped, so drop it once the
/// response has been sent.
#[derive(Debug)]
pub struct Fetched {
    /// Partitions that have batches or an error, and partitions whose bounds changed during the
    /// fetch.
    pub partitions: Vec<FetchedPartition>,
    /// The permit for the memory that the batches use.
    pub permit: FetchPermit,
}

/// One partition of a response.
#[derive(Debug)]
pub struct FetchedPartition {
    pub topic: TopicId,
    /// The partition's index.
    pub partition: PartitionIndex,
    /// The offsets that restores have left unused.
    pub gaps: OffsetGaps,
    /// What was read.
    pub result: Result<FetchedBatches, FetchError>,
}

/// Whole stored batches, and the partition's bounds at the time of the read.
#[derive(Clone, Debug)]
pub struct FetchedBatches {
    /// The partition's bounds at the last read.
    pub progress: Progress,
    /// The offset below which every transaction had ended at the last read.
    pub last_stable: Offset,
    /// The batches in order. The first one contains the requested offset.
    pub batches: Vec<Bytes>,
    /// Whether the batches, and possibly the previous checksum, are absent because they are being
    /// loaded from the archive.
    pub is_loading: bool,
    /// See [`quipu_partition::PartitionHandle::checksum_before`]. `None` unless it was requested.
    pub previous_checksum: Option<u32>,
    /// The follower from which to fetch instead. There are no batches then.
    pub read_replica: Option<NodeId>,
}

impl Broker {
    /// Reads batches. Waits until `bytes_min` bytes are available, an error occurs, leadership
    /// changes, or the deadline passes.
    ///
    /// Errors are reported per partition. Dropping the future stops reading.
    pub(crate) async fn fetch(&self, mut command: FetchCommand, principal: &Principal) -> Fetched {
        let partitions = command
            .positions
            .iter()
            .map(|position| PartitionId::new(position.topic, position.partition));
        // Even a fetch that does not wait should be able to detect that its topic was deleted.
        let confirm_by = command.deadline.max(Deadline::after(self.clock(), CONFIRM_TIMEOUT));
        // Boxed, so that a waiting fetch does not keep the memory of this large future.
        let known = Box::pin(self.node.image_with_partitions(partitions, confirm_by)).await;

        let positions: Vec<_> = command
            .positions
            .iter()
            .map(|position| self.open_position(&known, position, &command))
            .collect();
        let is_in_rack = command.rack_nodes.contains(&self.node.id);
        if is_in_rack {
            self.limit_follower_wait(&mut command, &positions);
            Box::pin(self.wait_as_follower(&command, &positions)).await;
        }

        let fetch = Fetch::new(&command, read_previous_checksums(&command, positions).await);
        let mut fetched = self.run_rounds(&mut command, fetch, principal).await;

        self.note_damage(&known, &mut fetched.partitions);
        if is_in_rack {
            self.refer_errors_to_leader(&known, &mut fetched.partitions);
        }
        self.confirm_ends(&mut fetched.partitions).await;
        self.count_fetched(&known, &fetched);
        fetched
    }

    /// Alternates between reading and waiting until the response is due.
    async fn run_rounds(
        &self,
        command: &mut FetchCommand,
        mut fetch: Fetch<Source>,
        principal: &Principal,
    ) -> Fetched {
        let mut status_watches = self.leadership_watches(&fetch);
        let mut permit = FetchPermit::default();
        let mut loads = Loads::new(&self.node, principal, command.bytes_max);
        let archive_deadline = Deadline::after(self.clock(), ARCHIVE_WAIT);

        loop {
            let pins = loads.take_ended(&mut fetch.positions);
            fetch.refresh_bounds();
            if fetch.has_work() {
                let mut deadline = command.deadline;
                if !pins.is_empty() || !loads.is_empty() {
                    // A client that reads no responses must not pin loaded pieces for long.
                    deadline = deadline.earlier(Deadline::after(self.clock(), ARCHIVE_WAIT));
                }

                let memory = &self.inner.fetch_memory;
                let reserving = memory.reserve(&command.quota, &mut permit, fetch.bytes_wanted());
                let reservation = deadline.timeout(self.clock(), reserving).await;
                // Without more memory, the response has only what was read so far.
                let Ok(Some(Reservation { permits, bytes_max })) = reservation else { break };
                fetch.bytes_max = fetch.bytes_max.min(bytes_max);
                fetch = read_available(fetch).await;
                if let Some(permits) = permits {
                    permit.grow(permits, fetch.bytes());
                }
            }
            loads.start(&mut fetch.positions, fetch.first);
            drop(pins);

            if !fetch.is_done() && !command.deadline.is_past(self.clock()) && self.is_isolated() {
                self.end_without_majority(&mut fetch);
            }
            if fetch.is_done() {
                break;
            }

            let deadline = fetch.deadline(command.deadline, archive_deadline);
            let watches = fetch.positions.iter_mut().filter_map(Position::watch);
            let waiting = long_poll::wait(watches, &mut status_watches, self.clock(), deadline);
            tokio::select! {
                biased;
                woken = waiting => if woken == long_poll::Woken::Deadline { break },
                () = self.next_isolation() => {}
                () = loads.wait_for_any() => if deadline.is_past(self.clock()) { break },
            }
            self.recheck_leadership(&mut fetch, &mut status_watches, &command.rack_nodes);
            if command.rack_nodes.contains(&self.node.id) {
                // A leader that has stepped down continues the fetch as a follower.
                self.limit_follower_wait(command, &fetch.positions);
            }
        }

        loads.report_failures(&mut fetch.positions);
        Fetched { partitions: fetch.finish(), permit }
    }

    /// Confirms with a quorum each `OffsetOutOfRange` for an offset above the high watermark. A
    /// client discards its position after that error, so a deposed leader with a stale high
    /// watermark must not return it. The log start needs no confirmation: it only grows, so a stale
    /// value is harmless.
    async fn confirm_ends(&self, fetched: &mut [FetchedPartition]) {
        let deadline = Deadline::after(self.clock(), CONFIRM_TIMEOUT);
        for partition in fetched {
            let Err(FetchError::OffsetOutOfRange { asked, high_watermark, .. }) = partition.result
            else {
                continue;
            };
            if asked <= high_watermark {
                continue;
            }

            let id = PartitionId::new(partition.topic, partition.partition);
            partition.result = Err(match Box::pin(self.node.own_bounds(id, deadline)).await {
                Ok(bounds) if asked > bounds.high_watermark() => FetchError::OffsetOutOfRange {
                    asked,
                    log_start: bounds.log_start(),
                    high_watermark: bounds.high_watermark(),
                },
                // The offset exists by now, or the leadership is in doubt. The client retries.
                Ok(_) => RouteError::NotReady.into(),
                Err(_) => RouteError::NotLeader { leader: None }.into(),
            });
        }
    }

    fn open_position(
        &self,
        known: &Known,
        position: &FetchPosition,
        command: &FetchCommand,
    ) -> Position<Source> {
        let state = self.open_reader(known, position, command).map_err(FetchError::from);
        let gaps = state.as_ref().map(Reader::gaps).unwrap_or_default();
        Position { topic: position.topic, partition: position.partition, gaps, state }
    }

    fn open_reader(
        &self,
        known: &Known,
        position: &FetchPosition,
        command: &FetchCommand,
    ) -> Result<Reader<Source>, RouteError> {
        let route = known.route(position.topic, position.partition)?;
        let shard = self.readable_shard(route.shard, &command.rack_nodes)?;
        let handle = route.find(&shard)?;
        let read_replica =
            self.read_replica(route.shard, &handle, position.offset, &command.rack_nodes);
        let source = Source { handle, isolation: command.isolation };

        let mut reader = Reader::new(route.shard, source, position.offset, position.bytes_max);
        reader.read_replica = read_replica;
        Ok(reader)
    }

    /// Returns one watch per affected shard, to detect leadership changes.
    fn leadership_watches(&self, fetch: &Fetch<Source>) -> Vec<watch::Receiver<RaftGroupStatus>> {
        let mut shards: Vec<ShardId> = fetch.readers().map(|reader| reader.shard).collect();
        shards.sort_unstable();
        shards.dedup();

        let mut watches = Vec::new();
        for shard in shards {
            let Some(group) = self.node.consensus.group(shard) else { continue };
            let mut status = group.status();
            // Only later changes wake the fetch.
            status.borrow_and_update();
            watches.push(status);
        }
        watches
    }

    /// Fails with `NotLeader` each partition that has no batches yet and whose shard has no
    /// majority here. This node cannot commit further records, but a new leader may.
    fn end_without_majority(&self, fetch: &mut Fetch<Source>) {
        for position in &mut fetch.positions {
            if let Ok(reader) = &position.state
                && reader.is_empty()
                && let Some(shard) = self.node.shards.get(reader.shard)
                && !self.node.consensus.has_majority(shard.group())
            {
                position.state = Err(RouteError::NotLeader { leader: None }.into());
            }
        }
    }

    /// Stops reading the partitions that this node may no longer serve.
    fn recheck_leadership(
        &self,
        fetch: &mut Fetch<Source>,
        status_watches: &mut [watch::Receiver<RaftGroupStatus>],
        rack_nodes: &[NodeId],
    ) {
        for status_watch in status_watches {
            status_watch.borrow_and_update();
        }
        for position in &mut fetch.positions {
            let Ok(reader) = &position.state else { continue };
            let id = PartitionId::new(position.topic, position.partition);
            // A snapshot can replace the partition of a follower, which closes its watch.
            let is_open = reader.watch.has_changed().is_ok();
            let error = match self.readable_shard(reader.shard, rack_nodes) {
                Ok(shard) if is_open && shard.partition(id).is_some() => continue,
                Ok(_) => RouteError::NotReady,
                Err(error) => error,
            };
            if reader.is_empty() {
                position.state = Err(error.into());
            } else {
                fetch.is_cut_short = true;
            }
        }
    }

    /// Reports the corruption that a fetch found to `hosting`, and records in each error whether
    /// the data is being repaired. The client retries only in that case.
    fn note_damage(&self, known: &Known, fetched: &mut [FetchedPartition]) {
        for partition in fetched {
            let Err(FetchError::Corrupt { asked, is_repairing, .. }) = &mut partition.result else {
                continue;
            };
            let id = PartitionId::new(partition.topic, partition.partition);
            *is_repairing = self.inner.hosting.note_damage(&known.image, id, *asked);
        }
    }

    fn count_fetched(&self, known: &Known, fetched: &Fetched) {
        for partition in &fetched.partitions {
            let Ok(FetchedBatches { batches, .. }) = &partition.result else { continue };
            let bytes: usize = batches.iter().map(Bytes::len).sum();
            if let Some(topic) = known.image.topic_by_id(&partition.topic)
                && bytes > 0
            {
                self.node.metrics.topic(topic).count_fetched(bytes);
            }
        }
    }
}

/// Reads the previous checksums that the command requests, on a blocking thread.
async fn read_previous_checksums(
    command: &FetchCommand,
    mut positions: Vec<Position<Source>>,
) -> Vec<Position<Source>> {
    let mut indexes = Vec::new();
    for (index, position) in command.positions.iter().enumerate() {
        if position.wants_previous_checksum {
            indexes.push(index);
        }
    }
    if indexes.is_empty() {
        return positions;
    }

    let job = run_blocking(move || {
        for index in indexes {
            positions[index].update(Reader::read_previous_checksum);
        }
        positions
    });
    job.await.expect("the blocking read does not panic")
}

/// Reads the available data on a blocking thread, because an uncached page must wait for the disk.
async fn read_available(mut fetch: Fetch<Source>) -> Fetch<Source> {
    let job = run_blocking(move || {
        fetch.read();
        fetch
    });
    job.await.expect("the blocking read does not panic")
}

/// One partition of a fetch in progress.
pub(crate) struct Position<R: Readable> {
    topic: TopicId,
    partition: PartitionIndex,
    gaps: OffsetGaps,
    state: Result<Reader<R>, FetchError>,
}

impl<R: Readable> Position<R> {
    fn watch(&mut self) -> Option<&mut watch::Receiver<Progress>> {
        self.state.as_mut().ok().map(|reader| &mut reader.watch)
    }

    fn has_archive_error(&self) -> bool {
        matches!(self.state, Err(FetchError::Archive(_)))
    }

    /// Runs a step of the reader, unless the position has failed. An error fails the position.
    fn update(&mut self, step: impl FnOnce(&mut Reader<R>) -> Result<(), FetchError>) {
        let Ok(reader) = &mut self.state else { return };
        if let Err(error) = step(reader) {
            self.state = Err(error);
        }
    }
}

/// A fetch in progress.
pub(crate) struct Fetch<R: Readable> {
    positions: Vec<Position<R>>,
    bytes_min: usize,
    bytes_max: usize,
    /// The index of the position that is read first.
    first: usize,
    /// Whether this node no longer serves a partition from which batches were read.
    is_cut_short: bool,
    lists_all: bool,
    waits_for_records: bool,
}

impl<R: Readable> Fetch<R> {
    fn new(command: &FetchCommand, positions: Vec<Position<R>>) -> Self {
        let bytes_max = command.bytes_max.min(limits::FETCH_RESPONSE_BYTES_MAX);
        Self {
            first: command.first.checked_rem(positions.len()).unwrap_or_default(),
            positions,
            bytes_min: command.bytes_min.clamp(1, bytes_max.max(1)),
            bytes_max,
            is_cut_short: false,
            lists_all: command.lists_all,
            waits_for_records: command.waits_for_records,
        }
    }

    fn readers(&self) -> impl Iterator<Item = &Reader<R>> {
        self.positions.iter().filter_map(|position| position.state.as_ref().ok())
    }

    fn bytes(&self) -> usize {
        self.readers().map(Reader::bytes).sum()
    }

    fn bytes_left(&self) -> usize {
        self.bytes_max.saturating_sub(self.bytes())
    }

    /// Maximum bytes that the next read can add, apart from an oversized first batch. Only
    /// partitions with unread data count: Kafka's Java client allows 50 MiB per response, and a few
    /// fetches would exhaust the memory if they reserved that much.
    fn bytes_wanted(&self) -> usize {
        let readable = self.readers().filter(|reader| reader.has_work());
        readable.map(Reader::bytes_left).fold(0, usize::saturating_add).min(self.bytes_left())
    }

    /// Checks every partition's bounds without accessing its files.
    fn refresh_bounds(&mut self) {
        for position in &mut self.positions {
            position.update(Reader::refresh_bounds);
        }
    }

    /// Whether a read would return data.
    fn has_work(&self) -> bool {
        let has_space = self.bytes_left() > 0 || self.bytes() == 0;
        has_space && self.readers().any(Reader::has_work)
    }

    /// Continues reading every partition, starting at the index `first`. Blocks.
    fn read(&mut self) {
        let mut total_bytes = self.bytes();
        let mut misses = 0;
        let mut must_return_batch = !self.readers().any(|reader| reader.has_records);
        let (head, tail) = self.positions.split_at_mut(self.first);
        for position in tail.iter_mut().chain(head) {
            let Ok(reader) = &mut position.state else { continue };
            let bytes_left = self.bytes_max.saturating_sub(total_bytes);
            let result = reader.read(bytes_left, must_return_batch);
            if reader.has_records {
                must_return_batch = false;
            }
            match result {
                Ok(0) if reader.is_full() => misses += 1,
                Ok(bytes) => total_bytes += bytes,
                Err(error) => position.state = Err(error),
            }
            if total_bytes >= self.bytes_max.max(1) || misses == MISSES_MAX {
                break;
            }
        }
    }

    /// Whether there is nothing left to wait for.
    fn is_done(&self) -> bool {
        let is_useful = !self.waits_for_records || self.readers().any(|it| it.has_new_records);
        self.is_cut_short
            || (is_useful && self.bytes() >= self.bytes_min)
            || self.readers().any(Reader::is_full)
            || self.readers().any(|reader| reader.read_replica.is_some())
            || self.positions.is_empty()
            || self.positions.iter().any(|it| it.state.is_err() && !it.has_archive_error())
    }

    /// When to respond unless the fetch is done. `archive_deadline` is the end of [`ARCHIVE_WAIT`].
    fn deadline(&self, requested: Deadline, archive_deadline: Deadline) -> Deadline {
        let has_batches = self.bytes() > 0;
        if self.positions.iter().any(Position::has_archive_error) {
            return if has_batches {
                requested.earlier(archive_deadline)
            } else {
                archive_deadline
            };
        }
        if !has_batches && self.readers().any(Reader::is_loading) {
            return requested.max(archive_deadline);
        }
        requested
    }

    fn finish(self) -> Vec<FetchedPartition> {
        let partitions = self.positions.into_iter().filter_map(|position| {
            let result = match position.state {
                Ok(reader) if self.lists_all || reader.has_something_to_report() => {
                    Ok(reader.finish())
                }
                Ok(_) => return None,
                Err(error) => Err(error),
            };
            Some(FetchedPartition {
                topic: position.topic,
                partition: position.partition,
                gaps: position.gaps,
                result,
            })
        });
        partitions.collect()
    }
}
