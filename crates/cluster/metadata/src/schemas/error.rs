//! Reasons for which the registry rejects a request.

use std::time::Duration;

use quipu_types::OperationError;
use quipu_types::schema::{NUMBER_MAX, SchemaId, SchemaMode, Subject};
use serde::{Deserialize, Serialize};

/// The highest id that can be imported. New ids follow the highest one that was ever used, so an
/// import of [`NUMBER_MAX`] would prevent all later registrations.
pub(super) const IMPORTED_ID_MAX: u32 = 2_000_000_000;

/// Why the registry rejects a request. Sent between nodes as JSON, and never persisted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, OperationError, Serialize, Deserialize)]
#[op(no_effect)]
pub enum SchemaRefusal {
    #[error(
        "no schema is registered under subject \"{subject}\"; `quipu schema list` shows the \
         subjects"
    )]
    #[op(UnknownSubject, subject)]
    UnknownSubject { subject: Subject },
    #[error("subject \"{subject}\" has no version {version}")]
    #[op(UnknownSchemaVersion, subject, version)]
    UnknownVersion { subject: Subject, version: u32 },
    #[error("version {version} is out of bounds: use 1 to {NUMBER_MAX}")]
    #[op(InvalidSchemaVersion, version)]
    InvalidVersion { version: u32 },
    #[error("schema id {id} is out of bounds: use 1 to {IMPORTED_ID_MAX}")]
    #[op(InvalidSchema, id)]
    InvalidId { id: SchemaId },
    #[error(
        "the next version of subject \"{subject}\" is {next}, not {version}: omit the number, or \
         set the mode IMPORT"
    )]
    #[op(InvalidSchema, subject, version)]
    NotNextVersion { subject: Subject, version: u32, next: u32 },
    #[error(
        "the schema refers to version {version} of subject \"{subject}\", which does not exist or \
         is deleted: register that schema first"
    )]
    #[op(InvalidSchema, subject, version)]
    UnknownReference { subject: Subject, version: u32 },
    #[error(
        "the schema has {actual} bytes, and at most {limit} are allowed: move parts of it to other \
         subjects, and refer to them"
    )]
    #[op(SchemaTooLarge, limit, actual)]
    TooLarge { actual: usize, limit: usize },
    #[error(
        "the limit of {limit} {what} is reached: permanently delete versions that are no longer \
         needed"
    )]
    #[op(RegistryFull, limit)]
    Full { what: String, limit: usize },
    #[error("the registry has assigned the highest schema id, {NUMBER_MAX}")]
    #[op(RegistryFull, limit = NUMBER_MAX)]
    NoIdLeft,
    #[error("subject \"{subject}\" changed while the schema was being checked; retry")]
    #[op(Overloaded, retry = Duration::from_millis(100), subject)]
    Stale { subject: Subject },
    #[error("{} is in the mode READONLY: set the mode READWRITE first", scope(.subject.as_ref()))]
    #[op(SchemaChangeForbidden, subject?)]
    ReadOnly { subject: Option<Subject> },
    #[error(
        "subject \"{subject}\" is in the mode {mode}: a schema is registered with an id in the \
         mode IMPORT, and without one in the mode READWRITE"
    )]
    #[op(SchemaChangeForbidden, subject)]
    WrongMode { subject: Subject, mode: SchemaMode },
    #[error(
        "{} already has versions: delete them before setting the mode IMPORT, or force the change",
        scope(.subject.as_ref())
    )]
    #[op(SchemaChangeForbidden, subject?)]
    NotEmpty { subject: Option<Subject> },
    #[error("id {id} already belongs to another schema, which cannot be overwritten")]
    #[op(SchemaChangeForbidden, id)]
    IdTaken { id: SchemaId },
    #[error(
        "subject \"{subject}\" already has a version {version}, which may be soft-deleted: delete \
         it permanently first"
    )]
    #[op(SchemaChangeForbidden, subject, version)]
    VersionTaken { subject: Subject, version: u32 },
    #[error("subject \"{subject}\" is already soft-deleted; a permanent deletion removes it")]
    #[op(SubjectDeleted, subject)]
    SubjectDeleted { subject: Subject },
    #[error("subject \"{subject}\" must be soft-deleted before it is deleted permanently")]
    #[op(SubjectNotDeleted, subject)]
    SubjectNotDeleted { subject: Subject },
    #[error(
        "version {version} of subject \"{subject}\" is already soft-deleted; a permanent deletion \
         removes it"
    )]
    #[op(SchemaVersionDeleted, subject, version)]
    VersionDeleted { subject: Subject, version: u32 },
    #[error(
        "version {version} of subject \"{subject}\" must be soft-deleted before it is deleted \
         permanently"
    )]
    #[op(SchemaVersionNotDeleted, subject, version)]
    VersionNotDeleted { subject: Subject, version: u32 },
    // The referring schema is named by its id, because the caller may not see its subject.
    #[error(
        "schema {by} refers to a version of subject \"{subject}\" that would be deleted: delete \
         the versions that have schema {by} in the same way first"
    )]
    #[op(SchemaReferenced, subject, id = by)]
    Referenced { subject: Subject, by: SchemaId },
}

fn scope(subject: Option<&Subject>) -> String {
    subject.map_or_else(|| "the registry".to_owned(), |subject| format!("subject \"{subject}\""))
}
