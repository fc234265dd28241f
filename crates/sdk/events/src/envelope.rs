//! The envelope of an event: `CloudEvents` 1.0 in its Kafka binding.

use std::sync::Arc;

use bytes::Bytes;
use quipu_client::schemas::schema_uri;
use quipu_client::{Record, RecordHeader, TimestampMs, TraceContext};
use quipu_types::stream::DELETED_HEADER;

use crate::error::{DecodeError, EnvelopeError, QUOTED_CHARS_MAX, shorten};
use crate::event::Event;

mod attributes;
mod id;
mod structured;
mod write;

use attributes::{Attribute, Attributes, TypedAttributes, is_json, media_type};
pub use id::EventId;
pub(crate) use id::origin_of;
pub(crate) use write::Envelope;
pub use write::add_envelope;

/// The type of the last event of a deleted stream. It has no data, and its key is the stream.
pub const STREAM_DELETED: &str = "StreamDeleted";
/// The header that marks a command. A fact does not have it.
pub(crate) const KIND_HEADER: &str = "ce_eventkind";
/// The value of [`KIND_HEADER`].
pub(crate) const COMMAND_KIND: &str = "command";
/// The start of the content type of every structured event.
const STRUCTURED: &str = "application/cloudevents";
/// The content type of a structured event in JSON.
const STRUCTURED_JSON: &str = "application/cloudevents+json";
/// The header in which Confluent's serializers may name the schema, instead of in a prefix.
const SCHEMA_HEADER: &str = "__value_schema_id";
/// Length of the prefix of Confluent's serializers: a zero, and the schema id in four bytes.
const SCHEMA_PREFIX_BYTES: usize = 5;

/// Everything about an event except its data: its attributes, and the position of its record.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Meta {
    /// The id, which is the same at every delivery.
    pub id: EventId,
    /// The name of the type, such as `CaseFiled`.
    pub event_type: String,
    /// The version that the event was published with, from 1.
    pub version: u32,
    /// The service that published the event.
    pub source: Option<String>,
    /// When the event occurred: `ce_time`, or else the timestamp of the original record.
    pub time: TimestampMs,
    /// The media type of the data. `None` is read as JSON.
    pub content_type: Option<String>,
    /// The URI of the data's schema.
    pub schema: Option<String>,
    /// The id shared by a chain of events. If the record has none, it is the event's own id.
    pub correlation_id: String,
    /// The id of the event whose handler published this event.
    pub causation_id: Option<EventId>,
    /// The tenant, as stated by the publisher. The cluster does not verify it.
    pub tenant: Option<String>,
    /// The user, as stated by the publisher. The cluster does not verify it.
    pub user: Option<String>,
    /// The record's topic.
    pub topic: Arc<str>,
    /// The record's partition.
    pub partition: u32,
    /// The record's offset.
    pub offset: u64,
    /// The record's key.
    pub key: Option<Bytes>,
    /// All headers of the record, in order.
    pub headers: Vec<RecordHeader>,
    revision: Option<u64>,
    author: Option<Box<str>>,
}

/// An event of any type, whose data is not parsed yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AnyEvent {
    meta: Meta,
    data: Bytes,
}

impl Meta {
    /// The event's number in its stream, from 1, if it was appended to a store.
    #[must_use]
    pub fn revision(&self) -> Option<u64> {
        self.revision
    }

    /// The principal that appended the event to a store. Unlike [`Self::user`], it is verified.
    #[must_use]
    pub fn author(&self) -> Option<&str> {
        self.author.as_deref()
    }

    /// The context for handling this event. Events that are published in its
    /// [scope](TraceContext::scope) continue the trace, keep the correlation id, and name this event
    /// as their cause.
    #[must_use]
    pub fn trace_context(&self) -> TraceContext {
        TraceContext::of_headers(&self.headers)
            .with_correlation_id(&self.correlation_id)
            .with_causation_id(self.id.as_str())
    }

    fn new(
        record: &Record,
        attributes: &Attributes<'_>,
        event_type: &str,
    ) -> Result<Self, EnvelopeError> {
        let TypedAttributes { version, time } = attributes.parse()?;
        let text = |attribute| attributes.get(attribute).map(str::to_owned);
        let id = attributes
            .get(Attribute::Id)
            .map_or_else(|| EventId::of_position(record), EventId::of_text);

        Ok(Self {
            event_type: event_type.to_owned(),
            version,
            source: text(Attribute::Source),
            time: time.unwrap_or_else(|| record.happened_at()),
            content_type: text(Attribute::ContentType),
            schema: text(Attribute::Schema),
            correlation_id: text(Attribute::CorrelationId).unwrap_or_else(|| id.to_string()),
            causation_id: attributes.get(Attribute::CausationId).map(EventId::of_text),
            tenant: text(Attribute::Tenant),
            user: text(Attribute::User),
            topic: record.topic.clone(),
            partition: record.partition,
            offset: record.offset,
            key: record.key.clone(),
            headers: record.headers.clone(),
            revision: record.revision(),
            author: record.author().map(Box::from),
            id,
        })
    }
}

impl AnyEvent {
    /// Reads the envelope of a record. The first rule that matches gives the type:
    ///
    /// 1. The header `content-type` starts with `application/cloudevents`: the value is a structured
    ///    event in JSON, with the attributes as fields.
    /// 2. The header `ce_type`.
    /// 3. The value was written by one of Confluent's serializers. Its schema is not looked up. If
    ///    the value is JSON, the prefix is removed and the next rules apply.
    /// 4. The value is a JSON object with a text field `type`. The data is its field `data`, or else
    ///    the whole object. If it also has the fields `specversion` and `id`, rule 1 applies.
    /// 5. The record ends a stream: the type is [`STREAM_DELETED`].
    /// 6. `only_type_of_topic`, which the caller passes if it expects one type in the topic.
    ///
    /// # Errors
    /// [`EnvelopeError`] if no rule matches or an attribute is invalid. An attribute has 1 to 512
    /// bytes, and a correlation id at most 256.
    pub fn read(record: &Record, only_type_of_topic: Option<&str>) -> Result<Self, EnvelopeError> {
        let mut attributes = Attributes::of_headers(&record.headers)?;
        let value = record.value.clone().unwrap_or_default();
        if let Some(format) = attributes.get(Attribute::ContentType)
            && is_structured(format)
        {
            return Self::read_structured(record, format, &value);
        }

        // Remove the prefix of Confluent's serializers only from JSON. Data in another format may
        // happen to start with bytes that look like the prefix, and must stay intact.
        let may_be_json = attributes.get(Attribute::ContentType).is_none_or(is_json);
        let schema_id = schema_id(&value);
        let mut data = value;
        let has_object = may_be_json && data.get(SCHEMA_PREFIX_BYTES) == Some(&b'{');
        if has_object && let Some(id) = schema_id {
            data = data.slice(SCHEMA_PREFIX_BYTES..);
            if attributes.get(Attribute::Schema).is_none() {
                attributes.set(Attribute::Schema, schema_uri(id).into())?;
            }
        }

        if attributes.get(Attribute::Type).is_none()
            && let Some(tagged) = structured::read_tagged(&data)
        {
            if tagged.is_cloud_event {
                return Self::read_structured(record, STRUCTURED_JSON, &data);
            }
            attributes.set(Attribute::Type, tagged.event_type.into())?;
            data = tagged.data;
        }

        let is_deletion = record.value.is_none() && record.header(DELETED_HEADER).is_some();
        let implied_type = if is_deletion { Some(STREAM_DELETED) } else { only_type_of_topic };
        let Some(event_type) = attributes.get(Attribute::Type).or(implied_type) else {
            let has_schema = schema_id.is_some() || record.header(SCHEMA_HEADER).is_some();
            return Err(if has_schema { EnvelopeError::OnlySchema } else { EnvelopeError::NoType });
        };
        Ok(Self { meta: Meta::new(record, &attributes, event_type)?, data })
    }

    fn read_structured(
        record: &Record,
        format: &str,
        value: &Bytes,
    ) -> Result<Self, EnvelopeError> {
        if media_type(format) != STRUCTURED_JSON {
            let content_type = shorten(format, QUOTED_CHARS_MAX);
            return Err(EnvelopeError::UnknownFormat { content_type });
        }

        let (attributes, data) = structured::read(value)?;
        let event_type = attributes.get(Attribute::Type).ok_or_else(|| {
            EnvelopeError::Malformed { reason: "it has no field \"type\"".to_owned() }
        })?;
        Ok(Self { meta: Meta::new(record, &attributes, event_type)?, data })
    }

    /// The attributes and the position.
    #[must_use]
    pub const fn meta(&self) -> &Meta {
        &self.meta
    }

    /// The data without the envelope. It is empty for a tombstone.
    #[must_use]
    pub fn data(&self) -> &[u8] {
        &self.data
    }

    /// Parses the data as `E`, converting it if it has an older version.
    ///
    /// # Errors
    /// [`DecodeError`] if the event has another type, an unsupported version, or data that does not
    /// match `E`.
    pub fn decode<E: Event>(&self) -> Result<E, DecodeError> {
        let Meta { event_type, content_type, version, .. } = &self.meta;
        let quoted = |text: &str| shorten(text, QUOTED_CHARS_MAX);
        if event_type != E::NAME {
            return Err(DecodeError::OtherType { name: E::NAME, found: quoted(event_type) });
        }

        if let Some(other) = content_type.as_deref()
            && !is_json(other)
        {
            return Err(DecodeError::ContentType { name: E::NAME, found: quoted(other) });
        }
        E::decode(*version, &self.data)
    }
}

/// Whether a record declares itself a `CloudEvent`, by rule 1 or 2 of [`AnyEvent::read`]. It looks
/// only at the headers, and does not validate them.
#[must_use]
pub fn has_envelope(record: &Record) -> bool {
    let content_type = record.header(Attribute::ContentType.header()).flatten();
    record.header(Attribute::Type.header()).is_some()
        || content_type.and_then(|it| str::from_utf8(it).ok()).is_some_and(is_structured)
}

fn is_structured(content_type: &str) -> bool {
    content_type.get(..STRUCTURED.len()).is_some_and(|start| start.eq_ignore_ascii_case(STRUCTURED))
}

/// The schema id in the prefix of Confluent's serializers.
fn schema_id(value: &[u8]) -> Option<u32> {
    let [magic, id @ ..] = *value.first_chunk::<SCHEMA_PREFIX_BYTES>()?;
    (magic == 0).then(|| u32::from_be_bytes(id))
}

#[cfg(test)]
mod tests;
