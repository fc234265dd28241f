//! The state that the tasks and the operations of this crate share.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quipu_group_state::GroupName;
use quipu_node::{Node, calls};
use quipu_shard::Shard;
use quipu_types::{NodeId, ShardId};

use crate::classic::{Table, Takeovers};
use crate::heartbeat::Handovers;
use crate::measured::Measurements;
use crate::patterns::Patterns;
use crate::session::Sessions;
use crate::transactions::{Connections, Endings, orphans, participants};
use crate::waiting::Waiting;
use crate::worker::Inbox;
use crate::{GroupError, LiveGroups, lag};

/// A node's local state for the groups that it coordinates.
///
/// The coordinator serves the groups of a shard once it has been started for that shard as a
/// [`quipu_node::ShardDuty`].
pub struct Coordinator {
    pub(crate) node: Arc<Node>,
    /// How long an unused consumer group keeps its positions. With `None` they are kept as long as
    /// the topics exist.
    pub(crate) retention: Option<Duration>,
    pub(crate) sessions: Sessions,
    /// The session timeout of Kafka clients that are native members. Unit: milliseconds.
    pub(crate) kafka_session_ms: u32,
    pub(crate) handovers: Handovers,
    pub(crate) waiting: Waiting,
    /// How long the latest change of members, or offset commit of a Kafka client, has taken.
    pub(crate) write_time: Mutex<Duration>,
    pub(crate) classic: Table,
    pub(crate) takeovers: Takeovers,
    pub(crate) patterns: Patterns,
    pub(crate) connections: Arc<Connections>,
    pub(crate) endings: Endings,
    pub(crate) measurements: Mutex<Measurements>,
    live: Arc<LiveGroups>,
    inboxes: Mutex<BTreeMap<ShardId, Inbox>>,
    next_stream_id: AtomicU64,
}

impl Coordinator {
    /// Creates the coordinator of a node. An unused group is deleted after `retention`, if given.
    #[must_use]
    pub fn new(node: &Arc<Node>, retention: Option<Duration>, kafka_session_ms: u32) -> Arc<Self> {
        node.on_call(calls::STANDINGS, lag::serve_lags);
        let connections = Arc::default();
        participants::serve_peers(node, Arc::clone(&connections));
        node.on_call(calls::UNFINISHED_TRANSACTIONS, orphans::serve);

        Arc::new(Self {
            node: Arc::clone(node),
            retention,
            sessions: Sessions::default(),
            kafka_session_ms,
            handovers: Handovers::default(),
            waiting: Waiting::default(),
            write_time: Mutex::default(),
            classic: Table::default(),
            takeovers: Takeovers::default(),
            patterns: Patterns::default(),
            connections,
            endings: Endings::new(node),
            measurements: Mutex::default(),
            live: Arc::default(),
            inboxes: Mutex::default(),
            next_stream_id: AtomicU64::default(),
        })
    }

    /// The groups whose metrics this node exports.
    #[must_use]
    pub fn live(&self) -> &Arc<LiveGroups> {
        &self.live
    }

    /// The node that coordinates a group, whether or not the group exists. It waits briefly for an
    /// election.
    ///
    /// # Errors
    /// If the name is invalid, or the group's shard has no reachable leader. A leader that cannot
    /// reach a quorum does not name itself, because another node may have replaced it.
    pub async fn find_coordinator(&self, group: &str) -> Result<NodeId, GroupError> {
        self.wait_for_election(group).await;
        let name = GroupName::new(group)?;
        let shard =
            self.node.image().coordinator_shard(name.as_str()).ok_or(GroupError::NotFormed)?;
        let Some(leader) = self.node.leader_for_clients(shard) else {
            return Err(GroupError::NotCoordinator { leader: None });
        };

        if leader == self.node.id {
            let replica = self.node.shards.get(shard);
            let has_majority =
                replica.is_some_and(|replica| self.node.consensus.has_majority(replica.group()));
            if !has_majority {
                return Err(GroupError::NotCoordinator { leader: None });
            }
        }
        Ok(leader)
    }

    /// Waits briefly if the group's shard is electing a leader.
    pub(crate) async fn wait_for_election(&self, group: &str) {
        let shard = self.node.image().coordinator_shard(group);
        self.node.wait_for_leaders(&shard.into_iter().collect()).await;
    }

    /// Whether there may be groups that no node lists: this node has become the leader of their
    /// shard and cannot serve it yet, or it is stopping and may have closed their shard.
    #[must_use]
    pub fn is_listing_incomplete(&self) -> bool {
        if self.node.consensus.has_announced_stop() {
            return true;
        }
        let image = self.node.image();
        let mut shards =
            image.coordinator_shards.iter().filter_map(|shard| self.node.shards.get(*shard));
        shards.any(|shard| shard.group().leadership().is_some() && !shard.is_ready_leader())
    }

    pub(crate) fn record_write_time(&self, started_at: Duration) {
        *self.write_time.lock() = self.node.clock.monotonic().saturating_sub(started_at);
    }

    pub(crate) fn inboxes(&self) -> MutexGuard<'_, BTreeMap<ShardId, Inbox>> {
        self.inboxes.lock()
    }

    pub(crate) fn next_stream(&self) -> u64 {
        self.next_stream_id.fetch_add(1, Ordering::Relaxed)
    }

    /// The group's shard, if this node coordinates it. The first call in a term records the
    /// takeover.
    pub(crate) fn coordinated(&self, group: &str) -> Result<(GroupName, Shard), GroupError> {
        let group = GroupName::new(group)?;
        let shard_id =
            self.node.image().coordinator_shard(group.as_str()).ok_or(GroupError::NotFormed)?;
        let shard = self.node.led_shard(shard_id)?;
        self.record_takeover(&shard);
        Ok((group, shard))
    }
}
