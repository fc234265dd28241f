//! The calls that cancel delayed records.

use quipu_delivery::{Command, NotCancelled, Reply, Target};
use quipu_proto::v1;
use quipu_types::queue::{TicketSecret, cancel_offsets, check_cancel_due, check_cancel_topic};
use quipu_types::{ErrorCode, TimestampMs};

use crate::refusal::{Refusal, Result};
use crate::state::State;
use crate::topics::parse_id;

pub(crate) fn by_ticket(
    state: &mut State,
    request: v1::CancelDelayedRequest,
) -> Result<v1::CancelDelayedResponse> {
    let secret = TicketSecret::from_slice(&request.secret)
        .ok_or_else(|| Refusal::new(ErrorCode::Malformed, "a secret must have 16 bytes"))?;
    let now = state.clock.now();
    let due = TimestampMs::new(request.due_ms);
    check_cancel_due(due, now)?;

    let topic = state.topics.get_mut(parse_id(&request.topic_id)?)?;
    check_cancel_topic(topic.name.as_str(), topic.config.requires_keys)?;
    let partition = topic.partition_mut(request.partition)?;

    let target = Target::Ticket(secret.to_hash());
    if partition.apply(&Command::Cancel { now, targets: vec![(due, target)] }) != Reply::Done {
        let check = partition.queues.cancel_check(partition.progress(), due, target);
        if !partition.finish(check).is_cancelled() {
            return Err(too_late());
        }
    }
    Ok(v1::CancelDelayedResponse { partition_counts: topic.partition_counts(), error: None })
}

pub(crate) fn by_range(
    state: &mut State,
    request: v1::CancelRangeRequest,
) -> Result<v1::CancelRangeResponse> {
    let offsets = cancel_offsets(request.start_offset, request.end_offset)?;
    let now = state.clock.now();
    let topic = state.topics.get_mut(parse_id(&request.topic_id)?)?;
    check_cancel_topic(topic.name.as_str(), topic.config.requires_keys)?;
    let partition = topic.partition_mut(request.partition)?;

    let job = partition.queues.cancellation(now, partition.progress(), offsets.clone());
    let job = partition.finish(job);
    if let Some(command) = job.command() {
        assert_eq!(partition.apply(&command), Reply::Done, "no time has passed");
    }

    let offset = request.start_offset;
    let cancelled =
        job.counts().outcome(&offsets, partition.progress()).map_err(|why| match why {
            NotCancelled::OutOfRange => partition.out_of_range(offset),
            NotCancelled::TooLate => too_late(),
            NotCancelled::NotDelayed => {
                let message = format!("the record at offset {offset} has no due time");
                Refusal::new(ErrorCode::InvalidDelay, message)
            }
        })?;
    let next_offset = job.resume_at().map(|next| next.get());
    Ok(v1::CancelRangeResponse { cancelled, next_offset, error: None })
}

fn too_late() -> Refusal {
    Refusal::new(ErrorCode::TooLate, "it is too late to cancel: the record is already due")
}
