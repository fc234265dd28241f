//! An event that is encoded and waits to be published.

use bytes::Bytes;
use quipu_client::{NewRecord, RecordHeader};

use crate::envelope::{COMMAND_KIND, Envelope, EventId, KIND_HEADER};
use crate::error::{BusError, REASON_CHARS_MAX, shorten};
use crate::event::{Event, EventType, Kind};
use crate::handled;

/// An encoded event. It no longer depends on the event's Rust type.
#[derive(Clone, Debug)]
pub(crate) struct Outgoing {
    pub(crate) event_type: EventType,
    /// Its id, tenant, user, schema and trace context may be changed until the event is sent.
    pub(crate) envelope: Envelope,
    /// The headers in addition to those of the envelope.
    pub(crate) headers: Vec<RecordHeader>,
    pub(crate) key: Option<Bytes>,
    pub(crate) data: Bytes,
}

impl Outgoing {
    /// Encodes an event with a new id, in the caller's trace context. In a handler, it gets the tenant
    /// of the handled event.
    pub(crate) fn encode<E: Event>(event: &E) -> Result<Self, BusError> {
        let unencodable = |error: serde_json::Error| BusError::Encode {
            name: E::NAME,
            reason: shorten(&error.to_string(), REASON_CHARS_MAX),
        };
        let data = serde_json::to_vec(event).map_err(unencodable)?;
        quipu_json::check_keys(&data).map_err(unencodable)?;
        let envelope = Envelope::new(E::NAME.into(), E::VERSION);
        Ok(Self {
            event_type: EventType::of::<E>(),
            envelope: Envelope { tenant: handled::tenant(), ..envelope },
            headers: Vec::new(),
            key: event.key().map(Bytes::from),
            data: data.into(),
        })
    }

    pub(crate) fn with_id(mut self, id: &str) -> Self {
        self.envelope.id = EventId::of_text(id);
        self
    }

    pub(crate) fn with_tenant(mut self, tenant: String) -> Self {
        self.envelope.tenant = Some(tenant.into());
        self
    }

    pub(crate) fn with_user(mut self, user: String) -> Self {
        self.envelope.user = Some(user.into());
        self
    }

    pub(crate) fn with_correlation_id(mut self, id: String) -> Self {
        self.envelope.correlation_id = Some(id.into());
        self
    }

    /// The size of the key and the data.
    pub(crate) fn size_bytes(&self) -> usize {
        self.key.as_ref().map_or(0, Bytes::len) + self.data.len()
    }

    /// The event's key, or else its tenant.
    pub(crate) fn record_key(&self) -> Option<Bytes> {
        self.key.clone().or_else(|| self.envelope.tenant.clone())
    }

    /// The id and the record, as published to `topic` by the service `source`.
    pub(crate) fn into_record(
        self,
        topic: &str,
        source: &str,
    ) -> Result<(EventId, NewRecord), BusError> {
        let key = self.record_key();
        let Self { event_type, envelope, headers, data, .. } = self;
        let mut record =
            envelope.write(NewRecord { key, ..NewRecord::new(topic, data) }, source)?;
        if event_type.kind == Kind::Command {
            record = record.header(KIND_HEADER, COMMAND_KIND);
        }
        record.headers.extend(headers);
        Ok((envelope.id, record))
    }
}
