//! Converts the values of stream calls, which the client, the listener and the test broker all need.

mod list;

use quipu_types::Offset;
use quipu_types::record::{Record, RecordHeader};
use quipu_types::stream::request::NewRequest;
use quipu_types::stream::{self, Appended, Entry, Expected, Page, StreamError, Write};

use crate::v1;
use crate::v1::expected_head::Condition;

impl From<Expected> for v1::ExpectedHead {
    fn from(expected: Expected) -> Self {
        let condition = match expected {
            Expected::Any => None,
            Expected::NoStream => Some(Condition::Revision(0)),
            Expected::Exists => Some(Condition::Exists(true)),
            Expected::Revision(revision) => Some(Condition::Revision(revision)),
        };
        Self { condition }
    }
}

impl From<v1::ExpectedHead> for Expected {
    fn from(expected: v1::ExpectedHead) -> Self {
        match expected.condition {
            None => Self::Any,
            Some(Condition::Revision(0) | Condition::Exists(false)) => Self::NoStream,
            Some(Condition::Exists(true)) => Self::Exists,
            Some(Condition::Revision(revision)) => Self::Revision(revision),
        }
    }
}

impl From<&RecordHeader> for v1::RecordHeader {
    fn from(header: &RecordHeader) -> Self {
        Self { name: header.key().to_owned(), value: header.value().cloned() }
    }
}

impl From<v1::RecordHeader> for RecordHeader {
    fn from(header: v1::RecordHeader) -> Self {
        Self::new(header.name, header.value)
    }
}

impl TryFrom<v1::AppendStreamRequest> for Write {
    type Error = StreamError;

    fn try_from(request: v1::AppendStreamRequest) -> Result<Self, StreamError> {
        stream::check_count(request.events.len())?;
        let events = request.events.into_iter().map(new_record);
        let expected = request.expected.unwrap_or_default().into();
        Self::append(request.stream.unwrap_or_default().name, expected, events.collect())
    }
}

impl From<v1::RequestStreamRequest> for NewRequest {
    fn from(request: v1::RequestStreamRequest) -> Self {
        Self {
            stream: request.stream.unwrap_or_default().name,
            expected: request.expected.unwrap_or_default().into(),
            subject: request.subject,
            event: new_record(request.event.unwrap_or_default()),
        }
    }
}

fn new_record(event: v1::NewStreamEvent) -> Record {
    let headers = event.headers.into_iter().map(Into::into).collect();
    Record { value: event.value, headers, ..Record::default() }
}

impl TryFrom<v1::DeleteStreamRequest> for Write {
    type Error = StreamError;

    fn try_from(request: v1::DeleteStreamRequest) -> Result<Self, StreamError> {
        let expected = request.expected.unwrap_or_default().into();
        Self::delete(request.stream.unwrap_or_default().name, expected, request.id)
    }
}

impl From<Appended> for v1::AppendStreamResponse {
    fn from(Appended { first_revision, last_revision, offset, is_duplicate }: Appended) -> Self {
        Self { first_revision, last_revision, offset: offset.get(), is_duplicate, error: None }
    }
}

impl v1::AppendEachResponse {
    /// The response with the result of one append.
    #[must_use]
    pub fn new(request_id: u64, result: Result<v1::AppendStreamResponse, v1::Error>) -> Self {
        match result {
            Ok(appended) => Self { request_id, appended: Some(appended), error: None },
            Err(error) => Self { request_id, appended: None, error: Some(error) },
        }
    }
}

impl From<Page> for v1::ReadStreamResponse {
    fn from(Page { events, head, now }: Page) -> Self {
        let events =
            events.into_iter().map(|(offset, record)| stream_event(offset, record)).collect();
        Self { events, head, now_ms: now.get(), error: None }
    }
}

fn stream_event(offset: Offset, record: Record) -> v1::StreamEvent {
    v1::StreamEvent {
        revision: Entry::of(&record).map_or(0, |entry| entry.head.revision),
        offset: offset.get(),
        timestamp_ms: record.timestamp.get(),
        headers: record.headers.iter().map(Into::into).collect(),
        value: record.value,
    }
}
