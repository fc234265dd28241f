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

use super::BackupError;
use super::views::View;
use crate::Hosting;
use crate::damage::Damages;

/// The longest pause of writes that a caller may ask for.
pub const HOLD_MAX: Duration = Duration::from_secs(2);
/// How long a leader waits for the confirmation of a quorum.
const CONFIRM_WAIT: Duration = Duration::from_secs(2);
/// A node that does not drop its view in this time drops it when it expires.
const DROP_WAIT: Duration = Duration::from_millis(500);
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

impl Hosting {
    /// Makes one attempt, which pauses writes for at most `hold`, even if the future is dropped.
    pub async fn take_point(
        &self,
        hold: Duration,
        deadline: Deadline,
    ) -> Result<Point, BackupError> {
        let before = self.current_image(deadline).await;
        let before = before.map_err(|why| BackupError::Failed { why: why.to_owned() })?;
        if before.topics.values().flat_map(|it| &it.restoring).any(|it| it.is_whole_cluster) {
            return Err(BackupError::Restoring);
        }

        let id = uuid::Uuid::new_v4().as_u64_pair().0;
        let taken = self.attempt(id, &before, hold, deadline).await;
        if taken.is_err() {
            self.drop_point(id).await;
        }
        taken.map_err(|why| BackupError::Failed { why })
    }

    /// Drops the views of a point on all nodes that respond.
    pub async fn drop_point(&self, point: u64) {
        let image = self.local.image();
        let deadline = Deadline::after(&self.local.clock, DROP_WAIT);
        let nodes = image.nodes.keys();
        join_all(nodes.map(|node| self.ask(*node, calls::BACKUP_DROP, point.encode(), deadline)))
            .await;
    }

    async fn attempt(
        &self,
        id: u64,
        before: &Image,
        hold: Duration,
        deadline: Deadline,
    ) -> Result<Point, String> {
        let local = &self.local;
        let shards = used_shards(before).collect();
        local.wait_for_leaders(&shards).await;

        let mut led = BTreeMap::from([(local.id, Vec::new())]);
        for &shard in &shards {
            let leader =
                local.leader_of(shard).ok_or_else(|| format!("shard {shard} has no leader"))?;
            led.entry(leader).or_default().push(shard);
        }

        // The margin lets a leader report which shard is late.
        let held_by = deadline.earlier(Deadline::after(&local.clock, hold + DROP_WAIT));
        let holds = led.iter().map(|(node, shards)| {
            let payload = ((id, micros(hold)), shards.clone()).encode();
            self.ask(*node, calls::BACKUP_HOLD, payload, held_by)
        });
        try_join_all(holds).await?;

        let image = self.current_image(held_by).await?;
        let taken_at = local.cluster_time();
        if let Some(shard) = used_shards(&image).find(|shard| !shards.contains(shard)) {
            return Err(format!("shard {shard} came into use during the attempt"));
        }

        let releases =
            led.keys().map(|it| self.ask(*it, calls::BACKUP_RELEASE, id.encode(), deadline));
        let pauses = try_join_all(releases).await?.into_iter().filter_map(u64::decode);
        let pause = Duration::from_micros(pauses.max().unwrap_or_default());

        let view = self.damages.views.renew(id, &local.clock).ok_or("too many backups run")?;
        let Image { cluster, level, .. } = **view.image.get_or_init(|| image);
        tracing::info!(point = id, ?pause, "took a backup point");
        Ok(Point { id, cluster, level, taken_at, pause, nodes: led.into_keys().collect() })
    }

    async fn current_image(&self, deadline: Deadline) -> Result<Arc<Image>, &'static str> {
        if !self.local.confirm_image_unpaced(deadline).await {
            return Err("the metadata group did not respond in time");
        }
        Ok(self.local.image())
    }

    async fn ask(
        &self,
        node: NodeId,
        kind: u32,
        payload: Bytes,
        deadline: Deadline,
    ) -> Result<Bytes, String> {
        match self.local.consensus.call(node, kind, payload, deadline).await {
            Ok(answer) => Ok(answer),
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

/// A leader's side of the attempts.
struct Leader {
    damages: Arc<Damages>,
    /// The pauses in progress, by backup point.
    pauses: Mutex<BTreeMap<u64, Pause>>,
}

struct Pause {
    begun: Duration,
    end: Deadline,
    holds: Vec<(ShardId, WriteHold)>,
}

/// Serves the calls of the node that takes a point.
pub(crate) fn serve(node: &Arc<Node>, damages: Arc<Damages>) {
    let leader = Arc::new(Leader { damages, pauses: Mutex::default() });
    let holding = Arc::clone(&leader);
    let releasing = Arc::clone(&leader);
    node.on_call(calls::BACKUP_HOLD, move |local, it| Arc::clone(&holding).hold(local, it));
    node.on_call(calls::BACKUP_RELEASE, move |local, it| Arc::clone(&releasing).release(local, it));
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
        let ((point, hold_us), shards): ((u64, u64), Vec<ShardId>) =
            Payload::decode(payload).ok_or("the payload is not a hold")?;
        if quipu_failpoint::is_planted("plant.backup.without-hold") {
            let delay_ms = 30 * (point.wrapping_add(local.id.get()) % 3);
            tokio::time::sleep(Duration::from_millis(delay_ms)).await;
        }

        // Two attempts that waited for each other would both pause writes for their whole time.
        if !self.pauses.lock().is_empty() {
            return Err("another backup is beginning".to_owned());
        }

        let node = &*local;
        let hold = Duration::from_micros(hold_us).min(HOLD_MAX);
        let begun = node.clock.monotonic();
        let end = Deadline::after(&node.clock, hold);
        let held = shards.into_iter().map(|id| async move {
            let shard = node.shards.get(id).ok_or_else(|| not_led(id))?;
            let held = end.timeout(&node.clock, shard.hold()).await;
            let held =
                held.map_err(|_| format!("shard {id} did not finish its writes within {hold:?}"))?;
            held.map(|(hold, view)| ((id, hold), (id, view))).ok_or_else(|| not_led(id))
        });

        let (holds, shards) = try_join_all(held).await?.into_iter().unzip();
        self.damages.views.insert(point, View { shards, ..View::default() }, &node.clock);
        self.pauses.lock().insert(point, Pause { begun, end, holds });
        node.tasks.spawn("backup-view", OnExit::Log, self.expire(Arc::clone(&local), point, end));
        Ok(Bytes::new())
    }

    /// Ends a pause that is not released, and later drops a view that is not finished.
    async fn expire(self: Arc<Self>, local: Arc<Node>, point: u64, end: Deadline) {
        tokio::time::sleep(end.remaining(&local.clock)).await;
        let views = &self.damages.views;
        if self.pauses.lock().remove(&point).is_some() {
            views.remove(point);
        }

        while views.review(point, &local.clock, local.consensus.disk().full().is_some()) {
            tokio::time::sleep(REVIEW_INTERVAL).await;
        }

        for shard in local.shards.all() {
            reclaim(&local, &shard).await;
        }
    }

    /// Responds with the length of the pause.
    async fn release(self: Arc<Self>, local: Arc<Node>, payload: Bytes) -> Result<Bytes, String> {
        const LATE: &str = "the pause of writes ended before all nodes had responded";
        let point = u64::decode(payload).ok_or("the payload is not a backup point")?;
        let Pause { begun, end, holds } = self.pauses.lock().remove(&point).ok_or(LATE)?;

        let clock = &local.clock;
        let deadline = Deadline::after(&local.clock, CONFIRM_WAIT);
        let released = holds.into_iter().map(|(id, mut hold)| async move {
            if !end.timeout(clock, hold.release()).await.map_err(|_| LATE)? {
                return Err(format!("shard {id} changed during the pause of writes"));
            }
            let pause = micros(clock.monotonic().saturating_sub(begun));
            if hold.confirm(deadline).await { Ok(pause) } else { Err(not_led(id)) }
        });
        Ok(try_join_all(released).await?.into_iter().max().unwrap_or_default().encode())
    }
}

/// Repeats a trim whose files a view has kept. Only a checkpoint deletes them, and a shard makes none
/// until it applies another entry, which a full disk may prevent.
async fn reclaim(local: &Node, shard: &Shard) {
    let trim = shard.partitions().into_iter().find_map(|partition| {
        let handle = shard.partition(partition)?;
        let first = handle.extent_of(handle.first_offset())?;
        let to = handle.progress().log_start();
        (first.next <= to).then_some(PartitionControl::Trim { partition, to })
    });

    if let Some(trim) = trim {
        // If this fails, an election follows, which also adds an entry.
        let _ = shard.control(trim, Deadline::after(&local.clock, CONFIRM_WAIT)).await;
    }
}

fn not_led(shard: ShardId) -> String {
    format!("shard {shard} lost its leader or its majority")
}
