//! Atomic batches of changes.

use std::ops::Range;

use bytes::Bytes;

use crate::Key;

/// Changes that become visible together and durable together.
#[derive(Clone, Debug, Default)]
pub struct WriteBatch {
    changes: Vec<Change>,
}

/// A change of rows, by their encoded keys.
#[derive(Clone, Debug)]
pub enum Change {
    Put(Vec<u8>, Bytes),
    Delete(Vec<u8>),
    DeleteRange(Range<Vec<u8>>),
}

impl WriteBatch {
    /// Creates an empty batch.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets a row, overriding any earlier change to the same key.
    pub fn put(&mut self, key: &Key, value: Bytes) {
        self.changes.push(Change::Put(key.encode(), value));
    }

    /// Removes a row. It is not an error if the row does not exist.
    pub fn delete(&mut self, key: &Key) {
        self.changes.push(Change::Delete(key.encode()));
    }

    /// Adds a change for an [`IndexTable`](crate::IndexTable).
    pub fn push(&mut self, change: Change) {
        self.changes.push(change);
    }

    pub(crate) fn changes(&self) -> &[Change] {
        &self.changes
    }
}
