//! The tasks that start uploads, sweeps and checks when they are due.

use std::collections::BTreeSet;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use quipu_metadata::Image;
use quipu_node::Node;
use quipu_runtime::{JobLost, OnExit};
use quipu_types::PartitionId;

use crate::archiver::{Archiver, ArchiverEnv};
use crate::error::Result;
use crate::state::{Attempts, LastSweep, PartitionState, Trimmed};
use crate::sweep::HeldObjects;

/// How often the partitions are checked for due work, unless the check interval is shorter.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often the tokens are checked during a problem, so that its end is noticed soon.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);

impl Archiver {
    /// Starts the tasks. It does not wait for the bucket.
    #[must_use]
    pub fn start(node: &Arc<Node>, env: ArchiverEnv) -> Arc<Self> {
        let archiver = Arc::new(Self::new(node, env));
        let this = || Arc::clone(&archiver);

        node.tasks.spawn("archive-schedule", OnExit::StopNode, this().run_partitions());
        node.tasks.spawn("archive-tokens", OnExit::StopNode, this().run_tokens());
        node.tasks.spawn("archive-deleted-topics", OnExit::StopNode, this().run_deleted_topics());
        node.tasks.spawn("archive-damage", OnExit::StopNode, this().run_damage_checks());
        archiver
    }

    /// A cluster whose archived topics are all deleted may run without `archive.url` again.
    pub(crate) fn is_in_use(&self, image: &Image) -> bool {
        match (image.archive.is_some(), self.node.bucket.is_some()) {
            (true, true) => true,
            (false, false) => false,
            _ => image.topics.values().any(|topic| topic.was_archived),
        }
    }

    async fn wait_until_in_use(&self) {
        let mut images = self.node.metadata.watch();
        loop {
            let image = Arc::clone(&images.borrow_and_update());
            if self.is_in_use(&image) {
                return;
            }
            if images.changed().await.is_err() {
                // The node is stopping, and a return would count as a failure of the task.
                std::future::pending::<()>().await;
            }
            self.pause(POLL_INTERVAL).await;
        }
    }

    async fn pause(&self, period: Duration) {
        tokio::time::sleep(period.min(self.check_interval)).await;
    }

    async fn run_tokens(self: Arc<Self>) {
        // These are apart, so that a node renews as soon as it becomes the controller.
        let mut renew_at = Duration::ZERO;
        let mut check_at = Duration::ZERO;
        loop {
            self.wait_until_in_use().await;
            let now = self.now();
            let renews = now >= renew_at && self.node.metadata.is_controller();
            let has_conflict = self.observations.lock().has_conflict();

            if renews || has_conflict || now >= check_at {
                let result = Box::pin(self.check_tokens(renews)).await;
                self.finish("check the owner tokens", None, &self.token_checks, &result);

                check_at = if result.is_ok() { now + self.check_interval } else { now };
                if renews {
                    renew_at = check_at;
                }
            }
            self.pause(RECHECK_INTERVAL).await;
        }
    }

    async fn run_deleted_topics(self: Arc<Self>) {
        loop {
            self.wait_until_in_use().await;
            let mut result = Ok(());
            if self.node.metadata.is_controller() && self.expects_to_delete() {
                result = Box::pin(self.sweep_deleted_topics()).await;
            }
            self.finish("sweep deleted topics", None, &self.topic_sweeps, &result);
            tokio::time::sleep(self.check_interval).await;
        }
    }

    async fn run_damage_checks(self: Arc<Self>) {
        loop {
            self.wait_until_in_use().await;
            self.node.loader.recheck_damage().await;
            tokio::time::sleep(self.check_interval).await;
        }
    }

    async fn run_partitions(self: Arc<Self>) {
        loop {
            self.wait_until_in_use().await;
            let image = self.node.image();
            let partitions = self.archived_partitions(&image);

            while Arc::ptr_eq(&image, &self.node.image()) {
                self.forget_all_but(&partitions);
                self.measure_backlog(&image, &partitions);
                for &partition in &partitions {
                    self.start_due_work(partition);
                    tokio::task::coop::consume_budget().await;
                }
                self.pause(POLL_INTERVAL).await;
            }
        }
    }

    /// The partitions with a replica on this node that may have objects.
    pub(crate) fn archived_partitions(&self, image: &Image) -> BTreeSet<PartitionId> {
        let mut partitions = BTreeSet::new();
        for (shard, record) in &image.shards {
            if record.replica_on(self.node.id).is_some() {
                let archived = image.partitions_of(*shard).filter(|(_, topic)| topic.was_archived);
                partitions.extend(archived.map(|(partition, _)| partition));
            }
        }
        partitions
    }

    fn forget_all_but(&self, partitions: &BTreeSet<PartitionId>) {
        let now = self.now();
        self.partitions.lock().retain(|partition, state| {
            let is_in_use = Arc::strong_count(state) > 1;
            partitions.contains(partition) || is_in_use || now < *state.unsettled_until.lock()
        });
    }

    fn start_due_work(self: &Arc<Self>, partition: PartitionId) {
        let state = self.state(partition);
        let Ok(led) = self.led(partition) else {
            state.uploads.lock().forget_failure();
            state.sweeps.lock().forget_failure();
            // If this node takes over, the previous leader may have been writing.
            state.expect_garbage();
            return;
        };

        if self.try_start(&state.uploads, self.is_upload_due(&led)) {
            let uploads = Arc::clone(self).run_uploads(partition, Arc::clone(&state));
            self.node.tasks.spawn("archive-upload", OnExit::Log, uploads);
        }

        let trimmed = Trimmed {
            log_start: led.hosted.handle.kept_start(),
            requested_end: self.node.image().erasures.trims.end(partition),
        };
        let is_due = state.last_sweep.lock().is_due(self.now(), self.check_interval, trimmed);
        if self.try_start(&state.sweeps, is_due && self.expects_to_delete()) {
            let sweep = Arc::clone(self).run_sweep(partition, state, trimmed);
            self.node.tasks.spawn("archive-sweep", OnExit::Log, sweep);
        }
    }

    fn try_start(&self, attempts: &Mutex<Attempts>, is_due: bool) -> bool {
        let mut attempts = attempts.lock();
        if !is_due {
            attempts.forget_failure();
        }
        is_due && attempts.try_start(self.now(), self.check_interval)
    }

    async fn run_uploads(self: Arc<Self>, partition: PartitionId, state: Arc<PartitionState>) {
        let result = loop {
            match catch_panic(self.upload(partition).boxed()).await {
                Ok(true) => state.uploads.lock().forget_failure(),
                result => break result.map(drop),
            }
        };

        if result.is_err() {
            state.expect_garbage();
        }
        self.finish("upload", Some(partition), &state.uploads, &result);
    }

    async fn run_sweep(
        self: Arc<Self>,
        partition: PartitionId,
        state: Arc<PartitionState>,
        trimmed: Trimmed,
    ) {
        let began_at = self.now();
        // A backup may take hours, which is no failure. The rewrite is left to a later sweep.
        let is_copied = self.led(partition).is_ok_and(|led| led.hosted.handle.is_copied());
        let mut rewritten = Ok(());
        if !is_copied {
            rewritten = catch_panic(self.erase_trimmed(partition).boxed()).await;
        }

        // A full bucket accepts no rewritten object until it is swept.
        let swept = catch_panic(self.sweep(partition, HeldObjects::Keep).boxed()).await;
        let result = swept.and(rewritten);

        if result.is_ok() {
            let is_settled = !is_copied && *state.unsettled_until.lock() <= began_at;
            let is_intact = state.damage.lock().as_ref().is_none_or(|it| it.was_thorough);
            let trimmed = (is_settled && is_intact).then_some(trimmed);
            *state.last_sweep.lock() = LastSweep { at: began_at, trimmed };
        }
        self.finish("sweep", Some(partition), &state.sweeps, &result);
    }

    /// Records whether this node could confirm the objects for a release. Only lasting failures are
    /// reported, because a follower that lags may still name an object that its leader has deleted.
    pub fn report_release(&self, partition: PartitionId, result: &Result<()>) {
        let attempts = &self.state(partition).releases;
        attempts.lock().finish(self.now(), result);

        if attempts.lock().stalled_for(self.stall_period()).is_some() {
            self.log_failure("release segments", Some(partition), result);
        }
    }

    fn finish(
        &self,
        work: &str,
        partition: Option<PartitionId>,
        attempts: &Mutex<Attempts>,
        result: &Result<()>,
    ) {
        attempts.lock().finish(self.now(), result);
        self.log_failure(work, partition, result);
    }

    fn log_failure(&self, work: &str, partition: Option<PartitionId>, result: &Result<()>) {
        if let Err(error) = result
            && !error.is_routine()
            && let Some(suppressed) = self.log.admit(&self.node.clock)
        {
            let partition = partition.map(tracing::field::display);
            tracing::warn!(partition, %error, suppressed, "the archiver cannot {work}; retrying");
        }
    }
}

/// A job that has panicked must be reported and retried like one that has failed.
async fn catch_panic<T>(job: BoxFuture<'_, Result<T>>) -> Result<T> {
    AssertUnwindSafe(job).catch_unwind().await.map_err(|_| JobLost)?
}
