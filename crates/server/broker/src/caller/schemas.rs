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

use super::audit::AdminCall;
use super::{CLUSTER, Caller, Rights};

type Result<T> = std::result::Result<T, SchemaError>;

/// The prefix of a subject's name in access rules, as in `describe:schema.fees-value`.
pub(super) const PREFIX: &str = "schema.";

fn permission_name(subject: &Subject) -> String {
    format!("{PREFIX}{subject}")
}

impl Rights<'_> {
    fn may_see_subject(&self, subject: &Subject) -> bool {
        self.allows(Action::Describe, &permission_name(subject))
    }

    /// Whether the subject is `T-value` or `T-key` for a topic `T` to which the caller may publish,
    /// and no rule hides the subject.
    fn publishes_with_subject(&self, subject: &Subject) -> bool {
        let name = subject.as_str();
        let Some(topic) = name.strip_suffix("-value").or_else(|| name.strip_suffix("-key")) else {
            return false;
        };
        let is_hidden = self
            .grants
            .as_ref()
            .is_some_and(|grants| grants.denies(Action::Describe, &permission_name(subject)));
        self.allows(Action::Publish, topic) && !is_hidden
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
        let name = permission_name(subject);
        let rights = self.rights_for(|rights| rights.allows(Action::Create, &name)).await?;

        // Serializers register their schema at every start, even if a deployment has already done
        // so. For a caller without `create`, a lookup therefore replaces the registration.
        let is_plain = id.is_none() && version.is_none();
        if is_plain && !rights.allows(Action::Create, &name) && rights.may_see_subject(subject) {
            let absence_codes = [ErrorCode::UnknownSubject, ErrorCode::UnknownSchema];
            match self.look_up_schema(subject, source, ReadOptions::default(), deadline).await {
                Ok((version, record)) => {
                    return Ok(RegisteredVersion { version, record, is_new: false });
                }
                Err(error) if absence_codes.contains(&error.code()) => {}
                Err(error) => return Err(error),
            }
        }

        self.audited(AdminCall::new("RegisterSchema", Action::Create, &name), async {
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
        self.require(Action::Describe, &permission_name(subject)).await?;
        self.require_references(source).await?;
        Box::pin(self.broker().schemas().look_up(subject, source, options, deadline)).await
    }

    /// Compares a schema with the versions of a subject. Needs `describe`.
    ///
    /// # Errors
    /// [`SchemaError`]. An incompatible schema is not an error.
    pub async fn check_schema(&self, request: &CheckSchema, deadline: Deadline) -> Result<Checked> {
        self.require(Action::Describe, &permission_name(&request.subject)).await?;
        self.require_references(&request.source).await?;
        Box::pin(self.broker().schemas().check(request, deadline)).await
    }

    /// Checks `describe` on the referenced subjects, because a reference reveals whether a version
    /// exists, and prevents its deletion.
    async fn require_references(&self, source: &Source) -> Result<()> {
        for reference in source.references() {
            self.require(Action::Describe, &permission_name(&reference.subject)).await?;
        }
        Ok(())
    }

    /// A schema with its id, and the highest id that was assigned. Needs `describe` on a subject
    /// that has the schema, or on a topic that uses one of those subjects.
    ///
    /// # Errors
    /// [`SchemaError`].
    pub async fn schema(
        &self,
        key: SchemaKey,
        options: ReadOptions,
        deadline: Deadline,
    ) -> Result<FoundSchema> {
        // Fails if the credential has ended.
        self.rights()?;
        let schema = self.broker().schemas().schema(key, options, deadline).await?;
        self.require_schema(schema.id).await?;
        Ok(schema)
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
        self.require(Action::Describe, &permission_name(subject)).await?;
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
            self.require(Action::Describe, &permission_name(subject)).await?;
        }

        let mut versions = self.broker().schemas().versions(of, include_deleted, deadline).await?;
        let rights = self.rights()?;
        versions.retain(|(subject, _)| rights.may_see_subject(subject));
        Ok(versions)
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

        // A publisher may look up the subject of its topic by the exact name. It would otherwise
        // assume that there is no schema, and store JSON that the readers cannot decode.
        let is_visible = |subject: &Subject| {
            rights.may_see_subject(subject)
                || (subject.as_str() == prefix && rights.publishes_with_subject(subject))
        };
        Ok(registry
            .subjects()
            .keys()
            .filter(|subject| subject.as_str().starts_with(prefix) && is_visible(subject))
            .filter_map(|subject| SubjectSummary::of(&registry, subject, include_deleted))
            .collect())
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
        let call =
            AdminCall::new("DeleteSchemaVersions", Action::Delete, &permission_name(&subject))
                .detail(format!("{versions}, permanently: {is_permanent}"));
        self.audited(call, async {
            self.require(Action::Delete, &permission_name(&subject)).await?;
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
        // Fails if the credential has ended.
        self.rights()?;
        if let Some(subject) = subject {
            self.require(Action::Describe, &permission_name(subject)).await?;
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
        // Remove repeated keys, so that a request cannot inflate its audit record.
        reset = SchemaSettingKey::ALL.iter().copied().filter(|key| reset.contains(key)).collect();
        let name = subject.as_ref().map_or_else(|| format!("{PREFIX}*"), permission_name);
        let call = AdminCall::new("ChangeSchemaSettings", Action::Alter, &name).detail(format!(
            "set {}, reset {}",
            serde_json::json!(set),
            serde_json::json!(reset)
        ));

        self.audited(call, async {
            match &subject {
                Some(subject) => self.require(Action::Alter, &permission_name(subject)).await?,
                None => self.require_prefix(Action::Alter, PREFIX).await?,
            }
            if set.mode == Some(SchemaMode::Import) {
                self.require(Action::Operate, CLUSTER).await?;
            }

            let change = ChangeSchemaSettings { subject, set, reset, force };
            self.broker().schemas().change_settings(change, deadline).await
        })
        .await
    }
}

/// Whether the request gives a new subject initial settings that are less strict than the
/// registry's. Typed services routinely request the policy `LENIENT`, so that counts as less strict
/// only if the operator has explicitly chosen `STRICT`.
fn weakens_checks(request: &RegisterSchema, registry: &Registry) -> bool {
    // An initial setting applies only with the first version, and only if the subject lacks it.
    let has_version =
        registry.versions(request.subject.as_str(), SoftDeleted::Excluded).next().is_some();
    if has_version {
        return false;
    }

    let subject_settings = registry.own_settings(Some(&request.subject));
    let registry_settings = registry.own_settings(None);
    let required_level = registry_settings.or_defaults().compatibility;
    let weakens_level = subject_settings.compatibility.is_none()
        && request.initial_compatibility.is_some_and(|level| !level.includes(required_level));
    let weakens_policy = subject_settings.policy.is_none()
        && request.initial_policy == Some(CompatibilityPolicy::Lenient)
        && registry_settings.policy == Some(CompatibilityPolicy::Strict);
    weakens_level || weakens_policy
}
