//! The identity of a data directory, which belongs permanently to one node of one cluster.
//!
//! A directory is rejected if it is in use, or if it was wiped, swapped or restored from a copy.
//! The error message explains what to do. These checks are needed because a node that kept its id
//! but lost its votes and acknowledged entries could break guarantees that the other nodes rely on.
//! Byte layout: `docs/formats/identity.md`.

mod error;
mod file;
mod inspect;
mod owner;
mod quarantine;
mod recover;
#[cfg(test)]
mod tests;

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{RwLock, RwLockReadGuard, RwLockUpgradableReadGuard};
use quipu_consensus::PeerIdentity;
use quipu_disk::{Disk, LockGuard, write_atomic};
use quipu_types::{ClusterId, DirectoryId, FormatLevel, Incarnation, NodeId, StartId};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

pub use error::IdentityError;
use file::VersionFile;
pub use inspect::{IdentityReport, inspect};
pub use quarantine::Rebuild;

/// The file that records which node and cluster own the directory.
const VERSION_FILE: &str = "VERSION";
/// The file that is locked while a process uses the directory.
const LOCK_FILE: &str = "LOCK";
/// The journal directory. It is never empty once the node belongs to a cluster, because it holds
/// the node's votes.
const JOURNAL: &str = "journal";
/// The file in a subdirectory that names its data directory.
pub const OWNER_FILE: &str = "OWNER";
/// The directory in which data that the node must no longer use is kept for inspection.
const QUARANTINE: &str = "quarantine";
/// The directory that `mkfs` creates in the root of a file system. The journal may be on its own
/// file system.
const LOST_AND_FOUND: &str = "lost+found";
/// The subdirectories that hold a node's data. If any has contents, `VERSION` must exist.
const CONTENTS: [&str; 5] = [JOURNAL, "partitions", "meta", "snapshots", QUARANTINE];
/// The largest node id. Node ids stay below the first allocated replica id, because a node's
/// initial replica of the metadata group uses the node id as its replica id.
const NODE_ID_MAX: u64 = quipu_types::limits::REPLICA_ID_FIRST - 1;

/// A node that took part in forming the cluster, with the directory it had then.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Founder {
    pub node: NodeId,
    /// Its data directory.
    pub directory: DirectoryId,
}

/// This node's locked data directory. Clones share the lock, which is released when the last clone
/// is dropped.
#[derive(Clone)]
pub struct Identity {
    inner: Arc<Inner>,
}

struct Inner {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    /// A change holds only the upgradable lock while it waits for the disk, because the readers run
    /// on the runtime's threads.
    file: RwLock<VersionFile>,
    _lock: Box<dyn LockGuard>,
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Identity").field(&*self.file()).finish()
    }
}

impl Identity {
    /// Locks a directory, checks that it belongs to this node, and increments the incarnation,
    /// which is durable on return. An empty or missing directory is initialized for this node.
    ///
    /// `node` and `cluster` are the ids that the operator expects, if any. Blocks.
    ///
    /// # Errors
    /// [`IdentityError`], whose message says what to do. Nothing is changed on error.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        node: impl Into<Option<NodeId>>,
        cluster: Option<ClusterId>,
    ) -> Result<Self, IdentityError> {
        let node = node.into();
        if let Some(node) = node
            && !(1..=NODE_ID_MAX).contains(&node.get())
        {
            return Err(IdentityError::InvalidNodeId { node, max: NODE_ID_MAX });
        }

        disk.create_dir_all(dir)
            .map_err(|error| IdentityError::Io { path: dir.to_owned(), error })?;
        let lock = lock(&*disk, dir)?;

        let path = dir.join(VERSION_FILE);
        let start = StartId::new(Uuid::new_v4());
        let file = match file::read(&*disk, &path)? {
            Some(file) => {
                let file = file.record_start(dir, node, cluster, start)?;
                let is_member = file.cluster != ClusterId::default();
                // During a rebuild, the old journal may have been moved away before the new one
                // exists.
                if is_member && file.rebuild.is_none() && is_empty(&*disk, &dir.join(JOURNAL))? {
                    return Err(IdentityError::NoJournal { dir: dir.to_owned() });
                }
                owner::check(&*disk, dir, &file)?;
                file
            }
            None => {
                refuse_orphans(&*disk, dir)?;
                let node = node.unwrap_or(NodeId::UNASSIGNED);
                VersionFile::new(node, DirectoryId::new(Uuid::new_v4()), start)
            }
        };

        let identity =
            Self { inner: Arc::new(Inner { disk, path, file: RwLock::new(file), _lock: lock }) };
        identity.write(&identity.file())?;
        Ok(identity)
    }

    fn file(&self) -> RwLockReadGuard<'_, VersionFile> {
        self.inner.file.read()
    }

    fn write(&self, file: &VersionFile) -> Result<(), IdentityError> {
        write_atomic(&*self.inner.disk, &self.inner.path, &file.encode())
            .map_err(|error| IdentityError::Io { path: self.inner.path.clone(), error })
    }

    /// Applies a change and makes it durable before returning. Writes nothing if the contents are
    /// unchanged.
    fn change(&self, edit: impl FnOnce(&mut VersionFile)) -> Result<(), IdentityError> {
        let file = self.inner.file.upgradable_read();
        let mut changed = file.clone();
        edit(&mut changed);
        if changed != *file {
            self.write(&changed)?;
            *RwLockUpgradableReadGuard::upgrade(file) = changed;
        }
        Ok(())
    }

    /// Durably records the id of a node that belongs to no cluster, and so has never voted. Blocks.
    pub(crate) fn assign(&self, node: NodeId, address: String) -> Result<(), IdentityError> {
        assert!(!self.is_member(), "a member keeps its id");
        quipu_failpoint::hit("metadata.enrol.granted");
        self.change(|file| {
            // Count a new start, so that any copy of the still empty directory is an old copy.
            *file = file.clone().with_start(StartId::new(Uuid::new_v4()));
            file.node = node;
            file.address = Some(address);
        })?;
        quipu_failpoint::hit("metadata.enrol.noted");
        Ok(())
    }

    /// The peer address at which the directory was last used without a configured id.
    pub(crate) fn address(&self) -> Option<String> {
        self.file().address.clone()
    }

    /// Durably records the peer address at which the directory is used. Blocks.
    pub(crate) fn note_address(&self, address: String) -> Result<(), IdentityError> {
        self.change(|file| file.address = Some(address))
    }

    /// Whether peers have reported that the node was removed.
    pub(crate) fn is_removed(&self) -> bool {
        self.file().removed
    }

    /// Durably records that peers have reported the node's removal. Blocks.
    pub(crate) fn note_removed(&self) -> Result<(), IdentityError> {
        self.change(|file| file.removed = true)
    }

    /// The node; [`NodeId::UNASSIGNED`] until it has an id.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.file().node
    }

    /// The cluster; nil until one was formed or adopted.
    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        self.file().cluster
    }

    /// Whether the node belongs to a cluster.
    #[must_use]
    pub fn is_member(&self) -> bool {
        self.cluster() != ClusterId::default()
    }

    /// The id of the data directory.
    #[must_use]
    pub fn directory(&self) -> DirectoryId {
        self.file().directory
    }

    /// The incarnation: how many times a node has been started with this directory, including this
    /// start.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.file().incarnation
    }

    /// The nodes that formed the cluster, as reported to this node, sorted by id.
    #[must_use]
    pub fn founders(&self) -> Vec<Founder> {
        self.file().founders.clone()
    }

    /// The identity that this node presents to its peers.
    #[must_use]
    pub fn peer_identity(&self) -> PeerIdentity {
        let file = self.file();
        PeerIdentity {
            cluster: file.cluster,
            node: file.node,
            directory: file.directory,
            incarnation: file.incarnation,
            starts: file.starts.clone(),
            address: String::new(),
        }
    }

    /// Records that the cluster has durably registered this start of the node. Earlier starts are
    /// dropped from the start history, because they no longer need to be reported to peers. Blocks.
    ///
    /// # Errors
    /// Fails on a disk error. The earlier starts are then kept.
    pub fn note_registered(&self) -> Result<(), IdentityError> {
        self.change(|file| {
            file.starts.note_registered(file.incarnation);
            // A cluster registers no node that it has removed.
            file.removed = false;
        })
    }

    /// The cluster's finalized format level, as recorded in this directory.
    #[must_use]
    pub fn level(&self) -> FormatLevel {
        self.file().level
    }

    /// Durably records the cluster's finalized level. From then on, releases that do not support
    /// that level reject the directory. A level below the recorded one is ignored. Blocks.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub fn record_level(&self, level: FormatLevel) -> Result<(), IdentityError> {
        self.change(|file| file.level = file.level.max(level))
    }

    /// Durably makes the node a member of a cluster. Repeating it with the same id is a no-op.
    /// Blocks.
    ///
    /// # Errors
    /// `OtherCluster` if the directory already belongs to a different cluster.
    pub fn adopt_cluster(
        &self,
        cluster: ClusterId,
        mut founders: Vec<Founder>,
    ) -> Result<(), IdentityError> {
        founders.sort_by_key(|founder| founder.node);
        let file = self.inner.file.upgradable_read();
        if file.cluster == cluster {
            return Ok(());
        }
        if file.cluster != ClusterId::default() {
            let dir = self.dir().to_owned();
            return Err(IdentityError::OtherCluster {
                dir,
                found: file.cluster,
                expected: cluster,
            });
        }

        let mut member = file.clone();
        member.cluster = cluster;
        member.founders = founders;
        self.write(&member)?;
        *RwLockUpgradableReadGuard::upgrade(file) = member;
        Ok(())
    }
}

/// Locks a directory exclusively for this process.
fn lock(disk: &dyn Disk, dir: &Path) -> Result<Box<dyn LockGuard>, IdentityError> {
    disk.lock(&dir.join(LOCK_FILE)).map_err(|error| {
        if error.kind() == io::ErrorKind::WouldBlock {
            IdentityError::InUse { dir: dir.to_owned() }
        } else {
            IdentityError::Io { path: dir.join(LOCK_FILE), error }
        }
    })
}

/// Rejects a directory that has a node's files but no `VERSION` file. Only manual changes can leave
/// a directory in that state.
fn refuse_orphans(disk: &dyn Disk, dir: &Path) -> Result<(), IdentityError> {
    for found in CONTENTS {
        if !is_empty(disk, &dir.join(found))? {
            return Err(IdentityError::NoVersion { dir: dir.to_owned(), found });
        }
    }
    Ok(())
}

fn exists(disk: &dyn Disk, path: &Path) -> Result<bool, IdentityError> {
    disk.exists(path).map_err(|error| IdentityError::Io { path: path.to_owned(), error })
}

/// Whether a directory is missing or contains no node data.
fn is_empty(disk: &dyn Disk, path: &Path) -> Result<bool, IdentityError> {
    if !exists(disk, path)? {
        return Ok(true);
    }
    let entries =
        disk.read_dir(path).map_err(|error| IdentityError::Io { path: path.to_owned(), error })?;
    // The files of the disk reserve only hold space.
    let holds_no_data =
        |name: &str| stays_on_disk(name) || name == OWNER_FILE || name.starts_with("reserve");
    Ok(entries.iter().all(|entry| holds_no_data(&entry.name)))
}

/// Whether an entry belongs to the mounted file system itself and must stay in place.
fn stays_on_disk(name: &str) -> bool {
    [LOST_AND_FOUND, QUARANTINE].contains(&name)
}
