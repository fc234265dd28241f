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
    settled: Mutex<Offset>,
    links: Links,
    damaged_page: Mutex<Option<Offset>>,
}

impl SharedTransactions {
    pub(crate) fn new(state: Arc<Transactions>, settled: Offset) -> Self {
        Self {
            published: Mutex::new(state),
            settled: Mutex::new(settled),
            links: Links::default(),
            damaged_page: Mutex::default(),
        }
    }

    pub(crate) fn publish(&self, state: &Arc<Transactions>) {
        *self.published.lock() = Arc::clone(state);
    }

    /// Notes the offsets of a checkpoint that has become durable.
    pub(crate) fn settle(&self, log_start: Offset, last_stable: Offset) {
        *self.settled.lock() = last_stable;
        self.links.lock().retain(|page, _| *page >= log_start);
    }

    pub(super) fn settled(&self) -> Offset {
        *self.settled.lock()
    }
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
    /// The progress, the last stable offset and the transactions, all of one moment.
    pub(super) fn stable(&self) -> (Progress, Offset, Arc<Transactions>) {
        let progress = self.published.borrow();
        let transactions = Arc::clone(&self.transactions.published.lock());
        (*progress, transactions.last_stable(*progress), transactions)
    }

    /// The offset below which every transaction has ended. It is between the log start and the high
    /// watermark, and changes only together with them.
    #[must_use]
    pub fn last_stable(&self) -> Offset {
        self.stable().1
    }

    /// The transactions that have not ended in the partition.
    #[must_use]
    pub fn open_transactions(&self) -> Vec<OpenTransaction> {
        self.stable().2.open()
    }

    /// Like [`Self::read`], but ends at the last stable offset, and returns each aborted batch as an
    /// empty one. Its stored size counts against `bytes_max`. Markers are returned as they are.
    ///
    /// # Errors
    /// As [`Self::read`]. An offset between the last stable offset and the high watermark is in
    /// range, and has no batches yet.
    pub fn read_committed(&self, from: Offset, bytes_max: usize) -> Result<Vec<Bytes>, ReadError> {
        self.committed(from, |until| self.log.read(from, until, bytes_max))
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
        self.committed(from, |until| self.log.read_within(from, until, bytes_max))
    }

    fn committed(
        &self,
        from: Offset,
        read_until: impl FnOnce(Offset) -> Result<Vec<Bytes>, LogError>,
    ) -> Result<Vec<Bytes>, ReadError> {
        let (progress, mut until, transactions) = self.stable();
        check_range(from, progress)?;
        if from >= until {
            return Ok(Vec::new());
        }
        if quipu_failpoint::is_planted("plant.transaction.read-too-far") {
            until = until.plus(1).min(progress.high_watermark());
        }

        let is_aborted = self.is_aborted(transactions);
        let hide_aborted = |mut batches: Vec<Bytes>| {
            for batch in &mut batches {
                let header = BatchHeader::decode(batch).expect("it was verified when it was read");
                if is_aborted(&header)? {
                    *batch = ValidatedBatch::emptied(&header).bytes().clone();
                }
            }
            Ok(batches)
        };

        read_until(until).and_then(hide_aborted).map_err(|error| self.map_read_error(error, from))
    }

    /// The offset of a page of aborted ranges that a reader has found damaged since the last call. That
    /// reader reports its own offset, at which nothing needs repair.
    #[must_use]
    pub fn take_damaged_page(&self) -> Option<Offset> {
        self.transactions.damaged_page.lock().take()
    }

    /// A check for the batches below the last stable offset of `state`. It may block on the disk.
    pub(super) fn is_aborted(
        &self,
        state: Arc<Transactions>,
    ) -> impl Fn(&BatchHeader) -> Result<bool, LogError> {
        let links = Arc::clone(&self.transactions.links);
        let aborted = RefCell::new(AbortedBatches::with_links(state, links));

        let read_page = |at: Offset| {
            let read = self.log.read(at, at.plus(1), 1);
            if let Err(LogError::Corruption(_)) = read {
                *self.transactions.damaged_page.lock() = Some(at);
            }
            let marker = read.map_err(PageError::Log)?.pop();
            let page = marker.and_then(|marker| ValidatedBatch::parse(marker).ok()?.page());
            page.ok_or(PageError::Invalid(InvalidPage(at)))
        };

        move |batch| match aborted.borrow_mut().contains(batch, read_page) {
            Ok(is_aborted) => Ok(is_aborted),
            Err(PageError::Log(error)) => Err(error),
            Err(PageError::Invalid(InvalidPage(at))) => {
                Err(self.log.corruption_at(at, Defect::AbortedPage))
            }
        }
    }
}
