//! Checks the queue commands in the logs of all shards, without the product's state machine.

use std::collections::{BTreeMap, BTreeSet};

use quipu_delivery::{Command, Delivery, Reply, Settlement};
use quipu_metadata::Image;
use quipu_types::PartitionId;
use quipu_types::queue::{QueueId, SettleOutcome, Verdict};

use super::Checker;
use crate::l1::census::Event;
use crate::l2::changes::UNREAD;

/// A queue in one partition.
pub(super) type QueueKey = (PartitionId, QueueId);

#[derive(Debug, Default)]
pub(super) struct QueueState {
    is_removed: bool,
    /// The last lock of each delivered record.
    locks: BTreeMap<u64, u64>,
    acked: BTreeSet<u64>,
}

impl Checker {
    /// Checks a command and its reply. `latest` is the current metadata.
    pub(in crate::l2) fn queues_changed(
        &mut self,
        partition: PartitionId,
        command: &Command,
        reply: &Reply,
        latest: &Image,
    ) -> Result<(), String> {
        match (command, reply) {
            (Command::Sync { queues, .. }, Reply::Done) => {
                self.synced(partition, &queues.iter().map(|(id, _)| *id).collect(), latest)
            }
            (Command::Receive { queue, .. }, Reply::Received(records)) => {
                records.iter().try_for_each(|record| self.locked((partition, *queue), record))
            }
            (Command::Settle { queue, settlements, .. }, Reply::Settled(outcomes)) => {
                let mut pairs = settlements.iter().zip(outcomes);
                pairs.try_for_each(|(it, outcome)| self.verdict((partition, *queue), it, *outcome))
            }
            _ => Ok(()),
        }
    }

    fn synced(
        &mut self,
        partition: PartitionId,
        listed: &BTreeSet<QueueId>,
        latest: &Image,
    ) -> Result<(), String> {
        for id in listed {
            if self.queues.entry((partition, *id)).or_default().is_removed {
                return Err(format!("the removed queue {id} returns to {partition}"));
            }
        }
        for ((_, id), state) in self.queues.iter_mut().filter(|((of, _), _)| *of == partition) {
            state.is_removed = !listed.contains(id);
            if state.is_removed && declared(latest, partition).any(|(_, it)| it == *id) {
                return Err(format!("queue {id} is removed from {partition}, but still exists"));
            }
        }
        Ok(())
    }

    fn locked(&mut self, key: QueueKey, record: &Delivery) -> Result<(), String> {
        let (state, offset) = (self.queues.entry(key).or_default(), record.offset.get());
        if state.acked.contains(&offset) {
            return Err(format!("{key:?} delivers {record:?} after its ack"));
        }
        if state.locks.insert(offset, record.lock) >= Some(record.lock) {
            return Err(format!("{key:?} delivers {record:?} with a lock that is not new"));
        }
        Ok(())
    }

    fn verdict(
        &mut self,
        key: QueueKey,
        it: &Settlement,
        outcome: SettleOutcome,
    ) -> Result<(), String> {
        let (offset, log_start) = (it.offset.get(), self.log_start(key.0));
        let state = self.queues.entry(key).or_default();
        let has_left = state.acked.contains(&offset) || offset < log_start;
        let lock = state.locks.get(&offset);
        let (event, is_valid) = match outcome {
            SettleOutcome::AlreadySettled => (Event::SettledLate, has_left),
            SettleOutcome::LockLost => (Event::SettledLate, !has_left),
            SettleOutcome::Done | SettleOutcome::Exhausted => {
                (Event::Settled, !has_left && lock == Some(&it.lock))
            }
        };
        if !is_valid {
            return Err(format!(
                "{key:?} returns {outcome:?} for {it:?}; the last lock is {lock:?}"
            ));
        }
        if (it.verdict, outcome) == (Verdict::Ack, SettleOutcome::Done) {
            state.acked.insert(offset);
        }
        self.note(event, format_args!("queue {} of {}: {it:?} is {outcome:?}", key.1, key.0));
        Ok(())
    }

    pub(in crate::l2) fn is_acked(&self, key: QueueKey, offset: u64) -> bool {
        self.queues.get(&key).is_some_and(|state| state.acked.contains(&offset))
    }

    /// Describes the first retained record without an ack, for each queue and partition.
    pub(in crate::l2) fn unsettled(&self, latest: &Image) -> Vec<String> {
        let keys = self.partitions.keys().flat_map(|&of| {
            declared(latest, of).filter(|(name, _)| *name != UNREAD).map(move |(_, id)| (of, id))
        });
        let first = |key @ (partition, id): QueueKey| {
            let mut retained = self.log_start(partition)..self.end(partition);
            let offset = retained.find(|offset| !self.is_acked(key, *offset))?;
            Some(format!("queue {id} has not settled offset {offset} of {partition}"))
        };
        keys.filter_map(first).collect()
    }
}

fn declared(image: &Image, partition: PartitionId) -> impl Iterator<Item = (&str, QueueId)> {
    let topic = image.topic_by_id(&partition.topic).expect("topics are fixed");
    topic.queues.iter().map(|(name, queue)| (name.as_str(), queue.id))
}
