//! A FUSE file system for fault injection. It can lose some or all of a node's unflushed writes,
//! and it can fail or delay operations.
//!
//! It passes all operations through to a backing directory and remembers the state at the last
//! flush, separately for data blocks and directory entries. A directory entry becomes durable only
//! when its directory is flushed, which is all that POSIX guarantees.

mod attributes;
mod filesystem;
mod tree;
mod trouble;
mod unflushed;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result};
use fuser::{BackgroundSession, Config, MountOption, SessionACL, spawn_mount};
use parking_lot::{Mutex, MutexGuard};
use rustix::mount::{UnmountFlags, unmount};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use filesystem::PassthroughFs;
use tree::Tree;
use trouble::Troubles;
pub(crate) use trouble::{Class, Operation, Trouble};
use unflushed::Unflushed;
pub(crate) use unflushed::{Loss, Lost};

/// Number of threads that serve requests, so that a flush does not block other operations.
const THREADS: usize = 4;
/// The file that fills a disk. It is created and removed in the backing directory, so the layer
/// hides it: the kernel would not learn of the removal, and the layer would keep the file open.
pub(super) const FILLER: &str = "filler";

/// A FUSE layer over a directory. Dropping it unmounts it.
#[derive(Debug)]
pub(crate) struct Layer {
    dir: PathBuf,
    shared: Arc<Shared>,
    session: Mutex<Option<BackgroundSession>>,
}

/// The state that the threads of a layer share.
#[derive(Debug)]
struct Shared {
    below: PathBuf,
    state: Mutex<State>,
    troubles: Troubles,
}

/// The inodes known to the kernel, and the unflushed changes.
#[derive(Debug)]
struct State {
    tree: Tree,
    unflushed: Unflushed,
}

impl State {
    fn new(below: &Path) -> Result<Self> {
        let unflushed = Unflushed::new(below)?;
        Ok(Self { tree: Tree::new(below), unflushed })
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl Layer {
    /// Returns the reason why this machine cannot mount layers, if any.
    pub(crate) fn unavailable_reason() -> Option<&'static str> {
        let has = rustix::process::geteuid().is_root() && Path::new("/dev/fuse").exists();
        (!has).then_some("a disk that loses unflushed writes requires root and /dev/fuse")
    }

    /// Mounts a layer at `dir` over the backing directory `below`.
    pub(crate) fn over(below: &Path, dir: &Path) -> Result<Self> {
        raise_files()?;
        let state = Mutex::new(State::new(below)?);
        let shared = Arc::new(Shared { below: below.into(), state, troubles: Troubles::default() });
        let layer = Self { dir: dir.into(), shared, session: Mutex::default() };
        layer.mount()?;
        Ok(layer)
    }

    /// Mounts the layer. All current contents of the backing directory count as flushed.
    pub(crate) fn mount(&self) -> Result<()> {
        *self.shared.state() = State::new(&self.shared.below)?;
        let mut config = Config::default();
        config.mount_options = vec![MountOption::FSName("quipu-chaos".to_owned())];
        config.acl = SessionACL::All;
        config.n_threads = Some(THREADS);
        let session = spawn_mount(PassthroughFs::new(self.shared.clone()), &self.dir, &config)
            .context("mount the FUSE layer")?;
        *self.session() = Some(session);
        Ok(())
    }

    /// Unmounts the layer and leaves the backing directory unchanged. The layer must not be in use.
    pub(crate) fn unmount(&self) -> Result<()> {
        self.detach()?;
        // Closes the backing files.
        *self.shared.state() = State::new(&self.shared.below)?;
        Ok(())
    }

    /// Discards unflushed changes, as a power loss would. The layer must not be in use.
    pub(crate) fn lose(&self, loss: Loss<'_>) -> Result<Lost> {
        self.detach()?;
        let lost =
            self.shared.state().unflushed.lose(loss).context("discard the unflushed changes")?;
        self.mount()?;
        Ok(lost)
    }

    /// Makes operations fail or slow from now on. `None` restores normal operation.
    pub(crate) fn trouble(&self, trouble: Option<Trouble>) {
        self.shared.troubles.set(trouble);
    }

    /// The number of operations that were failed or delayed since the last call to
    /// [`Self::trouble`].
    pub(crate) fn struck(&self) -> u64 {
        self.shared.troubles.struck()
    }

    /// Detaches the mount and waits until its last open file is closed. A process that is being
    /// spawned may briefly hold such a file open.
    fn detach(&self) -> Result<()> {
        let Some(session) = self.session().take() else { return Ok(()) };
        unmount(&self.dir, UnmountFlags::DETACH).context("unmount the layer")?;
        match session.join() {
            // The mount went away while a final message from the kernel was being read.
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => Ok(()),
            ended => ended.context("stop the FUSE layer"),
        }
    }

    fn session(&self) -> MutexGuard<'_, Option<BackgroundSession>> {
        self.session.lock()
    }
}

impl Drop for Layer {
    fn drop(&mut self) {
        let _ = self.detach();
    }
}

/// Raises the limit of open files, because the layer keeps a backing file open for every file known
/// to the kernel.
fn raise_files() -> Result<()> {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit })
        .context("raise the limit of open files")
}

#[cfg(test)]
mod tests;
