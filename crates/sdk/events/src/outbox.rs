//! Events as rows of the table that `quipu outbox run` publishes.

use bytes::Bytes;
use serde_json::Value;

use crate::bus::{Bus, Publish};
use crate::error::BusError;
use crate::event::{AsEvent, Event};

/// The values for [`Self::INSERT`], in the order of its parameters.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct OutboxRow {
    /// The event's id, a UUID.
    pub id: String,
    /// The topic, with the prefix of the bus.
    pub topic: String,
    /// The event's key, or else its tenant. The table accepts at most 2,048 bytes.
    pub key: Option<String>,
    /// The envelope, as a JSON object.
    pub headers: String,
    /// The event's data.
    pub payload: Vec<u8>,
}

impl OutboxRow {
    /// Inserts a row. The parameters are text and bytes, which every PostgreSQL driver supports.
    pub const INSERT: &str = "INSERT INTO quipu_outbox (id, topic, key, headers, payload) \
        VALUES ($1::text::uuid, $2, $3, $4::text::jsonb, $5)";
}

impl Bus {
    /// Encodes an event as [`Self::publish`] does, but returns it for the outbox table.
    ///
    /// It creates no topic, and contacts the cluster only to register a schema at the first use of
    /// a type. After [`Self::prepare`], it therefore works while the cluster is down.
    ///
    /// # Errors
    /// If the event cannot be encoded, or its schema cannot be registered.
    pub async fn outbox_row<E: Event>(
        &self,
        event: impl AsEvent<E>,
    ) -> Result<OutboxRow, BusError> {
        self.publish(event).into_outbox_row().await
    }
}

impl Publish {
    /// As [`Bus::outbox_row`], for an event with a tenant, a user or a correlation id.
    ///
    /// # Errors
    /// As [`Bus::outbox_row`].
    pub async fn into_outbox_row(self) -> Result<OutboxRow, BusError> {
        let bus = self.bus;
        let mut event = self.event?;
        let topic = bus.prefixed(event.event_type.topic).into_owned();
        event.envelope.schema = bus.register(&event.event_type).await?;
        let (id, record) = event.into_record(&topic, bus.service_name())?;

        let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
        let headers = record.headers.iter().map(|it| (it.key(), it.value().map(text)));
        Ok(OutboxRow {
            id: id.to_string(),
            topic,
            key: record.key.as_ref().map(text),
            headers: Value::from_iter(headers).to_string(),
            payload: record.value.unwrap_or_default().into(),
        })
    }
}
