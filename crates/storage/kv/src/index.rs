//! A second database, for rows that are derived from the logs and can be rebuilt.

use std::path::{Path, PathBuf};

use bytes::Bytes;

use crate::engine::{Engine, RawRow};
use crate::{KvError, WriteBatch};

/// Where an [`IndexTable`] is stored.
#[derive(Clone, Debug)]
pub enum IndexLocation {
    Dir(PathBuf),
    #[cfg(feature = "sim")]
    Simulated(crate::SimTables),
}

impl IndexLocation {
    /// Opens the table, creating it if it is missing.
    pub fn open(&self) -> Result<IndexTable, KvError> {
        let (engine, dir) = match self {
            Self::Dir(dir) => (Engine::open_index(dir)?, dir.as_path()),
            #[cfg(feature = "sim")]
            Self::Simulated(tables) => (Engine::Simulated(tables.clone()), Path::new("simulated")),
        };
        Ok(IndexTable { engine, dir: dir.into() })
    }

    /// Deletes the table, which must be closed. It may be damaged or missing.
    pub fn delete(&self) -> Result<(), KvError> {
        match self {
            Self::Dir(dir) => Engine::destroy(dir),
            #[cfg(feature = "sim")]
            Self::Simulated(tables) => {
                tables.clear();
                Ok(())
            }
        }
    }
}

/// Rows whose keys the owner defines. Writes are atomic and become durable in order, as those of a
/// [`Store`](crate::Store) do, but the table may be far larger than memory.
pub struct IndexTable {
    engine: Engine,
    dir: Box<Path>,
}

impl IndexTable {
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, KvError> {
        self.engine.get(&self.dir, key)
    }

    /// The first `rows_max` keys and values in `start..end`.
    pub fn range(
        &self,
        start: &[u8],
        end: Vec<u8>,
        rows_max: usize,
    ) -> Result<Vec<RawRow>, KvError> {
        self.engine.range(&self.dir, start, end, rows_max)
    }

    pub fn write(&self, batch: WriteBatch) -> Result<(), KvError> {
        self.engine.write(&self.dir, batch)
    }

    pub fn flush(&self) -> Result<(), KvError> {
        self.engine.flush(&self.dir)
    }
}
