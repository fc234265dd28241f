//! A job's version of a large map of the state.

use std::collections::BTreeMap;
use std::sync::Arc;

/// A shared map by key hash, and private changes to it. Creating one copies nothing.
#[derive(Debug)]
pub(crate) struct Overlay<V> {
    shared: Arc<BTreeMap<u32, V>>,
    changes: BTreeMap<u32, Option<V>>,
}

impl<V: Copy> Overlay<V> {
    pub(crate) fn new(shared: &Arc<BTreeMap<u32, V>>) -> Self {
        Self { shared: Arc::clone(shared), changes: BTreeMap::new() }
    }

    pub(crate) fn unchanged(&self) -> &BTreeMap<u32, V> {
        debug_assert!(self.changes.is_empty());
        &self.shared
    }

    pub(crate) fn get(&self, key_hash: u32) -> Option<V> {
        self.changes.get(&key_hash).copied().unwrap_or_else(|| self.shared.get(&key_hash).copied())
    }

    pub(crate) fn get_mut(&mut self, key_hash: u32) -> Option<&mut V> {
        let value = self.get(key_hash)?;
        self.changes.entry(key_hash).or_insert(Some(value)).as_mut()
    }

    pub(crate) fn set(&mut self, key_hash: u32, value: Option<V>) {
        self.changes.insert(key_hash, value);
    }
}
