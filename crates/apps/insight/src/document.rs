//! The JSON form of a record, which `quipu sub -o json` prints and the HTTP API returns and accepts.

mod draft;
mod envelope;

use quipu_client::{Record, RecordHeader, TimestampMs};
use serde::Serialize;
use serde_json::value::RawValue;

pub use crate::content::hex;
use crate::content::{Content, embedded};
use crate::decode::{Decoded, Form, Resolved};
use crate::named::Named;
pub use draft::{Draft, InvalidDocument, timestamp};
pub use envelope::Envelope;

/// Formats a timestamp as RFC 3339, in UTC and with milliseconds.
#[must_use]
pub fn time(timestamp: TimestampMs) -> String {
    jiff::Timestamp::from_millisecond(timestamp.get())
        .map_or_else(|_| timestamp.to_string(), |time| format!("{time:.3}"))
}

/// The JSON form of a record, from which [`Draft::parse`] reconstructs the record.
#[derive(Default, Serialize)]
pub struct Document<'r> {
    topic: &'r str,
    partition: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    offset: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    revision: Option<u64>,
    timestamp: String,
    key: Option<Content<'r>>,
    value: Option<Content<'r>>,
    headers: Vec<(&'r str, Option<Content<'r>>)>,
    #[serde(skip_serializing_if = "Option::is_none")]
    envelope: Option<Envelope>,
    #[serde(skip_serializing_if = "Option::is_none")]
    decoded: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    schema_id: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    schema_error: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    decoded_key: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_schema_id: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_schema_error: Option<String>,
}

impl<'r> Document<'r> {
    /// The record as it is stored.
    pub fn of(record: &'r Record) -> Self {
        let header =
            |it: &'r RecordHeader| (it.key(), it.value().map(|value| Content::plain(value)));
        Self {
            topic: &record.topic,
            partition: record.partition,
            offset: Some(record.offset),
            revision: record.revision(),
            timestamp: time(record.timestamp),
            key: record.key.as_deref().map(Content::plain),
            value: record.value.as_deref().map(Content::of),
            headers: record.headers.iter().map(header).collect(),
            envelope: Envelope::of(record),
            ..Self::default()
        }
    }

    /// Like [`Self::of`], but a JSON value is a string if embedding would change its white space.
    pub fn exact(record: &'r Record) -> Self {
        let mut it = Self::of(record);
        if let (Some(Content::Json(json)), Some(stored)) = (&it.value, record.value.as_deref())
            && json.get().as_bytes() != stored
        {
            it.value = Some(Content::plain(stored));
        }
        it
    }

    /// Like [`Self::of`], and also decodes a key or a value that names a schema.
    pub fn decoded(record: &'r Record, schemas: &Resolved) -> Self {
        let fields = |Decoded { form, text, schema_error }| match form {
            Form::Schema { id, .. } => {
                let json = embedded(text);
                let why = "the JSON is nested too deeply, or a number has too many digits";
                let error = json.is_none().then(|| why.to_owned());
                (json, Some(id), error)
            }
            Form::Json => (embedded(text), None, schema_error),
            Form::Text | Form::Hex => (None, None, schema_error),
        };

        let mut it = Self::of(record);
        if let Some(named) = Named::value_of(record) {
            (it.decoded, it.schema_id, it.schema_error) = fields(schemas.decode(&named));
        }
        if let Some(named) = Named::key_of(record) {
            (it.decoded_key, it.key_schema_id, it.key_schema_error) =
                fields(schemas.decode(&named));
        }
        it
    }

    /// The JSON form of a record that has no offset in its partition.
    pub fn unplaced(record: &'r Record) -> Self {
        Self { offset: None, ..Self::of(record) }
    }
}
