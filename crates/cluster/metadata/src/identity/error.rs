//! Reasons for rejecting a data directory.

use std::fmt;
use std::io;
use std::path::PathBuf;

use quipu_types::{ClusterId, FormatLevel, LevelRange, NodeId};

/// A data directory was rejected. The messages are for operators, and each says what to do.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// Another process is using the directory.
    InUse {
        /// The directory.
        dir: PathBuf,
    },
    /// The directory belongs to another node.
    OtherNode {
        /// The directory.
        dir: PathBuf,
        /// The node that owns the directory.
        found: NodeId,
        /// The configured node id.
        expected: NodeId,
    },
    /// The directory belongs to another cluster.
    OtherCluster {
        /// The directory.
        dir: PathBuf,
        /// The cluster that the directory belongs to.
        found: ClusterId,
        /// The expected cluster.
        expected: ClusterId,
    },
    /// A newer release wrote the `VERSION` file.
    NewerFormat {
        /// The file.
        path: PathBuf,
        /// Its format.
        found: u64,
        /// The format that this release reads.
        known: u64,
    },
    /// The cluster is finalized at a level that this release does not support.
    OtherLevel {
        /// The file.
        path: PathBuf,
        /// The cluster's finalized level.
        found: FormatLevel,
        /// The levels that this release supports.
        known: LevelRange,
    },
    /// The `VERSION` file cannot be read.
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// The directory has data but no `VERSION` file to identify its owner.
    NoVersion {
        /// The directory.
        dir: PathBuf,
        /// The name of the subdirectory that contains data.
        found: &'static str,
    },
    /// The directory contains no node data.
    NotADataDirectory {
        /// The directory.
        dir: PathBuf,
    },
    /// The directory belongs to a cluster member, but the journal with its votes and entries is
    /// missing.
    NoJournal {
        /// The directory.
        dir: PathBuf,
    },
    /// A subdirectory is not the one with which the node last ran.
    WrongSubdirectory {
        /// The directory.
        dir: PathBuf,
        /// The subdirectory.
        name: &'static str,
        /// How it differs.
        reason: String,
    },
    /// `quipu recover` started rewriting the directory and did not finish.
    HalfRecovered {
        /// The directory.
        dir: PathBuf,
    },
    /// The node lost its Raft state and is being rebuilt.
    Rebuilding {
        /// The directory.
        dir: PathBuf,
    },
    /// The node id is out of bounds.
    InvalidNodeId {
        /// The id that was given.
        node: NodeId,
        /// The largest valid id.
        max: u64,
    },
    /// A disk operation failed.
    Io {
        /// The affected path.
        path: PathBuf,
        /// The I/O error.
        error: io::Error,
    },
}

impl IdentityError {
    /// What is wrong, and what to do. For a failed disk operation, these are the path and the error.
    #[must_use]
    pub fn what_and_advice(&self) -> (String, String) {
        match self {
            Self::InUse { dir } => (
                format!("data directory {} is in use by another process", dir.display()),
                "stop that process, or give this node its own directory".to_owned(),
            ),
            Self::OtherNode { dir, found, expected } => (
                format!(
                    "data directory {} belongs to node {found}, this is node {expected}",
                    dir.display()
                ),
                "correct node.id or node.data-dir".to_owned(),
            ),
            Self::OtherCluster { dir, found, expected } => (
                format!(
                    "data directory {} belongs to cluster {found}, not to {expected}",
                    dir.display()
                ),
                "point the node at its own cluster, or give it an empty directory".to_owned(),
            ),
            Self::NewerFormat { path, found, known } => (
                format!("{} has format {found}, this release reads {known}", path.display()),
                "start the newer release again, or restore a backup made before the upgrade"
                    .to_owned(),
            ),
            Self::OtherLevel { path, found, known } => (
                format!(
                    "{} records that the cluster is finalized at format level {found}, this \
                     release reads and writes {known}",
                    path.display()
                ),
                format!(
                    "start the node with a release that supports level {found}, like the other \
                     nodes"
                ),
            ),
            Self::Damaged { path, reason } => (
                format!("{} is damaged ({reason})", path.display()),
                "do not delete it; restore it from a backup of this same directory, or \
                 replace the node with `quipu node replace` on a running node"
                    .to_owned(),
            ),
            Self::NoVersion { dir, found } => (
                format!("data directory {} has {found}/ but no VERSION file", dir.display()),
                "restore the file, or move the data away and start with a node.id that is new \
                 to the cluster and is listed in cluster.bootstrap"
                    .to_owned(),
            ),
            Self::NotADataDirectory { dir } => (
                format!("{} is not a Quipu data directory", dir.display()),
                "specify the directory configured as node.data-dir".to_owned(),
            ),
            Self::NoJournal { dir } => (
                format!(
                    "data directory {} belongs to a member of a cluster, but its journal/ is \
                     empty",
                    dir.display()
                ),
                "mount or restore the journal of this same directory; if it is permanently \
                 lost, use `quipu node replace` on a running node, or, if no other node has \
                 its data, `quipu recover --without-journal`"
                    .to_owned(),
            ),
            Self::WrongSubdirectory { dir, name, reason } => (
                format!(
                    "the {name}/ of data directory {} {reason}, so it lacks this node's current \
                     data",
                    dir.display()
                ),
                format!(
                    "mount the right disk; if that is permanently lost, replace the node, with an \
                     empty data directory and an empty {name}/"
                ),
            ),
            Self::HalfRecovered { dir } => (
                format!(
                    "data directory {} is half recovered, because quipu recover was interrupted",
                    dir.display()
                ),
                "run it again, with the same directories".to_owned(),
            ),
            Self::Rebuilding { dir } => (
                format!(
                    "data directory {} is being rebuilt from the other nodes, because its journal \
                     was damaged",
                    dir.display()
                ),
                "its data is no longer valid; leave it out".to_owned(),
            ),
            Self::InvalidNodeId { node, max } => {
                (format!("node id {node} is out of bounds"), format!("use 1 to {max}"))
            }
            Self::Io { path, error } => (path.display().to_string(), error.to_string()),
        }
    }
}

impl fmt::Display for IdentityError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (what, advice) = self.what_and_advice();
        write!(f, "{what}: {advice}")
    }
}
