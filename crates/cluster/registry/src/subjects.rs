//! Lists, deletes and configures subjects. None of this compiles a schema.

use quipu_metadata::schemas::{Registry, SchemaChange, SoftDeleted, Version};
use quipu_runtime::Deadline;
use quipu_types::schema::{
    EffectiveSettings, SchemaFormat, SchemaId, SchemaSettingKey, SchemaSettings, Subject, VersionAt,
};

use crate::error::SchemaError;
use crate::schemas::Schemas;

/// Selects versions.
#[derive(Clone, Debug)]
pub enum VersionsOf {
    /// The versions of a subject.
    Subject(Subject),
    /// The versions of the subjects that start with this text.
    Prefix(String),
    /// The versions that have this schema.
    Id(SchemaId),
    /// The versions whose schemas refer to this version.
    ReferringTo(Subject, VersionAt),
}

/// A subject in a list.
#[derive(Clone, Debug)]
pub struct SubjectSummary {
    /// Its name.
    pub subject: Subject,
    /// The latest version that is not deleted, or if there is none, the latest deleted one.
    pub latest: Version,
    /// The format of that version.
    pub format: SchemaFormat,
    /// The number of versions that are not deleted.
    pub versions: usize,
    /// The settings that apply.
    pub settings: EffectiveSettings,
}

impl SubjectSummary {
    /// `None` if the subject has no visible version.
    #[must_use]
    pub fn of(registry: &Registry, subject: &Subject, include_deleted: bool) -> Option<Self> {
        let versions =
            || registry.versions(subject.as_str(), SoftDeleted::included_if(include_deleted));
        let latest = versions().max_by_key(|it| (!it.is_deleted, it.number))?;
        Some(Self {
            subject: subject.clone(),
            latest,
            format: registry.schema(latest.id)?.format,
            versions: versions().filter(|it| !it.is_deleted).count(),
            settings: registry.effective_settings(Some(subject)),
        })
    }
}

/// A change of the settings of a subject or of the registry.
#[derive(Clone, Debug)]
pub struct ChangeSchemaSettings {
    /// `None` for the registry.
    pub subject: Option<Subject>,
    /// The values to set.
    pub set: SchemaSettings,
    /// The settings to unset, before `set` is applied.
    pub reset: Vec<SchemaSettingKey>,
    /// Allows the mode `IMPORT` although there are versions.
    pub force: bool,
}

impl Schemas {
    /// The selected versions, by subject and number.
    pub async fn versions(
        &self,
        of: &VersionsOf,
        include_deleted: bool,
        deadline: Deadline,
    ) -> Result<Vec<(Subject, Version)>, SchemaError> {
        let registry = self.current_registry(deadline).await?;
        let versions: Vec<(&Subject, Version)> = match of {
            VersionsOf::Subject(subject) => {
                // Fails if the subject has no visible version.
                registry.version(
                    subject,
                    VersionAt::Latest,
                    SoftDeleted::included_if(include_deleted),
                )?;
                registry
                    .versions(subject.as_str(), SoftDeleted::Included)
                    .map(|it| (subject, it))
                    .collect()
            }
            VersionsOf::Prefix(prefix) => registry
                .all_versions()
                .filter(|(subject, _)| subject.as_str().starts_with(prefix))
                .collect(),
            VersionsOf::Id(id) => {
                if registry.schema(*id).is_none() {
                    return Err(SchemaError::UnknownId(*id));
                }
                registry.all_versions().filter(|(_, version)| version.id == *id).collect()
            }
            VersionsOf::ReferringTo(subject, at) => {
                let target =
                    registry.version(subject, *at, SoftDeleted::included_if(include_deleted))?;
                registry.referrers(subject, &[target.number]).collect()
            }
        };

        Ok(versions
            .into_iter()
            .filter(|(_, version)| include_deleted || !version.is_deleted)
            .map(|(subject, version)| (subject.clone(), version))
            .collect())
    }

    /// Deletes one version, or with `None` all versions, and returns their numbers.
    pub async fn delete_versions(
        &self,
        subject: Subject,
        at: Option<VersionAt>,
        is_permanent: bool,
        deadline: Deadline,
    ) -> Result<Vec<u32>, SchemaError> {
        let registry = self.current_registry(deadline).await?;
        let versions = registry.to_delete(&subject, at, is_permanent)?;
        let change = SchemaChange::Delete { subject, versions: versions.clone(), is_permanent };
        Box::pin(self.node.metadata.change_schemas(change, deadline)).await?;
        Ok(versions)
    }

    /// Changes settings, and returns the explicit and the effective ones.
    pub async fn change_settings(
        &self,
        ChangeSchemaSettings { subject, set, reset, force }: ChangeSchemaSettings,
        deadline: Deadline,
    ) -> Result<(SchemaSettings, EffectiveSettings), SchemaError> {
        let change = SchemaChange::Configure { subject: subject.clone(), set, reset, force };
        Box::pin(self.node.metadata.change_schemas(change, deadline)).await?;

        let image = self.node.image();
        let subject = subject.as_ref();
        Ok((image.schemas.own_settings(subject), image.schemas.effective_settings(subject)))
    }
}
