//! The tables of a node.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use crate::engine::Engine;
#[cfg(feature = "sim")]
use crate::sim::SimTables;
use crate::{Key, KeyPrefix, KvError, WriteBatch};

/// The version of the key and value layout that this release writes. It is persisted, and
/// incremented with each change.
const FORMAT: u32 = 1;

/// The tables of a node. Clones share them, and they are closed when the last clone is dropped.
#[derive(Clone)]
pub struct Store {
    inner: Arc<Inner>,
}

struct Inner {
    engine: Engine,
    dir: PathBuf,
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store").field("dir", &self.inner.dir).finish_non_exhaustive()
    }
}

impl Store {
    /// Opens the tables in `dir`, creating them if they are missing.
    ///
    /// # Errors
    /// `InUse` when they are open elsewhere; `NewerFormat` and `Corruption` when they cannot be
    /// trusted.
    pub fn open(dir: &Path) -> Result<Self, KvError> {
        Self::from_engine(Engine::open(dir)?, dir)
    }

    /// Opens the tables in `dir`, which must exist, without changing any file. Writes fail.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn open_read_only(dir: &Path) -> Result<Self, KvError> {
        let store = Self {
            inner: Arc::new(Inner { engine: Engine::open_read_only(dir)?, dir: dir.to_owned() }),
        };
        // Tables without any row are new, and their format row cannot be written here.
        if store.first_row()?.is_some() {
            store.check_or_write_format()?;
        }
        Ok(store)
    }

    /// Opens tables in memory: for simulators.
    ///
    /// # Errors
    /// If the tables' fault hook fails the write or the flush of the format row.
    #[cfg(feature = "sim")]
    pub fn simulated(tables: &SimTables) -> Result<Self, KvError> {
        Self::from_engine(Engine::Simulated(tables.clone()), Path::new("simulated"))
    }

    /// Reads every row, so that damage is detected at startup and not when a row is needed.
    ///
    /// # Errors
    /// `Corruption` names the file.
    pub fn verify(&self) -> Result<(), KvError> {
        self.inner.engine.verify(&self.inner.dir)
    }

    fn from_engine(engine: Engine, dir: &Path) -> Result<Self, KvError> {
        let store = Self { inner: Arc::new(Inner { engine, dir: dir.to_owned() }) };
        store.check_or_write_format()?;
        Ok(store)
    }

    /// Checks the format row, or writes it if the tables are new.
    fn check_or_write_format(&self) -> Result<(), KvError> {
        let dir = &self.inner.dir;
        let Some(row) = self.get(&Key::Version)? else {
            if let Some((key, _)) = self.first_row()? {
                let reason = format!("there is a row {key:?}, but no format row");
                return Err(KvError::Corruption { dir: dir.clone(), reason });
            }

            let mut batch = WriteBatch::new();
            batch.put(&Key::Version, Bytes::copy_from_slice(&FORMAT.to_be_bytes()));
            self.write(batch)?;
            return self.flush();
        };

        let found = <[u8; 4]>::try_from(row.as_ref()).map(u32::from_be_bytes);
        match found {
            Ok(FORMAT) => Ok(()),
            Ok(found) if found > FORMAT => {
                Err(KvError::NewerFormat { dir: dir.clone(), found, known: FORMAT })
            }
            Ok(_) | Err(_) => Err(KvError::Corruption {
                dir: dir.clone(),
                reason: format!("the format row has bytes {:02x?}", row.as_ref()),
            }),
        }
    }

    fn first_row(&self) -> Result<Option<(Key, Bytes)>, KvError> {
        let first = self.inner.engine.first(&self.inner.dir)?;
        first.map(|(key, value)| self.decode_row(&key, value)).transpose()
    }

    /// Reads one row.
    ///
    /// # Errors
    /// If the row cannot be read. An absent row is `None`.
    pub fn get(&self, key: &Key) -> Result<Option<Bytes>, KvError> {
        self.inner.engine.get(&self.inner.dir, &key.encode())
    }

    /// All rows of a kind, in the order of their keys.
    ///
    /// # Errors
    /// If any of the rows cannot be read.
    pub fn scan(&self, prefix: KeyPrefix) -> Result<Vec<(Key, Bytes)>, KvError> {
        let start = prefix.encode();
        let rows = self.inner.engine.range(&self.inner.dir, &start, end_of(&start), usize::MAX)?;
        rows.into_iter().map(|(key, value)| self.decode_row(&key, value)).collect()
    }

    fn decode_row(&self, key: &[u8], value: Bytes) -> Result<(Key, Bytes), KvError> {
        let key =
            Key::decode(key).map_err(|invalid| KvError::unknown_key(&self.inner.dir, &invalid))?;
        Ok((key, value))
    }

    /// Makes the changes visible atomically. They are durable only after [`Self::flush`]. A crash
    /// before that keeps all of them or none.
    ///
    /// # Errors
    /// If a disk operation fails, in which case none of the changes is visible.
    pub fn write(&self, batch: WriteBatch) -> Result<(), KvError> {
        quipu_failpoint::hit("kv.write.before");
        self.inner.engine.write(&self.inner.dir, batch)?;
        quipu_failpoint::hit("kv.write.after");
        Ok(())
    }

    /// Makes all earlier writes durable. On return, the table files, their manifest and their names
    /// are on disk.
    ///
    /// # Errors
    /// If a disk operation fails. Nothing may then be assumed about writes that had not been
    /// flushed before.
    pub fn flush(&self) -> Result<(), KvError> {
        quipu_failpoint::hit("kv.flush.before");
        self.inner.engine.flush(&self.inner.dir)?;
        quipu_failpoint::hit("kv.flush.after");
        Ok(())
    }
}

/// The smallest key after all keys that begin with `prefix`. It always exists, because the first
/// byte of a prefix is a kind, and kinds are far below 255.
fn end_of(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if let Some(next) = last.checked_add(1) {
            end.push(next);
            break;
        }
    }
    end
}

#[cfg(test)]
mod tests;
