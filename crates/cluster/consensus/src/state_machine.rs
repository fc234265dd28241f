//! The state machine interface of a Raft group, implemented by higher-level crates.

use std::any::Any;
use std::sync::Arc;

use bytes::Bytes;
use quipu_types::EntryId;

/// How far a state machine has applied the log. The state machine stores this value without
/// interpreting it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AppliedState {
    /// The last applied entry, or `None` if no entry has been applied.
    pub applied: Option<EntryId>,
    /// The Raft group's membership as of `applied`. It is opaque, and initially empty.
    pub membership: Bytes,
}

/// What an entry carries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Payload {
    /// A command, as it was proposed.
    Command(Bytes),
    /// The first entry of a leader's term. The state machine has nothing to do.
    Blank,
    /// A membership change, which the Raft group handles itself. The state machine has nothing to
    /// do.
    Membership(Bytes),
}

/// The reply to a command. It is opaque and encoded by the state machine.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reply(pub Bytes);

/// A state machine cannot continue: its disk failed, its stored data is inconsistent, or an entry
/// is not a command known to this release.
///
/// Deterministic rejections, which every replica computes identically, are replies and not errors.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct StateMachineError {
    message: String,
    pub(crate) cause: Cause,
}

/// The cause of a failed apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The disk or the stored state failed, so the node cannot safely continue.
    Replica,
    /// The entry is not a valid command. Nothing was changed.
    UndecodableEntry,
    /// The code panicked on this entry and would do so again.
    Panic,
}

impl StateMachineError {
    /// Creates an error that stops the node. `message` describes the failure.
    #[must_use]
    pub fn new(message: impl Into<String>) -> Self {
        Self { message: message.into(), cause: Cause::Replica }
    }

    /// Creates an error for an entry that is not a valid command and has changed nothing. Its shard
    /// stops on this node, and the node keeps running.
    #[must_use]
    pub fn undecodable(why: impl Into<String>) -> Self {
        Self { message: why.into(), cause: Cause::UndecodableEntry }
    }

    pub(crate) fn panicked(message: impl Into<String>) -> Self {
        Self { message: message.into(), cause: Cause::Panic }
    }
}

/// Bytes that are not a valid command of a state machine, or that exceed its limits.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidCommand(String);

impl InvalidCommand {
    /// Creates the error. `why` describes what is wrong with the bytes.
    #[must_use]
    pub fn new(why: impl Into<String>) -> Self {
        Self(why.into())
    }
}

/// Checks that bytes are a command that [`StateMachine::apply`] will be able to decode. It is a
/// pure function, so that it can run concurrently with applies.
pub type CommandCheck = fn(Bytes) -> Result<(), InvalidCommand>;

/// The job that makes a checkpoint durable. It runs concurrently with further applies.
pub type CheckpointJob = Box<dyn FnOnce() -> Result<(), StateMachineError> + Send>;
/// Non-urgent cleanup after a checkpoint: removing the files of the previous one.
pub type CheckpointCleanup = Box<dyn FnOnce() + Send>;

/// The replicated state of a Raft group. Its methods are called under a lock, in order, and never
/// concurrently.
///
/// - `apply` must be deterministic. Every replica sees the same entries in the same order.
/// - `apply`, `end_of_round` and `snapshot` run on the runtime's threads. They may write to the
///   page cache but must not wait for a disk. `begin_checkpoint`, `receiver` and `install` run on
///   the blocking pool.
/// - An error terminates the process, because the state after a failed apply cannot be trusted. The
///   exceptions are [`StateMachineError::undecodable`] and a panic in `apply`. These would recur at
///   every start, so they stop only the replica.
pub trait StateMachine: Send + 'static {
    /// The applied state in the last durable checkpoint.
    fn applied_state(&self) -> AppliedState;

    /// The check that a command from another node must pass before it is proposed. A committed
    /// entry that cannot be decoded stops its shard on every node, so such a command must never
    /// enter the log.
    fn command_check(&self) -> CommandCheck;

    /// Applies one committed entry.
    ///
    /// # Errors
    /// Only if the replica cannot continue. Rejected commands are reported as replies.
    fn apply(&mut self, id: EntryId, payload: Payload) -> Result<Reply, StateMachineError>;

    /// Ends a round of applies by publishing its changes. Replies are sent afterwards.
    fn end_of_round(&mut self);

    /// Whether a checkpoint has work to do even if no entry was applied since the last one.
    fn has_local_changes(&self) -> bool {
        false
    }

    /// Captures the effects of all applied entries, and returns the job that makes them durable.
    /// The job also stores `state`, which [`Self::applied_state`] returns after a restart. Applies
    /// and snapshots continue concurrently with that job. No other checkpoint or installation
    /// starts until the job has finished. If the job fails, the state machine is never called
    /// again.
    ///
    /// # Errors
    /// If a disk operation fails.
    fn begin_checkpoint(&mut self, state: AppliedState)
    -> Result<CheckpointJob, StateMachineError>;

    /// Called when the checkpoint is durable. The returned cleanup also runs concurrently with
    /// applies, before the next checkpoint begins, and may be skipped. The default has no cleanup.
    fn end_checkpoint(&mut self) -> Option<CheckpointCleanup> {
        None
    }

    /// Runs all steps of a checkpoint on the calling thread.
    ///
    /// # Errors
    /// If a disk operation fails.
    fn checkpoint(&mut self, state: AppliedState) -> Result<(), StateMachineError> {
        let make_durable = self.begin_checkpoint(state)?;
        make_durable()?;
        if let Some(cleanup) = self.end_checkpoint() {
            cleanup();
        }
        Ok(())
    }

    /// Returns a cheap manifest of the current state, which can be read while applies continue.
    ///
    /// # Errors
    /// If a disk operation fails.
    fn snapshot(&mut self) -> Result<Arc<dyn SnapshotSource>, StateMachineError>;

    /// Prepares to receive what `manifest` describes. Nothing changes until [`Self::install`].
    ///
    /// # Errors
    /// If the manifest is unreadable or a disk operation fails.
    fn receiver(&mut self, manifest: Bytes)
    -> Result<Box<dyn SnapshotReceiver>, StateMachineError>;

    /// Replaces the state with the received snapshot. The new state is durable on return.
    ///
    /// # Errors
    /// If a disk operation fails.
    fn install(
        &mut self,
        state: AppliedState,
        received: Box<dyn SnapshotReceiver>,
    ) -> Result<(), StateMachineError>;
}

/// The sender's position in a snapshot. It starts at zero, and only the source interprets it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SnapshotCursor {
    /// The part that is being sent, if the snapshot has several.
    pub part: u64,
    /// The position within that part.
    pub position: u64,
}

/// The sending side of a snapshot. Its calls block.
pub trait SnapshotSource: Any + Send + Sync {
    /// A description of the snapshot's contents.
    fn manifest(&self) -> Bytes;

    /// The next chunk that the receiver does not have, or `None` at the end. `have` is the result
    /// of the receiver's [`SnapshotReceiver::have`].
    ///
    /// # Errors
    /// If a disk operation fails.
    fn chunk(
        &self,
        have: &Bytes,
        cursor: &mut SnapshotCursor,
    ) -> Result<Option<Bytes>, StateMachineError>;
}

/// The receiving side of a snapshot. Its calls block.
///
/// Dropping a receiver does not change the replicated state, but may leave the received data on
/// disk, so that the next transfer can resume from it. [`Self::discard`] deletes that data.
pub trait SnapshotReceiver: Send + 'static {
    /// Describes the data that the receiver already has, for [`SnapshotSource::chunk`].
    fn have(&self) -> Bytes;

    /// Number of bytes that an earlier transfer left on disk, from which this one resumes.
    fn staged_bytes(&self) -> u64 {
        0
    }

    /// Removes the staged data from disk, so that the next transfer starts from scratch.
    fn discard(self: Box<Self>) {}

    /// Writes one chunk.
    ///
    /// # Errors
    /// If the chunk is unreadable or a disk operation fails.
    fn write(&mut self, chunk: Bytes) -> Result<(), StateMachineError>;

    /// Checks that the snapshot is complete.
    ///
    /// # Errors
    /// When something is missing or damaged.
    fn finish(&mut self) -> Result<(), StateMachineError>;

    /// Lets the state machine that created the receiver downcast it in [`StateMachine::install`].
    fn into_any(self: Box<Self>) -> Box<dyn Any + Send>;
}
