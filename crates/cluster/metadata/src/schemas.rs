//! The state of the schema registry: schemas by id, and subjects with their versions and settings.
//!
//! Nothing here parses or compares a schema, because another release could come to a different
//! result, and the replicas would diverge. The node that receives a registration does that, and
//! proposes the registration together with the [`Basis`] of its check.
//!
//! Invariants: every version's schema exists, and every schema belongs to a version; every
//! reference of a schema names a version that exists; a referenced version is not soft-deleted
//! while the referring schema has a live version. A restore of a large registry takes several
//! commands, between which only the first of these holds.

mod change;
mod error;
#[cfg(test)]
pub(crate) mod tests;

use std::sync::Arc;

use quipu_types::schema::{
    EffectiveSettings, SchemaFormat, SchemaGuid, SchemaId, SchemaSettings, Subject, VersionAt,
};
use serde::{Deserialize, Serialize};

use crate::sorted_map::SortedMap;

pub use change::{Basis, Registered, Registration, SchemaChange};
pub use error::SchemaRefusal;

/// The number of ids that a recovery or a restore skips, because lost nodes may have assigned them.
pub(crate) const SCHEMAS_SKIPPED: u32 = 100_000;

/// All schemas and subjects. Clones share their data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Registry {
    /// The settings that subjects inherit.
    pub(crate) settings: SchemaSettings,
    /// The highest id that was ever assigned or imported.
    pub(crate) last_id: u32,
    schemas: SortedMap<SchemaId, Arc<SchemaRecord>>,
    subjects: SortedMap<Subject, Arc<SubjectRecord>>,
    /// The ids of each GUID, ascending. Only an import gives a schema a second id.
    ids: SortedMap<SchemaGuid, Vec<SchemaId>>,
    /// The sum of [`SchemaRecord::bytes`].
    bytes: usize,
    /// The number of versions in all subjects.
    versions: usize,
}

/// A schema. It never changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SchemaRecord {
    /// The hash of its format, canonical form and references.
    pub guid: SchemaGuid,
    /// The language of the text.
    pub format: SchemaFormat,
    /// The name of the record or first message, or the title of a JSON Schema.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The text as it was first registered.
    pub text: String,
    /// The schemas that the text refers to directly.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub references: Vec<SchemaReference>,
}

/// A version that a schema refers to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SchemaReference {
    /// The name that the referring schema uses.
    pub name: String,
    pub subject: Subject,
    /// The number of the version.
    pub version: u32,
}

/// A subject. It exists while it has a version or a setting.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SubjectRecord {
    /// Ascending by number, including the soft-deleted ones.
    pub versions: Vec<Version>,
    /// What the subject sets explicitly.
    #[serde(default, skip_serializing_if = "SchemaSettings::is_empty")]
    pub settings: SchemaSettings,
}

/// A version of a subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Version {
    /// Its number, from 1.
    pub number: u32,
    /// Its schema.
    pub id: SchemaId,
    /// Whether it is soft-deleted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_deleted: bool,
}

/// Whether a lookup considers soft-deleted versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SoftDeleted {
    Excluded,
    Included,
}

impl SoftDeleted {
    /// Converts the flag of a request.
    #[must_use]
    pub const fn included_if(is_included: bool) -> Self {
        if is_included { Self::Included } else { Self::Excluded }
    }
}

impl SchemaRecord {
    /// What the schema counts towards the size limit of the registry.
    #[must_use]
    pub fn bytes(&self) -> usize {
        /// An upper bound for the memory of a reference, apart from its strings.
        const REFERENCE_BYTES: usize = 64;
        let mut bytes = self.text.len() + self.name.as_ref().map_or(0, String::len);
        for reference in &self.references {
            bytes += REFERENCE_BYTES + reference.name.len() + reference.subject.as_str().len();
        }
        bytes
    }
}

impl Registry {
    /// The schema with this id, even if all its versions are soft-deleted.
    #[must_use]
    pub fn schema(&self, id: SchemaId) -> Option<&Arc<SchemaRecord>> {
        self.schemas.get(&id)
    }

    /// The id of the schema with this GUID.
    #[must_use]
    pub fn id_of(&self, guid: SchemaGuid) -> Option<SchemaId> {
        self.ids.get(&guid)?.first().copied()
    }

    /// The highest id that was ever assigned; 0 before the first.
    #[must_use]
    pub const fn last_id(&self) -> u32 {
        self.last_id
    }

    /// Every schema, by id.
    #[must_use]
    pub const fn schemas(&self) -> &SortedMap<SchemaId, Arc<SchemaRecord>> {
        &self.schemas
    }

    /// Every subject, by name, including those that have only settings or soft-deleted versions.
    #[must_use]
    pub const fn subjects(&self) -> &SortedMap<Subject, Arc<SubjectRecord>> {
        &self.subjects
    }

    /// The versions of a subject, oldest first. Empty if there is no such subject.
    pub fn versions<'a>(
        &'a self,
        subject: &str,
        soft_deleted: SoftDeleted,
    ) -> impl DoubleEndedIterator<Item = Version> + use<'a> {
        let versions = self.subjects.get(subject).map_or(&[][..], |it| it.versions.as_slice());
        versions
            .iter()
            .copied()
            .filter(move |version| soft_deleted == SoftDeleted::Included || !version.is_deleted)
    }

    /// The versions of all subjects, including the soft-deleted ones, by subject and number.
    pub fn all_versions(&self) -> impl Iterator<Item = (&Subject, Version)> {
        self.subjects
            .iter()
            .flat_map(|(name, record)| record.versions.iter().map(move |version| (name, *version)))
    }

    /// One version of a subject.
    ///
    /// # Errors
    /// `UnknownSubject` if the subject has no versions, or else `UnknownVersion`.
    pub fn version(
        &self,
        subject: &Subject,
        at: VersionAt,
        soft_deleted: SoftDeleted,
    ) -> Result<Version, SchemaRefusal> {
        let versions = || self.versions(subject.as_str(), soft_deleted);
        let Some(latest) = versions().next_back() else {
            return Err(SchemaRefusal::UnknownSubject { subject: subject.clone() });
        };
        let VersionAt::Number(version) = at else { return Ok(latest) };
        versions()
            .find(|it| it.number == version)
            .ok_or_else(|| SchemaRefusal::UnknownVersion { subject: subject.clone(), version })
    }

    /// The newest version of a subject that has the schema with this GUID. A version that is not
    /// deleted is preferred.
    #[must_use]
    pub fn find(
        &self,
        subject: &str,
        guid: SchemaGuid,
        soft_deleted: SoftDeleted,
    ) -> Option<Version> {
        let ids = self.ids.get(&guid)?;
        self.versions(subject, soft_deleted)
            .filter(|it| ids.contains(&it.id))
            .max_by_key(|it| (!it.is_deleted, it.number))
    }

    /// The schema that a reference names, even if that version is soft-deleted.
    #[must_use]
    pub fn referenced(&self, reference: &SchemaReference) -> Option<&Arc<SchemaRecord>> {
        let mut versions = self.versions(reference.subject.as_str(), SoftDeleted::Included);
        self.schema(versions.find(|it| it.number == reference.version)?.id)
    }

    /// The versions, including soft-deleted ones, whose schemas refer to one of these versions of a
    /// subject. `numbers` is ascending.
    pub fn referrers<'a>(
        &'a self,
        subject: &Subject,
        numbers: &[u32],
    ) -> impl Iterator<Item = (&'a Subject, Version)> + use<'a> {
        let is_target = |reference: &SchemaReference| {
            reference.subject == *subject && numbers.binary_search(&reference.version).is_ok()
        };
        let referring =
            self.schemas.iter().filter(|(_, schema)| schema.references.iter().any(is_target));
        let ids: Vec<SchemaId> = referring.map(|(id, _)| *id).collect();
        self.all_versions().filter(move |(_, version)| ids.binary_search(&version.id).is_ok())
    }

    /// What a subject sets explicitly, or with `None` what the registry sets.
    #[must_use]
    pub fn own_settings(&self, subject: Option<&Subject>) -> SchemaSettings {
        let Some(subject) = subject else { return self.settings };
        self.subjects.get(subject).map(|record| record.settings).unwrap_or_default()
    }

    /// The settings that apply to a subject, or with `None` to a subject that sets nothing.
    #[must_use]
    pub fn effective_settings(&self, subject: Option<&Subject>) -> EffectiveSettings {
        self.own_settings(subject).or(self.settings).or_defaults()
    }

    /// Adds a schema whose id is not in use.
    pub(crate) fn insert_schema(&mut self, id: SchemaId, schema: Arc<SchemaRecord>) {
        debug_assert!(self.schema(id).is_none(), "an id never gets another schema");

        let mut ids = self.ids.get(&schema.guid).cloned().unwrap_or_default();
        ids.insert(ids.partition_point(|it| *it < id), id);
        self.ids.insert(schema.guid, ids);
        self.bytes += schema.bytes();
        self.last_id = self.last_id.max(id.get());
        self.schemas.insert(id, schema);
    }

    fn remove_schema(&mut self, id: SchemaId) {
        let Some(schema) = self.schemas.remove(&id) else { return };
        self.bytes -= schema.bytes();
        let mut ids = self.ids.remove(&schema.guid).unwrap_or_default();
        ids.retain(|it| *it != id);
        if !ids.is_empty() {
            self.ids.insert(schema.guid, ids);
        }
    }

    /// Replaces a subject, or removes it if it has neither versions nor settings.
    pub(crate) fn put_subject(&mut self, name: Subject, subject: Arc<SubjectRecord>) {
        debug_assert!(
            subject.versions.is_sorted_by(|older, newer| older.number < newer.number),
            "the versions of a subject ascend"
        );

        self.versions += subject.versions.len();
        let before = if subject.versions.is_empty() && subject.settings.is_empty() {
            self.subjects.remove(&name)
        } else {
            self.subjects.insert(name, subject)
        };
        self.versions -= before.map_or(0, |it| it.versions.len());
    }
}
