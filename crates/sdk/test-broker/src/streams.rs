//! The service `Streams`.

pub(crate) mod labels;
pub(crate) mod requests;

use std::sync::Arc;

use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use quipu_proto::v1;
use quipu_types::record::Record;
use quipu_types::stream::request::Stored;
use quipu_types::stream::{
    Appended, Entry, Head, Hold, Labelled, Page, StreamError, Write, check_place, page_bytes_max,
};
use quipu_types::{ErrorCode, Offset};
use tonic::{Status, Streaming};

use crate::produce::{check_limits, invalid_delays};
use crate::refusal::{Refusal, Result};
use crate::state::{Shared, State};
use crate::topics::{Topic, parse_id};

pub(crate) fn append(
    state: &mut State,
    request: v1::AppendStreamRequest,
) -> Result<v1::AppendStreamResponse> {
    let stream = request.stream.clone().unwrap_or_default();
    Ok(write(state, &stream, &request.try_into()?)?.into())
}

pub(crate) fn append_each(
    shared: Arc<Shared>,
    requests: Streaming<v1::AppendEachRequest>,
) -> BoxStream<'static, std::result::Result<v1::AppendEachResponse, Status>> {
    let respond = move |request: v1::AppendEachRequest| {
        let write = request.append.unwrap_or_default();
        let result = shared.change(|state| append(state, write));
        v1::AppendEachResponse::new(request.request_id, result.map_err(v1::Error::from))
    };
    requests.map_ok(respond).boxed()
}

pub(crate) fn delete(
    state: &mut State,
    request: v1::DeleteStreamRequest,
) -> Result<v1::DeleteStreamResponse> {
    let stream = request.stream.clone().unwrap_or_default();
    let revision = write(state, &stream, &request.try_into()?)?.last_revision;
    Ok(v1::DeleteStreamResponse { revision, error: None })
}

pub(crate) fn read(
    state: &mut State,
    request: v1::ReadStreamRequest,
) -> Result<v1::ReadStreamResponse> {
    let stream = request.stream.unwrap_or_default();
    let now = state.clock.now();
    let events = find_store(state, &stream)?.partition_mut(stream.partition)?.stream(&stream.name);

    let first_revision = head_at(events.first()).revision;
    let head = head_at(events.last());
    let revisions = head.to_read(&stream.name, request.from, request.max)?;
    if *revisions.start() < first_revision {
        return Err(StreamError::Truncated { stream: stream.name, first: first_revision }.into());
    }

    let bytes_max = page_bytes_max(revisions.clone().count());
    let mut page = Page { events: Vec::new(), head: head.revision, now };
    let mut bytes = 0;
    for (revision, (offset, record)) in (first_revision..).zip(events) {
        if !revisions.contains(&revision) {
            continue;
        }
        bytes += record.value.as_ref().map_or(0, |value| value.len());
        if bytes > bytes_max && !page.events.is_empty() {
            break;
        }
        page.events.push((*offset, record.clone()));
    }
    Ok(page.into())
}

fn write(state: &mut State, stream: &v1::StreamRef, write: &Write) -> Result<Appended> {
    let now = state.clock.now();
    let topic = find_store(state, stream)?;
    let hold = Hold::new(topic.config.lifetime().retention_ms, now);
    let events = topic.partition_mut(stream.partition)?.stream(&stream.name);

    let find_event = |id: &[u8]| {
        events.iter().find_map(|(offset, record)| {
            let entry = Entry::of(record)?;
            let has_id = match Stored::of(record) {
                Some(request) => request.id == id,
                None => entry.id == id,
            };
            has_id.then_some((entry.head.revision, *offset))
        })
    };
    let head = head_at(events.last());
    let stored_ids = Vec::from_iter(write.ids().map(find_event));
    if let Some(earlier_append) = write.decide(head, &stored_ids)? {
        return Ok(earlier_append);
    }
    if write.affects_hold() {
        let is_truncated = head_at(events.first()).revision > 1;
        hold.check(write, Labelled::fold(events).as_ref(), is_truncated)?;
    }

    let headers = requests::admit(events, write, now)?;
    let batch = write.batch_with(head.revision, now, &headers)?.with_log_append_time(now);
    check_limits(&batch, &topic.config, v1::Acks::Quorum)?;
    if let Some(first) = invalid_delays(&batch, &topic.config, now).first() {
        return Err(Refusal::new(ErrorCode::InvalidDelay, &first.message));
    }

    let partition = topic.partition_mut(stream.partition)?;
    let offset = partition.append(&batch)?.header.base_offset;
    let records = Vec::from_iter(partition.records(offset));
    partition.streams.entry(stream.name.clone()).or_default().extend(records);
    Ok(write.stored(head.revision, offset))
}

fn find_store<'a>(state: &'a mut State, stream: &v1::StreamRef) -> Result<&'a mut Topic> {
    let topic = state.topics.get_mut(parse_id(&stream.topic_id)?)?;
    if !topic.config.is_store {
        return Err(StreamError::NotAStore { topic: topic.name.to_string() }.into());
    }
    check_place(&stream.name, stream.partition, topic.partition_count())?;
    Ok(topic)
}

fn head_at(event: Option<&(Offset, Record)>) -> Head {
    event.and_then(|(_, record)| Entry::of(record)).map(|entry| entry.head).unwrap_or_default()
}
