//! The partitions that this member holds, with one entry each. The table has three users: the
//! consumer, which delivers messages; the messages, which record their acknowledgements; and the
//! membership task.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use metrics::Gauge;
use parking_lot::{Mutex, MutexGuard};
use quipu_types::{OffsetGaps, PartitionId};
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::time::Instant;

use super::lease::Lease;
use super::letters::Letters;
use super::tracker::Tracker;
use crate::error::AckError;
use crate::metrics::Consuming;
use crate::reader::bounds::Bounds;
use crate::reader::output::Output;
use crate::reader::plan::{Plan, PlannedPartition};
use crate::record::TopicPartition;

mod commits;
mod crashes;
mod reading;

pub(super) use commits::{Commit, Dirty};
pub(super) use crashes::Crashes;
use crashes::Notes;

/// Maximum number of acknowledged messages that may follow an unacknowledged message in a
/// partition. This bounds memory use, and the number of messages that are processed again after a
/// rebalance.
const ACKED_ABOVE_MAX: usize = 20_000;

/// The reason why messages can no longer be acknowledged. All messages delivered during one
/// ownership of a partition share this cell. It is empty until that ownership ends.
pub(super) type LossReason = Arc<OnceLock<AckError>>;

/// A caller that waits for an acknowledgement to be committed.
type Waiter = oneshot::Sender<Result<(), AckError>>;

#[derive(Debug)]
pub(super) struct Table {
    state: Mutex<State>,
    pub(super) plan: Arc<Plan>,
    pub(super) output: Arc<Output>,
    pub(super) lease: Lease,
    /// Wakes the membership task when a message was acknowledged or released.
    pub(super) wake_member: Notify,
    /// One permit for each handler that may run concurrently.
    pub(super) handler_permits: Semaphore,
    /// The total number of permits.
    pub(super) concurrency: usize,
    /// Whether events that crash their process are recorded: see [`Crashes`].
    is_worker: bool,
}

#[derive(Debug, Default)]
struct State {
    owned: BTreeMap<PartitionId, Owned>,
    last_generation: u64,
    /// Whether a shutdown is waiting for all messages to be settled, that is, acknowledged or
    /// dropped.
    is_stopping: bool,
    lag_gauges: LagGauges,
    /// The position of each partition when it was lost. Used only by a defect that the simulator
    /// injects on purpose.
    #[cfg(feature = "sim")]
    lost_at: BTreeMap<PartitionId, u64>,
}

/// The lag gauge of each topic. The gauges are set to zero on drop. Otherwise this member's stale
/// value would still count in the summed lag of a topic that another member now reads.
#[derive(Debug, Default)]
struct LagGauges {
    by_topic: BTreeMap<Arc<str>, Gauge>,
}

impl Drop for LagGauges {
    fn drop(&mut self) {
        for gauge in self.by_topic.values() {
            gauge.set(0.0);
        }
    }
}

#[derive(Debug)]
struct Owned {
    topic: Arc<str>,
    metrics: Consuming,
    loss_reason: LossReason,
    /// The generation of the fetch plan. Records fetched in an earlier generation are not
    /// delivered.
    generation: u64,
    phase: Phase,
    is_paused: bool,
    /// Whether reading is paused until a long-unacknowledged message is acknowledged: see
    /// [`ACKED_ABOVE_MAX`].
    is_full: bool,
    tracker: Tracker,
    /// The position that the group has stored.
    committed: Option<u64>,
    notes: Notes,
    /// The callers that wait for a commit, by the offset of their message.
    waiters: BTreeMap<u64, Vec<Waiter>>,
    high_watermark: Option<u64>,
    gaps: OffsetGaps,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Its start position is being looked up.
    Starting,
    Reading,
    /// Revoked. It must be released by this deadline.
    Revoking(Instant),
}

/// A partition whose position is to be looked up.
#[derive(Clone, Debug)]
pub(super) struct NewlyAssigned {
    pub(super) id: PartitionId,
    pub(super) topic: Arc<str>,
    pub(super) loss_reason: LossReason,
}

impl Table {
    pub(super) fn new(concurrency: usize, is_worker: bool) -> Self {
        Self {
            is_worker,
            handler_permits: Semaphore::new(concurrency),
            concurrency,
            state: Mutex::default(),
            plan: Arc::new(Plan::changing()),
            output: Arc::new(Output::new()),
            lease: Lease::default(),
            wake_member: Notify::new(),
        }
    }

    /// Adds a newly assigned partition.
    pub(super) fn acquire(
        &self,
        id: PartitionId,
        topic: Arc<str>,
        metrics: Consuming,
    ) -> NewlyAssigned {
        let mut state = self.lock();
        let loss_reason = LossReason::default();
        let owned = Owned {
            topic: topic.clone(),
            metrics,
            loss_reason: loss_reason.clone(),
            generation: state.next_generation(),
            phase: Phase::Starting,
            is_paused: false,
            is_full: false,
            tracker: Tracker::new(0),
            committed: None,
            notes: Notes::default(),
            waiters: BTreeMap::new(),
            high_watermark: None,
            gaps: OffsetGaps::NONE,
        };
        state.owned.insert(id, owned);
        NewlyAssigned { id, topic, loss_reason }
    }

    /// Starts reading at `start`, unless the partition was lost in the meantime.
    pub(super) fn start(
        &self,
        partition: &NewlyAssigned,
        start: u64,
        committed: Option<u64>,
        crashes: Crashes,
        letters: Letters,
    ) {
        let mut state = self.lock();
        #[cfg(feature = "sim")]
        let start = state.lost_at.get(&partition.id).copied().unwrap_or(start);
        let Some(owned) = state.owned.get_mut(&partition.id) else { return };
        if !Arc::ptr_eq(&owned.loss_reason, &partition.loss_reason)
            || owned.phase != Phase::Starting
        {
            return;
        }

        owned.phase = Phase::Reading;
        owned.committed = committed;
        owned.notes = Notes::starting(crashes, self.is_worker);
        owned.tracker = Tracker::new(start);
        owned.tracker.letters = letters;
        self.resume_reading(partition.id, &mut state);
    }

    /// Starts releasing a partition. Returns its name, unless it was already being released.
    pub(super) fn revoke(&self, id: PartitionId, deadline: Instant) -> Option<TopicPartition> {
        let mut state = self.lock();
        let owned = state.owned.get_mut(&id)?;
        if owned.is_revoking() {
            return None;
        }

        let was_starting = owned.phase == Phase::Starting;
        owned.phase = Phase::Revoking(deadline);
        if was_starting {
            // The partition's position is not known yet, so nothing may be committed for it. Mark
            // the placeholder position as already committed.
            owned.committed = Some(owned.tracker.position());
        }

        let name = owned.name(id);
        self.stop_reading(id, state);
        Some(name)
    }

    /// Drops a partition. Acknowledgements that are not committed yet fail with `why`.
    pub(super) fn lose(&self, id: PartitionId, why: &AckError) -> Option<TopicPartition> {
        let mut state = self.lock();
        let owned = state.owned.remove(&id)?;
        // A deliberate defect, which the simulator must detect.
        #[cfg(feature = "sim")]
        if quipu_failpoint::is_planted("plant.client.own-position") {
            state.lost_at.insert(id, owned.tracker.position());
        }
        self.stop_reading(id, state);

        let name = owned.name(id);
        owned.metrics.lag.set(0.0);
        owned.end_ownership(why);
        Some(name)
    }

    /// Drops all partitions.
    pub(super) fn lose_all(&self, why: &AckError) -> Vec<TopicPartition> {
        let mut names = Vec::new();
        for id in self.ids() {
            if let Some(name) = self.lose(id, why) {
                names.push(name);
            }
        }
        names
    }

    /// Stops reading all partitions. Messages that were already delivered can still be
    /// acknowledged.
    pub(super) fn stop(&self) {
        self.plan.clear();
        let mut state = self.lock();
        state.is_stopping = true;

        let ids: Vec<PartitionId> = state.owned.keys().copied().collect();
        for id in &ids {
            let generation = state.next_generation();
            if let Some(owned) = state.owned.get_mut(id) {
                owned.generation = generation;
                owned.notes.note_clean_shutdown();
            }
        }

        // Do not wait for partitions whose position is not known yet.
        state.owned.retain(|_, owned| owned.phase != Phase::Starting);
        drop(state);
        for id in ids {
            self.output.discard(id);
        }
    }

    /// The partitions that this member holds, as reported to the coordinator.
    pub(super) fn ids(&self) -> Vec<PartitionId> {
        self.lock().owned.keys().copied().collect()
    }

    /// Whether this member holds no partition.
    pub(super) fn holds_nothing(&self) -> bool {
        self.lock().owned.is_empty()
    }

    /// Revoked partitions whose messages are settled, or whose deadline has passed.
    pub(super) fn releasable_ids(&self, now: Instant) -> Vec<PartitionId> {
        let state = self.lock();
        state
            .owned
            .iter()
            .filter(|(_, owned)| owned.is_releasable(now))
            .map(|(id, _)| *id)
            .collect()
    }

    /// The deadline for releasing a revoked partition.
    pub(super) fn release_deadline(&self, id: PartitionId) -> Option<Instant> {
        self.lock().owned.get(&id)?.release_deadline()
    }

    /// The earliest deadline for releasing a revoked partition.
    pub(super) fn next_release(&self) -> Option<Instant> {
        self.lock().owned.values().filter_map(Owned::release_deadline).min()
    }

    /// Whether a partition is no longer this member's, or is being released.
    pub(super) fn is_leaving(&self, id: PartitionId, loss_reason: &LossReason) -> bool {
        match self.lock().still_owned(id, loss_reason) {
            Ok(owned) => owned.is_revoking(),
            Err(_) => true,
        }
    }

    /// Reads or changes the dead letters of a partition, unless it is no longer this member's.
    pub(super) fn with_letters<T>(
        &self,
        id: PartitionId,
        loss_reason: &LossReason,
        access: impl FnOnce(&mut Letters) -> T,
    ) -> Option<T> {
        let mut state = self.lock();
        let owned = state.still_owned(id, loss_reason).ok()?;
        Some(access(&mut owned.tracker.letters))
    }

    /// Number of unacknowledged messages that the application holds.
    pub(super) fn held_messages(&self) -> usize {
        self.lock().owned.values().map(|owned| owned.tracker.held_messages()).sum()
    }

    /// The message that has been unacknowledged for the longest time: its partition, its offset, and
    /// when its processing started.
    pub(super) fn oldest_unacked(&self) -> Option<(TopicPartition, u64, Instant)> {
        let state = self.lock();
        let oldest = state.owned.iter().filter_map(|(id, owned)| {
            let (offset, since) = owned.tracker.oldest_unacked()?;
            Some((owned.name(*id), offset, since))
        });
        oldest.min_by_key(|(.., since)| *since)
    }

    /// All partitions with their positions.
    pub(super) fn positions(&self) -> BTreeMap<TopicPartition, u64> {
        let state = self.lock();
        state
            .owned
            .iter()
            .filter(|(_, owned)| owned.phase != Phase::Starting)
            .map(|(id, owned)| (owned.name(*id), owned.tracker.position()))
            .collect()
    }

    /// All partitions that this member holds and that are not revoked.
    pub(super) fn assignment(&self) -> Vec<TopicPartition> {
        let state = self.lock();
        state
            .owned
            .iter()
            .filter(|(_, owned)| !owned.is_revoking())
            .map(|(id, owned)| owned.name(*id))
            .collect()
    }

    /// Records the current high watermark and the offset gaps of a partition.
    pub(super) fn set_high_watermark(
        &self,
        id: PartitionId,
        generation: u64,
        high_watermark: u64,
        gaps: OffsetGaps,
    ) {
        if let Some(owned) = self.lock().in_generation(id, generation) {
            owned.high_watermark = Some(high_watermark);
            owned.gaps = gaps;
        }
    }

    /// Updates the lag gauge of each topic.
    pub(super) fn update_lag_gauges(&self) {
        let mut state = self.lock();
        let mut by_topic: BTreeMap<Arc<str>, (f64, Gauge)> = BTreeMap::new();
        for owned in state.owned.values() {
            let Some(end) = owned.high_watermark else { continue };
            let lag = u32::try_from(owned.gaps.count(owned.tracker.position()..end));
            let entry = by_topic.entry(Arc::clone(&owned.topic));
            let (sum, _) = entry.or_insert_with(|| (0.0, owned.metrics.lag.clone()));
            *sum += f64::from(lag.unwrap_or(u32::MAX));
        }

        for (topic, gauge) in &state.lag_gauges.by_topic {
            if !by_topic.contains_key(topic) {
                gauge.set(0.0);
            }
        }
        for (lag, gauge) in by_topic.values() {
            gauge.set(*lag);
        }
        state.lag_gauges.by_topic =
            by_topic.into_iter().map(|(topic, (_, gauge))| (topic, gauge)).collect();
    }

    /// Resumes reading after the last delivered message, in a new generation.
    fn resume_reading(&self, id: PartitionId, state: &mut State) {
        let generation = state.next_generation();
        let Some(owned) = state.owned.get_mut(&id) else { return };
        owned.generation = generation;
        if owned.is_paused || owned.is_full || owned.phase != Phase::Reading {
            return;
        }
        let bounds = Some(Bounds { start: owned.tracker.next(), end: None });
        self.plan.set(id, PlannedPartition { topic: owned.topic.clone(), generation, bounds });
    }

    /// Stops reading a partition, and discards its fetched records that were not delivered.
    fn stop_reading(&self, id: PartitionId, mut state: MutexGuard<'_, State>) {
        let generation = state.next_generation();
        if let Some(owned) = state.owned.get_mut(&id) {
            owned.generation = generation;
        }
        self.plan.remove(id);
        drop(state);
        self.output.discard(id);
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

fn fail_waiters(waiters: BTreeMap<u64, Vec<Waiter>>, why: &AckError) {
    for waiter in waiters.into_values().flatten() {
        // The caller may have stopped waiting.
        let _ = waiter.send(Err(why.clone()));
    }
}

impl State {
    fn next_generation(&mut self) -> u64 {
        self.last_generation += 1;
        self.last_generation
    }
}

impl Owned {
    fn name(&self, id: PartitionId) -> TopicPartition {
        TopicPartition { topic: self.topic.clone(), partition: id.index.get() }
    }

    fn is_revoking(&self) -> bool {
        matches!(self.phase, Phase::Revoking(_))
    }

    fn release_deadline(&self) -> Option<Instant> {
        match self.phase {
            Phase::Revoking(deadline) => Some(deadline),
            Phase::Starting | Phase::Reading => None,
        }
    }

    /// Whether the partition is revoked, and either its messages are settled or its deadline has
    /// passed.
    fn is_releasable(&self, now: Instant) -> bool {
        // A deliberate defect, which the simulator must detect.
        #[cfg(feature = "sim")]
        if quipu_failpoint::is_planted("plant.client.releases-early") {
            return self.is_revoking();
        }
        let Some(deadline) = self.release_deadline() else { return false };
        self.tracker.held_messages() == 0 || now >= deadline
    }

    /// Makes all delivered messages impossible to acknowledge.
    fn end_ownership(mut self, why: &AckError) {
        // The `LossReason` is set only once, by the caller that removes the entry.
        let _ = self.loss_reason.set(why.clone());
        self.notes.complete_waiters(&Err(why.clone()));
        self.fail_waiters_below(u64::MAX, why);
    }

    /// Fails the waiters for messages below `end`.
    fn fail_waiters_below(&mut self, end: u64, why: &AckError) {
        let later = self.waiters.split_off(&end);
        let earlier = std::mem::replace(&mut self.waiters, later);
        fail_waiters(earlier, why);
    }

    /// Fails the waiters for messages above `offset`.
    fn fail_waiters_above(&mut self, offset: u64, why: &AckError) {
        let later = self.waiters.split_off(&(offset + 1));
        fail_waiters(later, why);
    }
}
