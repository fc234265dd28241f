//! What it means for clients that nodes are down.

use quipu_client::ClusterDescription;
use quipu_types::health::Problem;
use quipu_types::{ShardId, named};

use super::views::is_inferred;
use crate::text::counted;

/// The partitions of a cluster, by the effect of the nodes that are down.
#[derive(Default)]
struct Impact {
    /// Without a quorum or a leader.
    stopped: u32,
    /// With a quorum that needs every remaining replica.
    at_risk: u32,
    safe: u32,
    is_metadata_stopped: bool,
}

impl Impact {
    fn of(cluster: &ClusterDescription, down: &[u64]) -> Self {
        let mut impact = Self::default();
        for shard in &cluster.shards {
            let up_count = shard.voters.iter().filter(|node| !down.contains(node)).count();
            let quorum = shard.voters.len() / 2 + 1;
            let has_leader = shard.leader.is_some_and(|node| !down.contains(&node));
            if up_count < quorum || !has_leader {
                impact.stopped += shard.partitions;
                impact.is_metadata_stopped |= shard.shard == ShardId::METADATA.get();
            } else if up_count == quorum {
                impact.at_risk += shard.partitions;
            } else {
                impact.safe += shard.partitions;
            }
        }
        impact
    }
}

/// States which nodes are down in the view `cluster`, what still works, and what one more failure
/// would do. `views` are those of all nodes that respond. Returns `None` if no node is down.
pub fn headline<'v>(
    cluster: &ClusterDescription,
    views: impl Iterator<Item = &'v ClusterDescription>,
) -> Option<String> {
    let down = Vec::from_iter(cluster.nodes.iter().filter(|it| !it.is_alive).map(|it| it.node_id));
    if down.is_empty() {
        return None;
    }

    let nodes = named("Node", &down);
    let verb = if down.len() == 1 { "is" } else { "are" };
    let mut text = format!("{nodes} {verb} down");
    if cluster.is_isolated {
        text += &format!(", unless node {} is cut off", cluster.answering_node);
    }

    // Another problem, such as a full disk, can stop the writes of a partition that has a leader.
    let mut problems = views.flat_map(|view| &view.problems);
    let has_other_problem =
        problems.any(|it| !is_inferred(it) && !matches!(it, Problem::NodeDown { .. }));
    let Impact { stopped, at_risk, safe, is_metadata_stopped } = Impact::of(cluster, &down);
    if stopped > 0 {
        text += &format!(". {} cannot be written.", counted(stopped, "partition"));
    } else if has_other_problem {
        text += ". All partitions still have a leader.";
    } else {
        text += ". All partitions still accept writes.";
    }

    if at_risk > 0 && stopped + safe == 0 {
        text += " One more failure stops them.";
    } else if at_risk > 0 {
        text += &format!(" One more failure can stop {}.", counted(at_risk, "partition"));
    }
    if is_metadata_stopped {
        text += " Topics cannot be changed.";
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::samples;

    #[test]
    fn the_headline_states_what_works_and_what_one_more_failure_does() {
        let headline_without = |nodes: u64, down: &[u64]| {
            let mut views = samples::views(nodes);
            for node in down {
                samples::kill(&mut views, *node);
            }
            headline(views.best().unwrap(), views.trusted()).unwrap_or_default()
        };

        assert_eq!(headline_without(3, &[]), "");
        assert_eq!(
            headline_without(3, &[3]),
            "Node 3 is down. All partitions still accept writes. One more failure stops them."
        );
        assert_eq!(
            headline_without(5, &[3]),
            "Node 3 is down. All partitions still accept writes."
        );
        assert_eq!(
            headline_without(3, &[2, 3]),
            "Nodes 2, 3 are down. 12 partitions cannot be written. Topics cannot be changed."
        );
    }
}
