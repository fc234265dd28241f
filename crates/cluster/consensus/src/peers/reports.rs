//! What peers report in their heartbeats about other nodes and about leaders.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quipu_peer_proto as proto;
use quipu_types::{NodeId, ShardId, Term};

use super::{Peer, Peers};
use crate::status::LeaderHint;

impl Peers {
    /// Processes a heartbeat from a peer.
    pub(crate) fn record_heartbeat(&self, peer: &Peer, beat: &proto::Beat) {
        let lost_nodes = node_set(&beat.lost);
        let mut health = peer.health();
        let have_lost_nodes_changed = health.lost != lost_nodes;
        health.lost = lost_nodes;
        health.heard = node_set(&beat.heard);
        health.is_unfit_to_lead = beat.is_unfit_to_lead;
        health.is_backlogged = beat.is_backlogged;
        drop(health);

        self.record_leader_hints(peer.node(), beat);
        self.record_lagging(peer.node(), &beat.lagging);
        if have_lost_nodes_changed {
            self.changed.notify_one();
        }
    }

    /// Records the shards that `sender` leads, and the leaders that it relays for other nodes.
    fn record_leader_hints(&self, sender: NodeId, beat: &proto::Beat) {
        let led_by_sender = beat.leads.iter().map(|hint| (hint.shard, hint.term, sender));
        let relayed =
            beat.relayed.iter().map(|hint| (hint.shard, hint.term, NodeId::new(hint.node)));

        let mut hints = self.hints.lock();
        for (shard, term, node) in led_by_sender.chain(relayed) {
            // This node knows best which shards it leads.
            if node == self.node() {
                continue;
            }
            let hint = LeaderHint { node, term: Term::new(term) };
            let known_hint = hints.entry(ShardId::new(shard)).or_insert(hint);
            if hint.term >= known_hint.term {
                *known_hint = hint;
            }
        }
    }

    /// Replaces the lagging followers that `leader` has reported.
    pub(crate) fn record_lagging(&self, leader: NodeId, replicas: &[proto::LaggingReplica]) {
        let mut lagging = self.lagging.lock();
        if replicas.is_empty() {
            lagging.remove(&leader);
        } else {
            let ids = replicas.iter().map(|it| (ShardId::new(it.shard), NodeId::new(it.node)));
            lagging.insert(leader, ids.collect());
        }
    }

    /// The lagging followers, by the node that has reported them.
    pub(crate) fn lagging(&self) -> BTreeMap<NodeId, Vec<(ShardId, NodeId)>> {
        self.lagging.lock().clone()
    }

    /// The peers that have recently sent a message to this node.
    pub(crate) fn heard_peers(&self) -> Vec<Arc<Peer>> {
        let mut peers = self.all();
        peers.retain(|peer| self.has_recent_message(peer));
        peers
    }

    /// The leader hints that this node passes on in its heartbeats. If one peer receives no
    /// messages from another, it can learn only through a third node which shards the other peer
    /// leads.
    pub(crate) fn hints_to_relay(&self, heard_peers: &[Arc<Peer>]) -> Vec<proto::RelayedHint> {
        let mut relayed_nodes = BTreeSet::new();
        for node in heard_peers.iter().map(|peer| peer.node()) {
            let reaches_all_peers = heard_peers
                .iter()
                .filter(|other| other.node() != node)
                .all(|other| other.health().heard.contains(&node));
            if !reaches_all_peers {
                relayed_nodes.insert(node);
            }
        }

        self.hints
            .lock()
            .iter()
            .filter(|(_, hint)| relayed_nodes.contains(&hint.node))
            .map(|(shard, hint)| proto::RelayedHint {
                shard: shard.get(),
                term: hint.term.get(),
                node: hint.node.get(),
            })
            .collect()
    }

    /// Whether `node` sends messages to this node or to one of its peers.
    ///
    /// Peers keep reporting a dead node until their own timeout, which would delay a failover.
    /// Their reports are therefore ignored until this node has received nothing from `node` for
    /// twice `silence_max`.
    pub(crate) fn is_up(&self, node: NodeId) -> bool {
        if self.is_heard(node) {
            return true;
        }

        let last_heard = self.peer(node).and_then(|peer| peer.health().last_heard);
        if let Some(last_heard) = last_heard {
            let silence = self.clock.monotonic().saturating_sub(last_heard);
            if silence <= 2 * self.config.silence_max {
                return false;
            }
        }

        self.all()
            .iter()
            .any(|peer| self.has_recent_message(peer) && peer.health().heard.contains(&node))
    }

    /// Whether `node` is not up, and has been silent for so long that the reports of peers count.
    /// The time before this node began to dial it is not silence.
    pub(crate) fn is_confirmed_down(&self, node: NodeId) -> bool {
        let Some(peer) = self.peer(node) else { return false };
        let health = peer.health();
        let silent_since = health.last_heard.unwrap_or(health.dialed_since);
        drop(health);

        let silence = self.clock.monotonic().saturating_sub(silent_since);
        silence > 2 * self.config.silence_max && !self.is_up(node)
    }

    /// Whether `witness` reported that it can no longer reach `node`.
    pub(crate) fn reports_lost(&self, witness: NodeId, node: NodeId) -> bool {
        self.peer(witness).is_some_and(|peer| peer.health().lost.contains(&node))
    }

    /// The last reported leader of a shard.
    pub(crate) fn hint(&self, shard: ShardId) -> Option<LeaderHint> {
        self.hints.lock().get(&shard).copied()
    }
}

fn node_set(ids: &[u64]) -> BTreeSet<NodeId> {
    ids.iter().copied().map(NodeId::new).collect()
}
