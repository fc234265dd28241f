//! Decides which batches of one partition are sent, and when. The logic is pure, so tests can try
//! every order of failures.
//!
//! Invariants, provided that the server accepts only the next sequence number (KIP-98):
//! - Batches are sent in the order in which they were enqueued. Only the `window` batches that
//!   start at the oldest incomplete batch may be sent, because the server remembers that many
//!   batches.
//! - A failed batch is resent, with the same bytes, only after all batches that were sent after it
//!   are no longer in flight. The stream therefore never carries a later sequence before an earlier
//!   one.
//! - A batch with an unknown outcome keeps its producer id and sequence until it completes. Under
//!   another id it could be stored twice.
//! - A batch that is removed without being stored leaves a sequence gap that blocks all later
//!   sequences of the same id and epoch. The batches after the gap get a new epoch, unless they may
//!   already be stored. Once a batch with the new epoch is stored, the server rejects any abandoned
//!   batch of the old epoch that is still in flight.
//! - A batch with invalid records is *shortened*: it is resent without them, under its old sequence.
//!   If an earlier attempt was stored, the server therefore reports a duplicate. Otherwise the shorter
//!   batch is stored, and leaves a sequence gap.

use std::collections::VecDeque;
use std::time::Duration;

use quipu_types::{Effect, ProducerEpoch, ProducerId, Sequence};

use crate::Error;

/// The fields by which the server recognizes a retry of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ProducerSequence {
    pub(crate) id: ProducerId,
    pub(crate) epoch: ProducerEpoch,
    pub(crate) sequence: Sequence,
}

/// The outstanding batches of one partition. `B` is the batch, and `R` identifies the stream that a
/// batch was sent on. Times are measured from an arbitrary fixed instant.
#[derive(Debug)]
pub(crate) struct Queue<B, R> {
    slots: VecDeque<Slot<B, R>>,
    window: u64,
    /// Number of the next batch to be enqueued. Numbers are never reused.
    next_number: u64,
    identity: Identity,
}

#[derive(Debug)]
struct Slot<B, R> {
    number: u64,
    batch: B,
    records: u32,
    deadline: Duration,
    producer_fields: Option<ProducerSequence>,
    /// The stream on which the batch is in flight, or `None` while it waits to be sent.
    in_flight: Option<R>,
    /// An attempt ended with an unknown outcome, so the batch may be stored.
    is_in_doubt: bool,
    /// The batch has fewer records than when it got its producer fields.
    is_shortened: bool,
    attempts: u32,
}

impl<B, R> Slot<B, R> {
    /// The effect of the batch's attempts that have ended.
    fn earlier_effect(&self) -> Effect {
        if self.is_in_doubt { Effect::Unknown } else { Effect::None }
    }

    /// The effect of all its attempts, including one that is in flight.
    fn effect(&self) -> Effect {
        if self.in_flight.is_some() { Effect::Unknown } else { self.earlier_effect() }
    }
}

/// A batch number above all real ones. As a bound in `Identity::Broken`, it means that no batch is
/// affected.
const NO_BATCH: u64 = u64::MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Identity {
    /// Batches carry no producer id, so retries may create duplicates.
    Off,
    /// There is no producer id yet, or the last id and epoch can no longer be used.
    Needed,
    Active {
        id: ProducerId,
        epoch: ProducerEpoch,
        next: Sequence,
    },
    /// The sequence may have a gap, because a batch was removed from the queue and is not known to
    /// be stored.
    Broken {
        /// Batches from this number on cannot be stored under their current producer id and epoch.
        dead_from: u64,
        /// Batches from this number on can be stored under their current producer id and epoch only
        /// if a removed batch with an unknown outcome was in fact stored.
        doubtful_from: u64,
    },
}

/// The result of an attempt.
#[derive(Clone, Debug)]
pub(crate) enum AttemptResult<T> {
    Stored(T),
    /// The batch's sequences are already used: by this batch, by the batch before it was shortened,
    /// or, if no attempt can have been stored, by another producer with the same id.
    SequenceUsed(T, Error),
    /// The attempt failed, and a retry may succeed.
    Again(Effect),
    /// The sequence does not follow the last stored one. The batch was rejected without effect.
    Gap(Error),
    /// The batch failed permanently.
    Refused(Error),
}

/// A completed batch that is removed from the queue.
#[derive(Debug)]
pub(crate) struct Settled<B, T> {
    pub(crate) batch: B,
    pub(crate) attempts: u32,
    pub(crate) outcome: Outcome<T>,
}

/// The final outcome of a batch.
#[derive(Clone, Debug)]
pub(crate) enum Outcome<T> {
    Stored(T),
    Refused(Error),
    Expired(Effect),
}

/// A batch to be sent now.
#[derive(Debug)]
pub(crate) struct Sending<'a, B> {
    pub(crate) number: u64,
    pub(crate) batch: &'a mut B,
    /// The producer fields to write into the batch, unless it already has them.
    pub(crate) producer_fields: Option<ProducerSequence>,
}

impl<B, R: Copy + Eq> Queue<B, R> {
    pub(crate) fn new(window: usize, is_idempotent: bool) -> Self {
        Self {
            slots: VecDeque::new(),
            window: u64::try_from(window).expect("a window is small"),
            next_number: 0,
            identity: if is_idempotent { Identity::Needed } else { Identity::Off },
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// Whether another batch could be sent if it were enqueued now.
    pub(crate) fn has_room(&self) -> bool {
        let first_number = self.slots.front().map_or(self.next_number, |slot| slot.number);
        self.next_number < first_number + self.window && !self.has_waiting()
    }

    pub(crate) fn records(&self) -> u64 {
        self.slots.iter().map(|slot| u64::from(slot.records)).sum()
    }

    pub(crate) fn has_waiting(&self) -> bool {
        self.slots.iter().any(|slot| slot.in_flight.is_none())
    }

    /// Appends a batch to the queue.
    pub(crate) fn push(&mut self, batch: B, records: u32, deadline: Duration) {
        self.slots.push_back(Slot {
            number: self.next_number,
            batch,
            records,
            deadline,
            producer_fields: None,
            in_flight: None,
            is_in_doubt: false,
            is_shortened: false,
            attempts: 0,
        });
        self.next_number += 1;
    }

    /// Whether the queue needs a producer id before it can continue.
    pub(crate) fn needs_identity(&self) -> bool {
        self.identity == Identity::Needed && !self.is_empty()
    }

    /// Continues with a new producer id, or with a later epoch of the previous id.
    pub(crate) fn set_identity(&mut self, id: ProducerId, epoch: ProducerEpoch) {
        if self.identity == Identity::Needed {
            self.identity = Identity::Active { id, epoch, next: Sequence::new(0) };
        }
    }

    /// The next batch to send on `route`, if one may be sent now.
    pub(crate) fn take_next(&mut self, route: R) -> Option<Sending<'_, B>> {
        let first_number = self.slots.front()?.number;
        let index = self.slots.iter().position(|slot| slot.in_flight.is_none())?;
        // To keep the order, all earlier batches must be in flight on `route`, and no later batch
        // may be in flight on any stream.
        let keeps_order = self.slots.range(..index).all(|slot| slot.in_flight == Some(route))
            && self.slots.range(index..).all(|slot| slot.in_flight.is_none());
        let slot = self.slots.get_mut(index).expect("found above");
        if !keeps_order || slot.number >= first_number + self.window {
            return None;
        }

        if slot.producer_fields.is_none() {
            match &mut self.identity {
                Identity::Off => {}
                Identity::Needed | Identity::Broken { .. } => return None,
                Identity::Active { id, epoch, next } => {
                    slot.producer_fields =
                        Some(ProducerSequence { id: *id, epoch: *epoch, sequence: *next });
                    *next = next.advance(slot.records);
                }
            }
        }

        slot.in_flight = Some(route);
        slot.attempts += 1;
        Some(Sending {
            number: slot.number,
            batch: &mut slot.batch,
            producer_fields: slot.producer_fields,
        })
    }

    /// Records the result of an attempt. Late responses from an abandoned stream are ignored.
    pub(crate) fn record_result<T>(
        &mut self,
        number: u64,
        route: R,
        result: AttemptResult<T>,
    ) -> Option<Settled<B, T>> {
        let index = self.find_in_flight(number, route)?;
        let slot = &mut self.slots[index];

        slot.in_flight = None;
        let settled = match result {
            AttemptResult::Stored(stored) => {
                if slot.is_shortened {
                    self.record_sequence_gap(index, Effect::None);
                }
                Some(self.remove(index, Outcome::Stored(stored)))
            }
            AttemptResult::SequenceUsed(stored, _) if slot.is_in_doubt => {
                Some(self.remove(index, Outcome::Stored(stored)))
            }
            AttemptResult::Again(effect) => {
                slot.is_in_doubt |= effect == Effect::Unknown;
                None
            }
            AttemptResult::Gap(error) | AttemptResult::SequenceUsed(_, error) => {
                self.handle_gap(index, error)
            }
            AttemptResult::Refused(error) => Some(self.refuse(index, error)),
        };

        self.resolve_gap();
        settled
    }

    /// Removes records from a batch that the server has just rejected. Call it before
    /// [`Self::record_result`]. `remove` is also given the effect of the batch's earlier attempts. It
    /// returns the number of remaining records, or `None` if the batch is not to be resent.
    ///
    /// Returns whether the batch was shortened.
    pub(crate) fn shorten(
        &mut self,
        number: u64,
        route: R,
        remove: impl FnOnce(&mut B, Effect) -> Option<u32>,
    ) -> bool {
        let Some(index) = self.find_in_flight(number, route) else { return false };

        let slot = &mut self.slots[index];
        let effect = slot.earlier_effect();
        let Some(records) = remove(&mut slot.batch, effect) else { return false };
        slot.records = records;
        slot.is_shortened = true;
        if effect == Effect::None {
            self.record_sequence_gap(index, effect);
        }
        true
    }

    /// The index of a batch, if it is in flight on `route`.
    fn find_in_flight(&self, number: u64, route: R) -> Option<usize> {
        self.slots.iter().position(|slot| slot.number == number && slot.in_flight == Some(route))
    }

    /// Marks all batches in flight on a stream as failed without a response.
    pub(crate) fn record_stream_loss(&mut self, route: R, effect: Effect) {
        for slot in self.slots.iter_mut().filter(|slot| slot.in_flight == Some(route)) {
            // A deliberate defect, which the simulator must detect.
            #[cfg(feature = "sim")]
            if quipu_failpoint::is_planted("plant.client.sent-anew") {
                slot.producer_fields = None;
            }
            slot.in_flight = None;
            slot.is_in_doubt |= effect == Effect::Unknown;
        }
        self.resolve_gap();
    }

    /// Removes the batches whose deadline has passed, including those in flight.
    pub(crate) fn expire<T>(&mut self, now: Duration) -> Vec<Settled<B, T>> {
        let mut expired = Vec::new();
        while let Some(slot) = self.slots.front()
            && slot.deadline <= now
        {
            let effect = slot.effect();
            self.record_sequence_gap(0, effect);
            expired.push(self.remove(0, Outcome::Expired(effect)));
        }
        self.resolve_gap();
        expired
    }

    /// Removes all batches. `outcome` gives the result of each, based on whether it may have been
    /// stored.
    pub(crate) fn drain<T>(
        &mut self,
        outcome: impl Fn(Effect) -> Outcome<T>,
    ) -> Vec<Settled<B, T>> {
        let mut drained = Vec::new();
        while let Some(slot) = self.slots.front() {
            let effect = slot.effect();
            self.record_sequence_gap(0, effect);
            drained.push(self.remove(0, outcome(effect)));
        }
        self.resolve_gap();
        drained
    }

    /// Like [`Self::drain`], but removes only the batches that are not in flight. Nothing may be
    /// sent afterwards, because the remaining batches may have gaps before their sequences.
    pub(crate) fn drain_waiting<T>(
        &mut self,
        outcome: impl Fn(Effect) -> Outcome<T>,
    ) -> Vec<Settled<B, T>> {
        let mut drained = Vec::new();
        while let Some(index) = self.slots.iter().position(|slot| slot.in_flight.is_none()) {
            let effect = self.slots[index].effect();
            drained.push(self.remove(index, outcome(effect)));
        }
        drained
    }

    /// Handles an out-of-order sequence. If an earlier batch is outstanding, that batch caused the
    /// error, and this one is retried. At the front of the queue, a retry with the same sequence
    /// cannot succeed: an earlier batch left a gap, or the server lost its state. The batch then
    /// gets a new epoch, or fails if it may already be stored.
    fn handle_gap<T>(&mut self, index: usize, error: Error) -> Option<Settled<B, T>> {
        let slot = &self.slots[index];
        if slot.producer_fields.is_none() {
            return Some(self.refuse(index, error));
        }

        // A batch behind a known gap is certainly not stored. `resolve_gap` gives it a new epoch.
        let is_dead =
            matches!(self.identity, Identity::Broken { dead_from, .. } if slot.number >= dead_from);
        if index > 0 || is_dead {
            return None;
        }

        if slot.is_in_doubt {
            return Some(self.refuse(index, error));
        }
        self.break_identity(slot.number, slot.number);
        None
    }

    fn refuse<T>(&mut self, index: usize, error: Error) -> Settled<B, T> {
        let is_in_doubt = self.slots[index].is_in_doubt;
        let error = if is_in_doubt { error.with_unknown_effect() } else { error };
        self.record_sequence_gap(index, error.effect());
        self.remove(index, Outcome::Refused(error))
    }

    /// Records the sequence gap left by the batch at `index`, which is shortened, or is being removed
    /// and is not known to be stored.
    fn record_sequence_gap(&mut self, index: usize, effect: Effect) {
        let slot = &self.slots[index];
        if slot.producer_fields.is_none() {
            return;
        }
        let next_number = slot.number + 1;
        match effect {
            Effect::None => self.break_identity(next_number, next_number),
            Effect::Unknown => self.break_identity(NO_BATCH, next_number),
        }
    }

    fn break_identity(&mut self, first_dead: u64, first_doubtful: u64) {
        self.identity = match self.identity {
            Identity::Off => Identity::Off,
            Identity::Needed => Identity::Needed,
            Identity::Active { .. } => {
                Identity::Broken { dead_from: first_dead, doubtful_from: first_doubtful }
            }
            Identity::Broken { dead_from, doubtful_from } => Identity::Broken {
                dead_from: dead_from.min(first_dead),
                doubtful_from: doubtful_from.min(first_doubtful),
            },
        };
    }

    /// Once nothing is in flight, clears the producer fields of batches that cannot be stored under
    /// their current id and epoch. If one batch is certainly not stored, no later batch is stored
    /// either, because the missing sequence is never sent again.
    fn resolve_gap(&mut self) {
        let Identity::Broken { dead_from, doubtful_from } = self.identity else { return };
        if self.slots.iter().any(|slot| slot.in_flight.is_some()) {
            return;
        }

        let is_lost = |slot: &Slot<B, R>| {
            slot.producer_fields.is_none()
                || slot.number >= dead_from
                || (slot.number >= doubtful_from && !slot.is_in_doubt)
        };
        let kept_batches = self.slots.iter().position(is_lost).unwrap_or(self.slots.len());
        for slot in self.slots.iter_mut().skip(kept_batches) {
            slot.producer_fields = None;
            slot.is_in_doubt = false;
            slot.is_shortened = false;
        }

        if kept_batches == 0 {
            self.identity = Identity::Needed;
        }
    }

    fn remove<T>(&mut self, index: usize, outcome: Outcome<T>) -> Settled<B, T> {
        let slot = self.slots.remove(index).expect("the index was found");
        Settled { batch: slot.batch, attempts: slot.attempts, outcome }
    }
}

#[cfg(test)]
mod tests;
