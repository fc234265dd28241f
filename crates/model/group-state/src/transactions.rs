//! The transactional ids that a shard coordinates (KIP-98, docs/adr/2026-12-30-transactions.md).
//!
//! An id has one producer id and epoch, and at most one unfinished transaction. The result of a
//! transaction is final once it is stored here. The leader then sends it to the participants.

use std::collections::{BTreeMap, BTreeSet};

use quipu_types::transaction::{TransactionKey, TransactionResult};
use quipu_types::{PartitionId, ProducerEpoch, ProducerId, TimestampMs, limits};
use serde::{Deserialize, Serialize};

use crate::{GroupName, Outcome, Refusal};

/// An id must have been idle for this long before a new one may evict it. Unit: milliseconds.
const IDLE_MS_MIN: i64 = 3_600_000;
/// The highest epoch that a producer gets. It is one below the maximum, so that the epoch can still
/// be raised to fence that producer.
const EPOCH_MAX: i16 = i16::MAX - 1;

/// A producer id and its epoch.
pub type Producer = (ProducerId, ProducerEpoch);

/// A change to one transactional id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum TransactionCommand {
    /// Raises the epoch, which fences earlier producers, and aborts the open transaction.
    Init {
        /// How long a transaction may stay open. Unit: milliseconds.
        timeout_ms: u32,
        /// The id and the epoch that the producer has used so far, unless it has just started.
        current: Option<Producer>,
        /// The producer id to use if a new one is needed.
        fresh: ProducerId,
        /// A producer id that belongs to another principal. If the transactional id has it, a new
        /// producer gets `fresh` instead.
        foreign: Option<ProducerId>,
    },
    /// Adds participants, and opens a transaction if none is open.
    Add {
        /// The producer.
        by: Producer,
        /// The partitions that it writes to.
        partitions: BTreeSet<PartitionId>,
        /// The group whose positions it changes.
        group: Option<GroupName>,
    },
    /// Stores the result of the latest transaction.
    End {
        /// The producer.
        by: Producer,
        /// The number of the transaction, if the producer knows it.
        number: Option<u64>,
        /// The result.
        result: TransactionResult,
    },
    /// Aborts the open transaction without its producer, and raises the epoch.
    Abort {
        /// The transaction, or `None` for whichever is open.
        key: Option<TransactionKey>,
    },
    /// Records that every participant has applied the result.
    Ended {
        /// The transaction.
        key: TransactionKey,
    },
}

/// The state of one transactional id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TransactionalId {
    pub producer: ProducerId,
    pub epoch: ProducerEpoch,
    /// How long a transaction may stay open. Unit: milliseconds.
    pub timeout_ms: u32,
    /// Its latest transaction, which may be of an earlier epoch.
    pub latest: Option<Transaction>,
    /// The producer id and epoch from before the epoch was last raised, unless another producer has
    /// taken over. A producer that still has them is not fenced in `Init`, but gets the current
    /// epoch (KIP-360, KIP-588).
    previous: Option<Producer>,
    /// Whether `previous` has requested the abort of its transaction, and so knows the result.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_previous_aborted: bool,
    used_at: TimestampMs,
}

/// One transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Transaction {
    pub key: TransactionKey,
    /// The epoch of its producer.
    pub epoch: ProducerEpoch,
    pub began_at: TimestampMs,
    pub state: TransactionState,
    /// The partitions that have to apply its result. Empty once it has ended.
    pub partitions: BTreeSet<PartitionId>,
    /// The groups that have to apply its result. Empty once it has ended.
    pub groups: BTreeSet<GroupName>,
}

/// How far a transaction has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TransactionState {
    /// Its producer may write, and may add participants.
    Open,
    /// Its result is final, but some participants may not have it yet.
    Ending(TransactionResult),
    /// Every participant has its result.
    Ended(TransactionResult),
}

/// Every transactional id of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Transactions {
    ids: BTreeMap<GroupName, TransactionalId>,
    /// The ids with an unfinished transaction.
    busy: BTreeSet<GroupName>,
    /// The ids without an unfinished transaction, the longest idle first.
    idle: BTreeSet<(TimestampMs, GroupName)>,
}

impl Transactions {
    pub(crate) fn new(ids: BTreeMap<GroupName, TransactionalId>) -> Self {
        let mut transactions = Self::default();
        for (id, row) in ids {
            transactions.put(id, row);
        }
        transactions
    }

    /// One id.
    #[must_use]
    pub fn get(&self, id: &GroupName) -> Option<&TransactionalId> {
        self.ids.get(id)
    }

    /// All ids.
    #[must_use]
    pub const fn all(&self) -> &BTreeMap<GroupName, TransactionalId> {
        &self.ids
    }

    /// The transactions that are open or ending.
    pub fn unfinished(&self) -> impl Iterator<Item = (&GroupName, &TransactionalId, &Transaction)> {
        let rows = self.busy.iter().filter_map(|id| self.ids.get_key_value(id));
        rows.filter_map(|(id, row)| Some((id, row, row.unfinished()?)))
    }

    /// Applies a command. Returns its outcome, and the id that was evicted for a new one.
    pub(crate) fn apply(
        &mut self,
        now: TimestampMs,
        id: &GroupName,
        command: TransactionCommand,
    ) -> Result<(Outcome, Option<GroupName>), Refusal> {
        let Some(mut row) = self.remove(id) else {
            let TransactionCommand::Init { timeout_ms, fresh: producer, .. } = command else {
                return Err(Refusal::UnknownProducer { id: id.clone() });
            };

            let evicted = self.evict(now)?;
            let epoch = ProducerEpoch::new(0);
            let row = TransactionalId {
                producer,
                epoch,
                timeout_ms,
                latest: None,
                previous: None,
                has_previous_aborted: false,
                used_at: now,
            };
            self.put(id.clone(), row);
            return Ok((Outcome::Producer((producer, epoch)), evicted));
        };

        let outcome = row.apply(now, id, command);
        if outcome.is_ok() {
            row.used_at = row.used_at.max(now);
        }
        self.put(id.clone(), row);
        Ok((outcome?, None))
    }

    /// If the shard is at its limit, deletes the id that has been idle longest, and returns it.
    fn evict(&mut self, now: TimestampMs) -> Result<Option<GroupName>, Refusal> {
        let limit = limits::TRANSACTIONAL_IDS_PER_SHARD_MAX;
        if self.ids.len() < limit {
            return Ok(None);
        }

        let (_, id) = self
            .idle
            .first()
            .filter(|(used_at, _)| now.get().saturating_sub(used_at.get()) >= IDLE_MS_MIN)
            .cloned()
            .ok_or(Refusal::TooManyTransactionalIds { limit })?;
        self.remove(&id);
        Ok(Some(id))
    }

    fn remove(&mut self, id: &GroupName) -> Option<TransactionalId> {
        let row = self.ids.remove(id)?;
        self.busy.remove(id);
        self.idle.remove(&(row.used_at, id.clone()));
        Some(row)
    }

    fn put(&mut self, id: GroupName, row: TransactionalId) {
        if row.unfinished().is_some() {
            self.busy.insert(id.clone());
        } else {
            self.idle.insert((row.used_at, id.clone()));
        }
        self.ids.insert(id, row);
        debug_assert_eq!(self.busy.len() + self.idle.len(), self.ids.len(), "each id is indexed");
    }
}

impl TransactionalId {
    /// Its transaction, if that is open or ending.
    #[must_use]
    pub fn unfinished(&self) -> Option<&Transaction> {
        self.latest.as_ref().filter(|it| !matches!(it.state, TransactionState::Ended(_)))
    }

    /// Its current producer.
    #[must_use]
    pub const fn current(&self) -> Producer {
        (self.producer, self.epoch)
    }

    fn apply(
        &mut self,
        now: TimestampMs,
        id: &GroupName,
        command: TransactionCommand,
    ) -> Result<Outcome, Refusal> {
        match command {
            TransactionCommand::Init { timeout_ms, current, fresh, foreign } => {
                let is_behind = current.is_some_and(|current| current != self.current());
                if is_behind && current != self.previous {
                    return Err(Refusal::Fenced { id: id.clone() });
                }

                // If the caller is behind, the epoch has already been raised for it, so it gets the
                // current epoch, unless that is above `EPOCH_MAX`.
                if !is_behind || self.epoch.get() > EPOCH_MAX {
                    self.raise_epoch(current);
                }
                if self.epoch.get() > EPOCH_MAX {
                    self.producer = fresh;
                    self.epoch = ProducerEpoch::new(0);
                } else if foreign == Some(self.producer) && !is_behind {
                    // Only the producer id changes. The epoch must stay above 0, from which Flink
                    // concludes that the transactional id has been used.
                    self.producer = fresh;
                }
                self.timeout_ms = timeout_ms;
                Ok(Outcome::Producer(self.current()))
            }
            TransactionCommand::Add { by, partitions, group } => {
                // Adding a group is the first step of a commit in Kafka Streams, which then
                // recovers only from `Fenced`.
                let may_be_committing = group.is_some() && !self.has_previous_aborted;
                if self.previous == Some(by) && !may_be_committing {
                    return Err(Refusal::EpochExpired { id: id.clone() });
                }
                self.check_producer(id, by)?;
                self.add_participants(now, id, partitions, group).map(Outcome::Transaction)
            }
            // Kafka's Java client aborts before it requests the next epoch. Raising the epoch has
            // aborted its transaction, so this only repeats the stored result.
            TransactionCommand::End { by, number, result: TransactionResult::Abort }
                if self.previous == Some(by) =>
            {
                let key = self.store_result(id, by, number, TransactionResult::Abort)?;
                self.has_previous_aborted = true;
                Ok(Outcome::Transaction(key))
            }
            TransactionCommand::End { by, number, result } => {
                self.check_producer(id, by)?;
                self.store_result(id, by, number, result).map(Outcome::Transaction)
            }
            TransactionCommand::Abort { key } => {
                let open_key = self
                    .unfinished()
                    .filter(|latest| latest.state == TransactionState::Open)
                    .map(|open| open.key)
                    .filter(|open_key| key.is_none_or(|key| key == *open_key))
                    .ok_or_else(|| Refusal::NoTransaction { id: id.clone() })?;
                self.raise_epoch(Some(self.current()));
                Ok(Outcome::Transaction(open_key))
            }
            TransactionCommand::Ended { key } => {
                if let Some(latest) = self.latest.as_mut().filter(|it| it.key == key)
                    && let TransactionState::Ending(result) = latest.state
                {
                    latest.state = TransactionState::Ended(result);
                    latest.partitions.clear();
                    latest.groups.clear();
                }
                Ok(Outcome::Transaction(key))
            }
        }
    }

    fn store_result(
        &mut self,
        id: &GroupName,
        (producer, epoch): Producer,
        number: Option<u64>,
        result: TransactionResult,
    ) -> Result<TransactionKey, Refusal> {
        let latest = self
            .latest
            .as_mut()
            .filter(|latest| latest.key.producer == producer && latest.epoch == epoch)
            .filter(|latest| number.is_none_or(|number| number == latest.key.number))
            .ok_or_else(|| Refusal::NoTransaction { id: id.clone() })?;

        match latest.state {
            TransactionState::Open => latest.state = TransactionState::Ending(result),
            TransactionState::Ending(stored) | TransactionState::Ended(stored) => {
                if stored != result {
                    return Err(Refusal::OtherResult { id: id.clone(), stored });
                }
            }
        }
        Ok(latest.key)
    }

    fn check_producer(&self, id: &GroupName, (producer, epoch): Producer) -> Result<(), Refusal> {
        if producer != self.producer {
            return Err(Refusal::UnknownProducer { id: id.clone() });
        }
        if epoch != self.epoch || epoch.get() > EPOCH_MAX {
            return Err(Refusal::Fenced { id: id.clone() });
        }
        Ok(())
    }

    /// Raises the epoch, and aborts the transaction that the earlier epoch has left open.
    fn raise_epoch(&mut self, previous: Option<Producer>) {
        self.epoch = ProducerEpoch::new(self.epoch.get().saturating_add(1));
        self.previous = previous;
        self.has_previous_aborted = false;
        if let Some(open) = self.latest.as_mut().filter(|it| it.state == TransactionState::Open) {
            open.state = TransactionState::Ending(TransactionResult::Abort);
        }
    }

    fn add_participants(
        &mut self,
        now: TimestampMs,
        id: &GroupName,
        mut partitions: BTreeSet<PartitionId>,
        mut group: Option<GroupName>,
    ) -> Result<TransactionKey, Refusal> {
        let mut participant_count = 0;
        if let Some(open) = self.unfinished() {
            if open.state != TransactionState::Open {
                return Err(Refusal::TransactionEnding { id: id.clone() });
            }
            partitions.retain(|it| !open.partitions.contains(it));
            group = group.filter(|name| !open.groups.contains(name));
            participant_count = open.partitions.len() + open.groups.len();
        }

        let limit = limits::TRANSACTION_PARTICIPANTS_MAX;
        if participant_count + partitions.len() + usize::from(group.is_some()) > limit {
            return Err(Refusal::TooManyParticipants { id: id.clone(), limit });
        }

        let ended = self.latest.take_if(|it| it.state != TransactionState::Open);
        // A coordinator that has lost entries in a recovery must not issue a number again, or the new
        // transaction would take over the records of the forgotten one. So a number is at least the
        // current time in milliseconds.
        let next_number = ended.map_or(1, |it| it.key.number.saturating_add(1));
        let number = next_number.max(u64::try_from(now.get()).unwrap_or(0));
        let open = self.latest.get_or_insert_with(|| Transaction {
            key: TransactionKey { producer: self.producer, number },
            epoch: self.epoch,
            began_at: now,
            state: TransactionState::Open,
            partitions: BTreeSet::new(),
            groups: BTreeSet::new(),
        });

        open.partitions.extend(partitions);
        if let Some(group) = group {
            open.groups.insert(group);
        }
        Ok(open.key)
    }
}
