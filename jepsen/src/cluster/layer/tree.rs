//! Maps the inode numbers known to the kernel to backing files and directories.

use std::collections::HashMap;
use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::io::Errno;

use super::trouble::Class;

/// The inode number that the kernel uses for the root directory.
const ROOT: u64 = 1;

/// A file or directory that the kernel knows.
#[derive(Clone, Debug)]
pub(super) enum Node {
    /// A directory, with its backing path.
    Dir(PathBuf),
    /// A file. The backing file is kept open, so that it stays usable after it is unlinked.
    File(Arc<File>, Class),
}

/// All inodes known to the kernel, by number. The numbers are those of the backing file system,
/// except for the root.
#[derive(Debug)]
pub(super) struct Tree {
    nodes: HashMap<u64, (Node, u64)>,
    /// The directories among the nodes, except for the root. While a removed directory is open, the
    /// backing file system cannot give its number to a new entry.
    open_dirs: HashMap<u64, File>,
}

impl Tree {
    pub(super) fn new(below: &Path) -> Self {
        let nodes = HashMap::from([(ROOT, (Node::Dir(below.to_owned()), 1))]);
        Self { nodes, open_dirs: HashMap::new() }
    }

    pub(super) fn get(&self, number: u64) -> io::Result<Node> {
        let found = self.nodes.get(&number).map(|(node, _)| node.clone());
        found.ok_or_else(|| Errno::NOENT.into())
    }

    pub(super) fn dir(&self, number: u64) -> io::Result<PathBuf> {
        match self.get(number)? {
            Node::Dir(path) => Ok(path),
            Node::File(..) => Err(Errno::NOTDIR.into()),
        }
    }

    pub(super) fn file(&self, number: u64) -> io::Result<(Arc<File>, Class)> {
        match self.get(number)? {
            Node::File(file, class) => Ok((file, class)),
            Node::Dir(_) => Err(Errno::ISDIR.into()),
        }
    }

    pub(super) fn metadata(&self, number: u64) -> io::Result<Metadata> {
        match self.get(number)? {
            Node::Dir(path) => path.metadata(),
            Node::File(file, _) => file.metadata(),
        }
    }

    /// Registers a kernel lookup of `path`.
    pub(super) fn learn(&mut self, path: &Path) -> io::Result<Metadata> {
        let found = path.symlink_metadata()?;
        if let Some((_, lookups)) = self.nodes.get_mut(&found.ino()) {
            *lookups += 1;
            return Ok(found);
        }
        let node = if found.is_dir() {
            self.open_dirs.insert(found.ino(), File::open(path)?);
            Node::Dir(path.to_owned())
        } else {
            let file = File::options().read(true).write(true).open(path)?;
            Node::File(Arc::new(file), Class::of(path))
        };
        self.nodes.insert(found.ino(), (node, 1));
        Ok(found)
    }

    /// Decreases an inode's lookup count by `times`, and drops the inode when the count reaches
    /// zero.
    pub(super) fn forget(&mut self, number: u64, times: u64) {
        let Some((_, lookups)) = self.nodes.get_mut(&number) else { return };
        *lookups = lookups.saturating_sub(times);
        if *lookups == 0 && number != ROOT {
            self.nodes.remove(&number);
            self.open_dirs.remove(&number);
        }
    }

    /// Updates the directory paths after `from` was renamed to `to`.
    pub(super) fn moved(&mut self, from: &Path, to: &Path) {
        for (node, _) in self.nodes.values_mut() {
            if let Node::Dir(path) = node
                && let Ok(rest) = path.strip_prefix(from)
            {
                *path = to.join(rest);
            }
        }
    }
}
