//! Opens a replica: its state machine, its Raft group and its bundler.

use std::path::PathBuf;
use std::sync::Arc;

use quipu_consensus::{Consensus, OpenRaftGroupError, RaftGroup};
use quipu_journal::RaftGroupJournal;
use quipu_kv::Store;
use quipu_partition::PartitionEnv;
use quipu_runtime::{Clock, OnExit, TaskGroup};
use quipu_types::limits::SHARD_QUEUE_BYTES_MAX;
use quipu_types::{ReplicaId, ShardId};
use tokio::sync::Semaphore;

use super::{Inner, PERMIT_UNIT_BYTES, Shard};
use crate::bundler::Bundler;
use crate::error::StateMachineOpenError;
use crate::groups::GroupTable;
use crate::metrics::ShardMetrics;
use crate::queue::Queue;
use crate::replication::RaftReplication;
use crate::state_machine::{ShardStateMachine, StateMachineEnv};
use crate::table::{CheckpointDebt, PartitionTable};

/// The dependencies of a shard.
#[derive(Clone)]
pub struct ShardEnv {
    /// The node's consensus.
    pub consensus: Arc<Consensus>,
    /// The shard's part of the node's journal.
    pub journal: RaftGroupJournal,
    /// The node's tables.
    pub kv: Store,
    /// Where partitions are stored.
    pub partitions: PartitionEnv,
    /// Where snapshots are staged (`snapshots/` of the data directory).
    pub snapshot_dir: PathBuf,
    /// The clock.
    pub clock: Clock,
    /// The node's tasks.
    pub tasks: TaskGroup,
}

/// Why a shard cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Its tables or partitions cannot be read.
    #[error("open shard {shard}: {source}")]
    StateMachine {
        /// The shard.
        shard: ShardId,
        /// What failed.
        source: StateMachineOpenError,
    },
    /// Its Raft group cannot be started.
    #[error("open shard {shard}: {source}")]
    Group {
        /// The shard.
        shard: ShardId,
        /// What failed.
        source: OpenRaftGroupError,
    },
    /// The node's local storage cannot be prepared for it.
    #[error("prepare storage for shard {shard}: {source}")]
    LocalReplicas {
        /// The shard.
        shard: ShardId,
        /// What failed.
        source: crate::LocalReplicasError,
    },
}

/// What a shard's state machine and its handle share.
#[derive(Clone)]
pub(crate) struct SharedState {
    pub(crate) table: Arc<PartitionTable>,
    pub(crate) groups: Arc<GroupTable>,
    pub(crate) debt: Arc<CheckpointDebt>,
    pub(crate) metrics: ShardMetrics,
}

impl SharedState {
    pub(crate) fn new(shard: ShardId) -> Self {
        let metrics = ShardMetrics::new(shard);
        Self { table: Arc::default(), groups: Arc::default(), debt: Arc::default(), metrics }
    }

    /// The environment of a state machine that shares this state.
    pub(crate) fn machine_env(
        &self,
        kv: Store,
        partitions: PartitionEnv,
        snapshot_dir: PathBuf,
    ) -> StateMachineEnv {
        let Self { table, groups, debt, metrics } = self.clone();
        StateMachineEnv { kv, partitions, snapshot_dir, table, groups, debt, metrics }
    }
}

impl Shard {
    /// Opens a replica: its partitions from the last checkpoint, its Raft group from the journal.
    ///
    /// # Errors
    /// [`OpenError`] names the part that cannot be read.
    pub async fn open(
        env: ShardEnv,
        shard: ShardId,
        replica: ReplicaId,
    ) -> Result<Self, OpenError> {
        let state = SharedState::new(shard);
        let machine_env = state.machine_env(env.kv, env.partitions, env.snapshot_dir);
        let machine =
            tokio::task::spawn_blocking(move || ShardStateMachine::open(machine_env, shard))
                .await
                .expect("the task that opens the state machine is not cancelled and does not panic")
                .map_err(|source| OpenError::StateMachine { shard, source })?;

        let group = env
            .consensus
            .open_group(shard, replica, env.journal, Box::new(machine))
            .await
            .map_err(|source| OpenError::Group { shard, source })?;
        Ok(Self::from_group(group, env.consensus, state, env.clock, &env.tasks))
    }

    /// Builds the handle for a Raft group whose state machine shares `state`.
    pub(crate) fn from_group(
        group: RaftGroup,
        consensus: Arc<Consensus>,
        state: SharedState,
        clock: Clock,
        tasks: &TaskGroup,
    ) -> Self {
        let shard = group.shard();
        let SharedState { table, groups, debt, metrics } = state;
        let replication = Arc::new(RaftReplication {
            shard,
            group: group.clone(),
            consensus,
            table: Arc::clone(&table),
        });

        let handle = Self {
            inner: Arc::new(Inner {
                shard,
                group,
                replication,
                table,
                groups,
                queue: Arc::new(Queue::new()),
                capacity: Arc::new(Semaphore::new(SHARD_QUEUE_BYTES_MAX / PERMIT_UNIT_BYTES)),
                proposing: Arc::default(),
                debt,
                metrics,
                clock,
                tasks: tasks.child(&format!("shard-{shard}")),
                joining: tokio::sync::Mutex::default(),
            }),
        };
        handle.spawn_bundler();
        handle
    }

    fn spawn_bundler(&self) {
        let bundler = Bundler {
            queue: Arc::clone(&self.inner.queue),
            proposing: self.proposing(),
            replication: Arc::clone(&self.inner.replication),
            clock: self.inner.clock.clone(),
            metrics: self.inner.metrics.clone(),
        };

        let token = self.inner.tasks.token();
        let run = async move { bundler.run(token.cancelled()).await };
        // The bundler exits on its own when its Raft group is closed.
        self.inner.tasks.spawn_graceful("bundler", OnExit::Log, run);
    }
}
