//! The schema registry at run time: registers, compares and reads schemas, and validates records.
//!
//! `quipu-metadata` stores the schemas, and `quipu-schema` parses and applies them.
//!
//! - Must not know: sockets, protocols, the rules of permissions, how a batch is stored.
//! - Tasks: none. At most two threads compile and compare schemas, one for producers and one for
//!   requests to the registry, so such a request never delays a producer.
//! - Architecture invariants: a version is added only if the versions that it was compared with are
//!   unchanged; a schema is reported as unknown only after the metadata group confirmed it; the
//!   value of an invalid record is never logged.
//! - Start reading at [`Schemas::register`], then [`Schemas::validate`].

mod compiler;
mod error;
mod metrics;
mod schemas;
mod source;
mod subjects;
mod validate;

pub use error::{SchemaError, VersionFinding};
pub use metrics::describe as describe_metrics;
pub use quipu_metadata::schemas::{SchemaRecord, SchemaReference, SchemaRefusal, Version};
pub use schemas::{
    CheckSchema, Checked, FoundSchema, ReadOptions, RegisterSchema, RegisteredVersion, SchemaKey,
    Schemas, VersionedSchema,
};
pub use source::Source;
pub use subjects::{ChangeSchemaSettings, SubjectSummary, VersionsOf};
pub use validate::{InvalidRecord, Unvalidated, ValidationError};
