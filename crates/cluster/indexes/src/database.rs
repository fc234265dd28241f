//! The database that holds the indexes of all partitions. All calls block.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, RwLock};
use quipu_kv::{IndexLocation, IndexTable};
use quipu_types::PartitionId;

use crate::error::{IndexError, Result};
use crate::index::Index;
use crate::kind::{IndexId, Kind};
use crate::row::Keys;

/// The node's index database, which is opened at its first use. After a failure, every use fails
/// until [`Self::restore`] is called.
pub(crate) struct Database {
    location: IndexLocation,
    state: RwLock<State>,
}

#[derive(Default)]
struct State {
    table: OnceLock<Result<Arc<IndexTable>>>,
    indexes: Mutex<BTreeMap<IndexId, Arc<Mutex<Index>>>>,
    failure: OnceLock<IndexError>,
}

impl Database {
    pub(crate) fn new(location: IndexLocation) -> Self {
        Self { location, state: RwLock::default() }
    }

    fn with_table<T>(&self, job: impl FnOnce(&State, &Arc<IndexTable>) -> Result<T>) -> Result<T> {
        let state = self.state.read();
        if let Some(failure) = state.failure.get() {
            return Err(failure.clone());
        }

        let table = state.table.get_or_init(|| Ok(Arc::new(self.location.open()?))).clone();
        let result = table.and_then(|table| job(&state, &table));
        if let Err(error @ IndexError::Failed { .. }) = &result {
            // If a concurrent call has failed first, its failure is kept.
            let _ = state.failure.set(error.clone());
        }
        result
    }

    pub(crate) fn is_open(&self) -> bool {
        self.state.read().table.get().is_some()
    }

    pub(crate) fn open(&self) -> Result<()> {
        self.with_table(|_, _| Ok(()))
    }

    /// Runs `job` with exclusive access to the rows of one kind in a partition.
    pub(crate) fn with<T>(
        &self,
        kind: Kind,
        partition: PartitionId,
        job: impl FnOnce(&mut Index) -> Result<T>,
    ) -> Result<T> {
        self.with_table(|state, table| {
            let new_index = || Arc::new(Mutex::new(Index::new(Arc::clone(table), kind, partition)));
            let index =
                Arc::clone(state.indexes.lock().entry((kind, partition)).or_insert_with(new_index));
            job(&mut index.lock())
        })
    }

    pub(crate) fn flush(&self) -> Result<()> {
        self.with_table(|_, table| Ok(table.flush()?))
    }

    /// Deletes the indexes that `keep` rejects.
    pub(crate) fn retain(&self, keep: impl Fn(Kind, PartitionId) -> bool) -> Result<()> {
        self.with_table(|state, _| {
            // An index that a call is using stays, so that its rows never have two.
            let mut indexes = state.indexes.lock();
            indexes.retain(|&(kind, id), index| keep(kind, id) || Arc::strong_count(index) > 1);
            Ok(())
        })?;

        for kind in Kind::ALL {
            for id in self.covered_partitions(kind.keys())? {
                if !keep(kind, id) {
                    self.with(kind, id, Index::clear)?;
                }
            }
        }
        Ok(())
    }

    fn covered_partitions(&self, keys: Keys) -> Result<Vec<PartitionId>> {
        self.with_table(|_, table| {
            let coverages = keys.all_coverages();
            let rows = table.range(&coverages.start, coverages.end, usize::MAX)?;
            rows.iter()
                .map(|(key, _)| keys.covered_partition(key).ok_or_else(IndexError::malformed_row))
                .collect()
        })
    }

    /// Makes every use fail until [`Self::restore`], unless an earlier failure already does.
    pub(crate) fn fail(&self, failure: IndexError) {
        let _ = self.state.read().failure.set(failure);
    }

    /// Closes the database if it has failed, and deletes it if it is damaged.
    pub(crate) fn restore(&self) -> Result<()> {
        let failure = self.state.read().failure.get().cloned();
        match failure {
            Some(IndexError::Failed { is_damaged: true, .. }) => self.delete()?,
            Some(_) => *self.state.write() = State::default(),
            None => {}
        }
        Ok(())
    }

    pub(crate) fn delete(&self) -> Result<()> {
        let mut state = self.state.write();
        *state = State::default();
        Ok(self.location.delete()?)
    }
}
