//! The service `Queues`.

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
use quipu_types::queue::{self, QueueChange};
use quipu_types::record::Record;
use quipu_types::{Offset, PartitionId, QueueId};

use super::call::{Call, Handled};
use super::methods::Methods;
use super::refusal::Refusal;
use super::validate;

pub(super) fn register(methods: &mut Methods) {
    methods.unary(declare).unary(alter).unary(reset).unary(delete).unary(list).unary(describe);
    methods.unary(wait).unary(receive).unary(settle).unary(cancel).unary(wait_settled);
}

async fn declare(call: Call, it: v1::DeclareQueueRequest) -> Handled<v1::DeclareQueueResponse> {
    let id = new_id();
    let starts = starts(it.start_offsets)?;
    let change = QueueChange::Declare { id, settings: it.settings, starts };
    let queue = changed(call, it.topic, it.name, change, it.validate_only).await?;
    let is_new = queue.as_ref().is_some_and(|queue| queue.queue_id == id.get());
    Ok(v1::DeclareQueueResponse { queue, is_new, error: None })
}

async fn alter(call: Call, it: v1::AlterQueueRequest) -> Handled<v1::AlterQueueResponse> {
    let change = QueueChange::Alter { settings: it.settings };
    let queue = changed(call, it.topic, it.name, change, it.validate_only).await?;
    Ok(v1::AlterQueueResponse { queue, error: None })
}

async fn reset(call: Call, it: v1::ResetQueueRequest) -> Handled<v1::ResetQueueResponse> {
    let change = QueueChange::Reset { id: new_id(), starts: starts(it.start_offsets)? };
    let queue = changed(call, it.topic, it.name, change, it.validate_only).await?;
    Ok(v1::ResetQueueResponse { queue, error: None })
}

async fn delete(call: Call, it: v1::DeleteQueueRequest) -> Handled<v1::DeleteQueueResponse> {
    changed(call, it.topic, it.name, QueueChange::Delete, it.validate_only).await?;
    Ok(v1::DeleteQueueResponse::default())
}

async fn changed(
    call: Call,
    topic: String,
    name: String,
    change: QueueChange,
    is_validate_only: bool,
) -> Handled<Option<v1::Queue>> {
    let request = ChangeQueue { topic, name, change, is_validate_only };
    Ok(call.caller.change_queue(&request, call.deadline).await?.map(definition))
}

async fn list(call: Call, it: v1::ListQueuesRequest) -> Handled<v1::ListQueuesResponse> {
    let (queues, delay_max) = call.caller.list_queues(&it.topic, &it.name, call.deadline).await?;
    let listed = |queue| v1::Queue {
        is_state_hidden: !call.caller.may_describe_queue(&queue),
        ..definition(queue)
    };
    let queues = queues.into_iter().map(listed).collect();
    Ok(v1::ListQueuesResponse { queues, delay_max_ms: millis(delay_max), error: None })
}

async fn describe(
    call: Call,
    it: v1::DescribeQueuesRequest,
) -> Handled<v1::DescribeQueuesResponse> {
    let found = call.caller.describe_queues(&it.topic, &it.name, call.deadline).await?;
    Ok(v1::DescribeQueuesResponse {
        partitions: found.into_iter().map(state).collect(),
        error: None,
    })
}

async fn wait(call: Call, it: v1::WaitReadyRequest) -> Handled<v1::WaitReadyResponse> {
    validate::at_most(it.queues.len(), QUEUE_CALL_ITEMS_MAX, "queues")?;
    let queues: Vec<_> = it.queues.into_iter().map(Some).map(queue_ref).collect::<Handled<_>>()?;
    let ready = call.caller.wait_ready(&queues, Duration::from_millis(it.wait_ms.into())).await?;
    let ready = ready
        .into_iter()
        .map(|(queue, index)| v1::ReadyPartition { queue_id: queue.get(), partition: index.get() });
    Ok(v1::WaitReadyResponse { ready: ready.collect(), error: None })
}

async fn receive(call: Call, it: v1::ReceiveRequest) -> Handled<v1::ReceiveResponse> {
    let command = ReceiveCommand {
        queue: queue_ref(it.queue)?,
        partition: validate::partition(it.partition),
        records_max: it.max_records,
        bytes_max: it.max_bytes,
        receiver: it.receiver,
    };

    let share = call.share.unwrap_or_default();
    let (received, permit) = call.caller.receive(command, &share, call.deadline).await?;
    call.reservation.get_or_init(|| permit);
    Ok(v1::ReceiveResponse {
        records: received.records.into_iter().map(locked).collect(),
        lock_ms: millis(received.settings.lock).try_into().unwrap_or(u32::MAX),
        dead_letters: received.settings.dead_letters,
        has_more: received.has_more,
        error: None,
    })
}

async fn settle(call: Call, it: v1::SettleRequest) -> Handled<v1::SettleResponse> {
    let queue = queue_ref(it.queue)?;
    let partition = validate::partition(it.partition);
    let settlements = it.settlements.into_iter().enumerate().map(settlement);
    let settlements = settlements.collect::<Result<_, _>>()?;
    let outcomes = call.caller.settle(&queue, partition, settlements, call.deadline).await?;
    Ok(v1::SettleResponse {
        outcomes: outcomes.into_iter().map(Outcome::encode).collect(),
        error: None,
    })
}

async fn cancel(call: Call, it: v1::CancelDelayedRequest) -> Handled<v1::CancelDelayedResponse> {
    let topic = validate::topic_id(&it.topic_id, || "topic_id".to_owned())?;
    let partition = PartitionId::new(topic, validate::partition(it.partition));
    call.caller.cancel_delayed(partition, Offset::new(it.offset), call.deadline).await?;
    Ok(v1::CancelDelayedResponse::default())
}

async fn wait_settled(call: Call, it: v1::WaitSettledRequest) -> Handled<v1::WaitSettledResponse> {
    let queue = queue_ref(it.queue)?;
    let partition = validate::partition(it.partition);
    let offset = Offset::new(it.offset);
    let wait = Duration::from_millis(it.wait_ms.into());
    let handling = call.caller.wait_settled(&queue, partition, offset, wait).await?;
    Ok(v1::WaitSettledResponse { handling: Handling::encode(handling), error: None })
}

fn starts(offsets: BTreeMap<u32, u64>) -> Result<Vec<(u32, u64)>, Refusal> {
    validate::count(offsets.len(), "start_offsets")?;
    Ok(offsets.into_iter().collect())
}

fn queue_ref(given: Option<v1::QueueRef>) -> Handled<QueueRef> {
    let given = given.ok_or_else(|| Refusal::malformed("queue", "it must be set"))?;
    let topic = validate::topic_id(&given.topic_id, || "queue.topic_id".to_owned())?;
    queue::check_name(&given.name)?;
    Ok(QueueRef { topic, name: given.name, id: QueueId::new(given.queue_id) })
}

fn settlement((at, it): (usize, v1::Settlement)) -> Result<Settlement, Refusal> {
    let verdict = Verdict::decode(it.verdict).ok_or_else(|| {
        let field = format!("settlements[{at}].verdict");
        Refusal::malformed(field, "use ACK, NACK, DEFER, RENEW or REJECT")
    })?;
    Ok(Settlement { offset: Offset::new(it.offset), lock: it.lock, verdict, pause_ms: it.pause_ms })
}

fn definition(NamedQueue { topic, name, record }: NamedQueue) -> v1::Queue {
    let partitions = topic.partitions.len().try_into().unwrap_or(u32::MAX);
    v1::Queue::new(topic.name.as_str(), topic.id, partitions, &name, &record)
}

fn locked((delivery, record): (Delivery, Record)) -> v1::LockedRecord {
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

fn state(described: DescribedPartition) -> v1::QueuePartition {
    let DescribedPartition { queue, partition, summary, awaits_transaction, idle, oldest } =
        described;
    let oldest = oldest.into_iter().map(|(entry, holder)| v1::QueueEntry {
        offset: entry.offset.get(),
        state: entry.state.name().to_owned(),
        visible_at_ms: entry.visible_at.get(),
        deliveries: entry.deliveries,
        is_exhausted: entry.is_exhausted,
        holder: holder.as_deref().map(str::to_owned),
    });
    v1::QueuePartition {
        queue_id: queue.get(),
        partition: partition.get(),
        cursor: summary.cursor.get(),
        backlog: summary.backlog,
        ready: summary.ready,
        locked: summary.locked,
        delayed: summary.delayed,
        retrying: summary.retrying,
        blocked: summary.blocked,
        unstored: summary.unstored,
        lost: summary.lost,
        is_full: summary.is_full,
        awaits_transaction,
        oldest_ready_ms: summary.oldest_ready_ms,
        idle_ms: idle.map(millis),
        oldest: oldest.collect(),
    }
}

fn millis(time: Duration) -> u64 {
    time.as_millis().try_into().unwrap_or(u64::MAX)
}
