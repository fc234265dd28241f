//! The changes of the registry. Each is harmless when it is applied twice in a row.

use std::collections::BTreeSet;
use std::sync::Arc;

use quipu_types::limits::{
    REGISTRY_BYTES_MAX, REGISTRY_SUBJECTS_MAX, REGISTRY_VERSIONS_MAX, SCHEMA_TEXT_BYTES_MAX,
    SUBJECT_VERSIONS_MAX,
};
use quipu_types::schema::{
    Compatibility, CompatibilityPolicy, NUMBER_MAX, SchemaGuid, SchemaId, SchemaMode,
    SchemaSettingKey, SchemaSettings, Subject, VersionAt,
};
use serde::{Deserialize, Serialize};

use super::error::{IMPORTED_ID_MAX, SchemaRefusal};
use super::{Registry, SchemaRecord, SchemaReference, SoftDeleted, SubjectRecord, Version};
use crate::restoring::RestoreRefusal;

/// A change of the registry. Names of variants and fields are persisted; never reuse one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum SchemaChange {
    /// Adds a version, unless the subject already has the schema.
    Register(Registration),
    /// Deletes versions of a subject. Versions that are already deleted are ignored.
    Delete {
        subject: Subject,
        /// The numbers of the versions.
        versions: Vec<u32>,
        /// Removes soft-deleted versions, and the schemas that no other version has.
        is_permanent: bool,
    },
    /// Changes settings.
    Configure {
        /// `None` for the settings of the registry.
        subject: Option<Subject>,
        /// The values to set.
        set: SchemaSettings,
        /// The settings to unset, before `set` is applied.
        reset: Vec<SchemaSettingKey>,
        /// Allows the mode `IMPORT` although there are versions.
        force: bool,
    },
}

/// A schema that its proposer has compiled, and has found compatible.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Registration {
    pub subject: Subject,
    pub schema: Arc<SchemaRecord>,
    /// The id of an imported schema.
    pub id: Option<SchemaId>,
    /// The number of the version; `None` for the next one.
    pub version: Option<u32>,
    /// The settings that the subject gets if it has no version and does not set them.
    pub initial: SchemaSettings,
    /// What the check depended on.
    pub basis: Basis,
}

/// Everything in the registry on which the check of a schema depends. A registration is rejected if
/// this has changed since the check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Basis {
    /// The level that applies.
    pub compatibility: Compatibility,
    /// The policy that applies.
    pub policy: CompatibilityPolicy,
    /// The versions that the schema must be compared with, newest first.
    pub versions: Vec<Version>,
    /// The schemas that the references name; `None` for a version that is missing or deleted.
    pub references: Vec<Option<SchemaGuid>>,
}

/// The version that has a registered schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registered {
    pub version: Version,
    /// False if the subject already had the schema.
    pub is_new: bool,
}

impl Registry {
    /// The basis for checking a schema with these references under a subject.
    #[must_use]
    pub fn basis(&self, subject: &Subject, references: &[SchemaReference]) -> Basis {
        let settings = self.effective_settings(Some(subject));
        let compatibility = if settings.mode == SchemaMode::Import {
            Compatibility::None
        } else {
            settings.compatibility
        };

        let referenced_guid = |reference: &SchemaReference| {
            let at = VersionAt::Number(reference.version);
            let version = self.version(&reference.subject, at, SoftDeleted::Excluded).ok()?;
            Some(self.schema(version.id)?.guid)
        };
        Basis {
            compatibility,
            policy: settings.policy,
            versions: self.compared(subject, compatibility),
            references: references.iter().map(referenced_guid).collect(),
        }
    }

    /// The versions that a new schema is compared with at a level, newest first.
    #[must_use]
    pub fn compared(&self, subject: &Subject, level: Compatibility) -> Vec<Version> {
        let count = if level.is_transitive() {
            usize::MAX
        } else if level == Compatibility::None {
            0
        } else {
            1
        };
        self.versions(subject.as_str(), SoftDeleted::Excluded).rev().take(count).collect()
    }

    /// The result that a registration would have.
    ///
    /// # Errors
    /// The refusal that applying it would return.
    pub fn preview(&self, new: &Registration) -> Result<Registered, SchemaRefusal> {
        let subject = || new.subject.clone();
        let is_same = |existing: &Version| {
            self.schema(existing.id).is_some_and(|schema| schema.guid == new.schema.guid)
                && new.id.is_none_or(|id| id == existing.id)
                && new.version.is_none_or(|number| number == existing.number)
        };
        if let Some(version) =
            self.versions(new.subject.as_str(), SoftDeleted::Excluded).rev().find(is_same)
        {
            return Ok(Registered { version, is_new: false });
        }

        match (self.effective_settings(Some(&new.subject)).mode, new.id) {
            (SchemaMode::ReadWrite, None) | (SchemaMode::Import, Some(_)) => {}
            (SchemaMode::ReadOnly, _) => {
                return Err(SchemaRefusal::ReadOnly { subject: Some(subject()) });
            }
            (mode, _) => return Err(SchemaRefusal::WrongMode { subject: subject(), mode }),
        }

        let references = &new.schema.references;
        if self.basis(&new.subject, references) != new.basis {
            return Err(SchemaRefusal::Stale { subject: subject() });
        }
        for (reference, guid) in references.iter().zip(&new.basis.references) {
            if guid.is_none() {
                return Err(SchemaRefusal::UnknownReference {
                    subject: reference.subject.clone(),
                    version: reference.version,
                });
            }
        }

        let version =
            Version { number: self.next_number(new)?, id: self.id_for(new)?, is_deleted: false };
        self.check_limits(new, version.id)?;
        Ok(Registered { version, is_new: true })
    }

    /// The number of a new version.
    fn next_number(&self, new: &Registration) -> Result<u32, SchemaRefusal> {
        let subject = new.subject.clone();
        let versions = || self.versions(new.subject.as_str(), SoftDeleted::Included);
        let next = versions().next_back().map_or(1, |latest| latest.number.saturating_add(1));
        let version = new.version.unwrap_or(next);
        if !(1..=NUMBER_MAX).contains(&version) {
            Err(SchemaRefusal::InvalidVersion { version })
        } else if new.id.is_none() && version != next {
            Err(SchemaRefusal::NotNextVersion { subject, version, next })
        } else if versions().any(|it| it.number == version) {
            Err(SchemaRefusal::VersionTaken { subject, version })
        } else {
            Ok(version)
        }
    }

    /// The id of the schema of a new version.
    fn id_for(&self, new: &Registration) -> Result<SchemaId, SchemaRefusal> {
        let Some(id) = new.id else {
            if let Some(known) = self.id_of(new.schema.guid) {
                return Ok(known);
            }
            if self.last_id >= NUMBER_MAX {
                return Err(SchemaRefusal::NoIdLeft);
            }
            return Ok(SchemaId::new(self.last_id + 1));
        };
        if !(1..=IMPORTED_ID_MAX).contains(&id.get()) {
            Err(SchemaRefusal::InvalidId { id })
        } else if self.schema(id).is_some_and(|known| known.guid != new.schema.guid) {
            Err(SchemaRefusal::IdTaken { id })
        } else {
            Ok(id)
        }
    }

    fn check_limits(&self, new: &Registration, id: SchemaId) -> Result<(), SchemaRefusal> {
        if self.schema(id).is_none() {
            let actual = new.schema.text.len();
            if actual > SCHEMA_TEXT_BYTES_MAX {
                return Err(SchemaRefusal::TooLarge { actual, limit: SCHEMA_TEXT_BYTES_MAX });
            }
            check_at_most(self.bytes + new.schema.bytes(), REGISTRY_BYTES_MAX, "bytes of schemas")?;
        }

        let versions = self.versions(new.subject.as_str(), SoftDeleted::Included).count();
        check_at_most(versions + 1, SUBJECT_VERSIONS_MAX, "versions in one subject")?;
        check_at_most(self.versions + 1, REGISTRY_VERSIONS_MAX, "versions in all subjects")?;
        self.check_subject_limit(&new.subject)
    }

    fn check_subject_limit(&self, subject: &Subject) -> Result<(), SchemaRefusal> {
        let added = usize::from(!self.subjects.contains_key(subject));
        check_at_most(self.subjects.len() + added, REGISTRY_SUBJECTS_MAX, "subjects")
    }

    /// The numbers of the versions that a request deletes. `None` selects the whole subject.
    ///
    /// # Errors
    /// If there is no such version, if it is already soft-deleted, or if it must be soft-deleted
    /// first.
    pub fn to_delete(
        &self,
        subject: &Subject,
        at: Option<VersionAt>,
        is_permanent: bool,
    ) -> Result<Vec<u32>, SchemaRefusal> {
        let name = subject.clone();
        let Some(at) = at else {
            if self.versions(subject.as_str(), SoftDeleted::Included).next().is_none() {
                return Err(SchemaRefusal::UnknownSubject { subject: name });
            }
            let has_live_version =
                self.versions(subject.as_str(), SoftDeleted::Excluded).next().is_some();
            if is_permanent && has_live_version {
                return Err(SchemaRefusal::SubjectNotDeleted { subject: name });
            }
            if !is_permanent && !has_live_version {
                return Err(SchemaRefusal::SubjectDeleted { subject: name });
            }
            return Ok(self
                .versions(subject.as_str(), SoftDeleted::included_if(is_permanent))
                .map(|it| it.number)
                .collect());
        };

        // For a soft deletion, "latest" means the latest version that is not deleted yet.
        let include_deleted = is_permanent || at != VersionAt::Latest;
        let Version { number: version, is_deleted, .. } =
            self.version(subject, at, SoftDeleted::included_if(include_deleted))?;
        if is_permanent && !is_deleted {
            return Err(SchemaRefusal::VersionNotDeleted { subject: name, version });
        }
        if !is_permanent && is_deleted {
            return Err(SchemaRefusal::VersionDeleted { subject: name, version });
        }
        Ok(vec![version])
    }

    /// Applies a change. A refusal leaves the registry as it was. Only a registration has a result.
    pub(crate) fn apply(
        &mut self,
        change: SchemaChange,
    ) -> Result<Option<Registered>, SchemaRefusal> {
        match change {
            SchemaChange::Register(new) => return self.register(new).map(Some),
            SchemaChange::Delete { subject, versions, is_permanent } => {
                self.delete(subject, &versions.into_iter().collect(), is_permanent)?;
            }
            SchemaChange::Configure { subject, set, reset, force } => {
                let settings = set.or(self.own_settings(subject.as_ref()).without(&reset));
                if set.mode == Some(SchemaMode::Import) && !force {
                    self.check_import(subject.as_ref())?;
                }
                self.configure(subject, settings)?;
            }
        }
        Ok(None)
    }

    fn register(&mut self, new: Registration) -> Result<Registered, SchemaRefusal> {
        let registered = self.preview(&new)?;
        if !registered.is_new {
            return Ok(registered);
        }
        let version = registered.version;

        let mut subject = self.copy_of(&new.subject);
        if subject.versions.iter().all(|it| it.is_deleted) {
            subject.settings = subject.settings.or(new.initial);
        }
        let index = subject.versions.partition_point(|it| it.number < version.number);
        subject.versions.insert(index, version);
        self.put_subject(new.subject, Arc::new(subject));

        if self.schema(version.id).is_none() {
            self.insert_schema(version.id, new.schema);
        }
        Ok(registered)
    }

    fn delete(
        &mut self,
        name: Subject,
        numbers: &BTreeSet<u32>,
        is_permanent: bool,
    ) -> Result<(), SchemaRefusal> {
        let selected: Vec<Version> = self
            .versions(name.as_str(), SoftDeleted::included_if(is_permanent))
            .filter(|it| numbers.contains(&it.number))
            .collect();
        if selected.is_empty() {
            return Ok(());
        }
        self.check_deletion(&name, &selected, is_permanent)?;

        let mut subject = self.copy_of(&name);
        if is_permanent {
            subject.versions.retain(|it| !numbers.contains(&it.number));
        } else {
            for version in &mut subject.versions {
                version.is_deleted |= numbers.contains(&version.number);
            }
            // As in Confluent's registry, a subject that is used again starts without settings.
            if subject.versions.iter().all(|it| it.is_deleted) {
                subject.settings = SchemaSettings::default();
            }
        }
        self.put_subject(name, Arc::new(subject));

        let mut unused: BTreeSet<SchemaId> = selected.iter().map(|it| it.id).collect();
        for (_, version) in self.all_versions() {
            unused.remove(&version.id);
        }
        for id in unused {
            self.remove_schema(id);
        }
        Ok(())
    }

    fn check_deletion(
        &self,
        name: &Subject,
        selected: &[Version],
        is_permanent: bool,
    ) -> Result<(), SchemaRefusal> {
        let subject = name.clone();
        if self.effective_settings(Some(name)).mode == SchemaMode::ReadOnly {
            return Err(SchemaRefusal::ReadOnly { subject: Some(subject) });
        }
        if is_permanent && let Some(live) = selected.iter().find(|it| !it.is_deleted) {
            return Err(SchemaRefusal::VersionNotDeleted { subject, version: live.number });
        }

        let numbers: Vec<u32> = selected.iter().map(|it| it.number).collect();
        for (referring_subject, referrer) in self.referrers(name, &numbers) {
            // A soft-deleted schema can still be read by id, so its references must stay readable.
            let needs_reference = is_permanent || !referrer.is_deleted;
            let is_also_selected = referring_subject == name && selected.contains(&referrer);
            if needs_reference && !is_also_selected {
                return Err(SchemaRefusal::Referenced { subject, by: referrer.id });
            }
        }
        Ok(())
    }

    /// Checks that an import starts without versions, as in Confluent's registry.
    fn check_import(&self, subject: Option<&Subject>) -> Result<(), SchemaRefusal> {
        let has_versions = match subject {
            Some(subject) => {
                self.versions(subject.as_str(), SoftDeleted::Excluded).next().is_some()
            }
            None => self.all_versions().any(|(_, version)| !version.is_deleted),
        };
        if has_versions && self.effective_settings(subject).mode != SchemaMode::Import {
            return Err(SchemaRefusal::NotEmpty { subject: subject.cloned() });
        }
        Ok(())
    }

    /// Replaces the settings of a subject or of the registry.
    fn configure(
        &mut self,
        subject: Option<Subject>,
        new_settings: SchemaSettings,
    ) -> Result<(), SchemaRefusal> {
        let old_settings = self.own_settings(subject.as_ref());
        let is_read_only = self.effective_settings(subject.as_ref()).mode == SchemaMode::ReadOnly;
        if is_read_only && new_settings.mode == old_settings.mode && new_settings != old_settings {
            return Err(SchemaRefusal::ReadOnly { subject });
        }

        let Some(name) = subject else {
            self.settings = new_settings;
            return Ok(());
        };
        if !new_settings.is_empty() {
            self.check_subject_limit(&name)?;
        }
        let subject = SubjectRecord { settings: new_settings, ..self.copy_of(&name) };
        self.put_subject(name, Arc::new(subject));
        Ok(())
    }

    /// Adds a schema of a backup under its id. Its subjects follow.
    pub(crate) fn restore_schema(
        &mut self,
        id: SchemaId,
        schema: Arc<SchemaRecord>,
    ) -> Result<(), RestoreRefusal> {
        match self.schema(id) {
            Some(known) if known.guid == schema.guid => {}
            Some(_) => return Err(RestoreRefusal::NotEmpty(format!("another schema {id}"))),
            None if id.get() > NUMBER_MAX => return Err(invalid(SchemaRefusal::InvalidId { id })),
            None => {
                check_at_most(self.bytes + schema.bytes(), REGISTRY_BYTES_MAX, "bytes of schemas")
                    .map_err(invalid)?;
                self.insert_schema(id, schema);
            }
        }
        Ok(())
    }

    /// Adds the versions and settings that a subject has in a backup, and lacks here.
    pub(crate) fn restore_subject(
        &mut self,
        name: Subject,
        saved: &SubjectRecord,
    ) -> Result<(), RestoreRefusal> {
        self.check_subject_limit(&name).map_err(invalid)?;
        check_at_most(saved.versions.len(), SUBJECT_VERSIONS_MAX, "versions in one subject")
            .map_err(invalid)?;

        let mut subject = self.copy_of(&name);
        subject.settings = subject.settings.or(saved.settings);
        for version in &saved.versions {
            let description = || format!("version {} of subject {name}", version.number);
            if self.schema(version.id).is_none() {
                return Err(RestoreRefusal::Invalid(format!("{} has no schema", description())));
            }
            match subject.versions.binary_search_by_key(&version.number, |it| it.number) {
                Ok(index) if subject.versions[index].id == version.id => {}
                Ok(_) => {
                    return Err(RestoreRefusal::NotEmpty(format!("another {}", description())));
                }
                Err(index) => subject.versions.insert(index, *version),
            }
        }

        self.put_subject(name, Arc::new(subject));
        Ok(())
    }

    fn copy_of(&self, subject: &Subject) -> SubjectRecord {
        self.subjects.get(subject).map(|it| SubjectRecord::clone(it)).unwrap_or_default()
    }
}

fn invalid(why: SchemaRefusal) -> RestoreRefusal {
    RestoreRefusal::Invalid(why.to_string())
}

fn check_at_most(count: usize, limit: usize, what: &str) -> Result<(), SchemaRefusal> {
    if count > limit { Err(SchemaRefusal::Full { what: what.to_owned(), limit }) } else { Ok(()) }
}
