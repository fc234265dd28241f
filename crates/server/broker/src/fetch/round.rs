//! Reads one partition incrementally, over the rounds of a fetch.

use bytes::Bytes;
use quipu_partition::PartitionHandle;
use quipu_types::record::{BatchHeader, HEADER_BYTES};
use quipu_types::{Offset, Progress, ShardId};
use tokio::sync::watch;

use super::{FetchError, FetchedBatches};

/// The operations that a fetch needs from a partition. The trait lets fetch rounds be tested in
/// isolation.
pub(crate) trait Readable: Send + 'static {
    fn watch(&self) -> watch::Receiver<Progress>;
    /// The last stable offset, and the offset at which this reader must stop, both within `seen`.
    fn ends(&self, seen: Progress) -> (Offset, Offset) {
        (seen.high_watermark(), seen.high_watermark())
    }
    /// Reads whole batches starting at `from`, up to `bytes_max`. If `must_return_batch`, the first batch is
    /// returned even if it exceeds the limit; otherwise only the header of such a batch is read.
    /// Blocks.
    fn read(
        &self,
        from: Offset,
        bytes_max: usize,
        must_return_batch: bool,
    ) -> Result<Vec<Bytes>, FetchError>;
}

/// What a reader sees of transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Isolation {
    /// Nothing at or above the last stable offset, and aborted batches without their records.
    Committed,
    /// The stored batches.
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

    fn ends(&self, seen: Progress) -> (Offset, Offset) {
        let stable = self.handle.last_stable().min(seen.high_watermark());
        match self.isolation {
            Isolation::Committed => (stable, stable),
            Isolation::Uncommitted => (stable, seen.high_watermark()),
        }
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

/// How often one round reads on to find a batch that has records.
const EMPTY_READS_MAX: usize = 64;

/// A partition and the batches read from it so far.
pub(crate) struct Reader<R> {
    pub(super) shard: ShardId,
    pub(super) watch: watch::Receiver<Progress>,
    source: R,
    /// The offset to read next.
    next: Offset,
    bytes_max: usize,
    /// The partition's bounds at the first check and at the latest check.
    first_seen: Progress,
    seen: Progress,
    /// The result of [`Readable::ends`] for `seen`.
    last_stable: Offset,
    end: Offset,
    batches: Vec<Bytes>,
    bytes: usize,
    /// False while it has read only empty batches.
    pub(super) has_records: bool,
    /// False while all records that it has read may precede the requested offset.
    pub(super) has_new_records: bool,
    /// Whether the last read stopped before the end because the next batch did not fit.
    is_full: bool,
    previous_checksum: Option<u32>,
}

impl Reader<Source> {
    /// Reads the checksum of the batch before the first one to read. Blocks.
    pub(super) fn look_back(&mut self) -> Result<(), FetchError> {
        // An offset above the end must fail now, or the log could grow past it unchecked.
        self.survey()?;
        self.previous_checksum = self.source.handle.checksum_before(self.next);
        Ok(())
    }
}

impl<R: Readable> Reader<R> {
    pub(super) fn new(shard: ShardId, source: R, from: Offset, bytes_max: usize) -> Self {
        let watch = source.watch();
        let seen = *watch.borrow();
        let (last_stable, end) = source.ends(seen);
        Self {
            shard,
            watch,
            source,
            next: from,
            bytes_max,
            first_seen: seen,
            seen,
            last_stable,
            end,
            batches: Vec::new(),
            bytes: 0,
            has_records: false,
            has_new_records: false,
            is_full: false,
            previous_checksum: None,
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
    pub(super) fn survey(&mut self) -> Result<(), FetchError> {
        self.seen = *self.watch.borrow_and_update();
        (self.last_stable, self.end) = self.source.ends(self.seen);
        let log_start = self.seen.log_start();
        let high_watermark = self.seen.high_watermark();
        let is_within = log_start <= self.next && self.next <= high_watermark;
        // Batches that were read before the log start advanced are still served.
        if is_within || !self.is_empty() {
            Ok(())
        } else {
            Err(FetchError::OffsetOutOfRange { asked: self.next, log_start, high_watermark })
        }
    }

    pub(super) fn has_work(&self) -> bool {
        let is_readable = self.seen.log_start() <= self.next && self.next < self.end;
        is_readable && (self.bytes < self.bytes_max || self.is_empty())
    }

    /// Continues reading up to `left` bytes. Only the first batch of the whole response may exceed
    /// this limit. Returns the number of bytes read.
    pub(super) fn read(&mut self, left: usize, is_first: bool) -> Result<usize, FetchError> {
        let limit = left.min(self.bytes_left());
        if !self.has_work() {
            return Ok(0);
        }
        if limit == 0 && !is_first {
            self.is_full = true;
            return Ok(0);
        }

        let second = self.next.plus(1);
        if second < self.seen.high_watermark()
            && quipu_failpoint::is_planted("plant.fetch.one-late")
        {
            self.next = second;
        }

        let mut read = 0;
        // KafkaJS does not advance past a response that has only batches without records, so these do
        // not count as the first batch.
        for _ in 0..EMPTY_READS_MAX {
            for buffer in self.source.read(self.next, limit.saturating_sub(read), is_first)? {
                for (header, length) in headers(&buffer) {
                    let is_entered = header.has_gaps() && header.base_offset < self.next;
                    self.next = header.end_offset();
                    self.has_records |= length > HEADER_BYTES;
                    self.has_new_records |= length > HEADER_BYTES && !is_entered;
                }
                read += buffer.len();
                self.batches.push(buffer);
            }
            if !is_first || self.has_records || self.next >= self.end {
                break;
            }
        }

        self.bytes += read;
        self.is_full = self.next < self.end;
        if self.next > self.end {
            // More batches were published between the check of the bounds and the read. Take the
            // new bounds without marking the watch as seen, so that the long poll still notices the
            // change.
            self.seen = *self.watch.borrow();
            (self.last_stable, self.end) = self.source.ends(self.seen);
        }
        Ok(read)
    }

    /// Whether anything was read or the partition's bounds changed during the fetch.
    pub(super) fn has_news(&self) -> bool {
        !self.batches.is_empty() || self.previous_checksum.is_some() || self.seen != self.first_seen
    }

    /// This partition's part of the response.
    pub(super) fn finish(self) -> FetchedBatches {
        FetchedBatches {
            progress: self.seen,
            last_stable: self.last_stable,
            batches: self.batches,
            previous_checksum: self.previous_checksum,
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
