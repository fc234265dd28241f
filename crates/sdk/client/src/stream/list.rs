//! Lists and counts the labelled streams of a store, over all its partitions.

use std::collections::VecDeque;
use std::sync::Arc;

use futures::future::try_join_all;
use quipu_proto::v1;
use quipu_types::stream::{Counts, Filter, Found, Listed, Order, StreamError};
use quipu_types::{Offset, TimestampMs};

use super::Streams;
use crate::Result;
use crate::cluster_view::Topic;
use crate::error::rejected;

/// Maximum number of partitions that are called at once.
const CALLS_MAX: usize = 16;

/// A page of a list of streams.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listing {
    /// The streams.
    pub streams: Vec<Listed>,
    /// Where the next page starts, unless this is the last. It needs no escaping in a URL.
    pub cursor: Option<String>,
    /// The cluster's time.
    pub now: TimestampMs,
}

/// How far the search of one partition has come.
struct Part {
    partition: u32,
    /// The streams that are received, but not yet in a page.
    received: VecDeque<Listed>,
    /// Where the next call starts. `None` if the partition is finished.
    cursor: Option<u64>,
}

impl Streams {
    /// Lists up to `limit` labelled streams, and fewer only on the last page. For the next page,
    /// pass [`Listing::cursor`] with the same filter and order. A stream that matches from the
    /// first page to the last appears exactly once.
    ///
    /// # Errors
    /// `INVALID_LISTING`. If a partition is unavailable, the call fails and omits nothing.
    pub async fn list(
        &self,
        store: &str,
        filter: &Filter,
        order: Order,
        cursor: Option<&str>,
        limit: usize,
    ) -> Result<Listing> {
        let (topic, mut request) = self.list_request(store, filter).await?;
        let mut parts = match cursor {
            Some(cursor) => parse_cursor(&topic, order, cursor).ok_or_else(foreign_cursor)?,
            None => first_parts(&topic, order),
        };
        // Twice a partition's share is mostly enough for one round of calls.
        let share = limit.div_ceil(parts.len()).saturating_mul(2);
        request.max = Some(u32::try_from(share).unwrap_or(u32::MAX));
        request.is_newest_first = order == Order::NewestFirst;

        let mut streams = Vec::new();
        let mut now = TimestampMs::default();
        loop {
            // The next stream is known only when every unfinished partition has offered one.
            while parts.iter().any(Part::needs_call) {
                for (at, found) in self.call_parts(store, &request, &mut parts).await? {
                    now = found.now;
                    parts[at].received = found.streams.into();
                }
            }
            if streams.len() == limit {
                break;
            }
            let Some(next) = take_next(&mut parts, order) else { break };
            streams.push(next);
        }
        Ok(Listing { streams, cursor: print_cursor(&topic, order, &parts), now })
    }

    /// Counts the labelled streams by label. Closed streams are not examined one by one, unless the
    /// filter has an age, a prefix or a tenant.
    ///
    /// # Errors
    /// As [`Self::list`].
    pub async fn count(&self, store: &str, filter: &Filter) -> Result<Counts> {
        let (topic, request) = self.list_request(store, filter).await?;
        let mut parts = first_parts(&topic, Order::OldestFirst);
        let mut counts = Counts::default();
        while parts.iter().any(Part::needs_call) {
            for (_, found) in self.call_parts(store, &request, &mut parts).await? {
                counts.holders.extend(found.counts.holders);
                for count in found.counts.labels {
                    counts.add(count);
                }
            }
        }
        Ok(counts)
    }

    async fn list_request(
        &self,
        store: &str,
        filter: &Filter,
    ) -> Result<(Arc<Topic>, v1::ListStreamsRequest)> {
        let topic = Box::pin(self.shared.current_topic(store)).await?;
        if !topic.is_store || topic.partitions() == 0 {
            return Err(rejected(StreamError::NotAStore { topic: store.to_owned() }));
        }
        let request = v1::ListStreamsRequest {
            topic_id: topic.id.to_bytes().to_vec().into(),
            filter: Some(filter.clone().into()),
            ..v1::ListStreamsRequest::default()
        };
        Ok((topic, request))
    }

    /// Advances some parts that need a call. Returns their places in `parts`, and their results.
    async fn call_parts(
        &self,
        store: &str,
        request: &v1::ListStreamsRequest,
        parts: &mut [Part],
    ) -> Result<Vec<(usize, Found)>> {
        let mut places = Vec::new();
        let mut calls = Vec::new();
        for (at, part) in parts.iter().enumerate() {
            if part.needs_call() && calls.len() < CALLS_MAX {
                let Part { partition, cursor, .. } = *part;
                let request = v1::ListStreamsRequest { partition, cursor, ..request.clone() };
                places.push(at);
                calls.push(self.shared.call_leader("list streams of", (store, partition), request));
            }
        }
        let responses = try_join_all(calls).await?;

        let mut results = Vec::new();
        for (at, response) in places.into_iter().zip(responses) {
            let found = Found::try_from(response).map_err(rejected)?;
            parts[at].cursor = found.cursor.map(Offset::get);
            results.push((at, found));
        }
        Ok(results)
    }
}

impl Part {
    fn at(partition: u32, offset: u64) -> Self {
        Self { partition, received: VecDeque::new(), cursor: Some(offset) }
    }

    fn needs_call(&self) -> bool {
        self.received.is_empty() && self.cursor.is_some()
    }
}

fn first_parts(topic: &Topic, order: Order) -> Vec<Part> {
    let offset = if order == Order::NewestFirst { u64::MAX } else { 0 };
    (0..topic.partitions()).map(|partition| Part::at(partition, offset)).collect()
}

fn take_next(parts: &mut [Part], order: Order) -> Option<Listed> {
    let offers = parts.iter().enumerate();
    let offers = offers.filter_map(|(at, part)| Some((part.received.front()?.created_at, at)));
    let (_, at) = if order == Order::NewestFirst { offers.max()? } else { offers.min()? };
    parts[at].received.pop_front()
}

/// A cursor names its store and order, and then has `.PARTITION-OFFSET` for each unfinished part.
fn cursor_start(topic: &Topic, order: Order) -> String {
    let order = if order == Order::NewestFirst { 'n' } else { 'o' };
    format!("{:x}{order}.", u128::from_be_bytes(topic.id.to_bytes()))
}

fn print_cursor(topic: &Topic, order: Order, parts: &[Part]) -> Option<String> {
    let mut places = Vec::new();
    for part in parts {
        assert!(!part.needs_call(), "an unfinished partition has offered a stream");
        if let Some(next) = part.received.front() {
            places.push(format!("{}-{}", part.partition, next.first_offset.get()));
        }
    }
    (!places.is_empty()).then(|| format!("{}{}", cursor_start(topic, order), places.join(".")))
}

fn parse_cursor(topic: &Topic, order: Order, cursor: &str) -> Option<Vec<Part>> {
    let mut parts = Vec::<Part>::new();
    for place in cursor.strip_prefix(cursor_start(topic, order).as_str())?.split('.') {
        let (partition, offset) = place.split_once('-')?;
        let part = Part::at(partition.parse().ok()?, offset.parse().ok()?);
        let is_in_order = parts.last().is_none_or(|last| last.partition < part.partition);
        if !is_in_order || part.partition >= topic.partitions() {
            return None;
        }
        parts.push(part);
    }
    Some(parts)
}

fn foreign_cursor() -> crate::Error {
    let reason = "pass a cursor unchanged, and for the store and the order of its list".to_owned();
    rejected(StreamError::Listing { reason })
}
