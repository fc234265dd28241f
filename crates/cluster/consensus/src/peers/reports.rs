//! What peers report in their heartbeats about other nodes and about leaders.

use std::collections::BTreeSet;

use quipu_peer_proto as proto;
use quipu_types::{NodeId, ShardId, Term};

use super::{Peer, Peers};
use crate::status::LeaderHint;

impl Peers {
    /// Processes a heartbeat from a peer.
    pub(crate) fn take_beat(&self, peer: &Peer, beat: &proto::Beat) {
        let nodes = |ids: &[u64]| BTreeSet::from_iter(ids.iter().copied().map(NodeId::new));
        let is_news = {
            let mut health = peer.health();
            health.heard = nodes(&beat.heard);
            health.is_short_of_disk = beat.is_short_of_disk;
            std::mem::replace(&mut health.lost, nodes(&beat.lost)) != health.lost
        };

        let own = beat.leads.iter().map(|it| (it.shard, it.term, peer.node()));
        let relayed = beat.relayed.iter().map(|it| (it.shard, it.term, NodeId::new(it.node)));
        let mut hints = self.hints.lock();
        for (shard, term, node) in own.chain(relayed).filter(|(.., node)| *node != self.node()) {
            let hint = LeaderHint { node, term: Term::new(term) };
            let known = hints.entry(ShardId::new(shard)).or_insert(hint);
            if hint.term >= known.term {
                *known = hint;
            }
        }
        drop(hints);

        if is_news {
            self.changed.notify_one();
        }
    }

    /// The peers that have recently sent a message, and the shards of those that another peer misses.
    pub(crate) fn heard_and_relayed(&self) -> (Vec<u64>, Vec<proto::RelayedHint>) {
        let mut peers = self.all();
        peers.retain(|peer| self.hears(peer));
        let heard = Vec::from_iter(peers.iter().map(|peer| peer.node()));

        let is_missed = |node: &&NodeId| {
            peers.iter().any(|peer| peer.node() != **node && !peer.health().heard.contains(node))
        };
        let missed = BTreeSet::from_iter(heard.iter().filter(is_missed));

        let hints = self.hints.lock();
        let relayed = hints.iter().filter(|(_, hint)| missed.contains(&hint.node));
        let relayed = relayed.map(|(shard, hint)| proto::RelayedHint {
            shard: shard.get(),
            term: hint.term.get(),
            node: hint.node.get(),
        });
        (heard.iter().map(|node| node.get()).collect(), relayed.collect())
    }

    /// Whether `node` sends messages to this node or to one of its peers. Reports count only after
    /// the peers have had time to notice a death, so that they never delay a failover.
    pub(crate) fn is_up(&self, node: NodeId) -> bool {
        if self.is_heard(node) {
            return true;
        }

        let last = self.peer(node).and_then(|peer| peer.health().last_heard);
        let is_settled =
            |at| self.clock.monotonic().saturating_sub(at) > 2 * self.config.silence_max;
        last.is_none_or(is_settled)
            && self.all().iter().any(|peer| self.hears(peer) && peer.health().heard.contains(&node))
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
