//! Decides which replica moves to start: planned moves, and moves off nodes that are being
//! decommissioned.

use std::collections::{BTreeMap, BTreeSet};

use quipu_types::{NodeId, ShardId};

use super::Controller;
use super::liveness::Liveness;
use crate::command::Command;
use crate::error::MetadataError;
use crate::image::{Image, NodeState, ReplicaMove, ShardRecord};
use crate::placement::{self, Placed, Rule, Site};
use crate::{scale, state_machine};

/// Maximum number of concurrent moves, unless the plan sets one.
const DEFAULT_MAX_CONCURRENT_MOVES: usize = 2;

/// Starts the moves that can start, and removes decommissioned nodes that no longer host any
/// replica.
pub(super) async fn step(controller: &Controller, image: &Image, liveness: &Liveness) {
    let idle_shards = shards_to_remove(image);
    for shard in idle_shards.iter().copied() {
        match controller.propose(Command::RemoveShard { shard }).await {
            Ok(_) => {
                tracing::info!(%shard, "removed an empty shard of a node that is being decommissioned")
            }
            Err(error) => tracing::warn!(%shard, %error, "cannot remove an empty shard yet"),
        }
    }
    if !idle_shards.is_empty() {
        // Continue with the next image, which reflects the removals.
        return;
    }

    let mut moves = next_moves(image, |node| liveness.is_alive(node));
    moves.retain(|replica_move| !waits_for_dns(image, replica_move, liveness));
    for replica_move in moves {
        let shard = replica_move.shard;
        tracing::info!(%shard, to = ?replica_move.to, "starting to move replicas of a shard");
        if let Err(error) = controller.propose(Command::MoveReplicas(replica_move)).await {
            tracing::warn!(%shard, %error, "cannot move replicas of a shard yet");
            return;
        }
    }

    raise_replication(
        image,
        |node| liveness.is_resolvable(node),
        |command| controller.propose(command),
    )
    .await;

    // A node remains a voter or the leader of the metadata group until another has replaced it.
    let mut needed = controller.group.members();
    needed.retain(|member| member.is_voter || member.replica == controller.group.replica());
    for node in nodes_to_remove(image) {
        if needed.iter().any(|member| member.node == node) {
            continue;
        }
        match controller.propose(Command::RemoveNode { node }).await {
            Ok(_) => tracing::info!(%node, "removed a node that no longer hosts any replica"),
            Err(error) => tracing::warn!(%node, %error, "cannot remove a node yet"),
        }
    }
}

/// Whether the move could transfer the leadership to a node whose name clients do not resolve yet.
/// A move that only adds replicas or replaces unreachable ones keeps the leader, and does not wait.
fn waits_for_dns(image: &Image, replica_move: &ReplicaMove, liveness: &Liveness) -> bool {
    let may_hand_over = |node: &NodeId| liveness.is_alive(*node) && !replica_move.to.contains(node);
    let is_new = |node: &NodeId| liveness.is_alive(*node) && !liveness.is_resolvable(*node);
    image.shards[&replica_move.shard].nodes().iter().any(may_hand_over)
        && replica_move.to.iter().any(is_new)
}

/// Raises the replication factor of one topic that lacked nodes. It waits for the shards of consumer
/// groups to grow, because the partitions on those shards then need not move.
async fn raise_replication<T, F: Future<Output = Result<T, MetadataError>>>(
    image: &Image,
    is_resolvable: impl Fn(NodeId) -> bool,
    mut propose: impl FnMut(Command) -> F,
) {
    let replication = image.default_replication();
    let live_nodes = live_sites(image, is_resolvable).len();
    if live_nodes < replication.into() || !scale::growing_shards(image).is_empty() {
        return;
    }

    for topic in scale::growing_topics(image) {
        if topic.restoring.is_some() {
            continue;
        }

        let command = Command::SetReplication {
            topic: topic.id,
            replication,
            rule: Rule::LeastLoaded,
            down: BTreeSet::new(),
        };
        let Err(error) = propose(command).await else {
            tracing::info!(topic = %topic.name, replication, "raised the replication");
            return;
        };
        tracing::warn!(topic = %topic.name, %error, "cannot raise the replication");
        // A refusal concerns only this topic, so the next topic is tried. Any other error would
        // recur for all topics.
        if !matches!(error, MetadataError::Refused(_)) {
            return;
        }
    }
}

/// Returns the empty shards on nodes that are being decommissioned. Such shards are removed instead
/// of moved. If a node then leads too few shards, the controller creates new ones for it.
fn shards_to_remove(image: &Image) -> Vec<ShardId> {
    let is_leaving =
        |node: NodeId| image.nodes.get(&node).is_some_and(|record| !record.state.may_host());

    let mut shards = Vec::new();
    for (&shard, record) in &image.shards {
        let mut replicas = record.replicas.iter().chain(&record.leaving);
        if replicas.any(|(_, node)| is_leaving(*node)) && image.is_idle(shard) {
            shards.push(shard);
        }
    }
    shards
}

/// Returns the nodes that are being decommissioned and no longer host any replica.
fn nodes_to_remove(image: &Image) -> Vec<NodeId> {
    image
        .nodes
        .iter()
        .filter(|(_, record)| record.state == NodeState::Decommissioning)
        .map(|(node, _)| *node)
        .filter(|node| image.shards_on(*node).next().is_none())
        .collect()
}

/// Returns the moves that can start now.
fn next_moves(image: &Image, is_alive: impl Fn(NodeId) -> bool) -> Vec<ReplicaMove> {
    let mut candidates = image.planned.moves.clone();
    candidates.retain(|planned| can_start(image, planned, &is_alive));
    candidates.extend(evacuations(image, &is_alive));
    candidates.extend(replication_increases(image, &is_alive));

    let free_slots = free_move_slots(image, &is_alive);
    let mut moves: Vec<ReplicaMove> = Vec::new();
    for candidate in candidates {
        if moves.len() < free_slots && moves.iter().all(|chosen| chosen.shard != candidate.shard) {
            moves.push(candidate);
        }
    }
    moves
}

/// How many more moves the limit on concurrent moves allows.
fn free_move_slots(image: &Image, is_alive: impl Fn(NodeId) -> bool) -> usize {
    // A move to a node that is being decommissioned must be redirected, so it does not count
    // against the limit on concurrent moves.
    let may_host =
        |node: &NodeId| image.nodes.get(node).is_some_and(|record| record.state.may_host());
    // A move that cannot progress, because a quorum of the shard is lost or unreachable, does not
    // count against the limit either.
    let is_in_progress = |shard: &&ShardRecord| {
        shard.is_moving() && shard.nodes().iter().all(may_host) && shard.has_majority_on(&is_alive)
    };
    let in_progress = image.shards.values().filter(is_in_progress).count();
    let concurrent_max = match image.planned.at_once {
        0 => DEFAULT_MAX_CONCURRENT_MOVES,
        planned => usize::try_from(planned).unwrap_or(usize::MAX),
    };

    concurrent_max.saturating_sub(in_progress)
}

fn can_start(image: &Image, planned: &ReplicaMove, is_alive: impl Fn(NodeId) -> bool) -> bool {
    let Some(record) = image.shards.get(&planned.shard) else { return false };
    let are_new_nodes_alive =
        planned.to.iter().all(|node| is_alive(*node) || record.replica_on(*node).is_some());
    !record.is_moving() && are_new_nodes_alive && record.has_majority_on(&is_alive)
}

/// The live nodes that can receive replicas.
fn live_sites(image: &Image, is_alive: impl Fn(NodeId) -> bool) -> Vec<Site> {
    state_machine::sites(image).into_iter().filter(|site| is_alive(site.node)).collect()
}

/// Chooses a new node for each replica on a node that is being decommissioned, including replicas
/// that are still moving to such a node. Each choice takes into account the load that the previous
/// choices added.
fn evacuations(image: &Image, is_alive: impl Fn(NodeId) -> bool) -> Vec<ReplicaMove> {
    let may_host =
        |node: &NodeId| image.nodes.get(node).is_some_and(|record| record.state.may_host());
    let mut placements: BTreeMap<ShardId, Placed> = BTreeMap::new();
    for (shard, record) in &image.shards {
        placements.insert(
            *shard,
            Placed { replication_factor: record.replication_factor, nodes: record.nodes() },
        );
    }

    // A planned move to a node that has since gone down must not block the evacuation.
    let is_planned = |shard: &ShardId| {
        let planned = image.planned.moves.iter().find(|planned| planned.shard == *shard);
        planned.is_some_and(|planned| planned.to.iter().all(|node| is_alive(*node)))
    };

    let mut moves = Vec::new();
    for (&shard, record) in &image.shards {
        if is_planned(&shard) || !record.has_majority_on(&is_alive) {
            continue;
        }

        let Placed { replication_factor, nodes } = placements[&shard].clone();
        let leaving_nodes: Vec<NodeId> =
            nodes.iter().copied().filter(|node| !may_host(node)).collect();
        if leaving_nodes.is_empty() {
            continue;
        }

        // A replica on an unreachable node still occupies its rack.
        let sites = live_sites(image, |node| is_alive(node) || nodes.contains(&node));
        let existing: Vec<Placed> = placements.values().cloned().collect();
        let Some(mut to) =
            placement::replace(&sites, &existing, replication_factor, &nodes, &leaving_nodes)
        else {
            continue;
        };
        image.prefer_leader_racks(&mut to);
        placements.insert(shard, Placed { replication_factor, nodes: to.clone() });
        moves.push(ReplicaMove { shard, to });
    }
    moves
}

/// Returns the moves that add replicas to the shards that host consumer groups. If the cluster has
/// grown since it was formed, these shards are raised to the default replication factor of topics.
/// A factor of two is skipped: its quorum needs both replicas, so two replicas are no more
/// available than one.
fn replication_increases(image: &Image, is_alive: impl Fn(NodeId) -> bool) -> Vec<ReplicaMove> {
    /// Placeholder for a replica slot that is still to be filled.
    const UNASSIGNED_NODE: NodeId = NodeId::new(u64::MAX);
    let replication_factor = image.default_replication();
    if replication_factor <= 2 {
        return Vec::new();
    }

    let sites = live_sites(image, &is_alive);
    let existing = state_machine::placed(image);

    let is_live_site = |node: &NodeId| sites.iter().any(|site| site.node == *node);
    let coordinator_shards: BTreeSet<ShardId> = image.coordinator_shards.iter().copied().collect();

    let mut moves = Vec::new();
    for shard in coordinator_shards {
        let Some(record) = image.shards.get(&shard) else { continue };
        let mut nodes = record.nodes();
        let can_grow = record.replication_factor < replication_factor
            && !record.is_moving()
            && nodes.iter().all(is_live_site)
            && record.has_majority_on(&is_alive);
        if !can_grow {
            continue;
        }

        nodes.resize(replication_factor.into(), UNASSIGNED_NODE);
        if let Some(to) =
            placement::replace(&sites, &existing, replication_factor, &nodes, &[UNASSIGNED_NODE])
        {
            moves.push(ReplicaMove { shard, to });
        }
    }
    moves
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use quipu_types::{ReplicaId, TopicId};

    use super::*;
    use crate::image::PlannedMoves;
    use crate::image::tests::{node_record, set_racks, topic};
    use crate::refusal::Refusal;

    fn image(shards: &[[u64; 3]], nodes: u64, leaving: &[u64]) -> Image {
        let mut image = Image::default();
        for node in 1..=nodes {
            let is_leaving = leaving.contains(&node);
            let state = if is_leaving { NodeState::Decommissioning } else { NodeState::Active };
            image.nodes.insert(NodeId::new(node), node_record(state));
        }
        let mut replica = 100;
        for (id, set) in (1..).zip(shards) {
            let replicas = set.map(|node| {
                replica += 1;
                (ReplicaId::new(replica), NodeId::new(node))
            });
            image.insert_shard(ShardId::new(id), ShardRecord::new(replicas.to_vec(), 3));
        }
        image
    }

    fn to(shard: u32, nodes: [u64; 3]) -> ReplicaMove {
        ReplicaMove { shard: ShardId::new(shard), to: nodes.map(NodeId::new).to_vec() }
    }

    #[test]
    fn replicas_leave_a_decommissioning_node_two_shards_at_a_time() {
        let image = image(&[[1, 2, 3], [2, 3, 1], [3, 1, 2], [2, 3, 4]], 5, &[1]);
        let due = next_moves(&image, |_| true);
        assert_eq!(due.len(), 2, "{due:?}");
        for due in &due {
            assert!(!due.to.contains(&NodeId::new(1)) && due.to.len() == 3, "{due:?}");
        }
        assert!(due[0].to.contains(&NodeId::new(5)), "the emptiest node: {due:?}");
        let dead = next_moves(&image, |node| node != NodeId::new(5));
        assert!(dead.iter().all(|due| !due.to.contains(&NodeId::new(5))), "{dead:?}");
    }

    #[test]
    fn an_evacuation_avoids_the_rack_of_a_replica_that_is_down() {
        let mut image = image(&[[1, 2, 3]], 5, &[3]);
        set_racks(&mut image, &["a", "b", "c", "b", "c"]);
        assert_eq!(next_moves(&image, |node| node != NodeId::new(2)), [to(1, [1, 2, 5])]);
    }

    #[test]
    fn an_evacuation_keeps_the_leader_in_a_leader_rack() {
        let mut image = image(&[[1, 2, 3]], 4, &[1]);
        set_racks(&mut image, &["a", "b", "c", "a"]);
        image.leader_racks.insert("a".to_owned());
        assert_eq!(next_moves(&image, |_| true), [to(1, [4, 2, 3])]);
    }

    #[test]
    fn a_plan_runs_in_order_and_waits_for_moves_in_progress() {
        let mut image = image(&[[1, 2, 3], [2, 3, 1], [3, 1, 2]], 4, &[]);
        let moves = vec![to(3, [4, 1, 2]), to(1, [4, 2, 3]), to(2, [4, 3, 1])];
        image.planned = PlannedMoves { moves, at_once: 1 };
        assert_eq!(next_moves(&image, |_| true), [to(3, [4, 1, 2])]);
        assert_eq!(next_moves(&image, |node| node != NodeId::new(4)), [], "node 4 is unreachable");
        let record = image.shards.get_mut(&ShardId::new(3)).unwrap();
        record.leaving.push((ReplicaId::new(9), NodeId::new(3)));
        assert_eq!(next_moves(&image, |_| true), []);
        image.planned.at_once = 3;
        assert_eq!(next_moves(&image, |_| true), [to(1, [4, 2, 3]), to(2, [4, 3, 1])]);
    }

    #[test]
    fn a_move_to_a_new_node_waits_for_dns_unless_it_is_a_repair() {
        let image = image(&[[1, 2, 3]], 4, &[]);
        let mut liveness = Liveness::new(Duration::from_secs(30));
        let mut waits = |second, down: &[u64]| {
            let nodes = image.nodes.iter().map(|(node, record)| (*node, record.start));
            liveness.observe(
                nodes,
                |node| !down.contains(&node.get()),
                Duration::from_secs(second),
            );
            waits_for_dns(&image, &to(1, [4, 2, 3]), &liveness)
        };
        assert!(!waits(0, &[1]));
        assert!(waits(29, &[]));
        assert!(!waits(30, &[]));
    }

    #[test]
    fn a_shard_that_cannot_move_blocks_no_other_move() {
        let mut image = image(&[[1, 2, 3], [2, 3, 1], [3, 1, 2], [1, 2, 4]], 5, &[1]);
        for shard in [1, 2] {
            // Node 1 had the shard's only replica and is lost.
            let record = image.shards.get_mut(&ShardId::new(shard)).unwrap();
            record.replication_factor = 1;
            record.replicas = vec![(ReplicaId::new(u64::from(shard)), NodeId::new(1))];
        }
        let is_alive = |node| node != NodeId::new(1);
        let due = next_moves(&image, is_alive);
        let shards: Vec<u32> = due.iter().map(|due| due.shard.get()).collect();
        assert_eq!(shards, [3, 4]);
        // The move started before the node was lost.
        let record = image.shards.get_mut(&ShardId::new(1)).unwrap();
        record.leaving =
            std::mem::replace(&mut record.replicas, vec![(ReplicaId::new(500), NodeId::new(2))]);
        assert_eq!(next_moves(&image, is_alive).len(), 2);
    }

    #[test]
    fn shards_of_consumer_groups_get_more_replicas_when_the_cluster_grows() {
        let mut image = image(&[[1, 2, 3], [1, 2, 3]], 3, &[]);
        for shard in [1, 2] {
            let record = image.shards.get_mut(&ShardId::new(shard)).unwrap();
            record.replication_factor = 1;
            record.replicas.truncate(1);
        }
        image.coordinator_shards = vec![ShardId::new(2)];
        let all = next_moves(&image, |_| true);
        assert_eq!(all, [to(2, [1, 2, 3])], "shard 1 hosts no consumer groups and does not grow");
        assert_eq!(
            next_moves(&image, |node| node != NodeId::new(3)),
            [],
            "two replicas are no more available than one"
        );
    }

    #[tokio::test]
    async fn the_replication_of_the_next_topic_is_raised_only_after_a_refusal() {
        let mut image = image(&[[1, 2, 3]], 3, &[]);
        for (name, id) in [("a", 1), ("b", 2), ("c", 3)] {
            let mut record = Arc::unwrap_or_clone(topic(name, id, &[1]));
            (record.replication, record.lacks_nodes) = (1, true);
            image.insert_topic(Arc::new(record));
        }
        let [first, second] = [1, 2].map(|id| TopicId::from_bytes([id; 16]));
        for (error, expected) in [
            (MetadataError::Refused(Refusal::UnknownTopicId { id: first }), vec![first, second]),
            (MetadataError::ControllerUnavailable, vec![first]),
        ] {
            let mut error = Some(error);
            let mut proposed = Vec::new();
            let propose = |command: Command| {
                if let Command::SetReplication { topic, .. } = command {
                    proposed.push(topic);
                }
                std::future::ready(error.take().map_or(Ok(()), Err))
            };
            raise_replication(&image, |_| true, propose).await;
            assert_eq!(proposed, expected);
        }
    }

    #[test]
    fn empty_shards_go_with_a_node_that_leaves() {
        let mut image = image(&[[1, 2, 3], [2, 3, 4], [3, 1, 2]], 5, &[1]);
        image.coordinator_shards = vec![ShardId::new(3)];
        assert_eq!(shards_to_remove(&image), [ShardId::new(1)], "shard 3 hosts consumer groups");
    }

    #[test]
    fn a_node_is_empty_only_when_its_outgoing_replicas_are_removed_too() {
        let mut image = image(&[[2, 3, 4]], 4, &[1]);
        assert_eq!(nodes_to_remove(&image), [NodeId::new(1)]);
        let record = image.shards.get_mut(&ShardId::new(1)).unwrap();
        record.leaving.push((ReplicaId::new(9), NodeId::new(1)));
        assert_eq!(nodes_to_remove(&image), []);
    }
}
