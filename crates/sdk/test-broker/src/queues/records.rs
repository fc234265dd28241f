//! The calls that deliver and settle the records of queues.

use std::sync::Arc;
use std::time::Duration;

use quipu_delivery::{Command, Delivery, Reply, Rules, Settlement};
use quipu_proto::v1;
use quipu_types::limits::QUEUE_RECEIVE_BYTES_MAX;
use quipu_types::queue::{self, Handling, QueueId, QueueRecord};
use quipu_types::record::Record;
use quipu_types::{ErrorCode, Offset, TimestampMs, TopicId};
use tokio::time::{Instant, timeout_at};

use crate::partition::{Partition, subject};
use crate::refusal::{Refusal, Result};
use crate::state::{Shared, State};
use crate::topics::parse_id;

pub(super) const SYNCED: &str = "every change gives the partitions their queues";

fn find(state: &State, queue: &v1::QueueRef) -> Result<(TopicId, Arc<QueueRecord>)> {
    let topic = state.topics.get(parse_id(&queue.topic_id)?)?;
    let id = QueueId::new(queue.queue_id);
    let record = queue::find(topic.name.as_str(), &topic.queues, &queue.name, id)?;
    Ok((topic.id, Arc::clone(record)))
}

pub(super) fn find_in<'a>(
    state: &'a mut State,
    queue: &v1::QueueRef,
    partition: u32,
) -> Result<(&'a mut Partition, Arc<QueueRecord>)> {
    let (topic, record) = find(state, queue)?;
    Ok((state.topics.get_mut(topic)?.partition_mut(partition)?, record))
}

pub(crate) async fn wait(
    shared: Arc<Shared>,
    request: v1::WaitReadyRequest,
) -> Result<v1::WaitReadyResponse> {
    let deadline = Instant::now() + Duration::from_millis(request.wait_ms.into());
    let mut changes = shared.changes();
    loop {
        let (ready, next_ready_in) =
            shared.poll(|state, now| ready(state, &request.queues, now))?;
        let time_left = deadline.saturating_duration_since(Instant::now());
        if !ready.is_empty() || time_left.is_zero() {
            return Ok(v1::WaitReadyResponse { ready, error: None });
        }
        // The queues are checked again after a change and after a timeout.
        let _ = tokio::time::timeout(time_left.min(next_ready_in), changes.changed()).await;
    }
}

/// The ready partitions, and the time until another record becomes ready.
fn ready(
    state: &State,
    queues: &[v1::QueueRef],
    now: TimestampMs,
) -> Result<(Vec<v1::ReadyPartition>, Duration)> {
    let mut ready = Vec::new();
    let mut next_ready_ms = i64::MAX;
    for queue in queues {
        let (topic, record) = find(state, queue)?;
        for (partition, log) in (0..).zip(&state.topics.get(topic)?.partitions) {
            let Some(entries) = log.queues.get(record.id) else { continue };
            if entries.ready(now, 1) > 0 {
                ready.push(v1::ReadyPartition { queue_id: queue.queue_id, partition });
            }
            let due_at = entries.next_due_at().filter(|due| *due > now);
            for ready_at in entries.next_ready_at(now).into_iter().chain(due_at) {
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
    let is_store = state.topics.get(topic)?.config.is_store;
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
        unreachable!("{SYNCED}");
    };

    Ok(v1::ReceiveResponse {
        records: read_locked(partition, &deliveries),
        lock_ms: queue.settings.lock.as_millis().try_into().expect("at most 12 hours"),
        dead_letters: queue.settings.dead_letters.clone(),
        max_deliveries: queue.settings.max_deliveries,
        is_store,
        has_more: partition.queues.get(queue.id).is_some_and(|entries| entries.ready(now, 1) > 0),
        error: None,
    })
}

pub(super) fn read_locked(partition: &Partition, deliveries: &[Delivery]) -> Vec<v1::LockedRecord> {
    // Consecutive offsets are read together, so that a batch is not decoded for each of its records.
    let runs = deliveries.chunk_by(|a, b| a.offset.plus(1) == b.offset);
    let records = runs.flat_map(|run| run.iter().zip(partition.records(run[0].offset)));
    records.map(|(delivery, (_, record))| locked(delivery, record)).collect()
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
    let reference = request.queue.unwrap_or_default();
    let (topic, queue) = find(state, &reference)?;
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
    let offsets: Vec<_> = settlements.iter().map(|it| it.offset).collect();
    let command = Command::Settle { queue: queue.id, now, rules, settlements };
    let partition = state.topics.get_mut(topic)?.partition_mut(request.partition)?;
    let Reply::Settled(mut outcomes) = partition.apply(&command) else {
        unreachable!("{SYNCED}");
    };

    let subject = subject(&reference.name, &queue);
    let log = partition.progress();
    if let Some(check) = partition.queues.settle_check(subject, log, &offsets, &outcomes) {
        outcomes = partition.finish(check).into_outcomes();
    }

    let outcomes = outcomes.into_iter().map(v1::settle_response::Outcome::encode).collect();
    Ok(v1::SettleResponse { outcomes, error: None })
}

pub(crate) async fn wait_settled(
    shared: Arc<Shared>,
    request: v1::WaitSettledRequest,
) -> Result<v1::WaitSettledResponse> {
    let deadline = Instant::now() + Duration::from_millis(request.wait_ms.into());
    let queue = request.queue.unwrap_or_default();
    let mut changes = shared.changes();
    let index = request.partition;
    let offset = Offset::new(request.offset);

    let handling = loop {
        let handling = shared.poll(|state, _| -> Result<_> {
            let (partition, record) = find_in(state, &queue, index)?;
            let subject = subject(&queue.name, &record);
            let inquiry = partition.queues.inquiry(subject, partition.progress(), offset);
            Ok(partition.finish(inquiry.expect(SYNCED)).handling())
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
