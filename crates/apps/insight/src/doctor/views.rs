//! The cluster as each of its nodes sees it.

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, Instant};

use quipu_client::framework::leaders::NODE_WAIT;
use quipu_client::{Admin, ClusterDescription, NodeDescription, NodeId};
use quipu_types::health::Problem;

/// How long to wait for the first response from any node.
pub const CLUSTER_WAIT: Duration = Duration::from_secs(8);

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
        let known = admin.describe_cluster().await?;
        let asked = known.nodes.iter().map(|node| ask(admin, node.node_id));
        let mut views = Self { observer, ..Self::default() };
        for (node, answer) in futures::future::join_all(asked).await {
            match answer {
                Ok(view) => {
                    views.responses.insert(node, view);
                }
                Err(reason) => {
                    views.silent.insert(node, reason);
                }
            }
        }

        if views.responses.is_empty() {
            // No advertised address works, but a bootstrap address does. Its node stays silent,
            // because clients can neither publish nor read through that address.
            let view = View { cluster: known, clock_ahead_ms: 0, round_trip: Duration::ZERO };
            views.responses.insert(view.cluster.answering_node, view);
        }
        Ok(views)
    }

    /// Whether a view counts as evidence about other nodes. That of an isolated node counts only if
    /// there is no better one.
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
        let (yes, no): (Vec<bool>, Vec<bool>) = reports.partition(|is_alive| *is_alive);
        yes.len() > no.len()
    }

    /// What it means for clients if a node runs, but is silent at its advertised address.
    pub fn out_of_reach(&self, node: &NodeDescription) -> Option<String> {
        let NodeDescription { node_id, address, .. } = node;
        let reason = self.silent.get(node_id).filter(|_| self.is_seen_alive(*node_id))?;
        let led = self.best()?.shards.iter().filter(|shard| shard.leader == Some(*node_id));
        let partitions: u32 = led.map(|shard| shard.partitions).sum();

        let observer = self.observer;
        Some(format!(
            "is running, but {observer} cannot reach it at its advertised address {address}, so \
             clients on this machine cannot use the {partitions} partition(s) that it leads, \
             internal ones included: {reason}"
        ))
    }

    /// Each reported problem, with the nodes that report it.
    pub fn reported_problems(&self) -> Vec<(&Problem, Vec<u64>)> {
        let mut told: Vec<(&Problem, Vec<u64>)> = Vec::new();
        for (node, view) in &self.responses {
            let is_trusted = self.is_trusted(view);
            let counts = |it: &&Problem| is_trusted || !is_inferred(it);
            for problem in view.cluster.problems.iter().filter(counts) {
                match told.iter_mut().find(|(known, _)| *known == problem) {
                    Some((_, by)) => by.push(*node),
                    None => told.push((problem, vec![*node])),
                }
            }
        }
        told
    }

    /// The committed index of each shard, as its leader reports it.
    pub fn committed(&self) -> BTreeMap<u32, u64> {
        let led = self.responses.iter().flat_map(|(node, view)| {
            let led = view.cluster.shards.iter().filter(|shard| shard.leader == Some(*node));
            led.filter_map(|shard| Some((shard.shard, shard.committed_index?)))
        });

        let mut committed = BTreeMap::new();
        for (shard, index) in led {
            let newest: &mut u64 = committed.entry(shard).or_default();
            *newest = index.max(*newest);
        }
        committed
    }

    /// The shards in which a node's replica is behind `committed`, with the number of missing
    /// entries. Returns `None` if the node does not respond.
    pub fn behind(&self, node: u64, committed: &BTreeMap<u32, u64>) -> Option<BTreeMap<u32, u64>> {
        let cluster = &self.responses.get(&node)?.cluster;
        let held = cluster.shards.iter().filter(|shard| shard.replicas.contains(&node));
        let behind = held.filter_map(|shard| {
            let target = committed.get(&shard.shard)?;
            let lacks = target.saturating_sub(shard.committed_index.unwrap_or(0));
            (lacks > 0).then_some((shard.shard, lacks))
        });
        Some(behind.collect())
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

async fn ask(admin: &Admin, node: u64) -> (u64, Result<View, String>) {
    let begun = now();
    let wall_before = wall_ms();
    let asked = Box::pin(async {
        admin.check_connection(NodeId::new(node)).await?;
        admin.describe_cluster_at(NodeId::new(node)).await
    });

    let answer = match tokio::time::timeout(NODE_WAIT, asked).await {
        Ok(Ok(cluster)) if cluster.answering_node != node => {
            Err(format!("node {} responds at that address", cluster.answering_node))
        }
        Ok(Ok(cluster)) => {
            let round_trip = begun.elapsed();
            let half = i64::try_from(round_trip.as_millis() / 2).unwrap_or(i64::MAX);
            let clock_ahead_ms = cluster.wall_ms.saturating_sub(wall_before.saturating_add(half));
            Ok(View { cluster, clock_ahead_ms, round_trip })
        }
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err(format!("no response within {NODE_WAIT:?}")),
    };
    (node, answer)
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
