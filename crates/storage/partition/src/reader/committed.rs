//! The committed read, through which no reader sees an open or aborted transaction.

use std::cell::RefCell;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quipu_segment::{Defect, ReadError as LogError};
use quipu_types::record::{BatchHeader, ValidatedBatch};
use quipu_types::slices::copy_if_sparse;
use quipu_types::{Offset, Progress};

use super::tiers::Limit;
use super::{PartitionHandle, check_range};
use crate::aborted::{AbortedBatches, InvalidPage, Links};
use crate::archive::ColdRead;
use crate::error::{ArchiveError, ReadError};
use crate::transactions::{OpenTransaction, Transactions};

/// What a partition shares with its readers about transactions.
#[derive(Debug)]
pub(crate) struct SharedTransactions {
    published: Mutex<Arc<Transactions>>,
    /// The last stable offset of the durable checkpoint.
    durable_last_stable: Mutex<Offset>,
    links: Links,
    damaged_page: Mutex<Option<Offset>>,
}

impl SharedTransactions {
    pub(crate) fn new(state: Arc<Transactions>, durable_last_stable: Offset) -> Self {
        Self {
            published: Mutex::new(state),
            durable_last_stable: Mutex::new(durable_last_stable),
            links: Links::default(),
            damaged_page: Mutex::default(),
        }
    }

    pub(crate) fn publish(&self, state: &Arc<Transactions>) {
        *self.published.lock() = Arc::clone(state);
    }

    /// Notes the offsets of a checkpoint that has become durable.
    pub(crate) fn mark_checkpoint_durable(&self, log_start: Offset, last_stable: Offset) {
        *self.durable_last_stable.lock() = last_stable;
        self.links.lock().retain(|page, _| *page >= log_start);
    }

    pub(super) fn durable_last_stable(&self) -> Offset {
        *self.durable_last_stable.lock()
    }
}

/// The published state of a partition at one moment.
pub(super) struct StableView {
    pub(super) progress: Progress,
    pub(super) last_stable: Offset,
    pub(super) transactions: Arc<Transactions>,
}

/// Why a page of aborted ranges cannot be read.
enum PageError<E> {
    Read(E),
    Invalid(InvalidPage),
}

impl<E> From<InvalidPage> for PageError<E> {
    fn from(error: InvalidPage) -> Self {
        Self::Invalid(error)
    }
}

impl PartitionHandle {
    /// Reads the transactions under the lock of the progress, so that both match.
    pub(super) fn stable_view(&self) -> StableView {
        let progress = self.shared.published.borrow();
        let transactions = Arc::clone(&self.shared.transactions.published.lock());
        StableView {
            progress: *progress,
            last_stable: transactions.last_stable(*progress),
            transactions,
        }
    }

    /// The offset below which every transaction has ended. It is between the log start and the high
    /// watermark, and changes only together with them.
    #[must_use]
    pub fn last_stable(&self) -> Offset {
        self.stable_view().last_stable
    }

    /// The transactions that have not ended in the partition.
    #[must_use]
    pub fn open_transactions(&self) -> Vec<OpenTransaction> {
        self.stable_view().transactions.open()
    }

    /// Like [`Self::read`], but ends at the last stable offset, and returns each aborted batch as an
    /// empty one. Its stored size counts against `bytes_max`. Markers are returned as they are.
    ///
    /// # Errors
    /// As [`Self::read`]. An offset between the last stable offset and the high watermark is in
    /// range, and has no batches yet.
    pub fn read_committed(&self, from: Offset, bytes_max: usize) -> Result<Vec<Bytes>, ReadError> {
        self.read_without_aborted(from, Limit::Soft(bytes_max))
    }

    /// Like [`Self::read_committed`], with the limit of [`Self::read_within`].
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn read_committed_within(
        &self,
        from: Offset,
        bytes_max: usize,
    ) -> Result<Vec<Bytes>, ReadError> {
        self.read_without_aborted(from, Limit::Hard(bytes_max))
    }

    fn read_without_aborted(&self, from: Offset, limit: Limit) -> Result<Vec<Bytes>, ReadError> {
        let StableView { progress, last_stable: mut until, transactions } = self.stable_view();
        check_range(from, progress)?;
        if from >= until {
            return Ok(Vec::new());
        }
        if quipu_failpoint::is_planted("plant.transaction.read-too-far") {
            until = until.plus(1).min(progress.high_watermark());
        }

        let local = self.unless_released(from, || {
            let batches = self.read_segments(from, until, limit)?;
            without_aborted(batches, self.aborted_check(Arc::clone(&transactions)))
        });
        if let Some(result) = local {
            return result;
        }

        let mut cold = self.cold_read();
        let batches = cold.batches(limit.block_read(from, until))?;
        let links = Arc::clone(&self.shared.transactions.links);
        let mut aborted = AbortedBatches::with_links(transactions, links);
        without_aborted(batches, |batch| {
            self.is_archived_batch_aborted(batch, &mut aborted, &mut cold)
        })
    }

    /// The pages that follow an archived batch may be in either tier.
    fn is_archived_batch_aborted(
        &self,
        batch: &BatchHeader,
        aborted: &mut AbortedBatches,
        cold: &mut ColdRead<'_>,
    ) -> Result<bool, ReadError> {
        let read_page = |at| {
            let local = self.unless_released(at, || self.read_marker(at));
            page_of(at, local.unwrap_or_else(|| cold.one_batch(at)))
        };

        match aborted.contains(batch, read_page) {
            Ok(is_aborted) => Ok(is_aborted),
            Err(PageError::Read(error)) => Err(error),
            Err(PageError::Invalid(page)) => {
                let url = format!("of partition {}", self.shared.id);
                Err(ArchiveError::Damaged { url, cause: page.to_string() }.into())
            }
        }
    }

    /// The offset of a page of aborted ranges that a reader has found damaged since the last call.
    /// The repair needs this offset, because the reader reports only the offset that it wanted to
    /// read, where the log is intact.
    #[must_use]
    pub fn take_damaged_page(&self) -> Option<Offset> {
        self.shared.transactions.damaged_page.lock().take()
    }

    /// Returns a function that checks whether a batch below the last stable offset of `state` is
    /// aborted. That function may block on the disk.
    pub(super) fn aborted_check(
        &self,
        state: Arc<Transactions>,
    ) -> impl Fn(&BatchHeader) -> Result<bool, LogError> {
        let links = Arc::clone(&self.shared.transactions.links);
        let aborted = RefCell::new(AbortedBatches::with_links(state, links));

        move |batch| match aborted
            .borrow_mut()
            .contains(batch, |at| page_of(at, self.read_marker(at)))
        {
            Ok(is_aborted) => Ok(is_aborted),
            Err(PageError::Read(error)) => Err(error),
            Err(PageError::Invalid(InvalidPage(at))) => {
                Err(self.shared.log.corruption_at(at, Defect::AbortedPage))
            }
        }
    }

    /// Reads a marker with a page of aborted ranges from the segments.
    fn read_marker(&self, offset: Offset) -> Result<Vec<Bytes>, LogError> {
        // A read returns its first batch whatever the size limit.
        let bytes_max = 1;
        let result = self.shared.log.read(offset, offset.plus(1), bytes_max);
        if let Err(LogError::Corruption(_)) = result {
            *self.shared.transactions.damaged_page.lock() = Some(offset);
        }
        result
    }
}

/// The page in the marker that was read at `offset`.
fn page_of<E>(offset: Offset, read: Result<Vec<Bytes>, E>) -> Result<Bytes, PageError<E>> {
    let invalid = InvalidPage(offset);
    let stored = read.map_err(PageError::Read)?.pop().ok_or(invalid)?;
    let marker = ValidatedBatch::parse(stored).map_err(|_| invalid)?;
    Ok(marker.page().ok_or(invalid)?)
}

/// Empties the aborted batches. If the check fails after the first batch, the result ends there, and
/// the next read reports the error.
fn without_aborted<E>(
    mut batches: Vec<Bytes>,
    mut is_aborted: impl FnMut(&BatchHeader) -> Result<bool, E>,
) -> Result<Vec<Bytes>, E> {
    let stored_bytes: usize = batches.iter().map(Bytes::len).sum();
    let mut kept_bytes = 0;
    let mut checked_count = 0;
    for batch in &mut batches {
        let header = BatchHeader::decode(batch).expect("it was verified when it was read");
        match is_aborted(&header) {
            Ok(false) => kept_bytes += batch.len(),
            Ok(true) => *batch = ValidatedBatch::emptied(&header).bytes().clone(),
            Err(error) if checked_count == 0 => return Err(error),
            Err(_) => break,
        }
        checked_count += 1;
    }

    batches.truncate(checked_count);

    // The kept batches may share a buffer with the others.
    copy_if_sparse(&mut batches, kept_bytes, stored_bytes);
    Ok(batches)
}

#[cfg(test)]
mod tests {
    use quipu_types::TimestampMs;
    use quipu_types::record::{BatchBuilder, Record};

    use super::*;

    #[test]
    fn a_read_with_many_aborted_batches_does_not_keep_their_buffer() {
        let mut builder = BatchBuilder::new(TimestampMs::new(0));
        builder.push(&Record::default()).unwrap();
        let batch = builder.finish_plain().bytes().to_vec();

        for (aborted_count, is_copy) in [(0, false), (2, false), (3, true)] {
            let buffer = Bytes::from(batch.repeat(16));
            let stored = buffer.chunks(batch.len()).map(|it| buffer.slice_ref(it)).collect();
            let mut checked_count = 0;
            let is_aborted = |_: &BatchHeader| {
                checked_count += 1;
                Ok::<bool, ()>(checked_count <= aborted_count)
            };

            let read = without_aborted(stored, is_aborted).unwrap();

            assert_eq!(buffer.is_unique(), is_copy, "{aborted_count} aborted");
            assert_eq!(read[15], batch);
        }
    }
}
