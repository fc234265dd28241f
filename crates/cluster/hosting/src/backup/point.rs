//! Takes a backup point. Every leader pauses its shards and takes a view. When all have, the metadata
//! is read, and the leaders resume. The pauses overlap, so no shard has the effect of a write that
//! another lacks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{join_all, try_join_all};
use parking_lot::Mutex;
use quipu_consensus::CallError;
use quipu_metadata::Image;
use quipu_node::{Node, Payload, calls};
use quipu_runtime::{Deadline, OnExit};
use quipu_shard::{PartitionControl, Shard, WriteHold};
use quipu_types::{ClusterId, FormatLevel, NodeId, ShardId, TimestampMs};
use serde::{Deserialize, Serialize};

use super::BackupError;
use super::views::View;
use crate::Hosting;
use crate::damage::Damages;

/// The longest pause of writes that a caller may ask for.
pub const HOLD_MAX: Duration = Duration::from_secs(2);
/// How long a leader waits for the confirmation of a quorum.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout of the request to drop a view. A failure is harmless, because an unused view expires.
const DROP_TIMEOUT: Duration = Duration::from_millis(500);
const REVIEW_INTERVAL: Duration = Duration::from_secs(1);

/// A backup point that was taken.
#[derive(Clone, Debug)]
pub struct Point {
    pub id: u64,
    pub cluster: ClusterId,
    pub level: FormatLevel,
    pub taken_at: TimestampMs,
    /// The longest pause of any shard.
    pub pause: Duration,
    /// The nodes that have a view.
    pub nodes: Vec<NodeId>,
}

/// The payload of [`calls::BACKUP_HOLD`].
#[derive(Serialize, Deserialize)]
struct HoldRequest {
    point: u64,
    /// How long the leader may pause writes at most, in microseconds.
    hold_us: u64,
    shards: Vec<ShardId>,
}

impl Hosting {
    /// Makes one attempt, which pauses writes for at most `hold`, even if the future is dropped.
    pub async fn take_point(
        &self,
        hold: Duration,
        deadline: Deadline,
    ) -> Result<Point, BackupError> {
        let initial_image = self
            .current_image(deadline)
            .await
            .map_err(|why| BackupError::Failed { why: why.to_owned() })?;
        if initial_image
            .topics
            .values()
            .flat_map(|topic| &topic.restoring)
            .any(|restore| restore.is_whole_cluster)
        {
            return Err(BackupError::Restoring);
        }

        let (id, _) = uuid::Uuid::new_v4().as_u64_pair();
        let result = self.try_take_point(id, &initial_image, hold, deadline).await;
        if result.is_err() {
            self.drop_point(id).await;
        }
        result.map_err(|why| BackupError::Failed { why })
    }

    /// Drops the views of a point on all nodes that respond.
    pub async fn drop_point(&self, point: u64) {
        let image = self.local.image();
        let deadline = Deadline::after(&self.local.clock, DROP_TIMEOUT);
        let nodes = image.nodes.keys();
        join_all(
            nodes.map(|node| self.call_node(*node, calls::BACKUP_DROP, point.encode(), deadline)),
        )
        .await;
    }

    async fn try_take_point(
        &self,
        id: u64,
        initial_image: &Image,
        hold: Duration,
        deadline: Deadline,
    ) -> Result<Point, String> {
        let local = &self.local;
        let shards = used_shards(initial_image).collect();
        local.wait_for_leaders(&shards).await;

        // This node needs a view for the metadata, even if it leads no shard.
        let mut shards_by_leader = BTreeMap::from([(local.id, Vec::new())]);
        for &shard in &shards {
            let leader =
                local.leader_of(shard).ok_or_else(|| format!("shard {shard} has no leader"))?;
            shards_by_leader.entry(leader).or_default().push(shard);
        }

        // Wait somewhat longer than the leaders do. The error of a leader, which names the shard
        // that is late, then arrives before this deadline.
        let hold_deadline = deadline.earlier(Deadline::after(&local.clock, hold + DROP_TIMEOUT));
        let holds = shards_by_leader.iter().map(|(node, shards)| {
            let payload =
                HoldRequest { point: id, hold_us: micros(hold), shards: shards.clone() }.encode();
            self.call_node(*node, calls::BACKUP_HOLD, payload, hold_deadline)
        });
        try_join_all(holds).await?;

        let image = self.current_image(hold_deadline).await?;
        let taken_at = local.cluster_time();
        if let Some(shard) = used_shards(&image).find(|shard| !shards.contains(shard)) {
            return Err(format!("shard {shard} came into use during the attempt"));
        }

        let releases = shards_by_leader
            .keys()
            .map(|node| self.call_node(*node, calls::BACKUP_RELEASE, id.encode(), deadline));
        let pauses = try_join_all(releases).await?.into_iter().filter_map(u64::decode);
        let pause = Duration::from_micros(pauses.max().unwrap_or_default());

        let view = self.damages.views.renew(id, &local.clock).ok_or("too many backups run")?;
        let Image { cluster, level, .. } = **view.image.get_or_init(|| image);
        tracing::info!(point = id, ?pause, "took a backup point");
        Ok(Point {
            id,
            cluster,
            level,
            taken_at,
            pause,
            nodes: shards_by_leader.into_keys().collect(),
        })
    }

    async fn current_image(&self, deadline: Deadline) -> Result<Arc<Image>, &'static str> {
        if !self.local.confirm_image_unpaced(deadline).await {
            return Err("the metadata group did not respond in time");
        }
        Ok(self.local.image())
    }

    async fn call_node(
        &self,
        node: NodeId,
        kind: u32,
        payload: Bytes,
        deadline: Deadline,
    ) -> Result<Bytes, String> {
        match self.local.consensus.call(node, kind, payload, deadline).await {
            Ok(response) => Ok(response),
            Err(CallError::Refused(why)) => Err(format!("on node {node}, {why}")),
            Err(error) => Err(format!("node {node} did not respond ({error})")),
        }
    }
}

fn used_shards(image: &Image) -> impl Iterator<Item = ShardId> {
    image.shards.keys().copied().filter(|shard| !image.is_idle(*shard))
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// Serves the requests to pause and resume the shards that this node leads, for a backup point.
struct Leader {
    damages: Arc<Damages>,
    /// The pauses in progress, by backup point.
    pauses: Mutex<BTreeMap<u64, Pause>>,
}

struct Pause {
    started_at: Duration,
    end: Deadline,
    holds: Vec<(ShardId, WriteHold)>,
}

/// Serves the calls of the node that takes a point.
pub(crate) fn serve(node: &Arc<Node>, damages: Arc<Damages>) {
    let leader = Arc::new(Leader { damages, pauses: Mutex::default() });
    let holding = Arc::clone(&leader);
    let releasing = Arc::clone(&leader);
    node.on_call(calls::BACKUP_HOLD, move |local, payload| {
        Arc::clone(&holding).hold(local, payload)
    });
    node.on_call(calls::BACKUP_RELEASE, move |local, payload| {
        Arc::clone(&releasing).release(local, payload)
    });
    node.on_call(calls::BACKUP_DROP, move |_, payload| {
        if let Some(point) = u64::decode(payload) {
            leader.pauses.lock().remove(&point);
            leader.damages.views.remove(point);
        }
        std::future::ready(Ok(Bytes::new()))
    });
}

impl Leader {
    async fn hold(self: Arc<Self>, local: Arc<Node>, payload: Bytes) -> Result<Bytes, String> {
        let HoldRequest { point, hold_us, shards } =
            HoldRequest::decode(payload).ok_or("the payload is not a hold")?;
        if quipu_failpoint::is_planted("plant.backup.without-hold") {
            let delay_ms = 30 * (point.wrapping_add(local.id.get()) % 3);
            tokio::time::sleep(Duration::from_millis(delay_ms)).await;
        }

        // Reject a concurrent attempt instead of waiting for it. Two attempts could each wait for
        // shards that the other has paused, and would block writes until they time out.
        if !self.pauses.lock().is_empty() {
            return Err("another backup is beginning".to_owned());
        }

        let node = &*local;
        let hold = Duration::from_micros(hold_us).min(HOLD_MAX);
        let started_at = node.clock.monotonic();
        let end = Deadline::after(&node.clock, hold);
        let pausing = shards.into_iter().map(|id| async move {
            let shard = node.shards.get(id).ok_or_else(|| not_led(id))?;
            let (write_hold, view) = end
                .timeout(&node.clock, shard.hold())
                .await
                .map_err(|_| format!("shard {id} did not finish its writes within {hold:?}"))?
                .ok_or_else(|| not_led(id))?;
            Ok::<_, String>((id, write_hold, view))
        });

        let mut holds = Vec::new();
        let mut shard_views = BTreeMap::new();
        for (id, write_hold, view) in try_join_all(pausing).await? {
            holds.push((id, write_hold));
            shard_views.insert(id, view);
        }

        self.damages.views.insert(
            point,
            View { shards: shard_views, ..View::default() },
            &node.clock,
        );
        self.pauses.lock().insert(point, Pause { started_at, end, holds });
        node.tasks.spawn("backup-view", OnExit::Log, self.expire(Arc::clone(&local), point, end));
        Ok(Bytes::new())
    }

    /// Ends a pause that is not released, and later drops a view that is not finished.
    async fn expire(self: Arc<Self>, local: Arc<Node>, point: u64, end: Deadline) {
        tokio::time::sleep(end.remaining(&local.clock)).await;
        let views = &self.damages.views;
        let was_unreleased = self.pauses.lock().remove(&point).is_some();
        if was_unreleased {
            views.remove(point);
        }

        loop {
            let is_disk_low = local.consensus.disk().full().is_some();
            let is_kept = views.retain_if_needed(point, &local.clock, is_disk_low);
            if !is_kept {
                break;
            }
            tokio::time::sleep(REVIEW_INTERVAL).await;
        }

        for shard in local.shards.all() {
            reclaim_trimmed_files(&local, &shard).await;
        }
    }

    /// Resumes writes, and checks that no shard changed or lost its leader during the pause.
    /// Responds with the longest pause of any shard, in microseconds.
    async fn release(self: Arc<Self>, local: Arc<Node>, payload: Bytes) -> Result<Bytes, String> {
        const LATE: &str = "the pause of writes ended before all nodes had responded";
        let point = u64::decode(payload).ok_or("the payload is not a backup point")?;
        let Pause { started_at, end, holds } = self.pauses.lock().remove(&point).ok_or(LATE)?;

        let clock = &local.clock;
        let deadline = Deadline::after(&local.clock, CONFIRM_TIMEOUT);
        let releases = holds.into_iter().map(|(id, mut hold)| async move {
            let is_unchanged = end.timeout(clock, hold.release()).await.map_err(|_| LATE)?;
            if !is_unchanged {
                return Err(format!("shard {id} changed during the pause of writes"));
            }
            let pause_us = micros(clock.monotonic().saturating_sub(started_at));
            if hold.confirm(deadline).await { Ok(pause_us) } else { Err(not_led(id)) }
        });
        Ok(try_join_all(releases).await?.into_iter().max().unwrap_or_default().encode())
    }
}

/// Frees the trimmed files that a view has kept on disk. Only a checkpoint deletes them, and a
/// shard takes no checkpoint until it applies another entry. A full disk rejects appends, so this
/// function provides the entry by repeating a trim.
async fn reclaim_trimmed_files(local: &Node, shard: &Shard) {
    let trim = shard.partitions().into_iter().find_map(|partition| {
        let handle = shard.partition(partition)?;
        let first_segment = handle.extent_of(handle.first_offset())?;
        let to = handle.progress().log_start();
        (first_segment.next <= to).then_some(PartitionControl::Trim { partition, to })
    });

    if let Some(trim) = trim {
        // If this fails, an election follows, which also adds an entry.
        let _ = shard.control(trim, Deadline::after(&local.clock, CONFIRM_TIMEOUT)).await;
    }
}

fn not_led(shard: ShardId) -> String {
    format!("shard {shard} lost its leader or its majority")
}
