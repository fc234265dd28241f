//! Writes the envelope, in binary mode.

use bytes::Bytes;
use quipu_client::{NewRecord, RecordHeader, TraceContext};

use super::attributes::{Attribute, Attributes, SPEC_VERSION};
use super::id::EventId;
use super::is_structured;
use crate::error::EnvelopeError;

/// The header that `CloudEvents` requires next to `ce_authid`.
const AUTH_TYPE_HEADER: &str = "ce_authtype";
/// The value of `ce_authtype` for an end user.
const AUTH_TYPE_USER: &str = "app_user";
/// The largest number of headers that an event gets, including those of its trace.
const HEADERS_EXPECTED: usize = 14;

/// The attributes of an event to be published, except its source.
#[derive(Clone, Debug)]
pub(crate) struct Envelope {
    pub(crate) id: EventId,
    pub(crate) event_type: Bytes,
    pub(crate) version: u32,
    /// The URI of the data's schema, relative to the registry.
    pub(crate) schema: Option<Bytes>,
    pub(crate) tenant: Option<Bytes>,
    pub(crate) user: Option<Bytes>,
    /// Replaces the correlation id of the context.
    pub(crate) correlation_id: Option<Bytes>,
    pub(crate) context: TraceContext,
}

impl Envelope {
    /// Creates an envelope with a new id, in the caller's trace context.
    pub(crate) fn new(event_type: Bytes, version: u32) -> Self {
        Self {
            id: EventId::generate(),
            event_type,
            version,
            schema: None,
            tenant: None,
            user: None,
            correlation_id: None,
            context: TraceContext::current(),
        }
    }

    /// Replaces the headers of `record` with those of this envelope.
    pub(crate) fn write(
        &self,
        record: NewRecord,
        source: &str,
    ) -> Result<NewRecord, EnvelopeError> {
        let mut headers = Vec::with_capacity(HEADERS_EXPECTED);
        headers.extend([
            Attribute::SpecVersion.with(SPEC_VERSION)?,
            Attribute::Id.with(self.id.to_bytes())?,
            Attribute::Source.with(source.to_owned())?,
            Attribute::Type.with(self.event_type.clone())?,
            Attribute::ContentType.with("application/json")?,
        ]);

        if self.version > 1 {
            headers.push(Attribute::Version.with(self.version.to_string())?);
        }
        if let Some(schema) = &self.schema {
            headers.push(Attribute::Schema.with(schema.clone())?);
        }
        if let Some(tenant) = &self.tenant {
            headers.push(Attribute::Tenant.with(tenant.clone())?);
        }
        if let Some(user) = &self.user {
            headers.push(Attribute::User.with(user.clone())?);
            headers.push(RecordHeader::new(AUTH_TYPE_HEADER, Some(AUTH_TYPE_USER.into())));
        }

        if let Some(id) = &self.correlation_id {
            headers.push(Attribute::CorrelationId.with(id.clone())?);
        } else if self.context.correlation_id().is_none() {
            // Without a correlation id, this event starts a chain, which gets the event's own id.
            headers.push(Attribute::CorrelationId.with(self.id.to_bytes())?);
        }

        Ok(NewRecord { headers, ..record }.trace_context(&self.context))
    }
}

/// Adds the envelope that [`crate::Bus::publish`] writes to a record whose type is known only at
/// run time. A header that the record already has is kept, so `ce_eventversion` or `ce_id` can be
/// set beforehand. The value is not checked.
///
/// # Errors
/// [`EnvelopeError`] if a reader would reject an attribute, or the record is a structured event.
pub fn add_envelope(
    mut record: NewRecord,
    source: &str,
    event_type: &str,
) -> Result<NewRecord, EnvelopeError> {
    let given_headers = std::mem::take(&mut record.headers);
    let mut envelope = Envelope::new(event_type.to_owned().into(), 1);
    if let Some(id) = Attributes::of_headers(&given_headers)?.get(Attribute::Id) {
        envelope.id = EventId::of_text(id);
    }

    let mut record = envelope.write(record, source)?;
    record.headers.retain(|header| given_headers.iter().all(|given| given.key() != header.key()));
    record.headers.extend(given_headers);

    let attributes = Attributes::of_headers(&record.headers)?;
    attributes.parse()?;
    if let Some(format) = attributes.get(Attribute::ContentType)
        && is_structured(format)
    {
        // A reader would ignore the headers, and take the type from the value.
        let expected = "the format of the data, because a structured event has its own type";
        return Err(Attribute::ContentType.invalid(format, expected));
    }
    Ok(record)
}
