//! Encodes JSON with the schema of a topic, so that Confluent's deserializers can read it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quipu_client::schemas::{SchemaFormat, schema_uri};
use quipu_client::{Record, RecordHeader};
use quipu_schema::wire::{self, KEY_HEADER, SchemaKey, VALUE_HEADER};
use serde_json::value::RawValue;

use crate::compiler::Compiled;
use crate::decode::Decoder;
use crate::document::Draft;
use crate::named::{DATA_SCHEMA, Named, header, is_document};
pub use crate::subjects::EncodeError;

/// The schemas for events of one topic and type. The default encoder changes nothing.
#[derive(Clone, Default)]
pub struct Encoder {
    key: Option<Arc<Compiled>>,
    value: Option<Result<Arc<Compiled>, EncodeError>>,
    /// The schema that the headers name.
    named: Option<SchemaKey>,
    is_validated: bool,
    is_unconfirmed: bool,
}

impl Encoder {
    /// Chooses the schema that the headers name, or else the latest one of the event type or the topic.
    /// The choice is remembered for a few seconds, so this can be called for each record.
    /// Without an earlier choice, the encoder is unconfirmed if the registry takes longer than `wait`.
    ///
    /// # Errors
    /// If the cluster is unavailable. A missing schema is reported by [`Self::encode`], because
    /// tombstones and encoded values need none.
    pub async fn choose(
        decoder: &Decoder,
        topic: &str,
        headers: &[RecordHeader],
        wait: Duration,
    ) -> Result<Self, EncodeError> {
        let named = Named::value(headers, &[]).map(|it| it.schema);
        let choice = decoder.subjects.choose(topic, headers, named.is_some(), wait).await?;

        let key = match choice.key {
            Some(id) => Some(decoder.compiler.get(SchemaKey::Id(id)).await?),
            None => None,
        };
        let value_schema = match named {
            Some(schema) => Some(Ok(schema)),
            None => choice.value.map(|id| id.map(SchemaKey::Id)),
        };
        let value = match value_schema {
            Some(Ok(schema)) => match decoder.compiler.get(schema).await {
                Err(error) if error.is_unavailable() => return Err(error.into()),
                // A publisher may name a schema that it cannot read. The leader checks the record.
                Err(_) if named.is_some() => None,
                compiled => Some(compiled.map_err(EncodeError::Cluster)),
            },
            Some(Err(error)) => Some(Err(error)),
            None => None,
        };

        let is_validated = choice.is_validated;
        let is_unconfirmed = choice.is_unconfirmed;
        Ok(Self { key, value, named, is_validated, is_unconfirmed })
    }

    /// Whether [`Self::encode`] accepts every record and changes none.
    #[must_use]
    pub const fn is_identity(&self) -> bool {
        self.key.is_none() && self.value.is_none()
    }

    /// Whether the topic is only assumed to have no schema, because the registry did not respond.
    #[must_use]
    pub const fn is_unconfirmed(&self) -> bool {
        self.is_unconfirmed
    }

    /// Encodes the key and the value, unless they are already encoded. It uses only the CPU.
    ///
    /// # Errors
    /// If they do not match their schemas, or the topic needs a schema and has none for this event.
    /// The draft is then unchanged.
    pub fn encode(&self, draft: &mut Draft) -> Result<(), EncodeError> {
        let key = self.encoded_key(draft)?;
        self.encode_value(draft)?;
        draft.key = key;
        Ok(())
    }

    fn encoded_key(&self, draft: &Draft) -> Result<Option<Bytes>, EncodeError> {
        let (Some(schema), Some(key)) = (&self.key, &draft.key) else {
            return Ok(draft.key.clone());
        };
        let names_schema = wire::split(header(&draft.headers, KEY_HEADER).unwrap_or(key)).is_ok();
        if names_schema {
            return Ok(Some(key.clone()));
        }
        framed_or_quoted(schema, "key", key).map(Some)
    }

    fn encode_value(&self, draft: &mut Draft) -> Result<(), EncodeError> {
        let (Some(schema), Some(value)) = (&self.value, &draft.value) else { return Ok(()) };
        let headers = &mut draft.headers;
        let named = Named::value(headers, value);
        let has_schema_prefix = wire::split(value).is_ok();
        let names_other_schema = named.as_ref().map(|it| it.schema) != self.named;
        if has_schema_prefix || names_other_schema {
            return Ok(());
        }

        let schema = schema.as_ref().map_err(Clone::clone)?;
        if named.is_some_and(|named| is_encoded(&named, headers, schema)) {
            return Ok(());
        }

        let encoded = match schema.format {
            // Do not retry the value as a quoted string. With a JSON Schema, the original bytes may
            // be stored unchanged (see below), so they must be valid JSON themselves.
            SchemaFormat::Json => framed(schema, "value", value)?,
            SchemaFormat::Avro | SchemaFormat::Protobuf => {
                framed_or_quoted(schema, "value", value)?
            }
        };

        let is_cloud_event = self.named.is_some() || header(headers, "ce_type").is_some();
        if is_cloud_event && header(headers, DATA_SCHEMA).is_none() {
            headers.push(RecordHeader::new(DATA_SCHEMA, Some(schema_uri(schema.id).into())));
        }
        headers.retain(|it| it.key() != VALUE_HEADER);

        let content_type = match schema.format {
            // Readers of `CloudEvents`, or of a topic without validation, may expect plain JSON. A
            // prefix would break them, so put the schema id into a header.
            SchemaFormat::Json if is_cloud_event || !self.is_validated => {
                let id = wire::prefix(schema.id).to_vec();
                headers.push(RecordHeader::new(VALUE_HEADER, Some(id.into())));
                return Ok(());
            }
            SchemaFormat::Json => "application/json",
            SchemaFormat::Avro => "application/avro",
            SchemaFormat::Protobuf => "application/protobuf",
        };

        for header in headers.iter_mut().filter(|header| header.key() == "content-type") {
            *header = RecordHeader::new("content-type", Some(content_type.into()));
        }
        draft.value = Some(encoded);
        Ok(())
    }
}

/// Encodes JSON with the schema and the framing of the value of `record`, so that it can replace
/// that value under the same headers.
///
/// # Errors
/// If the schema cannot be read, or the JSON does not match it.
pub async fn encode_like(
    decoder: &Decoder,
    record: &Record,
    json: &[u8],
) -> Result<Bytes, EncodeError> {
    let Some(named) = Named::value_of(record) else { return Ok(Bytes::copy_from_slice(json)) };
    let compiled = decoder.compiler.get(named.schema).await?;
    let encoded = framed(&compiled, "value", json)?.slice(wire::prefix(compiled.id).len()..);

    // A Protobuf value starts with the indexes of its message, unless the headers have them.
    let original = named.bytes_for(&compiled.schema);
    if compiled.format == SchemaFormat::Protobuf && original.first() != encoded.first() {
        let why = "only the first message of a Protobuf schema can be encoded from JSON";
        return Err(quipu_client::Error::invalid(why).into());
    }
    let indexes_bytes = original.len() - named.body.len();
    let prefix = &named.stored[..named.stored.len() - named.body.len()];
    Ok([prefix, encoded.get(indexes_bytes..).unwrap_or_default()].concat().into())
}

/// Encodes keys with the schema `id`, and omits those that do not match it.
///
/// # Errors
/// If the schema cannot be read.
pub async fn encode_keys(
    decoder: &Decoder,
    id: u32,
    keys: &[Bytes],
) -> Result<Vec<Bytes>, quipu_client::Error> {
    let schema = decoder.compiler.get(SchemaKey::Id(id)).await?;
    Ok(keys.iter().filter_map(|key| framed_or_quoted(&schema, "key", key).ok()).collect())
}

/// Whether a value whose headers name its schema is already in that schema's format. Some values, such
/// as `2`, are also JSON. They count as encoded only with the header that serializers write.
fn is_encoded(named: &Named<'_>, headers: &[RecordHeader], compiled: &Compiled) -> bool {
    let needs_encoding = match header(headers, VALUE_HEADER) {
        Some(_) => compiled.format != SchemaFormat::Json && is_document(named.stored),
        None => serde_json::from_slice::<&RawValue>(named.stored).is_ok(),
    };
    !needs_encoding && compiled.schema.validate(&named.bytes_for(&compiled.schema)).is_ok()
}

/// As [`framed`], but if that fails, tries the bytes as a string, which is usually given without
/// quotes. The error is from the first attempt.
fn framed_or_quoted(
    schema: &Compiled,
    part: &'static str,
    given: &[u8],
) -> Result<Bytes, EncodeError> {
    let result = framed(schema, part, given);
    if result.is_err()
        && !is_document(given)
        && let Ok(text) = str::from_utf8(given)
    {
        let quoted = serde_json::to_vec(text).expect("a string is JSON");
        return framed(schema, part, &quoted).or(result);
    }
    result
}

/// The encoded value after the prefix that names its schema.
fn framed(compiled: &Compiled, part: &'static str, json: &[u8]) -> Result<Bytes, EncodeError> {
    match compiled.schema.encode_json(json) {
        Ok(encoded) => Ok([&wire::prefix(compiled.id)[..], &encoded].concat().into()),
        Err(invalid) => Err(EncodeError::Mismatch { part, id: compiled.id, invalid }),
    }
}

#[cfg(test)]
mod tests {
    use quipu_client::NewRecord;
    use quipu_schema::{Format, Schema};

    use super::*;

    const PREFIX: &str = "\0\0\0\0\x07";

    fn encoder(format: Format, text: &str) -> Encoder {
        let schema = Schema::parse(format, text, &[]).unwrap();
        let compiled =
            Compiled { id: 7, format: format.as_str().parse().unwrap(), schema, bytes: 0 };
        Encoder { value: Some(Ok(Arc::new(compiled))), ..Encoder::default() }
    }

    fn event(value: &str) -> NewRecord {
        NewRecord::new("fees", value.to_owned())
    }

    fn encoded(encoder: &Encoder, record: NewRecord) -> NewRecord {
        let named = Named::value(&record.headers, &[]).map(|it| it.schema);
        let mut draft = Draft::from(record);
        Encoder { named, ..encoder.clone() }.encode(&mut draft).unwrap();
        draft.into_record("fees")
    }

    #[test]
    fn a_string_needs_no_quotes() {
        assert_eq!(
            encoded(&encoder(Format::Avro, r#""string""#), event("hi")),
            event("\0\0\0\0\x07\x04hi")
        );
    }

    #[test]
    fn json_is_encoded_and_an_encoded_value_is_not_changed() {
        let avro = encoder(Format::Avro, r#""long""#);
        let named = |value| event(value).header(DATA_SCHEMA, "/schemas/ids/7");
        assert_eq!(
            encoded(&avro, named("2").header("content-type", "application/json")),
            named("\0\0\0\0\x07\x04").header("content-type", "application/avro")
        );
        let by_header = event("2").header(VALUE_HEADER, PREFIX);
        let tombstone = NewRecord::tombstone("fees", "a");
        for record in [event("\0\0\0\0\x09x"), named("\x04"), by_header, tombstone] {
            assert_eq!(encoded(&avro, record.clone()), record);
        }
    }

    #[test]
    fn json_gets_a_prefix_only_without_a_type_in_a_topic_that_validates() {
        let json = encoder(Format::Json, "{}");
        assert_eq!(encoded(&json, event("{}")), event("{}").header(VALUE_HEADER, PREFIX));
        let json = Encoder { is_validated: true, ..json };
        assert_eq!(encoded(&json, event(" {}")), event("\0\0\0\0\x07{}"));
        let typed = event("{}").header("ce_type", "Fee");
        let named =
            typed.clone().header(DATA_SCHEMA, "/schemas/ids/7").header(VALUE_HEADER, PREFIX);
        assert_eq!(encoded(&json, typed), named);
    }
}
