//! Reads the events of all streams of a store.

use std::collections::BTreeSet;

use quipu_client::{End, NewTopic, Reader, ReaderBuilder, Start};

use crate::bus::Bus;
use crate::envelope::AnyEvent;
use crate::error::{BusError, StreamError};

/// The events of a store, in order within each partition, and therefore within each aggregate.
/// Create one with [`Aggregates::events`](crate::Aggregates::events).
///
/// It filters in the client, and skips redriven copies. The first call of [`Self::next`] fixes its
/// start and its end.
#[derive(Debug)]
#[must_use = "call next()"]
pub struct Replay {
    bus: Bus,
    store: NewTopic,
    range: ReaderBuilder,
    tenant: Option<String>,
    types: Option<BTreeSet<String>>,
    state: State,
}

#[derive(Debug)]
enum State {
    New,
    Open(Box<Reader>),
    /// The store could not be opened.
    Failed,
}

impl Replay {
    pub(super) fn new(bus: Bus, store: &str, tenant: Option<String>) -> Self {
        let range = bus.client().replay(store);
        Self { bus, store: NewTopic::store(store), range, tenant, types: None, state: State::New }
    }

    /// Where to start. Default: at the earliest event.
    pub fn from(self, start: Start) -> Self {
        Self { range: self.range.from(start), ..self }
    }

    /// Where to stop. Default: after the latest event. With [`End::Never`], it waits for new events.
    pub fn until(self, end: End) -> Self {
        Self { range: self.range.until(end), ..self }
    }

    /// The first offset to read in individual partitions. It overrides [`Self::from`].
    pub fn start_offsets(self, offsets: impl IntoIterator<Item = (u32, u64)>) -> Self {
        Self { range: self.range.start_offsets(offsets), ..self }
    }

    /// Returns only the events of this tenant. An event [`crate::STREAM_DELETED`] has no tenant.
    pub fn tenant(self, tenant: impl Into<String>) -> Self {
        Self { tenant: Some(tenant.into()), ..self }
    }

    /// Returns only the events of these types, such as `[PatientCreated::NAME]`.
    pub fn types(self, names: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self { types: Some(names.into_iter().map(Into::into).collect()), ..self }
    }

    /// Returns the next event, or `None` at the end. Cancel-safe: dropping the future loses no
    /// event.
    pub async fn next(&mut self) -> Option<Result<AnyEvent, StreamError>> {
        self.read().await.transpose()
    }

    async fn read(&mut self) -> Result<Option<AnyEvent>, StreamError> {
        if matches!(self.state, State::New) {
            match Box::pin(open(&self.bus, self.store.clone(), self.range.clone())).await {
                Ok(reader) => self.state = State::Open(Box::new(reader)),
                Err(error) => {
                    self.state = State::Failed;
                    return Err(error.into());
                }
            }
        }
        let State::Open(reader) = &mut self.state else { return Ok(None) };

        while let Some(record) = reader.next().await.transpose().map_err(BusError::from)? {
            let event = AnyEvent::read(&record, None).map_err(|error| {
                let topic = record.topic;
                let partition = record.partition;
                let offset = record.offset;
                StreamError::Envelope { topic, partition, offset, error }
            })?;

            let meta = event.meta();
            let matches_tenant = self.tenant.is_none() || self.tenant == meta.tenant;
            let matches_type =
                self.types.as_ref().is_none_or(|types| types.contains(&meta.event_type));
            if matches_tenant && matches_type {
                return Ok(Some(event));
            }
        }
        Ok(None)
    }
}

async fn open(bus: &Bus, store: NewTopic, range: ReaderBuilder) -> Result<Reader, BusError> {
    bus.ensure_store(store).await?;
    Ok(range.open().await?)
}
