//! The permissions for the schema registry. A subject counts as the topic `schema.SUBJECT`, and is
//! judged before it is looked up. Dropping a future does not cancel a change.

use quipu_access::Action;
use quipu_metadata::schemas::{Registry, SoftDeleted, Version};
use quipu_registry::{
    ChangeSchemaSettings, CheckSchema, Checked, FoundSchema, ReadOptions, RegisterSchema,
    RegisteredVersion, SchemaError, SchemaKey, Source, SubjectSummary, VersionedSchema, VersionsOf,
};
use quipu_runtime::Deadline;
use quipu_types::schema::{
    CompatibilityPolicy, EffectiveSettings, SchemaMode, SchemaSettingKey, SchemaSettings, Subject,
    VersionAt,
};
use quipu_types::{ErrorCode, OperationError};

use super::audit::Act;
use super::{Caller, Rights};

type Result<T> = std::result::Result<T, SchemaError>;

/// What rules put before the name of a subject.
pub(super) const PREFIX: &str = "schema.";

fn name_of(subject: &Subject) -> String {
    format!("{PREFIX}{subject}")
}

impl Rights<'_> {
    fn may_see_subject(&self, subject: &Subject) -> bool {
        self.allow(Action::Describe, &name_of(subject))
    }
}

impl Caller {
    /// Adds a schema to a subject. Returns its version, and whether the version is new. Needs
    /// `create`, or only `describe` if the subject already has the schema.
    ///
    /// # Errors
    /// [`SchemaError`]. The call is always safe to retry.
    pub async fn register_schema(
        &self,
        request: &RegisterSchema,
        deadline: Deadline,
    ) -> Result<RegisteredVersion> {
        let RegisterSchema { subject, source, id, version, .. } = request;
        let name = name_of(subject);
        let rights = self.rights_for(|rights| rights.allow(Action::Create, &name)).await?;

        // Serializers register their schema at every start, even if CI has already done so.
        let is_plain = id.is_none() && version.is_none();
        if is_plain && !rights.allow(Action::Create, &name) && rights.may_see_subject(subject) {
            let absent = [ErrorCode::UnknownSubject, ErrorCode::UnknownSchema];
            match self.look_up_schema(subject, source, ReadOptions::default(), deadline).await {
                Err(error) if absent.contains(&error.code()) => {}
                found => {
                    let (version, record) = found?;
                    return Ok(RegisteredVersion { version, record, is_new: false });
                }
            }
        }

        self.audited(Act::new("RegisterSchema", Action::Create, &name), async {
            rights.check(Action::Create, &name)?;
            if request.initial_compatibility.is_some() || request.initial_policy.is_some() {
                let registry = self.broker().schemas().current_registry(deadline).await?;
                if weakens_checks(request, &registry) {
                    rights.check(Action::Alter, &name)?;
                }
            }
            self.require_references(source).await?;
            Box::pin(self.broker().schemas().register(request, deadline)).await
        })
        .await
    }

    /// The version of a subject that has a schema. Needs `describe`.
    ///
    /// # Errors
    /// [`SchemaError`].
    pub async fn look_up_schema(
        &self,
        subject: &Subject,
        source: &Source,
        options: ReadOptions,
        deadline: Deadline,
    ) -> Result<VersionedSchema> {
        self.require(Action::Describe, &name_of(subject)).await?;
        self.require_references(source).await?;
        Box::pin(self.broker().schemas().look_up(subject, source, options, deadline)).await
    }

    /// Compares a schema with the versions of a subject. Needs `describe`.
    ///
    /// # Errors
    /// [`SchemaError`]. An incompatible schema is not an error.
    pub async fn check_schema(&self, request: &CheckSchema, deadline: Deadline) -> Result<Checked> {
        self.require(Action::Describe, &name_of(&request.subject)).await?;
        self.require_references(&request.source).await?;
        Box::pin(self.broker().schemas().check(request, deadline)).await
    }

    /// A reference reveals whether a version exists, and prevents its deletion.
    async fn require_references(&self, source: &Source) -> Result<()> {
        for reference in source.references() {
            self.require(Action::Describe, &name_of(&reference.subject)).await?;
        }
        Ok(())
    }

    /// A schema with its id, and the highest id that was assigned. Needs `describe` on a subject
    /// that has the schema, or on a topic that uses such a subject.
    ///
    /// # Errors
    /// [`SchemaError`].
    pub async fn schema(
        &self,
        key: SchemaKey,
        options: ReadOptions,
        deadline: Deadline,
    ) -> Result<FoundSchema> {
        self.rights()?;
        let found = self.broker().schemas().schema(key, options, deadline).await?;
        self.require_schema(found.id).await?;
        Ok(found)
    }

    /// One version of a subject. Needs `describe`.
    ///
    /// # Errors
    /// [`SchemaError`].
    pub async fn schema_version(
        &self,
        subject: &Subject,
        at: VersionAt,
        options: ReadOptions,
        deadline: Deadline,
    ) -> Result<VersionedSchema> {
        self.require(Action::Describe, &name_of(subject)).await?;
        self.broker().schemas().version(subject, at, options, deadline).await
    }

    /// The selected versions that the caller may see, by subject and number. Needs `describe` on a
    /// subject that is named.
    ///
    /// # Errors
    /// [`SchemaError`].
    pub async fn schema_versions(
        &self,
        of: &VersionsOf,
        include_deleted: bool,
        deadline: Deadline,
    ) -> Result<Vec<(Subject, Version)>> {
        if let VersionsOf::Subject(subject) | VersionsOf::ReferringTo(subject, _) = of {
            self.require(Action::Describe, &name_of(subject)).await?;
        }

        let mut found = self.broker().schemas().versions(of, include_deleted, deadline).await?;
        let rights = self.rights()?;
        found.retain(|(subject, _)| rights.may_see_subject(subject));
        Ok(found)
    }

    /// The subjects that start with `prefix`, have a version, and that the caller may see.
    ///
    /// # Errors
    /// [`SchemaError`].
    pub async fn subjects(
        &self,
        prefix: &str,
        include_deleted: bool,
        deadline: Deadline,
    ) -> Result<Vec<SubjectSummary>> {
        let registry = self.broker().schemas().current_registry(deadline).await?;
        let rights = self.rights()?;
        let subjects = registry.subjects().keys().filter(|it| it.as_str().starts_with(prefix));

        // Without its topic's subject, a publisher would store JSON that the readers cannot decode.
        let topic = prefix.strip_suffix("-value").or_else(|| prefix.strip_suffix("-key"));
        let is_published = |it: &Subject| {
            it.as_str() == prefix
                && topic.is_some_and(|topic| rights.allow(Action::Publish, topic))
                && rights
                    .grants
                    .as_ref()
                    .is_none_or(|grants| !grants.denies(Action::Describe, &name_of(it)))
        };

        let subjects = subjects.filter(|it| rights.may_see_subject(it) || is_published(it));
        let summary = |subject| SubjectSummary::of(&registry, subject, include_deleted);
        Ok(subjects.filter_map(summary).collect())
    }

    /// Deletes one version, or with `None` all versions, and returns their numbers. Needs `delete`.
    ///
    /// # Errors
    /// [`SchemaError`].
    pub async fn delete_schema_versions(
        &self,
        subject: Subject,
        at: Option<VersionAt>,
        is_permanent: bool,
        deadline: Deadline,
    ) -> Result<Vec<u32>> {
        let versions = at.map_or_else(|| "all versions".to_owned(), |at| format!("version {at}"));
        let act = Act::new("DeleteSchemaVersions", Action::Delete, &name_of(&subject))
            .detail(format!("{versions}, permanently: {is_permanent}"));
        self.audited(act, async {
            self.require(Action::Delete, &name_of(&subject)).await?;
            self.broker().schemas().delete_versions(subject, at, is_permanent, deadline).await
        })
        .await
    }

    /// The explicit and the effective settings of a subject, which needs `describe`, or with `None`
    /// of the registry, which needs only a login.
    ///
    /// # Errors
    /// [`SchemaError`].
    pub async fn schema_settings(
        &self,
        subject: Option<&Subject>,
        deadline: Deadline,
    ) -> Result<(SchemaSettings, EffectiveSettings)> {
        self.rights()?;
        if let Some(subject) = subject {
            self.require(Action::Describe, &name_of(subject)).await?;
        }
        let registry = self.broker().schemas().current_registry(deadline).await?;
        Ok((registry.own_settings(subject), registry.effective_settings(subject)))
    }

    /// Changes settings, and returns them as [`Self::schema_settings`] does. Needs `alter` on the
    /// subject, or for the registry on every subject. The mode `IMPORT` also needs `operate`,
    /// because an imported id can use up the ids of all subjects.
    ///
    /// # Errors
    /// [`SchemaError`].
    pub async fn change_schema_settings(
        &self,
        ChangeSchemaSettings { subject, set, mut reset, force }: ChangeSchemaSettings,
        deadline: Deadline,
    ) -> Result<(SchemaSettings, EffectiveSettings)> {
        // A request may name a key any number of times.
        reset = SchemaSettingKey::ALL.iter().copied().filter(|key| reset.contains(key)).collect();
        let name = subject.as_ref().map_or_else(|| format!("{PREFIX}*"), name_of);
        let act = Act::new("ChangeSchemaSettings", Action::Alter, &name).detail(format!(
            "set {}, reset {}",
            serde_json::json!(set),
            serde_json::json!(reset)
        ));

        self.audited(act, async {
            match &subject {
                Some(subject) => self.require(Action::Alter, &name_of(subject)).await?,
                None => {
                    let may_alter = |rights: &Rights<'_>| {
                        rights
                            .holds(|grants| grants.judge_prefix(Action::Alter, PREFIX).is_allowed())
                    };
                    let rights = self.rights_for(may_alter).await?;
                    let all = format!("{PREFIX}*");
                    rights.check_with(Action::Alter, &all, |it| {
                        it.judge_prefix(Action::Alter, PREFIX)
                    })?;
                }
            }
            if set.mode == Some(SchemaMode::Import) {
                self.require(Action::Operate, "").await?;
            }

            let change = ChangeSchemaSettings { subject, set, reset, force };
            self.broker().schemas().change_settings(change, deadline).await
        })
        .await
    }
}

/// Whether a subject would get initial settings that omit a check of the registry's settings. Typed
/// services request the policy `LENIENT`, so it counts only if the operator has chosen `STRICT`.
fn weakens_checks(request: &RegisterSchema, registry: &Registry) -> bool {
    let own = registry.own_settings(Some(&request.subject));
    let general = registry.own_settings(None);
    let level = request.initial_compatibility.filter(|_| own.compatibility.is_none());
    let policy = request.initial_policy.filter(|_| own.policy.is_none());
    let is_weaker = level.is_some_and(|it| !it.includes(general.or_defaults().compatibility))
        || (policy == Some(CompatibilityPolicy::Lenient)
            && general.policy == Some(CompatibilityPolicy::Strict));
    is_weaker && registry.versions(request.subject.as_str(), SoftDeleted::Excluded).next().is_none()
}
