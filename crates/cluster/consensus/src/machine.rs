//! Adapts Quipu's state machines to openraft. The adapter guards each state machine with one lock,
//! applies entries in order and catches panics.

use std::collections::BTreeSet;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::{Stream, StreamExt};
use openraft::storage::{ApplyResponder, EntryResponder, RaftStateMachine, SnapshotMeta};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use quipu_journal::RaftGroupJournal;
use quipu_runtime::{Fatal, JobLost, panic_message, run_blocking};
use quipu_types::{EntryId, LogIndex, ShardId};
use tokio::sync::{Mutex, OwnedMutexGuard, oneshot};

use crate::error::{CheckpointError, StoppedAt};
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
    hosted: Arc<Mutex<MachineState>>,
    /// Held during a checkpoint, which runs concurrently with applies. Acquire it before `hosted`.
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
    begun: Option<PendingCheckpoint>,
    /// Cleanup work left by the last checkpoint.
    leftover: Option<CheckpointCleanup>,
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
        let Some(begun) = self.begun.take() else { return };
        if self.is_closed {
            return;
        }

        if begun.is_durable.get() == Some(&true) {
            self.leftover = self.machine.end_checkpoint();
            self.checkpointed = begun.meta;
        } else {
            self.is_closed = true;
        }
    }

    fn state(&self) -> AppliedState {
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
        let applied = guarded(|| self.machine.apply(id, payload));

        let is_skipped = |error: &StateMachineError| {
            error.cause == Cause::UndecodableEntry && self.skipped.contains(&id.index)
        };
        let reply = match applied {
            Err(error) if is_skipped(&error) => {
                tracing::warn!(entry = %id, %error, "skipping an entry as requested by the operator");
                Reply::default()
            }
            applied => applied?,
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
        let state = AppliedState {
            applied: meta.last_log_id.as_ref().map(entry_id),
            membership: membership::encode_stored(&meta.last_membership),
        };

        guarded(|| self.machine.install(state, received))?;
        self.applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        self.checkpointed = meta.clone();
        Ok(())
    }
}

/// Converts a panic into an error. Otherwise a panic in apply would leave a leader running without
/// its state machine.
fn guarded<T>(call: impl FnOnce() -> Result<T, StateMachineError>) -> Result<T, StateMachineError> {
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
        let state = machine.applied_state();
        let applied = state.applied.map(log_id);
        let membership = membership::decode_stored(state.membership)?;
        let checkpointed =
            SnapshotMeta { last_log_id: applied, last_membership: membership.clone() };

        let hosted = MachineState {
            machine,
            is_closed: false,
            applied,
            membership,
            checkpointed,
            begun: None,
            leftover: None,
            skipped,
        };

        let hosted = Arc::new(Mutex::new(hosted));
        Ok(Self {
            hosted,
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
    fn stop_at(&self, hosted: &mut MachineState, id: EntryId, error: &StateMachineError) {
        let is_undecodable = match error.cause {
            Cause::Replica => {
                self.fatal.stop_node(format!("shard {}: apply: {error}", self.shard));
                return;
            }
            Cause::UndecodableEntry => true,
            Cause::Panic => false,
        };

        hosted.is_closed = true;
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
        self.hosted.lock().await.is_closed = true;
        drop(self.checkpointing.lock().await);
    }

    /// The last applied entry. Immediately after opening, this is the last entry that the
    /// checkpoint covers.
    pub(crate) async fn applied(&self) -> Option<EntryId> {
        self.hosted.lock().await.applied.as_ref().map(entry_id)
    }

    /// The index of the last durable checkpoint.
    pub(crate) async fn checkpointed(&self) -> Option<LogIndex> {
        let hosted = self.hosted.lock().await;
        hosted.checkpointed.last_log_id.map(|id| entry_id(&id).index)
    }

    /// Makes all applied entries durable. The journal is flushed up to that point first, so that
    /// the checkpoint never covers more than the journal holds. Applies continue while files are
    /// flushed.
    pub(crate) async fn checkpoint(
        &self,
        journal: &RaftGroupJournal,
    ) -> Result<Option<LogIndex>, CheckpointError> {
        let checkpointing = Arc::clone(&self.checkpointing).lock_owned().await;
        let hosted = self.settled().await?;
        hosted.check_open().map_err(|_| CheckpointError::Stopped)?;

        let Some(applied) = hosted.applied else { return Ok(None) };
        if hosted.checkpointed.last_log_id == Some(applied) {
            return Ok(Some(entry_id(&applied).index));
        }

        flushed(journal).await?;
        quipu_failpoint::hit("consensus.checkpoint.journal-flushed");

        // The job owns the checkpoint lock, so the lock is held until the job ends even if the
        // caller stops waiting.
        let make = move || Ok((make_checkpoint(hosted), checkpointing));
        let (done, checkpointing) = joined(run_blocking(make).await)?;
        self.checked("make a checkpoint", done)?;

        let leftover = self.settled().await?.leftover.take();
        if let Some(leftover) = leftover {
            let clear = move || {
                leftover();
                drop(checkpointing);
                Ok(())
            };
            joined(run_blocking(clear).await)?;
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
    async fn settled(&self) -> Result<OwnedMutexGuard<MachineState>, StateMachineError> {
        let mut hosted = Arc::clone(&self.hosted).lock_owned().await;
        if hosted.begun.is_none() {
            return Ok(hosted);
        }

        let end = move || {
            guarded(|| {
                hosted.end_checkpoint();
                Ok(())
            })?;
            Ok(hosted)
        };
        let ended = joined(run_blocking(end).await);
        self.checked("end a checkpoint", ended)
    }

    /// Prepares to receive a snapshot.
    pub(crate) async fn receiver(
        &self,
        manifest: Bytes,
    ) -> Result<Box<dyn SnapshotReceiver>, StateMachineError> {
        let mut hosted = Arc::clone(&self.hosted).lock_owned().await;
        hosted.check_open()?;
        let made = run_blocking(move || guarded(|| hosted.machine.receiver(manifest)));
        joined(made.await)
    }

    /// Stops the node if the state machine failed.
    fn checked<T>(
        &self,
        what: &str,
        outcome: Result<T, StateMachineError>,
    ) -> Result<T, StateMachineError> {
        if let Err(error) = &outcome {
            self.fatal.stop_node(format!("shard {}: {what}: {error}", self.shard));
        }
        outcome
    }

    pub(crate) async fn view(&self) -> Option<(Option<EntryId>, Arc<dyn SnapshotSource>)> {
        let Snapshot { meta, snapshot } = self.live_snapshot().await.ok()??;
        let SnapshotData::Source(source) = snapshot else { return None };
        Some((meta.last_log_id.as_ref().map(entry_id), source))
    }

    async fn live_snapshot(&self) -> Result<Option<Snapshot>, StateMachineError> {
        let mut hosted = self.hosted.lock().await;
        if hosted.is_closed || hosted.applied.is_none() {
            return Ok(None);
        }
        let meta = hosted.meta();
        let source = guarded(|| hosted.machine.snapshot())?;
        Ok(Some(Snapshot { meta, snapshot: SnapshotData::Source(source) }))
    }
}

/// Starts a checkpoint, then runs its job without holding the state lock.
fn make_checkpoint(mut hosted: OwnedMutexGuard<MachineState>) -> Result<(), StateMachineError> {
    let is_durable = Arc::new(OnceLock::new());
    hosted.begun =
        Some(PendingCheckpoint { meta: hosted.meta(), is_durable: Arc::clone(&is_durable) });
    let state = hosted.state();
    let begun = guarded(|| hosted.machine.begin_checkpoint(state));
    drop(hosted);
    let done = begun.and_then(guarded);
    let _ = is_durable.set(done.is_ok());
    done
}

fn joined<T>(done: Result<Result<T, StateMachineError>, JobLost>) -> Result<T, StateMachineError> {
    done.unwrap_or_else(|_| Err(StateMachineError::new("the runtime is shutting down")))
}

/// Waits until everything previously submitted to the journal is durable.
pub(crate) async fn flushed(journal: &RaftGroupJournal) -> Result<(), CheckpointError> {
    let (done, flushed) = oneshot::channel();
    journal.barrier(Box::new(move |result| drop(done.send(result))));
    match flushed.await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(_)) | Err(_) => Err(CheckpointError::Journal),
    }
}

/// openraft's handle to the state machine. It also holds the journal, which must be flushed before
/// a snapshot is installed.
pub(crate) struct Applier(Machine, RaftGroupJournal);

impl Applier {
    pub(crate) const fn new(machine: Machine, journal: RaftGroupJournal) -> Self {
        Self(machine, journal)
    }

    fn end_round(&self, hosted: &mut MachineState, unsent: &mut Unsent) -> Result<(), io::Error> {
        if let Some(applied) = &hosted.applied {
            self.1.mark_applied(entry_id(applied).index);
        }
        let ended = end_round(hosted, unsent);
        self.0.checked("end a round", ended).map_err(io::Error::other)
    }
}

/// Replies are held here until the changes that they report are visible.
type Unsent = Vec<(ApplyResponder<TypeConfig>, Reply)>;

fn end_round(hosted: &mut MachineState, unsent: &mut Unsent) -> Result<(), StateMachineError> {
    guarded(|| {
        hosted.machine.end_of_round();
        Ok(())
    })?;
    quipu_failpoint::hit("consensus.reply.before");
    for (responder, reply) in unsent.drain(..) {
        responder.send(reply);
    }
    quipu_failpoint::hit("consensus.reply.after");
    Ok(())
}

impl RaftStateMachine<TypeConfig> for Applier {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let hosted = self.0.hosted.lock().await;
        Ok((hosted.applied, hosted.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let mut hosted = self.0.hosted.lock().await;
        hosted.check_open().map_err(io::Error::other)?;

        let mut unsent = Unsent::new();
        let mut in_round = 0;
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            let reply = match hosted.apply(&entry) {
                Ok(reply) => reply,
                Err(error) => {
                    if error.cause == Cause::UndecodableEntry {
                        // The failed entry changed nothing, so the entries applied before it are
                        // published and their replies are sent.
                        self.end_round(&mut hosted, &mut unsent)?;
                    }
                    self.0.stop_at(&mut hosted, entry_id(&entry.log_id), &error);
                    return Err(io::Error::other(error));
                }
            };

            unsent.extend(responder.map(|responder| (responder, reply)));
            in_round += 1;
            if in_round == ROUND_ENTRIES {
                in_round = 0;
                self.end_round(&mut hosted, &mut unsent)?;
                tokio::task::yield_now().await;
            }
        }
        self.end_round(&mut hosted, &mut unsent)
    }

    /// openraft sets `is_forced` at startup if the log was purged and there is no snapshot. The
    /// snapshot then covers all applied entries. Otherwise it represents the last durable
    /// checkpoint.
    async fn try_create_snapshot_builder(&mut self, is_forced: bool) -> Option<Builder> {
        let hosted = self.0.hosted.lock().await;
        let meta = if is_forced { hosted.meta() } else { hosted.checkpointed.clone() };
        drop(hosted);
        let is_something = is_forced || meta.last_log_id.is_some();
        is_something.then_some(Builder(meta))
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder(self.0.hosted.lock().await.checkpointed.clone())
    }

    async fn install_snapshot(
        &mut self,
        meta: &Meta,
        snapshot: SnapshotData,
    ) -> Result<(), io::Error> {
        let received = snapshot.received(&self.0).await.map_err(io::Error::other)?;

        // openraft requests the truncation of a log tail that conflicts with the snapshot, but does
        // not wait until the truncation is durable, so flush the journal first. Otherwise a crash
        // after the installation could leave a log that is older than the applied state, and the
        // replica could never start again.
        quipu_failpoint::hit("consensus.install.before");
        flushed(&self.1).await.map_err(io::Error::other)?;
        quipu_failpoint::hit("consensus.install.journal-flushed");

        let _no_checkpoint = self.0.checkpointing.lock().await;
        let mut hosted = self.0.settled().await.map_err(io::Error::other)?;
        hosted.check_open().map_err(io::Error::other)?;

        let meta = meta.clone();
        let done = run_blocking(move || hosted.install(&meta, received));
        self.0.checked("install a snapshot", joined(done.await)).map_err(io::Error::other)
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        let snapshot = self.0.live_snapshot().await;
        self.0.checked("take a snapshot", snapshot).map_err(io::Error::other)
    }
}

/// "Building" a snapshot only reports what a checkpoint covers, and copies nothing. The snapshot
/// sent to a follower is taken separately when it is needed.
pub(crate) struct Builder(Meta);

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        Ok(Snapshot { meta: self.0.clone(), snapshot: SnapshotData::Checkpoint })
    }
}
