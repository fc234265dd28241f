//! The requests of `quipu.v1.Cluster` that describe the cluster, transfer leadership or finalize a
//! format level.

use quipu_broker::cluster::ShardView;
use quipu_broker::describe_replica::{ReplicaView, Role};
use quipu_broker::{Full, NodeWarning};
use quipu_proto::v1;
use quipu_types::{FormatLevel, LogIndex, NodeId, ShardId};

use super::context::Context;
use super::refusal::Refusal;
use super::{error_map, metadata, nodes, validate};

/// Returns an overview of the cluster for operators.
pub(super) async fn describe(
    context: Context,
    request: v1::DescribeClusterRequest,
) -> Result<v1::DescribeClusterResponse, Refusal> {
    let (cluster, warnings) = context.caller.describe_cluster().await?;
    let warning = |NodeWarning { kind, problem, advice, is_accepted }| v1::NodeWarning {
        kind: kind.to_owned(),
        problem,
        advice,
        is_accepted,
    };
    let build_digest = if request.with_build_digest { build_digest().await } else { None };
    Ok(v1::DescribeClusterResponse {
        build_digest: build_digest.unwrap_or_default(),
        cluster_id: cluster.cluster.to_string(),
        answering_node: cluster.answering.get(),
        is_isolated: cluster.is_isolated,
        controller_node: cluster.controller.map(NodeId::get),
        nodes: cluster.nodes.into_iter().map(metadata::node).collect(),
        shards: cluster.shards.into_iter().map(shard).collect(),
        topics: count(cluster.topics),
        partitions: count(cluster.partitions),
        is_healthy: cluster.problems.is_empty(),
        problems: cluster.problems,
        planned_moves: cluster.planned.into_iter().map(nodes::replica_move).collect(),
        removed_nodes: cluster.removed.into_iter().map(NodeId::get).collect(),
        warnings: warnings.into_iter().map(warning).collect(),
        format_level: cluster.level.get(),
        wall_ms: cluster.wall_ms,
        storage_full: cluster.full.map(|Full { free, required }| v1::StorageFull {
            free_bytes: free,
            required_bytes: required,
        }),
        traffic: Some(v1::Traffic {
            bytes_in: cluster.traffic.bytes_in,
            bytes_out: cluster.traffic.bytes_out,
            since_ms: cluster.traffic.since_ms,
        }),
    })
}

async fn build_digest() -> Option<String> {
    // Concurrent first requests wait here, and not on the threads that storage needs.
    static TURN: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    let turn = TURN.lock().await;
    let digest = quipu_runtime::run_blocking(move || (crate::build_digest(), turn).0).await.ok()?;
    digest.inspect_err(|error| tracing::warn!(%error, "cannot read the node's executable")).ok()
}

fn shard(shard: ShardView) -> v1::ShardDescription {
    v1::ShardDescription {
        shard: shard.shard.get(),
        leader_node: shard.leader.map(NodeId::get),
        term: shard.term.get(),
        replica_nodes: shard.replicas.into_iter().map(NodeId::get).collect(),
        committed_index: shard.committed.map(LogIndex::get),
        applied_index: shard.applied.map(LogIndex::get),
        partitions: count(shard.partitions),
        leaving_nodes: shard.leaving.into_iter().map(NodeId::get).collect(),
        voter_nodes: shard.voters.into_iter().map(NodeId::get).collect(),
        is_empty: shard.is_empty,
    }
}

fn count(items: usize) -> u32 {
    u32::try_from(items).unwrap_or(u32::MAX)
}

/// Describes the progress of this node's replica of a partition.
pub(super) async fn describe_replica(
    context: Context,
    request: v1::DescribeReplicaRequest,
) -> Result<v1::DescribeReplicaResponse, Refusal> {
    let index = validate::partition(request.partition);
    let deadline = context.deadline(0);
    let node_id = context.caller.node().get();
    Ok(match context.caller.describe_replica(&request.topic, index, deadline).await {
        Ok(view) => response(node_id, &view),
        Err(error) => v1::DescribeReplicaResponse {
            node_id,
            error: Some(error_map::error(&error)),
            ..v1::DescribeReplicaResponse::default()
        },
    })
}

fn response(node_id: u64, view: &ReplicaView) -> v1::DescribeReplicaResponse {
    let progress = view.stored.map(|(progress, _)| progress);
    let receiving = view.receiving.map(|receipt| v1::SnapshotReceipt {
        bytes: receipt.bytes,
        records: receipt.records,
        records_missing: receipt.missing,
        elapsed_ms: u64::try_from(receipt.elapsed.as_millis()).unwrap_or(u64::MAX),
    });
    let index = |entry: Option<quipu_types::EntryId>| entry.map(|entry| entry.index.get());
    v1::DescribeReplicaResponse {
        node_id,
        shard: view.shard.get(),
        role: role(view.role).into(),
        log_start: progress.map(|progress| progress.log_start().get()),
        high_watermark: progress.map(|progress| progress.high_watermark().get()),
        size_bytes: view.stored.map_or(0, |(_, bytes)| bytes),
        last_index: index(view.positions.last),
        committed_index: index(view.positions.committed),
        applied_index: index(view.positions.applied),
        receiving,
        error: None,
    }
}

const fn role(role: Role) -> v1::ReplicaRole {
    match role {
        Role::Leader { .. } => v1::ReplicaRole::Leader,
        Role::Follower => v1::ReplicaRole::Follower,
        Role::Learner => v1::ReplicaRole::Learner,
        Role::Candidate => v1::ReplicaRole::Candidate,
        Role::Stopped => v1::ReplicaRole::Stopped,
    }
}

/// Returns the checksum of this node's replica of a partition.
pub(super) async fn partition_checksum(
    context: Context,
    request: v1::PartitionChecksumRequest,
) -> Result<v1::PartitionChecksumResponse, Refusal> {
    let index = validate::partition(request.partition);
    let deadline = context.deadline(0);
    let read = context.caller.partition_checksum(&request.topic, index, deadline).await;
    let node_id = context.caller.node().get();
    Ok(match read {
        Ok((progress, crc32c)) => v1::PartitionChecksumResponse {
            node_id,
            log_start: progress.log_start().get(),
            high_watermark: progress.high_watermark().get(),
            crc32c,
            error: None,
        },
        Err(error) => v1::PartitionChecksumResponse {
            node_id,
            error: Some(error_map::error(&error)),
            ..v1::PartitionChecksumResponse::default()
        },
    })
}

/// Transfers the leadership of a shard to another node.
pub(super) async fn transfer_leader(
    context: Context,
    request: v1::TransferLeaderRequest,
) -> Result<v1::TransferLeaderResponse, Refusal> {
    let (shard, node) = (ShardId::new(request.shard), NodeId::new(request.to_node));
    let transferred = context.caller.transfer_leader(shard, node, context.deadline(0)).await;
    Ok(v1::TransferLeaderResponse {
        error: transferred.err().map(|error| error_map::error(&error)),
    })
}

/// Changes this node's log filter for a limited time.
pub(super) async fn set_log_filter(
    context: Context,
    request: v1::SetLogFilterRequest,
) -> Result<v1::SetLogFilterResponse, Refusal> {
    let duration = std::time::Duration::from_millis(request.duration_ms);
    Ok(match context.caller.set_log_filter(&request.filter, duration).await {
        Ok(filter) => v1::SetLogFilterResponse { filter, error: None },
        Err(error) => {
            v1::SetLogFilterResponse { error: Some(error_map::error(&error)), ..<_>::default() }
        }
    })
}

/// Handles a request to finalize a format level.
pub(super) async fn finalize_level(
    context: Context,
    request: v1::FinalizeLevelRequest,
) -> Result<v1::FinalizeLevelResponse, Refusal> {
    let deadline = context.deadline(request.timeout_ms);
    let level = (request.level != 0).then(|| FormatLevel::new(request.level));
    let finalized = context.caller.finalize_level(level, request.validate_only, deadline).await;
    Ok(match finalized {
        Ok(finalized) => v1::FinalizeLevelResponse {
            level_before: finalized.before.get(),
            level: finalized.level.get(),
            error: None,
        },
        Err(error) => v1::FinalizeLevelResponse {
            error: Some(error_map::error(&error)),
            ..v1::FinalizeLevelResponse::default()
        },
    })
}
