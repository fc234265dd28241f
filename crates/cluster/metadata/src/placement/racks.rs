//! Measures and improves how a replica set is spread over racks.

use std::collections::BTreeMap;

use quipu_types::NodeId;

use super::Site;

/// The rack of each node.
pub(crate) struct Racks<'a>(BTreeMap<NodeId, &'a str>);

impl<'a> Racks<'a> {
    pub(crate) fn of(sites: &'a [Site]) -> Self {
        Self(sites.iter().map(|site| (site.node, site.rack.as_str())).collect())
    }

    /// The nodes, sorted by id.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = NodeId> + Clone {
        self.0.keys().copied()
    }

    /// The number of pairs of nodes in `set` that share a rack. Unknown nodes do not count.
    pub(crate) fn crowding(&self, set: &[NodeId]) -> usize {
        let racks: Vec<&str> = set.iter().filter_map(|node| self.0.get(node).copied()).collect();
        let mut pairs = 0;
        for (index, rack) in racks.iter().enumerate() {
            pairs += racks[..index].iter().filter(|earlier| *earlier == rack).count();
        }
        pairs
    }

    /// Whether replacing one node of `set` would reduce its crowding.
    pub(crate) fn can_spread(&self, set: &[NodeId]) -> bool {
        self.spread(set, self.nodes(), self.nodes()).is_some()
    }

    /// Returns `set` with one of `sources` replaced by one of `targets`, if that reduces its
    /// crowding. Among equally good replacements, earlier nodes are preferred.
    ///
    /// Returns `None` while any node has no rack. Racks are set one node at a time, and the first
    /// node with a rack would otherwise get a replica of every shard.
    pub(crate) fn spread(
        &self,
        set: &[NodeId],
        sources: impl Iterator<Item = NodeId>,
        targets: impl Iterator<Item = NodeId> + Clone,
    ) -> Option<Vec<NodeId>> {
        let mut least_crowding = self.crowding(set);
        if least_crowding == 0 || self.0.values().any(|rack| rack.is_empty()) {
            return None;
        }

        let mut best = None;
        for source in sources.filter(|node| set.contains(node)) {
            for target in targets.clone().filter(|node| !set.contains(node)) {
                let candidate: Vec<NodeId> =
                    set.iter().map(|node| if *node == source { target } else { *node }).collect();
                let crowding = self.crowding(&candidate);
                if crowding < least_crowding {
                    least_crowding = crowding;
                    best = Some(candidate);
                }
            }
        }
        best
    }
}
