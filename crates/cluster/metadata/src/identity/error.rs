//! Reasons for rejecting a data directory.

use std::io;
use std::path::PathBuf;

use quipu_types::{ClusterId, FormatLevel, LevelRange, NodeId};

/// A data directory was rejected. The messages are for operators, and each says what to do.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// Another process is using the directory.
    #[error(
        "data directory {} is in use by another process: stop that process, or give this node its \
         own directory",
        dir.display()
    )]
    InUse {
        /// The directory.
        dir: PathBuf,
    },
    /// The directory belongs to another node.
    #[error(
        "data directory {} belongs to node {found}, this is node {expected}: correct node.id or \
         node.data-dir",
        dir.display()
    )]
    OtherNode {
        /// The directory.
        dir: PathBuf,
        /// The node that owns the directory.
        found: NodeId,
        /// The configured node id.
        expected: NodeId,
    },
    /// The directory belongs to another cluster.
    #[error(
        "data directory {} belongs to cluster {found}, not to {expected}: point the node at its \
         own cluster, or give it an empty directory",
        dir.display()
    )]
    OtherCluster {
        /// The directory.
        dir: PathBuf,
        /// The cluster that the directory belongs to.
        found: ClusterId,
        /// The expected cluster.
        expected: ClusterId,
    },
    /// A newer release wrote the `VERSION` file.
    #[error(
        "{} has format {found}, this release reads {known}: start the newer release again, or \
         restore a backup made before the upgrade",
        path.display()
    )]
    NewerFormat {
        /// The file.
        path: PathBuf,
        /// Its format.
        found: u64,
        /// The format that this release reads.
        known: u64,
    },
    /// The cluster is finalized at a level that this release does not support.
    #[error(
        "{} records that the cluster is finalized at format level {found}, this release reads and \
         writes {known}: start the node with a release that supports level {found}, like the \
         other nodes",
        path.display()
    )]
    OtherLevel {
        /// The file.
        path: PathBuf,
        /// The cluster's finalized level.
        found: FormatLevel,
        /// The levels that this release supports.
        known: LevelRange,
    },
    /// The `VERSION` file cannot be read.
    #[error(
        "{} is damaged ({reason}): do not delete it; restore it from a backup of this same \
         directory, or replace the node with `quipu node replace` on a running node",
        path.display()
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// The directory has data but no `VERSION` file to identify its owner.
    #[error(
        "data directory {} has {found}/ but no VERSION file: restore the file, or move the data \
         away and start with a node.id that is new to the cluster and is listed in \
         cluster.bootstrap",
        dir.display()
    )]
    NoVersion {
        /// The directory.
        dir: PathBuf,
        /// The name of the subdirectory that contains data.
        found: &'static str,
    },
    /// The directory contains no node data.
    #[error("{} is not a Quipu data directory: specify the directory configured as node.data-dir", dir.display())]
    NotADataDirectory {
        /// The directory.
        dir: PathBuf,
    },
    /// The directory belongs to a cluster member, but the journal with its votes and entries is
    /// missing.
    #[error(
        "data directory {} belongs to a member of a cluster, but its journal/ is empty: mount or \
         restore the journal of this same directory; if it is permanently lost, use `quipu node \
         replace` on a running node, or, if no other node has its data, `quipu recover \
         --without-journal`",
        dir.display()
    )]
    NoJournal {
        /// The directory.
        dir: PathBuf,
    },
    /// A subdirectory is not the one with which the node last ran.
    #[error(
        "the {name}/ of data directory {} {reason}, so it lacks this node's current data: \
         mount the right disk; if that is permanently lost, replace the node, with an empty data \
         directory and an empty {name}/",
        dir.display()
    )]
    WrongSubdirectory {
        /// The directory.
        dir: PathBuf,
        /// The subdirectory.
        name: &'static str,
        /// How it differs.
        reason: String,
    },
    /// `quipu recover` started rewriting the directory and did not finish.
    #[error(
        "data directory {} is half recovered, because quipu recover was interrupted: run it again, \
         with the same directories",
        dir.display()
    )]
    HalfRecovered {
        /// The directory.
        dir: PathBuf,
    },
    /// The node lost its Raft state and is being rebuilt.
    #[error(
        "data directory {} is being rebuilt from the other nodes, because its journal was \
         damaged: its data is no longer valid; leave it out",
        dir.display()
    )]
    Rebuilding {
        /// The directory.
        dir: PathBuf,
    },
    /// The node id is out of bounds.
    #[error("node id {node} is out of bounds: use 1 to {max}")]
    InvalidNodeId {
        /// The id that was given.
        node: NodeId,
        /// The largest valid id.
        max: u64,
    },
    /// A disk operation failed.
    #[error("{}: {error}", path.display())]
    Io {
        /// The affected path.
        path: PathBuf,
        /// The I/O error.
        error: io::Error,
    },
}
