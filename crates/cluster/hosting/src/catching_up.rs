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
const PAUSE: Duration = Duration::from_millis(50);
/// How long to wait for a shard to have a leader before concluding that there is no node to catch
/// up with.
const LEADER_WAIT: Duration = Duration::from_secs(10);
/// Timeout of a request to a leader.
const ANSWER_WAIT: Duration = Duration::from_secs(2);

/// The progress of catching up after startup.
#[derive(Debug, Default)]
pub(crate) struct CatchingUp(Mutex<Stage>);

#[derive(Debug, Default)]
enum Stage {
    /// The leaders are being queried.
    #[default]
    Asking,
    /// The number of entries by which each shard is behind its goal.
    Behind(BTreeMap<ShardId, u64>),
    Done,
}

impl CatchingUp {
    /// The remaining work.
    pub(crate) fn problems(&self) -> Vec<Problem> {
        match &*self.0.lock() {
            Stage::Asking => vec![Problem::QueryingLeaders],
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
    while !opening.started_problems(&local).is_empty() {
        tokio::time::sleep(PAUSE).await;
    }

    let mut goals = Vec::new();
    for shard in local.shards.all() {
        if let Some(goal) = goal(&local, &shard).await {
            goals.push((shard, goal));
        }
    }

    loop {
        let left =
            goals.iter().filter_map(|(shard, goal)| Some((shard.id(), behind(shard, *goal)?)));
        let left: BTreeMap<_, _> = left.collect();
        if left.is_empty() {
            return catching_up.set(Stage::Done);
        }
        catching_up.set(Stage::Behind(left));
        tokio::time::sleep(PAUSE).await;
    }
}

/// The applied index of the shard's leader. `None` if this node is the leader or there is no
/// leader.
pub(crate) async fn goal(local: &Node, shard: &Shard) -> Option<LogIndex> {
    let deadline = Deadline::after(&local.clock, LEADER_WAIT);
    while !shard.is_ready_leader() && !deadline.is_past(&local.clock) {
        if let Some(node) = local.leader_elsewhere(shard.id()) {
            let question = shard.id().encode();
            let answer_by = Deadline::after(&local.clock, ANSWER_WAIT);
            let consensus = &local.consensus;
            let answer = consensus.call(node, calls::SHARD_APPLIED, question, answer_by).await;
            if let Some(index) = answer.ok().and_then(LogIndex::decode) {
                return Some(index);
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
    None
}

/// The number of entries left to apply. `None` once the replica has reached the goal, is the
/// leader, or is closed.
pub(crate) fn behind(shard: &Shard, goal: LogIndex) -> Option<u64> {
    let applied = shard.group().positions().applied.map_or(0, |entry| entry.index.get());
    let is_closed = shard.group().status().borrow().role == quipu_consensus::Role::Stopped;
    let left = goal.get().saturating_sub(applied);
    (left > 0 && !shard.is_ready_leader() && !is_closed).then_some(left)
}

/// Returns the applied index of a shard that this node leads.
pub(crate) fn answer_applied(local: &Node, payload: Bytes) -> Result<Bytes, String> {
    let shard = ShardId::decode(payload).ok_or("payload is not a shard")?;
    let shard = local.led_shard(shard).map_err(|error| error.to_string())?;
    let applied = shard.group().positions().applied.map_or(0, |entry| entry.index.get());
    Ok(applied.encode())
}
