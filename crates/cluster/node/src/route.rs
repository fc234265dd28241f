//! Routes a topic and partition index to the shard and to its leader.

use std::collections::BTreeSet;
use std::sync::Arc;

use quipu_consensus::Role;
use quipu_metadata::{Image, TopicRecord};
use quipu_partition::PartitionHandle;
use quipu_runtime::Deadline;
use quipu_shard::{ControlError, Outcome, PartitionControl, Shard, control_at};
use quipu_types::{MoveId, NodeId, PartitionId, PartitionIndex, ShardId, TopicId};

use crate::error::RouteError;
use crate::{Node, elections};

/// The location of a partition.
#[derive(Clone, Debug)]
pub struct Route {
    pub topic: Arc<TopicRecord>,
    pub partition: PartitionId,
    /// The shard that hosts it.
    pub shard: ShardId,
    /// The move by which the partition arrived in the shard, if any. It distinguishes the current
    /// copy of the partition from copies that belong to other moves.
    pub arrived_by: Option<MoveId>,
}

impl Route {
    /// Finds the current copy of the partition in its shard. A leftover copy from an earlier move,
    /// or an incoming copy from a later one, does not match.
    pub fn find(&self, shard: &Shard) -> Result<PartitionHandle, RouteError> {
        let hosted = shard.hosted_partition(self.partition).filter(|hosted| {
            hosted.ownership.is_open() && hosted.ownership.arrived_by == self.arrived_by
        });
        hosted.map(|hosted| hosted.handle).ok_or(RouteError::NotReady)
    }
}

/// An image, and whether it is confirmed to include everything that existed when it was requested.
#[derive(Clone)]
pub struct Known {
    pub image: Arc<Image>,
    /// Whether it is confirmed that a topic or partition missing from the image does not exist.
    pub is_confirmed: bool,
}

impl Known {
    /// The error for a topic that is not in the image.
    pub fn missing_topic_error(&self, topic: TopicId) -> RouteError {
        if self.is_confirmed {
            RouteError::UnknownTopicId { topic }
        } else {
            RouteError::MetadataUnavailable
        }
    }

    /// The shard of a partition that clients may use.
    pub fn route(&self, topic: TopicId, index: PartitionIndex) -> Result<Route, RouteError> {
        let route = self.locate(topic, index)?;
        route.topic.check_not_restoring()?;
        Ok(route)
    }

    /// The shard of a partition, even if it is being restored.
    pub fn locate(&self, topic: TopicId, index: PartitionIndex) -> Result<Route, RouteError> {
        let record =
            self.image.topic_by_id(&topic).ok_or_else(|| self.missing_topic_error(topic))?;
        let partition = PartitionId::new(topic, index);
        match shard_of(record, index) {
            Ok(shard) => {
                let arrived_by = record.arrived.get(&index).copied();
                Ok(Route { topic: Arc::clone(record), partition, shard, arrived_by })
            }
            // The partition may have been added very recently.
            Err(RouteError::UnknownPartition { .. }) if !self.is_confirmed => {
                Err(RouteError::MetadataUnavailable)
            }
            Err(error) => Err(error),
        }
    }
}

/// The shard of a topic's partition.
fn shard_of(topic: &TopicRecord, index: PartitionIndex) -> Result<ShardId, RouteError> {
    let partitions = topic.partitions.len();
    usize::try_from(index.get())
        .ok()
        .and_then(|position| topic.partitions.get(position))
        .copied()
        .ok_or(RouteError::UnknownPartition { index, partitions })
}

impl Node {
    /// The leader of a shard, if it runs. Clients may be able to reach it even if this node cannot.
    pub fn leader_for_clients(&self, shard: ShardId) -> Option<NodeId> {
        self.known_leader_of(shard).filter(|node| self.consensus.is_up(*node))
    }

    /// The leader of a shard, if it sends messages to this node.
    pub fn leader_of(&self, shard: ShardId) -> Option<NodeId> {
        self.known_leader_of(shard).filter(|node| self.consensus.is_heard(*node))
    }

    /// Waits until these shards have leaders, but at most until 500 ms after the first request that
    /// found one missing. It does not wait for a shard that lacks a majority. Cancel-safe.
    pub async fn wait_for_leaders(&self, shards: &BTreeSet<ShardId>) {
        loop {
            let now = self.clock.monotonic();
            // Check all shards again in each iteration. A node that stops gives up its leaderships
            // one by one, so a shard that had a leader may have none now.
            let mut must_wait = false;
            for &shard in shards {
                must_wait |= self.elections.observe(shard, self.is_electing(shard), now);
            }
            if !must_wait {
                return;
            }
            tokio::time::sleep(elections::POLL_INTERVAL).await;
        }
    }

    /// Whether a shard has no leader that serves it, but enough live replicas to elect one.
    fn is_electing(&self, shard: ShardId) -> bool {
        if let Some(leader) = self.leader_for_clients(shard)
            && (leader != self.id || self.led_shard(shard).is_ok())
        {
            return false;
        }
        let replicas = self.image().replica_nodes(shard);
        2 * replicas.iter().filter(|node| self.consensus.is_alive(**node)).count() > replicas.len()
    }

    /// The leader of a shard as far as this node knows. If the local replica and the peers' reports
    /// differ, the higher term wins.
    pub fn known_leader_of(&self, shard: ShardId) -> Option<NodeId> {
        let from_replica = self.consensus.group(shard).map(|group| {
            let status = group.status();
            let status = status.borrow();
            (status.term, status.leader.map(|(_, node)| node))
        });
        let from_peers = self.consensus.leader_hint(shard).map(|hint| (hint.term, Some(hint.node)));
        // If there is a newer term without a leader yet, do not return the old leader.
        from_replica.max(from_peers).and_then(|(_, node)| node)
    }

    /// The leader of a shard, if it is another node. A client whose request this node rejected can
    /// retry there.
    pub fn leader_elsewhere(&self, shard: ShardId) -> Option<NodeId> {
        self.leader_for_clients(shard).filter(|node| *node != self.id)
    }

    /// Returns the shard if this node is its leader and is ready to serve it.
    pub fn led_shard(&self, id: ShardId) -> Result<Shard, RouteError> {
        let Some(shard) = self.shards.get(id) else {
            return Err(RouteError::NotLeader { leader: self.leader_elsewhere(id) });
        };
        if shard.is_ready_leader() {
            return Ok(shard);
        }

        let role = shard.group().status().borrow().role;
        Err(match role {
            Role::Leader { .. } => RouteError::NotReady,
            Role::Stopped if self.is_stopping() => RouteError::Stopping,
            Role::Follower | Role::Learner | Role::Candidate | Role::Stopped => {
                RouteError::NotLeader { leader: self.leader_elsewhere(id) }
            }
        })
    }

    /// The nodes that can serve requests for a shard that is not open on this node.
    ///
    /// # Errors
    /// `NotReady` if this node has a replica that is not open yet, because no other node can
    /// respond on behalf of that replica.
    pub fn nodes_to_ask(&self, shard: ShardId) -> Result<Vec<NodeId>, RouteError> {
        let nodes = self.image().replica_nodes(shard);
        if nodes.contains(&self.id) { Err(RouteError::NotReady) } else { Ok(nodes) }
    }

    /// This node's replica of a partition. A partition that is about to move is returned too,
    /// because the move still reads the partition from this node.
    pub fn own_partition(&self, partition: PartitionId) -> Option<PartitionHandle> {
        let shard = self.image().shard_of(partition)?;
        Some(self.shards.get(shard)?.hosted_partition(partition)?.handle)
    }

    /// Executes a command on a shard's leader, which may be another node.
    pub async fn control(
        &self,
        id: ShardId,
        command: PartitionControl,
        deadline: Deadline,
    ) -> Result<Outcome, ControlError> {
        match (self.shards.get(id), self.leader_elsewhere(id)) {
            (Some(shard), _) => shard.control(command, deadline).await,
            (None, Some(node)) => {
                let consensus = &self.consensus;
                control_at(consensus, node, id, command, &self.clock, deadline).await
            }
            (None, None) => Err(ControlError::NotLeader { leader: None }),
        }
    }
}
