//! The calls that deliver, settle and cancel the records of queues.

use std::sync::Arc;
use std::time::Duration;

use quipu_delivery::{Command, Delivery, Reply, Rules, Settlement};
use quipu_proto::v1;
use quipu_types::limits::QUEUE_RECEIVE_BYTES_MAX;
use quipu_types::queue::{self, Handling, QueueId, QueueRecord};
use quipu_types::record::Record;
use quipu_types::{ErrorCode, Offset, PartitionId, PartitionIndex, TopicId};
use tokio::time::{Instant, timeout_at};

use crate::refusal::{Refusal, Result};
use crate::state::{Shared, State};
use crate::topics::{parse_id, parse_partition};

fn find(state: &State, queue: &v1::QueueRef) -> Result<(TopicId, Arc<QueueRecord>)> {
    let topic = state.topics.get(parse_id(&queue.topic_id)?)?;
    let id = QueueId::new(queue.queue_id);
    let record = queue::find(topic.name.as_str(), &topic.queues, &queue.name, id)?;
    Ok((topic.id, Arc::clone(record)))
}

pub(crate) async fn wait(
    shared: Arc<Shared>,
    request: v1::WaitReadyRequest,
) -> Result<v1::WaitReadyResponse> {
    let deadline = Instant::now() + Duration::from_millis(request.wait_ms.into());
    let mut changes = shared.changes();
    loop {
        let (ready, next_ready_in) = shared.read(|state| ready(state, &request.queues))?;
        let time_left = deadline.saturating_duration_since(Instant::now());
        if !ready.is_empty() || time_left.is_zero() {
            return Ok(v1::WaitReadyResponse { ready, error: None });
        }
        // The queues are checked again after a change and after a timeout.
        let _ = tokio::time::timeout(time_left.min(next_ready_in), changes.changed()).await;
    }
}

/// The ready partitions, and the time until another record becomes ready.
fn ready(state: &State, queues: &[v1::QueueRef]) -> Result<(Vec<v1::ReadyPartition>, Duration)> {
    let now = state.clock.now();
    let mut ready = Vec::new();
    let mut next_ready_ms = i64::MAX;
    for queue in queues {
        let (topic, record) = find(state, queue)?;
        for (partition, log) in (0..).zip(&state.topics.get(topic)?.partitions) {
            let Some(entries) = log.queues.get(record.id) else { continue };
            if entries.ready(now, 1) > 0 {
                ready.push(v1::ReadyPartition { queue_id: queue.queue_id, partition });
            }
            if let Some(ready_at) = entries.next_ready_at(now) {
                next_ready_ms = next_ready_ms.min(ready_at.get());
            }
        }
    }
    Ok((ready, Duration::from_millis(next_ready_ms.abs_diff(now.get()))))
}

pub(crate) fn receive(
    state: &mut State,
    request: v1::ReceiveRequest,
) -> Result<v1::ReceiveResponse> {
    let (topic, queue) = find(state, &request.queue.unwrap_or_default())?;
    let now = state.clock.now();
    let partition = state.topics.get_mut(topic)?.partition_mut(request.partition)?;

    let limit = u32::try_from(QUEUE_RECEIVE_BYTES_MAX).expect("8 MiB");
    let command = Command::Receive {
        queue: queue.id,
        now,
        rules: Rules::from(&queue.settings),
        records_max: request.max_records,
        bytes_max: if request.max_bytes == 0 { limit } else { request.max_bytes },
    };
    let Reply::Received(deliveries) = partition.apply(&command) else {
        unreachable!("every change gives the partitions their queues");
    };

    // Consecutive offsets are read together, so that a batch is not decoded for each of its records.
    let runs = deliveries.chunk_by(|a, b| a.offset.plus(1) == b.offset);
    let records = runs.flat_map(|run| run.iter().zip(partition.records(run[0].offset)));
    Ok(v1::ReceiveResponse {
        records: records.map(|(delivery, (_, record))| locked(delivery, record)).collect(),
        lock_ms: queue.settings.lock.as_millis().try_into().expect("at most 12 hours"),
        dead_letters: queue.settings.dead_letters.clone(),
        max_deliveries: queue.settings.max_deliveries,
        has_more: partition.queues.get(queue.id).is_some_and(|entries| entries.ready(now, 1) > 0),
        error: None,
    })
}

fn locked(delivery: &Delivery, record: Record) -> v1::LockedRecord {
    let headers = record.headers.iter().map(|header| v1::RecordHeader {
        name: header.key().to_owned(),
        value: header.value().cloned(),
    });
    v1::LockedRecord {
        offset: delivery.offset.get(),
        timestamp_ms: record.timestamp.get(),
        headers: headers.collect(),
        key: record.key,
        value: record.value,
        lock: delivery.lock,
        deliveries: delivery.deliveries,
        is_exhausted: delivery.is_exhausted,
        is_alone: delivery.is_alone,
    }
}

pub(crate) fn settle(state: &mut State, request: v1::SettleRequest) -> Result<v1::SettleResponse> {
    let (topic, queue) = find(state, &request.queue.unwrap_or_default())?;
    let now = state.clock.now();

    let mut settlements = Vec::new();
    for v1::Settlement { offset, lock, verdict, pause_ms } in request.settlements {
        let verdict = v1::settlement::Verdict::decode(verdict)
            .ok_or_else(|| Refusal::new(ErrorCode::Malformed, "a settlement has no verdict"))?;
        settlements.push(Settlement { offset: Offset::new(offset), lock, verdict, pause_ms });
    }

    let lifetime = state.topics.get_mut(topic)?.config.lifetime();
    lifetime.check_pause(settlements.iter().filter_map(|it| it.pause_ms).max().unwrap_or(0))?;
    let mut settings = queue.settings.clone();
    let limit = Duration::from_millis(lifetime.pause_limit_ms());
    settings.longest_pause = settings.longest_pause.min(limit);

    let rules = Rules::from(&settings);
    let command = Command::Settle { queue: queue.id, now, rules, settlements };
    let partition = state.topics.get_mut(topic)?.partition_mut(request.partition)?;
    let Reply::Settled(outcomes) = partition.apply(&command) else {
        unreachable!("every change gives the partitions their queues");
    };

    let outcomes = outcomes.into_iter().map(v1::settle_response::Outcome::encode).collect();
    Ok(v1::SettleResponse { outcomes, error: None })
}

pub(crate) fn cancel(
    state: &mut State,
    request: v1::CancelDelayedRequest,
) -> Result<v1::CancelDelayedResponse> {
    let id = parse_partition(&request.topic_id, request.partition)?;
    let offset = Offset::new(request.offset);
    let record = state.topics.partition(id)?.record(offset)?;

    let refusal = |code, why| Refusal::new(code, format!("cannot cancel offset {offset}: {why}"));
    let due = quipu_delivery::due(&record)
        .ok_or_else(|| refusal(ErrorCode::InvalidDelay, "the record has no due time"))?;

    let topic = state.topics.get_mut(id.topic)?;
    let queues = topic
        .queues
        .iter()
        .filter(|(name, queue)| quipu_delivery::delivers(&record, name, &queue.settings))
        .map(|(_, queue)| queue.id)
        .collect();
    let command = Command::Cancel { queues, offset, due };
    let partition = topic.partition_mut(request.partition)?;

    if due > state.clock.now() {
        let reply = partition.apply(&command);
        if matches!(reply, Reply::Done) {
            return Ok(v1::CancelDelayedResponse::default());
        }
        if matches!(reply, Reply::Full) {
            return Err(refusal(ErrorCode::QueueFull, "the queues are full"));
        }
    }
    Err(refusal(ErrorCode::TooLate, "the record is already due"))
}

pub(crate) async fn wait_settled(
    shared: Arc<Shared>,
    request: v1::WaitSettledRequest,
) -> Result<v1::WaitSettledResponse> {
    let deadline = Instant::now() + Duration::from_millis(request.wait_ms.into());
    let queue = request.queue.unwrap_or_default();
    let mut changes = shared.changes();
    let index = PartitionIndex::new(request.partition);
    let offset = Offset::new(request.offset);

    let handling = loop {
        let handling = shared.read(|state| -> Result<_> {
            let (topic, queue) = find(state, &queue)?;
            let queues = &state.topics.partition(PartitionId::new(topic, index))?.queues;
            Ok(queues.get(queue.id).map_or(Handling::Pending, |queue| queue.handling(offset)))
        })?;
        if handling != Handling::Pending {
            break handling;
        }

        let has_timed_out = timeout_at(deadline, changes.changed()).await.is_err();
        if has_timed_out {
            break Handling::Pending;
        }
    };
    let handling = v1::wait_settled_response::Handling::encode(handling);
    Ok(v1::WaitSettledResponse { handling, error: None })
}
