//! The requests and results of the schema registry, and their wire forms.

use std::str::FromStr;

use quipu_proto::v1::{self, SchemaFinding, SchemaReference, SchemaVersion};
use quipu_types::schema::{
    Compatibility, CompatibilityPolicy, EffectiveSettings, InvalidValue, SchemaFormat, SchemaGuid,
    SchemaSettingKey, SchemaSettings, VersionAt,
};
use serde::Serialize;

use crate::{Error, Result};

/// The text of a schema, and the schemas that it refers to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct SchemaSource {
    /// The language of the text.
    pub format: SchemaFormat,
    /// The schema's text, at most 1 MiB. A Protobuf schema is the text of a `.proto` file, or a
    /// `FileDescriptorProto` in base64.
    pub text: String,
    /// The schemas that the text refers to: at most 100, including their own references.
    pub references: Vec<SchemaReference>,
}

/// A schema in the registry. Its id always denotes the same schema, so it can be cached.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct RegisteredSchema {
    /// The id, which is the same in all subjects.
    pub id: u32,
    /// A hash of the content.
    pub guid: SchemaGuid,
    /// The name of the record or first message, or the title of a JSON Schema.
    pub name: Option<String>,
    /// The schema as it was first registered.
    pub source: SchemaSource,
}

/// A version of a subject, with its schema.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct VersionedSchema {
    /// The version.
    pub version: SchemaVersion,
    /// Its schema.
    pub schema: RegisteredSchema,
}

/// The result of a registration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Registered {
    /// The version that has the schema.
    pub version: SchemaVersion,
    /// The schema.
    pub schema: RegisteredSchema,
    /// False if the subject already had the schema.
    pub is_new: bool,
}

/// A schema to register under a subject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewSchema {
    /// The subject.
    pub subject: String,
    /// The schema.
    pub source: SchemaSource,
    /// The id that the schema gets. Required in the mode `IMPORT`, and not allowed in other modes.
    pub id: Option<u32>,
    /// The number that the version gets. Only in the mode `IMPORT` may it differ from the next one.
    pub version: Option<u32>,
    /// The compatibility level that the subject gets if this is its first version, unless it
    /// already sets one.
    pub initial_compatibility: Option<Compatibility>,
    /// The policy that the subject gets if this is its first version, unless it already sets one.
    pub initial_policy: Option<CompatibilityPolicy>,
    /// For a service that registers its own schemas: if the setting `auto_register` is off, the
    /// schema is only looked up.
    pub is_automatic: bool,
}

/// A schema to compare with the versions of a subject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SchemaCheck {
    /// The subject.
    pub subject: String,
    /// The schema.
    pub source: SchemaSource,
    /// Compares with this version only. `None` compares as a registration does.
    pub against: Option<VersionAt>,
    /// A compatibility level to use instead of the subject's.
    pub compatibility: Option<Compatibility>,
    /// A compatibility policy to use instead of the subject's.
    pub policy: Option<CompatibilityPolicy>,
}

/// The result of a compatibility check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct CheckedSchema {
    /// The incompatibilities: at most 1,000, those with the newest version first. The list is empty
    /// if the schema is compatible.
    pub findings: Vec<SchemaFinding>,
    /// The level that was applied.
    pub compatibility: Compatibility,
    /// The policy that was applied.
    pub policy: CompatibilityPolicy,
}

/// A subject in a list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct SubjectSummary {
    /// The latest version that is not deleted, or if there is none, the latest deleted one.
    pub latest: SchemaVersion,
    /// The format of `latest`.
    pub format: SchemaFormat,
    /// The number of versions that are not deleted.
    pub versions: u32,
    /// The settings that apply.
    pub effective: EffectiveSettings,
}

/// The settings of a subject or of the registry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct DescribedSettings {
    /// The settings that are set explicitly.
    pub own: SchemaSettings,
    /// The settings in effect, including inherited values and defaults.
    pub effective: EffectiveSettings,
}

/// A change of the settings of a subject or of the registry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SettingsChange {
    /// The values to set.
    pub set: SchemaSettings,
    /// The settings to unset, before `set` is applied.
    pub reset: Vec<SchemaSettingKey>,
    /// Allows the mode `IMPORT` although there are versions.
    pub force: bool,
}

impl SchemaSource {
    /// A schema without references.
    #[must_use]
    pub fn new(format: SchemaFormat, text: impl Into<String>) -> Self {
        Self { format, text: text.into(), references: Vec::new() }
    }

    /// Adds a reference to a version of a subject.
    #[must_use]
    pub fn reference(mut self, name: &str, subject: &str, version: u32) -> Self {
        let name = name.to_owned();
        let subject = subject.to_owned();
        self.references.push(SchemaReference { name, subject, version });
        self
    }

    pub(super) fn into_proto(self) -> v1::SchemaSource {
        let Self { format, text, references } = self;
        v1::SchemaSource { format: format.to_string(), text, references }
    }
}

impl NewSchema {
    /// A registration with the subject's own settings, and the next id and version.
    #[must_use]
    pub fn new(subject: impl Into<String>, source: SchemaSource) -> Self {
        Self {
            subject: subject.into(),
            source,
            id: None,
            version: None,
            initial_compatibility: None,
            initial_policy: None,
            is_automatic: false,
        }
    }
}

impl SchemaCheck {
    /// The check that a registration would make.
    #[must_use]
    pub fn new(subject: impl Into<String>, source: SchemaSource) -> Self {
        Self { subject: subject.into(), source, against: None, compatibility: None, policy: None }
    }
}

impl RegisteredSchema {
    pub(super) fn from_proto(schema: Option<v1::RegisteredSchema>) -> Result<Self> {
        let v1::RegisteredSchema { id, guid, source, name } = require_field(schema)?;
        let v1::SchemaSource { format, text, references } = require_field(source)?;
        let source = SchemaSource { format: parse_field(&format)?, text, references };
        Ok(Self { id, guid: parse_field(&guid)?, name, source })
    }
}

impl VersionedSchema {
    pub(super) fn from_proto(
        version: Option<SchemaVersion>,
        schema: Option<v1::RegisteredSchema>,
    ) -> Result<Self> {
        Ok(Self { version: require_field(version)?, schema: RegisteredSchema::from_proto(schema)? })
    }
}

impl SubjectSummary {
    pub(super) fn from_proto(summary: v1::SubjectSummary) -> Result<Self> {
        Ok(Self {
            latest: require_field(summary.latest)?,
            format: parse_field(&summary.format)?,
            versions: summary.versions,
            effective: settings_from_proto(summary.effective)?.or_defaults(),
        })
    }
}

impl DescribedSettings {
    pub(super) fn from_proto(
        own: Option<v1::SchemaSettings>,
        effective: Option<v1::SchemaSettings>,
    ) -> Result<Self> {
        Ok(Self {
            own: settings_from_proto(own)?,
            effective: settings_from_proto(effective)?.or_defaults(),
        })
    }
}

fn settings_from_proto(settings: Option<v1::SchemaSettings>) -> Result<SchemaSettings> {
    let v1::SchemaSettings { compatibility, policy, mode, auto_register } =
        require_field(settings)?;
    Ok(SchemaSettings {
        compatibility: compatibility.as_deref().map(parse_field).transpose()?,
        policy: policy.as_deref().map(parse_field).transpose()?,
        mode: mode.as_deref().map(parse_field).transpose()?,
        auto_register,
    })
}

fn require_field<T>(field: Option<T>) -> Result<T> {
    field.ok_or_else(|| Error::invalid("the response of the schema registry is incomplete"))
}

pub(super) fn parse_field<T: FromStr<Err = InvalidValue>>(text: &str) -> Result<T> {
    text.parse().map_err(|invalid| {
        Error::invalid(format!("the schema registry is newer than this client: {invalid}"))
    })
}
