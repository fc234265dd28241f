//! Which schema a key or a value names. The order is that of a topic's validation: Confluent's header,
//! `ce_dataschema`, Confluent's prefix.

use std::borrow::Cow;

use quipu_client::{Record, RecordHeader};
use quipu_schema::wire::{self, KEY_HEADER, SchemaKey, VALUE_HEADER};
use quipu_schema::{Format, Schema};
use quipu_types::schema::SchemaId;

use crate::content::structured;

pub(crate) const DATA_SCHEMA: &str = "ce_dataschema";
/// The message indexes that select the first message of a Protobuf schema.
const FIRST_MESSAGE: &[u8] = &[0];

/// A key or a value that names a schema.
pub(crate) struct Named<'a> {
    pub(crate) schema: SchemaKey,
    pub(crate) stored: &'a [u8],
    /// The stored bytes without their prefix.
    pub(crate) body: &'a [u8],
    /// The Protobuf message indexes, unless `body` starts with them.
    indexes: &'a [u8],
}

impl<'a> Named<'a> {
    pub(crate) fn key_of(record: &'a Record) -> Option<Self> {
        Self::framed(header(&record.headers, KEY_HEADER), record.key.as_deref()?)
    }

    /// Returns `None` for the JSON of a typed event, which needs no schema to be read.
    pub(crate) fn value_of(record: &'a Record) -> Option<Self> {
        let named = Self::value(&record.headers, record.value.as_deref()?)?;
        let has_header = header(&record.headers, VALUE_HEADER).is_some();
        if !has_header && is_document(named.stored) {
            return None;
        }
        Some(named)
    }

    pub(crate) fn value(headers: &'a [RecordHeader], stored: &'a [u8]) -> Option<Self> {
        let schema_header = header(headers, VALUE_HEADER);
        let data_schema =
            text(headers, DATA_SCHEMA).and_then(SchemaId::from_uri).map(SchemaId::get);
        if schema_header.is_none()
            && let Some(id) = data_schema
            && !stored.starts_with(&wire::prefix(id))
        {
            let schema = SchemaKey::Id(id);
            return Some(Self { schema, stored, body: stored, indexes: FIRST_MESSAGE });
        }
        Self::framed(schema_header, stored)
    }

    /// Reads Confluent's prefix from the header, or else from the start of the stored bytes.
    fn framed(header: Option<&'a [u8]>, stored: &'a [u8]) -> Option<Self> {
        let (schema, rest) = wire::split(header.unwrap_or(stored)).ok()?;
        // Small binary numbers start with five zeros, and no schema has that id.
        if schema == SchemaKey::Id(0) {
            return None;
        }

        if header.is_some() {
            Some(Self { schema, stored, body: stored, indexes: rest })
        } else {
            Some(Self { schema, stored, body: rest, indexes: &[] })
        }
    }

    /// The bytes as the schema expects them.
    pub(crate) fn bytes_for(&self, schema: &Schema) -> Cow<'a, [u8]> {
        if self.indexes.is_empty() || schema.format() != Format::Protobuf {
            return self.body.into();
        }
        [self.indexes, self.body].concat().into()
    }
}

/// Whether the bytes are a JSON object or array. Leading white space is not allowed, because many
/// Protobuf values start with the byte of a line break.
pub(crate) fn is_document(bytes: &[u8]) -> bool {
    matches!(bytes, [b'{' | b'[', ..]) && structured(bytes).is_some()
}

/// The value of the last header with this key, which is the one that Kafka's deserializers read.
pub(crate) fn header<'a>(headers: &'a [RecordHeader], key: &str) -> Option<&'a [u8]> {
    Some(headers.iter().rfind(|header| header.key() == key)?.value()?)
}

pub(crate) fn text<'a>(headers: &'a [RecordHeader], key: &str) -> Option<&'a str> {
    str::from_utf8(header(headers, key)?).ok()
}
