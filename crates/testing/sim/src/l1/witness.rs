//! A wrapper that sits between consensus and a shard's real state machine, and checks the behaviour
//! of both.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use quipu_consensus::{
    AppliedState, CheckpointCleanup, CheckpointJob, CommandCheck, Payload, Reply, SnapshotReceiver,
    SnapshotSource, StateMachine, StateMachineError,
};
use quipu_journal::RaftGroupJournal;
use quipu_partition::PartitionHandle;
use quipu_runtime::Rng;
use quipu_shard::ShardStateMachine;
use quipu_shard::sim::SimView;
use quipu_types::{EntryId, Offset, PartitionId, ReplicaId, ShardId, Term};

use super::census::Event;
use super::durable::Durable;
use super::life::Life;
use super::oracle::{Oracle, count};
use super::plant::Plant;
use super::replicas::Replicas;
use super::run_context::RunContext;
use super::snapshot;
use crate::commands::one_in;
use crate::disk::SimDisk;
use crate::stop::Stop;

/// Approximate number of apply rounds between two comparisons of a replica with the model.
const ROUNDS_PER_COMPARISON: u64 = 60;
/// [`Plant::ApplyIsLost`] skips one in this many entries.
const LOST_ONE_IN: u64 = 40;

/// The observed state of a shard's replica on a node. It does not outlive its process.
pub(crate) struct Replica {
    pub(crate) shard: ShardId,
    pub(crate) id: ReplicaId,
    pub(crate) life: Life,
    pub(crate) oracle: Arc<Mutex<Oracle>>,
    pub(crate) context: RunContext,
    pub(crate) view: SimView,
    pub(crate) disk: SimDisk,
    pub(crate) durable: Arc<Mutex<Durable>>,
    pub(crate) replicas: Replicas,
    /// The number of entries whose effect readers see.
    pub(crate) visible: AtomicUsize,
    /// Whether the node no longer hosts the replica. Anything it still does is ignored.
    pub(crate) has_left: AtomicBool,
    /// Whether the replica is empty and is receiving a snapshot.
    pub(crate) is_receiving_snapshot: AtomicBool,
}

impl Replica {
    pub(crate) fn oracle(&self) -> MutexGuard<'_, Oracle> {
        self.oracle.lock()
    }

    /// Whether the replica's actions are no longer observed.
    pub(crate) fn is_over(&self) -> bool {
        self.life.is_over() || self.has_left.load(Ordering::Relaxed)
    }

    /// Traces an event while the replica is alive.
    fn note(&self, event: Option<Event>, what: std::fmt::Arguments<'_>) {
        if self.is_over() {
            return;
        }
        let (node, shard) = (self.life.node(), self.shard);
        match event {
            Some(event) => {
                self.context.count(event, format_args!("node {node} shard {shard} {what}"));
            }
            None => self.context.note(format_args!("node {node} shard {shard} {what}")),
        }
    }

    fn durable(&self) -> MutexGuard<'_, Durable> {
        self.durable.lock()
    }

    /// Records that the replica became leader in a term.
    pub(crate) fn leads(&self, term: Term) {
        self.note(Some(Event::Elected), format_args!("leads in term {term}"));
        if !self.is_over() {
            self.context.expect(self.oracle().leads(self.id, term));
        }
    }

    /// Records that the journal was purged.
    pub(crate) fn purged(&self) {
        self.note(Some(Event::Purged), format_args!("purges its journal"));
    }

    /// Checks the result of a checkpoint. It may fail only because of a disk fault or a requested
    /// stop.
    pub(crate) fn checkpoint_is_over(&self, outcome: Result<(), String>) {
        if let Err(error) = outcome
            && !self.is_over()
            && !self.life.is_stopping()
            && let Stop::Violation(what) = self.disk.stop(error)
        {
            let (node, shard) = (self.life.node(), self.shard);
            self.context.violated(format!("node {node} shard {shard}: checkpoint failed: {what}"));
        }
    }

    fn offsets(&self, of: fn(&PartitionHandle) -> Offset) -> BTreeMap<PartitionId, Offset> {
        self.view.partitions().iter().map(|handle| (handle.id(), of(handle))).collect()
    }

    /// Counts the partitions that have released retained records beyond the given offsets.
    fn count_released(&self, event: Event, beyond: &BTreeMap<PartitionId, Offset>) {
        for handle in self.view.partitions() {
            let partition = handle.id();
            let from = beyond.get(&partition).copied().unwrap_or_default();
            let to = handle.released_end();
            if to > from.max(handle.progress().log_start()) {
                self.note(Some(event), format_args!("has released {partition} up to {to}"));
            }
        }
    }

    /// Compares everything that readers see with the model.
    pub(crate) fn compare(&self, applied: usize) -> Result<(), String> {
        let oracle = self.oracle();
        let refused = |what: String| self.disk.stop(what);
        let compared = oracle.model(applied).compare(&self.view, &refused);
        self.note(
            Some(Event::Compared),
            format_args!("is compared with the model after {applied} entries"),
        );
        match compared {
            Err(Stop::Violation(what)) => {
                let (own, shard) = (self.life.node(), self.shard);
                Err(format!("node {own} shard {shard} after {applied} entries: {what}"))
            }
            Ok(()) | Err(Stop::Fault) => Ok(()),
        }
    }
}

/// The state machine that consensus drives.
pub(crate) struct Witness {
    machine: ShardStateMachine,
    replica: Arc<Replica>,
    /// Entries applied.
    applied: usize,
    rng: Rng,
}

impl Witness {
    /// Wraps a shard that was just opened, and checks its recovered state.
    pub(crate) fn new(
        shard: ShardStateMachine,
        replica: Arc<Replica>,
        journal: &RaftGroupJournal,
        rng: Rng,
    ) -> Result<Self, String> {
        let applied = replica.oracle().recognize(&shard.applied_state())?;
        if replica.durable().belongs_to(replica.shard, replica.id) {
            Durable::check_fresh(journal, applied)?;
        }
        let old_vote = replica.durable().old_vote(replica.shard);
        replica.durable().check(journal, applied)?;
        if let Some(vote) = old_vote.filter(|_| replica.context.has(Plant::VoteIsForgotten)) {
            journal.save_vote(vote, Box::new(|_| ()));
        }
        if replica.context.has(Plant::TruncationIsForgotten) {
            replica.durable().forgotten(replica.shard).put_back(journal);
        }
        replica.visible.store(applied, Ordering::Relaxed);
        replica.note(None, format_args!("opens with {applied} entries applied"));
        replica.compare(applied)?;
        Ok(Self { machine: shard, replica, applied, rng })
    }

    fn has(&self, plant: Plant) -> bool {
        self.replica.context.has(plant)
    }

    /// The payload to apply. Planted faults replace it with a blank entry on some nodes.
    fn faulty_payload(&mut self, payload: Payload) -> Payload {
        let is_odd = self.replica.life.node().get() == 2;
        let is_lost = self.has(Plant::ApplyDependsOnNode) && is_odd
            || self.has(Plant::ApplyIsLost) && one_in(&mut self.rng, LOST_ONE_IN);
        if is_lost { Payload::Blank } else { payload }
    }

    fn check(&self, checked: Result<(), String>) {
        if !self.replica.is_over() {
            self.replica.context.expect(checked);
        }
    }

    fn check_state(&self, state: &AppliedState) {
        if self.replica.is_over() {
            return;
        }
        let known = self.replica.oracle().recognize(state);
        self.check(known.map(drop));
    }

    fn checkpoint_early(&mut self) -> Result<(), StateMachineError> {
        let state = self.replica.oracle().applied_state(self.applied);
        self.machine.checkpoint(state)
    }
}

impl StateMachine for Witness {
    fn applied_state(&self) -> AppliedState {
        self.machine.applied_state()
    }

    fn command_check(&self) -> CommandCheck {
        self.machine.command_check()
    }

    fn apply(&mut self, id: EntryId, payload: Payload) -> Result<Reply, StateMachineError> {
        let faulty_payload = self.faulty_payload(payload.clone());
        let reply = self.machine.apply(id, faulty_payload)?;
        if self.replica.is_over() {
            return Ok(reply);
        }
        let checked = self.replica.oracle().applied(self.applied, id, &payload, &reply);
        if let Err(what) = checked {
            self.replica.context.violated(what.clone());
            return Err(StateMachineError::new(what));
        }
        self.applied += 1;
        self.replica.is_receiving_snapshot.store(false, Ordering::Relaxed);
        self.replica.note(Some(Event::Applied), format_args!("applied {id}"));
        if self.has(Plant::CheckpointAheadOfJournal) && one_in(&mut self.rng, 4) {
            self.checkpoint_early()?;
        }
        Ok(reply)
    }

    fn end_of_round(&mut self) {
        self.machine.end_of_round();
        self.replica.visible.store(self.applied, Ordering::Relaxed);
        if !self.replica.is_over() && one_in(&mut self.rng, ROUNDS_PER_COMPARISON) {
            self.check(self.replica.compare(self.applied));
        }
    }

    fn has_local_changes(&self) -> bool {
        self.machine.has_local_changes()
    }

    fn begin_checkpoint(
        &mut self,
        state: AppliedState,
    ) -> Result<CheckpointJob, StateMachineError> {
        self.check_state(&state);
        let job = self.machine.begin_checkpoint(state)?;
        let (replica, applied) = (Arc::clone(&self.replica), self.applied);
        Ok(Box::new(move || {
            job()?;
            if !replica.is_over() {
                replica.durable().checkpointed(replica.shard, applied);
            }
            replica.note(Some(Event::Checkpointed), format_args!("checkpoints {applied} entries"));
            Ok(())
        }))
    }

    fn end_checkpoint(&mut self) -> Option<CheckpointCleanup> {
        let released_ends = self.replica.offsets(PartitionHandle::released_end);
        let cleanup = self.machine.end_checkpoint();
        self.replica.count_released(Event::Released, &released_ends);
        cleanup
    }

    fn snapshot(&mut self) -> Result<Arc<dyn SnapshotSource>, StateMachineError> {
        let source = self.machine.snapshot()?;
        self.replica.note(None, format_args!("builds a snapshot of {} entries", self.applied));
        if self.has(Plant::SnapshotWithoutProducers) {
            return Ok(Arc::new(snapshot::WithoutProducers(source)));
        }
        Ok(source)
    }

    fn receiver(
        &mut self,
        manifest: Bytes,
    ) -> Result<Box<dyn SnapshotReceiver>, StateMachineError> {
        let receiver = self.machine.receiver(manifest)?;
        if self.applied == 0 && !self.replica.is_over() {
            self.replica.is_receiving_snapshot.store(true, Ordering::Relaxed);
            self.replica.replicas.is_receiving_snapshot(self.replica.life.node());
        }
        Ok(receiver)
    }

    fn install(
        &mut self,
        state: AppliedState,
        received: Box<dyn SnapshotReceiver>,
    ) -> Result<(), StateMachineError> {
        self.check_state(&state);
        let (before, after) = (self.applied, count(state.applied));
        let ends = self.replica.offsets(|handle| handle.progress().high_watermark());
        self.machine.install(state, received)?;
        self.replica.count_released(Event::SnapshotSkipped, &ends);
        if self.replica.is_over() {
            return Ok(());
        }
        if after < before {
            self.check(Err(format!(
                "a snapshot moves the replica back from {before} to {after} entries"
            )));
            return Ok(());
        }
        self.applied = after;
        self.replica.durable().checkpointed(self.replica.shard, after);
        let entries = u64::try_from(after).expect("the value is small");
        self.replica.replicas.reached(self.replica.shard, self.replica.id, entries);
        self.replica.visible.store(after, Ordering::Relaxed);
        self.replica.note(
            Some(Event::Installed),
            format_args!("installed a snapshot of {after} entries, had applied {before}"),
        );
        if self.replica.is_receiving_snapshot.swap(false, Ordering::Relaxed) && before == 0 {
            self.replica.note(Some(Event::FreshFed), format_args!("was empty before the snapshot"));
        }
        self.check(self.replica.compare(after));
        Ok(())
    }
}
