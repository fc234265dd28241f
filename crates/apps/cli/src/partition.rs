//! `quipu partition`: shows the progress of a partition's replicas, and moves partitions manually.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use indicatif::{HumanBytes, HumanDuration};
use quipu_client::{
    Admin, NodeId, PartitionDescription, ReplicaDescription, ReplicaRole, ShardId, SnapshotReceipt,
};
use serde::Serialize;

use crate::args::{Format, Global, PartitionVerb};
use crate::confirm::confirm;
use crate::exit::{Failure, NOT_FOUND};
use crate::output::optional;
use crate::{connect, output, racks, waiting};

/// How long a node may take to describe its replica.
const REPLICA_TIMEOUT: Duration = Duration::from_secs(4);

/// Runs the subcommand.
pub fn run(global: &Global, verb: PartitionVerb) -> anyhow::Result<()> {
    connect::block_on(async {
        let admin = connect::client(global).await?.admin();
        match verb {
            PartitionVerb::Move { topic, partitions, to, no_wait, yes } => {
                if racks::warn_of_partition_move(&admin, &topic, &partitions, to).await {
                    confirm(&topic, yes, "makes partitions depend on one rack")?;
                }

                let shard = ShardId::new(to);
                let targets: BTreeMap<u32, ShardId> =
                    partitions.into_iter().map(|index| (index, shard)).collect();
                admin.move_partitions(&topic, &targets).await?;
                if no_wait { Ok(()) } else { waiting::for_partitions(&admin, &topic).await }
            }
            PartitionVerb::Describe { topic, partition } => {
                show(global, &fetch_progress(&admin, &topic, partition).await?)
            }
        }
    })
}

/// A partition with its replicas, for scripts.
#[derive(Debug, Serialize)]
struct Progress {
    topic: String,
    partition: u32,
    shard: u32,
    leader: Option<u64>,
    is_in_sync: bool,
    replicas: Vec<Replica>,
}

#[derive(Debug, Serialize)]
struct Replica {
    node: u64,
    state: State,
    /// The error, if the node did not respond.
    problem: Option<String>,
    #[serde(flatten)]
    description: Option<ReplicaDescription>,
    /// Number of the shard's entries that the leader has and this replica has not applied.
    lag_entries: Option<u64>,
    /// Number of the partition's records that the leader has and this replica lacks.
    lag_records: Option<u64>,
    transfer: Option<Transfer>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
enum State {
    Leads,
    InSync,
    Behind,
    ReceivesSnapshot,
    Unreachable,
    /// There is no leader to compare with.
    Unknown,
}

/// The estimated progress of an incoming snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
struct Transfer {
    bytes_done: u64,
    /// Estimated from the average record size so far.
    bytes_total: Option<u64>,
    records_done: u64,
    records_total: u64,
    bytes_per_second: Option<u64>,
    /// Milliseconds until the transfer completes at this rate.
    eta_ms: Option<u64>,
}

impl Transfer {
    fn of(receipt: &SnapshotReceipt) -> Self {
        let SnapshotReceipt { bytes, records, records_missing, elapsed_ms } = *receipt;
        let records_total = records + records_missing;
        let bytes_total = mul_div(bytes, records_total, records);
        let remaining_bytes = bytes_total.map(|total| total.saturating_sub(bytes));
        Self {
            bytes_done: bytes,
            bytes_total,
            records_done: records,
            records_total,
            bytes_per_second: mul_div(bytes, 1_000, elapsed_ms),
            eta_ms: remaining_bytes
                .and_then(|remaining_bytes| mul_div(remaining_bytes, elapsed_ms, bytes)),
        }
    }
}

/// `value × factor / divisor`, or `None` if `divisor` is zero.
fn mul_div(value: u64, factor: u64, divisor: u64) -> Option<u64> {
    let product = u128::from(value) * u128::from(factor);
    let quotient = product.checked_div(divisor.into())?;
    Some(u64::try_from(quotient).unwrap_or(u64::MAX))
}

/// A node's description of its replica, or why there is none.
type Response = Result<ReplicaDescription, String>;

async fn fetch_progress(admin: &Admin, topic: &str, index: u32) -> anyhow::Result<Progress> {
    let partitions = admin.describe_topic(topic).await?.partitions;
    let Some(partition) = partitions.into_iter().find(|it| it.index == index) else {
        let message = format!("topic {topic} has no partition {index}");
        return Err(Failure::with_code(NOT_FOUND, message));
    };

    let requests = partition.replicas.iter().map(|node| async move {
        let request = admin.describe_replica(NodeId::new(*node), topic, index);
        let response = match tokio::time::timeout(REPLICA_TIMEOUT, request).await {
            Ok(response) => response.map_err(|error| error.to_string()),
            Err(_) => {
                Err(format!("no response within {REPLICA_TIMEOUT:?}; check that it is running"))
            }
        };
        (*node, response)
    });
    Ok(progress(topic, &partition, join_all(requests).await))
}

fn progress(
    topic: &str,
    partition: &PartitionDescription,
    responses_by_node: Vec<(u64, Response)>,
) -> Progress {
    // A deposed leader claims the role until it learns of the election. Its successor commits an
    // entry when it is elected, and so has the higher committed index.
    let leader = responses_by_node
        .iter()
        .filter_map(|(_, response)| response.as_ref().ok())
        .filter(|description| description.role == ReplicaRole::Leader)
        .max_by_key(|description| description.committed_index)
        .cloned();
    let replicas: Vec<Replica> = responses_by_node
        .into_iter()
        .map(|(node, response)| replica(node, response, leader.as_ref()))
        .collect();

    Progress {
        topic: topic.to_owned(),
        partition: partition.index,
        shard: partition.shard,
        leader: leader.map(|it| it.node_id).or(partition.leader),
        is_in_sync: replicas.iter().all(|it| matches!(it.state, State::Leads | State::InSync)),
        replicas,
    }
}

fn replica(node: u64, response: Response, leader: Option<&ReplicaDescription>) -> Replica {
    let description = match response {
        Ok(description) => description,
        Err(problem) => {
            return Replica {
                node,
                state: State::Unreachable,
                problem: Some(problem),
                description: None,
                lag_entries: None,
                lag_records: None,
                transfer: None,
            };
        }
    };

    let lag_entries = leader.and_then(|leader| lag(leader.last_index, description.applied_index));
    let lag_records =
        leader.and_then(|leader| lag(leader.high_watermark, description.high_watermark));
    let transfer = description.receiving.as_ref().map(Transfer::of);

    let state = if leader.is_some_and(|leader| leader.node_id == description.node_id) {
        State::Leads
    } else if transfer.is_some() {
        State::ReceivesSnapshot
    } else if lag_entries.is_none() {
        State::Unknown
    } else if lag_records == Some(0) {
        State::InSync
    } else {
        State::Behind
    };
    Replica {
        node,
        state,
        problem: None,
        description: Some(description),
        lag_entries,
        lag_records,
        transfer,
    }
}

/// How far a replica is behind the leader. A replica that reports no position has nothing yet.
fn lag(leader_position: Option<u64>, replica_position: Option<u64>) -> Option<u64> {
    Some(leader_position?.saturating_sub(replica_position.unwrap_or(0)))
}

fn show(global: &Global, progress: &Progress) -> anyhow::Result<()> {
    if global.output == Format::Json {
        return output::json(progress);
    }

    let Progress { topic, partition, shard, .. } = progress;
    if global.output == Format::Table {
        output::line(&format!("{topic}/{partition}   shard {shard}"))?;
    }
    let rows = progress.replicas.iter().map(|replica| {
        let description = replica.description.as_ref();
        vec![
            replica.node.to_string(),
            optional(description.map(|it| it.role)),
            state_name(replica.state).to_owned(),
            optional(description.and_then(|it| it.high_watermark)),
            optional(replica.lag_records),
            optional(description.and_then(|it| it.applied_index)),
            optional(replica.lag_entries),
            optional(description.map(|it| HumanBytes(it.size_bytes))),
            optional(replica.transfer.as_ref().map(format_transfer)),
        ]
    });
    let header =
        ["node", "role", "state", "end", "lag", "applied", "entries lag", "bytes", "snapshot"];
    output::rows(global, &header, rows)?;

    for replica in &progress.replicas {
        if let Some(problem) = &replica.problem {
            output::note(&format!("node {}: {problem}", replica.node));
        }
    }
    Ok(())
}

const fn state_name(state: State) -> &'static str {
    match state {
        State::Leads => "leads",
        State::InSync => "in sync",
        State::Behind => "behind",
        State::ReceivesSnapshot => "receiving a snapshot",
        State::Unreachable => "unreachable",
        State::Unknown => "unknown",
    }
}

fn format_transfer(transfer: &Transfer) -> String {
    let mut text = HumanBytes(transfer.bytes_done).to_string();
    if let Some(total) = transfer.bytes_total {
        text += &format!(" of about {}", HumanBytes(total));
    }
    if let Some(rate) = transfer.bytes_per_second {
        text += &format!(", {}/s", HumanBytes(rate));
    }
    if let Some(eta_ms) = transfer.eta_ms {
        text += &format!(", {} to go", HumanDuration(Duration::from_millis(eta_ms)));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn description(node_id: u64, role: ReplicaRole, end: u64, applied: u64) -> ReplicaDescription {
        ReplicaDescription {
            node_id,
            shard: 4,
            role,
            log_start: Some(0),
            high_watermark: Some(end),
            size_bytes: 10,
            last_index: Some(applied),
            committed_index: Some(applied),
            applied_index: Some(applied),
            receiving: None,
        }
    }

    fn partition() -> PartitionDescription {
        PartitionDescription {
            index: 2,
            shard: 4,
            leader: Some(1),
            replicas: vec![1, 2, 3],
            log_start: None,
            high_watermark: None,
            size_bytes: None,
            archive: None,
            moving_to: None,
            gaps: <_>::default(),
        }
    }

    #[test]
    fn each_replica_is_compared_with_the_one_that_leads() {
        let receipt =
            SnapshotReceipt { bytes: 1_000, records: 10, records_missing: 30, elapsed_ms: 500 };
        let behind = ReplicaDescription {
            receiving: Some(receipt),
            high_watermark: None,
            ..description(3, ReplicaRole::Learner, 0, 7)
        };
        let all = vec![
            (1, Ok(description(1, ReplicaRole::Leader, 500, 90))),
            (2, Ok(description(2, ReplicaRole::Follower, 500, 89))),
            (3, Ok(behind)),
            (4, Ok(description(4, ReplicaRole::Follower, 400, 80))),
            (5, Err("no answer".to_owned())),
        ];
        let progress = progress("fees", &partition(), all);
        let states: Vec<State> = progress.replicas.iter().map(|it| it.state).collect();
        let expected = [
            State::Leads,
            State::InSync,
            State::ReceivesSnapshot,
            State::Behind,
            State::Unreachable,
        ];
        assert_eq!(states, expected);
        assert!(!progress.is_in_sync);
        let lags: Vec<_> =
            progress.replicas.iter().map(|it| (it.lag_records, it.lag_entries)).collect();
        let pair = |records, entries| (Some(records), Some(entries));
        assert_eq!(lags, [pair(0, 0), pair(0, 1), pair(500, 83), pair(100, 10), (None, None)]);
        let transfer = progress.replicas[2].transfer.unwrap();
        assert_eq!((transfer.bytes_total, transfer.records_total), (Some(4_000), 40));
        assert_eq!((transfer.bytes_per_second, transfer.eta_ms), (Some(2_000), Some(1_500)));
        let json = serde_json::to_value(&progress).unwrap();
        assert_eq!(json["replicas"][2]["transfer"]["bytes_done"], 1_000);
        assert_eq!(json["replicas"][2]["state"], "receives-snapshot");
        assert_eq!(json["replicas"][1]["role"], "follower");
        assert_eq!(
            format_transfer(&transfer),
            "1000 B of about 3.91 KiB, 1.95 KiB/s, 2 seconds to go"
        );
    }

    #[test]
    fn a_deposed_leader_is_compared_with_its_successor() {
        let deposed = description(1, ReplicaRole::Leader, 400, 80);
        let successor = description(2, ReplicaRole::Leader, 500, 90);

        let progress = progress("fees", &partition(), vec![(1, Ok(deposed)), (2, Ok(successor))]);

        assert_eq!(progress.leader, Some(2));
        assert_eq!(progress.replicas[0].state, State::Behind);
        assert_eq!(progress.replicas[0].lag_records, Some(100));
        assert_eq!(progress.replicas[1].state, State::Leads);
        assert!(!progress.is_in_sync);
    }

    #[test]
    fn without_a_leader_no_replica_is_behind_and_a_new_transfer_has_no_estimate() {
        let alone = progress(
            "fees",
            &partition(),
            vec![(2, Ok(description(2, ReplicaRole::Candidate, 5, 5)))],
        );
        assert_eq!((alone.replicas[0].state, alone.leader), (State::Unknown, Some(1)));
        let begun = SnapshotReceipt { bytes: 0, records: 0, records_missing: 9, elapsed_ms: 0 };
        let begun = Transfer::of(&begun);
        assert_eq!((begun.bytes_total, begun.bytes_per_second, begun.eta_ms), (None, None, None));
    }
}
