//! Tracks which positions must be committed, and the results of their commits.

use std::sync::Arc;

use quipu_types::PartitionId;
use quipu_types::limits::REQUEST_PARTITIONS_MAX;
use tokio::time::Instant;

use super::{Crashes, LossReason, Owned, Phase, Table};
use crate::consumer::letters::LetterNote;
use crate::error::AckError;
use crate::record::TopicPartition;

/// One position that is being committed.
#[derive(Clone, Debug)]
pub(in crate::consumer) struct Commit {
    pub(in crate::consumer) id: PartitionId,
    /// First offset that is not settled.
    pub(in crate::consumer) position: u64,
    /// The crash notes stored with it.
    pub(in crate::consumer) crashes: Crashes,
    pub(in crate::consumer) letters: LetterNote,
    loss_reason: LossReason,
}

impl Commit {
    /// Whether this commit covers the message at `offset`. The position must be above the message,
    /// and both must be from one ownership of the partition, which `loss_reason` identifies.
    pub(in crate::consumer) fn covers(&self, loss_reason: &LossReason, offset: u64) -> bool {
        Arc::ptr_eq(&self.loss_reason, loss_reason) && offset < self.position
    }
}

/// How urgently a position must be committed. The variants are in ascending order of urgency,
/// because [`Table::dirty`] takes the maximum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::consumer) enum Dirty {
    Clean,
    /// Commit at the next commit interval.
    Later,
    /// Commit now, because a caller is waiting.
    Now,
}

impl Table {
    /// The highest urgency of a commit among all partitions.
    pub(in crate::consumer) fn dirty(&self, now: Instant) -> Dirty {
        let state = self.lock();
        state.owned.values().map(|owned| owned.dirty(now)).max().unwrap_or(Dirty::Clean)
    }

    /// The positions that differ from the group's stored ones, as many as fit into one request.
    pub(in crate::consumer) fn commits(&self, now: Instant) -> Vec<Commit> {
        let state = self.lock();
        state
            .owned
            .iter()
            .filter(|(_, owned)| owned.dirty(now) != Dirty::Clean)
            .take(REQUEST_PARTITIONS_MAX)
            .map(|(id, owned)| Commit {
                id: *id,
                position: owned.tracker.position(),
                crashes: owned.crashes(now),
                letters: owned.tracker.letters.note(owned.tracker.position()),
                loss_reason: owned.loss_reason.clone(),
            })
            .collect()
    }

    /// Whether a partition has a position that is not committed yet.
    pub(in crate::consumer) fn is_dirty(&self, id: PartitionId, now: Instant) -> bool {
        self.lock().owned.get(&id).is_some_and(|owned| owned.dirty(now) != Dirty::Clean)
    }

    /// Finds a partition with delivered messages that its stored position does not cover, and
    /// returns it with its first uncommitted offset.
    pub(in crate::consumer) fn first_uncommitted(&self) -> Option<(TopicPartition, u64)> {
        let state = self.lock();
        for (id, owned) in &state.owned {
            let first_offset = owned.committed.unwrap_or_else(|| owned.tracker.start());
            if first_offset < owned.tracker.next() {
                return Some((owned.name(*id), first_offset));
            }
        }
        None
    }

    /// Records that the group has stored this position.
    pub(in crate::consumer) fn record_commit(&self, commit: &Commit) {
        let mut state = self.lock();
        let Ok(owned) = state.still_owned(commit.id, &commit.loss_reason) else { return };
        owned.committed = Some(commit.position);
        owned.notes.stored.clone_from(&commit.crashes);
        owned.tracker.letters.record_commit(commit.position, &commit.letters);

        // Wake the waiters only if the stored notes are still current. They may be out of date,
        // because handling of another event may have started in the meantime.
        if owned.notes.stored == owned.crashes(Instant::now()) {
            owned.notes.complete_waiters(&Ok(()));
        }

        let later_waiters = owned.waiters.split_off(&commit.position);
        let covered_waiters = std::mem::replace(&mut owned.waiters, later_waiters);
        for waiter in covered_waiters.into_values().flatten() {
            // The caller may have stopped waiting.
            let _ = waiter.send(Ok(()));
        }
    }

    /// Records that the group rejected this position with a permanent error.
    pub(in crate::consumer) fn record_rejection(&self, commit: &Commit, why: &AckError) {
        if let Ok(owned) = self.lock().still_owned(commit.id, &commit.loss_reason) {
            owned.fail_waiters_below(commit.position, why);
            owned.notes.complete_waiters(&Err(why.clone()));
        }
    }
}

impl Owned {
    /// The crash notes to store with the position.
    pub(super) fn crashes(&self, now: Instant) -> Crashes {
        self.notes.to_store(now, self.tracker.position(), self.is_releasable(now))
    }

    fn dirty(&self, now: Instant) -> Dirty {
        let position = self.tracker.position();
        // The initial position is committed too. It is needed if the group restarts with a
        // different start setting, and to compute the group's lag while it has no members.
        let has_changed = self.committed != Some(position)
            || self.notes.stored != self.crashes(now)
            || !self.tracker.letters.is_stored()
            || self.notes.is_awaited();

        if self.phase == Phase::Starting || !has_changed {
            return Dirty::Clean;
        }

        let is_ack_awaited =
            self.waiters.first_key_value().is_some_and(|(offset, _)| *offset < position);
        if self.is_releasable(now) || is_ack_awaited || self.notes.is_awaited() {
            Dirty::Now
        } else {
            Dirty::Later
        }
    }
}
