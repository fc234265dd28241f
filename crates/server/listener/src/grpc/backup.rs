//! The service `Backup`.

use std::time::Duration;

use bytes::Bytes;
use quipu_broker::backup::{HOLD_MAX, Item, Read};
use quipu_proto::v1;
use quipu_types::transaction::TransactionKey;
use quipu_types::{NodeId, Offset, PartitionId, ShardId, TimestampMs, TopicId};

use super::call::{Call, Handled};
use super::methods::Methods;
use super::refusal::Refusal;
use super::validate;

/// The size of a response of `Read`, unless its first batch is larger.
const READ_BYTES_MAX: usize = 1 << 20;

pub(super) fn register(methods: &mut Methods) {
    methods.unary(begin).unary(describe).unary(read).unary(finish);
}

async fn begin(call: Call, it: v1::BeginBackupRequest) -> Handled<v1::BeginBackupResponse> {
    let hold = Duration::from_millis(it.hold_ms.into());
    if hold.is_zero() || hold > HOLD_MAX {
        return Err(Refusal::malformed("hold_ms", "it must be from 1 to 2000").into());
    }

    let point = call.caller.begin_backup(hold, call.deadline).await?;
    Ok(v1::BeginBackupResponse {
        point: point.id,
        cluster_id: point.cluster.to_string(),
        format_level: point.level.get(),
        taken_at_ms: point.taken_at.get(),
        pause_us: u64::try_from(point.pause.as_micros()).unwrap_or(u64::MAX),
        nodes: point.nodes.into_iter().map(NodeId::get).collect(),
        error: None,
    })
}

async fn describe(
    call: Call,
    it: v1::DescribeBackupRequest,
) -> Handled<v1::DescribeBackupResponse> {
    let page = call.caller.describe_backup(it.point, it.from).await?;
    let mut response = v1::DescribeBackupResponse { next: page.next, ..<_>::default() };
    let node = call.caller.broker().node();
    for item in page.items {
        add(&mut response, node, item);
    }
    Ok(response)
}

fn add(page: &mut v1::DescribeBackupResponse, node: NodeId, item: Item) {
    let id = |topic: TopicId| Bytes::copy_from_slice(&topic.to_bytes());
    let transaction = |key: TransactionKey| v1::BackupTransaction {
        producer_id: key.producer.get(),
        number: key.number,
    };

    match item {
        Item::Settings(part) => page.settings.push(part),
        Item::Token(token) => page.valid_tokens.push(token),
        Item::Erasure(erasure) => page.erasures.push(erasure),
        Item::Topic(topic, config, record) => page.topics.push(v1::BackupTopic {
            topic_id: id(topic.id),
            name: topic.name.to_string(),
            shards: topic.partitions.iter().map(|shard| shard.get()).collect(),
            replication: topic.replication.into(),
            was_compacted: topic.was_compacted,
            tombstone_ms: config.tombstone_ms,
            retention_ms: config.retention_ms.filter(|_| config.cleanup.is_deleted()),
            config: config.entries(topic.replication).map(|it| (it.0.to_owned(), it.1)).collect(),
            queues: topic.queues.keys().map(ToString::to_string).collect(),
            record,
        }),
        Item::Schema(id, schema) => page.schemas.push(v1::BackupSchema {
            id: id.get(),
            guid: schema.guid.to_string(),
            format: schema.format.to_string(),
            text: schema.text.clone(),
        }),
        Item::Partition(shard, it) => page.partitions.push(v1::BackupPartition {
            topic_id: id(it.handle.id().topic),
            partition: it.handle.id().index.get(),
            shard: shard.get(),
            node: node.get(),
            log_start: it.progress.log_start().get(),
            high_watermark: it.progress.high_watermark().get(),
            leader_epoch: it.leader_epoch.get(),
            size_bytes: it
                .handle
                .bytes_between(it.progress.log_start(), it.progress.high_watermark()),
            checkpoint: it.checkpoint,
        }),
        Item::Position(it) => page.positions.push(v1::BackupPosition {
            group: it.group.to_string(),
            topic_id: id(it.partition.topic),
            partition: it.partition.index.get(),
            offset: it.committed.offset.get(),
            leader_epoch: it.committed.leader_epoch.get(),
            metadata: it.committed.metadata,
            committed_at_ms: it.committed.committed_at.get(),
            staged_by: it.staged_by.map(transaction),
        }),
        Item::Committed(key) => page.committed.push(transaction(key)),
    }
}

async fn read(call: Call, it: v1::ReadBackupRequest) -> Handled<v1::ReadBackupResponse> {
    let topic = validate::topic_id(&it.topic_id, || "topic_id".to_owned())?;
    let read = Read {
        point: it.point,
        shard: ShardId::new(it.shard),
        partition: PartitionId::new(topic, validate::partition(it.partition)),
        from: Offset::new(it.from),
        bytes_max: match it.max_bytes {
            0 => READ_BYTES_MAX,
            bytes => READ_BYTES_MAX.min(bytes as usize),
        },
    };

    let share = call.share.unwrap_or_default();
    let (batches, permit) = call.caller.read_backup(read, &share, call.deadline).await?;
    call.reservation.get_or_init(|| permit);
    Ok(v1::ReadBackupResponse { batches, error: None })
}

async fn finish(call: Call, it: v1::FinishBackupRequest) -> Handled<v1::FinishBackupResponse> {
    if it.taken_at_ms.is_some_and(|ms| ms <= 0) {
        return Err(Refusal::malformed("taken_at_ms", "it must be after 1970").into());
    }
    call.caller
        .finish_backup(it.point, it.taken_at_ms.map(TimestampMs::new), call.deadline)
        .await?;
    Ok(v1::FinishBackupResponse::default())
}
