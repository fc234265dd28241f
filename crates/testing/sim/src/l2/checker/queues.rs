//! Checks the queue commands in the logs of all shards, without the product's state machine.

use std::collections::{BTreeMap, BTreeSet};

use quipu_delivery::{Admit, Command, Delivery, Reply, Settlement, Target};
use quipu_metadata::Image;
use quipu_types::queue::{QueueId, ReviseOutcome, SettleOutcome, TicketHash, Verb, Verdict};
use quipu_types::{PartitionId, TimestampMs};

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
    cursor: u64,
    /// Whether it has admitted a record that must wait for its key.
    is_ordered: bool,
    /// Every record that was ever acked.
    acked: BTreeSet<u64>,
    /// The records that were acked or purged, and not replayed since.
    settled: BTreeSet<u64>,
    dropped: BTreeSet<u64>,
    /// The records that an operator has run or dead-lettered, which ends their delay.
    taken: BTreeSet<u64>,
    /// The records that may follow their ack, because a reset found them locked or taken.
    repeatable: BTreeSet<u64>,
    /// A purge may have dropped any record below this offset.
    purged_end: u64,
    was_reset: bool,
}

impl QueueState {
    fn has_left(&self, offset: u64) -> bool {
        self.settled.contains(&offset) || self.dropped.contains(&offset)
    }

    fn may_have_left(&self, offset: u64) -> bool {
        self.has_left(offset) || offset < self.purged_end
    }

    /// Whether an operator has changed it. An offset without an entry then does not tell the queue
    /// whether the record is settled.
    fn is_revised(&self) -> bool {
        self.was_reset || !self.dropped.is_empty() || !self.taken.is_empty()
    }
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
            (Command::Receive { queue, now, .. }, Reply::Received(records)) => {
                records.iter().try_for_each(|record| {
                    self.check_delay((partition, *queue), record.offset.get(), *now)?;
                    self.check_order((partition, *queue), record.offset.get())?;
                    self.locked((partition, *queue), record)
                })
            }
            (Command::Revise(revise), Reply::Revised { outcomes, locked }) => {
                let key = (partition, revise.queue);
                for (offset, outcome) in revise.offsets().zip(outcomes) {
                    if *outcome == ReviseOutcome::Done {
                        self.revised(key, revise.verb, offset.get());
                    }
                }
                locked.iter().try_for_each(|record| self.locked(key, record))
            }
            (Command::Settle { queue, settlements, .. }, Reply::Settled(outcomes)) => {
                let mut pairs = settlements.iter().zip(outcomes);
                pairs.try_for_each(|(it, outcome)| self.verdict((partition, *queue), it, *outcome))
            }
            _ => {
                self.follow(partition, command, reply);
                Ok(())
            }
        }
    }

    /// Notes the effect of a command that only later deliveries can contradict.
    fn follow(&mut self, partition: PartitionId, command: &Command, reply: &Reply) {
        match (command, reply) {
            (Command::Admit(admit), Reply::Done) => self.admitted(partition, admit),
            (Command::Cancel { targets, .. }, Reply::Done) => {
                let marker = self.end(partition) - 1;
                self.partition(partition).delays.cancelled(targets, marker);
                self.note(Event::Cancelled, format_args!("{partition} cancels at {marker}"));
            }
            (Command::Reset { queue, to, .. }, Reply::Done) => {
                let to = to.get().max(self.log_start(partition));
                self.replayed((partition, *queue), to);
            }
            (Command::Purge { queue, end, due_by, .. }, Reply::Done) => {
                self.purged((partition, *queue), end.get(), *due_by);
            }
            _ => {}
        }
    }

    fn admitted(&mut self, partition: PartitionId, admit: &Admit) {
        let state = self.queues.entry((partition, admit.queue)).or_default();
        let cursor = std::mem::replace(&mut state.cursor, admit.to.get());
        state.is_ordered |= admit.entries.iter().any(|entry| entry.key_hash != 0);
        for offset in admit.entries.iter().map(|entry| entry.offset.get()) {
            if offset < cursor && self.partitions[&partition].delays.due(offset).is_none() {
                self.note(Event::Swept, format_args!("offset {offset} of {partition} was parked"));
            }
        }
    }

    fn revised(&mut self, key: QueueKey, verb: Verb, offset: u64) {
        let state = self.queues.entry(key).or_default();
        let offsets = if verb == Verb::Drop { &mut state.dropped } else { &mut state.taken };
        offsets.insert(offset);
        self.note(Event::Revised, format_args!("{key:?}: {verb:?} of offset {offset}"));
    }

    fn replayed(&mut self, key: QueueKey, to: u64) {
        let state = self.queues.entry(key).or_default();
        if to >= state.cursor {
            return;
        }

        let settled = state.settled.split_off(&to);
        let delivered = state.locks.range(to..).map(|(offset, _)| *offset);
        state.repeatable.extend(delivered.filter(|offset| !settled.contains(offset)));
        state.repeatable.extend(&state.taken);
        state.purged_end = state.purged_end.min(to);
        state.cursor = to;
        state.was_reset = true;
        self.note(Event::QueueReset, format_args!("{key:?} replays from offset {to}"));
    }

    fn purged(&mut self, key: QueueKey, end: u64, due_by: Option<TimestampMs>) {
        let state = self.queues.entry(key).or_default();
        state.cursor = state.cursor.max(end);
        state.purged_end = state.purged_end.max(end);
        // Otherwise, the clocks decide which records stay.
        if due_by.is_none() {
            state.settled.extend(0..end);
        }
        self.note(Event::QueuePurged, format_args!("{key:?} is purged below offset {end}"));
    }

    /// Checks that a delivered record is due and not cancelled. `now` is the leader's time, so skew
    /// does not matter.
    fn check_delay(&mut self, key: QueueKey, offset: u64, now: TimestampMs) -> Result<(), String> {
        let (book, state) = (&self.partitions[&key.0], self.queues.entry(key).or_default());
        let Some(due) = book.delays.due(offset).filter(|_| !state.taken.contains(&offset)) else {
            return Ok(());
        };

        // A trim may remove a cancellation that precedes its record.
        if book.delays.cancelling(offset).is_some_and(|marker| marker >= book.log_start) {
            return Err(format!("{key:?} delivers offset {offset}, which is cancelled"));
        }
        // A leader whose time is behind may repeat a delivery.
        if state.locks.contains_key(&offset) {
            return Ok(());
        }
        if now < due {
            return Err(format!("{key:?} delivers offset {offset} at {now:?}, before {due:?}"));
        }
        self.note(Event::CameDue, format_args!("{key:?} delivers the delayed offset {offset}"));
        Ok(())
    }

    /// Checks that the previous record of a delivered record's key has left. This finds a lost record
    /// before retention hides the loss.
    fn check_order(&mut self, key: QueueKey, offset: u64) -> Result<(), String> {
        let (book, state) = (&self.partitions[&key.0], self.queues.entry(key).or_default());
        let is_exempt = state.taken.contains(&offset) || state.repeatable.contains(&offset);
        if !state.is_ordered || is_exempt {
            return Ok(());
        }

        let Some(record_key) = book.keys.get(&offset) else { return Ok(()) };
        let previous = book.keys.range(..offset).rfind(|(_, it)| *it == record_key);
        let Some((&previous, _)) = previous else { return Ok(()) };
        let is_removed = previous < book.log_start || state.taken.contains(&previous);
        if is_removed || state.may_have_left(previous) {
            return Ok(());
        }
        Err(format!("{key:?} delivers offset {offset} before offset {previous} of the same key"))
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
        if state.repeatable.contains(&offset) {
            state.settled.remove(&offset);
        }
        if state.has_left(offset) {
            return Err(format!("{key:?} delivers {record:?} after its ack, drop or purge"));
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
        let has_left = state.has_left(offset) || offset < log_start;
        let lock = state.locks.get(&offset);
        let (event, is_valid) = match outcome {
            SettleOutcome::AlreadySettled => {
                (Event::SettledLate, has_left || state.may_have_left(offset) || state.was_reset)
            }
            SettleOutcome::LockLost => (Event::SettledLate, !has_left || state.is_revised()),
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
            state.settled.insert(offset);
        }
        self.note(event, format_args!("queue {} of {}: {it:?} is {outcome:?}", key.1, key.0));
        Ok(())
    }

    pub(in crate::l2) fn is_acked(&self, key: QueueKey, offset: u64) -> bool {
        self.queues.get(&key).is_some_and(|state| state.acked.contains(&offset))
    }

    pub(in crate::l2) fn is_cancelled(
        &self,
        partition: PartitionId,
        due: TimestampMs,
        hash: TicketHash,
    ) -> bool {
        self.partitions[&partition].delays.naming(due, Target::Ticket(hash)).is_some()
    }

    /// Describes the first retained record that still needs an ack, for each queue and partition.
    pub(in crate::l2) fn unsettled(&self, latest: &Image) -> Vec<String> {
        let keys = self.partitions.keys().flat_map(|&of| {
            declared(latest, of).filter(|(name, _)| *name != UNREAD).map(move |(_, id)| (of, id))
        });
        let first = |key @ (partition, id): QueueKey| {
            let (book, state) = (&self.partitions[&partition], self.queues.get(&key));
            let mut retained = book.log.range(book.log_start..).map(|(offset, _)| *offset);
            let offset = retained.find(|offset| {
                state.is_none_or(|state| !state.may_have_left(*offset))
                    && book.delays.cancelling(*offset).is_none()
            })?;
            Some(format!("queue {id} has not settled offset {offset} of {partition}"))
        };
        keys.filter_map(first).collect()
    }
}

fn declared(image: &Image, partition: PartitionId) -> impl Iterator<Item = (&str, QueueId)> {
    let topic = image.topic_by_id(&partition.topic).expect("topics are fixed");
    topic.queues.iter().map(|(name, queue)| (name.as_str(), queue.id))
}
