//! Tracks how long each node has been reachable.

use std::collections::BTreeMap;
use std::time::Duration;

use quipu_types::{NodeId, StartId};

/// The reachable nodes. Times are durations since the clock started.
#[derive(Debug, Default)]
pub(super) struct Liveness {
    reachable: BTreeMap<NodeId, Reachable>,
    observed_at: Duration,
    dns_cache_time: Duration,
}

#[derive(Debug)]
struct Reachable {
    /// It changes when the node restarts.
    start: StartId,
    since: Duration,
}

impl Liveness {
    pub(super) fn new(dns_cache_time: Duration) -> Self {
        Self { dns_cache_time, ..Self::default() }
    }

    /// Records which of `nodes` are reachable at `now`, and returns their number. `nodes` must list
    /// every node with its latest start id. A new start id resets the node's timer, because a
    /// restart may be too quick to be noticed as an outage.
    pub(super) fn observe(
        &mut self,
        nodes: impl Iterator<Item = (NodeId, StartId)>,
        is_alive: impl Fn(NodeId) -> bool,
        now: Duration,
    ) -> usize {
        let previous = std::mem::take(&mut self.reachable);
        for (node, start) in nodes.filter(|(node, _)| is_alive(*node)) {
            let same_process = previous.get(&node).filter(|known| known.start == start);
            let since = same_process.map_or(now, |known| known.since);
            self.reachable.insert(node, Reachable { start, since });
        }
        self.observed_at = now;
        self.reachable.len()
    }

    /// Whether a node is reachable.
    pub(super) fn is_alive(&self, node: NodeId) -> bool {
        self.reachable.contains_key(&node)
    }

    /// The start id of a reachable node.
    pub(super) fn start_of(&self, node: NodeId) -> Option<StartId> {
        self.reachable.get(&node).map(|known| known.start)
    }

    /// Whether a node has been reachable for so long that clients resolve its name to it.
    pub(super) fn is_resolvable(&self, node: NodeId) -> bool {
        self.is_steady(node, self.dns_cache_time, self.observed_at)
    }

    /// Whether a node has been reachable for at least `span`.
    pub(super) fn is_steady(&self, node: NodeId, span: Duration, now: Duration) -> bool {
        self.reachable.get(&node).is_some_and(|known| now.saturating_sub(known.since) >= span)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_resets_the_timer_of_a_node() {
        let node = NodeId::new(1);
        let second = Duration::from_secs;
        let nodes = || [(node, StartId::default())].into_iter();
        let mut liveness = Liveness::default();
        assert_eq!(liveness.observe(nodes(), |_| true, second(1)), 1);
        liveness.observe(nodes(), |_| true, second(6));
        assert!(liveness.is_steady(node, second(5), second(6)));
        assert_eq!(liveness.observe(nodes(), |_| false, second(7)), 0);
        liveness.observe(nodes(), |_| true, second(8));
        assert!(liveness.is_alive(node) && !liveness.is_steady(node, second(5), second(12)));
        assert!(liveness.is_steady(node, second(5), second(13)));
    }

    #[test]
    fn a_restart_resets_the_timer_of_a_node() {
        let node = NodeId::new(1);
        let second = Duration::from_secs;
        let of = |start: u8| [(node, StartId::from_bytes([start; 16]))].into_iter();
        let mut liveness = Liveness::default();
        liveness.observe(of(1), |_| true, second(1));
        liveness.observe(of(2), |_| true, second(6));
        assert!(liveness.is_alive(node) && !liveness.is_steady(node, second(5), second(10)));
        liveness.observe(of(2), |_| true, second(10));
        assert!(liveness.is_steady(node, second(5), second(11)));
    }
}
