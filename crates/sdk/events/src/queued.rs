//! What a publisher can do if its topic has a queue: delay an event, cancel it, or wait until it is
//! handled.

use std::sync::Arc;
use std::time::Duration;

use quipu_client::queue::{Due, Ticket};
use quipu_client::{NewRecord, RecordHeader, TimestampMs, framework};
use quipu_types::queue::Handling;

use crate::bus::{Bus, Delivery, Publish, Published};
use crate::error::BusError;
use crate::outbox::OutboxRow;

/// The header that names the queue for which an event's publisher waits. A [`crate::Service`] on
/// that queue does not skip the event by default, because the publisher would count it as handled.
pub const HANDLED_BY: &str = "quipu-handled-by";

/// A delayed event that has its ticket, and is not published yet. See [`Publish::delayed`].
#[derive(Debug)]
#[must_use = "publish it, or write it to the outbox"]
pub struct Delayed {
    event: Publish,
    due: Due,
    ticket: Ticket,
}

impl Delayed {
    /// The ticket for [`Bus::cancel`].
    #[must_use]
    pub const fn ticket(&self) -> &Ticket {
        &self.ticket
    }

    /// Publishes the event. If a store reports it as a duplicate of an earlier call's event, only
    /// the ticket of that call cancels it.
    ///
    /// # Errors
    /// As [`Publish::after`].
    pub async fn publish(self) -> Result<Published, BusError> {
        let queues = self.event.bus.client().queues();
        Box::pin(queues.due_time(&self.ticket.topic, self.due)).await?;
        self.event.await
    }

    /// Returns the event for the outbox table. The ticket cancels it before or after the relay
    /// publishes it.
    ///
    /// # Errors
    /// As [`Bus::outbox_row`].
    pub async fn into_outbox_row(self) -> Result<OutboxRow, BusError> {
        self.event.into_outbox_row().await
    }
}

impl Publish {
    /// Publishes the event now, and has the queues of its topic deliver it after `delay`. Groups
    /// and streams see it immediately. The ticket is for [`Bus::cancel`], and can be stored as text.
    /// To have the ticket even if this call fails, use [`Self::delayed`].
    ///
    /// # Errors
    /// As [`Publish`]. Nothing is published if the topic has no queue, or if the delay exceeds the
    /// topic's `delay-max`. An event of a store with an [id](Self::id) needs [`Self::delayed`].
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

    /// Delays the event by a `Duration` or until a `SystemTime`, and draws its ticket. It does not
    /// contact the cluster, so the ticket can be stored before the event is published. If the
    /// event's topic is an alias, the ticket names that alias, and [`Bus::cancel`] fails.
    ///
    /// # Errors
    /// If the event cannot be encoded.
    pub fn delayed(self, due: impl Into<Due>) -> Result<Delayed, BusError> {
        let bus = self.bus;
        let mut event = self.event?;
        let due: Due = due.into();

        let topic = bus.prefixed(event.event_type.topic);
        let destination = NewRecord { key: event.record_key(), ..NewRecord::new(&*topic, "") };
        let ticket = Ticket::new(&destination, due.time(bus.client().now()));
        event.headers.extend(ticket.headers());
        Ok(Delayed { event: bus.send(event), due, ticket })
    }

    async fn delay(self, due: Due) -> Result<Ticket, BusError> {
        let is_in_store = self.event.as_ref().is_ok_and(|event| event.event_type.is_in_store);
        if is_in_store && self.has_given_id {
            let why = "the store may already have an event with this id, which a new ticket would \
                       not cancel: use `delayed`, and keep the ticket of the first attempt";
            return Err(quipu_client::Error::invalid(why).into());
        }

        let Delayed { event: Self { bus, event, .. }, mut ticket, .. } = self.delayed(due)?;
        let client = bus.client();
        Box::pin(client.queues().due_time(&ticket.topic, due)).await?;
        let (id, mut record) = bus.prepare_record(event?).await?;
        let topic = framework::topic(client, &ticket.topic).await?;
        // An alias can change, so the ticket and the record name its current topic.
        ticket.topic = Arc::clone(&topic.name);
        record.topic = Arc::clone(&topic.name);

        let producer = client.default_producer()?;
        let record = producer.submit(ticket.spread(record, &topic, client.now())).await?;
        Delivery { id, record }.await?;
        Ok(ticket)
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
    /// Withdraws all copies of a delayed event from every queue of its topic, including later queues.
    /// The event stays in the topic. It is safe to repeat.
    ///
    /// # Errors
    /// `TOO_LATE` if it is due: it may be delivered, or has been, unless it was cancelled before.
    /// `INVALID_ALIAS` if the ticket names an alias: it is cancelled in the alias's current topics,
    /// but not in a topic that the alias had before or gains later.
    pub async fn cancel(&self, ticket: &Ticket) -> Result<(), BusError> {
        Ok(Box::pin(self.client().queues().cancel(ticket)).await?)
    }
}
