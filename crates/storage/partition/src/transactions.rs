//! The transactions of one partition: those that are open, and those that were aborted
//! (docs/adr/2026-12-30-transactions.md).

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Buf, BufMut};
use quipu_types::limits::PARTICIPANT_TRANSACTIONS_MAX;
use quipu_types::record::{BatchHeader, ValidatedBatch};
use quipu_types::transaction::{Enlistment, ParticipantCommand, TransactionResult};
use quipu_types::{Offset, ProducerId, Progress, TimestampMs};

use crate::aborted::{PAGE_RANGES, Page, put_offset, take_offset};
use crate::error::AppendRefused;

/// A transaction that may write to the partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenTransaction {
    pub enlistment: Enlistment,
    /// The offset of its first batch, once it has one.
    pub first_offset: Option<Offset>,
}

/// The result of a coordinator's command.
pub(crate) enum Outcome {
    Rejected,
    Accepted,
    /// The command was accepted, and has ended a transaction with batches. The caller must append
    /// this marker.
    Marker(ValidatedBatch),
}

/// The replicated state of a partition's transactions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Transactions {
    open: BTreeMap<ProducerId, OpenTransaction>,
    /// The most recently aborted transactions, which do not fill a page yet and so are not in the
    /// log.
    aborted: Arc<Page>,
}

impl Transactions {
    pub(crate) const BYTES_MAX: usize = size_of::<u32>()
        + PARTICIPANT_TRANSACTIONS_MAX * (Enlistment::BYTES + size_of::<u64>())
        + Page::BYTES_MAX;

    pub(crate) fn aborted(&self) -> &Page {
        &self.aborted
    }

    /// Clears the record of aborted transactions. Tests use this to inject a bug.
    pub(crate) fn forget_aborted(&mut self) {
        self.aborted = Arc::default();
    }

    pub(crate) fn open(&self) -> Vec<OpenTransaction> {
        self.open.values().copied().collect()
    }

    /// The offset below which every transaction has ended.
    pub(crate) fn last_stable(&self, progress: Progress) -> Offset {
        let first_offsets = self.open.values().filter_map(|open| open.first_offset);
        first_offsets.fold(progress.high_watermark(), Offset::min).max(progress.log_start())
    }

    /// Rejects a transactional batch unless its transaction is open here. A late batch could
    /// otherwise begin a transaction that no coordinator ends (KIP-890).
    pub(crate) fn check(&self, batch: &BatchHeader) -> Result<(), AppendRefused> {
        if !batch.is_transactional() {
            return Ok(());
        }

        let is_open = self
            .open
            .get(&batch.producer_id)
            .is_some_and(|open| open.enlistment.epoch == batch.producer_epoch);
        if is_open || quipu_failpoint::is_planted("plant.transaction.entry-unchecked") {
            return Ok(());
        }
        Err(AppendRefused::NotInTransaction)
    }

    /// Records a batch that was appended. Only a transaction's first batch changes the state, and
    /// so copies the state if readers share it.
    pub(crate) fn record(self: &mut Arc<Self>, batch: &BatchHeader, base: Offset) {
        if batch.is_transactional()
            && let Some(OpenTransaction { enlistment, first_offset: None }) =
                self.open.get(&batch.producer_id).copied()
        {
            let open = OpenTransaction { enlistment, first_offset: Some(base) };
            Arc::make_mut(self).open.insert(batch.producer_id, open);
        }
    }

    /// Applies a command to a log that ends at `end`.
    pub(crate) fn apply(
        &mut self,
        command: ParticipantCommand,
        end: Offset,
        now: TimestampMs,
    ) -> Outcome {
        match command {
            ParticipantCommand::Enlist(enlistment) => self.enlist(enlistment, end, now),
            ParticipantCommand::End(key, result) => {
                if let Some(&open) = self.open.get(&key.producer)
                    && open.enlistment.key == key
                {
                    self.open.remove(&key.producer);
                    return self.finish(open, result, end, now);
                }
                // The transaction has ended already, or was never enlisted here.
                Outcome::Accepted
            }
        }
    }

    /// Opens a transaction, and aborts the same producer's older transaction if that is still open.
    fn enlist(&mut self, enlistment: Enlistment, end: Offset, now: TimestampMs) -> Outcome {
        let key = enlistment.key;
        if let Some(open) = self.open.get(&key.producer) {
            if open.enlistment.key == key {
                return Outcome::Accepted;
            }
            if open.enlistment.key > key {
                return Outcome::Rejected;
            }
        } else if self.open.len() >= PARTICIPANT_TRANSACTIONS_MAX {
            return Outcome::Rejected;
        }

        let replaced =
            self.open.insert(key.producer, OpenTransaction { enlistment, first_offset: None });
        debug_assert!(self.open.len() <= PARTICIPANT_TRANSACTIONS_MAX, "the table is bounded");
        match replaced {
            Some(older) => self.finish(older, TransactionResult::Abort, end, now),
            None => Outcome::Accepted,
        }
    }

    /// Creates the marker of a transaction that has ended, and records its range if it was aborted.
    fn finish(
        &mut self,
        transaction: OpenTransaction,
        result: TransactionResult,
        marker_offset: Offset,
        now: TimestampMs,
    ) -> Outcome {
        let Some(first_offset) = transaction.first_offset else { return Outcome::Accepted };
        debug_assert!(
            first_offset < marker_offset,
            "a marker follows the batches of its transaction"
        );

        let mut full_page = Vec::new();
        if result == TransactionResult::Abort {
            let page = Arc::make_mut(&mut self.aborted);
            page.ranges.insert((transaction.enlistment.key.producer, first_offset), marker_offset);
            if page.ranges.len() >= PAGE_RANGES {
                page.put(&mut full_page);
                *page = Page { previous: Some(marker_offset), ..Page::default() };
            }
        }
        Outcome::Marker(ValidatedBatch::marker(transaction.enlistment, result, now, &full_page))
    }

    /// Returns `None` if no transaction is open and none was ever aborted.
    pub(crate) fn encode(&self) -> Option<Vec<u8>> {
        if *self == Self::default() {
            return None;
        }

        let mut bytes = Vec::new();
        bytes.put_u32(u32::try_from(self.open.len()).expect("the open transactions are bounded"));
        for OpenTransaction { enlistment, first_offset } in self.open.values() {
            enlistment.put(&mut bytes);
            put_offset(&mut bytes, *first_offset);
        }
        self.aborted.put(&mut bytes);
        Some(bytes)
    }

    pub(crate) fn decode(mut bytes: &[u8], high_watermark: Offset) -> Option<Self> {
        let mut open = BTreeMap::new();
        for _ in 0..bytes.try_get_u32().ok()? {
            let enlistment = Enlistment::take(&mut bytes)?;
            if open.last_key_value().is_some_and(|(last, _)| *last >= enlistment.key.producer) {
                return None;
            }
            let first_offset = take_offset(&mut bytes, high_watermark).ok()?;
            open.insert(enlistment.key.producer, OpenTransaction { enlistment, first_offset });
        }

        let aborted = Arc::new(Page::decode(bytes, high_watermark)?);
        if open.len() > PARTICIPANT_TRANSACTIONS_MAX || aborted.ranges.len() >= PAGE_RANGES {
            return None;
        }

        // `encode` never writes the empty state, so bytes that decode to it are invalid.
        let transactions = Self { open, aborted };
        if transactions == Self::default() { None } else { Some(transactions) }
    }
}
