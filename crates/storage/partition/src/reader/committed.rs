//! The committed read, through which no reader sees an open or aborted transaction.

use std::cell::RefCell;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quipu_segment::{Defect, ReadError as LogError};
use quipu_types::record::{BatchHeader, ValidatedBatch};
use quipu_types::{Offset, Progress};

use super::{PartitionHandle, check_range};
use crate::aborted::{AbortedBatches, InvalidPage, Links};
use crate::error::ReadError;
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
enum PageError {
    Log(LogError),
    Invalid(InvalidPage),
}

impl From<InvalidPage> for PageError {
    fn from(error: InvalidPage) -> Self {
        Self::Invalid(error)
    }
}

impl PartitionHandle {
    /// Reads the transactions under the lock of the progress, so that both match.
    pub(super) fn stable_view(&self) -> StableView {
        let progress = self.published.borrow();
        let transactions = Arc::clone(&self.transactions.published.lock());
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
        self.read_without_aborted(from, |until| self.log.read(from, until, bytes_max))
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
        self.read_without_aborted(from, |until| self.log.read_within(from, until, bytes_max))
    }

    fn read_without_aborted(
        &self,
        from: Offset,
        read_until: impl FnOnce(Offset) -> Result<Vec<Bytes>, LogError>,
    ) -> Result<Vec<Bytes>, ReadError> {
        let StableView { progress, last_stable: mut until, transactions } = self.stable_view();
        check_range(from, progress)?;
        if from >= until {
            return Ok(Vec::new());
        }
        if quipu_failpoint::is_planted("plant.transaction.read-too-far") {
            until = until.plus(1).min(progress.high_watermark());
        }

        let is_aborted = self.aborted_check(transactions);
        let read_error = |error| self.map_read_error(error, from);
        let mut batches = read_until(until).map_err(read_error)?;
        for batch in &mut batches {
            let header = BatchHeader::decode(batch).expect("it was verified when it was read");
            if is_aborted(&header).map_err(read_error)? {
                *batch = ValidatedBatch::emptied(&header).bytes().clone();
            }
        }
        Ok(batches)
    }

    /// The offset of a page of aborted ranges that a reader has found damaged since the last call.
    /// The repair needs this offset, because the reader reports only the offset that it wanted to
    /// read, where the log is intact.
    #[must_use]
    pub fn take_damaged_page(&self) -> Option<Offset> {
        self.transactions.damaged_page.lock().take()
    }

    /// Returns a function that checks whether a batch below the last stable offset of `state` is
    /// aborted. That function may block on the disk.
    pub(super) fn aborted_check(
        &self,
        state: Arc<Transactions>,
    ) -> impl Fn(&BatchHeader) -> Result<bool, LogError> {
        let links = Arc::clone(&self.transactions.links);
        let aborted = RefCell::new(AbortedBatches::with_links(state, links));

        move |batch| match aborted.borrow_mut().contains(batch, |at| self.read_page(at)) {
            Ok(is_aborted) => Ok(is_aborted),
            Err(PageError::Log(error)) => Err(error),
            Err(PageError::Invalid(InvalidPage(at))) => {
                Err(self.log.corruption_at(at, Defect::AbortedPage))
            }
        }
    }

    /// Reads the page of aborted ranges from the marker at `offset`.
    fn read_page(&self, offset: Offset) -> Result<Bytes, PageError> {
        // A read returns its first batch whatever the size limit.
        let bytes_max = 1;
        let result = self.log.read(offset, offset.plus(1), bytes_max);
        if let Err(LogError::Corruption(_)) = result {
            *self.transactions.damaged_page.lock() = Some(offset);
        }

        let invalid = InvalidPage(offset);
        let stored = result.map_err(PageError::Log)?.pop().ok_or(invalid)?;
        let marker = ValidatedBatch::parse(stored).map_err(|_| invalid)?;
        Ok(marker.page().ok_or(invalid)?)
    }
}
