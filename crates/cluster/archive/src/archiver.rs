//! The state that a node's work on the archive shares.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use quipu_metadata::TopicRecord;
use quipu_node::error::RouteError;
use quipu_node::{Known, Node};
use quipu_partition::archive::{BLOCK_BYTES, Section};
use quipu_runtime::{LogLimiter, Rng};
use quipu_shard::{HostedPartition, Shard, Stage};
use quipu_types::{Offset, PartitionId};
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::error::{ArchiverError, Result};
use crate::state::{Attempts, PartitionState};
use crate::tokens::Observations;

const OBJECT_BYTES: usize = 32 << 20;
/// How many whole objects are in memory, for uploads, erasures and verification.
const OBJECTS_MAX: usize = 4;
/// How many partitions are swept concurrently. Each has its catalog in memory.
const SWEEPS_MAX: usize = 4;
/// How long a write that has failed is expected to arrive, unless the check interval is shorter.
const LATE_WRITE_GRACE: Duration = Duration::from_secs(60);

/// What an [`Archiver`] needs in addition to the node.
pub struct ArchiverEnv {
    /// Interval between checks of the owner tokens. The periods of sweeps are multiples of it.
    pub check_interval: Duration,
    /// The most bytes of batches in an object, unless it has only one.
    pub object_bytes: usize,
    /// The interval of an object's index.
    pub block_bytes: usize,
    /// A section with this many entries moves them into its catalog.
    pub section_entries: usize,
    /// For names and tokens. It must differ in each process.
    pub rng: Rng,
}

impl ArchiverEnv {
    /// Has the sizes of a real node.
    #[must_use]
    pub const fn new(check_interval: Duration, rng: Rng) -> Self {
        Self {
            check_interval,
            object_bytes: OBJECT_BYTES,
            block_bytes: BLOCK_BYTES,
            section_entries: Section::ENTRIES_MAX,
            rng,
        }
    }
}

type Repair = Box<dyn Fn(PartitionId, Offset) + Send + Sync>;

/// Maintains the archives of the partitions that this node leads.
pub struct Archiver {
    pub(crate) node: Arc<Node>,
    pub(crate) check_interval: Duration,
    pub(crate) object_bytes: usize,
    pub(crate) block_bytes: usize,
    pub(crate) section_entries: usize,
    rng: Mutex<Rng>,
    started_at: Duration,
    object_slots: Semaphore,
    pub(crate) sweep_slots: Semaphore,
    pub(crate) partitions: Mutex<BTreeMap<PartitionId, Arc<PartitionState>>>,
    pub(crate) observations: Mutex<Observations>,
    /// Until then, a write does not check the location again.
    pub(crate) location_valid_until: Mutex<Duration>,
    pub(crate) token_checks: Mutex<Attempts>,
    pub(crate) topic_sweeps: Mutex<Attempts>,
    pub(crate) repair: OnceLock<Repair>,
    pub(crate) log: LogLimiter,
}

/// The copy of a partition that the image names, on its leader.
pub(crate) struct Led {
    pub(crate) topic: Arc<TopicRecord>,
    pub(crate) shard: Shard,
    pub(crate) hosted: HostedPartition,
}

impl Archiver {
    pub(crate) fn new(node: &Arc<Node>, env: ArchiverEnv) -> Self {
        Self {
            node: Arc::clone(node),
            check_interval: env.check_interval,
            object_bytes: env.object_bytes,
            block_bytes: env.block_bytes,
            section_entries: env.section_entries,
            rng: Mutex::new(env.rng),
            started_at: node.clock.monotonic(),
            object_slots: Semaphore::new(OBJECTS_MAX),
            sweep_slots: Semaphore::new(SWEEPS_MAX),
            partitions: Mutex::default(),
            observations: Mutex::default(),
            location_valid_until: Mutex::default(),
            token_checks: Mutex::default(),
            topic_sweeps: Mutex::default(),
            repair: OnceLock::new(),
            log: LogLimiter::default(),
        }
    }

    /// Sets how an upload reports a damaged segment. Only the first call has an effect.
    pub fn on_damage(&self, repair: impl Fn(PartitionId, Offset) + Send + Sync + 'static) {
        let _ = self.repair.set(Box::new(repair));
    }

    /// Waits until this node's upload in flight has ended, and its failed writes have had time to
    /// arrive. The node need not lead the partition any more, and the topic may be deleted.
    pub async fn wait_for_uploads(&self, partition: PartitionId) {
        let state = self.state(partition);
        drop(state.writer.lock().await);

        let wait = state.unsettled_until.lock().saturating_sub(self.now());
        if !wait.is_zero() {
            tokio::time::sleep(wait).await;
        }
    }

    /// A move can be cancelled after the target has adopted the partition, so an open copy is not
    /// necessarily the owner. Two copies that both wrote would delete each other's objects.
    pub(crate) fn led(&self, partition: PartitionId) -> Result<Led> {
        let known = Known { image: self.node.image(), is_confirmed: false };
        let route = known.locate(partition.topic, partition.index)?;
        let shard = self.node.led_shard(route.shard)?;
        let hosted = shard.hosted_partition(partition).ok_or(RouteError::NotReady)?;

        let is_writable = match hosted.ownership.stage {
            Stage::Open => true,
            Stage::Receiving => route.topic.restoring.is_some(),
            Stage::Sealed(_) => false,
        };
        if !is_writable || hosted.ownership.arrived_by != route.arrived_by {
            return Err(RouteError::NotReady.into());
        }
        Ok(Led { topic: route.topic, shard, hosted })
    }

    pub(crate) fn state(&self, partition: PartitionId) -> Arc<PartitionState> {
        // The previous process may have stopped during a write.
        let unsettled_until = self.started_at + self.late_write_grace();
        let create = || Arc::new(PartitionState::new(self.now(), unsettled_until));
        Arc::clone(self.partitions.lock().entry(partition).or_insert_with(create))
    }

    /// Reserves the memory for one object. Callers take turns, so no partition starves another.
    pub(crate) async fn object_slot(&self) -> SemaphorePermit<'_> {
        self.object_slots.acquire().await.expect("the semaphore is never closed")
    }

    pub(crate) async fn confirm_image(&self) -> Result<()> {
        let is_confirmed = self.node.confirm_image(self.node.commit_deadline()).await;
        if is_confirmed { Ok(()) } else { Err(ArchiverError::Unconfirmed) }
    }

    pub(crate) fn late_write_grace(&self) -> Duration {
        LATE_WRITE_GRACE.min(self.check_interval)
    }

    pub(crate) fn random(&self) -> u64 {
        self.rng.lock().next_u64()
    }

    pub(crate) fn now(&self) -> Duration {
        self.node.clock.monotonic()
    }
}
