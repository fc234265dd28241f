//! The problems that the nodes report, as an explanation for another command's result.

use std::time::Duration;

use futures::future::join_all;
use quipu_client::Admin;
use quipu_client::health::Problem;
use quipu_types::NodeId;
use tokio::time::timeout;

use crate::queues::{Figures, State, Status};

/// An explanation must not delay its command for long.
const NODE_TIMEOUT: Duration = Duration::from_secs(1);

/// One line for each relevant problem.
pub async fn reported(admin: &Admin, is_relevant: fn(&Problem) -> bool) -> Vec<String> {
    let mut lines = Vec::new();
    for (node, problem) in query(admin).await {
        if is_relevant(&problem) {
            lines.push(describe(node, &problem));
        }
    }
    lines
}

/// Marks the queues as stuck whose records wait while their topic cannot be read, and returns why.
pub async fn check_reads(admin: &Admin, queues: &mut [Status]) -> Vec<String> {
    if !queues.iter().any(is_waiting) {
        return Vec::new();
    }
    let problems = Box::pin(query(admin)).await;
    mark_stuck(queues, &problems)
}

fn is_waiting(queue: &Status) -> bool {
    matches!(queue.state, State::Behind | State::Stuck)
        || queue.total.retrying > 0
        || queue.partitions.iter().any(|partition| awaits_admission(&partition.figures))
}

/// A backlog behind ready or locked records is normal, and no reason to query every node.
const fn awaits_admission(partition: &Figures) -> bool {
    partition.backlog > 0 && partition.ready == 0 && partition.locked == 0
}

fn mark_stuck(queues: &mut [Status], problems: &[(NodeId, Problem)]) -> Vec<String> {
    let mut lines = Vec::new();
    for (node, problem) in problems {
        let Problem::QueueReadFailed { topic, .. } = problem else { continue };
        let is_affected = |queue: &Status| queue.topic == topic.as_str() && is_waiting(queue);
        if queues.iter().any(is_affected) {
            lines.push(describe(*node, problem));
        }

        for queue in &mut *queues {
            if is_affected(queue) && queue.state != State::Unknown {
                queue.state = queue.state.min(State::Stuck);
            }
        }
    }
    lines
}

fn describe(node: NodeId, problem: &Problem) -> String {
    format!("node {node}: {}", problem.what())
}

/// Omits the nodes that deny the request or are slow.
async fn query(admin: &Admin) -> Vec<(NodeId, Problem)> {
    let Ok(Ok(cluster)) = timeout(NODE_TIMEOUT, Box::pin(admin.describe_cluster())).await else {
        return Vec::new();
    };
    let mut requests = Vec::new();
    for node in cluster.nodes.iter().filter(|it| it.is_alive) {
        requests.push(timeout(NODE_TIMEOUT, admin.describe_cluster_at(NodeId::new(node.node_id))));
    }

    let mut problems = Vec::new();
    for response in join_all(requests).await {
        let Ok(Ok(view)) = response else { continue };
        let node = NodeId::new(view.answering_node);
        problems.extend(view.problems.into_iter().map(|problem| (node, problem)));
    }
    problems
}

#[cfg(test)]
mod tests {
    use quipu_types::PartitionIndex;

    use super::*;
    use crate::queues::Partition;

    #[test]
    fn a_backlog_is_suspect_only_in_a_partition_without_ready_or_locked_records() {
        for (backlog, ready, locked, expected) in
            [(0, 0, 0, false), (9, 1, 0, false), (9, 0, 1, false), (9, 0, 0, true)]
        {
            let figures = Figures { backlog, ready, locked, ..Figures::default() };
            let partition =
                Partition { partition: 0, cursor: 0, floor: 0, figures, oldest: Vec::new() };
            let queue = Status { total: figures, partitions: vec![partition], ..Status::default() };

            assert_eq!(is_waiting(&queue), expected, "{figures:?}");
        }
    }

    #[test]
    fn a_failed_read_explains_only_the_waiting_queues_of_its_topic() {
        let problems = ["fees", "other"].map(|topic| {
            let problem = Problem::QueueReadFailed {
                topic: topic.parse().unwrap(),
                partition: PartitionIndex::new(0),
                reason: "REASON".to_owned(),
            };
            (NodeId::new(2), problem)
        });
        let mut queues =
            [("fees", State::Behind), ("fees", State::Empty), ("cases", State::Behind)].map(
                |(topic, state)| Status { topic: topic.to_owned(), state, ..Status::default() },
            );

        let lines = mark_stuck(&mut queues, &problems);
        assert_eq!(lines, ["node 2: queues cannot read partition fees/0 on this node: REASON"]);
        assert_eq!(queues.map(|it| it.state), [State::Stuck, State::Empty, State::Behind]);
    }
}
