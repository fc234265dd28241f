//! The calls with which an operator lists, changes, replays and discards the records of a queue.

use quipu_delivery::{Command, Reply, Rules};
use quipu_proto::v1;
use quipu_types::limits::QUEUE_RECEIVE_BYTES_MAX;
use quipu_types::queue::{Purge, PurgePreview};
use quipu_types::{ErrorCode, Offset, OffsetGaps};

use super::records::{SYNCED, find_in, read_locked};
use crate::partition::subject;
use crate::refusal::{Refusal, Result};
use crate::state::State;

pub(crate) fn list(
    state: &mut State,
    request: v1::ListUnsettledRequest,
) -> Result<v1::ListUnsettledResponse> {
    let selection = request
        .selection()
        .ok_or_else(|| Refusal::new(ErrorCode::Malformed, "the state is unknown"))?;
    selection.check()?;
    let now = state.clock.now();
    let reference = request.queue.unwrap_or_default();
    let (partition, queue) = find_in(state, &reference, request.partition)?;

    let subject = subject(&reference.name, &queue);
    let listing = partition.queues.listing(subject, now, partition.progress(), &selection);
    Ok(partition.finish(listing.expect(SYNCED)).into_page().into())
}

pub(crate) fn revise(
    state: &mut State,
    request: v1::ReviseQueueRequest,
) -> Result<v1::ReviseQueueResponse> {
    let revision = request
        .revision()
        .ok_or_else(|| Refusal::new(ErrorCode::Malformed, "the verb is unknown"))?;
    revision.check()?;
    if request.validate_only {
        return Ok(v1::ReviseQueueResponse::default());
    }

    let now = state.clock.now();
    let reference = request.queue.unwrap_or_default();
    let (partition, queue) = find_in(state, &reference, request.partition)?;
    let log = partition.progress();
    if let Some(offset) = revision.offsets.last().filter(|last| **last >= log.high_watermark()) {
        return Err(partition.out_of_range(offset.get()));
    }

    let subject = subject(&reference.name, &queue);
    let reviser = partition.queues.reviser(subject, log, &revision, QUEUE_RECEIVE_BYTES_MAX);
    let reviser = partition.finish(reviser.expect(SYNCED));
    let command = reviser.command(now, Rules::from(&queue.settings)).expect("it has an offset");
    let Reply::Revised { outcomes, locked } = partition.apply(&command) else {
        return Err(Refusal::new(ErrorCode::QueueFull, "the queues of the partition are full"));
    };
    Ok(v1::ReviseQueueResponse {
        outcomes: outcomes.into_iter().map(v1::revise_queue_response::Outcome::encode).collect(),
        records: read_locked(partition, &locked),
        error: None,
    })
}

pub(crate) fn reset(
    state: &mut State,
    request: v1::ResetQueueRequest,
) -> Result<v1::ResetQueueResponse> {
    let now = state.clock.now();
    let (partition, queue) = find_in(state, &request.queue.unwrap_or_default(), request.partition)?;
    if request.start_offset > partition.high_watermark() {
        return Err(partition.out_of_range(request.start_offset));
    }

    let to = Offset::new(request.start_offset.max(partition.log_start()));
    let entries = partition.queues.get(queue.id).expect(SYNCED);
    let replayed = entries.settled_max(to, &OffsetGaps::NONE);
    let command = Command::Reset { queue: queue.id, epoch: entries.epoch(), now, to };
    if !request.validate_only {
        partition.apply(&command);
    }
    Ok(v1::ResetQueueResponse { replayed, error: None })
}

pub(crate) fn purge(
    state: &mut State,
    request: v1::PurgeQueueRequest,
) -> Result<v1::PurgeQueueResponse> {
    if request.validate_only {
        return Ok(preview_purge(state, request)?.into());
    }

    let Purge { end, due_by } = request.purge();
    let due_by = due_by.map(|time| time.min(state.clock.now()));
    let (partition, queue) = find_in(state, &request.queue.unwrap_or_default(), request.partition)?;
    if end.get() > partition.high_watermark() {
        return Err(partition.out_of_range(end.get()));
    }

    let epoch = partition.queues.get(queue.id).expect(SYNCED).epoch();
    partition.apply(&Command::Purge { queue: queue.id, epoch, end, due_by });
    Ok(v1::PurgeQueueResponse::default())
}

fn preview_purge(state: &mut State, request: v1::PurgeQueueRequest) -> Result<PurgePreview> {
    state.take_census();
    let now = state.clock.now();
    let reference = request.queue.unwrap_or_default();
    let (partition, queue) = find_in(state, &reference, request.partition)?;
    Ok(partition.preview_purge(subject(&reference.name, &queue), now).expect(SYNCED))
}
