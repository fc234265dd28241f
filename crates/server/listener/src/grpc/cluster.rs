//! The requests of `quipu.v1.Cluster` that describe the cluster, transfer leadership or finalize a
//! format level.

use quipu_broker::cluster::ShardView;
use quipu_broker::replica::{ReplicaView, Role};
use quipu_broker::{DiskUsage, Full};
use quipu_proto::v1;
use quipu_types::{FormatLevel, LogIndex, NodeId, ShardId};

use super::call::{Call, Handled};
use super::methods::Methods;
use super::{error_map, metadata, nodes, validate};

/// Adds the handlers of this file.
pub(super) fn register(methods: &mut Methods) {
    methods.unary(describe).unary(describe_replica).unary(partition_checksum);
    methods.unary(transfer_leader).unary(set_log_filter).unary(finalize_level);
}

/// Returns an overview of the cluster for operators.
async fn describe(
    call: Call,
    request: v1::DescribeClusterRequest,
) -> Handled<v1::DescribeClusterResponse> {
    let (cluster, warnings) = call.caller.describe_cluster().await?;
    let build_digest = if request.with_build_digest { build_digest().await } else { None };

    Ok(v1::DescribeClusterResponse {
        build_digest: build_digest.unwrap_or_default(),
        cluster_id: cluster.cluster.to_string(),
        answering_node: cluster.answering.get(),
        is_isolated: cluster.is_isolated,
        last_backup_ms: cluster.last_backup_ms,
        controller_node: cluster.controller.map(NodeId::get),
        nodes: cluster.nodes.into_iter().map(metadata::encode_node).collect(),
        shards: cluster.shards.into_iter().map(encode_shard).collect(),
        topics: saturating_count(cluster.topics),
        partitions: saturating_count(cluster.partitions),
        is_healthy: cluster.problems.is_empty(),
        problems: cluster.problems.into_iter().map(Into::into).collect(),
        planned_moves: cluster.planned.into_iter().map(nodes::encode_move).collect(),
        removed_nodes: cluster.removed.into_iter().map(NodeId::get).collect(),
        warnings: warnings.into_iter().map(Into::into).collect(),
        format_level: cluster.level.get(),
        wall_ms: cluster.wall_ms,
        time_ms: Some(cluster.time_ms),
        kafka_addresses: cluster.kafka_addresses,
        revoked_certificates: cluster.revoked_certificates,
        storage_full: cluster.full.map(|Full { free, required, is_journal }| v1::StorageFull {
            free_bytes: free,
            required_bytes: required,
            is_journal,
        }),
        data_disk: cluster.data_disk.map(encode_disk),
        journal_disk: cluster.journal_disk.map(encode_disk),
        traffic: Some(v1::Traffic {
            bytes_in: cluster.traffic.bytes_in,
            bytes_out: cluster.traffic.bytes_out,
            since_ms: cluster.traffic.since_ms,
        }),
    })
}

fn encode_disk(DiskUsage { free, required, total }: DiskUsage) -> v1::DiskUsage {
    v1::DiskUsage { free_bytes: free, required_bytes: required, total_bytes: total }
}

/// The digest of the executable. The rest of a description is useful without it, so a failure is
/// only logged.
async fn build_digest() -> Option<String> {
    // The first computation reads the whole executable. Concurrent requests wait for it on this
    // lock, so that they do not each occupy a blocking thread, which storage needs.
    static LOCK: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    let guard = LOCK.lock().await;
    let job = quipu_runtime::run_blocking(move || {
        // The job holds the lock, because it continues if its client disconnects.
        let _guard = guard;
        crate::build_digest()
    });

    // A job is lost only after a panic, or while the node stops.
    match job.await.ok()? {
        Ok(digest) => Some(digest),
        Err(error) => {
            tracing::warn!(%error, "cannot read the node's executable");
            None
        }
    }
}

fn encode_shard(shard: ShardView) -> v1::ShardDescription {
    v1::ShardDescription {
        shard: shard.shard.get(),
        leader_node: shard.leader.map(NodeId::get),
        term: shard.term.get(),
        replica_nodes: shard.replicas.into_iter().map(NodeId::get).collect(),
        committed_index: shard.committed.map(LogIndex::get),
        applied_index: shard.applied.map(LogIndex::get),
        partitions: saturating_count(shard.partitions),
        leaving_nodes: shard.leaving.into_iter().map(NodeId::get).collect(),
        voter_nodes: shard.voters.into_iter().map(NodeId::get).collect(),
        is_empty: shard.is_empty,
    }
}

fn saturating_count(items: usize) -> u32 {
    u32::try_from(items).unwrap_or(u32::MAX)
}

/// Describes the progress of this node's replica of a partition.
async fn describe_replica(
    call: Call,
    request: v1::DescribeReplicaRequest,
) -> Handled<v1::DescribeReplicaResponse> {
    let index = validate::partition(request.partition);
    let node_id = call.caller.node().get();
    Ok(match call.caller.describe_replica(&request.topic, index, call.deadline).await {
        Ok(view) => encode_replica(node_id, &view),
        Err(error) => v1::DescribeReplicaResponse {
            node_id,
            error: Some(error_map::error(&error)),
            ..v1::DescribeReplicaResponse::default()
        },
    })
}

fn encode_replica(node_id: u64, view: &ReplicaView) -> v1::DescribeReplicaResponse {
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
        role: encode_role(view.role).into(),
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

const fn encode_role(role: Role) -> v1::ReplicaRole {
    match role {
        Role::Leader { .. } => v1::ReplicaRole::Leader,
        Role::Follower => v1::ReplicaRole::Follower,
        Role::Learner => v1::ReplicaRole::Learner,
        Role::Candidate => v1::ReplicaRole::Candidate,
        Role::Stopped => v1::ReplicaRole::Stopped,
    }
}

/// Returns the checksum of this node's replica of a partition.
async fn partition_checksum(
    call: Call,
    request: v1::PartitionChecksumRequest,
) -> Handled<v1::PartitionChecksumResponse> {
    let index = validate::partition(request.partition);
    let result = call.caller.partition_checksum(&request.topic, index, call.deadline).await;
    let node_id = call.caller.node().get();
    Ok(match result {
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
async fn transfer_leader(
    call: Call,
    request: v1::TransferLeaderRequest,
) -> Handled<v1::TransferLeaderResponse> {
    let shard = ShardId::new(request.shard);
    let node = NodeId::new(request.to_node);
    call.caller.transfer_leader(shard, node, call.deadline).await?;
    Ok(v1::TransferLeaderResponse::default())
}

/// Changes this node's log filter for a limited time.
async fn set_log_filter(
    call: Call,
    request: v1::SetLogFilterRequest,
) -> Handled<v1::SetLogFilterResponse> {
    let duration = std::time::Duration::from_millis(request.duration_ms);
    let filter = call.caller.set_log_filter(&request.filter, duration).await?;
    Ok(v1::SetLogFilterResponse { filter, error: None })
}

/// Handles a request to finalize a format level.
async fn finalize_level(
    call: Call,
    request: v1::FinalizeLevelRequest,
) -> Handled<v1::FinalizeLevelResponse> {
    let level = if request.level == 0 { None } else { Some(FormatLevel::new(request.level)) };
    let finalized = call.caller.finalize_level(level, request.validate_only, call.deadline).await?;
    Ok(v1::FinalizeLevelResponse {
        level_before: finalized.before.get(),
        level: finalized.level.get(),
        error: None,
    })
}
