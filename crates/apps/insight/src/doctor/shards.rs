//! Finds shards that have no leader, no quorum, missing replicas or lagging replicas.

use std::collections::{BTreeMap, BTreeSet};

use quipu_client::ShardDescription;
use quipu_types::{ShardId, named};

use super::finding::{Finding, Place, Severity};
use super::views::Views;

/// The replication factor of the shards that hold consumer groups, if there are enough nodes.
const GROUP_REPLICAS: usize = 3;

/// Shards with the same problem.
#[derive(Default)]
struct AffectedShards {
    shards: Vec<u32>,
    partitions: u32,
}

impl AffectedShards {
    fn add(&mut self, shard: &ShardDescription) {
        self.shards.push(shard.shard);
        self.partitions += shard.partitions;
    }

    fn place(&self) -> Place {
        Place::Shards(self.shards.clone())
    }
}

/// The problems of shards in the second sample, and the replicas that have lagged since the first.
pub(super) fn findings(first: &Views, second: &Views) -> Vec<Finding> {
    let mut findings = troubles(second);
    findings.extend(lagging(first, second));
    findings
}

fn troubles(views: &Views) -> Vec<Finding> {
    let Some(cluster) = views.best() else { return Vec::new() };
    // The keys are the nodes that are down.
    let mut without_quorum: BTreeMap<Vec<u64>, AffectedShards> = BTreeMap::new();
    let mut missing_replicas: BTreeMap<Vec<u64>, AffectedShards> = BTreeMap::new();
    let mut leaderless = AffectedShards::default();
    let mut moving = AffectedShards::default();

    for shard in &cluster.shards {
        if let Some(down) = missing_for_quorum(views, shard) {
            without_quorum.entry(down).or_default().add(shard);
            continue;
        }
        if !shard.leaving.is_empty() {
            moving.add(shard);
        }
        let down = down_among(views, shard.replicas.iter().chain(&shard.voters));
        if !has_leader(views, shard.shard) {
            leaderless.add(shard);
        } else if !down.is_empty() {
            missing_replicas.entry(down).or_default().add(shard);
        }
    }

    let mut findings = Vec::new();
    for (down, affected) in &without_quorum {
        findings.push(no_quorum(views, down, affected));
    }
    for (down, affected) in &missing_replicas {
        findings.push(under_replicated(views, down, affected));
    }
    if !leaderless.shards.is_empty() {
        findings.push(no_leader(&leaderless));
    }
    if !moving.shards.is_empty() || !cluster.planned_moves.is_empty() {
        let waiting = cluster.planned_moves.len();
        findings.push(Finding::new(
            Severity::Note,
            "replicas-move",
            if moving.shards.is_empty() { Place::Cluster } else { moving.place() },
            format!("replicas are moving; {waiting} more moves are queued"),
            "quipu cluster info shows where they are",
        ));
    }
    findings
}

/// The members of `nodes` that are down, sorted by id.
fn down_among<'a>(views: &Views, nodes: impl Iterator<Item = &'a u64>) -> Vec<u64> {
    let down: BTreeSet<u64> = nodes.copied().filter(|node| !views.is_running(*node)).collect();
    down.into_iter().collect()
}

/// The voters of a shard that are down. Returns `None` if the remaining voters still form a quorum.
fn missing_for_quorum(views: &Views, shard: &ShardDescription) -> Option<Vec<u64>> {
    let voters = &shard.voters;
    let down = down_among(views, voters.iter());
    let has_quorum = down.is_empty() || 2 * down.len() < voters.len();
    if has_quorum { None } else { Some(down) }
}

/// What to do if these nodes are permanently lost. A node cannot be replaced while one of its
/// shards has no quorum, unless that shard is empty.
pub(super) fn remedy_for_loss(views: &Views, nodes: &[u64]) -> String {
    let mut blocking_shards = Vec::new();
    let mut can_be_emptied = true;
    for shard in views.best().into_iter().flat_map(|cluster| &cluster.shards) {
        if !shard.is_empty
            && let Some(down) = missing_for_quorum(views, shard)
            && down.iter().any(|node| nodes.contains(node))
        {
            blocking_shards.push(shard.shard);
            can_be_emptied &= holds_only_topics(views, shard);
        }
    }

    let replace = match nodes {
        [node] => format!("quipu node replace {node} (add a new node first if none is spare)"),
        _ => "quipu node replace NODE".to_owned(),
    };
    if blocking_shards.is_empty() {
        return replace;
    }

    let shards = named("shard", &blocking_shards);
    if can_be_emptied {
        return format!(
            "{replace}, after deleting the topics in {shards}, which that command lists. The last \
             resort is quipu recover, which keeps the events of surviving replicas, but leaves \
             every topic with one replica"
        );
    }
    format!(
        "quipu recover (a node cannot be replaced while there is no quorum in {shards}; check on \
         the machines first that the cause is not the network)"
    )
}

/// Whether a shard holds neither the metadata nor consumer groups.
fn holds_only_topics(views: &Views, shard: &ShardDescription) -> bool {
    let group_replicas = views.nodes().len().min(GROUP_REPLICAS);
    shard.shard != ShardId::METADATA.get() && shard.voters.len() < group_replicas
}

/// Whether any responding node knows of a leader that is alive.
fn has_leader(views: &Views, shard: u32) -> bool {
    views
        .trusted()
        .filter_map(|cluster| cluster.shards.iter().find(|it| it.shard == shard)?.leader)
        .any(|leader| views.is_running(leader))
}

fn impact(affected: &AffectedShards) -> String {
    let has_metadata_group = affected.shards.contains(&ShardId::METADATA.get());
    match (has_metadata_group, affected.partitions) {
        (true, 0) => "topics cannot be changed and shards cannot be moved".to_owned(),
        (true, count) => {
            format!("topics cannot be changed, and {count} partitions cannot be written")
        }
        (false, count) => format!("{count} partitions cannot be written"),
    }
}

fn no_quorum(views: &Views, down: &[u64], affected: &AffectedShards) -> Finding {
    Finding::new(
        Severity::Error,
        "no-quorum",
        affected.place(),
        format!(
            "half or more of the voting replicas are on nodes that do not respond ({}): {}",
            named("node", down),
            impact(affected)
        ),
        format!(
            "start {} again: a quorum of the replicas is required, and no acknowledged data is \
             lost in the meantime. Only if their disks are permanently lost: {}",
            named("node", down),
            remedy_for_loss(views, down)
        ),
    )
}

fn no_leader(affected: &AffectedShards) -> Finding {
    Finding::new(
        Severity::Error,
        "no-leader",
        affected.place(),
        format!("a quorum of the replicas is alive, but there is no leader: {}", impact(affected)),
        "an election takes a few seconds, so check again; if this persists, the logs of the \
         shard's nodes show why no leader is elected (disk, clock pauses, rejected peers)",
    )
}

fn under_replicated(views: &Views, down: &[u64], affected: &AffectedShards) -> Finding {
    let nodes = named("node", down);
    Finding::new(
        Severity::Warning,
        "under-replicated",
        affected.place(),
        format!(
            "{} partitions lack their replica on {nodes}, counting internal topics",
            affected.partitions
        ),
        format!(
            "start {nodes}; for a node that is permanently lost: {}",
            remedy_for_loss(views, down)
        ),
    )
}

/// Finds lagging replicas. A replica lags if, in the second sample, it has not reached the index
/// that its leader had committed in the first sample.
fn lagging(first: &Views, second: &Views) -> Vec<Finding> {
    let committed = first.committed();
    let nodes = second.responses.keys().filter(|node| first.responses.contains_key(node));
    let findings = nodes.filter_map(|node| {
        let lags = second.behind(*node, &committed)?;
        let lag_max = lags.values().max()?;
        let shards: Vec<u32> = lags.keys().copied().collect();
        Some(Finding::new(
            Severity::Warning,
            "follower-lags",
            Place::Node(*node),
            format!(
                "{} lag behind their leaders, by {lag_max} entries or more",
                named("shard", &shards)
            ),
            "check whether they catch up (quipu cluster info); if not, check the node's disk and \
             its log: a follower that cannot keep up cannot take over when a leader fails",
        ))
    });
    findings.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::samples;

    fn kinds(found: &[Finding]) -> Vec<String> {
        found.iter().map(|finding| format!("{}: {}", finding.kind, finding.place)).collect()
    }

    #[test]
    fn one_of_three_nodes_down_leaves_all_shards_under_replicated() {
        let mut views = samples::views(3);
        samples::kill(&mut views, 3);
        let found = troubles(&views);
        assert_eq!(kinds(&found), ["under-replicated: shards 0, 1, 2, 3"]);
        assert_eq!(
            found[0].what,
            "12 partitions lack their replica on node 3, counting internal topics"
        );
    }

    #[test]
    fn two_of_three_that_are_down_leave_no_quorum() {
        let mut views = samples::views(3);
        samples::kill(&mut views, 3);
        samples::kill(&mut views, 2);
        let found = troubles(&views);
        assert_eq!(kinds(&found), ["no-quorum: shards 0, 1, 2, 3"]);
        assert!(found[0].what.contains("nodes 2, 3"), "{}", found[0].what);
        assert!(found[0].advice.starts_with("start nodes 2, 3 again"), "{}", found[0].advice);
    }

    #[test]
    fn deleting_topics_is_offered_before_a_recovery_if_only_topics_have_lost_their_quorum() {
        for voters in [vec![3], vec![2, 3]] {
            let mut views = samples::views(3);
            samples::all(&mut views, |cluster| cluster.shards[3].voters.clone_from(&voters));

            samples::kill(&mut views, 3);
            let remedy = remedy_for_loss(&views, &[3]);
            assert!(remedy.starts_with("quipu node replace 3"), "{remedy}");
            assert!(remedy.contains("deleting the topics in shard 3"), "{remedy}");

            samples::kill(&mut views, 2);
            let remedy = remedy_for_loss(&views, &[2, 3]);
            assert!(remedy.starts_with("quipu recover"), "{remedy}");
        }
    }

    #[test]
    fn a_leaderless_shard_is_a_separate_error() {
        let mut views = samples::views(3);
        samples::all(&mut views, |cluster| cluster.shards[2].leader = None);
        assert_eq!(kinds(&troubles(&views)), ["no-leader: shard 2"]);
        let view = views.responses.get_mut(&3).expect("node 3 responded");
        view.cluster.shards[2].leader = Some(2);
        assert_eq!(troubles(&views), [], "one node knows the leader");
        samples::all(&mut views, |cluster| cluster.shards[0].leader = None);
        let found = troubles(&views);
        assert!(found[0].what.contains("topics cannot be changed"), "{}", found[0].what);
    }

    #[test]
    fn a_follower_lags_if_it_does_not_reach_the_leaders_earlier_index() {
        let mut first = samples::views(3);
        samples::set_committed(&mut first, 1, 1, 500);
        samples::set_committed(&mut first, 2, 1, 200);
        let mut second = first.clone();
        samples::set_committed(&mut second, 1, 1, 900);
        samples::set_committed(&mut second, 2, 1, 499);
        samples::set_committed(&mut second, 3, 1, 500);
        let found = lagging(&first, &second);
        assert_eq!(kinds(&found), ["follower-lags: node 2"]);
        assert!(found[0].what.contains("shard 1 lag"), "{}", found[0].what);
        samples::set_committed(&mut second, 2, 1, 500);
        assert_eq!(
            lagging(&first, &second),
            [],
            "the follower keeps up, although it is a few entries behind"
        );
    }
}
