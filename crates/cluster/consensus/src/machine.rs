//! Adapts Quipu's state machines to openraft. The adapter guards each state machine with one lock,
//! applies entries in order and catches panics.

use std::collections::BTreeSet;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::{Stream, TryStreamExt};
use openraft::storage::{ApplyResponder, EntryResponder, RaftStateMachine, SnapshotMeta};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use quipu_journal::RaftGroupJournal;
use quipu_runtime::{Fatal, JobLost, panic_message, run_blocking};
use quipu_types::{EntryId, LogIndex, ShardId};
use tokio::sync::{Mutex, OwnedMutexGuard, oneshot};

use crate::error::{CheckpointError, StoppedAt};
use crate::log_store::Cursor;
use crate::snapshot::SnapshotData;
use crate::state_machine::{
    AppliedState, Cause, CheckpointCleanup, CommandCheck, InvalidCommand, Reply, SnapshotReceiver,
    SnapshotSource, StateMachine, StateMachineError,
};
use crate::type_config::{Entry, LogId, StoredMembership, TypeConfig, entry_id, log_id};
use crate::{entry, membership};

/// What a snapshot covers.
type Meta = openraft::alias::SnapshotMetaOf<TypeConfig>;
/// A snapshot and what it covers.
type Snapshot = openraft::alias::SnapshotOf<TypeConfig, SnapshotData>;

/// Maximum number of entries in a round. A round is a run of entries that are applied together:
/// when it ends, their effects are published and their replies are sent.
const ROUND_ENTRIES: usize = 256;

/// The state machine of one Raft group and its applied position. Clones share it.
#[derive(Clone)]
pub(crate) struct Machine {
    state: Arc<Mutex<MachineState>>,
    /// Held during a checkpoint, which runs concurrently with applies. Acquire it before `state`.
    checkpointing: Arc<Mutex<()>>,
    check: CommandCheck,
    /// The entry at which this replica stopped, if any.
    stopped_at: Arc<OnceLock<StoppedAt>>,
    shard: ShardId,
    fatal: Fatal,
}

struct MachineState {
    machine: Box<dyn StateMachine>,
    /// Set once the Raft group has stopped. Its data must not be accessed afterwards, because it
    /// may have been deleted.
    is_closed: bool,
    applied: Option<LogId>,
    membership: StoredMembership,
    /// The last durable checkpoint.
    checkpointed: Meta,
    /// The checkpoint in progress.
    pending_checkpoint: Option<PendingCheckpoint>,
    /// Cleanup work left by the last checkpoint.
    cleanup: Option<CheckpointCleanup>,
    /// Entries that are skipped, at the operator's request, if they cannot be decoded.
    skipped: BTreeSet<LogIndex>,
}

/// A checkpoint in progress.
struct PendingCheckpoint {
    meta: Meta,
    /// Whether its job succeeded. Set when the job finishes.
    is_durable: Arc<OnceLock<bool>>,
}

impl MachineState {
    fn check_open(&self) -> Result<(), StateMachineError> {
        if self.is_closed {
            return Err(StateMachineError::new("the group has stopped"));
        }
        Ok(())
    }

    /// Completes the checkpoint whose job has finished. After a failed job the state on disk is
    /// unknown, so the state machine is closed.
    fn end_checkpoint(&mut self) {
        let Some(pending_checkpoint) = self.pending_checkpoint.take() else { return };
        if self.is_closed {
            return;
        }

        if pending_checkpoint.is_durable.get() == Some(&true) {
            self.cleanup = self.machine.end_checkpoint();
            self.checkpointed = pending_checkpoint.meta;
        } else {
            self.is_closed = true;
        }
    }

    fn applied_state(&self) -> AppliedState {
        AppliedState {
            applied: self.applied.as_ref().map(entry_id),
            membership: membership::encode_stored(&self.membership),
        }
    }

    fn meta(&self) -> Meta {
        SnapshotMeta { last_log_id: self.applied, last_membership: self.membership.clone() }
    }

    fn apply(&mut self, entry: &Entry) -> Result<Reply, StateMachineError> {
        let payload = entry::payload(&entry.payload);
        let id = entry_id(&entry.log_id);
        quipu_failpoint::hit("consensus.apply.before");
        let reply = match catch_panic(|| self.machine.apply(id, payload)) {
            Ok(reply) => reply,
            Err(error)
                if error.cause == Cause::UndecodableEntry && self.skipped.contains(&id.index) =>
            {
                tracing::warn!(entry = %id, %error, "skipping an entry as requested by the operator");
                Reply::default()
            }
            Err(error) => return Err(error),
        };
        quipu_failpoint::hit("consensus.apply.after");

        self.applied = Some(entry.log_id);
        if let EntryPayload::Membership(members) = &entry.payload {
            self.membership = StoredMembership::new(Some(entry.log_id), members.clone());
        }
        Ok(reply)
    }

    fn install(
        &mut self,
        meta: &Meta,
        received: Box<dyn SnapshotReceiver>,
    ) -> Result<(), StateMachineError> {
        let applied_state = AppliedState {
            applied: meta.last_log_id.as_ref().map(entry_id),
            membership: membership::encode_stored(&meta.last_membership),
        };

        catch_panic(|| self.machine.install(applied_state, received))?;
        self.applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        self.checkpointed = meta.clone();
        Ok(())
    }
}

/// Converts a panic into an error. Otherwise a panic in apply would leave a leader running without
/// its state machine.
fn catch_panic<T>(
    call: impl FnOnce() -> Result<T, StateMachineError>,
) -> Result<T, StateMachineError> {
    catch_unwind(AssertUnwindSafe(call)).unwrap_or_else(|panic| {
        Err(StateMachineError::panicked(format!("panicked: {}", panic_message(panic.as_ref()))))
    })
}

impl Machine {
    /// Takes ownership of a state machine at its last checkpoint. Entries in `skipped` are skipped
    /// if they cannot be decoded.
    pub(crate) fn open(
        shard: ShardId,
        machine: Box<dyn StateMachine>,
        skipped: BTreeSet<LogIndex>,
        fatal: Fatal,
    ) -> Result<Self, entry::Undecodable> {
        let check = machine.command_check();
        let applied_state = machine.applied_state();
        let applied = applied_state.applied.map(log_id);
        let membership = membership::decode_stored(applied_state.membership)?;
        let checkpointed =
            SnapshotMeta { last_log_id: applied, last_membership: membership.clone() };

        let state = MachineState {
            machine,
            is_closed: false,
            applied,
            membership,
            checkpointed,
            pending_checkpoint: None,
            cleanup: None,
            skipped,
        };

        Ok(Self {
            state: Arc::new(Mutex::new(state)),
            checkpointing: Arc::default(),
            check,
            stopped_at: Arc::default(),
            shard,
            fatal,
        })
    }

    /// Checks a command before it is proposed.
    pub(crate) fn check_command(&self, command: Bytes) -> Result<(), InvalidCommand> {
        catch_unwind(AssertUnwindSafe(|| (self.check)(command)))
            .unwrap_or_else(|panic| Err(InvalidCommand::new(panic_message(panic.as_ref()))))
    }

    /// The entry that this replica could not apply and stopped at, if any.
    pub(crate) fn stopped_at(&self) -> Option<&StoppedAt> {
        self.stopped_at.get()
    }

    /// Stops this replica if the entry would fail again at every start. Otherwise stops the node.
    fn stop_at(&self, state: &mut MachineState, id: EntryId, error: &StateMachineError) {
        let is_undecodable = match error.cause {
            Cause::Replica => {
                self.fatal.stop_node(format!("shard {}: apply: {error}", self.shard));
                return;
            }
            Cause::UndecodableEntry => true,
            Cause::Panic => false,
        };

        state.is_closed = true;
        let shard = self.shard;
        let why = error.to_string();
        let stopped = StoppedAt { shard, entry: id, why, is_undecodable };
        tracing::error!(%shard, entry = %id, "{stopped}");
        // Only the first failure is recorded.
        let _ = self.stopped_at.set(stopped);
    }

    /// Closes the state machine and returns once the work in progress has finished. When openraft
    /// shuts down, it does not wait for the operations that it has requested, and it does not know
    /// about checkpoints. Without this wait, those operations or a checkpoint could keep using
    /// files that the caller is about to remove.
    pub(crate) async fn close(&self) {
        if quipu_failpoint::is_planted("plant.group.works-after-close") {
            return;
        }
        self.state.lock().await.is_closed = true;
        drop(self.checkpointing.lock().await);
    }

    /// The last applied entry. Immediately after opening, this is the last entry that the
    /// checkpoint covers.
    pub(crate) async fn applied(&self) -> Option<EntryId> {
        self.state.lock().await.applied.as_ref().map(entry_id)
    }

    /// The index of the last durable checkpoint.
    pub(crate) async fn checkpointed(&self) -> Option<LogIndex> {
        let state = self.state.lock().await;
        state.checkpointed.last_log_id.map(|id| entry_id(&id).index)
    }

    /// Makes all applied entries durable. The journal is flushed up to that point first, so that
    /// the checkpoint never covers more than the journal holds. Applies continue while files are
    /// flushed.
    pub(crate) async fn checkpoint(
        &self,
        journal: &RaftGroupJournal,
    ) -> Result<Option<LogIndex>, CheckpointError> {
        let checkpointing = Arc::clone(&self.checkpointing).lock_owned().await;
        let state = self.lock_and_end_checkpoint().await?;
        state.check_open().map_err(|_| CheckpointError::Stopped)?;

        let Some(applied) = state.applied else { return Ok(None) };
        if state.checkpointed.last_log_id == Some(applied) && !state.machine.has_local_changes() {
            return Ok(Some(entry_id(&applied).index));
        }

        flush_journal(journal).await?;
        quipu_failpoint::hit("consensus.checkpoint.journal-flushed");

        // The job owns the checkpoint lock, so the lock is held until the job ends even if the
        // caller stops waiting.
        let job = move || Ok((make_checkpoint(state), checkpointing));
        let (result, checkpointing) = job_result(run_blocking(job).await)?;
        self.stop_node_on_error("make a checkpoint", result)?;

        let cleanup = self.lock_and_end_checkpoint().await?.cleanup.take();
        if let Some(cleanup) = cleanup {
            let job = move || {
                cleanup();
                drop(checkpointing);
                Ok(())
            };
            job_result(run_blocking(job).await)?;
        }

        Ok(Some(entry_id(&applied).index))
    }

    /// Whether a checkpoint could start now, meaning that no checkpoint or snapshot installation is
    /// in progress.
    pub(crate) fn can_checkpoint(&self) -> bool {
        self.checkpointing.try_lock().is_ok()
    }

    /// Locks the state and completes the last checkpoint. The caller must hold the `checkpointing`
    /// lock, which guarantees that the checkpoint's job has finished.
    async fn lock_and_end_checkpoint(
        &self,
    ) -> Result<OwnedMutexGuard<MachineState>, StateMachineError> {
        let mut state = Arc::clone(&self.state).lock_owned().await;
        if state.pending_checkpoint.is_none() {
            return Ok(state);
        }

        let job = move || {
            catch_panic(|| {
                state.end_checkpoint();
                Ok(())
            })?;
            Ok(state)
        };
        let result = job_result(run_blocking(job).await);
        self.stop_node_on_error("end a checkpoint", result)
    }

    /// Prepares to receive a snapshot.
    pub(crate) async fn receiver(
        &self,
        manifest: Bytes,
    ) -> Result<Box<dyn SnapshotReceiver>, StateMachineError> {
        let mut state = Arc::clone(&self.state).lock_owned().await;
        state.check_open()?;
        let job = run_blocking(move || catch_panic(|| state.machine.receiver(manifest)));
        job_result(job.await)
    }

    /// Stops the node if the state machine failed.
    fn stop_node_on_error<T>(
        &self,
        operation: &str,
        outcome: Result<T, StateMachineError>,
    ) -> Result<T, StateMachineError> {
        if let Err(error) = &outcome {
            self.fatal.stop_node(format!("shard {}: {operation}: {error}", self.shard));
        }
        outcome
    }

    /// The last applied entry, and a snapshot of the state after it. Returns `None` if no snapshot
    /// can be taken, which fails only the caller's backup and not the node.
    pub(crate) async fn view(&self) -> Option<(Option<EntryId>, Arc<dyn SnapshotSource>)> {
        let Snapshot { meta, snapshot } = self.live_snapshot().await.ok()??;
        let SnapshotData::Source(source) = snapshot else { return None };
        Some((meta.last_log_id.as_ref().map(entry_id), source))
    }

    async fn live_snapshot(&self) -> Result<Option<Snapshot>, StateMachineError> {
        let mut state = self.state.lock().await;
        if state.is_closed || state.applied.is_none() {
            return Ok(None);
        }
        let meta = state.meta();
        let source = catch_panic(|| state.machine.snapshot())?;
        Ok(Some(Snapshot { meta, snapshot: SnapshotData::Source(source) }))
    }
}

/// Starts a checkpoint, then runs its job without holding the state lock.
fn make_checkpoint(mut state: OwnedMutexGuard<MachineState>) -> Result<(), StateMachineError> {
    let is_durable = Arc::new(OnceLock::new());
    state.pending_checkpoint =
        Some(PendingCheckpoint { meta: state.meta(), is_durable: Arc::clone(&is_durable) });
    let applied_state = state.applied_state();
    let job = catch_panic(|| state.machine.begin_checkpoint(applied_state));
    drop(state);

    let result = job.and_then(catch_panic);
    // Nothing else sets this cell, so the call cannot fail.
    let _ = is_durable.set(result.is_ok());
    result
}

/// The result of a job on the blocking pool. A job that did not finish counts as failed.
fn job_result<T>(
    result: Result<Result<T, StateMachineError>, JobLost>,
) -> Result<T, StateMachineError> {
    result.unwrap_or_else(|_| Err(StateMachineError::new("the runtime is shutting down")))
}

/// Waits until everything previously submitted to the journal is durable.
pub(crate) async fn flush_journal(journal: &RaftGroupJournal) -> Result<(), CheckpointError> {
    let (sender, receiver) = oneshot::channel();
    journal.barrier(Box::new(move |result| drop(sender.send(result))));
    match receiver.await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(_)) | Err(_) => Err(CheckpointError::Journal),
    }
}

/// openraft's handle to the state machine. It also holds the journal, which must be flushed before
/// a snapshot is installed.
pub(crate) struct Applier {
    machine: Machine,
    journal: RaftGroupJournal,
}

impl Applier {
    pub(crate) const fn new(machine: Machine, journal: RaftGroupJournal) -> Self {
        Self { machine, journal }
    }

    fn end_round(
        &self,
        state: &mut MachineState,
        replies: &mut PendingReplies,
    ) -> Result<(), io::Error> {
        if let Some(applied) = &state.applied {
            self.journal.mark_applied(entry_id(applied).index);
        }
        let result = publish_and_reply(state, replies);
        self.machine.stop_node_on_error("end a round", result).map_err(io::Error::other)
    }
}

/// Replies are held here until the changes that they report are visible.
type PendingReplies = Vec<(ApplyResponder<TypeConfig>, Reply)>;

fn publish_and_reply(
    state: &mut MachineState,
    replies: &mut PendingReplies,
) -> Result<(), StateMachineError> {
    catch_panic(|| {
        state.machine.end_of_round();
        Ok(())
    })?;
    quipu_failpoint::hit("consensus.reply.before");
    for (responder, reply) in replies.drain(..) {
        responder.send(reply);
    }
    quipu_failpoint::hit("consensus.reply.after");
    Ok(())
}

impl RaftStateMachine<TypeConfig> for Applier {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let state = self.machine.state.lock().await;
        Ok((state.applied, state.membership.clone()))
    }

    async fn apply<Strm>(&mut self, entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let mut state = self.machine.state.lock().await;
        state.check_open().map_err(io::Error::other)?;

        let entries: Vec<_> = entries.try_collect().await?;
        let index = |(entry, _): &EntryResponder<TypeConfig>| entry_id(&entry.log_id).index;
        let start = entries.first().map(index).unwrap_or_default();
        let end = entries.last().map_or(start, |last| index(last).next());
        let mut stored = Cursor::new(&self.journal, start, end);

        let mut replies = PendingReplies::new();
        let mut entries_in_round = 0;
        for (entry, responder) in entries {
            let entry = stored.load(entry).await?;
            let reply = match state.apply(&entry) {
                Ok(reply) => reply,
                Err(error) => {
                    if error.cause == Cause::UndecodableEntry {
                        // The failed entry changed nothing, so the entries applied before it are
                        // published and their replies are sent.
                        self.end_round(&mut state, &mut replies)?;
                    }
                    self.machine.stop_at(&mut state, entry_id(&entry.log_id), &error);
                    return Err(io::Error::other(error));
                }
            };

            if let Some(responder) = responder {
                replies.push((responder, reply));
            }
            entries_in_round += 1;
            if entries_in_round == ROUND_ENTRIES {
                entries_in_round = 0;
                self.end_round(&mut state, &mut replies)?;
                tokio::task::yield_now().await;
            }
        }
        self.end_round(&mut state, &mut replies)
    }

    /// openraft sets `is_forced` at startup if no snapshot covers the purged entries. The
    /// snapshot then covers all applied entries. Otherwise it represents the last durable
    /// checkpoint.
    async fn try_create_snapshot_builder(&mut self, is_forced: bool) -> Option<SnapshotBuilder> {
        let state = self.machine.state.lock().await;
        let meta = if is_forced { state.meta() } else { state.checkpointed.clone() };
        drop(state);
        if !is_forced && meta.last_log_id.is_none() {
            return None;
        }
        Some(SnapshotBuilder { meta })
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder { meta: self.machine.state.lock().await.checkpointed.clone() }
    }

    async fn install_snapshot(
        &mut self,
        meta: &Meta,
        snapshot: SnapshotData,
    ) -> Result<(), io::Error> {
        let received = snapshot.into_receiver(&self.machine).await.map_err(io::Error::other)?;

        // openraft requests the truncation of a log tail that conflicts with the snapshot, but does
        // not wait until the truncation is durable, so flush the journal first. Otherwise a crash
        // after the installation could leave a log that is older than the applied state, and the
        // replica could never start again.
        quipu_failpoint::hit("consensus.install.before");
        flush_journal(&self.journal).await.map_err(io::Error::other)?;
        quipu_failpoint::hit("consensus.install.journal-flushed");

        let _no_checkpoint = self.machine.checkpointing.lock().await;
        let mut state = self.machine.lock_and_end_checkpoint().await.map_err(io::Error::other)?;
        state.check_open().map_err(io::Error::other)?;

        let meta = meta.clone();
        let job = run_blocking(move || state.install(&meta, received));
        self.machine
            .stop_node_on_error("install a snapshot", job_result(job.await))
            .map_err(io::Error::other)
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        let snapshot = self.machine.live_snapshot().await;
        self.machine.stop_node_on_error("take a snapshot", snapshot).map_err(io::Error::other)
    }
}

/// "Building" a snapshot only reports what a checkpoint covers, and copies nothing. The snapshot
/// sent to a follower is taken separately when it is needed.
pub(crate) struct SnapshotBuilder {
    meta: Meta,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        Ok(Snapshot { meta: self.meta.clone(), snapshot: SnapshotData::Checkpoint })
    }
}
