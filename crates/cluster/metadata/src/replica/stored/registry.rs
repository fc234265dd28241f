//! Stores the schema registry with one row per schema and per subject, so that a checkpoint writes
//! only what has changed.

use std::sync::Arc;

use quipu_kv::{Key, WriteBatch};
use quipu_types::schema::{SchemaId, SchemaSettings, Subject};
use serde::{Deserialize, Serialize};

use super::{InvalidRow, encode};
use crate::schemas::{Registry, SchemaRecord, SubjectRecord};
use crate::sorted_map::SortedMap;

/// The row of [`Key::MetadataSchema`].
pub(super) type SchemaRow = (SchemaId, Arc<SchemaRecord>);
/// The row of [`Key::MetadataSubject`].
pub(super) type SubjectRow = (Subject, Arc<SubjectRecord>);

/// The part of the registry that is in the root row.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Head {
    settings: SchemaSettings,
    last_id: u32,
    /// The numbers of rows, used to detect missing ones.
    schemas: usize,
    subjects: usize,
}

impl Head {
    pub(super) fn new(registry: &Registry) -> Self {
        Self {
            settings: registry.settings,
            last_id: registry.last_id,
            schemas: registry.schemas().len(),
            subjects: registry.subjects().len(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Assembles the registry.
    pub(super) fn into_registry(
        self,
        schemas: Vec<SchemaRow>,
        subjects: Vec<SubjectRow>,
    ) -> Result<Arc<Registry>, InvalidRow> {
        let mut registry = Registry::default();
        registry.settings = self.settings;
        registry.last_id = self.last_id;

        for (id, schema) in schemas {
            if registry.schema(id).is_some() {
                return Err(InvalidRow(format!("schema {id} is stored twice")));
            }
            registry.insert_schema(id, schema);
        }

        for (name, subject) in subjects {
            let mut ids = subject.versions.iter().map(|version| version.id);
            if let Some(id) = ids.find(|id| registry.schema(*id).is_none()) {
                return Err(InvalidRow(format!(
                    "subject {name} has schema {id}, which is missing"
                )));
            }
            if !subject.versions.is_sorted_by(|older, newer| older.number < newer.number) {
                return Err(InvalidRow(format!("the versions of subject {name} are out of order")));
            }
            registry.put_subject(name, subject);
        }

        let found = Self::new(&registry);
        if (found.schemas, found.subjects) != (self.schemas, self.subjects) {
            return Err(InvalidRow(format!(
                "found {} schemas and {} subjects, expected {} and {}",
                found.schemas, found.subjects, self.schemas, self.subjects
            )));
        }
        Ok(Arc::new(registry))
    }
}

/// All entries of a map as rows.
pub(super) fn rows<K: Clone, V>(map: &SortedMap<K, Arc<V>>) -> Vec<(K, Arc<V>)> {
    map.iter().map(|(key, value)| (key.clone(), Arc::clone(value))).collect()
}

/// Adds the writes that turn the rows of `stored` into those of `current`.
pub(in crate::replica) fn write_changes(
    batch: &mut WriteBatch,
    stored: &Arc<Registry>,
    current: &Arc<Registry>,
) {
    if Arc::ptr_eq(stored, current) {
        return;
    }
    write_map(batch, stored.schemas(), current.schemas(), |id| Key::MetadataSchema(*id));
    write_map(batch, stored.subjects(), current.subjects(), |name| {
        Key::MetadataSubject(name.as_str().into())
    });
}

fn write_map<K: Ord + Clone + Serialize, V: Serialize>(
    batch: &mut WriteBatch,
    stored: &SortedMap<K, Arc<V>>,
    current: &SortedMap<K, Arc<V>>,
    key_of: impl Fn(&K) -> Key,
) {
    for (key, value) in current {
        if !stored.get(key).is_some_and(|stored| Arc::ptr_eq(stored, value)) {
            batch.put(&key_of(key), encode(&(key, value)));
        }
    }
    for key in stored.keys().filter(|key| !current.contains_key(*key)) {
        batch.delete(&key_of(key));
    }
}
