//! The storage engine: RocksDB, or memory in simulators.

use std::path::Path;

use bytes::Bytes;
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, DB, Direction, Env, FlushOptions, IteratorMode,
    LogLevel, Options, ReadOptions, WriteOptions,
};

#[cfg(feature = "sim")]
use crate::sim::SimTables;
use crate::write_batch::Change;
use crate::{KvError, Operation, WriteBatch};

/// The size of RocksDB's write buffer. It is large enough for the checkpoint of a shard with a few
/// thousand partitions. At most two such buffers exist.
const WRITE_BUFFER_BYTES: usize = 8 << 20;
/// Size of RocksDB's block cache. It is small, because rows are read only at startup.
const BLOCK_CACHE_BYTES: usize = 8 << 20;
/// Maximum number of open table files. There are only a few.
const OPEN_FILES_MAX: i32 = 64;
/// Size of the block cache of an `IndexTable`. The cache also holds the Bloom filters, so it bounds
/// the memory of an index of any size: with the two write buffers, to 64 MiB.
const INDEX_CACHE_BYTES: usize = 32 << 20;
/// Maximum number of files that an `IndexTable` keeps open. It is enough for 16 GiB, and a larger
/// index reopens files as needed.
const INDEX_OPEN_FILES_MAX: i32 = 256;
/// Size of the Bloom filters, in bits per key. It gives about 1 % of false positives.
const BLOOM_BITS_PER_KEY: f64 = 10.0;
/// Evicts all cached blocks of a file when a compaction deletes it. By default they stay, so even a
/// small index would fill its cache in time. The crate has no setter for this option.
const EVICT_DELETED_FILES: &str = "uncache_aggressiveness=10000";

/// A stored key and its value.
pub(crate) type RawRow = (Box<[u8]>, Bytes);

/// The storage engine for the rows.
pub(crate) enum Engine {
    Rocks(DB),
    #[cfg(feature = "sim")]
    Simulated(SimTables),
}

impl Engine {
    /// Opens RocksDB in `dir`.
    pub(crate) fn open(dir: &Path) -> Result<Self, KvError> {
        let db = DB::open(&options(), dir)
            .map_err(|error| KvError::new(Operation::Open, dir, &error))?;
        Ok(Self::Rocks(db))
    }

    /// Opens RocksDB in `dir`, which must exist. No file is created or changed.
    pub(crate) fn open_read_only(dir: &Path) -> Result<Self, KvError> {
        let mut options = options();
        options.create_if_missing(false);
        let error_if_wal_exists = false;
        let db = DB::open_for_read_only(&options, dir, error_if_wal_exists)
            .map_err(|error| KvError::new(Operation::Open, dir, &error))?;
        Ok(Self::Rocks(db))
    }

    /// Opens RocksDB in `dir` for many rows, and for lookups of which most find nothing.
    pub(crate) fn open_index(dir: &Path) -> Result<Self, KvError> {
        let mut blocks = BlockBasedOptions::default();
        blocks.set_block_cache(&Cache::new_lru_cache(INDEX_CACHE_BYTES));
        let is_block_based = false;
        blocks.set_bloom_filter(BLOOM_BITS_PER_KEY, is_block_based);
        blocks.set_cache_index_and_filter_blocks(true);
        // Split each file's index and Bloom filter into blocks. Otherwise a cache miss would read
        // the filter of a whole file.
        blocks.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
        blocks.set_partition_filters(true);

        let open_error = |error| KvError::new(Operation::Open, dir, &error);
        let mut options =
            options().get_options_from_string(EVICT_DELETED_FILES).map_err(open_error)?;
        options.set_block_based_table_factory(&blocks);
        options.set_write_buffer_size(2 * WRITE_BUFFER_BYTES);
        options.set_max_open_files(INDEX_OPEN_FILES_MAX);

        // All databases share RocksDB's threads. A second flush thread and a second compaction
        // thread keep checkpoints from waiting for the index.
        let mut threads = Env::new().map_err(open_error)?;
        threads.set_high_priority_background_threads(2);
        threads.set_background_threads(2);

        DB::open(&options, dir).map(Self::Rocks).map_err(open_error)
    }

    pub(crate) fn destroy(dir: &Path) -> Result<(), KvError> {
        let exists = dir.try_exists().map_err(|error| KvError::Io {
            operation: Operation::Delete,
            dir: dir.to_owned(),
            reason: error.to_string(),
        })?;
        if !exists {
            return Ok(());
        }
        DB::destroy(&options(), dir).map_err(|error| KvError::new(Operation::Delete, dir, &error))
    }

    pub(crate) fn get(&self, dir: &Path, key: &[u8]) -> Result<Option<Bytes>, KvError> {
        match self {
            Self::Rocks(db) => {
                let row =
                    db.get(key).map_err(|error| KvError::new(Operation::Read, dir, &error))?;
                Ok(row.map(Bytes::from))
            }
            #[cfg(feature = "sim")]
            Self::Simulated(tables) => Ok(tables.get(key)),
        }
    }

    pub(crate) fn first(&self, dir: &Path) -> Result<Option<RawRow>, KvError> {
        match self {
            Self::Rocks(db) => rows(dir, db.iterator(IteratorMode::Start)).next().transpose(),
            #[cfg(feature = "sim")]
            Self::Simulated(tables) => Ok(tables.first()),
        }
    }

    pub(crate) fn verify(&self, dir: &Path) -> Result<(), KvError> {
        match self {
            Self::Rocks(db) => {
                rows(dir, db.iterator(IteratorMode::Start)).try_for_each(|row| row.map(drop))
            }
            #[cfg(feature = "sim")]
            Self::Simulated(_) => Ok(()),
        }
    }

    /// The rows in `start..end`, in order.
    pub(crate) fn range(
        &self,
        dir: &Path,
        start: &[u8],
        end: Vec<u8>,
        rows_max: usize,
    ) -> Result<Vec<RawRow>, KvError> {
        match self {
            Self::Rocks(db) => {
                let mut read_options = ReadOptions::default();
                read_options.set_iterate_upper_bound(end);
                // A long scan would fill the cache, and evict the filters that lookups need.
                read_options.fill_cache(false);
                let mode = IteratorMode::From(start, Direction::Forward);
                rows(dir, db.iterator_opt(mode, read_options)).take(rows_max).collect()
            }
            #[cfg(feature = "sim")]
            Self::Simulated(tables) => Ok(tables.range(start, &end, rows_max)),
        }
    }

    pub(crate) fn write(&self, dir: &Path, batch: WriteBatch) -> Result<(), KvError> {
        match self {
            Self::Rocks(db) => {
                let mut changes = rocksdb::WriteBatch::default();
                for change in batch.changes() {
                    match change {
                        Change::Put(key, value) => changes.put(key, value),
                        Change::Delete(key) => changes.delete(key),
                        Change::DeleteRange(keys) => changes.delete_range(&keys.start, &keys.end),
                    }
                }

                let mut write_options = WriteOptions::default();
                write_options.disable_wal(true);
                db.write_opt(changes, &write_options)
                    .map_err(|error| KvError::new(Operation::Write, dir, &error))
            }
            #[cfg(feature = "sim")]
            Self::Simulated(tables) => tables.write(dir, batch),
        }
    }

    pub(crate) fn flush(&self, dir: &Path) -> Result<(), KvError> {
        match self {
            Self::Rocks(db) => {
                let mut flush_options = FlushOptions::default();
                flush_options.set_wait(true);
                db.flush_opt(&flush_options)
                    .map_err(|error| KvError::new(Operation::Flush, dir, &error))
            }
            #[cfg(feature = "sim")]
            Self::Simulated(tables) => tables.flush(dir),
        }
    }
}

/// Converts RocksDB's rows to `RawRow`.
fn rows<'a>(
    dir: &'a Path,
    rows: impl Iterator<Item = Result<(Box<[u8]>, Box<[u8]>), rocksdb::Error>> + 'a,
) -> impl Iterator<Item = Result<RawRow, KvError>> + 'a {
    rows.map(move |row| {
        let (key, value) = row.map_err(|error| KvError::new(Operation::Scan, dir, &error))?;
        Ok((key, Bytes::from(value)))
    })
}

fn options() -> Options {
    let mut blocks = BlockBasedOptions::default();
    blocks.set_block_cache(&Cache::new_lru_cache(BLOCK_CACHE_BYTES));

    let mut options = Options::default();
    options.create_if_missing(true);
    options.set_block_based_table_factory(&blocks);
    // Report damage immediately, not when the row is next needed.
    options.set_paranoid_checks(true);
    options.set_use_fsync(true);
    // There is only one column family. This option keeps flushes atomic if a second is ever added.
    options.set_atomic_flush(true);
    options.set_write_buffer_size(WRITE_BUFFER_BYTES);
    options.set_max_background_jobs(1);
    options.set_max_open_files(OPEN_FILES_MAX);
    options.set_max_file_opening_threads(1);
    options.set_stats_dump_period_sec(0);
    options.set_stats_persist_period_sec(0);
    options.set_log_level(LogLevel::Warn);
    options.set_keep_log_file_num(2);
    options.set_max_log_file_size(1 << 20);
    options
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_index_does_not_fill_its_cache_with_deleted_files() {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::open_index(dir.path()).unwrap();
        let db = match &engine {
            Engine::Rocks(db) => db,
            #[cfg(feature = "sim")]
            Engine::Simulated(_) => unreachable!("the index was opened in a directory"),
        };
        let keys = Vec::from_iter((0..100_u32).map(u32::to_be_bytes));

        let usage = Vec::from_iter((0..20).map(|round| {
            keys.iter().for_each(|key| db.put(key, [round; 1_000]).unwrap());
            db.compact_range::<&[u8], &[u8]>(None, None);
            assert!(keys.iter().all(|key| db.get(key).unwrap().is_some()));
            db.property_int_value(rocksdb::properties::BLOCK_CACHE_USAGE).unwrap().unwrap()
        }));

        // A background thread may still have to delete the files of the latest rounds.
        assert!(usage[0] >= 100_000 && usage[19] < 5 * usage[0], "{usage:?}");
    }
}
