//! Parses, compares and applies schemas in Avro, JSON Schema and Protobuf.
//!
//! The crate does no I/O and keeps no state. References are resolved only among the texts that the
//! caller passes, never by URL or file name. Schemas and values may be hostile: [`limits`] bounds
//! the time, memory and stack of every call, so that no caller depends on a deadline.
//!
//! No other crate uses the schema libraries at run time. This one must not know subjects or ids.
//!
//! ```
//! use quipu_schema::{Direction, Format, Policy, Schema, compare};
//!
//! let old = Schema::parse(Format::Json, r#"{"properties": {"id": {"type": "string"}}}"#, &[])?;
//! let new = Schema::parse(Format::Json, r#"{"properties": {"id": {"type": "integer"}}}"#, &[])?;
//! let findings = compare(&new, &old, Direction::Backward, Policy::Strict);
//! assert_eq!((findings[0].kind, findings[0].path.as_str()), ("TYPE_CHANGED", "#/properties/id/type"));
//!
//! let invalid = old.validate(br#"{"id": 17}"#).unwrap_err();
//! assert_eq!(invalid.to_string(), r#"/id: 17 is not of type "string""#);
//! # Ok::<(), quipu_schema::InvalidSchema>(())
//! ```

mod binary;
mod bounds;
mod error;
mod finding;
pub mod limits;
mod schema;
mod text;
pub mod wire;

// Each format provides one type (`Avro`, `Json`, `Protobuf`) that is `Send + Sync`, with:
//
//     fn parse(text: &str, references: &[Reference]) -> Result<Self, InvalidSchema>
//     fn canonical(&self) -> &str
//     fn name(&self) -> Option<&str>
//     fn validate(&self, value: &[u8]) -> Result<(), InvalidValue>
//     fn compare(reader: &Self, writer: &Self, findings: &mut Findings)
//
// `Protobuf` also has `fn serialized(&self) -> String` and `fn text(&self) -> &str`. `Schema::parse`
// checks the sizes of the texts and the number of references before it calls `parse`.
mod avro;
mod json;
mod protobuf;

pub use error::{InvalidSchema, InvalidValue, shorten};
pub use finding::{Direction, Finding, Policy};
pub use schema::{Format, Schema, compare};

/// A registered schema that another schema refers to. Both have the same format.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reference {
    /// The name in the referring schema: an Avro type, the URI in a `$ref`, or the path in an `import`.
    pub name: String,
    /// The text of the referenced schema.
    pub text: String,
}
