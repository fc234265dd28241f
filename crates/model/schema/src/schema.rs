//! A compiled schema of any format.

#[cfg(test)]
mod tests;

use std::fmt;

use crate::Reference;
use crate::avro::Avro;
use crate::error::{InvalidSchema, InvalidValue};
use crate::finding::{Direction, Finding, Findings, Fragments, Policy};
use crate::json::Json;
use crate::limits::{REFERENCES_MAX, TEXT_BYTES_MAX, TOTAL_BYTES_MAX};
use crate::protobuf::Protobuf;
use crate::text;

/// The language of a schema.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Format {
    /// Apache Avro; values are in its binary encoding.
    Avro,
    /// JSON Schema; draft 7 unless `$schema` names another.
    Json,
    /// Protocol Buffers, versions 2 and 3.
    Protobuf,
}

impl Format {
    /// All formats.
    pub const ALL: [Self; 3] = [Self::Avro, Self::Json, Self::Protobuf];

    /// The name in Confluent's API: `AVRO`, `JSON` or `PROTOBUF`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Avro => "AVRO",
            Self::Json => "JSON",
            Self::Protobuf => "PROTOBUF",
        }
    }
}

impl fmt::Display for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A schema that is valid and within the [`limits`](crate::limits), compiled with its references.
///
/// It is `Send` and `Sync`. Share it in an `Arc`.
pub struct Schema {
    compiled: Compiled,
    /// The text without its byte order mark, if it has one.
    text_without_bom: Option<String>,
}

enum Compiled {
    Avro(Box<Avro>),
    Json(Box<Json>),
    Protobuf(Box<Protobuf>),
}

impl Schema {
    /// Compiles `text`. A Protobuf text is either a `.proto` file or a `FileDescriptorProto` in base64.
    ///
    /// `references` holds the direct and indirect references, each after those that it refers to.
    /// A large schema takes long to compile: call this on a thread that may block and that has a stack of
    /// [`STACK_BYTES`](crate::limits::STACK_BYTES).
    ///
    /// # Errors
    ///
    /// The schema or a reference is malformed or exceeds a limit, or a reference is missing.
    pub fn parse(
        format: Format,
        text: &str,
        references: &[Reference],
    ) -> Result<Self, InvalidSchema> {
        check_sizes(text, references)?;
        let text_without_bom = text.strip_prefix('\u{feff}');
        let text = text_without_bom.unwrap_or(text);

        let compiled = match format {
            Format::Avro => Compiled::Avro(Box::new(Avro::parse(text, references)?)),
            Format::Json => Compiled::Json(Box::new(Json::parse(text, references)?)),
            Format::Protobuf => Compiled::Protobuf(Box::new(Protobuf::parse(text, references)?)),
        };
        Ok(Self { compiled, text_without_bom: text_without_bom.map(str::to_owned) })
    }

    /// The language of the schema.
    pub fn format(&self) -> Format {
        match &self.compiled {
            Compiled::Avro(_) => Format::Avro,
            Compiled::Json(_) => Format::Json,
            Compiled::Protobuf(_) => Format::Protobuf,
        }
    }

    /// The text in a form that does not depend on white space or on any order that has no meaning.
    /// Documentation and defaults are kept, and references are not included.
    pub fn canonical(&self) -> &str {
        match &self.compiled {
            Compiled::Avro(schema) => schema.canonical(),
            Compiled::Json(schema) => schema.canonical(),
            Compiled::Protobuf(schema) => schema.canonical(),
        }
    }

    /// The most bytes of memory that the schema's regular expressions can take. Unlike the rest of a
    /// compiled schema, they are not proportional to the size of its text.
    pub fn pattern_bytes(&self) -> usize {
        match &self.compiled {
            Compiled::Json(schema) => schema.pattern_bytes(),
            Compiled::Avro(_) | Compiled::Protobuf(_) => 0,
        }
    }

    /// The full name of the Avro record or of the first Protobuf message, or the JSON schema's `title`.
    pub fn name(&self) -> Option<&str> {
        match &self.compiled {
            Compiled::Avro(schema) => schema.name(),
            Compiled::Json(schema) => schema.name(),
            Compiled::Protobuf(schema) => schema.name(),
        }
    }

    /// Whether a serializer may send `sent` in place of this schema. Avro's Java library drops some
    /// attributes, and protoc drops the options with source retention. References are not compared.
    pub fn may_be_sent_as(&self, sent: &Self) -> bool {
        match (&self.compiled, &sent.compiled) {
            (Compiled::Avro(schema), Compiled::Avro(sent)) => schema.java_form == sent.java_form,
            (Compiled::Protobuf(schema), Compiled::Protobuf(sent)) => {
                schema.stripped.as_deref() == Some(sent.canonical())
            }
            _ => false,
        }
    }

    /// The error for an Avro name that Java refuses, such as `shop-db`. Such a schema compiles, because
    /// other registries have accepted these names, and their records must stay readable.
    pub fn illegal_name(&self) -> Option<&InvalidSchema> {
        match &self.compiled {
            Compiled::Avro(schema) => schema.illegal_name.as_ref(),
            Compiled::Json(_) | Compiled::Protobuf(_) => None,
        }
    }

    /// The text in a form that every client can parse: Protobuf as a `.proto` file, Avro without
    /// comments, and no byte order mark. With `None`, use the text that was compiled.
    pub fn portable_text(&self) -> Option<&str> {
        match &self.compiled {
            Compiled::Protobuf(schema) => Some(schema.text()),
            Compiled::Avro(schema) => schema.text.as_deref().or(self.text_without_bom.as_deref()),
            Compiled::Json(_) => self.text_without_bom.as_deref(),
        }
    }

    /// A Protobuf schema as a `FileDescriptorProto` in base64, for `?format=serialized`. `None` for the
    /// other formats.
    pub fn protobuf_serialized(&self) -> Option<String> {
        match &self.compiled {
            Compiled::Protobuf(schema) => Some(schema.serialized()),
            Compiled::Avro(_) | Compiled::Json(_) => None,
        }
    }

    /// Checks a value, given without the prefix that [`wire`](crate::wire) removes. A Protobuf value starts
    /// with its message indexes.
    ///
    /// # Errors
    ///
    /// The first position at which the value does not match.
    pub fn validate(&self, value: &[u8]) -> Result<(), InvalidValue> {
        match &self.compiled {
            Compiled::Avro(schema) => schema.validate(value),
            Compiled::Json(schema) => schema.validate(value),
            Compiled::Protobuf(schema) => schema.validate(value),
        }
    }

    /// Checks a value as [`Self::validate`] does, and prints it as JSON on one line. The forms of the
    /// types are listed in `docs/reference/avro-protobuf.md`.
    ///
    /// # Errors
    ///
    /// The value is invalid, or exceeds a limit such as [`JSON_BYTES_MAX`](crate::limits::JSON_BYTES_MAX).
    pub fn to_json(&self, value: &[u8]) -> Result<String, InvalidValue> {
        text::check_size(value.len())?;
        match &self.compiled {
            Compiled::Avro(schema) => schema.to_json(value),
            Compiled::Json(schema) => {
                schema.validate(value)?;
                // Replacing these characters cannot change a string, because JSON strings contain
                // them only as escapes.
                Ok(text::parse(value)?.replace(['\n', '\r', '\t'], " "))
            }
            Compiled::Protobuf(schema) => schema.to_json(value),
        }
    }

    /// The inverse of [`Self::to_json`]. The result passes [`Self::validate`].
    ///
    /// # Errors
    ///
    /// The first position at which the JSON does not fit. Only floats are rounded, and no member is dropped.
    pub fn encode_json(&self, json: &[u8]) -> Result<Vec<u8>, InvalidValue> {
        let json = text::parse(json)?;
        let value = match &self.compiled {
            Compiled::Avro(schema) => schema.encode_json(json)?,
            Compiled::Json(_) => json.into(),
            Compiled::Protobuf(schema) => schema.encode_json(json)?,
        };
        self.validate(&value)?;
        Ok(value)
    }
}

impl fmt::Debug for Schema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Schema")
            .field("format", &self.format())
            .field("name", &self.name())
            .finish()
    }
}

const _: () = {
    const fn is_shared_between_threads<T: Send + Sync>() {}
    is_shared_between_threads::<Schema>();
};

fn check_sizes(text: &str, references: &[Reference]) -> Result<(), InvalidSchema> {
    if references.len() > REFERENCES_MAX {
        return Err(InvalidSchema::TooComplex { what: "references", limit: REFERENCES_MAX });
    }

    let sizes = || references.iter().map(|reference| reference.text.len()).chain([text.len()]);
    if let Some(bytes) = sizes().find(|bytes| *bytes > TEXT_BYTES_MAX) {
        return Err(InvalidSchema::TooLarge { bytes });
    }
    let total_bytes: usize = sizes().sum();
    if total_bytes > TOTAL_BYTES_MAX {
        return Err(InvalidSchema::TooLarge { bytes: total_bytes });
    }
    Ok(())
}

/// All changes from `old` to `new` that are incompatible in `direction`, up to
/// [`FINDINGS_MAX`](crate::limits::FINDINGS_MAX). The schemas are compatible if there is none.
///
/// A change whose effect is unknown counts as incompatible. Call this on the same kind of thread as
/// [`Schema::parse`].
pub fn compare(new: &Schema, old: &Schema, direction: Direction, policy: Policy) -> Vec<Finding> {
    let (reader, writer) = match direction {
        Direction::Backward => (new, old),
        Direction::Forward => (old, new),
    };

    let mut findings = Findings::new(direction, policy);
    match (&reader.compiled, &writer.compiled) {
        (Compiled::Avro(reader), Compiled::Avro(writer)) => {
            Avro::compare(reader, writer, &mut findings)
        }
        (Compiled::Json(reader), Compiled::Json(writer)) => {
            Json::compare(reader, writer, &mut findings)
        }
        (Compiled::Protobuf(reader), Compiled::Protobuf(writer)) => {
            Protobuf::compare(reader, writer, &mut findings);
        }
        _ => findings.add(
            "SCHEMA_TYPE_CHANGED",
            "#",
            Fragments { reader: reader.format(), writer: writer.format() },
            "keep the format, or register the schema under a new subject",
        ),
    }
    findings.list
}
