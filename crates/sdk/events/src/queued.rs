//! What a publisher can do if its topic has a queue: delay an event, cancel it, or wait until it is
//! handled.

use std::time::Duration;

use quipu_client::queue::{Due, Ticket};
use quipu_client::{RecordHeader, TimestampMs};
use quipu_types::queue::Handling;

use crate::bus::{Bus, Publish};
use crate::error::BusError;

/// The header that names the queue for which an event's publisher waits. A [`crate::Service`] on
/// that queue does not skip the event by default, because the publisher would count it as handled.
pub const HANDLED_BY: &str = "quipu-handled-by";

impl Publish {
    /// Publishes the event now, and has the queues of its topic deliver it after `delay`. Groups
    /// and streams see it immediately. The ticket is for [`Bus::cancel`], and can be stored as text.
    ///
    /// # Errors
    /// As [`Publish`]. Nothing is published if the topic has no queue, or if the delay exceeds the
    /// topic's `delay-max`.
    pub async fn after(self, delay: Duration) -> Result<Ticket, BusError> {
        Box::pin(self.delay(delay.into())).await
    }

    /// Like [`Self::after`], for a point in time such as a `SystemTime`. A past time means now.
    ///
    /// # Errors
    /// As [`Self::after`].
    pub async fn at(self, time: impl Into<TimestampMs>) -> Result<Ticket, BusError> {
        Box::pin(self.delay(Due::from(time.into()))).await
    }

    async fn delay(self, due: Due) -> Result<Ticket, BusError> {
        let bus = self.bus;
        let mut event = self.event?;
        let queues = bus.client().queues();
        let topic = bus.prefixed(event.event_type.topic);
        event.headers.push(queues.due_header(&topic, due).await?);
        let receipt = bus.send(event).await?.receipt;
        Ok(queues.ticket(&receipt).await?)
    }

    /// Publishes the event, and then waits up to `timeout` until it has left `queue`. The event is
    /// stored whichever [`Handling`] is returned, so do not publish it again.
    ///
    /// # Errors
    /// As [`Publish`]. Nothing is published if the queue is missing or does not deliver the type.
    pub async fn handled_by(self, queue: &str, timeout: Duration) -> Result<Handling, BusError> {
        let bus = self.bus;
        let mut event = self.event?;
        let queues = bus.client().queues();
        let topic = bus.prefixed(event.event_type.topic);
        let handling_queue =
            Box::pin(queues.handler(&topic, queue, Some(event.event_type.name))).await?;

        event.headers.push(RecordHeader::new(HANDLED_BY, Some(queue.to_owned().into())));
        let receipt = bus.send(event).await?.receipt;
        Ok(Box::pin(queues.wait_settled(&handling_queue, &receipt, timeout)).await)
    }
}

impl Bus {
    /// Withdraws a delayed event from every queue of its topic. The event stays in the topic.
    ///
    /// # Errors
    /// `TOO_LATE` if it is due: it may be delivered, or has been, unless it was cancelled before.
    pub async fn cancel(&self, ticket: &Ticket) -> Result<(), BusError> {
        Ok(Box::pin(self.client().queues().cancel(ticket)).await?)
    }
}
