//! Snapshot transfer: data is read from a source on one node and written to a receiver on another.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use quipu_runtime::run_blocking;

use crate::machine::Machine;
use crate::state_machine::{SnapshotCursor, SnapshotReceiver, SnapshotSource, StateMachineError};

/// The snapshot type that openraft passes around. It is always a handle, never the bytes.
pub(crate) enum SnapshotData {
    /// A snapshot on the node that has the state.
    Source(Arc<dyn SnapshotSource>),
    /// A checkpoint that acts as a snapshot without data, so that openraft can purge the log up to
    /// it.
    Checkpoint,
    /// A snapshot on the node that received it.
    Received(Box<dyn SnapshotReceiver>),
}

impl fmt::Debug for SnapshotData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Source(_) => "snapshot source",
            Self::Checkpoint => "checkpoint",
            Self::Received(_) => "received snapshot",
        })
    }
}

impl SnapshotData {
    /// Returns the snapshot in a form that can be installed. A source is first copied into a
    /// receiver of `machine`.
    pub(crate) async fn into_receiver(
        self,
        machine: &Machine,
    ) -> Result<Box<dyn SnapshotReceiver>, StateMachineError> {
        let source = match self {
            Self::Received(received) => return Ok(received),
            Self::Source(source) => source,
            Self::Checkpoint => return Err(StateMachineError::new("a checkpoint has no data")),
        };

        let mut receiver = machine.receiver(source.manifest()).await?;
        let job = run_blocking(move || {
            let have = receiver.have();
            let mut cursor = SnapshotCursor::default();
            while let Some(chunk) = source.chunk(&have, &mut cursor)? {
                receiver.write(chunk)?;
            }
            receiver.finish()?;
            Ok(receiver)
        });
        job.await.map_err(|_| StateMachineError::new("copying a snapshot panicked"))?
    }
}

/// Reads one chunk on the blocking pool.
pub(crate) async fn read_chunk(
    source: &Arc<dyn SnapshotSource>,
    have: &Bytes,
    cursor: SnapshotCursor,
) -> Result<(Option<Bytes>, SnapshotCursor), StateMachineError> {
    let source = Arc::clone(source);
    let have = have.clone();
    let job = run_blocking(move || {
        let mut cursor = cursor;
        source.chunk(&have, &mut cursor).map(|chunk| (chunk, cursor))
    });
    job.await.map_err(|_| StateMachineError::new("reading a snapshot panicked"))?
}

/// Writes one chunk on the blocking pool.
pub(crate) async fn write_chunk(
    mut receiver: Box<dyn SnapshotReceiver>,
    chunk: Bytes,
) -> Result<Box<dyn SnapshotReceiver>, StateMachineError> {
    quipu_failpoint::hit("consensus.snapshot.receive.before");
    let job = run_blocking(move || receiver.write(chunk).map(|()| receiver));
    job.await.map_err(|_| StateMachineError::new("writing a snapshot panicked"))?
}

/// Completes a transfer on the blocking pool.
pub(crate) async fn finish(
    mut receiver: Box<dyn SnapshotReceiver>,
) -> Result<Box<dyn SnapshotReceiver>, StateMachineError> {
    let job = run_blocking(move || receiver.finish().map(|()| receiver));
    job.await.map_err(|_| StateMachineError::new("finishing a snapshot panicked"))?
}
