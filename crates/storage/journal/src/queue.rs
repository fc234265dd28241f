//! The writer's queue of operations from all Raft groups, in arrival order.
//!
//! The queue has no size limit of its own, because blocking here would stall heartbeats and votes.
//! The callers bound it: a node accepts bytes only after it has reserved memory for them
//! (`NODE_REQUEST_BYTES_MAX`, `PEER_APPENDS_IN_FLIGHT_MAX`).

use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Condvar, Mutex, MutexGuard};
use quipu_types::{EntryId, LogIndex, ShardId};

use crate::group::RaftGroup;
use crate::limits::BATCH_BYTES_MAX;
use crate::{FlushCallback, FlushFailed, JournalEntry};

/// One operation of a Raft group.
pub(crate) enum Op {
    Append {
        group: Arc<RaftGroup>,
        entries: Vec<JournalEntry>,
        on_flushed: FlushCallback,
    },
    Vote {
        shard: ShardId,
        vote: Bytes,
        on_flushed: FlushCallback,
    },
    Truncate {
        group: Arc<RaftGroup>,
        last_kept: Option<LogIndex>,
    },
    Purge {
        shard: ShardId,
        upto: EntryId,
    },
    Remove {
        shard: ShardId,
    },
    Barrier {
        on_flushed: FlushCallback,
    },
    /// A call on a Raft group that has been removed. It is queued so that its callback receives the
    /// error in order with the other callbacks.
    Refused {
        error: FlushFailed,
        on_flushed: FlushCallback,
    },
}

impl Op {
    fn payload_bytes(&self) -> usize {
        match self {
            Self::Append { entries, .. } => entries.iter().map(|entry| entry.payload.len()).sum(),
            Self::Vote { .. }
            | Self::Truncate { .. }
            | Self::Purge { .. }
            | Self::Remove { .. }
            | Self::Barrier { .. }
            | Self::Refused { .. } => 0,
        }
    }

    /// Whether the operation must be durable before its callback fires, regardless of the flush
    /// policy.
    pub(crate) fn is_urgent(&self) -> bool {
        match self {
            Self::Vote { .. } | Self::Barrier { .. } => true,
            Self::Append { .. }
            | Self::Truncate { .. }
            | Self::Purge { .. }
            | Self::Remove { .. }
            | Self::Refused { .. } => false,
        }
    }

    /// Invokes the callback with a failure.
    pub(crate) fn fail(self, failure: &FlushFailed) {
        match self {
            Self::Append { on_flushed, .. }
            | Self::Vote { on_flushed, .. }
            | Self::Barrier { on_flushed } => on_flushed(Err(failure.clone())),
            Self::Refused { error, on_flushed } => on_flushed(Err(error)),
            Self::Truncate { .. } | Self::Purge { .. } | Self::Remove { .. } => {}
        }
    }
}

/// The operations of one write.
#[derive(Default)]
pub(crate) struct Batch {
    pub(crate) ops: Vec<Op>,
    /// The id of the last committed entry, for each Raft group in which that id has changed.
    pub(crate) committed: BTreeMap<ShardId, Bytes>,
}

/// What the writer should do next.
pub(crate) enum Work {
    Write(Batch),
    /// Nothing arrived before the timeout.
    TimedOut,
    /// The queue is empty and the journal is stopping.
    Stop,
}

#[derive(Default)]
pub(crate) struct Queue {
    state: Mutex<QueueState>,
    arrived: Condvar,
}

#[derive(Default)]
struct QueueState {
    ops: VecDeque<Op>,
    committed: BTreeMap<ShardId, Bytes>,
    is_writer_waiting: bool,
    is_stopping: bool,
    /// Set once the queue will no longer be drained.
    is_closed: bool,
}

impl Queue {
    fn state(&self) -> MutexGuard<'_, QueueState> {
        self.state.lock()
    }

    /// Enqueues an operation. If the journal is closed, returns the operation as the error.
    pub(crate) fn push(&self, op: Op) -> Result<(), Op> {
        let mut state = self.state();
        if state.is_closed {
            return Err(op);
        }

        if let Op::Remove { shard } = op {
            state.committed.remove(&shard);
        }
        state.ops.push_back(op);
        self.wake(&state);
        Ok(())
    }

    /// Stores a committed id for the next write, without waking the writer.
    pub(crate) fn defer_committed(&self, shard: ShardId, committed: Bytes) {
        let mut state = self.state();
        if !state.is_closed {
            state.committed.insert(shard, committed);
        }
    }

    /// Takes the queued operations without blocking. After a stop request, pending committed ids
    /// also count as work.
    pub(crate) fn take(&self) -> Option<Batch> {
        take_batch(&mut self.state())
    }

    /// Takes the queued operations, blocking until there are some.
    pub(crate) fn wait(&self, timeout: Option<Duration>) -> Work {
        let mut state = self.state();
        loop {
            if let Some(batch) = take_batch(&mut state) {
                return Work::Write(batch);
            }
            if state.is_stopping {
                return Work::Stop;
            }

            state.is_writer_waiting = true;
            let has_timed_out = match timeout {
                None => {
                    self.arrived.wait(&mut state);
                    false
                }
                Some(timeout) => self.arrived.wait_for(&mut state, timeout).timed_out(),
            };
            state.is_writer_waiting = false;

            if has_timed_out && state.ops.is_empty() && !state.is_stopping {
                return Work::TimedOut;
            }
        }
    }

    /// Signals the writer to finish the queued operations and then stop.
    pub(crate) fn stop(&self) {
        let mut state = self.state();
        state.is_stopping = true;
        self.wake(&state);
    }

    /// Rejects all further operations and returns the queued ones.
    pub(crate) fn close(&self) -> Vec<Op> {
        let mut state = self.state();
        state.is_closed = true;
        state.committed.clear();
        mem::take(&mut state.ops).into()
    }

    fn wake(&self, state: &QueueState) {
        if state.is_writer_waiting {
            self.arrived.notify_one();
        }
    }
}

fn take_batch(state: &mut QueueState) -> Option<Batch> {
    let has_final_commits = state.is_stopping && !state.committed.is_empty();
    if state.ops.is_empty() && !has_final_commits {
        return None;
    }

    let mut batch = Batch::default();
    let mut bytes = 0;
    while let Some(op) = state.ops.front() {
        bytes += op.payload_bytes();
        if bytes > BATCH_BYTES_MAX && !batch.ops.is_empty() {
            return Some(batch);
        }
        batch.ops.push(state.ops.pop_front().expect("the queue has a first operation"));
    }
    // Take the committed ids only when the queue is empty. A committed id refers to entries that
    // were enqueued before it, and it must not be written before them.
    batch.committed = mem::take(&mut state.committed);
    Some(batch)
}
