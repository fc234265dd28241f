//! Takes a backup point. Every leader pauses its shards and takes a view. When all have, the metadata
//! is read, and the leaders resume. The pauses overlap, so no shard has the effect of a write that
//! another lacks.
//!
//! A pause lasts as long as the slowest commit in flight. It is a lease, which the node that takes the
//! point extends while all leaders respond, so a lost node does not prolong it. Before the pause,
//! every shard must show that its writes finish, so a hung disk pauses no other shard.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{join_all, try_join_all};
use parking_lot::Mutex;
use quipu_consensus::CallError;
use quipu_metadata::Image;
use quipu_node::{Node, Payload, calls};
use quipu_runtime::{Deadline, OnExit};
use quipu_shard::{Shard, WriteHold};
use quipu_types::{ClusterId, FormatLevel, NodeId, ShardId, TimestampMs};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::BackupError;
use super::views::View;
use crate::Hosting;
use crate::damage::Damages;

/// The longest lease of a pause that a caller may ask for.
pub const HOLD_MAX: Duration = Duration::from_secs(4);
const EXTENSIONS_PER_HOLD: u32 = 4;
/// A pause may last this many times as long as its preparation and one lease together.
const PAUSE_FACTOR: u32 = 4;
/// How often a preparation checks whether a shard has applied its entries.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Limits an attempt, and so its pause of writes, whatever the caller's deadline is.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout of the request to drop a view. A failure is harmless, because an unused view expires.
const DROP_TIMEOUT: Duration = Duration::from_millis(500);
const REVIEW_INTERVAL: Duration = Duration::from_secs(1);

const LATE: &str = "the pause of writes ended before all nodes had responded";

type ShardsByLeader = BTreeMap<NodeId, Vec<ShardId>>;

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
    /// The shards without a leader or a majority, whose partitions the point lacks.
    pub missing_shards: Vec<ShardId>,
    /// Those of them that store groups and transactions.
    pub missing_coordinators: Vec<ShardId>,
}

/// The payload of [`calls::BACKUP_PREPARE`], [`calls::BACKUP_HOLD`] and [`calls::BACKUP_EXTEND`].
#[derive(Serialize, Deserialize)]
struct HoldRequest {
    point: u64,
    /// How long the leader may prepare, or pause writes without an extension, in microseconds.
    hold_us: u64,
    shards: Vec<ShardId>,
}

impl Hosting {
    /// Makes one attempt. Writes resume about `hold` after a node is lost or the future is dropped.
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
        let shards: BTreeSet<ShardId> = used_shards(initial_image).collect();
        local.wait_for_leaders(&shards).await;

        let respond_by = deadline.earlier(Deadline::after(&local.clock, hold + DROP_TIMEOUT));
        let shards_by_leader = self.find_leaders(&shards, respond_by).await?;
        let led: BTreeSet<ShardId> = shards_by_leader.values().flatten().copied().collect();
        let missing_shards = shards.difference(&led).copied().collect();

        let deadline = deadline.earlier(Deadline::after(&local.clock, ATTEMPT_TIMEOUT));
        let taking =
            Box::pin(self.hold_and_release(id, &shards_by_leader, missing_shards, hold, deadline));
        tokio::select! {
            biased;
            point = taking => point,
            why = self.extend_pauses(id, &shards_by_leader, hold) => Err(why),
        }
    }

    /// Omits the shards that cannot commit. A leader that has lost its majority remains the leader,
    /// and only it knows which replicas it reaches, so each leader is asked.
    async fn find_leaders(
        &self,
        shards: &BTreeSet<ShardId>,
        deadline: Deadline,
    ) -> Result<ShardsByLeader, String> {
        // This node needs a view for the metadata, even if it leads no shard.
        let mut presumed = ShardsByLeader::from([(self.local.id, Vec::new())]);
        for &shard in shards {
            if let Some(leader) = self.local.leader_of(shard) {
                presumed.entry(leader).or_default().push(shard);
            }
        }

        let responses = presumed.into_iter().map(|(node, shards)| async move {
            let response =
                self.call_node(node, calls::BACKUP_LED, shards.encode(), deadline).await?;
            let led =
                Vec::<ShardId>::decode(response).ok_or("a response is not a list of shards")?;
            Ok::<_, String>((node, led))
        });
        Ok(try_join_all(responses).await?.into_iter().collect())
    }

    /// Extends the pauses until a leader fails, and returns the reason.
    async fn extend_pauses(&self, id: u64, leaders: &ShardsByLeader, hold: Duration) -> String {
        let interval = hold / EXTENSIONS_PER_HOLD;
        let mut next = Deadline::after(&self.local.clock, interval);
        loop {
            tokio::time::sleep(next.remaining(&self.local.clock)).await;
            next = Deadline::after(&self.local.clock, interval);
            // Wait longer than the pauses last, because they may have been released in time.
            let deadline = Deadline::after(&self.local.clock, hold + DROP_TIMEOUT);
            let extensions = self.call_leaders(calls::BACKUP_EXTEND, id, leaders, hold, deadline);
            if let Err(why) = extensions.await {
                return why;
            }
        }
    }

    async fn call_leaders(
        &self,
        kind: u32,
        point: u64,
        leaders: &ShardsByLeader,
        hold: Duration,
        deadline: Deadline,
    ) -> Result<(), String> {
        let responses = leaders.iter().map(|(node, shards)| {
            let request = HoldRequest { point, hold_us: micros(hold), shards: shards.clone() };
            self.call_node(*node, kind, request.encode(), deadline)
        });
        try_join_all(responses).await.map(drop)
    }

    /// Waits for the writes in flight without pausing any, and returns the deadline of the pause.
    async fn prepare(
        &self,
        id: u64,
        leaders: &ShardsByLeader,
        hold: Duration,
        deadline: Deadline,
    ) -> Result<Deadline, String> {
        let clock = &self.local.clock;
        let started_at = clock.monotonic();
        // The pause will need about as long again.
        let wait = deadline.remaining(clock) / 2;
        self.call_leaders(calls::BACKUP_PREPARE, id, leaders, wait, deadline).await?;

        let elapsed = clock.monotonic().saturating_sub(started_at);
        Ok(deadline.earlier(Deadline::after(clock, (elapsed + hold) * PAUSE_FACTOR)))
    }

    async fn hold_and_release(
        &self,
        id: u64,
        shards_by_leader: &ShardsByLeader,
        missing_shards: Vec<ShardId>,
        hold: Duration,
        deadline: Deadline,
    ) -> Result<Point, String> {
        let local = &self.local;
        let resume_by = self.prepare(id, shards_by_leader, hold, deadline).await?;
        self.call_leaders(calls::BACKUP_HOLD, id, shards_by_leader, hold, resume_by).await?;

        let image = self.current_image(resume_by).await?;
        let taken_at = local.cluster_time();
        let shards: Vec<ShardId> =
            shards_by_leader.values().flatten().chain(&missing_shards).copied().collect();
        if let Some(shard) = used_shards(&image).find(|shard| !shards.contains(shard)) {
            return Err(format!("shard {shard} came into use during the attempt"));
        }

        let releases = shards_by_leader
            .keys()
            .map(|node| self.call_node(*node, calls::BACKUP_RELEASE, id.encode(), deadline));
        let pauses = try_join_all(releases).await?.into_iter().filter_map(u64::decode);
        let pause = Duration::from_micros(pauses.max().unwrap_or_default());

        let mut missing_coordinators = missing_shards.clone();
        missing_coordinators.retain(|shard| image.coordinator_shards.contains(shard));

        let view = self.damages.views.renew(id, &local.clock).ok_or("too many backups run")?;
        let Image { cluster, level, .. } = **view.image.get_or_init(|| image);
        tracing::info!(point = id, ?pause, "took a backup point");
        Ok(Point {
            id,
            cluster,
            level,
            taken_at,
            pause,
            nodes: shards_by_leader.keys().copied().collect(),
            missing_shards,
            missing_coordinators,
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
    extensions: watch::Sender<()>,
    lease: Lease,
    /// Set when all shards have finished their writes.
    holds: Option<Vec<(ShardId, WriteHold)>>,
}

/// Ends if it is not extended for `hold`, or when its [`Pause`] is dropped.
#[derive(Clone)]
struct Lease {
    extensions: watch::Receiver<()>,
    hold: Duration,
}

impl Lease {
    async fn ended(mut self) {
        while let Ok(Ok(())) = tokio::time::timeout(self.hold, self.extensions.changed()).await {}
    }

    /// Runs `work`, and drops it if the lease ends first.
    async fn run<T>(self, work: impl Future<Output = Result<T, String>>) -> Result<T, String> {
        tokio::select! {
            biased;
            result = work => result,
            () = self.ended() => Err(LATE.to_owned()),
        }
    }
}

/// Serves the calls of the node that takes a point.
pub(crate) fn serve(node: &Arc<Node>, damages: Arc<Damages>) {
    let leader = Arc::new(Leader { damages, pauses: Mutex::default() });
    let holding = Arc::clone(&leader);
    let extending = Arc::clone(&leader);
    let releasing = Arc::clone(&leader);
    node.on_call(calls::BACKUP_LED, |local, payload| {
        std::future::ready(serve_led(&local, payload))
    });
    node.on_call(calls::BACKUP_PREPARE, serve_prepare);
    node.on_call(calls::BACKUP_HOLD, move |local, payload| {
        Arc::clone(&holding).hold(local, payload)
    });
    node.on_call(calls::BACKUP_EXTEND, move |local, payload| {
        std::future::ready(extending.extend_pause(&local, payload))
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

fn serve_led(local: &Node, payload: Bytes) -> Result<Bytes, String> {
    let mut shards =
        Vec::<ShardId>::decode(payload).ok_or("the payload is not a list of shards")?;
    shards.retain(|id| leads_with_majority(local, *id));
    Ok(shards.encode())
}

fn leads_with_majority(local: &Node, id: ShardId) -> bool {
    local.led_shard(id).is_ok_and(|shard| local.consensus.has_majority(shard.group()))
}

/// Waits until the shards have applied the entries that they have now.
async fn serve_prepare(local: Arc<Node>, payload: Bytes) -> Result<Bytes, String> {
    let HoldRequest { hold_us, shards, .. } =
        HoldRequest::decode(payload).ok_or("the payload is not a hold")?;
    let wait = Duration::from_micros(hold_us).min(ATTEMPT_TIMEOUT);
    try_join_all(shards.into_iter().map(|id| wait_for_writes(&local, id, wait))).await?;
    Ok(Bytes::new())
}

async fn wait_for_writes(local: &Node, id: ShardId, wait: Duration) -> Result<(), String> {
    let shard = local.led_shard(id).map_err(|_| not_led(id))?;
    let last = shard.group().positions().last.map(|entry| entry.index);
    let applying = async {
        while shard.group().last_applied().await.map(|entry| entry.index) < last {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::time::timeout(wait, applying)
        .await
        .map_err(|_| format!("shard {id} did not finish its writes in time"))
}

impl Leader {
    async fn hold(self: Arc<Self>, local: Arc<Node>, payload: Bytes) -> Result<Bytes, String> {
        let HoldRequest { point, hold_us, shards } =
            HoldRequest::decode(payload).ok_or("the payload is not a hold")?;
        if quipu_failpoint::is_planted("plant.backup.without-hold") {
            let delay_ms = 30 * (point.wrapping_add(local.id.get()) % 3);
            tokio::time::sleep(Duration::from_millis(delay_ms)).await;
        }

        let node = &*local;
        let hold = Duration::from_micros(hold_us).min(HOLD_MAX);
        let lease = self.begin_pause(point, hold, node.clock.monotonic())?;
        let expiry = Arc::clone(&self).expire(Arc::clone(&local), point, lease.clone());
        node.tasks.spawn("backup-view", OnExit::Log, expiry);

        let pausing = shards.into_iter().map(|id| async move {
            let shard = node.shards.get(id).ok_or_else(|| not_led(id))?;
            let (write_hold, view) = shard.hold().await.ok_or_else(|| not_led(id))?;
            Ok::<_, String>((id, write_hold, view))
        });

        let mut holds = Vec::new();
        let mut shard_views = BTreeMap::new();
        for (id, write_hold, view) in lease.run(try_join_all(pausing)).await? {
            holds.push((id, write_hold));
            shard_views.insert(id, view);
        }

        let mut pauses = self.pauses.lock();
        pauses.get_mut(&point).ok_or(LATE)?.holds = Some(holds);
        self.damages.views.insert(
            point,
            View { shards: shard_views, ..View::default() },
            &node.clock,
        );
        Ok(Bytes::new())
    }

    fn begin_pause(&self, point: u64, hold: Duration, now: Duration) -> Result<Lease, String> {
        // Reject a concurrent attempt instead of waiting for it. Two attempts could each wait for
        // shards that the other has paused, and would block writes until they time out.
        let mut pauses = self.pauses.lock();
        if !pauses.is_empty() {
            return Err("another backup is beginning".to_owned());
        }

        let (extensions, receiver) = watch::channel(());
        let lease = Lease { extensions: receiver, hold };
        pauses.insert(
            point,
            Pause { started_at: now, extensions, lease: lease.clone(), holds: None },
        );
        Ok(lease)
    }

    /// Extends a pause, unless one of its shards cannot finish its writes.
    fn extend_pause(&self, local: &Node, payload: Bytes) -> Result<Bytes, String> {
        let HoldRequest { point, shards, .. } =
            HoldRequest::decode(payload).ok_or("the payload is not a hold")?;
        for id in shards {
            if !leads_with_majority(local, id) {
                return Err(not_led(id));
            }
        }

        // An extension may arrive before the hold or after the release.
        if let Some(pause) = self.pauses.lock().get(&point) {
            pause.extensions.send_replace(());
        }
        Ok(Bytes::new())
    }

    /// Ends a pause that is not released, and later drops a view that is not finished.
    async fn expire(self: Arc<Self>, local: Arc<Node>, point: u64, lease: Lease) {
        lease.ended().await;
        let views = &self.damages.views;
        let was_unreleased = self.pauses.lock().remove(&point).is_some();
        if was_unreleased {
            views.remove(point);
        }

        loop {
            tokio::time::sleep(REVIEW_INTERVAL).await;
            let is_disk_low = local.consensus.disk().full().is_some();
            let is_kept = views.retain_if_needed(point, &local.clock, is_disk_low);
            if !is_kept {
                break;
            }
        }

        for shard in local.shards.all() {
            if has_trimmed_files(&shard) {
                // After a timeout, the checkpoint continues.
                let _ = shard.reclaim(local.commit_deadline()).await;
            }
        }
    }

    /// Resumes writes, and checks that no shard changed or lost its leader during the pause.
    /// Responds with the longest pause of any shard, in microseconds.
    async fn release(self: Arc<Self>, local: Arc<Node>, payload: Bytes) -> Result<Bytes, String> {
        let point = u64::decode(payload).ok_or("the payload is not a backup point")?;
        let (holds, lease) = self.take_holds(point).ok_or(LATE)?;
        let releases = holds.into_iter().map(|(id, mut hold)| async move {
            let is_unchanged = hold.release().await;
            if !is_unchanged {
                return Err(format!("shard {id} changed during the pause of writes"));
            }
            Ok((id, hold))
        });
        let released = lease.run(try_join_all(releases)).await?;

        let started_at = self.pauses.lock().remove(&point).ok_or(LATE)?.started_at;
        let pause_us = micros(local.clock.monotonic().saturating_sub(started_at));

        let deadline = Deadline::after(&local.clock, ATTEMPT_TIMEOUT);
        let confirmations = released.into_iter().map(|(id, hold)| async move {
            if hold.confirm(deadline).await { Ok(pause_us) } else { Err(not_led(id)) }
        });
        Ok(try_join_all(confirmations).await?.into_iter().max().unwrap_or_default().encode())
    }

    fn take_holds(&self, point: u64) -> Option<(Vec<(ShardId, WriteHold)>, Lease)> {
        let mut pauses = self.pauses.lock();
        let pause = pauses.get_mut(&point)?;
        Some((pause.holds.take()?, pause.lease.clone()))
    }
}

/// Whether a view has kept segments on disk that only another checkpoint deletes.
fn has_trimmed_files(shard: &Shard) -> bool {
    let mut handles = shard.partitions().into_iter().filter_map(|id| shard.partition(id));
    handles.any(|handle| {
        let log_start = handle.progress().log_start();
        handle.extents().first().is_some_and(|first| first.next <= log_start)
    })
}

fn not_led(shard: ShardId) -> String {
    format!("shard {shard} lost its leader or its majority")
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_pause_outlasts_a_slow_commit_only_while_it_is_extended() {
        for (count, expected) in [(100, (true, 9)), (20, (false, 2))] {
            let (extensions, receiver) = watch::channel(());
            let lease = Lease { extensions: receiver, hold: Duration::from_millis(250) };
            let extending = async {
                for _ in 0..count {
                    sleep(Duration::from_millis(100)).await;
                    extensions.send_replace(());
                }
            };
            let commit = async {
                sleep(Duration::from_secs(9)).await;
                Ok(())
            };

            let started_at = Instant::now();
            let pause = async { (lease.run(commit).await.is_ok(), started_at.elapsed().as_secs()) };
            assert_eq!(tokio::join!(pause, extending).0, expected);
        }
    }
}
