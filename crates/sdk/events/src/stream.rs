//! Reads the events of one type without a group.

use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures::future::BoxFuture;
use futures::{FutureExt, Stream, StreamExt};
use quipu_client::framework::REDRIVE_TIMESTAMP;
use quipu_client::{End, Error, Reader, Record, Start};
use quipu_types::dead_letters::origin_topic;

use crate::bus::Bus;
use crate::envelope::{AnyEvent, origin_of};
use crate::error::{BusError, StreamError};
use crate::event::{Event, EventType};

/// The events of type `E` in its topic, in order within each partition. Create one with
/// [`Bus::stream`].
///
/// - It belongs to no group and stores no position. It fails if the topic of `E` is an alias.
/// - Older versions are converted to `E`. A record without a type is read as an `E`. A text field
///   `type` in its value counts as a type; see [`AnyEvent::read`].
/// - It skips events of other types. It also skips dead letters that were redriven to the topic in
///   which they were first stored, because they are copies of earlier events.
/// - An invalid event yields an error, and the stream continues after it.
#[must_use = "a stream reads nothing until it is polled"]
pub struct EventStream<E> {
    bus: Bus,
    start: Start,
    end: End,
    state: State,
    event: PhantomData<fn() -> E>,
}

enum State {
    New,
    Opening(BoxFuture<'static, Result<Reader, BusError>>),
    Open(Box<Reader>),
    Failed,
}

impl Bus {
    /// Creates a stream of the events of type `E`. `start` is resolved when the stream is first
    /// polled. The stream waits for new events, unless [`EventStream::until`] sets an end.
    pub fn stream<E: Event>(&self, start: Start) -> EventStream<E> {
        EventStream {
            bus: self.clone(),
            start,
            end: End::Never,
            state: State::New,
            event: PhantomData,
        }
    }
}

impl<E: Event> EventStream<E> {
    /// Sets where the stream ends. It has no effect after the stream was polled.
    pub fn until(self, end: End) -> Self {
        Self { end, ..self }
    }

    /// Returns the next event, or `None` at the end. Cancel-safe: dropping the future loses no
    /// event.
    pub async fn next(&mut self) -> Option<Result<E, StreamError>> {
        StreamExt::next(self).await
    }

    /// Polls for the next event and its record.
    pub(crate) fn poll_event(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<(E, Record), StreamError>>> {
        loop {
            match &mut self.state {
                State::New => {
                    let bus = self.bus.clone();
                    let topic = bus.prefixed(E::TOPIC);
                    let reader = bus.client().reader(&topic).from(self.start).until(self.end);
                    self.state = State::Opening(Box::pin(async move {
                        bus.ensure(&topic, E::IS_IN_STORE).await?;
                        bus.announce_handler(&EventType::of::<E>());
                        Ok(reader.open().await?)
                    }));
                }
                State::Opening(opening) => match ready!(opening.poll_unpin(context)) {
                    Ok(reader) => self.state = State::Open(Box::new(reader)),
                    Err(error) => {
                        self.state = State::Failed;
                        return Poll::Ready(Some(Err(StreamError::Read(error))));
                    }
                },
                State::Open(reader) => {
                    let Some(record) = ready!(reader.poll_next_unpin(context)) else { break };
                    let record = record.map_err(|error| StreamError::Read(error.into()))?;
                    if let Some(event) = decode(&record)? {
                        return Poll::Ready(Some(Ok((event, record))));
                    }
                }
                State::Failed => break,
            }
        }
        Poll::Ready(None)
    }

    /// Requests the current end offset of each partition.
    pub(crate) fn topic_ends(&self) -> BoxFuture<'static, Result<BTreeMap<u32, u64>, Error>> {
        let topic = self.bus.prefixed(E::TOPIC);
        Box::pin(self.bus.client().reader(&topic).from(Start::Latest).find_starts())
    }

    /// Whether every record before these offsets has been read.
    pub(crate) fn has_read(&self, ends: &BTreeMap<u32, u64>) -> bool {
        let State::Open(reader) = &self.state else { return false };
        let positions = reader.positions();
        ends.iter().all(|(partition, end)| positions.get(partition).unwrap_or(&0) >= end)
    }
}

/// Decodes a record as an `E`. Returns `None` for a record that [`EventStream`] skips.
fn decode<E: Event>(record: &Record) -> Result<Option<E>, StreamError> {
    let first_topic = origin_of(record).map(origin_topic);
    let is_from_here = first_topic.is_none_or(|topic| topic == &*record.topic);
    if record.header(REDRIVE_TIMESTAMP).is_some() && is_from_here {
        return Ok(None);
    }

    let partition = record.partition;
    let offset = record.offset;
    let event = AnyEvent::read(record, Some(E::NAME)).map_err(|error| StreamError::Envelope {
        topic: record.topic.clone(),
        partition,
        offset,
        error,
    })?;
    if event.meta().event_type != E::NAME {
        return Ok(None);
    }

    event.decode().map(Some).map_err(|error| {
        let topic = record.topic.clone();
        let error = Box::new(error);
        StreamError::Decode { topic, partition, offset, error }
    })
}

impl<E: Event> Stream for EventStream<E> {
    type Item = Result<E, StreamError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.poll_event(context).map_ok(|(event, _)| event)
    }
}

impl<E> fmt::Debug for EventStream<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { start, end, .. } = self;
        f.debug_struct("EventStream")
            .field("start", start)
            .field("end", end)
            .finish_non_exhaustive()
    }
}
