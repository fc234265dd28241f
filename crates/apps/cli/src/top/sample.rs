//! The state that the nodes of a cluster report at one moment.

use std::collections::BTreeMap;
use std::future::Future;
use std::time::Duration;

use futures::future::join_all;
use quipu_client::health::Problem;
use quipu_client::{
    Admin, Client, ClusterDescription, GroupDescription, NodeId, TopicDescription, Traffic,
};
use quipu_insight::queues::{self, Status};
use quipu_types::dead_letters;
use tokio::time::Instant;

/// Timeout of each request. A response that takes longer is omitted from the view.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// One sample.
#[derive(Clone, Debug)]
pub(super) struct Sample {
    /// When it was taken.
    pub(super) taken: Instant,
    pub(super) cluster: ClusterDescription,
    /// The traffic counters of the nodes that responded.
    pub(super) traffic: BTreeMap<u64, Traffic>,
    pub(super) topics: BTreeMap<String, TopicSample>,
    pub(super) groups: Vec<GroupDescription>,
    pub(super) queues: Vec<Status>,
    /// The requests that failed and the problems of single nodes, one sentence each.
    pub(super) silent: Vec<String>,
}

/// A topic's state, merged from all nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct TopicSample {
    pub(super) topic_id: String,
    pub(super) partitions: usize,
    /// The log start and end by partition index, for the partitions that some node reported.
    pub(super) bounds: BTreeMap<u32, (u64, u64)>,
}

impl Sample {
    /// Queries every node that is alive.
    ///
    /// # Errors
    /// If no node responds.
    pub(super) async fn take(client: &Client) -> anyhow::Result<Self> {
        let admin = client.admin();
        let cluster = admin.describe_cluster().await?;
        let alive = cluster.nodes.iter().filter(|node| node.is_alive);
        let nodes: Vec<NodeId> = alive.map(|node| NodeId::new(node.node_id)).collect();

        // The client itself waits for a missing leader, and then returns the other partitions.
        let queues =
            within_time(2 * RESPONSE_TIMEOUT, async { queues::list(&client.queues(), None).await });
        let (told, groups, queues) = tokio::join!(
            join_all(nodes.iter().map(|node| ask(&admin, *node))),
            groups(&admin),
            queues
        );

        let mut sample = Self {
            taken: Instant::now(),
            cluster,
            traffic: BTreeMap::new(),
            topics: BTreeMap::new(),
            groups: Vec::new(),
            queues: Vec::new(),
            silent: Vec::new(),
        };
        for (node, told) in nodes.into_iter().zip(told) {
            match told {
                Ok((seen, topics)) => {
                    let is_news = |it: &&Problem| !sample.cluster.problems.contains(it);
                    let news = seen.problems.iter().filter(is_news);
                    sample.silent.extend(news.map(|it| format!("node {node}: {it}")));
                    sample.cluster.is_healthy &= seen.is_healthy;
                    if let Some(traffic) = seen.traffic {
                        sample.traffic.insert(node.get(), traffic);
                    }
                    for topic in &topics {
                        sample.learn(topic);
                    }
                }
                Err(why) => {
                    sample.cluster.is_healthy = false;
                    sample.silent.push(format!("node {node}: {why}"));
                }
            }
        }

        for group in groups {
            match group {
                Ok(group) => sample.groups.push(group),
                Err(why) => sample.silent.push(why),
            }
        }

        match queues {
            Ok(queues) => sample.queues = queues,
            Err(why) => sample.silent.push(format!("queues: {why}")),
        }
        sample.queues.sort_by_key(|it| it.state.urgency());
        Ok(sample)
    }

    /// Merges one node's description of a topic into the sample. Replicas differ by the entries in
    /// flight, so the highest bounds are kept.
    fn learn(&mut self, topic: &TopicDescription) {
        let known = self.topics.entry(topic.name.clone()).or_default();
        known.topic_id.clone_from(&topic.topic_id);
        known.partitions = known.partitions.max(topic.partitions.len());
        for partition in &topic.partitions {
            if let (Some(start), Some(end)) = (partition.log_start, partition.high_watermark) {
                let bounds = known.bounds.entry(partition.index).or_default();
                *bounds = (bounds.0.max(start), bounds.1.max(end));
            }
        }
    }
}

type NodeReport = (ClusterDescription, Vec<TopicDescription>);

async fn ask(admin: &Admin, node: NodeId) -> Result<NodeReport, String> {
    let both =
        async { tokio::try_join!(admin.describe_cluster_at(node), admin.list_topics_at(node)) };
    within(both).await
}

async fn groups(admin: &Admin) -> Vec<Result<GroupDescription, String>> {
    let groups = match within(admin.list_groups()).await {
        Ok(groups) => groups,
        Err(why) => return vec![Err(format!("groups: {why}"))],
    };
    let readers = groups.into_iter().filter(|group| group.group != dead_letters::GROUP);
    let described = readers.map(|group| async move {
        let described = within(admin.describe_group(&group.group)).await;
        described.map_err(|why| format!("group {}: {why}", group.group))
    });
    join_all(described).await
}

async fn within<T>(answer: impl Future<Output = quipu_client::Result<T>>) -> Result<T, String> {
    within_time(RESPONSE_TIMEOUT, answer).await
}

async fn within_time<T>(
    time: Duration,
    answer: impl Future<Output = quipu_client::Result<T>>,
) -> Result<T, String> {
    match tokio::time::timeout(time, answer).await {
        Ok(answer) => answer.map_err(|error| error.to_string()),
        Err(_) => Err(format!("no response within {} s", time.as_secs())),
    }
}
