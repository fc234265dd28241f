//! Entry points for simulators: a shard's state machine outside of a node.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use quipu_consensus::{Consensus, RaftGroup};
use quipu_kv::Store;
use quipu_partition::{PartitionEnv, PartitionHandle};
use quipu_runtime::{Clock, TaskGroup};
use quipu_types::{LeaderEpoch, PartitionId, ShardId, Term};

use crate::handle::open::SharedState;
use crate::snapshot::Manifest;
use crate::state_machine::ShardStateMachine;
use crate::{GroupTable, Shard};

/// The dependencies of a simulated shard.
pub struct SimEnv {
    /// The key-value store for its checkpoints.
    pub kv: Store,
    /// Its partitions' files.
    pub partitions: PartitionEnv,
    /// Where snapshots are staged.
    pub snapshot_dir: PathBuf,
}

/// A shard's state machine without a Raft group.
pub struct SimShard {
    /// The state machine, for the simulator to drive as consensus would.
    pub machine: ShardStateMachine,
    /// What its readers see.
    pub view: SimView,
}

/// What the readers of a shard see. Clones share it.
#[derive(Clone)]
pub struct SimView {
    state: SharedState,
}

impl SimShard {
    /// Opens the state of a shard as of its last durable checkpoint.
    ///
    /// # Errors
    /// A message that describes what cannot be read.
    pub fn open(env: SimEnv, shard: ShardId) -> Result<Self, String> {
        let state = SharedState::new(shard);
        let env = state.machine_env(env.kv, env.partitions, env.snapshot_dir);
        let machine = ShardStateMachine::open(env, shard).map_err(|error| error.to_string())?;
        Ok(Self { machine, view: SimView { state } })
    }
}

impl SimView {
    /// Every hosted partition as its readers see it, in order.
    #[must_use]
    pub fn partitions(&self) -> Vec<PartitionHandle> {
        let ids = self.state.table.partitions().into_iter();
        ids.filter_map(|id| self.state.table.handle(id)).collect()
    }

    /// The leader epoch of a partition in a term.
    #[must_use]
    pub fn leader_epoch(&self, partition: PartitionId, term: Term) -> Option<LeaderEpoch> {
        self.state.table.leader_epoch(partition, term)
    }

    /// Builds the shard handle for the Raft group that drives this state machine.
    #[must_use]
    pub fn shard(
        &self,
        group: RaftGroup,
        consensus: Arc<Consensus>,
        clock: Clock,
        tasks: &TaskGroup,
    ) -> Shard {
        Shard::from_group(group, consensus, self.state.clone(), clock, tasks)
    }

    /// The consumer groups.
    #[must_use]
    pub fn groups(&self) -> &GroupTable {
        &self.state.groups
    }
}

/// Returns a snapshot manifest with every partition's producer table cleared. This injects a bug
/// that the checks must detect.
///
/// # Panics
/// Panics if the bytes are not a manifest.
#[must_use]
pub fn without_producers(manifest: &Bytes) -> Bytes {
    let mut manifest = Manifest::decode(manifest).expect("the manifest was encoded by a shard");
    for row in &mut manifest.rows {
        row.state = state_without_producers(&row.state);
    }
    manifest.encode()
}

/// Returns a partition's state with an empty producer table. Layout:
/// `docs/formats/partition-checkpoint.md`.
fn state_without_producers(state: &Bytes) -> Bytes {
    const COUNT: std::ops::Range<usize> = 4..8;
    const HEADER_BYTES: usize = 48;
    let mut header = BytesMut::from(&state[..HEADER_BYTES]);
    header[COUNT].fill(0);
    let checksum = crc32c::crc32c(&header);
    header.put_u32(checksum);
    header.freeze()
}
