//! Apache Avro: schemas, values in the binary encoding, and schema resolution.
//!
//! Validation and comparison need a graph of types with bounded size, and the canonical form keeps
//! attributes that Avro's Parsing Canonical Form drops. One small parser provides both.

mod compare;
mod defaults;
mod from_json;
mod java;
mod logical;
mod parse;
#[cfg(test)]
mod tests;
mod to_json;
mod types;
mod union;
mod validate;

use self::parse::Parser;
use self::types::{Id, Type};
use crate::Reference;
use crate::error::{InvalidSchema, InvalidValue};
use crate::finding::Findings;

/// A compiled Avro schema.
pub(crate) struct Avro {
    /// The types of the schema and of its references.
    types: Vec<Type>,
    root: Id,
    canonical: String,
    /// The canonical form of the text that Java prints for this schema.
    pub(crate) java_form: String,
    /// The text without its comments, if it has any.
    pub(crate) text: Option<String>,
    pub(crate) illegal_name: Option<InvalidSchema>,
}

impl Avro {
    /// The schema may use every named type that a reference defines, whatever the reference's name.
    pub(crate) fn parse(text: &str, references: &[Reference]) -> Result<Self, InvalidSchema> {
        let mut parser = Parser::default();
        for reference in references {
            let uncommented = java::without_comments(&reference.text);
            parser.parse_text(&uncommented).map_err(|error| error.in_reference(&reference.name))?;
        }

        let uncommented = java::without_comments(text);
        let (root, mut json) = parser.parse_text(&uncommented)?;
        let canonical = json.to_string();
        java::reduce(&mut json);

        Ok(Self {
            illegal_name: parser.illegal_name.take(),
            types: parser.into_types(),
            root,
            canonical,
            java_form: json.to_string(),
            text: if uncommented == text { None } else { Some(uncommented.trim().to_owned()) },
        })
    }

    pub(crate) fn canonical(&self) -> &str {
        &self.canonical
    }

    pub(crate) fn name(&self) -> Option<&str> {
        self.types[self.root].name().map(|name| name.full.as_str())
    }

    pub(crate) fn validate(&self, value: &[u8]) -> Result<(), InvalidValue> {
        Ok(validate::value(&self.types, self.root, value)?)
    }

    pub(crate) fn to_json(&self, value: &[u8]) -> Result<String, InvalidValue> {
        Ok(to_json::value(&self.types, self.root, value)?)
    }

    pub(crate) fn encode_json(&self, json: &str) -> Result<Vec<u8>, InvalidValue> {
        Ok(from_json::value(&self.types, self.root, json)?)
    }

    pub(crate) fn compare(reader: &Self, writer: &Self, findings: &mut Findings) {
        compare::schemas(reader, writer, findings);
    }
}
