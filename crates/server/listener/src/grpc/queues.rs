//! The service `Queues`.

mod revise;

use std::collections::BTreeMap;
use std::time::Duration;

use quipu_broker::queues::{ChangeQueue, NamedQueue, new_id};
use quipu_proto::v1;
use quipu_proto::v1::settle_response::Outcome;
use quipu_proto::v1::settlement::Verdict;
use quipu_proto::v1::wait_settled_response::Handling;
use quipu_queues::delivery::{Delivery, Settlement};
use quipu_queues::{DescribedPartition, QueueRef, ReceiveCommand};
use quipu_types::limits::QUEUE_CALL_ITEMS_MAX;
use quipu_types::queue::{self, QueueChange, TicketSecret};
use quipu_types::record::Record;
use quipu_types::{Offset, PartitionId, QueueId, TimestampMs};

use super::call::{Call, Handled};
use super::methods::Methods;
use super::refusal::Refusal;
use super::validate;

pub(super) fn register(methods: &mut Methods) {
    revise::register(methods);
    methods.unary(declare).unary(alter).unary(delete).unary(list).unary(describe);
    methods.unary(wait).unary(receive).unary(settle).unary(wait_settled);
    methods.unary(cancel).unary(cancel_range);
}

async fn declare(
    call: Call,
    request: v1::DeclareQueueRequest,
) -> Handled<v1::DeclareQueueResponse> {
    let id = new_id();
    let starts = parse_starts(request.start_offsets)?;
    let change = QueueChange::Declare {
        id,
        settings: request.settings.clone(),
        starts,
        may_recreate: request.may_recreate,
    };
    let queue =
        change_queue(call, request.topic, request.name, change, request.validate_only).await?;
    Ok(v1::DeclareQueueResponse::new(queue, id, &request.settings))
}

async fn alter(call: Call, request: v1::AlterQueueRequest) -> Handled<v1::AlterQueueResponse> {
    let change = QueueChange::Alter { settings: request.settings };
    let queue =
        change_queue(call, request.topic, request.name, change, request.validate_only).await?;
    Ok(v1::AlterQueueResponse { queue, error: None })
}

async fn delete(call: Call, request: v1::DeleteQueueRequest) -> Handled<v1::DeleteQueueResponse> {
    change_queue(call, request.topic, request.name, QueueChange::Delete, request.validate_only)
        .await?;
    Ok(v1::DeleteQueueResponse::default())
}

async fn change_queue(
    call: Call,
    topic: String,
    name: String,
    change: QueueChange,
    is_validate_only: bool,
) -> Handled<Option<v1::Queue>> {
    let request = ChangeQueue { topic, name, change, is_validate_only };
    Ok(call.caller.change_queue(&request, call.deadline).await?.map(encode_queue))
}

async fn list(call: Call, request: v1::ListQueuesRequest) -> Handled<v1::ListQueuesResponse> {
    let named_queues =
        call.caller.list_queues(&request.topic, &request.name, call.deadline).await?;
    let queues = named_queues
        .into_iter()
        .map(|queue| v1::Queue {
            is_state_hidden: !call.caller.may_describe_queue(&queue),
            ..encode_queue(queue)
        })
        .collect();
    Ok(v1::ListQueuesResponse { queues, error: None })
}

async fn describe(
    call: Call,
    request: v1::DescribeQueuesRequest,
) -> Handled<v1::DescribeQueuesResponse> {
    let partitions =
        call.caller.describe_queues(&request.topic, &request.name, call.deadline).await?;
    Ok(v1::DescribeQueuesResponse {
        partitions: partitions.into_iter().map(encode_partition).collect(),
        error: None,
    })
}

async fn wait(call: Call, request: v1::WaitReadyRequest) -> Handled<v1::WaitReadyResponse> {
    validate::at_most(request.queues.len(), QUEUE_CALL_ITEMS_MAX, "queues")?;
    let mut queues = Vec::with_capacity(request.queues.len());
    for queue in request.queues {
        queues.push(parse_queue_ref(Some(queue))?);
    }

    let wait = Duration::from_millis(request.wait_ms.into());
    let ready =
        call.caller.wait_ready(&queues, wait).await?.into_iter().map(|(queue, index)| {
            v1::ReadyPartition { queue_id: queue.get(), partition: index.get() }
        });
    Ok(v1::WaitReadyResponse { ready: ready.collect(), error: None })
}

async fn receive(call: Call, request: v1::ReceiveRequest) -> Handled<v1::ReceiveResponse> {
    let command = ReceiveCommand {
        queue: parse_queue_ref(request.queue)?,
        partition: validate::partition(request.partition),
        records_max: request.max_records,
        bytes_max: request.max_bytes,
        receiver: request.receiver,
    };

    let (received, permit) =
        call.caller.receive(command, &call.fetch_quota(), call.deadline).await?;
    call.hold_until_written(permit);
    Ok(v1::ReceiveResponse {
        records: received.records.into_iter().map(encode_locked_record).collect(),
        lock_ms: millis(received.settings.lock).try_into().unwrap_or(u32::MAX),
        dead_letters: received.settings.dead_letters,
        max_deliveries: received.settings.max_deliveries,
        has_more: received.has_more,
        is_store: received.is_store,
        error: None,
    })
}

async fn settle(call: Call, request: v1::SettleRequest) -> Handled<v1::SettleResponse> {
    let queue = parse_queue_ref(request.queue)?;
    let partition = validate::partition(request.partition);
    let mut settlements = Vec::with_capacity(request.settlements.len());
    for (index, settlement) in request.settlements.iter().enumerate() {
        settlements.push(parse_settlement(index, settlement)?);
    }

    let outcomes = call.caller.settle(&queue, partition, settlements, call.deadline).await?;
    Ok(v1::SettleResponse {
        outcomes: outcomes.into_iter().map(Outcome::encode).collect(),
        error: None,
    })
}

async fn cancel(
    call: Call,
    request: v1::CancelDelayedRequest,
) -> Handled<v1::CancelDelayedResponse> {
    let topic = validate::topic_id(&request.topic_id, || "topic_id".to_owned())?;
    let partition = PartitionId::new(topic, validate::partition(request.partition));
    let secret = TicketSecret::from_slice(&request.secret)
        .ok_or_else(|| Refusal::malformed("secret", "it must have 16 bytes"))?;
    let due = TimestampMs::new(request.due_ms);
    let partition_counts =
        call.caller.cancel_delayed(partition, secret, due, call.deadline).await?;
    Ok(v1::CancelDelayedResponse { partition_counts, error: None })
}

async fn cancel_range(
    call: Call,
    request: v1::CancelRangeRequest,
) -> Handled<v1::CancelRangeResponse> {
    let topic = validate::topic_id(&request.topic_id, || "topic_id".to_owned())?;
    let partition = PartitionId::new(topic, validate::partition(request.partition));
    let offsets = request.start_offset..request.end_offset;
    let (cancelled, next) = call.caller.cancel_range(partition, offsets, call.deadline).await?;
    Ok(v1::CancelRangeResponse { cancelled, next_offset: next.map(Offset::get), error: None })
}

async fn wait_settled(
    call: Call,
    request: v1::WaitSettledRequest,
) -> Handled<v1::WaitSettledResponse> {
    let queue = parse_queue_ref(request.queue)?;
    let partition = validate::partition(request.partition);
    let offset = Offset::new(request.offset);
    let wait = Duration::from_millis(request.wait_ms.into());
    let handling = call.caller.wait_settled(&queue, partition, offset, wait).await?;
    Ok(v1::WaitSettledResponse { handling: Handling::encode(handling), error: None })
}

fn parse_starts(offsets: BTreeMap<u32, u64>) -> Result<Vec<(u32, u64)>, Refusal> {
    validate::count(offsets.len(), "start_offsets")?;
    Ok(offsets.into_iter().collect())
}

fn parse_queue_ref(reference: Option<v1::QueueRef>) -> Handled<QueueRef> {
    let reference = reference.ok_or_else(|| Refusal::malformed("queue", "it must be set"))?;
    let topic = validate::topic_id(&reference.topic_id, || "queue.topic_id".to_owned())?;
    queue::check_name(&reference.name)?;
    Ok(QueueRef { topic, name: reference.name, id: QueueId::new(reference.queue_id) })
}

fn parse_settlement(index: usize, settlement: &v1::Settlement) -> Result<Settlement, Refusal> {
    let verdict = Verdict::decode(settlement.verdict).ok_or_else(|| {
        let field = format!("settlements[{index}].verdict");
        Refusal::malformed(field, "use ACK, NACK, DEFER, RENEW or REJECT")
    })?;
    Ok(Settlement {
        offset: Offset::new(settlement.offset),
        lock: settlement.lock,
        verdict,
        pause_ms: settlement.pause_ms,
    })
}

fn encode_queue(NamedQueue { topic, name, record }: NamedQueue) -> v1::Queue {
    let partitions = topic.partitions.len().try_into().unwrap_or(u32::MAX);
    v1::Queue::new(topic.name.as_str(), topic.id, partitions, &name, &record)
}

fn encode_locked_record((delivery, record): (Delivery, Record)) -> v1::LockedRecord {
    v1::LockedRecord {
        offset: delivery.offset.get(),
        timestamp_ms: record.timestamp.get(),
        headers: record.headers.iter().map(Into::into).collect(),
        key: record.key,
        value: record.value,
        lock: delivery.lock,
        deliveries: delivery.deliveries,
        is_exhausted: delivery.is_exhausted,
        is_alone: delivery.is_alone,
    }
}

fn encode_partition(description: DescribedPartition) -> v1::QueuePartition {
    let DescribedPartition { queue, partition, summary, awaits_transaction, held, idle, .. } =
        description;
    let oldest = description.oldest.into_iter().map(|(entry, holder)| v1::QueueEntry {
        offset: entry.offset.get(),
        state: v1::QueueEntryState::encode(entry.state),
        visible_at_ms: entry.visible_at.get(),
        deliveries: entry.deliveries,
        is_exhausted: entry.is_exhausted,
        holder: holder.as_deref().map(str::to_owned),
    });
    v1::QueuePartition {
        queue_id: queue.get(),
        partition: partition.get(),
        cursor: summary.cursor.get(),
        floor: summary.floor.get(),
        replayed_end: summary.replayed_end.get(),
        backlog: summary.backlog,
        ready: summary.ready,
        locked: summary.locked,
        delayed: summary.delayed,
        retrying: summary.retrying,
        blocked: summary.blocked,
        unstored: summary.unstored,
        lost: summary.lost,
        is_full: summary.is_full,
        is_refilling: summary.is_refilling,
        awaits_transaction,
        held_bytes: held.map_or(0, |held| held.bytes),
        hold_ends_in_ms: held.map(|held| held.ends_in_ms),
        is_hold_urgent: held.is_some_and(|held| held.is_urgent),
        oldest_ready_ms: summary.oldest_ready_ms,
        unsettled_age_ms: summary.unsettled_age_ms,
        parked_keys: summary.parked_keys,
        is_counting: summary.is_counting,
        is_loss_recent: description.is_loss_recent,
        idle_ms: idle.map(millis),
        oldest: oldest.collect(),
    }
}

fn millis(time: Duration) -> u64 {
    time.as_millis().try_into().unwrap_or(u64::MAX)
}
