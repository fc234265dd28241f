//! Converts the values of `Streams.List`.

use std::time::Duration;

use quipu_types::limits::STREAM_LIST_NAMES_MAX;
use quipu_types::stream::{
    Count, Counts, Filter, Found, Holder, Listed, Order, Phase, Query, StreamError,
};
use quipu_types::{Offset, TimestampMs};

use crate::v1;

fn parse_phase(name: &str) -> Result<Phase, StreamError> {
    Phase::named(name).ok_or_else(|| StreamError::Listing {
        reason: format!("use the phase open, stuck or closed, and not \"{name:.64}\""),
    })
}

impl From<Filter> for v1::StreamFilter {
    fn from(Filter { phases, words, is_overdue, older, prefix, tenant }: Filter) -> Self {
        let phases = phases.iter().map(|phase| phase.as_str().to_owned()).collect();
        let older_ms = older.map(|age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX));
        Self { phases, words, is_overdue, older_ms, prefix, tenant }
    }
}

impl TryFrom<v1::StreamFilter> for Filter {
    type Error = StreamError;

    fn try_from(filter: v1::StreamFilter) -> Result<Self, StreamError> {
        let v1::StreamFilter { phases, words, is_overdue, older_ms, prefix, tenant } = filter;
        let mut phases = phases.iter().map(|it| parse_phase(it)).collect::<Result<Vec<_>, _>>()?;
        phases.sort_unstable();
        phases.dedup();

        let older = older_ms.map(Duration::from_millis);
        let filter = Self { phases, words, is_overdue, older, prefix, tenant };
        filter.check()?;
        Ok(filter)
    }
}

impl TryFrom<v1::ListStreamsRequest> for Query {
    type Error = StreamError;

    fn try_from(request: v1::ListStreamsRequest) -> Result<Self, StreamError> {
        if request.max == Some(0) {
            return Err(StreamError::Listing { reason: "use a limit of at least 1".to_owned() });
        }
        Ok(Self {
            filter: Filter::try_from(request.filter.unwrap_or_default())?,
            order: if request.is_newest_first { Order::NewestFirst } else { Order::OldestFirst },
            cursor: request.cursor.map(Offset::new),
            streams_max: request.max.map(|max| STREAM_LIST_NAMES_MAX.min(max as usize)),
        })
    }
}

impl From<Found> for v1::ListStreamsResponse {
    fn from(Found { streams, counts, cursor, now }: Found) -> Self {
        let streams = streams.into_iter().map(|it| v1::ListedStream {
            name: it.name,
            tenant: it.tenant,
            label: it.label.to_string(),
            head: it.head,
            first_offset: it.first_offset.get(),
            created_ms: it.created_at.get(),
            updated_ms: it.updated_at.get(),
        });
        let labels = counts.labels.into_iter().map(|Count { phase, text, streams, overdue }| {
            v1::StreamCount { phase: phase.as_str().to_owned(), text, streams, overdue }
        });
        let holders =
            counts.holders.into_iter().map(|Holder { partition, stream, bytes, is_urgent }| {
                v1::StreamHolder { partition, stream, bytes, is_urgent }
            });
        Self {
            streams: streams.collect(),
            holders: holders.collect(),
            counts: labels.collect(),
            cursor: cursor.map(Offset::get),
            now_ms: now.get(),
            error: None,
        }
    }
}

impl TryFrom<v1::ListStreamsResponse> for Found {
    type Error = StreamError;

    fn try_from(response: v1::ListStreamsResponse) -> Result<Self, StreamError> {
        let mut counts = Counts::default();
        for v1::StreamCount { phase, text, streams, overdue } in response.counts {
            counts.add(Count { phase: parse_phase(&phase)?, text, streams, overdue });
        }
        for v1::StreamHolder { partition, stream, bytes, is_urgent } in response.holders {
            counts.holders.push(Holder { partition, stream, bytes, is_urgent });
        }

        let mut streams = Vec::new();
        for stream in response.streams {
            streams.push(Listed {
                name: stream.name,
                tenant: stream.tenant,
                label: stream.label.parse()?,
                head: stream.head,
                first_offset: Offset::new(stream.first_offset),
                created_at: TimestampMs::new(stream.created_ms),
                updated_at: TimestampMs::new(stream.updated_ms),
            });
        }

        let cursor = response.cursor.map(Offset::new);
        Ok(Self { streams, counts, cursor, now: TimestampMs::new(response.now_ms) })
    }
}
