//! The administration of queues.

pub(crate) mod cancel;
pub(crate) mod records;
pub(crate) mod revise;

use std::collections::BTreeMap;

use quipu_proto::v1;
use quipu_types::TimestampMs;
use quipu_types::queue::{QueueChange, QueueError, QueueId, QueueRecord, QueueTopic};

use crate::partition::Partition;
use crate::refusal::Result;
use crate::state::State;
use crate::topics::Topic;

/// Maximum number of oldest entries that the description of a queue lists for a partition.
const OLDEST_MAX: usize = 10;

pub(crate) fn declare(
    state: &mut State,
    request: v1::DeclareQueueRequest,
) -> Result<v1::DeclareQueueResponse> {
    let (id, starts) = new_start(state, &request.topic, request.start_offsets)?;
    let declare = QueueChange::Declare {
        id,
        settings: request.settings.clone(),
        starts,
        may_recreate: request.may_recreate,
    };
    let queue = change(state, &request.topic, &request.name, &declare, request.validate_only)?;
    Ok(v1::DeclareQueueResponse::new(queue, id, &request.settings))
}

pub(crate) fn alter(
    state: &mut State,
    request: v1::AlterQueueRequest,
) -> Result<v1::AlterQueueResponse> {
    let alter = QueueChange::Alter { settings: request.settings };
    let queue = change(state, &request.topic, &request.name, &alter, request.validate_only)?;
    Ok(v1::AlterQueueResponse { queue, error: None })
}

pub(crate) fn delete(
    state: &mut State,
    request: v1::DeleteQueueRequest,
) -> Result<v1::DeleteQueueResponse> {
    change(state, &request.topic, &request.name, &QueueChange::Delete, request.validate_only)?;
    Ok(v1::DeleteQueueResponse::default())
}

/// Checks start offsets, and allocates an id.
fn new_start(
    state: &mut State,
    topic: &str,
    starts: BTreeMap<u32, u64>,
) -> Result<(QueueId, Vec<(u32, u64)>)> {
    for (&partition, &offset) in &starts {
        let end = state.topics.named_mut(topic)?.partition_mut(partition)?.high_watermark();
        if offset > end {
            let topic = topic.to_owned();
            return Err(QueueError::StartBeyondEnd { topic, partition, offset, end }.into());
        }
    }

    state.queue_ids += 1;
    Ok((QueueId::new(state.queue_ids), starts.into_iter().collect()))
}

fn change(
    state: &mut State,
    topic_name: &str,
    name: &str,
    change: &QueueChange,
    validate_only: bool,
) -> Result<Option<v1::Queue>> {
    let topic = state.topics.named_mut(topic_name)?;
    let partitions = topic.partition_count();
    let is_compacted = topic.config.requires_keys;

    let mut queues = topic.queues.clone();
    let mut deleted = topic.deleted_queues.clone();
    change.apply(
        QueueTopic { name: topic_name, partitions, is_compacted },
        &mut queues,
        &mut deleted,
        name,
    )?;

    if matches!(change, QueueChange::Alter { .. }) || !topic.queues.contains_key(name) {
        topic.config.lifetime().check_change(change)?;
    }

    let changed_queue = queues.get(name).map(|queue| definition(NamedQueue { topic, name, queue }));
    if !validate_only {
        topic.queues = queues;
        topic.deleted_queues = deleted;
    }
    Ok(changed_queue)
}

/// A queue with its topic and its name.
struct NamedQueue<'a> {
    topic: &'a Topic,
    name: &'a str,
    queue: &'a QueueRecord,
}

fn definition(NamedQueue { topic, name, queue }: NamedQueue<'_>) -> v1::Queue {
    v1::Queue::new(topic.name.as_str(), topic.id, topic.partition_count(), name, queue)
}

/// The queues called `name` on `topic`. An empty `topic` selects all topics, and an empty `name`
/// all queues.
fn select<'a>(state: &'a State, topic: &str, name: &str) -> Result<Vec<NamedQueue<'a>>> {
    let topics = if topic.is_empty() {
        state.topics.iter().collect()
    } else {
        vec![state.topics.named(topic)?]
    };

    let mut queues = Vec::new();
    for topic in topics {
        for (queue_name, queue) in &topic.queues {
            if name.is_empty() || queue_name == name {
                queues.push(NamedQueue { topic, name: queue_name, queue });
            }
        }
    }
    Ok(queues)
}

pub(crate) fn list(
    state: &State,
    request: v1::ListQueuesRequest,
) -> Result<v1::ListQueuesResponse> {
    let queues =
        select(state, &request.topic, &request.name)?.into_iter().map(definition).collect();
    Ok(v1::ListQueuesResponse { queues, error: None })
}

pub(crate) fn describe(
    state: &mut State,
    request: v1::DescribeQueuesRequest,
) -> Result<v1::DescribeQueuesResponse> {
    state.take_census();
    let entries_max =
        if request.topic.is_empty() || request.name.is_empty() { 0 } else { OLDEST_MAX };
    let now = state.clock.now();

    let mut partitions = Vec::new();
    for NamedQueue { topic, queue, .. } in select(state, &request.topic, &request.name)? {
        for (index, partition) in (0..).zip(&topic.partitions) {
            if let Some(description) =
                describe_partition(index, partition, queue.id, now, entries_max)
            {
                partitions.push(description);
            }
        }
    }
    Ok(v1::DescribeQueuesResponse { partitions, error: None })
}

fn describe_partition(
    index: u32,
    partition: &Partition,
    id: QueueId,
    now: TimestampMs,
    entries_max: usize,
) -> Option<v1::QueuePartition> {
    let summary = partition.summary(id, now)?;
    let oldest =
        partition.queues.get(id)?.entries(now).take(entries_max).map(|entry| v1::QueueEntry {
            offset: entry.offset.get(),
            state: v1::QueueEntryState::encode(entry.state),
            visible_at_ms: entry.visible_at.get(),
            deliveries: entry.deliveries,
            is_exhausted: entry.is_exhausted,
            holder: None,
        });

    Some(v1::QueuePartition {
        queue_id: id.get(),
        partition: index,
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
        awaits_transaction: false,
        held_bytes: 0,
        hold_ends_in_ms: None,
        is_hold_urgent: false,
        oldest_ready_ms: summary.oldest_ready_ms,
        unsettled_age_ms: summary.unsettled_age_ms,
        parked_keys: summary.parked_keys,
        is_counting: false,
        is_loss_recent: summary.lost > 0,
        idle_ms: None,
        oldest: oldest.collect(),
    })
}
