//! The steps of an erasure that concern this node's segments and journal. Each may be repeated.
//!
//! `quipu_metadata::erasures` explains the rounds. An error is the sentence that `quipu erase show`
//! prints for this node.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::try_join_all;
use parking_lot::Mutex;
use quipu_consensus::RaftGroup;
use quipu_metadata::Image;
use quipu_metadata::erasures::dead_letters::matcher;
use quipu_node::Node;
use quipu_partition::PartitionHandle;
use quipu_runtime::{Deadline, run_blocking};
use quipu_shard::{PartitionControl, Shard};
use quipu_types::erasure::{Erasure, Finding, Place};
use quipu_types::{Offset, PartitionId, ShardId};

use crate::catching_up;
use crate::damage::Damages;
use crate::host::OpenShard;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Timeout of the wait for a local replica to apply another entry.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the command that seals a segment is awaited. It may wait behind a backup's pause.
const SEAL_TIMEOUT: Duration = Duration::from_secs(30);
/// How many segments are sealed concurrently.
pub(crate) const SEALS_MAX: usize = 64;
/// How many checkpoints run concurrently. Each waits for several flushes in a row.
const CHECKPOINTS_MAX: usize = 16;

type Result<T> = std::result::Result<T, String>;

/// Erases records from the replicas of a node.
pub struct Erasing {
    pub(crate) local: Arc<Node>,
    pub(crate) damages: Arc<Damages>,
    /// Lists the replicas on this node's disk. The reference is weak because the opener owns the
    /// journal, which must close as soon as the node's tasks have stopped.
    pub(crate) opener: Weak<dyn OpenShard>,
    /// What the node does or waits for.
    pub status: Mutex<String>,
}

/// A local replica of a partition, and what a search found in it.
pub struct Searched {
    pub handle: PartitionHandle,
    pub finding: Finding,
    /// `TOPIC/INDEX`.
    pub name: String,
    shard: Shard,
    /// One offset in each segment that has records to erase.
    segments: Vec<Offset>,
}

impl Erasing {
    /// Searches all local replicas of the erasure's partitions.
    ///
    /// # Errors
    /// A replica is behind, damaged or being copied.
    pub async fn search(&self, image: &Image, erasure: &Arc<Erasure>) -> Result<Vec<Searched>> {
        self.check_shards(image, erasure).await?;
        let mut replicas = self.replicas(image, erasure)?;

        // A checkpoint deletes the directories of partitions that have left.
        checkpoint_all(self.shard_groups()).await?;

        let count = replicas.len();
        for (replica, number) in replicas.iter_mut().zip(1..) {
            *self.status.lock() = format!("searching partition {number} of {count}");
            self.remove_copies(replica).await?;
            self.find(erasure, replica).await?;
        }
        Ok(replicas)
    }

    fn shard_groups(&self) -> Vec<RaftGroup> {
        self.local.shards.all().iter().map(|shard| shard.group().clone()).collect()
    }

    /// Checks that the node has caught up, and has no replica that it should have deleted.
    async fn check_shards(&self, image: &Image, erasure: &Erasure) -> Result<()> {
        let residents = self.opener.upgrade().ok_or("it is stopping")?.residents();
        for (id, replica) in residents.await.map_err(|error| error.to_string())? {
            let assigned_replica =
                image.shards.get(&id).and_then(|record| record.replica_on(self.local.id));
            if id != ShardId::METADATA
                && (assigned_replica != Some(replica) || self.local.shards.get(id).is_none())
            {
                return Err(format!("its replica of shard {id} is not opened or deleted yet"));
            }
        }

        for shard in self.local.shards.all() {
            self.catch_up(&shard).await?;
            let is_left_over = |id: &PartitionId| {
                erasure.topics.contains_key(&id.topic) && image.shard_of(*id) != Some(shard.id())
            };
            if shard.hosted().keys().any(is_left_over) {
                return Err(format!("shard {} still has a moved or deleted partition", shard.id()));
            }
        }
        Ok(())
    }

    fn replicas(&self, image: &Image, erasure: &Erasure) -> Result<Vec<Searched>> {
        let node = self.local.id;
        let mut replicas = Vec::new();
        let is_local =
            |id| image.shards.get(&id).is_some_and(|record| record.replica_on(node).is_some());
        for topic in erasure.topics.keys().filter_map(|id| image.topic_by_id(id)) {
            for (partition, shard) in topic.placed().filter(|(_, shard)| is_local(*shard)) {
                let name = format!("{}/{}", topic.name, partition.index);
                let not_open = || format!("{name} is not open yet");
                let shard = self.local.shards.get(shard).ok_or_else(not_open)?;
                let handle = shard.partition(partition).ok_or_else(not_open)?;
                // Do not erase while the log is being copied. A backup that started before the
                // erasure could otherwise copy a value, and then miss its erased tombstone.
                if handle.is_copied() {
                    return Err(format!("a backup or another replica is copying {name}"));
                }

                let finding = Finding::new(partition, Place::Node(node));
                replicas.push(Searched { handle, finding, name, shard, segments: Vec::new() });
            }
        }
        Ok(replicas)
    }

    /// Waits until a replica has applied all that its shard had committed.
    async fn catch_up(&self, shard: &Shard) -> Result<()> {
        let id = shard.id();
        let goal = catching_up::query_goal(&self.local, shard).await;
        let mut deadline = Deadline::after(&self.local.clock, STEP_TIMEOUT);
        let Some(goal) = goal else {
            let confirmed = shard.group().ensure_linearizable(deadline).await;
            return confirmed.map_err(|_| format!("shard {id} has no leader"));
        };

        let mut behind = catching_up::entries_behind(shard, goal);
        while behind.is_some() || shard.receiving().is_some() {
            if deadline.is_past(&self.local.clock) {
                return Err(format!("its replica of shard {id} is catching up"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;

            let still_behind = catching_up::entries_behind(shard, goal);
            if still_behind != behind {
                behind = still_behind;
                deadline = Deadline::after(&self.local.clock, STEP_TIMEOUT);
            }
        }
        Ok(())
    }

    async fn remove_copies(&self, replica: &Searched) -> Result<()> {
        let eraser = replica.handle.eraser();
        let are_all_removed = self.run_exclusively(replica, move || eraser.remove_copies()).await?;
        if are_all_removed {
            return Ok(());
        }
        self.seal_active_segment(replica).await?;
        Err(format!("discarded segments of {} are not deleted yet", replica.name))
    }

    async fn find(&self, erasure: &Arc<Erasure>, replica: &mut Searched) -> Result<()> {
        let Searched { handle, finding, name, segments, .. } = replica;
        // Search beyond the erasure's end, for the dead letters that arrived before their leader
        // knew of the erasure.
        let end = handle.progress().high_watermark();

        let mut from = handle.first_offset();
        let mut segment_end = Offset::ZERO;
        while from < end {
            let eraser = handle.eraser();
            let is_match = matcher(erasure, self.local.image(), handle.id());
            let found = match blocking(move || eraser.find(from, end, is_match)).await {
                Ok(found) => found,
                Err(why) => {
                    self.damages.report(handle.id(), from);
                    return Err(format!("cannot read {name} at offset {from}: {why}"));
                }
            };

            for at in found.offsets {
                finding.add(at, erasure);
                if at >= segment_end {
                    segments.push(at);
                    segment_end = handle.extent_of(at).map_or(at, |it| it.next);
                }
            }
            finding.undecodable += found.opaque;
            from = found.next;
        }
        Ok(())
    }

    /// Replaces the records that were found with gaps.
    ///
    /// # Errors
    /// A segment cannot be sealed or rewritten.
    pub async fn erase(&self, erasure: &Arc<Erasure>, replicas: &[Searched]) -> Result<()> {
        let mut shards = BTreeMap::new();
        let mut unsealed = Vec::new();
        for replica in replicas {
            let Some(&last) = replica.segments.last() else { continue };
            if replica.handle.extent_of(last).is_some_and(|it| !it.is_sealed) {
                unsealed.push(replica);
            }
            shards.insert(replica.shard.id(), replica.shard.clone());
        }

        for part in unsealed.chunks(SEALS_MAX) {
            try_join_all(part.iter().map(|replica| self.seal_active_segment(replica))).await?;
        }

        let mut groups = Vec::new();
        for shard in shards.values() {
            self.catch_up(shard).await?;
            groups.push(shard.group().clone());
        }
        checkpoint_all(groups).await?;

        for replica in replicas {
            // The oldest segment is first, so that no tombstone is erased before its value.
            for &at in &replica.segments {
                self.rewrite(erasure, replica, at).await?;
            }
        }
        Ok(())
    }

    async fn rewrite(&self, erasure: &Arc<Erasure>, replica: &Searched, at: Offset) -> Result<()> {
        let Searched { handle, name, .. } = replica;
        *self.status.lock() = format!("rewriting {name} at offset {at}");
        let eraser = handle.eraser();
        let is_match = matcher(erasure, self.local.image(), handle.id());

        let needed = handle.bytes_between(at, at.plus(1));
        let spare = self.local.consensus.disk().spare();
        if needed > spare {
            return Err(format!(
                "rewriting {name} needs {needed} bytes, but the disk has {spare}: free some space"
            ));
        }
        if !eraser.is_rewritable(at) {
            return Err(format!("a segment of {name} is not sealed yet"));
        }

        self.run_exclusively(replica, move || eraser.erase(at, is_match)).await
    }

    /// Purges everything that the journal has now, and waits until its files are cleared.
    ///
    /// # Errors
    /// A checkpoint has failed.
    pub async fn clear_journal(&self) -> Result<()> {
        "clearing its journal".clone_into(&mut self.status.lock());
        let metadata = self.local.consensus.group(ShardId::METADATA).ok_or("it is stopping")?;
        metadata.expire_journal();

        while !metadata.poll_journal_expired() {
            tokio::time::sleep(POLL_INTERVAL).await;
            let mut groups = vec![metadata.clone()];
            groups.extend(self.shard_groups());
            groups.retain(|it| it.pins_journal_files());
            checkpoint_all(groups).await?;
        }
        Ok(())
    }

    async fn seal_active_segment(&self, replica: &Searched) -> Result<()> {
        let cut = PartitionControl::Cut { partition: replica.handle.id() };
        let deadline = Deadline::after(&self.local.clock, SEAL_TIMEOUT);
        replica
            .shard
            .control(cut, deadline)
            .await
            .map(drop)
            .map_err(|error| format!("cannot seal a segment of {}: {error}", replica.name))
    }

    /// Runs a job while neither compaction nor a repair changes the replica's files.
    async fn run_exclusively<T: Send + 'static, E: ToString>(
        &self,
        Searched { handle, name, .. }: &Searched,
        job: impl FnOnce() -> std::result::Result<T, E> + Send + 'static,
    ) -> Result<T> {
        let _guard = self.damages.rewrite_lock.lock().await;
        let is_replacing = self.damages.is_replacing(handle.id());
        let is_closed = handle.watch().has_changed().is_err();
        if is_replacing || is_closed {
            return Err(format!("its replica of {name} is being replaced"));
        }
        blocking(job).await.map_err(|why| format!("cannot rewrite {name}: {why}"))
    }
}

async fn checkpoint_all(groups: Vec<RaftGroup>) -> Result<()> {
    for part in groups.chunks(CHECKPOINTS_MAX) {
        try_join_all(part.iter().map(checkpoint)).await?;
    }
    Ok(())
}

async fn checkpoint(group: &RaftGroup) -> Result<()> {
    group
        .checkpoint()
        .await
        .map(drop)
        .map_err(|error| format!("cannot checkpoint shard {}: {error}", group.shard()))
}

pub(crate) async fn blocking<T: Send + 'static, E: ToString>(
    job: impl FnOnce() -> std::result::Result<T, E> + Send + 'static,
) -> Result<T> {
    run_blocking(move || job().map_err(|error| error.to_string()))
        .await
        .map_err(|error| error.to_string())?
}
