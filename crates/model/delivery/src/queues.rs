//! The queues of one partition, and the bounds that they share.

use std::collections::BTreeMap;

use quipu_types::limits::{PARTITION_QUEUE_ENTRIES_MAX, QUEUE_ENTRIES_RESERVED, TOPIC_QUEUES_MAX};
use quipu_types::queue::QueueId;
use quipu_types::{Offset, Progress, TimestampMs};
use serde::{Deserialize, Serialize};

use crate::command::{self, Command, Reply, Undecodable};
use crate::entry::ENTRY_BYTES_MAX;
use crate::queue::{Queue, UNHANDLED_KEPT};

/// The size of the largest encoded number.
const VARINT_BYTES_MAX: usize = 10;
/// An upper bound on the length of [`Queues::encode`]. The state has 2 numbers of its own, and each
/// queue has 9.
pub const STATE_BYTES_MAX: usize = (2 + TOPIC_QUEUES_MAX * (9 + UNHANDLED_KEPT)) * VARINT_BYTES_MAX
    + (PARTITION_QUEUE_ENTRIES_MAX + TOPIC_QUEUES_MAX * QUEUE_ENTRIES_RESERVED) * ENTRY_BYTES_MAX;

/// The replicated state of all queues in one partition. The order of fields is persisted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Queues {
    counter: u64,
    pub(crate) by_id: BTreeMap<QueueId, Queue>,
}

impl Queues {
    /// Applies a command. `log` is the current range of the partition's log.
    pub fn apply(&mut self, command: &Command, log: Progress) -> Reply {
        let reply = self.apply_to_known(command, log).unwrap_or(Reply::UnknownQueue);
        debug_assert!(self.is_within_bounds(), "the state fits into STATE_BYTES_MAX");
        reply
    }

    /// Returns `None` if the command names a queue that does not exist.
    fn apply_to_known(&mut self, command: &Command, log: Progress) -> Option<Reply> {
        Some(match *command {
            Command::Sync { counter, ref queues } => self.sync(counter, queues, log),
            Command::Admit { to, .. } if to > log.high_watermark() => Reply::Stale,
            Command::Admit { queue, from, to, ref entries } => {
                // The shard's limit on entries does not apply here. Only the proposer knows it, and
                // has respected it when it built the command.
                let capacity = self.capacity(self.get(queue)?, usize::MAX);
                self.by_id.get_mut(&queue)?.admit(from, to, entries, capacity)
            }
            Command::Receive { queue, now, rules, records_max, bytes_max } => {
                let queue = self.by_id.get_mut(&queue)?;
                Reply::Received(queue.receive(now, rules, records_max, bytes_max))
            }
            Command::Settle { queue, now, rules, ref settlements } => {
                let queue = self.by_id.get_mut(&queue)?;
                let mut outcomes = Vec::with_capacity(settlements.len());
                for settlement in settlements {
                    outcomes.push(queue.settle(*settlement, now, rules));
                }
                Reply::Settled(outcomes)
            }
            Command::Cancel { offset, .. } if offset >= log.high_watermark() => Reply::Stale,
            Command::Cancel { ref queues, offset, due } => self.cancel(queues, offset, due)?,
        })
    }

    fn sync(&mut self, counter: u64, queues: &[(QueueId, Offset)], log: Progress) -> Reply {
        if counter != self.counter {
            return Reply::Stale;
        }
        if queues.len() > TOPIC_QUEUES_MAX {
            return Reply::Full;
        }

        self.counter = counter.wrapping_add(1);
        self.by_id.retain(|id, _| queues.iter().any(|(listed, _)| listed == id));
        for &(id, start) in queues {
            let start = start.clamp(log.log_start(), log.high_watermark());
            self.by_id.entry(id).or_insert_with(|| Queue::starting_at(start));
        }
        Reply::Done
    }

    /// Returns `None` if one of the queues does not exist.
    fn cancel(&mut self, ids: &[QueueId], offset: Offset, due: TimestampMs) -> Option<Reply> {
        let mut new_marks = 0;
        for id in ids {
            let queue = self.get(*id)?;
            if !queue.is_undelivered(offset, due) {
                return Some(Reply::TooLate);
            }
            if offset >= queue.cursor() && !queue.cancelled.contains(&offset) {
                new_marks += 1;
            }
        }
        if new_marks > self.shared_capacity() {
            return Some(Reply::Full);
        }

        for id in ids {
            self.by_id.get_mut(id)?.cancel(offset);
        }
        Some(Reply::Done)
    }

    /// The lowest floor, and the queue that has it.
    #[must_use]
    pub fn floor(&self) -> Option<(Offset, QueueId)> {
        self.by_id.iter().map(|(id, queue)| (queue.floor(), *id)).min()
    }

    /// Removes the records below a new log start, and counts the unsettled ones as lost.
    pub fn trim(&mut self, log_start: Offset) {
        for queue in self.by_id.values_mut() {
            queue.trim(log_start);
        }
    }

    /// Replaces the id of each queue. `new_id` must not return an id twice.
    pub fn rename(&mut self, new_id: impl Fn(QueueId) -> QueueId) {
        let queues = std::mem::take(&mut self.by_id).into_iter();
        self.by_id = queues.map(|(id, queue)| (new_id(id), queue)).collect();
    }

    /// The value that the next [`Command::Sync`] must name.
    #[must_use]
    pub fn counter(&self) -> u64 {
        self.counter
    }

    /// The ids of the queues, in ascending order.
    pub fn ids(&self) -> impl Iterator<Item = QueueId> {
        self.by_id.keys().copied()
    }

    #[must_use]
    pub fn get(&self, id: QueueId) -> Option<&Queue> {
        self.by_id.get(&id)
    }

    /// The entries of all queues, including the marks of cancelled records.
    #[must_use]
    pub fn entry_count(&self) -> usize {
        self.by_id.values().map(|queue| queue.entries.all().len() + queue.cancelled.len()).sum()
    }

    fn shared_capacity(&self) -> usize {
        PARTITION_QUEUE_ENTRIES_MAX.saturating_sub(self.entry_count())
    }

    /// How many entries `queue` may add: the partition's free entries, up to `limit`, but at least
    /// the unused part of the queue's [`QUEUE_ENTRIES_RESERVED`].
    pub(crate) fn capacity(&self, queue: &Queue, limit: usize) -> usize {
        let unused_reserve = QUEUE_ENTRIES_RESERVED.saturating_sub(queue.entries.all().len());
        self.shared_capacity().min(limit).max(unused_reserve)
    }

    fn is_within_bounds(&self) -> bool {
        let used_reserve: usize = self
            .by_id
            .values()
            .map(|queue| queue.entries.all().len().min(QUEUE_ENTRIES_RESERVED))
            .sum();
        self.by_id.len() <= TOPIC_QUEUES_MAX
            && self.entry_count() <= PARTITION_QUEUE_ENTRIES_MAX + used_reserve
    }

    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        command::encode(self)
    }

    /// Decodes the state of a partition whose log has the range `log`.
    ///
    /// # Errors
    /// [`Undecodable`].
    pub fn decode(bytes: &[u8], log: Progress) -> Result<Self, Undecodable> {
        if bytes.len() > STATE_BYTES_MAX {
            return Err(Undecodable::Inconsistent);
        }
        let state: Self = command::decode(bytes)?;
        let is_valid =
            state.is_within_bounds() && state.by_id.values().all(|queue| queue.is_consistent(log));
        if is_valid { Ok(state) } else { Err(Undecodable::Inconsistent) }
    }
}
