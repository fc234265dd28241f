//! The cluster as each of its nodes sees it.

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, Instant};

use quipu_client::framework::leaders::NODE_WAIT;
use quipu_client::{Admin, ClusterDescription, NodeDescription, NodeId};
use quipu_types::health::Problem;

/// How long to wait for the first response from any node.
pub const CLUSTER_TIMEOUT: Duration = Duration::from_secs(8);

/// The program that queries the nodes. Findings name it where its own network may be the cause.
#[derive(Clone, Copy, Debug, Default)]
pub enum Observer {
    #[default]
    Command,
    Console,
}

impl fmt::Display for Observer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Command => "this command",
            Self::Console => "the console",
        })
    }
}

/// One node's view of the cluster.
#[derive(Clone, Debug)]
pub struct View {
    pub cluster: ClusterDescription,
    /// How far the node's clock is ahead of this machine's, with an uncertainty of half of
    /// `round_trip`.
    pub clock_ahead_ms: i64,
    pub round_trip: Duration,
}

/// The views of all nodes.
#[derive(Clone, Debug, Default)]
pub struct Views {
    pub observer: Observer,
    /// The views of the nodes that responded, by node id.
    pub responses: BTreeMap<u64, View>,
    /// Nodes that did not respond at their advertised addresses, with the reason.
    pub silent: BTreeMap<u64, String>,
}

impl Views {
    /// Queries every node that the first responding node knows of.
    ///
    /// # Errors
    /// If no node responds.
    pub async fn collect(admin: &Admin, observer: Observer) -> quipu_client::Result<Self> {
        let first_response = admin.describe_cluster().await?;
        let queries = first_response.nodes.iter().map(|node| query_view(admin, node.node_id));
        let mut views = Self { observer, ..Self::default() };
        for (node, response) in futures::future::join_all(queries).await {
            match response {
                Ok(view) => {
                    views.responses.insert(node, view);
                }
                Err(reason) => {
                    views.silent.insert(node, reason);
                }
            }
        }

        if views.responses.is_empty() {
            // No advertised address works, but a bootstrap address did, so use its response. Its
            // node also stays in `silent`, because clients need the advertised address to publish
            // and read.
            let view =
                View { cluster: first_response, clock_ahead_ms: 0, round_trip: Duration::ZERO };
            views.responses.insert(view.cluster.answering_node, view);
        }
        Ok(views)
    }

    /// Queries these nodes again. A node that does not respond keeps its earlier view.
    pub(super) async fn refresh(&mut self, admin: &Admin, nodes: &[u64]) {
        let queries = nodes.iter().map(|node| query_view(admin, *node));
        for (node, response) in futures::future::join_all(queries).await {
            if let Ok(view) = response {
                self.responses.insert(node, view);
            }
        }
    }

    /// Whether a view counts as evidence about other nodes. The view of an isolated node counts
    /// only if all nodes that respond are isolated.
    pub fn is_trusted(&self, view: &View) -> bool {
        !view.cluster.is_isolated || self.responses.values().all(|it| it.cluster.is_isolated)
    }

    /// Whether most nodes respond, and are connected to each other. Otherwise, the checks of groups,
    /// queues, flows and transactions would only wait for their timeouts.
    pub fn has_majority(&self) -> bool {
        let connected = self.responses.values().filter(|it| !it.cluster.is_isolated);
        2 * connected.count() > self.nodes().len()
    }

    /// The views that count as evidence about other nodes.
    pub fn trusted(&self) -> impl Iterator<Item = &ClusterDescription> {
        self.responses.values().filter(|view| self.is_trusted(view)).map(|view| &view.cluster)
    }

    /// Every node, according to the most up-to-date view.
    pub fn nodes(&self) -> Vec<&NodeDescription> {
        self.best().map(|cluster| cluster.nodes.iter().collect()).unwrap_or_default()
    }

    /// The view to use for state on which all nodes should agree: the controller's, or else the
    /// first node's.
    pub fn best(&self) -> Option<&ClusterDescription> {
        let controller = self.trusted().find(|it| it.controller == Some(it.answering_node));
        controller.or_else(|| self.trusted().next())
    }

    /// Whether a node is alive in a majority of the trusted views, which may include its own.
    pub fn is_seen_alive(&self, node: u64) -> bool {
        let reports = self.trusted().filter_map(|cluster| {
            cluster.nodes.iter().find(|it| it.node_id == node).map(|it| it.is_alive)
        });
        let (alive, down): (Vec<bool>, Vec<bool>) = reports.partition(|is_alive| *is_alive);
        alive.len() > down.len()
    }

    /// Whether a node responds to the observer or to most other nodes.
    pub(super) fn is_running(&self, node: u64) -> bool {
        self.responses.contains_key(&node) || self.is_seen_alive(node)
    }

    /// What it means for clients if a node runs, but is silent at its advertised address.
    pub fn out_of_reach(&self, node: &NodeDescription) -> Option<String> {
        let NodeDescription { node_id, address, .. } = node;
        let reason = self.silent.get(node_id)?;
        if !self.is_seen_alive(*node_id) {
            return None;
        }

        let partitions: u32 = self
            .best()?
            .shards
            .iter()
            .filter(|shard| shard.leader == Some(*node_id))
            .map(|shard| shard.partitions)
            .sum();

        let observer = self.observer;
        Some(format!(
            "is running, but {observer} cannot reach it at its advertised address {address}, so \
             clients on this machine cannot use the {partitions} partition(s) that it leads, \
             internal ones included: {reason}"
        ))
    }

    /// Each reported problem, with the nodes that report it.
    pub fn reported_problems(&self) -> Vec<(&Problem, Vec<u64>)> {
        let mut reports: Vec<(&Problem, Vec<u64>)> = Vec::new();
        for (node, view) in &self.responses {
            let is_trusted = self.is_trusted(view);
            for problem in &view.cluster.problems {
                if !is_trusted && is_inferred(problem) {
                    continue;
                }
                match reports.iter_mut().find(|(known, _)| *known == problem) {
                    Some((_, reporters)) => reporters.push(*node),
                    None => reports.push((problem, vec![*node])),
                }
            }
        }
        reports
    }

    /// The committed index of each shard, as its leader reports it.
    pub fn committed(&self) -> BTreeMap<u32, u64> {
        let mut committed = BTreeMap::new();
        for (node, view) in &self.responses {
            for shard in &view.cluster.shards {
                if shard.leader == Some(*node)
                    && let Some(index) = shard.committed_index
                {
                    // A deposed leader may still report an older index.
                    let newest: &mut u64 = committed.entry(shard.shard).or_default();
                    *newest = index.max(*newest);
                }
            }
        }
        committed
    }

    /// The shards in which a node's replica is behind `committed`, with the number of missing
    /// entries. Returns `None` if the node does not respond.
    pub fn behind(&self, node: u64, committed: &BTreeMap<u32, u64>) -> Option<BTreeMap<u32, u64>> {
        let cluster = &self.responses.get(&node)?.cluster;

        let mut lags = BTreeMap::new();
        for shard in cluster.shards.iter().filter(|shard| shard.replicas.contains(&node)) {
            let Some(target) = committed.get(&shard.shard) else { continue };
            let missing_entries = target.saturating_sub(shard.committed_index.unwrap_or(0));
            if missing_entries > 0 {
                lags.insert(shard.shard, missing_entries);
            }
        }
        Some(lags)
    }
}

/// Whether a node infers the problem from which nodes it can reach.
pub(super) fn is_inferred(problem: &Problem) -> bool {
    matches!(
        problem,
        Problem::NoMetadataMajority { .. }
            | Problem::NoMetadataLeader
            | Problem::NoLeader { .. }
            | Problem::NoMajority { .. }
            | Problem::UnderReplicated { .. }
    )
}

async fn query_view(admin: &Admin, node: u64) -> (u64, Result<View, String>) {
    let started_at = now();
    let wall_before_ms = wall_ms();
    let query = Box::pin(async {
        admin.check_connection(NodeId::new(node)).await?;
        admin.describe_cluster_at(NodeId::new(node)).await
    });

    let response = match tokio::time::timeout(NODE_WAIT, query).await {
        Ok(Ok(cluster)) if cluster.answering_node != node => {
            Err(format!("node {} responds at that address", cluster.answering_node))
        }
        Ok(Ok(cluster)) => {
            let round_trip = started_at.elapsed();
            let one_way_ms = i64::try_from(round_trip.as_millis() / 2).unwrap_or(i64::MAX);
            let clock_ahead_ms =
                cluster.wall_ms.saturating_sub(wall_before_ms.saturating_add(one_way_ms));
            Ok(View { cluster, clock_ahead_ms, round_trip })
        }
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err(format!("no response within {NODE_WAIT:?}")),
    };
    (node, response)
}

#[expect(clippy::disallowed_methods, reason = "clocks are compared in real time")]
fn now() -> Instant {
    Instant::now()
}

/// This machine's clock, milliseconds since 1970.
pub fn wall_ms() -> i64 {
    jiff::Timestamp::now().as_millisecond()
}

#[cfg(test)]
mod tests {
    use quipu_types::ShardId;

    use super::*;
    use crate::doctor::samples;

    #[test]
    fn the_committed_index_of_a_shard_comes_from_its_leader() {
        let mut views = samples::views(3);
        samples::set_committed(&mut views, 1, 1, 50);
        samples::set_committed(&mut views, 2, 1, 40);
        let committed = views.committed();
        assert_eq!(committed[&1], 50, "node 1 leads the shard");
        assert_eq!(views.behind(1, &committed), Some(BTreeMap::new()));
        assert_eq!(views.behind(2, &committed), Some(BTreeMap::from([(1, 10)])));
        assert_eq!(views.behind(9, &committed), None);
    }

    #[test]
    fn an_isolated_node_is_no_evidence_about_the_others() {
        let mut views = samples::views(3);
        samples::isolate(&mut views, 1);
        let no_leader = Problem::NoLeader { shard: ShardId::new(2), partitions: 4 };
        let missing = [2, 3].map(NodeId::new).into();
        let cut_off = Problem::CutOff { node: NodeId::new(1), missing };
        samples::all(&mut views, |cluster| {
            if cluster.is_isolated {
                cluster.problems = vec![no_leader.clone(), cut_off.clone()];
            }
        });
        assert_eq!(views.best().map(|cluster| cluster.answering_node), Some(2));
        assert_eq!(views.reported_problems(), [(&cut_off, vec![1])]);
        views.responses.remove(&3);
        assert!(views.is_seen_alive(3), "node 2 reaches it");
        views.responses.remove(&2);
        assert_eq!(views.reported_problems().len(), 2, "there is no better view");
    }

    #[test]
    fn a_node_is_alive_if_a_majority_sees_it_as_alive() {
        let mut views = samples::views(3);
        assert!(views.is_seen_alive(2));
        samples::mark_unreachable(&mut views, 1, 2);
        assert!(views.is_seen_alive(2), "two of three nodes see it as alive");
        samples::mark_unreachable(&mut views, 3, 2);
        assert!(!views.is_seen_alive(2));
    }
}
