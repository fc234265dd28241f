//! Reads one partition incrementally. A fetch runs in *rounds*: it reads what is available, and
//! waits for the partitions to grow if that is not enough. A partition's *bounds* ([`Progress`])
//! are its log start and its high watermark.

use bytes::Bytes;
use quipu_partition::PartitionHandle;
use quipu_types::record::{BatchHeader, HEADER_BYTES};
use quipu_types::{NodeId, Offset, OffsetGaps, Progress, ShardId};
use tokio::sync::watch;

use super::{FetchError, FetchedBatches};

/// The operations that a fetch needs from a partition. The trait lets fetch rounds be tested in
/// isolation.
pub(crate) trait Readable: Send + 'static {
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
    ) -> Result<Vec<Bytes>, FetchError>;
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
    ) -> Result<Vec<Bytes>, FetchError> {
        let read = match (self.isolation, must_return_batch) {
            (Isolation::Committed, true) => PartitionHandle::read_committed,
            (Isolation::Committed, false) => PartitionHandle::read_committed_within,
            (Isolation::Uncommitted, true) => PartitionHandle::read,
            (Isolation::Uncommitted, false) => PartitionHandle::read_within,
        };
        read(&self.handle, from, bytes_max).map_err(|error| FetchError::from_read(&error, from))
    }
}

/// Maximum number of reads of a partition in one round, while they return only batches without
/// records. Compaction and aborted transactions can leave long runs of empty batches.
const EMPTY_READS_MAX: usize = 64;

/// A partition and the batches read from it so far.
pub(crate) struct Reader<R> {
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
    /// The follower to which the client is redirected. Nothing is read then.
    pub(super) read_replica: Option<NodeId>,
}

impl Reader<Source> {
    pub(super) fn gaps(&self) -> OffsetGaps {
        self.source.handle.gaps()
    }

    /// Reads the checksum of the batch before the first one to read. Blocks.
    pub(super) fn read_previous_checksum(&mut self) -> Result<(), FetchError> {
        // An offset above the high watermark has no previous batch, and must fail now. If the log
        // grew past it before the first read, the client would get records without the checksum by
        // which it detects a different log.
        self.refresh_bounds()?;
        self.previous_checksum = self.source.handle.checksum_before(self.next);
        Ok(())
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
        if self.read_replica.is_some() {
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
        self.is_full = self.next < self.end_offsets.readable;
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
            if self.has_records || self.next >= self.end_offsets.readable {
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
        let mut bytes_read = 0;
        for buffer in self.source.read(self.next, bytes_max, must_return_batch)? {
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

    /// Whether the response must list this partition: batches were read, there is a previous
    /// checksum or a redirect to return, or the partition's bounds changed during the fetch.
    pub(super) fn has_something_to_report(&self) -> bool {
        !self.batches.is_empty()
            || self.previous_checksum.is_some()
            || self.read_replica.is_some()
            || self.bounds != self.first_bounds
    }

    /// This partition's part of the response.
    pub(super) fn finish(self) -> FetchedBatches {
        FetchedBatches {
            progress: self.bounds,
            last_stable: self.end_offsets.last_stable,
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
