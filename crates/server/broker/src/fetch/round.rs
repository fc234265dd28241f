//! Reads one partition incrementally. A fetch runs in *rounds*: it reads what is available, and
//! waits for the partitions to grow if that is not enough. A partition's *bounds* ([`Progress`])
//! are its log start and its high watermark.

use bytes::Bytes;
use quipu_partition::archive::Miss;
use quipu_partition::{ArchiveError, PartitionHandle, ReadError};
use quipu_types::record::{BatchHeader, HEADER_BYTES};
use quipu_types::{NodeId, Offset, OffsetGaps, Progress, ShardId};
use tokio::sync::watch;

use super::{FetchError, FetchedBatches};

/// The operations that a fetch needs from a partition. The trait lets fetch rounds be tested in
/// isolation.
pub(crate) trait Readable: Send + 'static {
    /// What a read needs from the archive.
    type Miss;

    fn watch(&self) -> watch::Receiver<Progress>;

    /// How far a reader may read while the partition has these `bounds`. The default suits a
    /// partition without transactions.
    fn end_offsets(&self, bounds: Progress) -> EndOffsets {
        EndOffsets { last_stable: bounds.high_watermark(), readable: bounds.high_watermark() }
    }

    /// Reads whole batches starting at `from`, up to `bytes_max`. If the first batch alone exceeds
    /// the limit, it is returned if `must_return_batch`, and otherwise the result is empty. Blocks.
    fn read(
        &self,
        from: Offset,
        bytes_max: usize,
        must_return_batch: bool,
    ) -> Result<Outcome<Vec<Bytes>, Self::Miss>, FetchError>;

    /// See [`PartitionHandle::checksum_before`]. Blocks.
    fn checksum_before(&self, from: Offset) -> Outcome<Option<u32>, Self::Miss>;
}

/// The result of a read that has not failed.
pub(crate) enum Outcome<T, M> {
    Ready(T),
    /// The data must be loaded from the archive first.
    Cold(M),
}

/// The offsets that limit one reader of a partition. Both are at most the high watermark.
#[derive(Clone, Copy)]
pub(crate) struct EndOffsets {
    last_stable: Offset,
    /// The first offset that the reader may not read: the last stable offset or the high watermark,
    /// depending on its [`Isolation`].
    readable: Offset,
}

/// What a reader sees of transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Isolation {
    /// Nothing at or above the last stable offset, and aborted batches without their records.
    Committed,
    /// All batches below the high watermark, including those of open and aborted transactions.
    Uncommitted,
}

/// A partition, as one reader sees it.
pub(crate) struct Source {
    pub(super) handle: PartitionHandle,
    pub(super) isolation: Isolation,
}

impl Readable for Source {
    type Miss = Miss;

    fn watch(&self) -> watch::Receiver<Progress> {
        self.handle.watch()
    }

    fn end_offsets(&self, bounds: Progress) -> EndOffsets {
        let last_stable = self.handle.last_stable().min(bounds.high_watermark());
        let readable = match self.isolation {
            Isolation::Committed => last_stable,
            Isolation::Uncommitted => bounds.high_watermark(),
        };
        EndOffsets { last_stable, readable }
    }

    fn read(
        &self,
        from: Offset,
        bytes_max: usize,
        must_return_batch: bool,
    ) -> Result<Outcome<Vec<Bytes>, Miss>, FetchError> {
        let read = match (self.isolation, must_return_batch) {
            (Isolation::Committed, true) => PartitionHandle::read_committed,
            (Isolation::Committed, false) => PartitionHandle::read_committed_within,
            (Isolation::Uncommitted, true) => PartitionHandle::read,
            (Isolation::Uncommitted, false) => PartitionHandle::read_within,
        };
        match read(&self.handle, from, bytes_max) {
            Ok(batches) => Ok(Outcome::Ready(batches)),
            Err(ReadError::Cold(miss)) => Ok(Outcome::Cold(miss)),
            Err(error) => Err(FetchError::from_read(&error, from)),
        }
    }

    fn checksum_before(&self, from: Offset) -> Outcome<Option<u32>, Miss> {
        match self.handle.checksum_before(from) {
            Ok(checksum) => Outcome::Ready(checksum),
            Err(ReadError::Cold(miss)) if from < self.handle.local_start() => Outcome::Cold(miss),
            // A reader of local records must not depend on the archive.
            Err(_) => Outcome::Ready(None),
        }
    }
}

/// How far a reader is in getting its next data from the archive.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LoadState {
    /// The last read needed no load.
    Unneeded,
    Awaited,
    /// The data is in memory, and has not been read yet.
    Ended,
}

/// Maximum number of reads of a partition in one round, while they return only batches without
/// records. Compaction and aborted transactions can leave long runs of empty batches.
const EMPTY_READS_MAX: usize = 64;

/// A partition and the batches read from it so far.
pub(crate) struct Reader<R: Readable> {
    pub(super) shard: ShardId,
    pub(super) watch: watch::Receiver<Progress>,
    source: R,
    /// The offset to read next.
    next: Offset,
    bytes_max: usize,
    /// The partition's log start and high watermark when the fetch began.
    first_bounds: Progress,
    /// The partition's log start and high watermark at the latest check.
    bounds: Progress,
    /// The result of [`Readable::end_offsets`] for `bounds`.
    end_offsets: EndOffsets,
    batches: Vec<Bytes>,
    bytes: usize,
    /// Whether any batch in `batches` has a record.
    pub(super) has_records: bool,
    /// Whether `batches` is certain to have a record at or after the requested offset. The first
    /// batch may begin before that offset, and compaction may have left only its earlier records.
    pub(super) has_new_records: bool,
    /// Whether the last read stopped before the end because the next batch did not fit.
    is_full: bool,
    previous_checksum: Option<u32>,
    /// Whether `previous_checksum` was requested and is still unknown. No batch is read meanwhile.
    lacks_previous_checksum: bool,
    load: LoadState,
    /// What the last read has missed, until its load starts.
    miss: Option<R::Miss>,
    /// The follower to which the client is redirected. Nothing is read then.
    pub(super) read_replica: Option<NodeId>,
}

impl Reader<Source> {
    pub(super) fn gaps(&self) -> OffsetGaps {
        self.source.handle.gaps()
    }
}

impl<R: Readable> Reader<R> {
    pub(super) fn new(shard: ShardId, source: R, from: Offset, bytes_max: usize) -> Self {
        let watch = source.watch();
        let bounds = *watch.borrow();
        let end_offsets = source.end_offsets(bounds);
        Self {
            shard,
            watch,
            source,
            next: from,
            bytes_max,
            first_bounds: bounds,
            bounds,
            end_offsets,
            batches: Vec::new(),
            bytes: 0,
            has_records: false,
            has_new_records: false,
            is_full: false,
            previous_checksum: None,
            lacks_previous_checksum: false,
            load: LoadState::Unneeded,
            miss: None,
            read_replica: None,
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn bytes_left(&self) -> usize {
        self.bytes_max.saturating_sub(self.bytes)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.is_full
    }

    /// Whether there are no batches only because they are being loaded from the archive.
    pub(super) fn is_loading(&self) -> bool {
        self.load != LoadState::Unneeded && self.is_empty()
    }

    /// Returns what must be loaded. The reader has no work until [`Self::end_load`] is called.
    pub(super) fn take_miss(&mut self) -> Option<R::Miss> {
        self.miss.take()
    }

    pub(super) fn end_load(&mut self, failure: Option<ArchiveError>) -> Result<(), FetchError> {
        match failure {
            None => self.load = LoadState::Ended,
            Some(error) if self.is_empty() => return Err(error.into()),
            // The batches before the failure are served, and the next fetch reports it.
            Some(_) => {}
        }
        Ok(())
    }

    /// Returns the data of a read, or notes its miss.
    fn accept<T>(&mut self, outcome: Outcome<T, R::Miss>) -> Option<T> {
        match outcome {
            Outcome::Ready(data) => {
                self.load = LoadState::Unneeded;
                Some(data)
            }
            Outcome::Cold(miss) => {
                self.load = LoadState::Awaited;
                self.miss = Some(miss);
                None
            }
        }
    }

    /// Reads the checksum of the batch before the first one to read. Blocks.
    pub(super) fn read_previous_checksum(&mut self) -> Result<(), FetchError> {
        // An offset above the high watermark has no previous batch, and must fail now. If the log
        // grew past it before the first read, the client would get records without the checksum by
        // which it detects a different log.
        self.refresh_bounds()?;

        let outcome = self.source.checksum_before(self.next);
        let checksum = self.accept(outcome);
        self.lacks_previous_checksum = checksum.is_none();
        self.previous_checksum = checksum.flatten();
        Ok(())
    }

    /// Records the current bounds. Any later change wakes the long poll.
    pub(super) fn refresh_bounds(&mut self) -> Result<(), FetchError> {
        self.bounds = *self.watch.borrow_and_update();
        self.end_offsets = self.source.end_offsets(self.bounds);
        let log_start = self.bounds.log_start();
        let high_watermark = self.bounds.high_watermark();
        let is_within = log_start <= self.next && self.next <= high_watermark;
        // Batches that were read before the log start advanced are still served.
        if is_within || !self.is_empty() {
            Ok(())
        } else {
            Err(FetchError::OffsetOutOfRange { asked: self.next, log_start, high_watermark })
        }
    }

    pub(super) fn has_work(&self) -> bool {
        if self.read_replica.is_some() || self.load == LoadState::Awaited {
            return false;
        }

        let is_readable =
            self.bounds.log_start() <= self.next && self.next < self.end_offsets.readable;
        is_readable && (self.bytes < self.bytes_max || self.is_empty())
    }

    /// Continues reading, and returns the number of bytes read. `must_return_batch` is set while
    /// the response has no records, because its first batch may exceed the limits.
    pub(super) fn read(
        &mut self,
        response_bytes_left: usize,
        must_return_batch: bool,
    ) -> Result<usize, FetchError> {
        if self.lacks_previous_checksum && self.has_work() {
            self.read_previous_checksum()?;
        }

        let bytes_max = response_bytes_left.min(self.bytes_left());
        if !self.has_work() {
            return Ok(0);
        }
        if bytes_max == 0 && !must_return_batch {
            self.is_full = true;
            return Ok(0);
        }

        self.skip_record_if_planted();
        let bytes_read = if must_return_batch {
            self.read_until_records(bytes_max)?
        } else {
            self.read_once(bytes_max, must_return_batch)?
        };

        self.bytes += bytes_read;
        self.is_full = self.next < self.end_offsets.readable && !self.is_loading();
        self.extend_bounds_to_batches();
        Ok(bytes_read)
    }

    /// A deliberate bug that skips a record. It is turned on only to check that tests detect it.
    fn skip_record_if_planted(&mut self) {
        let second = self.next.plus(1);
        if second < self.bounds.high_watermark()
            && quipu_failpoint::is_planted("plant.fetch.one-late")
        {
            self.next = second;
        }
    }

    /// Reads until a batch has records, even beyond `bytes_max`, and returns the bytes read.
    /// The client would otherwise need a round trip for each read that has no records.
    fn read_until_records(&mut self, bytes_max: usize) -> Result<usize, FetchError> {
        let must_return_batch = true;
        let mut bytes_read = 0;
        for _ in 0..EMPTY_READS_MAX {
            bytes_read +=
                self.read_once(bytes_max.saturating_sub(bytes_read), must_return_batch)?;
            let is_at_end = self.next >= self.end_offsets.readable;
            if self.has_records || is_at_end || self.load == LoadState::Awaited {
                break;
            }
        }
        Ok(bytes_read)
    }

    /// Adds the result of one [`Readable::read`] to the response, and returns its size in bytes.
    fn read_once(
        &mut self,
        bytes_max: usize,
        must_return_batch: bool,
    ) -> Result<usize, FetchError> {
        let outcome = self.source.read(self.next, bytes_max, must_return_batch)?;
        let Some(buffers) = self.accept(outcome) else { return Ok(0) };

        let mut bytes_read = 0;
        for buffer in buffers {
            bytes_read += buffer.len();
            self.push_batches(buffer);
        }
        Ok(bytes_read)
    }

    /// Updates the bounds if the read returned batches that were published after the bounds were
    /// checked. A response must not have batches above the high watermark that it reports.
    fn extend_bounds_to_batches(&mut self) {
        if self.next > self.end_offsets.readable {
            // The watch is not marked as seen, so that the long poll still notices the change.
            self.bounds = *self.watch.borrow();
            self.end_offsets = self.source.end_offsets(self.bounds);
        }
    }

    /// Adds concatenated batches to the response, and advances past them.
    fn push_batches(&mut self, buffer: Bytes) {
        for (header, length) in headers(&buffer) {
            let has_records = length > HEADER_BYTES;
            // Compaction may have removed all records of the batch from the requested offset on.
            let may_have_only_old_records = header.has_gaps() && header.base_offset < self.next;
            self.next = header.end_offset();
            self.has_records |= has_records;
            self.has_new_records |= has_records && !may_have_only_old_records;
        }
        self.batches.push(buffer);
    }

    /// Whether the response must list this partition: batches were read or are loading, there is a
    /// previous checksum or a redirect to return, or its bounds changed during the fetch.
    pub(super) fn has_something_to_report(&self) -> bool {
        !self.batches.is_empty()
            || self.is_loading()
            || self.previous_checksum.is_some()
            || self.read_replica.is_some()
            || self.bounds != self.first_bounds
    }

    /// This partition's part of the response.
    pub(super) fn finish(self) -> FetchedBatches {
        FetchedBatches {
            progress: self.bounds,
            last_stable: self.end_offsets.last_stable,
            is_loading: self.is_loading(),
            batches: self.batches,
            previous_checksum: self.previous_checksum,
            read_replica: self.read_replica,
        }
    }
}

/// The header and the length of each of several concatenated batches.
fn headers(mut batches: &[u8]) -> impl Iterator<Item = (BatchHeader, usize)> {
    std::iter::from_fn(move || {
        let header = BatchHeader::decode(batches)?;
        let length =
            BatchHeader::LENGTH_PREFIX_BYTES + usize::try_from(header.batch_length).ok()?;
        batches = batches.get(length..)?;
        Some((header, length))
    })
}
