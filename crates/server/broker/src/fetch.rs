//! Fetch: reads committed batches from several partitions within byte limits, and waits for them if
//! there are none.

mod memory;
mod round;
#[cfg(test)]
mod tests;

use std::time::Duration;

use bytes::Bytes;
use quipu_consensus::RaftGroupStatus;
use quipu_node::{Known, long_poll};
use quipu_runtime::{Deadline, run_blocking};
use quipu_types::{Offset, PartitionId, PartitionIndex, Progress, ShardId, TopicId, limits};
use tokio::sync::watch;

use crate::Broker;
use crate::error::RouteError;

pub(crate) use memory::{Admitted, FetchMemory};
pub use memory::{FetchPermit, FetchQuota};
pub use quipu_node::FetchError;
pub use round::Isolation;
use round::{Readable, Reader, Source};

/// Default size limit of a fetch response.
pub const BYTES_MAX_DEFAULT: usize = 1 << 20;

/// How long a fetch may take to confirm that a topic was deleted.
const CONFIRM_WAIT: Duration = Duration::from_secs(1);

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
    pub share: FetchQuota,
    /// Whether the response also lists the partitions that have nothing to report, so that it has
    /// one entry per position, in order. Kafka clients require this.
    pub lists_all: bool,
    /// Whether to keep waiting if compaction has removed all records from the offsets that were
    /// read. KafkaJS does not advance past them, and would repeat its request without a pause.
    pub waits_for_records: bool,
    pub isolation: Isolation,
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
    /// What was read.
    pub result: Result<FetchedBatches, FetchError>,
}

/// Whole stored batches, and the partition's bounds at the time of the read.
#[derive(Clone, Debug)]
pub struct FetchedBatches {
    /// The partition's bounds at the last read.
    pub progress: Progress,
    /// The offset below which every transaction had ended then.
    pub last_stable: Offset,
    /// The batches in order. The first one contains the requested offset.
    pub batches: Vec<Bytes>,
    /// See [`quipu_partition::PartitionHandle::checksum_before`]. `None` unless it was requested.
    pub previous_checksum: Option<u32>,
}

impl Broker {
    /// Reads batches. Waits until `bytes_min` bytes are available, an error occurs, leadership
    /// changes, or the deadline passes.
    ///
    /// Errors are reported per partition. Dropping the future stops reading.
    pub(crate) async fn fetch(&self, command: FetchCommand) -> Fetched {
        let positions = command.positions.iter();
        let partitions = positions.map(|at| PartitionId::new(at.topic, at.partition));
        // Even a fetch that does not wait should be able to detect that its topic was deleted.
        let confirm_by = command.deadline.max(Deadline::after(self.clock(), CONFIRM_WAIT));
        // Boxed, so that a waiting fetch does not keep the memory of this large future.
        let known = Box::pin(self.node.image_with_partitions(partitions, confirm_by)).await;

        let open = |position| self.open(&known, position, command.isolation);
        let positions: Vec<_> = command.positions.iter().map(open).collect();
        let mut fetch = Fetch::new(&command, look_back(&command, positions).await);
        let mut status_watches = self.leadership_watches(&fetch);
        let mut permit = FetchPermit::default();

        loop {
            fetch.survey();
            if fetch.has_work() {
                let memory = &self.inner.fetch_memory;
                let admitted = memory.admit(&command.share, &mut permit, fetch.bytes_wanted());
                let admitted = command.deadline.timeout(self.clock(), admitted).await;
                let Ok(Some(Admitted { room, bytes_max })) = admitted else { break };
                fetch.bytes_max = fetch.bytes_max.min(bytes_max);
                fetch = read(fetch).await;
                if let Some(room) = room {
                    permit.grow(room, fetch.bytes());
                }
            }

            if !fetch.is_done() && !command.deadline.is_past(self.clock()) && self.is_isolated() {
                self.end_without_majority(&mut fetch);
            }
            if fetch.is_done() {
                break;
            }

            let watches = fetch.positions.iter_mut().filter_map(Position::watch);
            let woken =
                long_poll::wait(watches, &mut status_watches, self.clock(), command.deadline);
            tokio::select! {
                biased;
                woken = woken => if woken == long_poll::Woken::Deadline { break },
                () = self.next_isolation() => {}
            }
            self.recheck(&mut fetch, &mut status_watches);
        }

        let mut fetched = Fetched { partitions: fetch.finish(), permit };
        self.note_damage(&known, &mut fetched.partitions);
        self.confirm_ends(&mut fetched.partitions).await;
        self.count_fetched(&known, &fetched);
        fetched
    }

    /// Confirms with a quorum each error that reports an offset above the high watermark. A client
    /// discards its position on such an error, so a deposed leader with a stale high watermark must
    /// not return the error. The log start needs no confirmation: it only grows, so a stale value
    /// is harmless.
    async fn confirm_ends(&self, fetched: &mut [FetchedPartition]) {
        let deadline = Deadline::after(self.clock(), CONFIRM_WAIT);
        for partition in fetched {
            let asked = match &partition.result {
                Err(FetchError::OffsetOutOfRange { asked, high_watermark, .. })
                    if asked > high_watermark =>
                {
                    *asked
                }
                _ => continue,
            };

            let id = PartitionId::new(partition.topic, partition.partition);
            partition.result = Err(match Box::pin(self.node.own_bounds(id, deadline)).await {
                Ok(now) if asked > now.high_watermark() => FetchError::OffsetOutOfRange {
                    asked,
                    log_start: now.log_start(),
                    high_watermark: now.high_watermark(),
                },
                Ok(_) => RouteError::NotReady.into(),
                Err(_) => RouteError::NotLeader { leader: None }.into(),
            });
        }
    }

    fn open(&self, known: &Known, at: &FetchPosition, isolation: Isolation) -> Position<Source> {
        let opened = known.route(at.topic, at.partition).and_then(|route| {
            let shard = self.node.led_shard(route.shard)?;
            Ok((route.shard, Source { handle: route.find(&shard)?, isolation }))
        });
        Position {
            topic: at.topic,
            partition: at.partition,
            state: match opened {
                Ok((shard, source)) => Ok(Reader::new(shard, source, at.offset, at.bytes_max)),
                Err(error) => Err(error.into()),
            },
        }
    }

    /// Returns one watch per affected shard, to detect leadership changes.
    fn leadership_watches(&self, fetch: &Fetch<Source>) -> Vec<watch::Receiver<RaftGroupStatus>> {
        let mut shards: Vec<ShardId> = fetch.readers().map(|reader| reader.shard).collect();
        shards.sort_unstable();
        shards.dedup();
        let groups = shards.into_iter().filter_map(|shard| self.node.consensus.group(shard));
        groups
            .map(|group| {
                let mut status = group.status();
                status.borrow_and_update();
                status
            })
            .collect()
    }

    /// Ends the wait for the partitions that can get no records here, but may on another node.
    fn end_without_majority(&self, fetch: &mut Fetch<Source>) {
        for position in &mut fetch.positions {
            let waiting = position.state.as_ref().ok().filter(|reader| reader.is_empty());
            let shard = waiting.and_then(|reader| self.node.shards.get(reader.shard));
            if shard.is_some_and(|shard| !self.node.consensus.has_majority(shard.group())) {
                position.state = Err(RouteError::NotLeader { leader: None }.into());
            }
        }
    }

    /// Stops reading the partitions that this node may no longer serve.
    fn recheck(
        &self,
        fetch: &mut Fetch<Source>,
        status_watches: &mut [watch::Receiver<RaftGroupStatus>],
    ) {
        for status_watch in status_watches {
            status_watch.borrow_and_update();
        }
        for position in &mut fetch.positions {
            let Ok(reader) = &position.state else { continue };
            let id = PartitionId::new(position.topic, position.partition);
            let lost = match self.node.led_shard(reader.shard) {
                Ok(shard) if shard.partition(id).is_some() => continue,
                Ok(_) => RouteError::NotReady,
                Err(error) => error,
            };
            if reader.is_empty() {
                position.state = Err(lost.into());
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
                self.node.metrics.topic(topic).fetched(bytes);
            }
        }
    }
}

/// Reads the previous checksums that the command requests, on a blocking thread.
async fn look_back(
    command: &FetchCommand,
    mut positions: Vec<Position<Source>>,
) -> Vec<Position<Source>> {
    let wanted = command.positions.iter().enumerate().filter(|(_, it)| it.wants_previous_checksum);
    let wanted: Vec<usize> = wanted.map(|(at, _)| at).collect();
    if wanted.is_empty() {
        return positions;
    }

    let read = run_blocking(move || {
        for at in wanted {
            let state = &mut positions[at].state;
            if let Ok(Err(error)) = state.as_mut().map(Reader::look_back) {
                *state = Err(error);
            }
        }
        positions
    });
    read.await.expect("the blocking read does not panic")
}

/// Reads the available data on a blocking thread, because an uncached page must wait for the disk.
async fn read(mut fetch: Fetch<Source>) -> Fetch<Source> {
    let read = run_blocking(move || {
        fetch.read();
        fetch
    });
    read.await.expect("the blocking read does not panic")
}

/// One partition of a fetch in progress.
pub(crate) struct Position<R> {
    topic: TopicId,
    partition: PartitionIndex,
    state: Result<Reader<R>, FetchError>,
}

impl<R: Readable> Position<R> {
    fn watch(&mut self) -> Option<&mut watch::Receiver<Progress>> {
        self.state.as_mut().ok().map(|reader| &mut reader.watch)
    }
}

/// A fetch in progress.
pub(crate) struct Fetch<R> {
    positions: Vec<Position<R>>,
    bytes_min: usize,
    bytes_max: usize,
    first: usize,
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

    /// The most that the next read can add, apart from an oversized first batch. Only partitions
    /// with unread data count: Kafka's Java client allows 50 MiB per response, and a few fetches
    /// would exhaust the memory if they reserved that much.
    fn bytes_wanted(&self) -> usize {
        let readable = self.readers().filter(|reader| reader.has_work());
        readable.map(Reader::bytes_left).fold(0, usize::saturating_add).min(self.bytes_left())
    }

    /// Checks every partition's bounds without accessing its files.
    fn survey(&mut self) {
        for position in &mut self.positions {
            let surveyed = position.state.as_mut().map(Reader::survey);
            if let Ok(Err(error)) = surveyed {
                position.state = Err(error);
            }
        }
    }

    /// Whether a read would return data.
    fn has_work(&self) -> bool {
        let has_room = self.bytes_left() > 0 || self.bytes() == 0;
        has_room && self.readers().any(Reader::has_work)
    }

    /// Continues reading every partition, starting at the index `first`. Blocks.
    fn read(&mut self) {
        let mut total = self.bytes();
        let mut misses = 0;
        let mut is_first = !self.readers().any(|reader| reader.has_records);
        let (head, tail) = self.positions.split_at_mut(self.first);
        for position in tail.iter_mut().chain(head) {
            let Ok(reader) = &mut position.state else { continue };
            let left = self.bytes_max.saturating_sub(total);
            let read = reader.read(left, is_first);
            is_first &= !reader.has_records;
            match read {
                Ok(0) if reader.is_full() => misses += 1,
                Ok(bytes) => total += bytes,
                Err(error) => position.state = Err(error),
            }
            if total >= self.bytes_max.max(1) || misses == MISSES_MAX {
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
            || self.positions.is_empty()
            || self.positions.iter().any(|position| position.state.is_err())
    }

    fn finish(self) -> Vec<FetchedPartition> {
        let answered = self.positions.into_iter().filter_map(|position| {
            let result = match position.state {
                Ok(reader) if self.lists_all || reader.has_news() => Ok(reader.finish()),
                Ok(_) => return None,
                Err(error) => Err(error),
            };
            Some(FetchedPartition { topic: position.topic, partition: position.partition, result })
        });
        answered.collect()
    }
}
