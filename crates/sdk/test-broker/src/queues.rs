//! The administration of queues.

pub(crate) mod records;

use std::collections::BTreeMap;

use quipu_proto::v1;
use quipu_types::queue::{self, QueueChange, QueueError, QueueId, QueueRecord, QueueTopic};
use quipu_types::{Offset, TimestampMs};

use crate::partition::Partition;
use crate::refusal::Result;
use crate::state::State;
use crate::topics::Topic;

/// The number of entries in the description of a partition.
const OLDEST_MAX: usize = 10;

pub(crate) fn declare(
    state: &mut State,
    it: v1::DeclareQueueRequest,
) -> Result<v1::DeclareQueueResponse> {
    let (id, starts) = new_start(state, &it.topic, it.start_offsets)?;
    let declare = QueueChange::Declare { id, settings: it.settings, starts };
    let queue = change(state, &it.topic, &it.name, &declare, it.validate_only)?;
    let is_new = queue.as_ref().is_some_and(|queue| queue.queue_id == id.get());
    Ok(v1::DeclareQueueResponse { queue, is_new, error: None })
}

pub(crate) fn alter(
    state: &mut State,
    it: v1::AlterQueueRequest,
) -> Result<v1::AlterQueueResponse> {
    let alter = QueueChange::Alter { settings: it.settings };
    let queue = change(state, &it.topic, &it.name, &alter, it.validate_only)?;
    Ok(v1::AlterQueueResponse { queue, error: None })
}

pub(crate) fn reset(
    state: &mut State,
    it: v1::ResetQueueRequest,
) -> Result<v1::ResetQueueResponse> {
    let (id, starts) = new_start(state, &it.topic, it.start_offsets)?;
    let reset = QueueChange::Reset { id, starts };
    let queue = change(state, &it.topic, &it.name, &reset, it.validate_only)?;
    Ok(v1::ResetQueueResponse { queue, error: None })
}

pub(crate) fn delete(
    state: &mut State,
    it: v1::DeleteQueueRequest,
) -> Result<v1::DeleteQueueResponse> {
    change(state, &it.topic, &it.name, &QueueChange::Delete, it.validate_only)?;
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
    topic: &str,
    name: &str,
    change: &QueueChange,
    validate_only: bool,
) -> Result<Option<v1::Queue>> {
    let found = state.topics.named_mut(topic)?;
    let partitions = found.partition_count();
    let is_compacted = found.config.requires_keys;

    let mut queues = found.queues.clone();
    change.apply(QueueTopic { name: topic, partitions, is_compacted }, &mut queues, name)?;

    let changed = queues.get(name).map(|queue| definition((found, name, queue)));
    if !validate_only {
        found.queues = queues;
    }
    Ok(changed)
}

type Named<'a> = (&'a Topic, &'a str, &'a QueueRecord);

fn definition((topic, name, queue): Named<'_>) -> v1::Queue {
    v1::Queue::new(topic.name.as_str(), topic.id, topic.partition_count(), name, queue)
}

/// An empty `topic` or `name` selects all.
fn select<'a>(state: &'a State, topic: &str, name: &str) -> Result<Vec<Named<'a>>> {
    let topics = if topic.is_empty() {
        state.topics.iter().collect()
    } else {
        vec![state.topics.named(topic)?]
    };
    let of = |topic: &'a Topic| topic.queues.iter().map(move |(name, it)| (topic, &**name, &**it));
    Ok(topics.into_iter().flat_map(of).filter(|it| name.is_empty() || it.1 == name).collect())
}

pub(crate) fn list(state: &State, it: v1::ListQueuesRequest) -> Result<v1::ListQueuesResponse> {
    let queues = select(state, &it.topic, &it.name)?.into_iter().map(definition).collect();
    let retention = state.topics.named(&it.topic).ok().and_then(|topic| topic.config.retention());
    let delay_max_ms = queue::delay_max(retention).as_millis().try_into().expect("at most a year");
    Ok(v1::ListQueuesResponse { queues, delay_max_ms, error: None })
}

pub(crate) fn describe(
    state: &State,
    it: v1::DescribeQueuesRequest,
) -> Result<v1::DescribeQueuesResponse> {
    let oldest = if it.topic.is_empty() || it.name.is_empty() { 0 } else { OLDEST_MAX };
    let now = state.clock.now();

    let mut partitions = Vec::new();
    for (topic, _, queue) in select(state, &it.topic, &it.name)? {
        let indexed = (0..).zip(&topic.partitions);
        partitions.extend(indexed.filter_map(|it| describe_partition(it, queue.id, now, oldest)));
    }
    Ok(v1::DescribeQueuesResponse { partitions, error: None })
}

fn describe_partition(
    (index, partition): (u32, &Partition),
    id: QueueId,
    now: TimestampMs,
    oldest: usize,
) -> Option<v1::QueuePartition> {
    let end = Offset::new(partition.high_watermark());
    let summary = partition.queues.describe(id, now, end, usize::MAX)?;
    let oldest = partition.queues.get(id)?.entries(now).take(oldest).map(|it| v1::QueueEntry {
        offset: it.offset.get(),
        state: it.state.name().to_owned(),
        visible_at_ms: it.visible_at.get(),
        deliveries: it.deliveries,
        is_exhausted: it.is_exhausted,
        holder: None,
    });

    Some(v1::QueuePartition {
        queue_id: id.get(),
        partition: index,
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
        awaits_transaction: false,
        oldest_ready_ms: summary.oldest_ready_ms,
        idle_ms: None,
        oldest: oldest.collect(),
    })
}
