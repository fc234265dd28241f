//! The names of files and directories, both as processes see them and as a power cut would leave
//! them.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::io;
use std::mem;
use std::ops::Bound;
use std::path::{Path, PathBuf};

use quipu_runtime::Rng;

use super::inode::InodeId;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Node {
    Dir,
    File(InodeId),
}

/// An unflushed change to one directory.
#[derive(Clone, Debug)]
enum Change {
    Set { path: PathBuf, node: Node },
    Clear { path: PathBuf, node: Node },
    Rename { source: PathBuf, target: PathBuf, node: Node },
}

/// The files and directories, keyed by the bytes of their path. With this key, parents sort before
/// their children, and a comparison does not have to split the paths.
type Tree = BTreeMap<OsString, Node>;

#[derive(Clone, Debug, Default)]
pub(super) struct Names {
    visible: Tree,
    durable: Tree,
    pending: Vec<Change>,
}

impl Names {
    pub(super) fn contains(&self, path: &Path) -> bool {
        is_root(path) || self.visible.contains_key(path.as_os_str())
    }

    pub(super) fn file(&self, path: &Path) -> io::Result<InodeId> {
        match self.visible.get(path.as_os_str()) {
            Some(Node::File(id)) => Ok(*id),
            Some(Node::Dir) => Err(io::ErrorKind::IsADirectory.into()),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }

    /// Every file that is reachable through a visible or a durable name.
    pub(super) fn files(&self) -> impl Iterator<Item = InodeId> {
        let nodes = self.visible.values().chain(self.durable.values());
        let ids: BTreeSet<InodeId> = nodes
            .filter_map(|node| match node {
                Node::File(id) => Some(*id),
                Node::Dir => None,
            })
            .collect();
        ids.into_iter()
    }

    pub(super) fn list(&self, path: &Path) -> io::Result<Vec<(String, Node)>> {
        if !is_root(path) && self.visible.get(path.as_os_str()) != Some(&Node::Dir) {
            return Err(io::ErrorKind::NotFound.into());
        }

        let children =
            with_prefix(&self.visible, path).filter(|(child, _)| child.parent() == Some(path));
        Ok(children
            .map(|(child, node)| {
                let name = child.file_name().expect("a child has a name");
                (name.to_string_lossy().into_owned(), node)
            })
            .collect())
    }

    pub(super) fn create(&mut self, path: &Path, id: InodeId) -> io::Result<()> {
        self.create_node(path, Node::File(id))
    }

    pub(super) fn create_dir(&mut self, path: &Path) -> io::Result<()> {
        self.create_node(path, Node::Dir)
    }

    fn create_node(&mut self, path: &Path, node: Node) -> io::Result<()> {
        self.check_parent(path)?;
        if self.visible.contains_key(path.as_os_str()) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        self.record(Change::Set { path: path.to_owned(), node });
        Ok(())
    }

    pub(super) fn create_dir_all(&mut self, path: &Path) -> io::Result<()> {
        for dir in path.ancestors().filter(|dir| !is_root(dir)) {
            if let Some(Node::File(_)) = self.visible.get(dir.as_os_str()) {
                return Err(io::ErrorKind::NotADirectory.into());
            }
            self.visible.insert(dir.into(), Node::Dir);
            self.durable.insert(dir.into(), Node::Dir);
        }
        Ok(())
    }

    pub(super) fn rename(&mut self, source: &Path, target: &Path) -> io::Result<()> {
        let node = *self.visible.get(source.as_os_str()).ok_or(io::ErrorKind::NotFound)?;
        self.check_parent(target)?;

        let source = source.to_owned();
        let target = target.to_owned();
        if node == Node::Dir {
            self.move_pending(&source, &target);
        }
        self.record(Change::Rename { source, target, node });
        Ok(())
    }

    pub(super) fn remove_file(&mut self, path: &Path) -> io::Result<()> {
        let node = Node::File(self.file(path)?);
        self.record(Change::Clear { path: path.to_owned(), node });
        Ok(())
    }

    pub(super) fn remove_dir_all(&mut self, path: &Path) -> io::Result<()> {
        if self.visible.get(path.as_os_str()) != Some(&Node::Dir) {
            return Err(io::ErrorKind::NotFound.into());
        }

        let subtree: Vec<(PathBuf, Node)> = with_prefix(&self.visible, path)
            .filter(|(child, _)| child.starts_with(path))
            .map(|(child, node)| (child.to_owned(), node))
            .collect();
        for (path, node) in subtree.into_iter().rev() {
            self.record(Change::Clear { path, node });
        }
        Ok(())
    }

    /// Makes a directory's changes durable.
    pub(super) fn sync(&mut self, dir: &Path) -> io::Result<()> {
        if !self.contains(dir) {
            return Err(io::ErrorKind::NotFound.into());
        }

        for change in mem::take(&mut self.pending) {
            if change.path().parent() == Some(dir) {
                // The entries of a removed directory must not appear in a new one of the same name.
                if let Change::Clear { path, node: Node::Dir } = &change {
                    for inner in
                        self.pending.extract_if(.., |earlier| earlier.path().starts_with(path))
                    {
                        inner.apply(&mut self.durable);
                    }
                }
                change.apply(&mut self.durable);
            } else {
                self.pending.push(change);
            }
        }
        Ok(())
    }

    /// The state after a power cut: the flushed names plus some of the later changes, either a
    /// prefix of them (as on a journaling file system) or an arbitrary subset.
    pub(super) fn after_power_cut(&self, rng: &mut Rng) -> Self {
        let mut tree = self.durable.clone();
        let is_ordered = rng.below(2) == 0;
        let mut files_with_lost_change = BTreeSet::new();

        for change in &self.pending {
            let is_kept = rng.below(2) == 0;
            if let Node::File(id) = change.node() {
                // Once a change to a file is lost, the later changes to that file are lost too.
                if files_with_lost_change.contains(&id) {
                    continue;
                }
                if !is_kept {
                    files_with_lost_change.insert(id);
                }
            }

            if is_kept {
                change.apply(&mut tree);
            } else if is_ordered {
                break;
            }
        }

        drop_orphans(&mut tree);
        Self { visible: tree.clone(), durable: tree, pending: Vec::new() }
    }

    fn record(&mut self, change: Change) {
        change.apply(&mut self.visible);
        self.pending.push(change);
    }

    fn check_parent(&self, path: &Path) -> io::Result<()> {
        match path.parent() {
            Some(parent) if self.contains(parent) => Ok(()),
            Some(_) => Err(io::ErrorKind::NotFound.into()),
            None => Err(io::ErrorKind::InvalidInput.into()),
        }
    }

    /// Moves the pending changes inside a renamed directory to its new name.
    fn move_pending(&mut self, source: &Path, target: &Path) {
        for change in &mut self.pending {
            match change {
                Change::Set { path, .. } | Change::Clear { path, .. } => {
                    rebase(path, source, target);
                }
                Change::Rename { source: from, target: to, .. } => {
                    rebase(from, source, target);
                    rebase(to, source, target);
                }
            }
        }
    }
}

impl Change {
    /// The path whose parent directory must be flushed.
    fn path(&self) -> &Path {
        match self {
            Self::Set { path, .. } | Self::Clear { path, .. } => path,
            Self::Rename { target, .. } => target,
        }
    }

    fn node(&self) -> Node {
        match self {
            Self::Set { node, .. } | Self::Clear { node, .. } | Self::Rename { node, .. } => *node,
        }
    }

    fn apply(&self, tree: &mut Tree) {
        match self {
            Self::Set { path, node } => {
                tree.insert(path.into(), *node);
            }
            Self::Clear { path, node } => {
                if tree.get(path.as_os_str()) == Some(node) {
                    tree.remove(path.as_os_str());
                }
            }
            Self::Rename { source, target, node } => {
                if tree.get(source.as_os_str()) == Some(node) {
                    tree.remove(source.as_os_str());
                }
                tree.insert(target.into(), *node);
                if *node == Node::Dir {
                    move_children(tree, source, target);
                }
            }
        }
    }
}

/// The entries whose path starts with the bytes of `path`: the path itself, all its descendants,
/// and any siblings whose names start with its name.
fn with_prefix<'a>(tree: &'a Tree, path: &Path) -> impl Iterator<Item = (&'a Path, Node)> {
    let prefix = path.as_os_str().as_encoded_bytes();
    tree.range::<OsStr, _>((Bound::Included(path.as_os_str()), Bound::Unbounded))
        .take_while(move |(child, _)| child.as_encoded_bytes().starts_with(prefix))
        .map(|(child, node)| (Path::new(child), *node))
}

fn move_children(tree: &mut Tree, source: &Path, target: &Path) {
    for (path, node) in mem::take(tree) {
        let mut path = PathBuf::from(path);
        rebase(&mut path, source, target);
        tree.insert(path.into(), node);
    }
}

/// Moves a path from one parent directory to another.
fn rebase(path: &mut PathBuf, source: &Path, target: &Path) {
    if path != source
        && let Ok(rest) = path.strip_prefix(source)
    {
        *path = target.join(rest);
    }
}

/// Removes the names in directories that did not survive.
fn drop_orphans(tree: &mut Tree) {
    // Parents sort before their children.
    for path in tree.keys().cloned().collect::<Vec<_>>() {
        let has_parent = Path::new(&path).parent().is_none_or(|parent| {
            is_root(parent) || tree.get(parent.as_os_str()) == Some(&Node::Dir)
        });
        if !has_parent {
            tree.remove(&path);
        }
    }
}

fn is_root(path: &Path) -> bool {
    path.as_os_str().is_empty() || path.parent().is_none()
}
