//! `Streams.Request` and `Streams.GetLabel`. Every caller is anonymous, and has all permissions.

use quipu_proto::v1;
use quipu_types::record::{Record, RecordHeader};
use quipu_types::stream::request::{NewRequest, Stored};
use quipu_types::stream::{ANONYMOUS, Labelled, StreamError, Write};
use quipu_types::{Offset, TimestampMs};

use super::{find_store, head_at};
use crate::refusal::Result;
use crate::state::State;

pub(crate) fn send(
    state: &mut State,
    request: v1::RequestStreamRequest,
) -> Result<v1::AppendStreamResponse> {
    let stream = request.stream.clone().unwrap_or_default();
    let write = NewRequest::from(request).check(ANONYMOUS, None)?;
    Ok(super::write(state, &stream, &write)?.into())
}

pub(crate) fn get_label(
    state: &mut State,
    request: v1::GetLabelRequest,
) -> Result<v1::GetLabelResponse> {
    let stream = request.stream.unwrap_or_default();
    let events = find_store(state, &stream)?.partition_mut(stream.partition)?.stream(&stream.name);
    let head = head_at(events.last());
    if head.is_deleted {
        return Err(StreamError::Deleted { stream: stream.name }.into());
    }

    let label = Labelled::fold(events).map(|it| it.label.to_string());
    Ok(v1::GetLabelResponse { head: head.revision, label, error: None })
}

/// Decides whether a request may follow `events`, and returns the headers that it gets. Any other
/// write gets none.
pub(super) fn admit(
    events: &[(Offset, Record)],
    write: &Write,
    now: TimestampMs,
) -> Result<Vec<RecordHeader>> {
    let Some(allowance) = write.allowance() else { return Ok(Vec::new()) };
    let mut requests = events.iter().filter_map(|(_, record)| Stored::of(record));
    let used_units = requests.rfind(|it| it.allowance == allowance).map_or(0, |it| it.used_units);

    let labelled = Labelled::fold(events);
    Ok(write.admit_request(head_at(events.last()).revision, labelled.as_ref(), used_units, now)?)
}
