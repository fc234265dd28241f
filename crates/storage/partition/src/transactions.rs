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

/// A transaction that may write to the partition, and the offset of its first batch.
pub type OpenTransaction = (Enlistment, Option<Offset>);

/// The replicated state of a partition's transactions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Transactions {
    open: BTreeMap<ProducerId, OpenTransaction>,
    /// The page that is not full yet.
    aborted: Arc<Page>,
}

impl Transactions {
    pub(crate) const BYTES_MAX: usize =
        4 + PARTICIPANT_TRANSACTIONS_MAX * (Enlistment::BYTES + 8) + Page::BYTES_MAX;

    pub(crate) fn aborted(&self) -> &Page {
        &self.aborted
    }

    /// Tests use this to inject a bug.
    pub(crate) fn forget_aborted(&mut self) {
        self.aborted = Arc::default();
    }

    pub(crate) fn open(&self) -> Vec<OpenTransaction> {
        self.open.values().copied().collect()
    }

    /// The offset below which every transaction has ended.
    pub(crate) fn last_stable(&self, log: Progress) -> Offset {
        let firsts = self.open.values().filter_map(|(_, first)| *first);
        firsts.fold(log.high_watermark(), Offset::min).max(log.log_start())
    }

    /// Rejects a transactional batch unless its transaction is open here. A late batch could
    /// otherwise begin a transaction that no coordinator ends (KIP-890).
    pub(crate) fn check(&self, batch: &BatchHeader) -> Result<(), AppendRefused> {
        let is_open = || {
            self.open
                .get(&batch.producer_id)
                .is_some_and(|(it, _)| it.epoch == batch.producer_epoch)
                || quipu_failpoint::is_planted("plant.transaction.entry-unchecked")
        };
        if !batch.is_transactional() || is_open() {
            return Ok(());
        }
        Err(AppendRefused::NotInTransaction)
    }

    /// Notes a batch that was appended. It copies a shared state only for a transaction's first.
    pub(crate) fn record(self: &mut Arc<Self>, batch: &BatchHeader, base: Offset) {
        if batch.is_transactional()
            && let Some((enlisted, None)) = self.open.get(&batch.producer_id).copied()
        {
            Arc::make_mut(self).open.insert(batch.producer_id, (enlisted, Some(base)));
        }
    }

    /// Applies a command. Returns whether it was accepted, and the marker that the caller must
    /// append at `end`, if the command has ended a transaction with batches.
    pub(crate) fn apply(
        &mut self,
        command: ParticipantCommand,
        end: Offset,
        now: TimestampMs,
    ) -> (bool, Option<ValidatedBatch>) {
        match command {
            ParticipantCommand::Enlist(new) => {
                let is_full = self.open.len() >= PARTICIPANT_TRANSACTIONS_MAX;
                match self.open.get(&new.key.producer) {
                    Some((old, _)) if old.key >= new.key => (old.key == new.key, None),
                    None if is_full => (false, None),
                    Some(_) | None => {
                        let old = self.open.insert(new.key.producer, (new, None));
                        let abort = |old| self.marker(old, TransactionResult::Abort, end, now);
                        (true, old.and_then(abort))
                    }
                }
            }
            ParticipantCommand::End(key, result) => {
                let is_open = self.open.get(&key.producer).is_some_and(|(it, _)| it.key == key);
                let ended = if is_open { self.open.remove(&key.producer) } else { None };
                (true, ended.and_then(|ended| self.marker(ended, result, end, now)))
            }
        }
    }

    fn marker(
        &mut self,
        (ended, first): OpenTransaction,
        result: TransactionResult,
        at: Offset,
        now: TimestampMs,
    ) -> Option<ValidatedBatch> {
        let first = first?;
        debug_assert!(first < at, "a marker follows the batches of its transaction");

        let mut full = Vec::new();
        if result == TransactionResult::Abort {
            let page = Arc::make_mut(&mut self.aborted);
            page.ranges.insert((ended.key.producer, first), at);
            if page.ranges.len() >= PAGE_RANGES {
                page.put(&mut full);
                *page = Page { previous: Some(at), ..Page::default() };
            }
        }
        Some(ValidatedBatch::marker(ended, result, now, &full))
    }

    /// Returns `None` if no transaction is open and none was ever aborted.
    pub(crate) fn encode(&self) -> Option<Vec<u8>> {
        let mut bytes = Vec::new();
        bytes.put_u32(u32::try_from(self.open.len()).expect("the open transactions are bounded"));
        for (enlisted, first) in self.open.values() {
            enlisted.put(&mut bytes);
            put_offset(&mut bytes, *first);
        }
        self.aborted.put(&mut bytes);
        (*self != Self::default()).then_some(bytes)
    }

    pub(crate) fn decode(mut bytes: &[u8], high_watermark: Offset) -> Option<Self> {
        let mut open = BTreeMap::new();
        for _ in 0..bytes.try_get_u32().ok()? {
            let enlisted = Enlistment::take(&mut bytes)?;
            if open.last_key_value().is_some_and(|(last, _)| *last >= enlisted.key.producer) {
                return None;
            }
            let first = take_offset(&mut bytes, high_watermark)?;
            open.insert(enlisted.key.producer, (enlisted, first));
        }

        let aborted = Arc::new(Page::decode(bytes, high_watermark)?);
        let fits = open.len() <= PARTICIPANT_TRANSACTIONS_MAX && aborted.ranges.len() < PAGE_RANGES;
        let decoded = Self { open, aborted };
        (fits && decoded != Self::default()).then_some(decoded)
    }
}
