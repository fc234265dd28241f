//! Labelled streams.

use quipu_proto::v1;
use quipu_types::record::Record;
use quipu_types::stream::{Found, Labelled, Order, Query, StreamError};

use crate::refusal::Result;
use crate::state::State;
use crate::topics::parse_id;

pub(crate) fn list(
    state: &mut State,
    request: v1::ListStreamsRequest,
) -> Result<v1::ListStreamsResponse> {
    let now = state.clock.now();
    let query = Query::try_from(request.clone())?;
    let topic = state.topics.get_mut(parse_id(&request.topic_id)?)?;
    if !topic.config.is_store {
        return Err(StreamError::NotAStore { topic: topic.name.to_string() }.into());
    }

    let partition = topic.partition_mut(request.partition)?;
    let log = partition.progress();
    let offsets = query.offsets(log.log_start()..log.high_watermark());
    let matches = query.filter.matcher(now);
    let mut streams: Vec<(Labelled, &Record)> = partition.labelled_streams();
    streams.retain(|(stream, _)| offsets.contains(&stream.first_offset) && matches(stream));
    if query.order == Order::NewestFirst {
        streams.reverse();
    }

    let mut found = Found { now, ..Found::default() };
    for (stream, first) in streams {
        if found.is_full(&query) {
            found.cursor = Some(stream.first_offset);
            break;
        }
        found.add(&query, stream, first);
    }
    Ok(found.into())
}
