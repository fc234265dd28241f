//! Remembers the state of files and directory entries at their last flush.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quipu_runtime::Rng;

/// The unit of loss: each block either reaches the disk completely or not at all.
const BLOCK: u64 = 4096;
/// The directory that keeps removed files until their removal is flushed.
pub(super) const TRASH_DIR: &str = ".graves";

/// Which unflushed changes a power loss discards.
#[derive(Debug)]
pub(crate) enum Loss<'a> {
    /// All unflushed changes.
    All,
    /// Random blocks, and all directory changes from a random point on.
    Some(&'a mut Rng),
}

/// Counts of what a power loss discarded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Lost {
    /// Blocks that were reverted to their flushed contents.
    pub(crate) blocks: u64,
    /// Unflushed blocks that survived.
    pub(crate) kept: u64,
    /// Creations, renames and removals that were undone.
    pub(crate) names: u64,
}

/// All unflushed changes.
#[derive(Debug)]
pub(super) struct Unflushed {
    trash_dir: PathBuf,
    /// Counter for naming the files in `trash_dir`.
    next: u64,
    files: BTreeMap<u64, OldFile>,
    names: Vec<NameChange>,
}

/// The state of a file at its last flush, for the parts that have been written since that flush.
#[derive(Debug)]
struct OldFile {
    file: Arc<File>,
    length: u64,
    /// The flushed contents of the blocks that have been written since the last flush.
    blocks: BTreeMap<u64, Vec<u8>>,
}

/// A change to directory entries.
#[derive(Debug)]
struct NameChange {
    /// The path after the change.
    path: PathBuf,
    /// The directories that the change affects.
    dirs: BTreeSet<u64>,
    what: Change,
}

#[derive(Debug)]
enum Change {
    Made,
    /// The entry was removed. Holds the path of the entry in the trash directory.
    Removed(PathBuf),
    /// The entry was renamed. Holds its old path. If the rename replaced another entry, also holds
    /// the path of that entry in the trash directory.
    Moved(PathBuf, Option<PathBuf>),
}

impl Unflushed {
    pub(super) fn new(below: &Path) -> io::Result<Self> {
        let trash_dir = below.join(TRASH_DIR);
        match std::fs::remove_dir_all(&trash_dir) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Err(_) | Ok(()) => {}
        }
        std::fs::create_dir(&trash_dir)?;
        Ok(Self { trash_dir, next: 0, files: BTreeMap::new(), names: Vec::new() })
    }

    fn old(&mut self, number: u64, file: &Arc<File>) -> io::Result<&mut OldFile> {
        match self.files.entry(number) {
            Entry::Occupied(known) => Ok(known.into_mut()),
            Entry::Vacant(place) => {
                let (file, length) = (file.clone(), file.metadata()?.len());
                Ok(place.insert(OldFile { file, length, blocks: BTreeMap::new() }))
            }
        }
    }

    /// Must be called before bytes of a file change.
    pub(super) fn before_write(
        &mut self,
        number: u64,
        file: &Arc<File>,
        bytes: Range<u64>,
    ) -> io::Result<()> {
        self.old(number, file)?.keep(bytes)
    }

    /// Must be called before the length of a file changes.
    pub(super) fn before_resize(
        &mut self,
        number: u64,
        file: &Arc<File>,
        to: u64,
    ) -> io::Result<()> {
        let old = self.old(number, file)?;
        let length = old.length;
        if to < length { old.keep(to..length) } else { Ok(()) }
    }

    /// Marks a file's contents as flushed, but not its directory entry.
    pub(super) fn flushed(&mut self, number: u64) {
        self.files.remove(&number);
    }

    /// Records the creation of a directory entry.
    pub(super) fn made(&mut self, dir: u64, path: PathBuf) {
        self.names.push(NameChange { path, dirs: BTreeSet::from([dir]), what: Change::Made });
    }

    /// Removes a directory entry.
    pub(super) fn remove(&mut self, dir: u64, path: PathBuf) -> io::Result<()> {
        let trashed = self.move_to_trash(&path)?;
        let (dirs, what) = (BTreeSet::from([dir]), Change::Removed(trashed));
        self.names.push(NameChange { path, dirs, what });
        Ok(())
    }

    /// Renames a directory entry, replacing any entry at the destination.
    pub(super) fn rename(
        &mut self,
        from_dir: u64,
        from: PathBuf,
        to_dir: u64,
        to: PathBuf,
    ) -> io::Result<()> {
        let replaced = match to.symlink_metadata() {
            Ok(_) => Some(self.move_to_trash(&to)?),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(error),
        };
        std::fs::rename(&from, &to)?;
        let (dirs, what) = (BTreeSet::from([from_dir, to_dir]), Change::Moved(from, replaced));
        self.names.push(NameChange { path: to, dirs, what });
        Ok(())
    }

    /// Marks the entries of a directory as flushed.
    pub(super) fn dir_flushed(&mut self, dir: u64) -> io::Result<()> {
        let mut is_flushed: Vec<bool> =
            self.names.iter().map(|change| change.dirs.contains(&dir)).collect();
        for (place, later) in self.names.iter().enumerate().rev() {
            if is_flushed[place] {
                for (before, is_flushed) in self.names[..place].iter().zip(&mut is_flushed) {
                    *is_flushed |= before.is_settled_by(later);
                }
            }
        }
        let mut left: Vec<NameChange> = Vec::new();
        for (change, is_flushed) in std::mem::take(&mut self.names).into_iter().zip(is_flushed) {
            if !is_flushed {
                left.push(change);
                continue;
            }
            match change.what {
                Change::Made => {}
                Change::Removed(trashed) => delete_from_trash(&trashed)?,
                Change::Moved(from, replaced) => {
                    // Remaining unflushed changes inside a renamed directory now refer to its new
                    // path.
                    left.iter_mut().for_each(|before| before.follow(&from, &change.path));
                    replaced.map_or(Ok(()), |trashed| delete_from_trash(&trashed))?;
                }
            }
        }
        self.names = left;
        // A file without a link, even in the trash directory, cannot return after a power loss.
        // Keeping it open would keep its disk space.
        self.files.retain(|_, old| !old.file.metadata().is_ok_and(|found| found.nlink() == 0));
        Ok(())
    }

    /// Reverts unflushed changes to the flushed state.
    pub(super) fn lose(&mut self, loss: Loss<'_>) -> io::Result<Lost> {
        let mut lost = Lost::default();
        let mut none = Rng::seeded(0);
        let (is_all, rng) = match loss {
            Loss::All => (true, &mut none),
            Loss::Some(rng) => (false, rng),
        };
        for old in std::mem::take(&mut self.files).into_values() {
            old.lose(|| is_all || rng.below(2) == 0, &mut lost)?;
        }
        let names = u64::try_from(self.names.len()).unwrap_or(u64::MAX);
        lost.names = if is_all { names } else { rng.below(names + 1) };
        for change in std::mem::take(&mut self.names).into_iter().rev().zip(0..lost.names) {
            self.undo(change.0)?;
        }
        Ok(lost)
    }

    fn undo(&mut self, change: NameChange) -> io::Result<()> {
        let NameChange { path, what, .. } = change;
        match what {
            Change::Made => self.move_to_trash(&path).map(drop),
            Change::Removed(trashed) => std::fs::rename(trashed, path),
            Change::Moved(from, replaced) => {
                std::fs::rename(&path, from)?;
                replaced.map_or(Ok(()), |trashed| std::fs::rename(trashed, path))
            }
        }
    }

    fn move_to_trash(&mut self, path: &Path) -> io::Result<PathBuf> {
        self.next += 1;
        let trashed = self.trash_dir.join(self.next.to_string());
        std::fs::rename(path, &trashed)?;
        Ok(trashed)
    }
}

impl NameChange {
    /// Whether this change becomes irrelevant once the `later` change is durable.
    fn is_settled_by(&self, later: &Self) -> bool {
        match &later.what {
            Change::Made => false,
            Change::Removed(_) => self.path.starts_with(&later.path),
            Change::Moved(from, _) => self.path == *from,
        }
    }

    /// Updates the paths in this change after `from` was renamed to `to`.
    fn follow(&mut self, from: &Path, to: &Path) {
        let follow = |path: &mut PathBuf| {
            if let Ok(rest) = path.strip_prefix(from)
                && !rest.as_os_str().is_empty()
            {
                *path = to.join(rest);
            }
        };
        follow(&mut self.path);
        if let Change::Moved(before, _) = &mut self.what {
            follow(before);
        }
    }
}

impl OldFile {
    /// Saves the current contents of the blocks in a range, unless they were already saved.
    fn keep(&mut self, bytes: Range<u64>) -> io::Result<()> {
        for block in bytes.start / BLOCK..bytes.end.div_ceil(BLOCK) {
            if self.blocks.contains_key(&block) {
                continue;
            }
            let start = block * BLOCK;
            let count = self.length.saturating_sub(start).min(BLOCK);
            let mut old = vec![0; usize::try_from(count).expect("the length is at most one block")];
            self.file.read_exact_at(&mut old, start)?;
            self.blocks.insert(block, old);
        }
        Ok(())
    }

    /// Reverts the blocks that `is_lost` selects. If the file has grown, it now ends after the last
    /// surviving block.
    fn lose(self, mut is_lost: impl FnMut() -> bool, lost: &mut Lost) -> io::Result<()> {
        let now = self.file.metadata()?.len();
        let (gone, stay): (Vec<_>, Vec<_>) = self.blocks.into_iter().partition(|_| is_lost());
        let grown = stay.iter().map(|(block, _)| ((block + 1) * BLOCK).min(now)).max();
        let length = grown.unwrap_or_default().max(self.length);
        self.file.set_len(length)?;
        for (block, old) in &gone {
            let (start, known) = (block * BLOCK, u64::try_from(old.len()).unwrap_or(u64::MAX));
            self.file.write_all_at(old, start)?;
            let rest = (start + BLOCK).min(length).saturating_sub(start + known);
            let zeros = vec![0; usize::try_from(rest).expect("the length is at most one block")];
            self.file.write_all_at(&zeros, start + known)?;
        }
        lost.blocks += u64::try_from(gone.len()).unwrap_or(u64::MAX);
        lost.kept += u64::try_from(stay.len()).unwrap_or(u64::MAX);
        Ok(())
    }
}

/// Deletes a removed entry permanently, once its removal is flushed.
fn delete_from_trash(trashed: &Path) -> io::Result<()> {
    if trashed.is_dir() { std::fs::remove_dir_all(trashed) } else { std::fs::remove_file(trashed) }
}
