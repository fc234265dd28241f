//! Removes trimmed records from the segment that contains the log start.
//!
//! A checkpoint deletes only whole segments. Each replica rewrites the remaining one as an erasure
//! does. It finds the work in its files, so it continues after a restart, a repair or a move.

mod pace;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use quipu_node::Node;
use quipu_partition::PartitionHandle;
use quipu_shard::{PartitionControl, Shard};
use quipu_types::{Offset, PartitionId};

use self::pace::Pace;
use crate::damage::Damages;
use crate::erasure::{SEALS_MAX, blocking};

/// The pause after a pass is at least this many times as long as its rewrites took, so that trims
/// of many partitions cannot keep the disk busy.
const PAUSE_FACTOR: u32 = 10;

/// A segment that begins below the log start.
#[derive(Clone, Copy, PartialEq, Eq)]
struct PartlyTrimmed {
    log_start: Offset,
    base: Offset,
    bytes: u64,
    is_sealed: bool,
}

impl PartlyTrimmed {
    fn of(handle: &PartitionHandle) -> Option<Self> {
        // The segments know only the local start, below which records may be retained.
        let log_start = handle.eraser().trimmed_end().min(handle.progress().log_start());
        let segment = handle.extent_of(log_start).filter(|it| it.base < log_start)?;
        Some(Self {
            log_start,
            base: segment.base,
            bytes: segment.bytes,
            is_sealed: segment.is_sealed,
        })
    }
}

enum Outcome {
    Clean(PartlyTrimmed),
    NeedsSeal,
    Rewritten(Duration),
    Skipped,
}

struct Task {
    local: Arc<Node>,
    damages: Arc<Damages>,
    shard: Shard,
    /// The segments without trimmed records. They are searched again only after a change.
    clean: BTreeMap<PartitionId, PartlyTrimmed>,
    paces: BTreeMap<PartitionId, Pace>,
}

/// Cleans one shard's partitions periodically until cancelled.
pub(crate) async fn run(local: Arc<Node>, damages: Arc<Damages>, shard: Shard, interval: Duration) {
    let mut task = Task { local, damages, shard, clean: BTreeMap::new(), paces: BTreeMap::new() };
    let mut rewrite_time = Duration::ZERO;
    loop {
        tokio::time::sleep(interval.max(rewrite_time * PAUSE_FACTOR)).await;
        rewrite_time = task.pass().await;
    }
}

impl Task {
    /// Returns how long the rewrites took.
    async fn pass(&mut self) -> Duration {
        let mut clean = BTreeMap::new();
        let mut paces = BTreeMap::new();
        let mut unsealed = Vec::new();
        let mut rewrite_time = Duration::ZERO;
        for handle in self.partitions() {
            let partition = handle.id();
            let Some(segment) = PartlyTrimmed::of(&handle) else {
                // A series of trims continues in the next segment.
                paces.extend(self.paces.remove_entry(&partition));
                continue;
            };
            let now = self.local.clock.monotonic();
            let mut pace = self.paces.remove(&partition).unwrap_or_else(|| Pace::new(segment, now));
            pace.observe(segment, now);

            match self.clean_partition(&handle, segment, pace.is_due(now)).await {
                Ok(Outcome::Clean(segment)) => {
                    clean.insert(partition, segment);
                }
                Ok(Outcome::NeedsSeal) => unsealed.push(partition),
                Ok(Outcome::Rewritten(time)) => {
                    pace.record_rewrite(now);
                    rewrite_time += time;
                }
                Ok(Outcome::Skipped) => {}
                Err(error) => {
                    tracing::warn!(%partition, %error, "cannot remove trimmed records from the disk yet");
                }
            }
            paces.insert(partition, pace);
        }
        self.clean = clean;
        self.paces = paces;

        for part in unsealed.chunks(SEALS_MAX) {
            join_all(part.iter().map(|partition| self.seal(*partition))).await;
        }
        rewrite_time
    }

    /// Omits moving partitions, because the move determines where their files end.
    fn partitions(&self) -> Vec<PartitionHandle> {
        let image = self.local.image();
        image
            .served_by(self.shard.id())
            .filter(|(id, topic)| !topic.moves.contains_key(&id.index))
            .filter_map(|(partition, _)| self.shard.partition(partition))
            .collect()
    }

    async fn clean_partition(
        &self,
        handle: &PartitionHandle,
        segment: PartlyTrimmed,
        is_due: bool,
    ) -> Result<Outcome, String> {
        let partition = handle.id();
        if self.clean.get(&partition) == Some(&segment) {
            return Ok(Outcome::Clean(segment));
        }

        let _guard = self.damages.rewrite_lock.lock().await;
        let is_closed = handle.watch().has_changed().is_err();
        if is_closed || self.damages.is_replacing(partition) {
            return Ok(Outcome::Skipped);
        }

        if handle.has_trimmed_prefix() {
            let handle = handle.clone();
            let bytes = blocking(move || handle.shorten()).await?;
            if bytes > 0 {
                tracing::info!(%partition, bytes, "reclaimed the disk space of trimmed records");
            }
        }
        if is_due { self.erase(handle).await } else { Ok(Outcome::Skipped) }
    }

    /// The caller holds the rewrite lock.
    async fn erase(&self, handle: &PartitionHandle) -> Result<Outcome, String> {
        let Some(segment) = PartlyTrimmed::of(handle) else { return Ok(Outcome::Skipped) };
        let PartlyTrimmed { log_start, base, bytes, is_sealed } = segment;
        let eraser = handle.eraser();
        // A backup or a snapshot that began before the trim still needs the records.
        if eraser.is_held() {
            return Ok(Outcome::Skipped);
        }

        let searcher = eraser.clone();
        if !blocking(move || searcher.has_record_in(base, log_start)).await? {
            return Ok(Outcome::Clean(segment));
        }
        if !is_sealed {
            return Ok(Outcome::NeedsSeal);
        }
        if !eraser.is_rewritable(base) {
            return Ok(Outcome::Skipped);
        }
        let spare = self.local.consensus.disk().spare();
        if bytes > spare {
            return Err(format!(
                "it needs {bytes} bytes, but the disk has {spare}: free some space"
            ));
        }

        let started_at = self.local.clock.monotonic();
        blocking(move || eraser.erase(base, |offset, _| offset < log_start)).await?;
        tracing::info!(partition = %handle.id(), %log_start, "erased trimmed records");
        Ok(Outcome::Rewritten(self.local.clock.monotonic() - started_at))
    }

    async fn seal(&self, partition: PartitionId) {
        let cut = PartitionControl::Cut { partition };
        if let Err(error) = self.shard.control(cut, self.local.commit_deadline()).await {
            tracing::warn!(%partition, %error, "cannot seal a segment with trimmed records yet");
        }
    }
}
