//! Delivers messages, and processes the application's acknowledgements.

use std::sync::Arc;

use parking_lot::MutexGuard;
use quipu_types::PartitionId;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{ACKED_ABOVE_MAX, LossReason, Owned, Phase, State, Table, Tracker};
use crate::error::AckError;
use crate::metrics::Consuming;
use crate::record::TopicPartition;

impl Table {
    /// Called before a chunk is read. Returns whether the chunk belongs to the current generation.
    /// If the chunk starts at an offset that was already delivered, the position was reset
    /// backwards.
    pub(in crate::consumer) fn begin_chunk(
        &self,
        id: PartitionId,
        generation: u64,
        from: u64,
    ) -> bool {
        let mut state = self.lock();
        let Some(owned) = state.in_generation(id, generation) else { return false };
        if from < owned.tracker.next() {
            owned.restart(from);
        }
        true
    }

    /// Records the delivery of a message, unless its generation is stale.
    pub(in crate::consumer) fn hand_out(
        &self,
        id: PartitionId,
        generation: u64,
        offset: u64,
    ) -> Option<(LossReason, Consuming)> {
        let mut state = self.lock();
        let owned = state.in_generation(id, generation)?;
        owned.tracker.hand_out(offset, Instant::now());
        owned.metrics.consumed.increment(1);
        Some((owned.loss_reason.clone(), owned.metrics.clone()))
    }

    /// Records that a whole chunk was delivered, so there are no other messages below `next`.
    pub(in crate::consumer) fn end_chunk(&self, id: PartitionId, generation: u64, next: u64) {
        if let Some(owned) = self.lock().in_generation(id, generation) {
            owned.tracker.skip_to(next);
        }
    }

    /// Records an acknowledgement. The receiver resolves when it is committed.
    pub(in crate::consumer) fn ack(
        &self,
        id: PartitionId,
        loss_reason: &LossReason,
        offset: u64,
    ) -> Result<oneshot::Receiver<Result<(), AckError>>, AckError> {
        let (waiter, committed) = oneshot::channel();
        let mut state = self.lock();
        let owned = state.still_owned(id, loss_reason)?;

        owned.tracker.ack(offset);
        if let Some(dropped) = owned.tracker.dropped_below(offset) {
            self.bound_window(id, state);
            return Err(AckError::HeldBack { dropped });
        }

        // Complete the acknowledgement immediately if the committed offset already covers the
        // message. Ignore a committed offset that is ahead of this reader's position. Such an
        // offset remains after a backward seek, or after a position beyond the end of the log was
        // reset.
        let position = owned.tracker.position();
        if owned.committed.is_some_and(|committed| offset < committed && committed <= position) {
            // The send cannot fail, because the receiver is still held here.
            let _ = waiter.send(Ok(()));
        } else {
            owned.waiters.entry(offset).or_default().push(waiter);
        }

        self.bound_window(id, state);
        self.wake_member.notify_one();
        Ok(committed)
    }

    /// Pauses reading while too many messages are acknowledged after an unacknowledged one.
    fn bound_window(&self, id: PartitionId, mut state: MutexGuard<'_, State>) {
        if state.is_stopping {
            return;
        }
        let Some(owned) = state.owned.get_mut(&id) else { return };
        let above = owned.tracker.acked_above();
        if !owned.is_full && above >= ACKED_ABOVE_MAX {
            let name = owned.name(id);
            let position = owned.tracker.position();
            tracing::warn!(topic = %name.topic, partition = name.partition, offset = position,
                "{above} messages are processed after one that is not: reading is paused until it \
                 is");
            owned.is_full = true;
            self.stop_reading(id, state);
        } else if owned.is_full && above <= ACKED_ABOVE_MAX / 2 {
            owned.is_full = false;
            self.resume_reading(id, &mut state);
        }
    }

    /// Records an acknowledgement without waiting for its commit.
    pub(in crate::consumer) fn ack_later(
        &self,
        id: PartitionId,
        loss_reason: &LossReason,
        offset: u64,
    ) {
        let mut state = self.lock();
        let is_stopping = state.is_stopping;
        let Ok(owned) = state.still_owned(id, loss_reason) else { return };
        owned.tracker.ack(offset);
        let is_awaited = is_stopping || owned.is_revoking();
        self.bound_window(id, state);
        if is_awaited {
            self.wake_member.notify_one();
        }
    }

    /// Records that the application dropped a message.
    pub(in crate::consumer) fn record_drop(
        &self,
        id: PartitionId,
        loss_reason: &LossReason,
        offset: u64,
    ) {
        let mut state = self.lock();
        let is_stopping = state.is_stopping;
        let Ok(owned) = state.still_owned(id, loss_reason) else { return };

        owned.tracker.record_drop(offset, Instant::now());
        // The position cannot pass the first dropped message, so no later one will be committed.
        let is_first_dropped = owned.tracker.dropped_below(offset + 1) == Some(offset);
        if is_first_dropped {
            owned.fail_waiters_above(offset, &AckError::HeldBack { dropped: offset });
        }

        let is_awaited = is_stopping || owned.is_revoking();
        drop(state);
        if is_awaited {
            self.wake_member.notify_one();
        }
    }

    /// Sets when processing of a message started. `None` means that it has not started.
    pub(in crate::consumer) fn set_processing_start(
        &self,
        id: PartitionId,
        loss_reason: &LossReason,
        offset: u64,
        since: Option<Instant>,
    ) {
        if let Ok(owned) = self.lock().still_owned(id, loss_reason) {
            owned.tracker.set_processing_start(offset, since);
        }
    }

    /// The id of a partition that this member holds.
    pub(in crate::consumer) fn find(&self, name: &TopicPartition) -> Option<PartitionId> {
        let state = self.lock();
        state.owned.iter().find(|(id, owned)| owned.name(**id) == *name).map(|(id, _)| *id)
    }

    /// Pauses delivery. Records that were fetched but not delivered are fetched again later.
    pub(in crate::consumer) fn pause(&self, id: PartitionId) {
        let mut state = self.lock();
        let Some(owned) = state.owned.get_mut(&id) else { return };
        if !owned.is_paused {
            owned.is_paused = true;
            self.stop_reading(id, state);
        }
    }

    /// Resumes delivery after [`Self::pause`].
    pub(in crate::consumer) fn resume(&self, id: PartitionId) {
        let mut state = self.lock();
        let Some(owned) = state.owned.get_mut(&id) else { return };
        if owned.is_paused {
            owned.is_paused = false;
            self.resume_reading(id, &mut state);
        }
    }

    /// Continues at `to`. Messages that were delivered earlier can no longer be acknowledged.
    /// Returns false, and changes nothing, if the partition is revoked or not held.
    pub(in crate::consumer) fn seek(&self, id: PartitionId, to: u64) -> bool {
        let mut state = self.lock();
        let Some(owned) = state.owned.get_mut(&id) else { return false };
        if owned.is_revoking() {
            return false;
        }

        owned.phase = Phase::Reading;
        owned.restart(to);
        // Discard before fetching resumes, so that records from the new position are kept.
        self.output.discard(id);
        self.resume_reading(id, &mut state);
        true
    }
}

impl State {
    /// The partition, if it is still read in this generation.
    pub(super) fn in_generation(&mut self, id: PartitionId, generation: u64) -> Option<&mut Owned> {
        self.owned.get_mut(&id).filter(|owned| owned.generation == generation)
    }

    /// The partition, if it is still held under the same ownership as when the message was
    /// delivered.
    pub(super) fn still_owned(
        &mut self,
        id: PartitionId,
        loss_reason: &LossReason,
    ) -> Result<&mut Owned, AckError> {
        if let Some(why) = loss_reason.get() {
            return Err(why.clone());
        }
        self.owned
            .get_mut(&id)
            .filter(|owned| Arc::ptr_eq(&owned.loss_reason, loss_reason))
            .ok_or(AckError::AssignmentLost)
    }
}

impl Owned {
    /// Resets the position.
    fn restart(&mut self, to: u64) {
        let why = AckError::AssignmentLost;
        // The `LossReason` is set only once, by the caller that replaces it.
        let _ = self.loss_reason.set(why.clone());
        self.fail_waiters_below(u64::MAX, &why);
        self.loss_reason = LossReason::default();
        self.tracker = Tracker::new(to);
        self.is_full = false;
        // The group's stored position is unknown, because a commit may be in flight.
        self.committed = None;
    }
}
