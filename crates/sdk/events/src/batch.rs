//! Publishing in batches of a fixed number of events.

use std::collections::VecDeque;
use std::future::IntoFuture;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use quipu_client::{Error, Producer};
use quipu_types::limits::BATCH_BYTES_MAX;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::bus::{Bus, Delivery};
use crate::envelope::EventId;
use crate::error::{BatchError, BusError, FailedEvent};
use crate::event::{AsEvent, Event};
use crate::handled;
use crate::outgoing::Outgoing;

/// Maximum number of events in a batch. It bounds the memory for their deliveries.
const EVENTS_MAX: usize = 100_000;
/// Maximum time that an event may wait for its batch.
const INTERVAL_MAX: Duration = Duration::from_hours(1);
/// Time for the delivery of a batch after its interval. It is the default of the client.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(120);
/// A batch with this many bytes of keys and data is sent regardless of its count.
const HELD_BYTES_MAX: usize = 16 << 20;
/// The limit of the producer's buffer in bytes. It is not allocated in advance. It is large enough
/// for a whole batch with all its headers, because a full buffer would block `add` until the
/// interval ends.
const BUFFER_BYTES: usize = 512 << 20;

/// Collects events and sends them together. Create one with [`Bus::batch`]. Cheap to clone; clones
/// share the batch.
///
/// - A batch is sent when it is full, when its first event has waited for the interval, and by
///   [`Self::flush`] and [`Self::stop`]. It takes one request per node that leads one of its
///   partitions. Events are sent earlier if they exceed the topic's `max-batch-bytes` in one
///   partition, or 16 MiB in total.
/// - Events that wait for their batch are lost if the process exits, so call [`Self::stop`].
///   Dropping the last clone sends them in the background and logs a warning, because their
///   failures cannot be reported.
/// - In a handler, `add` sends the batch and waits until it is stored, because the handled event is
///   acknowledged when the handler returns. Return the events instead: replies are sent together.
/// - A failed event is reported once, by the call that completes its batch. If the batch was sent
///   after the interval, that is the next call.
#[derive(Clone, Debug)]
pub struct BatchPublisher {
    bus: Bus,
    events_max: usize,
    interval: Duration,
    /// The producer, or the error for invalid settings, which `add` returns. The producer's linger
    /// time is the batch interval, so this type needs no timer of its own.
    producer: Result<Producer, Error>,
    batch: Arc<Mutex<Batch>>,
}

/// The events that were added and whose results are not reported yet.
#[derive(Debug, Default)]
struct Batch {
    deliveries: VecDeque<Delivery>,
    /// When the first of the deliveries was added.
    opened_at: Option<Instant>,
    bytes: usize,
    /// The number of events that were stored or have failed since the publisher was created.
    settled_count: u64,
    failed: Vec<FailedEvent>,
}

/// An encoded event. Await it to add the event to its batch and to get its id.
///
/// If the event fills the batch, this waits until the batch is stored. Dropping the future does not
/// remove an event that was already added.
///
/// # Errors
/// [`BatchError::NotAdded`] if this event is rejected. [`BatchError::NotStored`] if this event was
/// added, and it or earlier events have failed.
#[derive(Debug)]
#[must_use = "the event is added only when this is awaited"]
pub struct Add<'a> {
    publisher: &'a BatchPublisher,
    event: Result<Outgoing, BusError>,
}

impl Bus {
    /// Creates a publisher that sends a batch when it has `events` events (1 to 100,000), or after
    /// `interval` (at most one hour). Other values make [`BatchPublisher::add`] fail. Call it within
    /// a tokio runtime.
    #[must_use]
    pub fn batch(&self, events: usize, interval: Duration) -> BatchPublisher {
        let producer = if (1..=EVENTS_MAX).contains(&events) && interval <= INTERVAL_MAX {
            self.client()
                .producer()
                .linger(interval)
                .batch_bytes(BATCH_BYTES_MAX)
                .buffer_bytes(BUFFER_BYTES)
                .delivery_timeout(interval + DELIVERY_TIMEOUT)
                .build()
        } else {
            Err(Error::invalid(format!(
                "a batch has {events} events and an interval of {interval:?}; it must have 1 to \
                 {EVENTS_MAX} events and an interval of at most {INTERVAL_MAX:?}"
            )))
        };
        BatchPublisher {
            bus: self.clone(),
            events_max: events,
            interval,
            producer,
            batch: Arc::default(),
        }
    }
}

impl BatchPublisher {
    /// Encodes an event of any type, or a reference to one. Await the result to add it.
    pub fn add<E: Event>(&self, event: impl AsEvent<E>) -> Add<'_> {
        Add { publisher: self, event: Outgoing::encode(event.as_event()) }
    }

    /// Sends the current batch and waits until it is stored. If the future is dropped, the next
    /// call reports the failures.
    ///
    /// # Errors
    /// [`BatchError::NotStored`] with the failed events that were not reported yet.
    pub async fn flush(&self) -> Result<(), BatchError> {
        let mut batch = self.batch.lock().await;
        if let Ok(producer) = &self.producer {
            batch.send(producer).await;
        }
        batch.take_failures()
    }

    /// As [`Self::flush`], but all clones then reject further events.
    ///
    /// # Errors
    /// As [`Self::flush`].
    pub async fn stop(&self) -> Result<(), BatchError> {
        let mut batch = self.batch.lock().await;
        if let Ok(producer) = &self.producer {
            batch.send(producer).await;
            // Nothing is outstanding, so this cannot fail.
            let _ = producer.close(DELIVERY_TIMEOUT).await;
        }
        batch.take_failures()
    }

    async fn add_encoded(&self, event: Outgoing) -> Result<EventId, BatchError> {
        let producer = self.producer.as_ref().map_err(|error| BusError::from(error.clone()))?;
        let mut batch = self.batch.lock().await;

        // A batch is still full here if the call that filled it was cancelled.
        let is_due = batch.opened_at.is_some_and(|at| at.elapsed() >= self.interval);
        if is_due || self.is_full(&batch) {
            batch.send(producer).await;
        }

        let bytes = event.size_bytes();
        let delivery = self.bus.enqueue(producer, event).await?;
        let id = delivery.id.clone();
        batch.deliveries.push_back(delivery);
        batch.bytes += bytes;
        batch.opened_at.get_or_insert_with(Instant::now);

        if self.is_full(&batch) || handled::is_in_handler() {
            batch.send(producer).await;
        }
        batch.take_failures()?;
        Ok(id)
    }

    fn is_full(&self, batch: &Batch) -> bool {
        batch.deliveries.len() >= self.events_max || batch.bytes >= HELD_BYTES_MAX
    }
}

impl Batch {
    /// Sends the events and collects their results. Cancel-safe: a delivery is removed only after
    /// it has resolved.
    async fn send(&mut self, producer: &Producer) {
        // Ignore an error here, because the deliveries return it too.
        let _ = producer.flush().await;
        while let Some(delivery) = self.deliveries.front_mut() {
            if let Err(error) = (&mut delivery.record).await {
                let id = delivery.id.clone();
                self.failed.push(FailedEvent { id, index: self.settled_count, error });
            }
            self.deliveries.pop_front();
            self.settled_count += 1;
        }

        self.opened_at = None;
        self.bytes = 0;
    }

    fn take_failures(&mut self) -> Result<(), BatchError> {
        let failed = std::mem::take(&mut self.failed);
        if failed.is_empty() { Ok(()) } else { Err(BatchError::NotStored(failed)) }
    }
}

impl Drop for Batch {
    fn drop(&mut self) {
        let unconfirmed = self.deliveries.len();
        let failed = self.failed.len();
        if unconfirmed + failed > 0 {
            tracing::warn!(
                unconfirmed,
                failed,
                "a batch publisher was dropped with events that may not be stored: call stop() first"
            );
        }
    }
}

impl Add<'_> {
    /// As [`crate::Publish::tenant`].
    pub fn tenant(self, tenant: impl Into<String>) -> Self {
        Self { event: self.event.map(|event| event.with_tenant(tenant.into())), ..self }
    }

    /// As [`crate::Publish::correlation_id`].
    pub fn correlation_id(self, id: impl Into<String>) -> Self {
        Self { event: self.event.map(|event| event.with_correlation_id(id.into())), ..self }
    }

    /// As [`crate::Publish::user`].
    pub fn user(self, user: impl Into<String>) -> Self {
        Self { event: self.event.map(|event| event.with_user(user.into())), ..self }
    }
}

impl<'a> IntoFuture for Add<'a> {
    type Output = Result<EventId, BatchError>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { self.publisher.add_encoded(self.event?).await })
    }
}
