//! The service `Backup`.

use std::time::Duration;

use quipu_broker::backup::{HOLD_MAX, Item, Read};
use quipu_proto::v1;
use quipu_types::transaction::TransactionKey;
use quipu_types::{NodeId, Offset, PartitionId, ShardId, TimestampMs};

use super::call::{Call, Handled};
use super::groups::topic_bytes;
use super::methods::Methods;
use super::refusal::Refusal;
use super::validate;

/// Maximum bytes of batches in a response of `Read`. The first batch is returned even if it is
/// larger.
const READ_BYTES_MAX: usize = 4 << 20;

pub(super) fn register(methods: &mut Methods) {
    methods.unary(begin).unary(describe).unary(read).unary(finish);
}

async fn begin(call: Call, request: v1::BeginBackupRequest) -> Handled<v1::BeginBackupResponse> {
    let hold = Duration::from_millis(request.hold_ms.into());
    if hold.is_zero() || hold > HOLD_MAX {
        return Err(Refusal::malformed("hold_ms", "it must be from 1 to 4000").into());
    }

    let point = call.caller.begin_backup(hold, call.deadline).await?;
    Ok(v1::BeginBackupResponse {
        point: point.id,
        cluster_id: point.cluster.to_string(),
        format_level: point.level.get(),
        taken_at_ms: point.taken_at.get(),
        pause_us: u64::try_from(point.pause.as_micros()).unwrap_or(u64::MAX),
        nodes: point.nodes.into_iter().map(NodeId::get).collect(),
        missing_coordinators: point.missing_coordinators.into_iter().map(ShardId::get).collect(),
        missing_shards: point.missing_shards.into_iter().map(ShardId::get).collect(),
        error: None,
    })
}

async fn describe(
    call: Call,
    request: v1::DescribeBackupRequest,
) -> Handled<v1::DescribeBackupResponse> {
    let page = call.caller.describe_backup(request.point, request.from).await?;
    let mut response = v1::DescribeBackupResponse { next: page.next, ..<_>::default() };
    let node = call.caller.broker().node();
    for item in page.items {
        add_to_page(&mut response, node, item);
    }
    Ok(response)
}

fn add_to_page(page: &mut v1::DescribeBackupResponse, node: NodeId, item: Item) {
    match item {
        Item::Settings(part) => page.settings.push(part),
        Item::Token(token) => page.valid_tokens.push(token),
        Item::Erasure(erasure) => page.erasures.push(erasure),
        Item::Topic(topic, config, record) => page.topics.push(v1::BackupTopic {
            topic_id: topic_bytes(topic.id),
            name: topic.name.to_string(),
            shards: topic.partitions.iter().map(|shard| shard.get()).collect(),
            replication: topic.replication.into(),
            was_compacted: topic.was_compacted,
            was_archived: topic.was_archived,
            tombstone_ms: config.tombstone_ms,
            retention_ms: if config.cleanup.is_deleted() { config.retention_ms } else { None },
            config: config
                .entries(topic.replication)
                .map(|entry| (entry.key.to_owned(), entry.value))
                .collect(),
            queues: topic.queues.keys().map(ToString::to_string).collect(),
            record,
        }),
        Item::Schema(id, schema) => page.schemas.push(v1::BackupSchema {
            id: id.get(),
            guid: schema.guid.to_string(),
            format: schema.format.to_string(),
            text: schema.text.clone(),
        }),
        Item::Partition(shard, partition) => page.partitions.push(v1::BackupPartition {
            topic_id: topic_bytes(partition.handle.id().topic),
            partition: partition.handle.id().index.get(),
            shard: shard.get(),
            node: node.get(),
            log_start: partition.progress.log_start().get(),
            high_watermark: partition.progress.high_watermark().get(),
            leader_epoch: partition.leader_epoch.get(),
            size_bytes: partition.handle.retained_bytes_between(
                partition.progress.log_start(),
                partition.progress.high_watermark(),
            ),
            checkpoint: partition.checkpoint,
        }),
        Item::Position(position) => page.positions.push(v1::BackupPosition {
            group: position.group.to_string(),
            topic_id: topic_bytes(position.partition.topic),
            partition: position.partition.index.get(),
            offset: position.committed.offset.get(),
            leader_epoch: position.committed.leader_epoch.get(),
            metadata: position.committed.metadata,
            committed_at_ms: position.committed.committed_at.get(),
            staged_by: position.staged_by.map(encode_transaction),
        }),
        Item::Committed(key) => page.committed.push(encode_transaction(key)),
    }
}

fn encode_transaction(key: TransactionKey) -> v1::BackupTransaction {
    v1::BackupTransaction { producer_id: key.producer.get(), number: key.number }
}

async fn read(call: Call, request: v1::ReadBackupRequest) -> Handled<v1::ReadBackupResponse> {
    let topic = validate::topic_id(&request.topic_id, || "topic_id".to_owned())?;
    let read = Read {
        point: request.point,
        shard: ShardId::new(request.shard),
        partition: PartitionId::new(topic, validate::partition(request.partition)),
        from: Offset::new(request.from),
        bytes_max: match request.max_bytes {
            0 => READ_BYTES_MAX,
            bytes => READ_BYTES_MAX.min(bytes as usize),
        },
    };

    let (batches, permit) =
        call.caller.read_backup(read, &call.fetch_quota(), call.deadline).await?;
    call.hold_until_written(permit);
    Ok(v1::ReadBackupResponse { batches, error: None })
}

async fn finish(call: Call, request: v1::FinishBackupRequest) -> Handled<v1::FinishBackupResponse> {
    if request.taken_at_ms.is_some_and(|ms| ms <= 0) {
        return Err(Refusal::malformed("taken_at_ms", "it must be after 1970").into());
    }
    call.caller
        .finish_backup(request.point, request.taken_at_ms.map(TimestampMs::new), call.deadline)
        .await?;
    Ok(v1::FinishBackupResponse::default())
}
