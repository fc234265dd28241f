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
/// With these two limits, the response to a request with the most batches fits into one message.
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
pub(super) struct Named<'a> {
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
        let own = topic.config.schema_subject.as_deref();
        let types = topic.config.event_types.as_deref();
        let default = || types.is_none().then(|| format!("{}-value", topic.name));
        let subject = own.map(str::to_owned).or_else(default);
        Self { registry, subject, has_type_subjects: own.is_none() || types.is_some(), types }
    }

    /// Finds the schema that a record with this `value` names.
    pub(super) fn named(&self, record: &Record, value: &'a [u8]) -> Result<Named<'a>, Problem> {
        let key = header(record, wire::VALUE_HEADER);
        let uri = text(record, "ce_dataschema").filter(|_| key.is_none());
        let of_uri = uri.and_then(SchemaId::from_uri).map(SchemaId::get);
        if let Some(id) = of_uri.filter(|id| !value.starts_with(&wire::prefix(*id))) {
            let mut named = self.find(SchemaKey::Id(id), value.into())?;
            if named.schema.format == SchemaFormat::Protobuf {
                named.value = [FIRST_MESSAGE, value].concat().into();
            }
            return Ok(named);
        }

        match wire::read(key, value) {
            Ok((key, value)) => self.find(key, value),
            Err(InvalidPrefix::Missing) if key.is_none() => Err(Problem::NoSchema),
            Err(invalid) => Err(Problem::Prefix(invalid)),
        }
    }

    fn find(&self, key: SchemaKey, value: Cow<'a, [u8]>) -> Result<Named<'a>, Problem> {
        let id = match key {
            SchemaKey::Id(id) => SchemaId::new(id),
            SchemaKey::Guid(guid) => {
                let guid = SchemaGuid::from_bytes(guid);
                let unknown = || Problem::UnknownSchema(format!("GUID {guid}"));
                self.registry.id_of(guid).ok_or_else(unknown)?
            }
        };
        let unknown = || Problem::UnknownSchema(format!("id {id}"));
        Ok(Named { id, schema: self.registry.schema(id).ok_or_else(unknown)?, value })
    }

    /// Checks that the topic accepts the record's type, and the schema `id` for that type.
    pub(super) fn allow(&self, record: &Record, id: SchemaId) -> Result<(), Problem> {
        let has = |subject: &str| {
            self.registry.versions(subject, SoftDeleted::Excluded).rev().any(|it| it.id == id)
        };
        let event_type = text(record, "ce_type");
        if let (Some(types), Some(event_type)) = (self.types, event_type)
            && !types.split(',').any(|listed| listed == event_type)
        {
            return Err(Problem::Type(shorten(types, FIELD_BYTES_MAX)));
        }

        let version = text(record, "ce_eventversion").and_then(|text| text.parse().ok());
        let of_type = event_type.filter(|_| self.has_type_subjects);
        let of_type = of_type.map(|name| subject_of(name, version.unwrap_or(1)));
        // The type of a record without `ce_type` is given by its schema.
        let listed = self.types.filter(|_| event_type.is_none());
        let listed = listed.into_iter().flat_map(|types| types.split(','));
        let subjects = of_type.as_deref().into_iter().chain(self.subject.as_deref());
        if subjects.clone().any(has) || listed.clone().any(has) {
            return Ok(());
        }

        let mut names = Vec::from_iter(subjects);
        for name in listed {
            names.push(name);
        }
        Err(Problem::Subject(shorten(names.join(" or "), FIELD_BYTES_MAX)))
    }
}

/// The report for the record at `index`. `named` is its schema, if that was found.
pub(super) fn report(
    index: i32,
    record: &Record,
    named: Option<&Named<'_>>,
    problem: &Problem,
) -> InvalidRecord {
    // A publisher can name any id, and may not be allowed to read a schema that the topic rejects.
    let allowed = named.filter(|_| !matches!(problem, Problem::Subject(_) | Problem::Type(_)));
    let event_type = text(record, "ce_type").or_else(|| allowed?.schema.name.as_deref());
    let event_type = event_type.map(|name| shorten(name, FIELD_BYTES_MAX));
    let schema = named.map(|named| named.id);

    let message = match (&event_type, schema) {
        (Some(name), Some(id)) => format!("{name} (schema {id}): {problem}"),
        (Some(name), None) => format!("{name}: {problem}"),
        (None, Some(id)) => format!("schema {id}: {problem}"),
        (None, None) => problem.to_string(),
    };

    let path = if let Problem::Value(invalid) = problem { Some(&invalid.path) } else { None };
    let path = path.map(|path| shorten(path, FIELD_BYTES_MAX));
    InvalidRecord { index, message: shorten(message, MESSAGE_BYTES_MAX), event_type, schema, path }
}

/// The value of the last header with this key, which is the one that Kafka's deserializers read.
fn header<'a>(record: &'a Record, key: &str) -> Option<&'a [u8]> {
    let found = record.headers.iter().rfind(|header| header.key() == key)?;
    found.value().map(|value| &value[..])
}

fn text<'a>(record: &'a Record, key: &str) -> Option<&'a str> {
    std::str::from_utf8(header(record, key)?).ok()
}
