//! Reports the state of the archive, without a request to the bucket.

use std::time::Duration;

use parking_lot::Mutex;
use quipu_metadata::Image;
use quipu_types::PartitionId;
use quipu_types::health::Problem;

use crate::archiver::Archiver;
use crate::folder::Root;
use crate::metrics::Gauges;
use crate::state::Attempts;

/// Work that has failed for this long is a problem, unless the check interval is shorter.
const STALLED_AFTER: Duration = Duration::from_secs(30);

impl Archiver {
    /// This node's problems with the archive, at most one of each kind.
    #[must_use]
    pub fn problems(&self) -> Vec<Problem> {
        let image = self.node.image();
        let problems = [self.stalled(&image), self.damaged(&image), self.conflict()];
        problems.into_iter().flatten().collect()
    }

    /// Updates the gauges. Call it before each scrape.
    pub fn refresh_metrics(&self) {
        let image = self.node.image();
        let mut gauges = Gauges {
            is_stalled: self.stalled(&image).is_some(),
            is_damaged: self.damaged(&image).is_some(),
            has_conflict: self.conflict().is_some(),
            ..Gauges::default()
        };

        for partition in self.archived_partitions(&image) {
            if !gauges.is_stalled
                && let Some(handle) = self.node.own_partition(partition)
            {
                let archived_bytes = handle.size_bytes().saturating_sub(handle.unarchived_bytes());
                gauges.releasable_bytes += archived_bytes;
            }

            let Ok(led) = self.led(partition) else { continue };
            gauges.bytes += led.hosted.handle.archive().batch_bytes();
            if led.topic.config.is_archived {
                gauges.pending_bytes += led.hosted.handle.unarchived_bytes();
            }
        }
        gauges.set();
    }

    pub(crate) fn stall_period(&self) -> Duration {
        STALLED_AFTER.min(self.check_interval)
    }

    fn stalled(&self, image: &Image) -> Option<Problem> {
        let period = self.stall_period();
        let of_tokens = self.token_checks.lock().stalled_for(period);
        let of_topics = self.topic_sweeps.lock().stalled_for(period);

        let reason = of_tokens.or_else(|| self.stalled_partition(image, period)).or(of_topics)?;
        self.is_in_use(image).then_some(Problem::ArchiveStalled { reason })
    }

    fn stalled_partition(&self, image: &Image, period: Duration) -> Option<String> {
        self.partitions.lock().iter().find_map(|(partition, state)| {
            let stalled = |work: &'static str, attempts: &Mutex<Attempts>| {
                attempts.lock().stalled_for(period).map(|reason| (work, reason))
            };
            let (work, reason) = stalled("upload", &state.uploads)
                .or_else(|| stalled("release", &state.releases))
                .or_else(|| stalled("sweep", &state.sweeps))?;

            let topic = image.topic_by_id(&partition.topic)?;
            Some(format!("cannot {work} {}/{}: {reason}", topic.name, partition.index))
        })
    }

    fn damaged(&self, image: &Image) -> Option<Problem> {
        let mut damaged = self.node.loader.damaged(|partition| self.node.own_partition(partition));
        // A follower that lags may still name an object that its leader has deleted.
        damaged.retain(|(partition, _)| self.led(*partition).is_ok());
        damaged.extend(self.verified_damage());

        damaged.into_iter().find_map(|(partition, url)| {
            let topic = image.topic_by_id(&partition.topic)?.name.clone();
            Some(Problem::ArchiveDamaged { topic, partition: partition.index, url })
        })
    }

    /// Only the leader reports it, because only the leader verifies a partition again.
    fn verified_damage(&self) -> Option<(PartitionId, String)> {
        self.partitions.lock().iter().find_map(|(&partition, state)| {
            let damage = state.damage.lock().clone()?;
            let log_start = self.led(partition).ok()?.hosted.handle.progress().log_start();
            (log_start < damage.end).then_some((partition, damage.url))
        })
    }

    fn conflict(&self) -> Option<Problem> {
        if !self.observations.lock().has_conflict() {
            return None;
        }
        let url = Root::of(&self.node).ok()?.owner_url();
        Some(Problem::ArchiveConflict { url })
    }
}
