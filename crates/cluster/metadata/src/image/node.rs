//! A node as the image records it.

use std::collections::BTreeMap;

use quipu_types::{DirectoryId, Incarnation, LevelRange, NodeId, ReplicaId, StartId};
use serde::{Deserialize, Serialize};

/// The `host:port` that a node advertises to Kafka clients, by the name of the listener.
pub type KafkaAddresses = BTreeMap<String, String>;

/// A registered node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRecord {
    /// `host:port` that clients dial.
    pub address_client: String,
    /// `host:port` that other nodes dial.
    pub address_peer: String,
    /// Its data directory.
    pub directory: DirectoryId,
    /// The node's start count, as of its last registration.
    pub incarnation: Incarnation,
    /// The id of the node's last registered start.
    pub start: StartId,
    /// Failure domain; empty if not configured.
    pub rack: String,
    /// The release that the node runs.
    pub version: String,
    /// The format levels that the node reads and writes, as of its last registration.
    pub levels: LevelRange,
    /// Whether the node has `archive.url`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_archive: bool,
    /// Its lifecycle state.
    pub state: NodeState,
    /// The node's latest rebuild, which replaced all its replicas; `None` if it was never rebuilt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rebuilt: Option<Rebuilt>,
}

impl NodeRecord {
    /// Whether the node's current process may be stopped at any time, because it is drained or
    /// being decommissioned. The drain of another node must not rely on it for a quorum.
    #[must_use]
    pub fn may_stop(&self) -> bool {
        match self.state {
            NodeState::Active => false,
            NodeState::Drained { start, .. } => start.is_none_or(|start| start == self.start),
            NodeState::Decommissioning => true,
        }
    }
}

/// Records that a node was rebuilt with replica ids that were never used before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rebuilt {
    /// The node's replica id in the metadata group since the rebuild.
    pub replica: ReplicaId,
    /// The incarnation that requested the rebuild.
    pub incarnation: Incarnation,
}

/// The operational state of a node. Persisted; never reuse a name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NodeState {
    /// The node hosts leaders and followers.
    #[default]
    Active,
    /// The node is about to be stopped temporarily, so it leads no shard that another node can
    /// lead.
    Drained {
        /// When the drain ends at the latest, in milliseconds since the Unix epoch.
        until_ms: u64,
        /// If set, only the process with this start id is drained, and the drain ends when the node
        /// registers after a restart.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        start: Option<StartId>,
        /// Whether the node may stop even if shards need it.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_forced: bool,
    },
    /// The node's replicas are moved to other nodes, and then it is removed.
    Decommissioning,
}

impl NodeState {
    /// A drain that lasts until `until_ms`, even across restarts.
    #[must_use]
    pub const fn drained_until(until_ms: u64) -> Self {
        Self::Drained { until_ms, start: None, is_forced: false }
    }

    /// Whether a node in this state may lead shards.
    #[must_use]
    pub const fn may_lead(self) -> bool {
        matches!(self, Self::Active)
    }

    /// Whether a node in this state may receive replicas.
    #[must_use]
    pub const fn may_host(self) -> bool {
        !matches!(self, Self::Decommissioning)
    }
}

impl super::Image {
    /// The node to which a data directory belongs or belonged.
    pub(crate) fn owner_of(&self, directory: DirectoryId) -> Option<NodeId> {
        let registered = self.nodes.iter().map(|(node, record)| (node, &record.directory));
        let mut known = registered.chain(&self.founders).chain(&self.removed);
        known.find(|(_, known_directory)| **known_directory == directory).map(|(node, _)| *node)
    }

    /// The nodes with this peer address that are not being decommissioned.
    pub(crate) fn hosts_at(&self, address: &str) -> impl Iterator<Item = NodeId> {
        self.hosts()
            .filter(move |(_, record)| record.address_peer.eq_ignore_ascii_case(address))
            .map(|(node, _)| node)
    }

    /// Whether no node has this peer address, apart from nodes that are being decommissioned.
    pub(crate) fn is_vacant(&self, address: &str) -> bool {
        self.hosts_at(address).next().is_none()
    }

    /// The invited addresses that are vacant.
    pub(crate) fn open_invitations(&self) -> Vec<String> {
        self.invited.iter().filter(|address| self.is_vacant(address)).cloned().collect()
    }

    /// The node that has taken over the peer address of a node that is being decommissioned.
    #[must_use]
    pub fn successor(&self, node: NodeId) -> Option<NodeId> {
        let record = self.nodes.get(&node).filter(|record| !record.state.may_host())?;
        if record.address_peer.is_empty() {
            return None;
        }
        self.hosts_at(&record.address_peer).next()
    }

    /// The number of founding nodes that have never registered.
    #[must_use]
    pub fn pending_founders(&self) -> usize {
        let is_known = |node| self.nodes.contains_key(node) || self.removed.contains_key(node);
        self.founders.keys().filter(|node| !is_known(*node)).count()
    }
}
