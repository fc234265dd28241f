//! Computes everything that is displayed as a pure function of two samples. Field names are those
//! of the JSON output.

use std::collections::BTreeMap;

use quipu_client::health::sentences;
use quipu_client::{GroupDescription, NodeDescription, NodeState};
use quipu_insight::queues::Status;
use serde::Serialize;

use super::sample::{Sample, TopicSample};
use crate::queue;

/// The cluster's activity between two samples.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct View {
    pub(super) cluster_id: String,
    pub(super) controller: Option<u64>,
    pub(super) is_healthy: bool,
    /// Time between the samples.
    pub(super) seconds: f64,
    pub(super) nodes: Vec<NodeRow>,
    pub(super) topics: Vec<TopicRow>,
    pub(super) groups: Vec<GroupRow>,
    pub(super) queues: Vec<Status>,
    /// The cluster's problems, and the requests that failed.
    pub(super) problems: Vec<String>,
}

/// A node.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct NodeRow {
    pub(super) node_id: u64,
    pub(super) address: String,
    pub(super) is_alive: bool,
    pub(super) state: String,
    /// Shards it leads.
    pub(super) leads: usize,
    /// Shards it has a replica of.
    pub(super) replicas: usize,
    /// Client traffic. `None` if the node is missing from either sample, or restarted between the
    /// samples.
    pub(super) bytes_in_per_second: Option<f64>,
    pub(super) bytes_out_per_second: Option<f64>,
}

/// A topic.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct TopicRow {
    pub(super) topic: String,
    pub(super) partitions: usize,
    /// Number of retained records.
    pub(super) records: u64,
    /// The write rate. `None` if the topic is new.
    pub(super) records_per_second: Option<f64>,
}

/// A group.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct GroupRow {
    pub(super) group: String,
    pub(super) state: String,
    pub(super) members: u32,
    pub(super) lag: u64,
    /// Age of the oldest unread record.
    pub(super) lag_ms: u64,
    /// The rate at which records are read and acknowledged. `None` if the group is new.
    pub(super) records_per_second: Option<f64>,
    /// The time until the lag reaches zero, estimated from the rate at which it shrinks. `None` if
    /// the group is not catching up.
    pub(super) catches_up_in_seconds: Option<f64>,
}

/// A table to be shown.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Table {
    pub(super) header: Vec<&'static str>,
    pub(super) rows: Vec<Vec<String>>,
    /// The indexes of the rows that need attention.
    pub(super) highlighted: Vec<usize>,
}

impl Table {
    fn new(header: Vec<&'static str>, rows: impl Iterator<Item = Vec<String>>) -> Self {
        Self { header, rows: rows.collect(), highlighted: Vec::new() }
    }
}

impl View {
    /// Computes the activity between two samples.
    pub(super) fn between(before: &Sample, now: &Sample) -> Self {
        let seconds = now.taken_at.saturating_duration_since(before.taken_at).as_secs_f64();
        let mut topics: Vec<TopicRow> = now
            .topics
            .iter()
            .map(|(name, topic)| TopicRow::new(name, before.topics.get(name), topic, seconds))
            .collect();
        // The busiest topics come first, and idle ones are sorted by name.
        topics.sort_by(|a, b| {
            let rate = |row: &TopicRow| row.records_per_second.unwrap_or(0.0);
            rate(b).total_cmp(&rate(a)).then_with(|| a.topic.cmp(&b.topic))
        });

        let earlier: BTreeMap<&str, &GroupDescription> =
            before.groups.iter().map(|group| (group.summary.group.as_str(), group)).collect();
        let mut groups: Vec<GroupRow> = now
            .groups
            .iter()
            .map(|group| {
                let before = earlier.get(group.summary.group.as_str()).copied();
                GroupRow::new(before, group, &now.topics, seconds)
            })
            .collect();
        groups.sort_by(|a, b| b.lag.cmp(&a.lag).then_with(|| a.group.cmp(&b.group)));

        let mut problems = sentences(&now.cluster.problems);
        problems.extend_from_slice(&now.problems);

        Self {
            cluster_id: now.cluster.cluster_id.clone(),
            controller: now.cluster.controller,
            is_healthy: now.cluster.is_healthy,
            seconds,
            nodes: now
                .cluster
                .nodes
                .iter()
                .map(|node| NodeRow::new(node, before, now, seconds))
                .collect(),
            topics,
            groups,
            queues: now.queues.clone(),
            problems,
        }
    }

    /// The cluster in one line.
    pub(super) fn headline(&self) -> String {
        let alive = self.nodes.iter().filter(|node| node.is_alive).count();
        let total_rate = |rate_of: fn(&NodeRow) -> Option<f64>| {
            let rates: Vec<f64> = self.nodes.iter().filter_map(rate_of).collect();
            let total = if rates.is_empty() { None } else { Some(rates.iter().sum()) };
            format_byte_rate(total)
        };
        format!(
            "{}   {} of {} nodes alive   controller {}   in {}   out {}",
            if self.is_healthy { "healthy" } else { "NOT HEALTHY" },
            alive,
            self.nodes.len(),
            self.controller.map_or_else(|| "-".to_owned(), |node| node.to_string()),
            total_rate(|node| node.bytes_in_per_second),
            total_rate(|node| node.bytes_out_per_second),
        )
    }

    /// The tables of nodes, topics and groups, and of queues if there are any.
    pub(super) fn tables(&self) -> Vec<Table> {
        let nodes = self.nodes.iter().map(|node| {
            vec![
                node.node_id.to_string(),
                node.state.clone(),
                node.leads.to_string(),
                node.replicas.to_string(),
                format_byte_rate(node.bytes_in_per_second),
                format_byte_rate(node.bytes_out_per_second),
                node.address.clone(),
            ]
        });
        let topics = self.topics.iter().map(|topic| {
            vec![
                topic.topic.clone(),
                topic.partitions.to_string(),
                topic.records.to_string(),
                format_record_rate(topic.records_per_second),
            ]
        });
        let groups = self.groups.iter().map(|group| {
            vec![
                group.group.clone(),
                group.state.clone(),
                group.members.to_string(),
                group.lag.to_string(),
                format!("{:.1} s", group.lag_ms as f64 / 1e3),
                format_record_rate(group.records_per_second),
                group.catches_up_in_seconds.map_or_else(|| "-".to_owned(), format_seconds),
            ]
        });

        let node_header = vec!["node", "state", "leads", "replicas", "in", "out", "address"];
        let topic_header = vec!["topic", "partitions", "records", "written"];
        let group_header =
            vec!["group", "state", "members", "lag", "lag time", "read", "caught up in"];

        let down = (0..self.nodes.len()).filter(|index| !self.nodes[*index].is_alive);
        let mut tables = vec![
            Table { highlighted: down.collect(), ..Table::new(node_header, nodes) },
            Table::new(topic_header, topics),
            Table::new(group_header, groups),
        ];
        if !self.queues.is_empty() {
            tables.push(Table::new(queue::header(), self.queues.iter().map(queue::row)));
        }
        tables
    }
}

impl NodeRow {
    fn new(node: &NodeDescription, before: &Sample, now: &Sample, seconds: f64) -> Self {
        let id = node.node_id;
        let shards = || now.cluster.shards.iter();
        // The counters reset when the process restarts.
        let traffic = before
            .traffic
            .get(&id)
            .zip(now.traffic.get(&id))
            .filter(|(old, new)| old.since_ms == new.since_ms);
        let liveness = if node.is_alive { "alive" } else { "down" };
        Self {
            node_id: id,
            address: node.address.clone(),
            is_alive: node.is_alive,
            state: if node.state == NodeState::Active {
                liveness.to_owned()
            } else {
                format!("{liveness}, {}", node.state)
            },
            leads: shards().filter(|shard| shard.leader == Some(id)).count(),
            replicas: shards().filter(|shard| shard.replicas.contains(&id)).count(),
            bytes_in_per_second: traffic.and_then(|(old, new)| {
                per_second(new.bytes_in.saturating_sub(old.bytes_in), seconds)
            }),
            bytes_out_per_second: traffic.and_then(|(old, new)| {
                per_second(new.bytes_out.saturating_sub(old.bytes_out), seconds)
            }),
        }
    }
}

impl TopicRow {
    fn new(name: &str, before: Option<&TopicSample>, now: &TopicSample, seconds: f64) -> Self {
        // A topic that was deleted and recreated counts as new.
        let before = before.filter(|before| before.topic_id == now.topic_id);
        Self {
            topic: name.to_owned(),
            partitions: now.partitions,
            records: now
                .bounds
                .iter()
                .map(|(index, bounds)| now.count(*index, bounds.clone()))
                .sum(),
            records_per_second: before
                .and_then(|before| per_second(records_written(before, now), seconds)),
        }
    }
}

impl GroupRow {
    fn new(
        before: Option<&GroupDescription>,
        now: &GroupDescription,
        topics: &BTreeMap<String, TopicSample>,
        seconds: f64,
    ) -> Self {
        let lag = total_lag(now);
        let lag_decrease = before.map_or(0, |before| total_lag(before).saturating_sub(lag));
        let catches_up_in_seconds = if lag == 0 {
            Some(0.0)
        } else if lag_decrease == 0 {
            None
        } else {
            per_second(lag_decrease, seconds).map(|rate| lag as f64 / rate)
        };

        Self {
            group: now.summary.group.clone(),
            state: now.summary.state().to_string(),
            members: now.summary.members,
            lag,
            lag_ms: now
                .partitions
                .iter()
                .filter_map(|partition| partition.lag_ms)
                .max()
                .unwrap_or(0),
            records_per_second: before
                .and_then(|before| per_second(records_read(before, now, topics), seconds)),
            catches_up_in_seconds,
        }
    }
}

fn total_lag(group: &GroupDescription) -> u64 {
    group.partitions.iter().filter_map(|partition| partition.lag).sum()
}

/// How far the ends advanced, in the partitions that both samples have.
fn records_written(before: &TopicSample, now: &TopicSample) -> u64 {
    let mut records = 0;
    for (index, bounds) in &now.bounds {
        if let Some(earlier) = before.bounds.get(index) {
            records += now.count(*index, earlier.end..bounds.end);
        }
    }
    records
}

/// How far the positions advanced. A position that was reset backwards counts as no progress.
fn records_read(
    before: &GroupDescription,
    now: &GroupDescription,
    topics: &BTreeMap<String, TopicSample>,
) -> u64 {
    let mut records = 0;
    for partition in &now.partitions {
        let earlier = before
            .partitions
            .iter()
            .find(|it| it.topic == partition.topic && it.partition == partition.partition);
        if let (Some(earlier), Some(position)) = (earlier, partition.committed) {
            let earlier_position = earlier.committed.or(earlier.log_start).unwrap_or(0);
            records += match topics.get(&partition.topic) {
                Some(topic) => topic.count(partition.partition, earlier_position..position),
                None => position.saturating_sub(earlier_position),
            };
        }
    }
    records
}

fn per_second(count: u64, seconds: f64) -> Option<f64> {
    if seconds > 0.0 { Some(count as f64 / seconds) } else { None }
}

fn format_record_rate(records: Option<f64>) -> String {
    records.map_or_else(|| "-".to_owned(), |records| format!("{records:.0}/s"))
}

fn format_byte_rate(bytes: Option<f64>) -> String {
    let Some(mut bytes) = bytes else { return "-".to_owned() };
    for unit in ["B", "KiB", "MiB"] {
        if bytes < 1024.0 {
            return format!("{bytes:.0} {unit}/s");
        }
        bytes /= 1024.0;
    }
    format!("{bytes:.1} GiB/s")
}

fn format_seconds(seconds: f64) -> String {
    if seconds < 120.0 {
        format!("{seconds:.0} s")
    } else if seconds < 7_200.0 {
        format!("{:.0} min", seconds / 60.0)
    } else {
        format!("{:.0} h", seconds / 3_600.0)
    }
}

#[cfg(test)]
pub(super) mod tests;
