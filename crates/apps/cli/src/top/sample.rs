//! The state that the nodes of a cluster report at one moment.

use std::collections::BTreeMap;
use std::future::Future;
use std::ops::Range;
use std::time::Duration;

use futures::future::join_all;
use quipu_client::{
    Admin, Client, ClusterDescription, GroupDescription, NodeId, TopicDescription, Traffic,
};
use quipu_insight::queues::{self, Status};
use quipu_types::{OffsetGaps, dead_letters};
use tokio::time::Instant;

/// Timeout of each request. A response that takes longer is omitted from the view.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// One sample.
#[derive(Clone, Debug)]
pub(super) struct Sample {
    /// When it was taken.
    pub(super) taken_at: Instant,
    pub(super) cluster: ClusterDescription,
    /// The traffic counters of the nodes that responded.
    pub(super) traffic: BTreeMap<u64, Traffic>,
    pub(super) topics: BTreeMap<String, TopicSample>,
    pub(super) groups: Vec<GroupDescription>,
    pub(super) queues: Vec<Status>,
    /// The requests that failed and the problems of single nodes, one sentence each.
    pub(super) problems: Vec<String>,
    /// Whether figures of topics, groups or queues are missing. Those of a silent node may have
    /// come from other replicas.
    pub(super) is_partial: bool,
}

/// A topic's state, merged from all nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct TopicSample {
    pub(super) topic_id: String,
    pub(super) partitions: usize,
    /// The log start and end by partition index, for the partitions that some node reported.
    pub(super) bounds: BTreeMap<u32, Range<u64>>,
    pub(super) gaps: BTreeMap<u32, OffsetGaps>,
}

impl TopicSample {
    /// How many of these offsets of a partition are in no gap.
    pub(super) fn count(&self, partition: u32, offsets: Range<u64>) -> u64 {
        self.gaps.get(&partition).cloned().unwrap_or_default().count(offsets)
    }
}

impl Sample {
    /// Queries every node that is alive.
    ///
    /// # Errors
    /// If no node responds.
    pub(super) async fn take(client: &Client) -> anyhow::Result<Self> {
        let admin = client.admin();
        let cluster = admin.describe_cluster().await?;
        let nodes: Vec<NodeId> = cluster
            .nodes
            .iter()
            .filter(|node| node.is_alive)
            .map(|node| NodeId::new(node.node_id))
            .collect();

        // Allow twice the usual time. If a leader is missing, the client first waits for it, and
        // only then returns the figures of the other partitions.
        let queues = with_timeout(2 * RESPONSE_TIMEOUT, async {
            queues::list(&client.queues(), None).await
        });
        let (reports, groups, queues) = tokio::join!(
            join_all(nodes.iter().map(|node| query_node(&admin, *node))),
            describe_groups(&admin),
            queues
        );

        let is_complete = reports.iter().any(Result::is_ok)
            && groups.iter().all(|it| it.as_ref().is_ok_and(has_all_lags))
            && queues.as_ref().is_ok_and(|all| all.iter().all(|it| it.unavailable.is_empty()));
        let mut sample = Self {
            taken_at: Instant::now(),
            cluster,
            traffic: BTreeMap::new(),
            topics: BTreeMap::new(),
            groups: Vec::new(),
            queues: Vec::new(),
            problems: Vec::new(),
            is_partial: !is_complete,
        };
        for (node, report) in nodes.into_iter().zip(reports) {
            match report {
                Ok(report) => sample.merge_report(node, report),
                Err(why) => {
                    sample.cluster.is_healthy = false;
                    sample.problems.push(format!("node {node}: {why}"));
                }
            }
        }

        sample.is_partial |= sample.topics.values().any(|it| it.bounds.len() < it.partitions);

        for group in groups {
            match group {
                Ok(group) => {
                    if !has_all_lags(&group) {
                        let name = &group.summary.group;
                        sample
                            .problems
                            .push(format!("group {name}: its lag lacks some partitions"));
                    }
                    sample.groups.push(group);
                }
                Err(why) => sample.problems.push(why),
            }
        }

        match queues {
            Ok(queues) => sample.queues = queues,
            Err(why) => sample.problems.push(format!("queues: {why}")),
        }
        sample.queues.sort_by_key(|it| it.state.urgency());
        Ok(sample)
    }

    fn merge_report(&mut self, node: NodeId, NodeReport { cluster, topics }: NodeReport) {
        for problem in &cluster.problems {
            if !self.cluster.problems.contains(problem) {
                self.problems.push(format!("node {node}: {problem}"));
            }
        }
        self.cluster.is_healthy &= cluster.is_healthy;

        if let Some(traffic) = cluster.traffic {
            self.traffic.insert(node.get(), traffic);
        }
        for topic in &topics {
            self.merge_topic(topic);
        }
    }

    /// Merges one node's description of a topic into the sample. Replicas differ by the entries in
    /// flight, so the highest bounds are kept.
    fn merge_topic(&mut self, topic: &TopicDescription) {
        let known = self.topics.entry(topic.name.clone()).or_default();
        known.topic_id.clone_from(&topic.topic_id);
        known.partitions = known.partitions.max(topic.partitions.len());
        for partition in &topic.partitions {
            if let (Some(start), Some(end)) = (partition.log_start, partition.high_watermark) {
                let bounds = known.bounds.entry(partition.index).or_default();
                bounds.start = bounds.start.max(start);
                bounds.end = bounds.end.max(end);
                known.gaps.insert(partition.index, partition.gaps.clone());
            }
        }
    }
}

/// A position in a deleted topic, whose name is empty, needs no lag.
fn has_all_lags(group: &GroupDescription) -> bool {
    group.partitions.iter().all(|it| it.lag.is_some() || it.topic.is_empty())
}

/// The cluster and its topics as one node sees them.
struct NodeReport {
    cluster: ClusterDescription,
    topics: Vec<TopicDescription>,
}

async fn query_node(admin: &Admin, node: NodeId) -> Result<NodeReport, String> {
    let requests =
        async { tokio::try_join!(admin.describe_cluster_at(node), admin.list_topics_at(node)) };
    let (cluster, topics) = with_default_timeout(requests).await?;
    Ok(NodeReport { cluster, topics })
}

async fn describe_groups(admin: &Admin) -> Vec<Result<GroupDescription, String>> {
    let groups = match with_default_timeout(admin.list_groups()).await {
        Ok(groups) => groups,
        Err(why) => return vec![Err(format!("groups: {why}"))],
    };
    let readers = groups.into_iter().filter(|group| group.group != dead_letters::GROUP);
    let requests = readers.map(|group| async move {
        with_default_timeout(admin.describe_group(&group.group))
            .await
            .map_err(|why| format!("group {}: {why}", group.group))
    });
    join_all(requests).await
}

async fn with_default_timeout<T>(
    request: impl Future<Output = quipu_client::Result<T>>,
) -> Result<T, String> {
    with_timeout(RESPONSE_TIMEOUT, request).await
}

async fn with_timeout<T>(
    time: Duration,
    request: impl Future<Output = quipu_client::Result<T>>,
) -> Result<T, String> {
    match tokio::time::timeout(time, request).await {
        Ok(response) => response.map_err(|error| error.to_string()),
        Err(_) => Err(format!("no response within {} s", time.as_secs())),
    }
}
