//! Finds events by their id or their correlation id, one partition at a time.

use std::sync::Arc;

use quipu_proto::v1;
use quipu_proto::v1::search_request::Key;
use quipu_types::TimestampMs;
use quipu_types::record::RecordHeader;

use super::Admin;
use crate::Result;
use crate::call::Target;
use crate::record::{Record, TopicPartition};
use crate::shared::Shared;

/// The server-side timeout of the request for one page, in milliseconds. It is shorter than the
/// client's timeout for an attempt, so that the caller gets the node's reason for a failure.
const PAGE_TIMEOUT_MS: u32 = 5_000;

/// What a [`Search`] looks for: an id of 1 to 512 bytes, which is compared exactly.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SearchKey {
    /// Matches the event's own id. An event without one has the id `topic/partition@offset`.
    EventId(String),
    /// Matches the event's correlation id. For an event without one, its own id is compared.
    CorrelationId(String),
}

/// A search in one partition, up to the partition's end at the time of the first page.
///
/// ```no_run
/// # async fn example(client: quipu_client::Client) -> quipu_client::Result<()> {
/// use quipu_client::{SearchKey, TopicPartition};
///
/// let key = SearchKey::CorrelationId("C-991".into());
/// let mut search = client.admin().search(TopicPartition::new("fees", 0), key, None);
/// while let Some(page) = search.next_page().await? {
///     for event in page.events {
///         println!("{:?} is at offset {}", event.id, event.record.offset);
///     }
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Search {
    shared: Arc<Shared>,
    partition: TopicPartition,
    /// The request for the next page. Its topic id is empty before the first page.
    request: v1::SearchRequest,
}

/// A part of the result of a [`Search`]. It may have no events although later pages have some.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SearchPage {
    /// The events, in offset order.
    pub events: Vec<FoundEvent>,
    /// The number of offsets that this page covers.
    pub offsets: u64,
    /// The number of offsets that later pages cover.
    pub offsets_left: u64,
    /// The number of records that the node read. Its index ruled out the others.
    pub records_read: u64,
    /// The number of batches that were not searched, because they cannot be decoded.
    pub undecodable_batches: u32,
    /// The number of offsets that cannot be searched until an open transaction ends.
    pub hidden_offsets: u64,
}

/// An event that a [`Search`] found. Its publisher chose the attributes: each has at most 512 bytes,
/// and may contain control characters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundEvent {
    /// The record without its key and value. It has only the headers whose names start with `quipu-`,
    /// which describe dead letters and redrives. Their values are cut to 256 bytes.
    pub record: Record,
    /// The event's id.
    pub id: String,
    /// The id shared by its chain of events.
    pub correlation_id: String,
    /// The id of the event that caused it.
    pub causation_id: Option<String>,
    /// The service that published it.
    pub source: Option<String>,
    /// Its type.
    pub event_type: Option<String>,
}

impl Admin {
    /// Prepares a search that starts at the first record whose timestamp is at or after `since`, or
    /// else at the log start. It needs the permission `subscribe`.
    #[must_use]
    pub fn search(
        &self,
        partition: TopicPartition,
        key: SearchKey,
        since: Option<TimestampMs>,
    ) -> Search {
        let request = v1::SearchRequest {
            partition: partition.partition,
            key: Some(match key {
                SearchKey::EventId(id) => Key::EventId(id),
                SearchKey::CorrelationId(id) => Key::CorrelationId(id),
            }),
            since_ms: since.map(TimestampMs::get),
            timeout_ms: PAGE_TIMEOUT_MS,
            ..Default::default()
        };
        Search { shared: Arc::clone(&self.shared), partition, request }
    }
}

impl Search {
    /// Returns the next page, or `None` after the last. Cancel-safe: after an error or a dropped
    /// future, the next call requests the same page.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`, `UNKNOWN_PARTITION`, `DENIED`, `DATA_CORRUPT`; `MALFORMED` or
    /// `REQUEST_TOO_LARGE` for the id; a timeout if no leader responds within the request timeout.
    pub async fn next_page(&mut self) -> Result<Option<SearchPage>> {
        if self.request.end_offset.is_some_and(|end| self.request.from_offset >= end) {
            return Ok(None);
        }

        let topic = self.shared.topic(&self.partition.topic).await?;
        // The offsets of earlier pages are not valid in a new topic of the same name.
        if self.request.topic_id.is_empty() {
            self.request.topic_id = topic.id.to_bytes().to_vec().into();
        }

        let target = topic.leader(self.partition.partition).map_or(Target::Any, Target::Node);
        let action = format!("search {}", self.partition);
        let (page, _) = self.shared.call_on(target, action, self.request.clone()).await?;

        self.request.since_ms = None;
        self.request.from_offset = page.next_offset;
        self.request.end_offset = Some(page.end_offset);
        Ok(Some(SearchPage {
            events: page
                .events
                .into_iter()
                .map(|it| self.event_from_proto(it, topic.is_store))
                .collect(),
            offsets: page.next_offset.saturating_sub(page.start_offset),
            offsets_left: page.end_offset.saturating_sub(page.next_offset),
            records_read: page.records_read,
            undecodable_batches: page.undecodable_batches,
            hidden_offsets: page.hidden_offsets,
        }))
    }

    fn event_from_proto(&self, event: v1::FoundEvent, is_in_store: bool) -> FoundEvent {
        FoundEvent {
            record: Record {
                topic: Arc::clone(&self.partition.topic),
                partition: self.partition.partition,
                offset: event.offset,
                timestamp: TimestampMs::new(event.timestamp_ms),
                key: None,
                value: None,
                headers: event
                    .headers
                    .into_iter()
                    .map(|(key, value)| RecordHeader::new(key, Some(value.into())))
                    .collect(),
                is_in_store,
            },
            id: event.id,
            correlation_id: event.correlation_id,
            causation_id: event.causation_id,
            source: event.source,
            event_type: event.event_type,
        }
    }
}
