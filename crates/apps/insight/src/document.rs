//! The JSON form of a record, which `quipu sub -o json` prints and the HTTP API returns and accepts.

mod draft;
mod envelope;

use quipu_client::{Record, TimestampMs};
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
    #[serde(skip_serializing_if = "Option::is_none")]
    author: Option<&'r str>,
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
        let headers = record
            .headers
            .iter()
            .map(|header| (header.key(), header.value().map(|value| Content::plain(value))))
            .collect();
        Self {
            topic: &record.topic,
            partition: record.partition,
            offset: Some(record.offset),
            revision: record.revision(),
            author: record.author(),
            timestamp: time(record.timestamp),
            key: record.key.as_deref().map(Content::plain),
            value: record.value.as_deref().map(Content::of),
            headers,
            envelope: Envelope::of(record),
            ..Self::default()
        }
    }

    /// Like [`Self::of`], but a JSON value is a string if embedding would change its white space.
    pub fn exact(record: &'r Record) -> Self {
        let mut document = Self::of(record);
        if let (Some(Content::Json(json)), Some(stored)) =
            (&document.value, record.value.as_deref())
            && json.get().as_bytes() != stored
        {
            document.value = Some(Content::plain(stored));
        }
        document
    }

    /// Like [`Self::of`], and also decodes a key or a value that names a schema.
    pub fn decoded(record: &'r Record, schemas: &Resolved) -> Self {
        let mut document = Self::of(record);
        if let Some(named) = Named::value_of(record) {
            let value = DecodedFields::from(schemas.decode(&named));
            document.decoded = value.json;
            document.schema_id = value.schema_id;
            document.schema_error = value.schema_error;
        }
        if let Some(named) = Named::key_of(record) {
            let key = DecodedFields::from(schemas.decode(&named));
            document.decoded_key = key.json;
            document.key_schema_id = key.schema_id;
            document.key_schema_error = key.schema_error;
        }
        document
    }

    /// Like [`Self::decoded`], but a JSON value is a string too, so that no parser changes it.
    pub fn quoted(record: &'r Record, schemas: &Resolved) -> Self {
        Self {
            value: record.value.as_deref().map(Content::plain),
            ..Self::decoded(record, schemas)
        }
    }

    /// Like [`Self::exact`], for a record that has no offset in its partition.
    pub fn unplaced(record: &'r Record) -> Self {
        Self { offset: None, ..Self::exact(record) }
    }
}

/// What a document says about a key or a value that names a schema.
struct DecodedFields {
    json: Option<Box<RawValue>>,
    schema_id: Option<u32>,
    schema_error: Option<String>,
}

impl From<Decoded> for DecodedFields {
    fn from(Decoded { form, text, schema_error }: Decoded) -> Self {
        match form {
            Form::Schema { id, .. } => {
                let json = embedded(text);
                let why = "the JSON is nested too deeply, or has a huge number, a lone surrogate \
                           or a repeated key";
                let schema_error = if json.is_none() { Some(why.to_owned()) } else { None };
                Self { json, schema_id: Some(id), schema_error }
            }
            Form::Json => Self { json: embedded(text), schema_id: None, schema_error },
            Form::Text | Form::Hex => Self { json: None, schema_id: None, schema_error },
        }
    }
}
