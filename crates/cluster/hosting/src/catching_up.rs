//! Tracks whether this node's replicas have caught up since the node started. Until they have,
//! stopping another node would be unsafe, so the readiness probe must not report this node as
//! ready.
//!
//! Each replica's goal is the index that the shard's leader had applied when this node first
//! queried it. Later entries count as ordinary replication. Shards that are opened after startup
//! are not tracked.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quipu_node::{Node, Payload, calls};
use quipu_runtime::Deadline;
use quipu_shard::Shard;
use quipu_types::health::Problem;
use quipu_types::{LogIndex, ShardId};

use crate::opening::Opening;

/// Poll interval.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long to wait for a shard to have a leader before concluding that there is no node to catch
/// up with.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of a request to a leader.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The progress of catching up after startup.
#[derive(Debug, Default)]
pub(crate) struct CatchingUp(Mutex<Stage>);

#[derive(Debug, Default)]
enum Stage {
    /// The leaders are being queried.
    #[default]
    QueryingLeaders,
    /// The number of entries by which each shard is behind its goal.
    Behind(BTreeMap<ShardId, u64>),
    Done,
}

impl CatchingUp {
    /// The remaining work.
    pub(crate) fn problems(&self) -> Vec<Problem> {
        match &*self.0.lock() {
            Stage::QueryingLeaders => vec![Problem::QueryingLeaders],
            Stage::Behind(shards) => shards
                .iter()
                .map(|(&shard, &entries)| Problem::CatchingUp { shard, entries })
                .collect(),
            Stage::Done => Vec::new(),
        }
    }

    fn set(&self, stage: Stage) {
        *self.0.lock() = stage;
    }
}

/// Monitors the shards that are open after startup until each has caught up.
pub(crate) async fn run(local: Arc<Node>, opening: Arc<Opening>, catching_up: Arc<CatchingUp>) {
    while !opening.startup_problems(&local).is_empty() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    let mut goals = Vec::new();
    for shard in local.shards.all() {
        if let Some(goal) = query_goal(&local, &shard).await {
            goals.push((shard, goal));
        }
    }

    loop {
        let mut lag_by_shard = BTreeMap::new();
        for (shard, goal) in &goals {
            if let Some(entries) = entries_behind(shard, *goal) {
                lag_by_shard.insert(shard.id(), entries);
            }
        }
        if lag_by_shard.is_empty() {
            return catching_up.set(Stage::Done);
        }
        catching_up.set(Stage::Behind(lag_by_shard));
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The applied index of the shard's leader. `None` if this node is the leader or there is no
/// leader.
pub(crate) async fn query_goal(local: &Node, shard: &Shard) -> Option<LogIndex> {
    let deadline = Deadline::after(&local.clock, LEADER_TIMEOUT);
    while !shard.is_ready_leader() && !deadline.is_past(&local.clock) {
        if let Some(node) = local.leader_elsewhere(shard.id()) {
            let request = shard.id().encode();
            let response_deadline = Deadline::after(&local.clock, RESPONSE_TIMEOUT);
            let consensus = &local.consensus;
            let response =
                consensus.call(node, calls::SHARD_APPLIED, request, response_deadline).await;
            // A failed request is repeated until the deadline.
            if let Some(index) = response.ok().and_then(LogIndex::decode) {
                return Some(index);
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    None
}

/// The number of entries left to apply. `None` once the replica has reached the goal, is the
/// leader, or is closed.
pub(crate) fn entries_behind(shard: &Shard, goal: LogIndex) -> Option<u64> {
    let applied = shard.group().positions().applied.map_or(0, |entry| entry.index.get());
    let is_closed = shard.group().status().borrow().role == quipu_consensus::Role::Stopped;
    let entries = goal.get().saturating_sub(applied);
    (entries > 0 && !shard.is_ready_leader() && !is_closed).then_some(entries)
}

/// Returns the applied index of a shard that this node leads.
pub(crate) fn serve_applied(local: &Node, payload: Bytes) -> Result<Bytes, String> {
    let shard = ShardId::decode(payload).ok_or("payload is not a shard")?;
    let shard = local.led_shard(shard).map_err(|error| error.to_string())?;
    let applied = shard.group().positions().applied.map_or(0, |entry| entry.index.get());
    Ok(applied.encode())
}
