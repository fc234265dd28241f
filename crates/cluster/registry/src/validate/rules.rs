//! The checks of one record: which schema it names, and whether its topic allows that schema.

use std::borrow::Cow;

use quipu_metadata::TopicRecord;
use quipu_metadata::schemas::{Registry, SchemaRecord, SoftDeleted};
use quipu_schema::wire::{self, InvalidPrefix, SchemaKey};
use quipu_schema::{InvalidValue, shorten};
use quipu_types::announcement::subject_of;
use quipu_types::record::Record;
use quipu_types::schema::{SchemaFormat, SchemaGuid, SchemaId};

use super::error::InvalidRecord;

/// The message indexes that select the first message of a Protobuf schema.
const FIRST_MESSAGE: &[u8] = &[0];
/// Maximum length of the message about one invalid record. With this limit and [`FIELD_BYTES_MAX`],
/// the response fits into one message even if the request has the maximum number of batches.
const MESSAGE_BYTES_MAX: usize = 512;
const FIELD_BYTES_MAX: usize = 128;

/// Why a record is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Problem {
    #[error(
        "the record names no schema, but the topic validates schemas: set the header ce_dataschema to \
         /schemas/ids/ID, or use a serializer that works with the schema registry"
    )]
    NoSchema,
    #[error(transparent)]
    Prefix(InvalidPrefix),
    #[error("no schema has the {0}: register the schema in this cluster")]
    UnknownSchema(String),
    /// The schema is registered, but this release cannot compile it.
    #[error("{0}")]
    Unusable(String),
    #[error(
        "the schema is not a version of subject {0}: register it there, or name another schema"
    )]
    Subject(String),
    #[error("the topic accepts only the event types {0}: change its setting event-types")]
    Type(String),
    #[error(transparent)]
    Value(InvalidValue),
}

impl Problem {
    /// Whether the record may be valid according to newer metadata.
    pub(super) const fn depends_on_metadata(&self) -> bool {
        matches!(self, Self::UnknownSchema(_) | Self::Subject(_) | Self::Type(_))
    }

    /// The value of the metric's label `reason`.
    pub(super) const fn label(&self) -> &'static str {
        match self {
            Self::NoSchema | Self::Prefix(_) => "no-schema",
            Self::UnknownSchema(_) | Self::Unusable(_) => "unknown-schema",
            Self::Subject(_) => "subject",
            Self::Type(_) => "type",
            Self::Value(_) => "value",
        }
    }
}

/// The registered schema that a record names.
pub(super) struct NamedSchema<'a> {
    pub(super) id: SchemaId,
    pub(super) schema: &'a SchemaRecord,
    /// The value without its prefix. A Protobuf value starts with its message indexes.
    pub(super) value: Cow<'a, [u8]>,
}

/// What one topic accepts.
pub(super) struct Rules<'a> {
    registry: &'a Registry,
    /// The subject that every record may use, if there is one.
    subject: Option<String>,
    /// Whether a record may use the subject of its event type.
    has_type_subjects: bool,
    /// The setting `event-types`.
    types: Option<&'a str>,
}

impl<'a> Rules<'a> {
    pub(super) fn new(topic: &'a TopicRecord, registry: &'a Registry) -> Self {
        let configured_subject = topic.config.schema_subject.as_deref();
        let types = topic.config.event_types.as_deref();
        let subject = match (configured_subject, types) {
            (Some(subject), _) => Some(subject.to_owned()),
            (None, None) => Some(format!("{}-value", topic.name)),
            (None, Some(_)) => None,
        };
        let has_type_subjects = configured_subject.is_none() || types.is_some();
        Self { registry, subject, has_type_subjects, types }
    }

    /// Finds the schema that a record with this `value` names.
    pub(super) fn named_schema(
        &self,
        record: &Record,
        value: &'a [u8],
    ) -> Result<NamedSchema<'a>, Problem> {
        let schema_header = header(record, wire::VALUE_HEADER);

        // A value whose schema is named by `ce_dataschema` needs no prefix.
        if schema_header.is_none()
            && let Some(id) = header_text(record, "ce_dataschema").and_then(SchemaId::from_uri)
            && !value.starts_with(&wire::prefix(id.get()))
        {
            let mut named = self.find(SchemaKey::Id(id.get()), value.into())?;
            if named.schema.format == SchemaFormat::Protobuf {
                named.value = [FIRST_MESSAGE, value].concat().into();
            }
            return Ok(named);
        }

        match wire::read(schema_header, value) {
            Ok((key, value)) => self.find(key, value),
            Err(InvalidPrefix::Missing) if schema_header.is_none() => Err(Problem::NoSchema),
            Err(invalid) => Err(Problem::Prefix(invalid)),
        }
    }

    fn find(&self, key: SchemaKey, value: Cow<'a, [u8]>) -> Result<NamedSchema<'a>, Problem> {
        let id = match key {
            SchemaKey::Id(id) => SchemaId::new(id),
            SchemaKey::Guid(guid) => {
                let guid = SchemaGuid::from_bytes(guid);
                self.registry
                    .id_of(guid)
                    .ok_or_else(|| Problem::UnknownSchema(format!("GUID {guid}")))?
            }
        };
        let Some(schema) = self.registry.schema(id) else {
            return Err(Problem::UnknownSchema(format!("id {id}")));
        };
        Ok(NamedSchema { id, schema, value })
    }

    /// Checks that the topic accepts the record's type, and the schema `id` for that type.
    pub(super) fn check_allowed(&self, record: &Record, id: SchemaId) -> Result<(), Problem> {
        let event_type = header_text(record, "ce_type");
        if let (Some(types), Some(event_type)) = (self.types, event_type)
            && !types.split(',').any(|listed| listed == event_type)
        {
            return Err(Problem::Type(shorten(types, FIELD_BYTES_MAX)));
        }

        let type_subject = match event_type {
            Some(event_type) if self.has_type_subjects => {
                // A version that is missing or is not a number counts as the first version.
                let version =
                    header_text(record, "ce_eventversion").and_then(|text| text.parse().ok());
                Some(subject_of(event_type, version.unwrap_or(1)))
            }
            _ => None,
        };
        // A record without `ce_type` may use the subject of any type that the topic lists.
        let listed_types = if event_type.is_none() { self.types } else { None };
        let allowed_subjects = [type_subject.as_deref(), self.subject.as_deref()]
            .into_iter()
            .flatten()
            .chain(listed_types.into_iter().flat_map(|types| types.split(',')));
        if allowed_subjects.clone().any(|subject| self.has_schema(subject, id)) {
            return Ok(());
        }

        let names: Vec<&str> = allowed_subjects.collect();
        Err(Problem::Subject(shorten(names.join(" or "), FIELD_BYTES_MAX)))
    }

    fn has_schema(&self, subject: &str, id: SchemaId) -> bool {
        self.registry.versions(subject, SoftDeleted::Excluded).rev().any(|version| version.id == id)
    }
}

/// The report for the record at `index`. `named` is its schema, if that was found.
pub(super) fn report(
    index: i32,
    record: &Record,
    named: Option<&NamedSchema<'_>>,
    problem: &Problem,
) -> InvalidRecord {
    // A publisher can name any id, and may not be allowed to read a schema that the topic rejects.
    let schema_name = if matches!(problem, Problem::Subject(_) | Problem::Type(_)) {
        None
    } else {
        named.and_then(|named| named.schema.name.as_deref())
    };
    let event_type =
        header_text(record, "ce_type").or(schema_name).map(|name| shorten(name, FIELD_BYTES_MAX));
    let schema = named.map(|named| named.id);

    let message = match (&event_type, schema) {
        (Some(name), Some(id)) => format!("{name} (schema {id}): {problem}"),
        (Some(name), None) => format!("{name}: {problem}"),
        (None, Some(id)) => format!("schema {id}: {problem}"),
        (None, None) => problem.to_string(),
    };

    let path = if let Problem::Value(invalid) = problem {
        Some(shorten(&invalid.path, FIELD_BYTES_MAX))
    } else {
        None
    };
    InvalidRecord { index, message: shorten(message, MESSAGE_BYTES_MAX), event_type, schema, path }
}

/// The value of the last header with this key. Kafka's deserializers also read the last header.
fn header<'a>(record: &'a Record, key: &str) -> Option<&'a [u8]> {
    let last_header = record.headers.iter().rfind(|header| header.key() == key)?;
    last_header.value().map(|value| &value[..])
}

fn header_text<'a>(record: &'a Record, key: &str) -> Option<&'a str> {
    std::str::from_utf8(header(record, key)?).ok()
}
