//! Reasons for which the registry rejects a request.

use quipu_types::ErrorCode;
use quipu_types::schema::{NUMBER_MAX, SchemaId, SchemaMode, Subject};
use serde::{Deserialize, Serialize};

/// The highest id that can be imported. New ids follow the highest one that was ever used, so an
/// import of [`NUMBER_MAX`] would prevent all later registrations.
pub(super) const IMPORTED_ID_MAX: u32 = 2_000_000_000;

/// Why the registry rejects a request. Sent between nodes as JSON, and never persisted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the message of each variant describes it and its fields")]
pub enum SchemaRefusal {
    #[error(
        "no schema is registered under subject \"{subject}\"; `quipu schema list` shows the \
         subjects"
    )]
    UnknownSubject { subject: Subject },
    #[error("subject \"{subject}\" has no version {version}")]
    UnknownVersion { subject: Subject, version: u32 },
    #[error("version {version} is out of bounds: use 1 to {NUMBER_MAX}")]
    InvalidVersion { version: u32 },
    #[error("schema id {id} is out of bounds: use 1 to {IMPORTED_ID_MAX}")]
    InvalidId { id: SchemaId },
    #[error(
        "the next version of subject \"{subject}\" is {next}, not {version}: omit the number, or \
         set the mode IMPORT"
    )]
    NotNextVersion { subject: Subject, version: u32, next: u32 },
    #[error(
        "the schema refers to version {version} of subject \"{subject}\", which does not exist or \
         is deleted: register that schema first"
    )]
    UnknownReference { subject: Subject, version: u32 },
    #[error(
        "the schema has {actual} bytes, and at most {limit} are allowed: move parts of it to other \
         subjects, and refer to them"
    )]
    TooLarge { actual: usize, limit: usize },
    #[error(
        "the limit of {limit} {what} is reached: permanently delete versions that are no longer \
         needed"
    )]
    Full { what: String, limit: usize },
    #[error("the registry has assigned the highest schema id, {NUMBER_MAX}")]
    NoIdLeft,
    #[error("subject \"{subject}\" changed while the schema was being checked; retry")]
    Stale { subject: Subject },
    #[error("{} is in the mode READONLY: set the mode READWRITE first", scope(.subject.as_ref()))]
    ReadOnly { subject: Option<Subject> },
    #[error(
        "subject \"{subject}\" is in the mode {mode}: a schema is registered with an id in the \
         mode IMPORT, and without one in the mode READWRITE"
    )]
    WrongMode { subject: Subject, mode: SchemaMode },
    #[error(
        "{} already has versions: delete them before setting the mode IMPORT, or force the change",
        scope(.subject.as_ref())
    )]
    NotEmpty { subject: Option<Subject> },
    #[error("id {id} already belongs to another schema, which cannot be overwritten")]
    IdTaken { id: SchemaId },
    #[error(
        "subject \"{subject}\" already has a version {version}, which may be soft-deleted: delete \
         it permanently first"
    )]
    VersionTaken { subject: Subject, version: u32 },
    #[error("subject \"{subject}\" is already soft-deleted; a permanent deletion removes it")]
    SubjectDeleted { subject: Subject },
    #[error("subject \"{subject}\" must be soft-deleted before it is deleted permanently")]
    SubjectNotDeleted { subject: Subject },
    #[error(
        "version {version} of subject \"{subject}\" is already soft-deleted; a permanent deletion \
         removes it"
    )]
    VersionDeleted { subject: Subject, version: u32 },
    #[error(
        "version {version} of subject \"{subject}\" must be soft-deleted before it is deleted \
         permanently"
    )]
    VersionNotDeleted { subject: Subject, version: u32 },
    // The referring schema is named by its id, because the caller may not see its subject.
    #[error(
        "schema {by} refers to a version of subject \"{subject}\" that would be deleted: delete \
         the versions that have schema {by} in the same way first"
    )]
    Referenced { subject: Subject, by: SchemaId },
}

fn scope(subject: Option<&Subject>) -> String {
    subject.map_or_else(|| "the registry".to_owned(), |subject| format!("subject \"{subject}\""))
}

impl SchemaRefusal {
    /// The stable code.
    #[must_use]
    pub const fn code(&self) -> ErrorCode {
        match self {
            Self::UnknownSubject { .. } => ErrorCode::UnknownSubject,
            Self::UnknownVersion { .. } => ErrorCode::UnknownSchemaVersion,
            Self::InvalidVersion { .. } => ErrorCode::InvalidSchemaVersion,
            Self::InvalidId { .. }
            | Self::NotNextVersion { .. }
            | Self::UnknownReference { .. } => ErrorCode::InvalidSchema,
            Self::TooLarge { .. } => ErrorCode::SchemaTooLarge,
            Self::Full { .. } | Self::NoIdLeft => ErrorCode::RegistryFull,
            Self::Stale { .. } => ErrorCode::Overloaded,
            Self::ReadOnly { .. }
            | Self::WrongMode { .. }
            | Self::NotEmpty { .. }
            | Self::IdTaken { .. }
            | Self::VersionTaken { .. } => ErrorCode::SchemaChangeForbidden,
            Self::SubjectDeleted { .. } => ErrorCode::SubjectDeleted,
            Self::SubjectNotDeleted { .. } => ErrorCode::SubjectNotDeleted,
            Self::VersionDeleted { .. } => ErrorCode::SchemaVersionDeleted,
            Self::VersionNotDeleted { .. } => ErrorCode::SchemaVersionNotDeleted,
            Self::Referenced { .. } => ErrorCode::SchemaReferenced,
        }
    }

    /// The values in the message as named fields, for programs.
    #[must_use]
    pub fn fields(&self) -> Vec<(&'static str, String)> {
        let named = |subject: &Subject| ("subject", subject.to_string());
        match self {
            Self::UnknownSubject { subject }
            | Self::Stale { subject }
            | Self::WrongMode { subject, .. }
            | Self::SubjectDeleted { subject }
            | Self::SubjectNotDeleted { subject } => vec![named(subject)],
            Self::UnknownVersion { subject, version }
            | Self::NotNextVersion { subject, version, .. }
            | Self::UnknownReference { subject, version }
            | Self::VersionTaken { subject, version }
            | Self::VersionDeleted { subject, version }
            | Self::VersionNotDeleted { subject, version } => {
                vec![named(subject), ("version", version.to_string())]
            }
            Self::ReadOnly { subject } | Self::NotEmpty { subject } => {
                subject.iter().map(named).collect()
            }
            Self::InvalidVersion { version } => vec![("version", version.to_string())],
            Self::InvalidId { id } | Self::IdTaken { id } => vec![("id", id.to_string())],
            Self::Referenced { subject, by } => vec![named(subject), ("id", by.to_string())],
            Self::TooLarge { actual, limit } => {
                vec![("limit", limit.to_string()), ("actual", actual.to_string())]
            }
            Self::Full { limit, .. } => vec![("limit", limit.to_string())],
            Self::NoIdLeft => vec![("limit", NUMBER_MAX.to_string())],
        }
    }
}
