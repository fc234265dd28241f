//! In-memory tables for simulators. They give the same guarantees as RocksDB and no stronger ones.

use std::collections::BTreeMap;
use std::fmt;
use std::mem;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use crate::engine::RawRow;
use crate::write_batch::Change;
use crate::{KvError, Operation, WriteBatch};

/// Called before each write and flush. Returning an error simulates a disk failure.
pub type FaultHook = Arc<dyn Fn(Operation) -> Result<(), String> + Send + Sync>;

type Rows = BTreeMap<Vec<u8>, Bytes>;

/// Tables in memory. Clones share them.
///
/// Writes are volatile until a flush. [`Self::crash`] keeps the flushed data and a prefix of the
/// later writes, and never keeps part of a write. This models RocksDB, which also flushes writes in
/// the background, in order.
#[derive(Clone)]
pub struct SimTables {
    rows: Arc<Mutex<Tables>>,
    fault_hook: FaultHook,
}

#[derive(Clone, Default)]
struct Tables {
    visible: Rows,
    durable: Rows,
    unflushed: Vec<WriteBatch>,
}

impl SimTables {
    /// Creates empty tables.
    #[must_use]
    pub fn new(fault_hook: FaultHook) -> Self {
        Self { rows: Arc::default(), fault_hook }
    }

    /// Number of writes that have not been flushed yet.
    #[must_use]
    pub fn unflushed(&self) -> usize {
        self.lock().unflushed.len()
    }

    /// Simulates a process crash. Returns the tables as the next start finds them, with the first
    /// `kept_writes` unflushed writes.
    #[must_use]
    pub fn crash(&self, kept_writes: usize, fault_hook: FaultHook) -> Self {
        let tables = self.lock();
        let mut durable = tables.durable.clone();
        for batch in tables.unflushed.iter().take(kept_writes) {
            apply(batch, &mut durable);
        }

        let rows = Tables { visible: durable.clone(), durable, unflushed: Vec::new() };
        Self { rows: Arc::new(Mutex::new(rows)), fault_hook }
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<Bytes> {
        self.lock().visible.get(key).cloned()
    }

    pub(crate) fn clear(&self) {
        *self.lock() = Tables::default();
    }

    pub(crate) fn first(&self) -> Option<RawRow> {
        self.lock().visible.iter().next().map(row)
    }

    pub(crate) fn range(&self, start: &[u8], end: &[u8], rows_max: usize) -> Vec<RawRow> {
        self.lock().visible.range(start.to_vec()..end.to_vec()).take(rows_max).map(row).collect()
    }

    pub(crate) fn write(&self, dir: &Path, batch: WriteBatch) -> Result<(), KvError> {
        self.check_fault(dir, Operation::Write)?;
        let mut tables = self.lock();
        apply(&batch, &mut tables.visible);
        tables.unflushed.push(batch);
        Ok(())
    }

    pub(crate) fn flush(&self, dir: &Path) -> Result<(), KvError> {
        self.check_fault(dir, Operation::Flush)?;
        let mut tables = self.lock();
        for batch in mem::take(&mut tables.unflushed) {
            apply(&batch, &mut tables.durable);
        }
        Ok(())
    }

    fn check_fault(&self, dir: &Path, operation: Operation) -> Result<(), KvError> {
        (self.fault_hook)(operation).map_err(|reason| KvError::Io {
            operation,
            dir: dir.to_owned(),
            reason,
        })
    }

    fn lock(&self) -> MutexGuard<'_, Tables> {
        self.rows.lock()
    }
}

impl fmt::Debug for SimTables {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SimTables")
            .field("rows", &self.lock().visible.len())
            .finish_non_exhaustive()
    }
}

fn row((key, value): (&Vec<u8>, &Bytes)) -> RawRow {
    (key.as_slice().into(), value.clone())
}

fn apply(batch: &WriteBatch, rows: &mut Rows) {
    for change in batch.changes() {
        match change {
            Change::Put(key, value) => {
                rows.insert(key.clone(), value.clone());
            }
            Change::Delete(key) => {
                rows.remove(key);
            }
            Change::DeleteRange(keys) => rows.retain(|key, _| !keys.contains(key)),
        }
    }
}

#[cfg(test)]
mod tests {
    use quipu_types::ShardId;

    use super::*;
    use crate::{Key, KeyPrefix, Store};

    fn write(store: &Store, shard: u32) {
        let mut batch = WriteBatch::new();
        batch.put(&Key::ShardCheckpoint(ShardId::new(shard)), Bytes::from_static(b"row"));
        store.write(batch).expect("write");
    }

    fn shards(tables: &SimTables) -> usize {
        let store = Store::simulated(tables).expect("open");
        store.scan(KeyPrefix::ShardCheckpoints).expect("scan").len()
    }

    #[test]
    fn a_crash_keeps_what_was_flushed_and_the_first_writes_since() {
        let open: FaultHook = Arc::new(|_| Ok(()));
        let tables = SimTables::new(open.clone());
        let store = Store::simulated(&tables).expect("open");
        write(&store, 1);
        store.flush().expect("flush");
        write(&store, 2);
        write(&store, 3);
        assert_eq!((shards(&tables), tables.unflushed()), (3, 2));
        for kept in 0..3 {
            let survivor = tables.crash(kept, open.clone());
            assert_eq!((shards(&survivor), survivor.unflushed()), (1 + kept, 0));
        }
    }

    #[test]
    fn an_operation_that_the_fault_hook_fails_has_no_effect() {
        let tables = SimTables::new(Arc::new(|_| Ok(())));
        let store = Store::simulated(&tables).expect("open");
        write(&store, 1);
        let shut = tables.crash(1, Arc::new(|_| Err("the power is cut".to_owned())));
        let store = Store::simulated(&shut).expect("the format row exists");
        assert!(store.flush().is_err());
        assert!(store.write(WriteBatch::new()).is_err());
        assert_eq!((shards(&shut), shut.unflushed()), (1, 0));
    }
}
