//! Streams: the events of one key in a store, with a conditional append and unique event ids.
//!
//! ```no_run
//! # async fn example(client: quipu_client::Client) -> quipu_client::Result<()> {
//! use quipu_client::stream::Expected;
//! use quipu_client::{NewRecord, NewTopic};
//!
//! client.admin().create_topic(NewTopic::store("patients")).await?;
//! let (streams, event) = (client.streams(), NewRecord::new("patients", r#"{"ward":3}"#));
//! streams.append("patients", "7f3a", Expected::NoStream, vec![event]).await?;
//! assert_eq!(streams.read_all("patients", "7f3a", 1).await?.head, 1);
//! # Ok(())
//! # }
//! ```

mod list;
mod request;

use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use quipu_proto::{Rpc, v1};
use quipu_types::limits::BATCH_BYTES_MAX;
pub use quipu_types::stream::{Count, Counts, Filter, Holder, Listed, Order};
pub use quipu_types::stream::{Expected, LABEL_HEADER, Label, Phase};
use quipu_types::stream::{ID_HEADER, StreamError, check_count, check_name};
use quipu_types::{Effect, ErrorCode, TimestampMs, partition_for_key};
use uuid::Uuid;

use crate::error::rejected;
use crate::record::{NewRecord, Receipt, Record};
use crate::shared::Shared;
use crate::{Error, Result, TraceContext};
pub use list::Listing;
pub use request::Labelled;

/// The `max` of a read that requests as many events as a page can have.
const FULL_PAGE: u32 = 0;

/// The streams of a cluster. Cheap to clone.
///
/// Calls are retried within [`crate::ClientBuilder::request_timeout`], and no retry stores an event
/// twice. Dropping a future does not cancel a write. Every call can fail with `UNKNOWN_TOPIC`,
/// `NOT_A_STORE`, `INVALID_STREAM` and `STREAM_DELETED`.
#[derive(Clone, Debug)]
pub struct Streams {
    pub(crate) shared: Arc<Shared>,
}

/// Confirmation that a quorum has the events of an append on disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Appended {
    /// The revision of the first event.
    pub first_revision: u64,
    /// The revision of the last event.
    pub last_revision: u64,
    /// The position of the first event, and whether the stream already had the events.
    pub receipt: Receipt,
}

/// Consecutive events of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// The events. Each has a [`Record::revision`].
    pub events: Vec<Record>,
    /// The stream's last revision, or 0 if the stream does not exist.
    pub head: u64,
    /// The cluster's time.
    pub now: TimestampMs,
}

impl Page {
    /// The revision at which the next page starts, unless this one reaches the head.
    #[must_use]
    pub fn next_revision(&self) -> Option<u64> {
        self.events.last()?.revision().filter(|last| *last < self.head).map(|last| last + 1)
    }
}

impl Streams {
    /// Stores 1 to 1,000 events, all or none, if the stream is as expected.
    ///
    /// Only the value and the headers of each record are sent. A record without the header `ce_id`
    /// gets a new id. If the stream already has all the ids, the call stores nothing and returns
    /// their revisions, whatever it expects.
    ///
    /// # Errors
    /// `STREAM_CONFLICT`, with [`Error::actual_revision`]; `EVENT_ID_IN_USE` if the stream has only
    /// some of the ids; `INVALID_APPEND`; `RECORD_TOO_LARGE` if the events together exceed the
    /// store's `max-batch-bytes`.
    pub async fn append(
        &self,
        store: &str,
        stream: &str,
        expected: Expected,
        events: Vec<NewRecord>,
    ) -> Result<Appended> {
        check_count(events.len()).map_err(rejected)?;
        let events = events.into_iter().map(|it| encode(stream, it)).collect::<Result<Vec<_>>>()?;
        // The node checks the store's own size limit. A request above the limit of every store may
        // be too large for the node to read at all, so reject it here with a clear error.
        let bytes: usize = events.iter().map(Message::encoded_len).sum();
        if bytes > BATCH_BYTES_MAX {
            let text = format!(
                "the append has {bytes} bytes, and no store accepts more than {BATCH_BYTES_MAX}: \
                 append fewer events, or store blobs elsewhere and send references"
            );
            return Err(Error::local(ErrorCode::RecordTooLarge, text));
        }

        let request = |stream| v1::AppendStreamRequest {
            stream,
            expected: Some(expected.into()),
            events: events.clone(),
            timeout_ms: 0,
        };
        let (response, partition) = self.call("append to", store, stream, request).await?;
        Ok(self.appended(store, partition, &response))
    }

    fn appended(
        &self,
        store: &str,
        partition: u32,
        response: &v1::AppendStreamResponse,
    ) -> Appended {
        let &v1::AppendStreamResponse { first_revision, last_revision, is_duplicate, .. } =
            response;
        let offset = Some(response.offset);
        let timestamp = self.shared.channels.now();
        let receipt = Receipt { topic: store.into(), partition, offset, timestamp, is_duplicate };
        Appended { first_revision, last_revision, receipt }
    }

    /// Appends a record to the stream of its key, or else of its id.
    pub(crate) async fn publish(&self, mut record: NewRecord) -> Result<Receipt> {
        let id = ensure_id(&mut record);
        let store = Arc::clone(&record.topic);
        let key = record.key.clone().unwrap_or(id);
        let stream = str::from_utf8(&key).map_err(|error| {
            let text = format!("a key in store {store} names a stream, and must be text: {error}");
            Error::local(ErrorCode::InvalidStream, text)
        })?;
        Ok(self.append(&store, stream, Expected::Any, vec![record]).await?.receipt)
    }

    /// Reads up to `max` events from the revision `from` on. A page has at most 1,000 events and
    /// 4 MiB, and a `max` of 0 requests that many. A page can end earlier, so continue at
    /// [`Page::next_revision`]. It sees every acknowledged append.
    ///
    /// # Errors
    /// `HISTORY_TRUNCATED` if the event at `from` was removed.
    pub async fn read(&self, store: &str, stream: &str, from: u64, max: u32) -> Result<Page> {
        self.read_page(store, stream, Some(from), max).await
    }

    /// Reads all events from the revision `from` to the head into memory.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub async fn read_all(&self, store: &str, stream: &str, mut from: u64) -> Result<Page> {
        let mut events = Vec::new();
        loop {
            let mut page = self.read(store, stream, from, FULL_PAGE).await?;
            let next = page.next_revision();
            events.append(&mut page.events);
            let Some(next) = next else { return Ok(Page { events, ..page }) };
            from = next;
        }
    }

    /// Reads the last event, if the stream exists.
    ///
    /// # Errors
    /// See [`Streams`].
    pub async fn last(&self, store: &str, stream: &str) -> Result<Page> {
        self.read_page(store, stream, None, 1).await
    }

    /// Ends a stream permanently, and returns the revision of its final record. Readers of the
    /// topic still see its events.
    ///
    /// # Errors
    /// `STREAM_CONFLICT`; `STREAM_HELD` if its [`Label`] is open.
    pub async fn delete(&self, store: &str, stream: &str, expected: Expected) -> Result<u64> {
        let id = Uuid::now_v7();
        let expected = Some(expected.into());
        let request = |stream| v1::DeleteStreamRequest {
            stream,
            expected,
            id: id.to_string(),
            timeout_ms: 0,
        };
        let (response, _) = self.call("delete a stream of", store, stream, request).await?;
        Ok(response.revision)
    }

    /// Reads up to `max` events from the revision `from` on. As in the wire format, a `from` of
    /// `None` selects the stream's last event.
    async fn read_page(
        &self,
        store: &str,
        stream: &str,
        from: Option<u64>,
        max: u32,
    ) -> Result<Page> {
        let request = |stream| v1::ReadStreamRequest { stream, from, max, timeout_ms: 0 };
        let (response, partition) = self.call("read a stream of", store, stream, request).await?;

        let topic = Arc::<str>::from(store);
        let key = Bytes::from(stream.to_owned());
        let events = response.events.into_iter().map(|event| Record {
            topic: Arc::clone(&topic),
            partition,
            offset: event.offset,
            timestamp: TimestampMs::new(event.timestamp_ms),
            key: Some(key.clone()),
            value: event.value,
            headers: event.headers.into_iter().map(Into::into).collect(),
            is_in_store: true,
        });
        let now = TimestampMs::new(response.now_ms);
        Ok(Page { events: events.collect(), head: response.head, now })
    }

    /// Calls the leader of a stream, and returns the response and the partition. The cached topic
    /// may have been deleted, and created again, so the call is repeated once if its id is unknown.
    async fn call<Q: Rpc>(
        &self,
        verb: &str,
        store: &str,
        stream: &str,
        request: impl Fn(Option<v1::StreamRef>) -> Q,
    ) -> Result<(Q::Response, u32)> {
        check_name(stream).map_err(rejected)?;
        let shared = &self.shared;
        let mut may_be_stale = true;
        loop {
            let mut topic = Box::pin(shared.topic(store)).await?;
            if !topic.is_store {
                topic = Box::pin(shared.current_topic(store)).await?;
            }
            if !topic.is_store || topic.partitions() == 0 {
                return Err(rejected(StreamError::NotAStore { topic: store.to_owned() }));
            }

            let partition = partition_for_key(stream.as_bytes(), topic.partitions());
            let topic_id = topic.id.to_bytes().to_vec().into();
            let name = stream.to_owned();
            let request = request(Some(v1::StreamRef { topic_id, partition, name }));
            match shared.call_leader(verb, (store, partition), request).await {
                Err(error) if error.code() == Some(ErrorCode::UnknownTopicId) => {
                    shared.view.forget_topic(store);
                    if !may_be_stale || error.effect() != Effect::None {
                        return Err(error);
                    }
                    may_be_stale = false;
                }
                result => return Ok((result?, partition)),
            }
        }
    }
}

fn encode(stream: &str, record: NewRecord) -> Result<v1::NewStreamEvent> {
    let invalid = |what: &str| {
        let text = format!("an event for stream \"{stream:.200}\" has {what}");
        Err(Error::local(ErrorCode::InvalidAppend, text))
    };
    if let Some(key) = record.key.as_ref().filter(|key| *key != stream) {
        let key = String::from_utf8_lossy(key);
        return invalid(&format!("the key \"{key:.200}\": its key must be the stream's name"));
    }
    if record.partition.is_some() {
        return invalid("a partition: remove it, because the stream's name selects the partition");
    }

    let mut record = record.trace_context(&TraceContext::current());
    ensure_id(&mut record);
    let headers = record.headers.iter().map(Into::into).collect();
    Ok(v1::NewStreamEvent { value: record.value, headers })
}

/// Returns the id of a record, after adding one if it has none.
fn ensure_id(record: &mut NewRecord) -> Bytes {
    if let Some(header) = record.headers.iter().find(|header| header.key() == ID_HEADER) {
        return header.value().cloned().unwrap_or_default();
    }
    let id = Bytes::from(Uuid::now_v7().to_string());
    record.headers.push(crate::RecordHeader::new(ID_HEADER, Some(id.clone())));
    id
}
