//! What the nodes of a run need for their archive.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quipu_archive::ArchiverEnv;
use quipu_bucket::{Bucket, MemoryBucket};
use quipu_runtime::{Clock, Rng};

use super::bucket::SimBucket;
use super::checker::Checker;
use super::plan::Plan;
use crate::l1::life::Life;
use crate::l1::oracle::Watch;
use crate::l1::run_context::RunContext;
use crate::model::Applied;

/// How often a wall clock advances.
const WALL_TICK: Duration = Duration::from_millis(100);

/// The archive of one cluster. Clones share it.
#[derive(Clone)]
pub(crate) struct ArchiveSimEnv {
    pub(crate) plan: Arc<Plan>,
    pub(super) context: RunContext,
    pub(super) bucket: Arc<SimBucket>,
    checker: Arc<Mutex<Checker>>,
}

impl ArchiveSimEnv {
    pub(super) fn new(plan: Plan, rng: Rng, context: RunContext) -> Self {
        let objects = MemoryBucket::default();
        let checker = Arc::new(Mutex::new(Checker::new(objects.clone(), context.clone())));
        let bucket = SimBucket::new(objects, Arc::clone(&checker), rng, context.clone());
        Self { plan: Arc::new(plan), context, bucket: Arc::new(bucket), checker }
    }

    /// The environment of a copy of the cluster, which has the same bucket.
    pub(super) fn for_copy(&self, rng: Rng) -> Self {
        Self { bucket: Arc::new(self.bucket.for_copy(rng)), ..self.clone() }
    }

    pub(super) fn checker(&self) -> MutexGuard<'_, Checker> {
        self.checker.lock()
    }

    pub(crate) fn connect(&self, life: &Life) -> Arc<dyn Bucket> {
        self.bucket.connect(life.clone())
    }

    pub(crate) fn archiver_env(&self, rng: Rng) -> ArchiverEnv {
        ArchiverEnv {
            object_bytes: self.plan.object_bytes,
            block_bytes: self.plan.block_bytes,
            section_entries: self.plan.section_entries,
            ..ArchiverEnv::new(self.plan.check_interval, rng)
        }
    }

    /// Keeps a process's wall clock correct.
    pub(crate) async fn run_clock(self, clock: Clock) {
        loop {
            clock.set_wall_ms(self.context.wall_ms());
            tokio::time::sleep(WALL_TICK).await;
        }
    }
}

impl Watch for ArchiveSimEnv {
    fn applied(&mut self, step: &Applied<'_>) -> Result<(), String> {
        if self.bucket.is_of_copy {
            return Ok(());
        }
        self.checker().applied(step)
    }
}
