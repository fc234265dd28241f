//! The type parameters of openraft.

use std::fmt;

use bytes::Bytes;
use openraft::impls::{BoxedErrorSource, ChangeMembers, InlineBatch, Vote, leader_id_std};
use openraft::raft::responder::Responder;
use quipu_journal::Payload;
use quipu_types::{EntryId, LogIndex, NodeId, Term};
use tokio::sync::oneshot;

use crate::entry::Proposal;
use crate::raft_runtime::RaftRuntime;
use crate::state_machine::Reply;

/// Called once, when the leader's own journal has flushed an entry. It is used to acknowledge
/// writes with `acks=leader`.
pub type FlushHook = Box<dyn FnOnce() + Send>;

/// The type configuration of every Raft group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TypeConfig;

impl openraft::RaftTypeConfig for TypeConfig {
    type D = Command;
    type R = Reply;
    type NodeId = u64;
    type Node = ReplicaLocation;
    type Term = u64;
    type LeaderId = leader_id_std::LeaderId<u64, u64>;
    type Vote = Vote<Self::LeaderId>;
    type Membership = Membership;
    type MembershipEdit = ChangeMembers<u64, ReplicaLocation>;
    type Payload = openraft::EntryPayload<Command, Membership>;
    type Entry = openraft::Entry<LeaderOfTerm, Self::Payload>;
    type AsyncRuntime = RaftRuntime;
    type Responder<T>
        = QuietResponder<T>
    where
        T: Send + 'static;
    type Batch<T>
        = InlineBatch<T>
    where
        T: Send + 'static;
    type ErrorSource = BoxedErrorSource;
}

/// Raft's identity of an entry.
pub(crate) type LogId = openraft::alias::LogIdOf<TypeConfig>;
/// The leader of a term, as recorded in entry ids.
pub(crate) type LeaderOfTerm = openraft::alias::CommittedLeaderIdOf<TypeConfig>;
/// A vote.
pub(crate) type RaftVote = Vote<leader_id_std::LeaderId<u64, u64>>;
/// The members of a Raft group.
pub(crate) type Membership = openraft::Membership<u64, ReplicaLocation>;
/// A membership and the entry that established it.
pub(crate) type StoredMembership = openraft::alias::StoredMembershipOf<TypeConfig>;
/// An entry of a Raft group's log.
pub(crate) type Entry = openraft::alias::EntryOf<TypeConfig>;

/// The node that hosts a replica. Its address is looked up separately, so that it can change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReplicaLocation {
    pub(crate) node: NodeId,
}

/// A command to be appended to the log.
pub(crate) struct Command {
    /// The payload as stored in the journal: the entry kind, followed by the command.
    pub(crate) encoded: Payload,
    /// The hook that the log store of the proposing node calls after the flush. The hook is never
    /// cloned or sent to another node.
    pub(crate) on_flushed: parking_lot::Mutex<Option<FlushHook>>,
}

impl Command {
    /// Creates a command to propose.
    pub(crate) fn propose(command: Proposal, on_flushed: Option<FlushHook>) -> Self {
        Self { encoded: command.0, on_flushed: parking_lot::Mutex::new(on_flushed) }
    }

    /// Wraps a command read from the journal or received from a peer.
    pub(crate) const fn stored(encoded: Payload) -> Self {
        Self { encoded, on_flushed: parking_lot::Mutex::new(None) }
    }

    /// Stands for a command that must be read from the journal before it is applied.
    pub(crate) fn placeholder() -> Self {
        Self::stored(Bytes::new().into())
    }

    /// A real payload is never empty, because it starts with its kind.
    pub(crate) fn is_placeholder(&self) -> bool {
        self.encoded.is_empty()
    }

    /// Takes the hook out.
    pub(crate) fn take_hook(&self) -> Option<FlushHook> {
        self.on_flushed.lock().take()
    }
}

impl fmt::Debug for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} B", self.encoded.len())
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// Delivers the result of a proposal, and ignores a caller that has stopped waiting.
#[derive(Debug)]
pub(crate) struct QuietResponder<T>(oneshot::Sender<T>);

impl<T> QuietResponder<T> {
    /// Creates a responder and the receiver for its result.
    pub(crate) fn pair() -> (Self, oneshot::Receiver<T>) {
        let (sender, receiver) = oneshot::channel();
        (Self(sender), receiver)
    }
}

impl<T: Send + 'static> Responder<TypeConfig, T> for QuietResponder<T> {
    fn on_complete(self, result: T) {
        drop(self.0.send(result));
    }
}

/// Converts an entry id to openraft's log id.
pub(crate) fn log_id(id: EntryId) -> LogId {
    LogId { leader_id: LeaderOfTerm::new(id.term.get()), index: id.index.get() }
}

/// Converts openraft's log id to an entry id.
pub(crate) fn entry_id(id: &LogId) -> EntryId {
    EntryId::new(Term::new(id.leader_id.term), LogIndex::new(id.index))
}
