//! Protocol Buffers: schemas as `.proto` text or as descriptors, values, and Confluent's rules of
//! compatibility.
//!
//! `source` reads either form within the limits, `link` resolves imports and names, and `print` writes
//! the result as canonical text. Only the small `model` is kept for values and for `compare`.

mod builtin;
mod check;
mod compare;
mod encoding;
mod from_json;
mod link;
mod model;
mod options;
mod print;
mod relative;
mod scan;
mod source;
#[cfg(test)]
mod tests;
mod to_json;
mod validate;
mod well_known;

use std::panic::catch_unwind;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;

use self::model::Model;
use self::options::Stripper;
use crate::Reference;
use crate::error::{InvalidSchema, InvalidValue};
use crate::finding::Findings;
use crate::limits::TEXT_BYTES_MAX;

/// A compiled `.proto` file.
pub(crate) struct Protobuf {
    model: Model,
    canonical: String,
    /// The canonical form of the descriptor that protoc writes, if that lacks some options.
    pub(crate) stripped: Option<String>,
    /// The text as it was given, with its comments. It is `None` if a descriptor was given.
    text: Option<String>,
    /// An encoded `FileDescriptorProto`.
    descriptor: Vec<u8>,
}

impl Protobuf {
    pub(crate) fn parse(text: &str, references: &[Reference]) -> Result<Self, InvalidSchema> {
        // The libraries assume that descriptors come from a compiler, and panic on some others. `check`
        // refuses the known cases with a precise reason.
        catch_unwind(|| Self::compile(text, references)).unwrap_or_else(|_| {
            Err(InvalidSchema::malformed("the schema cannot be compiled; check it with protoc"))
        })
    }

    fn compile(text: &str, references: &[Reference]) -> Result<Self, InvalidSchema> {
        let (source, file) = link::compile(text, references)?;
        let mut stripper = Stripper::default();
        let printed = print::file(&file, &source.imports, Some(&mut stripper))?;
        let (canonical, stripped) = if stripper.has_removed_any() {
            (print::file(&file, &source.imports, None)?, Some(printed))
        } else {
            (printed, None)
        };

        if source.is_descriptor {
            // The registry stores the text, so the text must compile too. A descriptor can express
            // what the language forbids, such as a required field in proto3.
            if canonical.len() > TEXT_BYTES_MAX {
                return Err(InvalidSchema::TooLarge { bytes: canonical.len() });
            }
            link::compile(&canonical, references).map_err(|error| {
                InvalidSchema::malformed(format_args!(
                    "the descriptor is not a valid file when it is written as text: {error}"
                ))
            })?;
        }

        Ok(Self {
            model: Model::new(&file),
            stripped: stripped.filter(|it| *it != canonical),
            canonical,
            text: if source.is_descriptor { None } else { Some(text.to_owned()) },
            descriptor: source.descriptor(&file)?,
        })
    }

    pub(crate) fn canonical(&self) -> &str {
        &self.canonical
    }

    pub(crate) fn text(&self) -> &str {
        self.text.as_ref().unwrap_or(&self.canonical)
    }

    pub(crate) fn serialized(&self) -> String {
        BASE64_STANDARD.encode(&self.descriptor)
    }

    pub(crate) fn name(&self) -> Option<&str> {
        self.model.top_level.first().map(|id| self.model.messages[*id].full_name.as_str())
    }

    pub(crate) fn validate(&self, value: &[u8]) -> Result<(), InvalidValue> {
        validate::value(&self.model, value)?;
        Ok(())
    }

    pub(crate) fn to_json(&self, value: &[u8]) -> Result<String, InvalidValue> {
        Ok(to_json::value(&self.model, value)?)
    }

    pub(crate) fn encode_json(&self, json: &str) -> Result<Vec<u8>, InvalidValue> {
        Ok(from_json::value(&self.model, json)?)
    }

    pub(crate) fn compare(reader: &Self, writer: &Self, findings: &mut Findings) {
        compare::files(&reader.model, &writer.model, findings);
    }
}
