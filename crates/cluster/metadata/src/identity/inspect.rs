//! Read-only inspection of a data directory.

use std::path::Path;

use quipu_disk::Disk;
use quipu_types::{ClusterId, DirectoryId, FormatLevel, Incarnation, NodeId};

use super::{Founder, IdentityError, JOURNAL, Rebuild, VERSION_FILE, file, is_empty};

/// The contents of a `VERSION` file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdentityReport {
    pub node: NodeId,
    pub directory: DirectoryId,
    /// The cluster; nil until the node belongs to one.
    pub cluster: ClusterId,
    /// How many times a node has started with this directory.
    pub incarnation: Incarnation,
    /// The cluster's finalized format level, as recorded in the directory.
    pub level: FormatLevel,
    /// The nodes that formed the cluster.
    pub founders: Vec<Founder>,
    /// The stage of the rebuild, if one is in progress.
    pub rebuild: Option<Rebuild>,
}

/// Reads and checks the directory's identity as startup would, without recording a start. Takes no
/// lock. Blocks.
///
/// # Errors
/// The error with which startup would reject the directory.
pub fn inspect(disk: &dyn Disk, dir: &Path) -> Result<IdentityReport, IdentityError> {
    let Some(file) = file::read(disk, &dir.join(VERSION_FILE))? else {
        super::refuse_orphans(disk, dir)?;
        return Err(IdentityError::NotADataDirectory { dir: dir.to_owned() });
    };

    if file.recovering.is_some() {
        return Err(IdentityError::HalfRecovered { dir: dir.to_owned() });
    }
    let needs_journal = file.cluster != ClusterId::default() && file.rebuild.is_none();
    if needs_journal && is_empty(disk, &dir.join(JOURNAL))? {
        return Err(IdentityError::NoJournal { dir: dir.to_owned() });
    }
    super::owner::check(disk, dir, &file)?;

    Ok(IdentityReport {
        node: file.node,
        directory: file.directory,
        cluster: file.cluster,
        incarnation: file.incarnation,
        level: file.level,
        founders: file.founders,
        rebuild: file.rebuild,
    })
}
