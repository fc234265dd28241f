//! Checkpoints, and purging of the journal entries that they cover.

use std::sync::Arc;

use parking_lot::Mutex;
use quipu_consensus::{AppliedState, StateMachine};
use quipu_runtime::Rng;
use quipu_shard::ShardStateMachine;

use super::{Point, Replica};
use crate::journal_model::Record;
use crate::node::Node;
use crate::plant::Plant;
use crate::stop::{Step, Stop};

impl Replica {
    /// Makes all applied state durable, after flushing the journal up to that point. More entries
    /// may be applied while the checkpoint is in progress.
    pub(super) fn checkpoint(&mut self, node: &Node, rng: &mut Rng) -> Step {
        let running = self.running.as_ref().expect("the replica is running");
        if running.applied == 0 {
            return Ok(());
        }
        if !node.has(Plant::CheckpointAheadOfJournal) {
            self.wait_for_journal(node)?;
        }
        let applied = self.running.as_ref().map_or(0, |running| running.applied);
        let state = self.cluster.applied_state(applied);
        node.trace.note(format_args!("shard {} checkpoints {applied} entries", self.shard));
        let point = self.try_point(&state, false);
        let job = self.machine().begin_checkpoint(state);
        let job = job.map_err(|error| node.stop(error))?;
        for _ in 0..rng.below(3) {
            self.apply(node, rng)?;
            self.compare(node)?;
        }
        job().map_err(|error| node.stop(error))?;
        if let Some(leftover) = self.machine().end_checkpoint() {
            leftover();
        }
        self.is_made(node, point)?;
        self.compare(node)
    }

    pub(super) fn machine(&mut self) -> &mut ShardStateMachine {
        &mut self.running.as_mut().expect("the replica is running").shard.machine
    }

    /// Registers a checkpoint that is about to be taken. Until it completes, recovery may find
    /// either this checkpoint or the previous one.
    pub(super) fn try_point(&mut self, state: &AppliedState, is_installed: bool) -> Point {
        let point = Point { state: state.clone(), is_installed };
        self.points.push(point.clone());
        point
    }

    /// Registers a checkpoint as complete. From now on, recovery must find this checkpoint.
    pub(super) fn is_made(&mut self, node: &Node, point: Point) -> Step {
        node.disk.flush_deferred().map_err(|error| node.stop(error))?;
        self.points = vec![point];
        Ok(())
    }

    /// Returns once everything handed to the journal is durable.
    pub(super) fn wait_for_journal(&mut self, node: &Node) -> Step {
        let running = self.running.as_ref().expect("the replica is running");
        let flush_acks = Arc::new(Mutex::new(None));
        let answer = Arc::clone(&flush_acks);
        running.journal.barrier(Box::new(move |result| {
            *answer.lock() = Some(result);
        }));
        node.step_journal()?;
        match flush_acks.lock().take() {
            Some(Ok(())) => Ok(()),
            Some(Err(error)) => Err(node.stop(error)),
            None => Err(Stop::violation("the journal did not complete a barrier")),
        }
    }

    /// Purges the entries covered by the checkpoint.
    pub(super) fn purge(&mut self, node: &Node) {
        let running = self.running.as_ref().expect("the replica is running");
        let upto = if node.has(Plant::PurgeBeforeCheckpoint) {
            self.cluster.applied_state(running.applied).applied
        } else {
            self.points[0].state.applied
        };
        if let Some(upto) = upto.filter(|_| running.journal.state().purged < upto) {
            node.trace.note(format_args!("shard {} purges to {upto}", self.shard));
            self.calls.record(Record::Purge(upto));
            running.journal.purge(upto);
        }
    }
}
