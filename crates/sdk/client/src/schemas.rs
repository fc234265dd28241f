//! The schema registry: see [`Schemas`].

mod announcements;
mod values;

use std::sync::Arc;

use quipu_proto::v1;
use quipu_proto::v1::get_schema_request::Key;
use quipu_proto::v1::list_schema_versions_request::Of;
use quipu_types::ErrorCode;
use quipu_types::limits::SCHEMA_TEXT_BYTES_MAX;

use crate::shared::Shared;
use crate::{Error, Result};

pub use announcements::StoredAnnouncement;
pub use quipu_proto::v1::{SchemaFinding, SchemaReference, SchemaVersion};
pub use quipu_types::announcement::Announcement;
pub use quipu_types::schema::{
    Compatibility, CompatibilityPolicy, EffectiveSettings, InvalidValue, SchemaFormat, SchemaGuid,
    SchemaMode, SchemaSettingKey, SchemaSettings, VersionAt,
};
pub use values::{
    CheckedSchema, DescribedSettings, NewSchema, Registered, RegisteredSchema, SchemaCheck,
    SchemaSource, SettingsChange, SubjectSummary, VersionedSchema,
};

/// The value of the header `ce_dataschema` that names the registered schema with this id.
#[must_use]
pub fn schema_uri(id: u32) -> String {
    quipu_types::schema::SchemaId::new(id).uri()
}

/// The schema registry. A *subject* is a named sequence of *versions*, and each version is a schema.
///
/// A call sees every change that was acknowledged before it, through any node. All calls are limited
/// by [`crate::ClientBuilder::request_timeout`]. Dropping the future of a change does not cancel
/// it. Besides the errors listed for it, a call can fail with `INVALID_SUBJECT` or `DENIED`.
///
/// ```no_run
/// # async fn example(client: quipu_client::Client) -> quipu_client::Result<()> {
/// use quipu_client::schemas::{NewSchema, SchemaFormat, SchemaSource, VersionAt};
///
/// let schemas = client.schemas();
/// let source = SchemaSource::new(SchemaFormat::Json, r#"{"type": "object"}"#);
/// let registered = schemas.register(NewSchema::new("fees-value", source)).await?;
/// let latest = schemas.version("fees-value", VersionAt::Latest).await?;
/// assert_eq!(latest.schema.id, registered.schema.id);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Schemas {
    shared: Arc<Shared>,
    include_deleted: bool,
    serialized: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Deletion {
    Soft,
    Permanent,
}

impl Schemas {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        Self { shared, include_deleted: false, serialized: false }
    }

    /// Whether the reads of the returned handle also see soft-deleted versions. Default: no.
    #[must_use]
    pub fn include_deleted(&self, include_deleted: bool) -> Self {
        Self { include_deleted, ..self.clone() }
    }

    /// Whether the reads of the returned handle give a Protobuf schema as a `FileDescriptorProto`
    /// in base64. Default: as the text of a `.proto` file.
    #[must_use]
    pub fn serialized(&self, serialized: bool) -> Self {
        Self { serialized, ..self.clone() }
    }

    /// Adds a schema to a subject as a new version. If the subject already has the schema, returns
    /// that version, so the call is safe to repeat.
    ///
    /// # Errors
    /// `INCOMPATIBLE_SCHEMA`, whose message has one line per finding; `INVALID_SCHEMA`, also for an
    /// unknown reference; `SCHEMA_TOO_LARGE`; `INVALID_SCHEMA_VERSION`; `REGISTRY_FULL`;
    /// `SCHEMA_CHANGE_FORBIDDEN` if the mode does not allow it or an imported id or version is
    /// taken; `UNKNOWN_SCHEMA` if the registration is automatic and `auto_register` is off.
    pub async fn register(&self, new: NewSchema) -> Result<Registered> {
        let action = format!("register a schema under {:?}", new.subject);
        let request = v1::RegisterSchemaRequest {
            subject: new.subject,
            source: Some(source_to_proto(new.source)?),
            id: new.id,
            version: new.version,
            initial_compatibility: new.initial_compatibility.map(|it| it.to_string()),
            initial_policy: new.initial_policy.map(|it| it.to_string()),
            is_automatic: new.is_automatic,
        };

        let response = self.shared.call(action, request).await?;
        let VersionedSchema { version, schema } =
            VersionedSchema::from_proto(response.version, response.schema)?;
        Ok(Registered { version, schema, is_new: response.is_new })
    }

    /// Finds the version of a subject that has this schema. Formatting does not matter.
    ///
    /// # Errors
    /// `UNKNOWN_SUBJECT`, `UNKNOWN_SCHEMA`, `INVALID_SCHEMA`, `SCHEMA_TOO_LARGE`.
    pub async fn look_up(&self, subject: &str, source: SchemaSource) -> Result<VersionedSchema> {
        let action = format!("look up a schema under {subject:?}");
        let request = v1::LookUpSchemaRequest {
            subject: subject.to_owned(),
            source: Some(source_to_proto(source)?),
            include_deleted: self.include_deleted,
            serialized: self.serialized,
        };
        let response = self.shared.call(action, request).await?;
        VersionedSchema::from_proto(response.version, response.schema)
    }

    /// Compares a schema with the versions of a subject. An incompatible schema is not an error: the
    /// result has findings. A subject without versions accepts any valid schema.
    ///
    /// # Errors
    /// `INVALID_SCHEMA`, `SCHEMA_TOO_LARGE`; `UNKNOWN_SCHEMA_VERSION` for a version number that the
    /// subject does not have.
    pub async fn check(&self, check: SchemaCheck) -> Result<CheckedSchema> {
        let action = format!("check a schema against {:?}", check.subject);
        let request = v1::CheckSchemaRequest {
            subject: check.subject,
            source: Some(source_to_proto(check.source)?),
            version: check.against.map(version_to_proto).transpose()?,
            compatibility: check.compatibility.map(|it| it.to_string()),
            policy: check.policy.map(|it| it.to_string()),
        };

        let response = self.shared.call(action, request).await?;
        Ok(CheckedSchema {
            findings: response.findings,
            compatibility: values::parse_field(&response.compatibility)?,
            policy: values::parse_field(&response.policy)?,
        })
    }

    /// The schema with this id, even if all its versions are soft-deleted. A node that has the
    /// schema responds without the metadata group, so it may miss a recent permanent deletion.
    ///
    /// # Errors
    /// `UNKNOWN_SCHEMA`.
    pub async fn by_id(&self, id: u32) -> Result<RegisteredSchema> {
        let (schema, _max_id) = self.by_key(Key::Id(id)).await?;
        Ok(schema)
    }

    /// Like [`Self::by_id`], and also returns the highest id that has been assigned.
    ///
    /// # Errors
    /// `UNKNOWN_SCHEMA`.
    pub async fn by_id_with_max_id(&self, id: u32) -> Result<(RegisteredSchema, u32)> {
        self.by_key(Key::Id(id)).await
    }

    /// Like [`Self::by_id`], for a GUID.
    ///
    /// # Errors
    /// `UNKNOWN_SCHEMA`.
    pub async fn by_guid(&self, guid: SchemaGuid) -> Result<RegisteredSchema> {
        let (schema, _max_id) = self.by_key(Key::Guid(guid.to_string())).await?;
        Ok(schema)
    }

    async fn by_key(&self, key: Key) -> Result<(RegisteredSchema, u32)> {
        let request = v1::GetSchemaRequest { key: Some(key), serialized: self.serialized };
        let response = self.shared.call("read a schema", request).await?;
        Ok((RegisteredSchema::from_proto(response.schema)?, response.max_id))
    }

    /// One version of a subject, with its schema.
    ///
    /// # Errors
    /// `UNKNOWN_SUBJECT`, `UNKNOWN_SCHEMA_VERSION`, `INVALID_SCHEMA_VERSION`.
    pub async fn version(&self, subject: &str, at: VersionAt) -> Result<VersionedSchema> {
        let action = format!("read version {at} of {subject:?}");
        let request = v1::GetSchemaVersionRequest {
            subject: subject.to_owned(),
            version: version_to_proto(at)?,
            include_deleted: self.include_deleted,
            serialized: self.serialized,
        };
        let response = self.shared.call(action, request).await?;
        VersionedSchema::from_proto(response.version, response.schema)
    }

    /// The versions of a subject, oldest first.
    ///
    /// # Errors
    /// `UNKNOWN_SUBJECT` if there is none.
    pub async fn versions(&self, subject: &str) -> Result<Vec<SchemaVersion>> {
        self.list(Of::Subject(subject.to_owned())).await
    }

    /// The versions of the subjects that start with `prefix` and that the caller may see, sorted by
    /// subject and number.
    ///
    /// # Errors
    /// As [`Self::subjects`].
    pub async fn all_versions(&self, prefix: &str) -> Result<Vec<SchemaVersion>> {
        self.list(Of::SubjectPrefix(prefix.to_owned())).await
    }

    /// The versions that have the schema with this id, in the subjects that the caller may see.
    ///
    /// # Errors
    /// `UNKNOWN_SCHEMA`.
    pub async fn versions_of_id(&self, id: u32) -> Result<Vec<SchemaVersion>> {
        self.list(Of::Id(id)).await
    }

    /// The versions whose schemas refer to this version, in the subjects that the caller may see.
    ///
    /// # Errors
    /// As [`Self::version`].
    pub async fn referenced_by(&self, subject: &str, at: VersionAt) -> Result<Vec<SchemaVersion>> {
        let subject = subject.to_owned();
        let version = version_to_proto(at)?;
        let target = SchemaReference { name: String::new(), subject, version };
        self.list(Of::ReferringTo(target)).await
    }

    async fn list(&self, of: Of) -> Result<Vec<SchemaVersion>> {
        let request =
            v1::ListSchemaVersionsRequest { of: Some(of), include_deleted: self.include_deleted };
        Ok(self.shared.call("list schema versions", request).await?.versions)
    }

    /// The subjects that start with `prefix` and that the caller may see, sorted by name.
    ///
    /// # Errors
    /// If no server responds, or the metadata group has no leader.
    pub async fn subjects(&self, prefix: &str) -> Result<Vec<SubjectSummary>> {
        let request = v1::ListSubjectsRequest {
            prefix: prefix.to_owned(),
            include_deleted: self.include_deleted,
        };
        let response = self.shared.call("list subjects", request).await?;
        response.subjects.into_iter().map(SubjectSummary::from_proto).collect()
    }

    /// Soft-deletes one version of a subject, or with `None` all of them, and returns their numbers.
    /// Their schemas can still be read by id. The subject loses its settings with its last version.
    ///
    /// # Errors
    /// `UNKNOWN_SUBJECT`, `UNKNOWN_SCHEMA_VERSION`, `INVALID_SCHEMA_VERSION`; `SUBJECT_DELETED` or
    /// `SCHEMA_VERSION_DELETED` if it is already soft-deleted; `SCHEMA_REFERENCED`;
    /// `SCHEMA_CHANGE_FORBIDDEN` in the mode `READONLY`.
    pub async fn delete(&self, subject: &str, at: Option<VersionAt>) -> Result<Vec<u32>> {
        self.send_delete(subject, at, Deletion::Soft).await
    }

    /// Like [`Self::delete`], but removes versions that are already soft-deleted. A schema that no
    /// version has any more is removed too, and records that name its id can no longer be decoded.
    ///
    /// # Errors
    /// As [`Self::delete`], but `SUBJECT_NOT_DELETED` or `SCHEMA_VERSION_NOT_DELETED` if it is not
    /// soft-deleted yet.
    pub async fn delete_permanently(
        &self,
        subject: &str,
        at: Option<VersionAt>,
    ) -> Result<Vec<u32>> {
        self.send_delete(subject, at, Deletion::Permanent).await
    }

    async fn send_delete(
        &self,
        subject: &str,
        at: Option<VersionAt>,
        deletion: Deletion,
    ) -> Result<Vec<u32>> {
        let action = format!("delete versions of {subject:?}");
        let subject = subject.to_owned();
        let version = at.map(version_to_proto).transpose()?;
        let permanent = deletion == Deletion::Permanent;
        let request = v1::DeleteSchemaVersionsRequest { subject, version, permanent };
        Ok(self.shared.call(action, request).await?.versions)
    }

    /// The settings of a subject, which need not exist, or with `None` those of the registry.
    ///
    /// # Errors
    /// If no server responds, or the metadata group has no leader.
    pub async fn settings(&self, subject: Option<&str>) -> Result<DescribedSettings> {
        let request = v1::GetSchemaSettingsRequest { subject: subject.map(str::to_owned) };
        let response = self.shared.call("read schema settings", request).await?;
        DescribedSettings::from_proto(response.own, response.effective)
    }

    /// Changes the settings of a subject, which need not exist, or with `None` those of the
    /// registry. Returns the settings after the change.
    ///
    /// # Errors
    /// `SCHEMA_CHANGE_FORBIDDEN` for the mode `IMPORT` without `force` if there are versions, and
    /// for a change of the level or policy in the mode `READONLY`; `REGISTRY_FULL`.
    pub async fn change_settings(
        &self,
        subject: Option<&str>,
        SettingsChange { set, reset, force }: SettingsChange,
    ) -> Result<DescribedSettings> {
        let action = "change schema settings";
        let request = v1::ChangeSchemaSettingsRequest {
            subject: subject.map(str::to_owned),
            set: Some(v1::SchemaSettings {
                compatibility: set.compatibility.map(|it| it.to_string()),
                policy: set.policy.map(|it| it.to_string()),
                mode: set.mode.map(|it| it.to_string()),
                auto_register: set.auto_register,
            }),
            reset: reset.iter().map(|key| key.name().to_ascii_lowercase()).collect(),
            force,
        };

        let response = self.shared.call(action, request).await?;
        DescribedSettings::from_proto(response.own, response.effective)
    }
}

/// The wire form of a version, in which 0 means the latest.
fn version_to_proto(at: VersionAt) -> Result<u32> {
    match at {
        VersionAt::Latest => Ok(0),
        VersionAt::Number(0) => Err(Error::local(
            ErrorCode::InvalidSchemaVersion,
            "there is no version 0: versions start at 1".to_owned(),
        )),
        VersionAt::Number(version) => Ok(version),
    }
}

/// Rejects a text that is too large here, because it may not even fit in a request.
fn source_to_proto(source: SchemaSource) -> Result<v1::SchemaSource> {
    let text_bytes = source.text.len();
    if text_bytes > SCHEMA_TEXT_BYTES_MAX {
        let message = format!(
            "the schema has {text_bytes} bytes, and at most {SCHEMA_TEXT_BYTES_MAX} are allowed: \
             move parts of it to other subjects, and refer to them"
        );
        return Err(Error::local(ErrorCode::SchemaTooLarge, message));
    }
    Ok(source.into_proto())
}
