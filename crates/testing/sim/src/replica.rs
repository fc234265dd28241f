//! The node's replica of one shard, driven in the same way as consensus would drive it.

mod checkpoint;
mod install;
mod log;

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use quipu_consensus::{AppliedState, Payload, StateMachine};
use quipu_journal::{FlushCallback, RaftGroupJournal};
use quipu_runtime::Rng;
use quipu_shard::sim::SimShard;
use quipu_shard::{Outcome, reply};
use quipu_types::{EntryId, LogIndex, ShardId};

use crate::cluster::{Cluster, count, payload, place};
use crate::commands::one_in;
use crate::journal_model::{Held, JournalModel, Record};
use crate::node::Node;
use crate::peer::Peer;
use crate::plant::Plant;
use crate::stop::{Step, Stop, check};

/// A checkpoint that recovery may find.
#[derive(Clone, Debug)]
struct Point {
    state: AppliedState,
    /// Whether it comes from an installed snapshot, in which case the journal may end before it.
    is_installed: bool,
}

/// The results reported by the journal's flush callbacks.
#[derive(Debug, Default)]
struct FlushAcks {
    /// Number of journal calls known to be durable.
    acknowledged: usize,
    /// Sequence number of the next expected callback.
    next: u64,
    is_out_of_order: bool,
}

/// A replica and the state that it must still have after a crash.
pub(crate) struct Replica {
    shard: ShardId,
    cluster: Cluster,
    peer: Option<Peer>,
    calls: JournalModel,
    flush_acks: Arc<Mutex<FlushAcks>>,
    callbacks: u64,
    /// The last durable checkpoint, and the checkpoints that were attempted after it.
    points: Vec<Point>,
    votes: u64,
    running: Option<Running>,
}

/// The state that is lost when the process exits.
struct Running {
    shard: SimShard,
    journal: RaftGroupJournal,
    /// Number of entries applied.
    applied: usize,
    /// The last log entry from the point of view of consensus.
    last: Option<EntryId>,
}

impl Replica {
    pub(crate) fn new(shard: ShardId) -> Self {
        let state = AppliedState::default();
        Self {
            shard,
            cluster: Cluster::new(),
            peer: None,
            calls: JournalModel::default(),
            flush_acks: Arc::default(),
            callbacks: 0,
            points: vec![Point { state, is_installed: false }],
            votes: 0,
            running: None,
        }
    }

    /// Starts the replica and verifies the state that the previous process left behind.
    pub(crate) fn start(&mut self, node: &Node) -> Step {
        let journal = node.journal.group(self.shard);
        let held = Held::read(&journal).map_err(|error| node.stop(error))?;
        let acknowledged = self.flush_acks().acknowledged;
        self.calls.recovered(acknowledged, held)?;
        self.flush_acks = Arc::default();
        self.callbacks = 0;
        self.check_committed(&journal)?;
        let env = node.shard_env(self.shard);
        let shard = SimShard::open(env, self.shard).map_err(|error| node.stop(error))?;
        let applied = self.check_point(&shard, &journal)?;
        let last = journal.state().last;
        self.running = Some(Running { shard, journal, applied, last });
        self.compare(node)?;
        self.close_the_gap()?;
        if node.has(Plant::AppliedTwice) {
            self.step_back();
        }
        Ok(())
    }

    /// For [`Plant::AppliedTwice`]: forgets that the checkpoint's last entry was applied.
    fn step_back(&mut self) {
        let running = self.running.as_mut().expect("the replica is running");
        let last = running.applied.checked_sub(1).map(index);
        let purged = running.journal.state().purged;
        if let Some(last) = last.filter(|last| purged.is_none_or(|purged| purged.index < *last)) {
            running.applied = place(last);
        }
    }

    /// Checks that the recovered checkpoint was really taken and that the journal continues from
    /// it.
    fn check_point(&mut self, shard: &SimShard, journal: &RaftGroupJournal) -> Step<usize> {
        let state = shard.machine.applied_state();
        let Some(point) = self.points.iter().find(|point| point.state == state).cloned() else {
            let known: Vec<_> = self.points.iter().map(|point| point.state.applied).collect();
            let found = state.applied;
            let what = format!(
                "recovery found the checkpoint {found:?}, but the checkpoints taken were {known:?}"
            );
            return Err(Stop::Violation(what));
        };
        let (applied, held) = (count(state.applied), journal.state());
        check(count(held.purged) <= applied, || {
            format!(
                "the journal is purged to {:?}, but the checkpoint covers only {applied} entries",
                held.purged
            )
        })?;
        check(point.is_installed || count(held.last) >= applied, || {
            format!(
                "the checkpoint covers {applied} entries, but the journal ends at {:?}",
                held.last
            )
        })?;
        self.points = vec![point];
        Ok(applied)
    }

    /// Checks the saved commit index: it may be stale, but it must not exceed the real commit
    /// index.
    fn check_committed(&self, journal: &RaftGroupJournal) -> Step {
        let Some(saved) = journal.state().committed else { return Ok(()) };
        let saved: [u8; 8] = saved.as_ref().try_into().unwrap_or([0xFF; 8]);
        let saved = u64::from_le_bytes(saved);
        let committed = u64::try_from(self.cluster.committed()).expect("the value is small");
        check(saved <= committed, || {
            format!(
                "the journal records {saved} committed entries, but only {committed} are committed"
            )
        })
    }

    /// Reconciles the log with the snapshot, as openraft does at startup. A snapshot beyond the end
    /// of the log empties the log. A snapshot that conflicts with the log is an error.
    fn close_the_gap(&mut self) -> Step {
        let applied = self.points[0].state.applied;
        let running = self.running.as_mut().expect("the replica is running");
        let Some(upto) = applied.filter(|_| running.last < applied) else { return Ok(()) };
        check(count(running.last) < count(applied), || {
            format!(
                "the journal ends at {:?}, which conflicts with the applied entry {upto}",
                running.last
            )
        })?;
        self.calls.record(Record::Purge(upto));
        running.journal.purge(upto);
        running.last = applied;
        Ok(())
    }

    /// Stops the replica. Callbacks that fire while the journal is torn down are ignored.
    pub(crate) fn end(&mut self) {
        let flush_acks = std::mem::take(&mut *self.flush_acks());
        self.flush_acks = Arc::new(Mutex::new(flush_acks));
        self.running = None;
    }

    /// Marks all journal calls as durable, as they are after the journal was closed.
    pub(crate) fn all_is_durable(&mut self) {
        let calls = self.calls.count();
        self.flush_acks().acknowledged = calls;
    }

    /// Performs one random action that consensus could perform now.
    pub(crate) fn act(&mut self, node: &Node, rng: &mut Rng) -> Step {
        match rng.below(100) {
            0..14 => (0..=rng.below(4)).for_each(|_| self.cluster.propose(rng)),
            14..18 => self.cluster.elect(rng),
            18..30 => self.cluster.commit(rng).map_err(Stop::Violation)?,
            30..47 => self.append(node, rng)?,
            47..58 => node.step_journal()?,
            58..75 => self.apply(node, rng)?,
            75..82 => self.checkpoint(node, rng)?,
            82..88 => self.purge(node),
            88..91 => self.vote(node, rng),
            91..93 => self.save_committed(),
            93..95 => self.compare(node)?,
            _ => self.receive_snapshot(node, rng)?,
        }
        let is_out_of_order = self.flush_acks().is_out_of_order;
        check(!is_out_of_order, || "the journal's callbacks ran out of order".to_owned())
    }

    /// Applies some of the entries that are known to be committed.
    fn apply(&mut self, node: &Node, rng: &mut Rng) -> Step {
        let end = self.matching(node).min(self.cluster.committed());
        let running = self.running.as_mut().expect("the replica is running");
        if running.applied >= end {
            return Ok(());
        }
        let bytes_max = if one_in(rng, 2) { usize::MAX } else { 2_000 };
        let read = running
            .journal
            .read(index(running.applied), index(end), bytes_max)
            .map_err(|error| node.stop(error))?;
        check(!read.is_empty(), || format!("entry {} is not in the journal", running.applied))?;
        for stored in read {
            let expected =
                self.cluster.entry(stored.id.index).expect("the index is within the leader's log");
            check(stored.id == expected.id && *stored.payload == expected.payload, || {
                format!("the journal returns {} where {} is committed", stored.id, expected.id)
            })?;
            let payload = payload(stored.payload.into_bytes());
            let is_command = matches!(payload, Payload::Command(_));
            let applied = running.shard.machine.apply(stored.id, payload);
            let reply = applied.map_err(|error| node.stop(error))?;
            running.applied += 1;
            node.trace.note(format_args!("shard {} applied {}", self.shard, stored.id));
            if is_command {
                let outcomes = reply::decode(&reply.0).map_err(|error| node.stop(error))?;
                same_outcomes(stored.id, &outcomes, self.cluster.outcomes(running.applied))?;
            }
        }
        running.shard.machine.end_of_round();
        Ok(())
    }

    /// Compares everything with the model.
    pub(crate) fn compare(&self, node: &Node) -> Step {
        let running = self.running.as_ref().expect("the replica is running");
        let model = self.cluster.model(running.applied);
        model.compare(&running.shard.view, &|what| node.stop(what)).map_err(|stop| match stop {
            Stop::Fault => Stop::Fault,
            Stop::Violation(what) => {
                let (shard, applied) = (self.shard, running.applied);
                Stop::Violation(format!("shard {shard} after {applied} entries: {what}"))
            }
        })
    }

    /// Returns a callback that marks all journal calls made so far as durable.
    fn callback(&mut self) -> FlushCallback {
        let (number, calls) = (self.callbacks, self.calls.count());
        self.callbacks += 1;
        let flush_acks = Arc::clone(&self.flush_acks);
        Box::new(move |result| {
            let mut flush_acks = flush_acks.lock();
            flush_acks.is_out_of_order |= flush_acks.next != number;
            flush_acks.next = number + 1;
            if result.is_ok() {
                flush_acks.acknowledged = flush_acks.acknowledged.max(calls);
            }
        })
    }

    fn flush_acks(&self) -> MutexGuard<'_, FlushAcks> {
        self.flush_acks.lock()
    }
}

fn same_outcomes(id: EntryId, found: &[Outcome], expected: &[Outcome]) -> Step {
    check(found == expected, || {
        format!("entry {id} has the outcomes\n  {found:?}\nexpected\n  {expected:?}")
    })
}

fn index(at: usize) -> LogIndex {
    LogIndex::new(u64::try_from(at).expect("the value is small"))
}
