//! The error of all operations of the schema registry.

use std::fmt::{self, Write};

use quipu_access::AccessError;
use quipu_metadata::schemas::SchemaRefusal;
use quipu_metadata::{MetadataError, Refusal};
use quipu_node::error::RETRY_LATER;
use quipu_schema::{Finding, InvalidSchema};
use quipu_types::OperationError;
use quipu_types::schema::{
    Compatibility, InvalidSubject, InvalidValue, SchemaGuid, SchemaId, Subject,
};

/// Maximum number of findings in the message of an error. A check returns more.
const FINDINGS_SHOWN_MAX: usize = 100;

/// An incompatible difference between a new schema and a version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VersionFinding {
    /// The number of the version.
    pub version: u32,
    /// True if the new schema cannot read old values, false if the old one cannot read new values.
    pub is_backward: bool,
    /// The difference.
    pub finding: Finding,
}

impl fmt::Display for VersionFinding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { version, is_backward, finding } = self;
        if *is_backward {
            write!(f, "the new schema cannot read values of version {version}: {finding}")
        } else {
            write!(f, "version {version} cannot read values of the new schema: {finding}")
        }
    }
}

/// Why an operation of the schema registry failed or has an unknown outcome.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, OperationError)]
pub enum SchemaError {
    /// The caller may not make the request.
    #[error(transparent)]
    Access(#[from] AccessError),
    /// The name of a subject is invalid.
    #[error(transparent)]
    #[op(InvalidSubject, effect = None)]
    Subject(#[from] InvalidSubject),
    /// A level, a policy, a mode or the name of a setting is unknown.
    #[error(transparent)]
    #[op(InvalidConfig, effect = None)]
    Setting(#[from] InvalidValue),
    /// The schema is invalid.
    #[error("the schema is invalid: {0}")]
    #[op(InvalidSchema::TooLarge { .. } => SchemaTooLarge, effect = None)]
    #[op(_ => InvalidSchema, effect = None)]
    Invalid(#[from] InvalidSchema),
    /// A registered schema does not compile, because an earlier release had other rules.
    #[error("this release cannot compile the registered schema {id}: {reason}")]
    #[op(InvalidSchema, effect = None, id)]
    Stored {
        /// The registered schema.
        id: SchemaId,
        /// Why it does not compile.
        reason: InvalidSchema,
    },
    /// The schema violates the subject's compatibility level.
    #[error(
        "the schema is incompatible with subject \"{subject}\" at the level {compatibility}:{}",
        format_findings(.findings)
    )]
    #[op(IncompatibleSchema, effect = None, subject, compatibility)]
    Incompatible {
        /// The subject.
        subject: Subject,
        /// The level that was applied.
        compatibility: Compatibility,
        /// The differences, starting with the newest version.
        findings: Vec<VersionFinding>,
    },
    /// No schema has the id, as confirmed by the metadata group.
    #[error("no schema has the id {0}")]
    #[op(UnknownSchema, effect = None, id = _0)]
    UnknownId(SchemaId),
    /// No schema has the GUID, as confirmed by the metadata group.
    #[error("no schema has the GUID {0}")]
    #[op(UnknownSchema, effect = None, guid = _0)]
    UnknownGuid(SchemaGuid),
    /// No version of the subject has the schema.
    #[error("subject \"{0}\" has no version with this schema")]
    #[op(UnknownSchema, effect = None, subject = _0)]
    NotRegistered(Subject),
    /// No version of the subject has the schema, and the caller asked to respect `auto_register`.
    #[error(
        "subject \"{0}\" has no version with this schema, and automatic registration is off: \
         register the schema with `quipu schema register`"
    )]
    #[op(UnknownSchema, effect = None, subject = _0)]
    NotAutomatic(Subject),
    /// The registry rejected the request, or the metadata group did not respond.
    #[error(transparent)]
    Metadata(#[from] MetadataError),
    /// This node could not confirm that its metadata is current.
    #[error(
        "this node cannot confirm that its schemas are current: the metadata group is unavailable"
    )]
    #[op(ControllerUnavailable, effect = None, retry = RETRY_LATER)]
    Unconfirmed,
    /// Too many requests are waiting, or the deadline passed while schemas were being compiled or
    /// compared.
    #[error("the node is busy compiling and comparing schemas; retry later")]
    #[op(Overloaded, effect = None, retry = RETRY_LATER)]
    Busy,
    /// A thread could not be started, or it panicked.
    #[error("the thread that compiles schemas failed: see the node's log for details")]
    #[op(Internal, effect = None)]
    Lost,
}

fn format_findings(findings: &[VersionFinding]) -> String {
    let mut text = String::new();
    for finding in findings.iter().take(FINDINGS_SHOWN_MAX) {
        // Writing to a string cannot fail.
        let _ = write!(text, "\n- {finding}");
    }
    if findings.len() > FINDINGS_SHOWN_MAX {
        text.push_str("\n- there are more differences, which `quipu schema check` lists");
    }
    text
}

impl SchemaError {
    /// The error for a schema or a reference that breaks a rule.
    pub fn malformed(reason: impl fmt::Display) -> Self {
        Self::Invalid(InvalidSchema::Malformed { reason: reason.to_string() })
    }
}

impl From<SchemaRefusal> for SchemaError {
    fn from(refusal: SchemaRefusal) -> Self {
        Self::Metadata(Refusal::Schema(refusal).into())
    }
}
