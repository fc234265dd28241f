//! An in-memory disk with seeded fault injection.

mod faults;
mod file;
mod inode;
mod names;
mod state;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use quipu_runtime::Rng;

use self::faults::{Counts, FaultDecision, Operation, input_output_error, power_is_cut};
use self::file::FaultyFile;
use self::inode::{Inode, InodeId};
use self::names::{Names, Node};
use self::state::{State, to_u64};
use crate::{DirEntry, Disk, DiskFile, LockGuard, OpenMode, Space};

pub use self::faults::Faults;

/// The size that a disk without a planned capacity reports.
const UNLIMITED_CAPACITY_BYTES: u64 = 1 << 40;

/// An in-memory disk that loses unflushed data, tears writes, fills up and fails calls.
///
/// - Clones share the disk. The same seed and sequence of calls always give the same outcome.
/// - [`Self::power_cut`] returns the disk as a machine would find it after a power failure. An
///   arbitrary subset of the unflushed sectors and directory entries has been persisted, in any
///   order.
/// - [`Self::restart`] returns the disk as a process would find it after `kill -9`, with everything
///   that was written, flushed or not.
/// - After a failed flush, the lost sectors still read as written and count as clean, but disappear
///   at the next power cut (ATC 2020, fsync failures on ext4).
#[derive(Clone)]
pub struct FaultyDisk {
    state: Arc<Mutex<State>>,
}

impl FaultyDisk {
    /// An empty disk.
    #[must_use]
    pub fn new(seed: u64, faults: Faults) -> Self {
        Self::from_state(State {
            rng: Rng::seeded(seed ^ 0x05EE_DD15),
            faults,
            counts: Counts::default(),
            is_dead: false,
            names: Names::default(),
            inodes: BTreeMap::new(),
            next_inode: 0,
            locked: BTreeSet::new(),
        })
    }

    fn from_state(state: State) -> Self {
        Self { state: Arc::new(Mutex::new(state)) }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Replaces the planned faults and resets the counters that they refer to.
    pub fn set_faults(&self, faults: Faults) {
        let mut state = self.state();
        state.faults = faults;
        state.counts = Counts::default();
    }

    /// Number of mutating calls (writes, flushes and directory changes) since the faults were set.
    #[must_use]
    pub fn mutations(&self) -> u64 {
        self.state().counts.mutations
    }

    /// Flushes of files since the faults were set.
    #[must_use]
    pub fn syncs(&self) -> u64 {
        self.state().counts.syncs
    }

    /// Bytes read since the faults were set.
    #[must_use]
    pub fn bytes_read(&self) -> u64 {
        self.state().counts.bytes_read
    }

    /// Whether the planned power cut has happened: every call fails from then on.
    #[must_use]
    pub fn is_dead(&self) -> bool {
        self.state().is_dead
    }

    /// Simulates a power cut. Returns the disk as the next start finds it, with no faults planned.
    /// Open handles of the old disk do not affect the new one.
    #[must_use]
    pub fn power_cut(&self) -> Self {
        let mut state = self.state();
        state.is_dead = true;

        let mut rng = Rng::seeded(state.rng.next_u64());
        let names = state.names.after_power_cut(&mut rng);
        let mut inodes = BTreeMap::new();
        for id in names.files() {
            let inode = state.inodes.get(&id).expect("every name refers to an inode");
            inodes.insert(id, inode.after_power_cut(&mut rng));
        }
        Self::from_state(state.successor(rng, names, inodes))
    }

    /// Simulates killing the process. Returns the disk as the next start finds it, with its page
    /// cache intact and no faults planned.
    #[must_use]
    pub fn restart(&self) -> Self {
        let mut state = self.state();
        let rng = Rng::seeded(state.rng.next_u64());
        let names = state.names.clone();
        let inodes = state.inodes.clone();
        Self::from_state(state.successor(rng, names, inodes))
    }

    /// Flips one bit of a file, both on the medium and in the cache.
    ///
    /// # Panics
    /// When there is no such file or byte.
    pub fn flip_bit(&self, path: &Path, byte: u64, bit: u8) {
        let mut state = self.state();
        let id = state.names.file(path).expect("the file to damage exists");
        let byte = usize::try_from(byte).expect("a position in an in-memory file fits in usize");
        state.inodes.get_mut(&id).expect("every name refers to an inode").flip(byte, bit);
    }

    /// Makes the sector that holds the given byte unreadable. Reads that touch it fail with `EIO`
    /// until it is rewritten.
    ///
    /// # Panics
    /// When there is no such file or byte.
    pub fn make_sector_unreadable(&self, path: &Path, byte: u64) {
        let mut state = self.state();
        let id = state.names.file(path).expect("the file to damage exists");
        let byte = usize::try_from(byte).expect("a position in an in-memory file fits in usize");
        state.inodes.get_mut(&id).expect("every name refers to an inode").mark_unreadable(byte);
    }
}

impl Disk for FaultyDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn DiskFile>> {
        let mut state = self.state();
        let id = if mode == OpenMode::CreateNew {
            state.change_names(|state| {
                let id = InodeId(state.next_inode);
                state.names.create(path, id)?;
                state.next_inode += 1;
                state.inodes.insert(id, Inode::default());
                Ok(id)
            })?
        } else {
            if state.is_dead {
                return Err(power_is_cut());
            }
            state.names.file(path)?
        };
        Ok(Box::new(FaultyFile::new(Arc::clone(&self.state), id, mode)))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.state().change_names(|state| state.names.create_dir_all(path))
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.state().change_names(|state| state.names.create_dir(path))
    }

    fn read_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        let state = self.state();
        if state.is_dead {
            return Err(power_is_cut());
        }

        let children = state.names.list(path)?;
        Ok(children
            .into_iter()
            .map(|(name, node)| match node {
                Node::Dir => DirEntry { name, is_dir: true, bytes: 0 },
                Node::File(id) => {
                    let bytes = state.inodes.get(&id).map_or(0, Inode::len);
                    DirEntry { name, is_dir: false, bytes: to_u64(bytes) }
                }
            })
            .collect())
    }

    fn rename(&self, source: &Path, target: &Path) -> io::Result<()> {
        self.state().change_names(|state| state.names.rename(source, target))
    }

    fn link(&self, file: &Path, name: &Path) -> io::Result<()> {
        self.state().change_names(|state| {
            let id = state.names.file(file)?;
            state.names.create(name, id)
        })
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.state().change_names(|state| state.names.remove_file(path))
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.state().change_names(|state| state.names.remove_dir_all(path))
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state();
        match state.begin(Operation::DirChange)? {
            FaultDecision::Proceed => state.names.sync(path),
            FaultDecision::Fail => Err(input_output_error()),
            FaultDecision::PowerCut => Err(power_is_cut()),
        }
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        Ok(self.state().names.contains(path))
    }

    fn free_space(&self, _path: &Path) -> io::Result<Space> {
        let state = self.state();
        let total = state.faults.capacity_bytes.unwrap_or(UNLIMITED_CAPACITY_BYTES);
        Ok(Space { free: total.saturating_sub(state.used_bytes()), total })
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn LockGuard>> {
        if !self.state().names.contains(path) {
            self.open(path, OpenMode::CreateNew)?;
        }

        let is_acquired = self.state().locked.insert(path.to_owned());
        if !is_acquired {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(Box::new(FaultyLock { state: Arc::clone(&self.state), path: path.to_owned() }))
    }
}

impl fmt::Debug for FaultyDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.state();
        f.debug_struct("FaultyDisk")
            .field("faults", &state.faults)
            .field("counts", &state.counts)
            .finish_non_exhaustive()
    }
}

struct FaultyLock {
    state: Arc<Mutex<State>>,
    path: PathBuf,
}

impl LockGuard for FaultyLock {}

impl fmt::Debug for FaultyLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FaultyLock").field("path", &self.path).finish_non_exhaustive()
    }
}

impl Drop for FaultyLock {
    fn drop(&mut self) {
        let mut state = self.state.lock();
        state.locked.remove(&self.path);
    }
}

#[cfg(test)]
mod tests;
