//! A minimal file system interface.

use std::fmt;
use std::io;
use std::path::Path;
use std::time::SystemTime;

use crate::DiskFile;

/// A file system. All calls block.
pub trait Disk: Send + Sync + fmt::Debug + 'static {
    /// Opens a file. Its name is durable only after [`Self::sync_dir`] on its directory.
    ///
    /// # Errors
    /// `NotFound` unless creating; `AlreadyExists` when creating over a file.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn DiskFile>>;

    /// Durably creates a directory and its parents. The parent of every new directory is flushed.
    ///
    /// # Errors
    /// Any operating system error.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;

    /// Creates a directory in an existing one. Its name is durable only after [`Self::sync_dir`] on
    /// the parent.
    ///
    /// # Errors
    /// `NotFound` if the parent does not exist, or `AlreadyExists`.
    fn create_dir(&self, path: &Path) -> io::Result<()>;

    /// Lists a directory, sorted by name.
    ///
    /// # Errors
    /// `NotFound` if the directory does not exist.
    fn read_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>>;

    /// Renames a file or directory, replacing any file with the new name.
    ///
    /// # Errors
    /// `NotFound` when there is nothing to rename.
    fn rename(&self, source: &Path, target: &Path) -> io::Result<()>;

    /// Creates a hard link. The file exists until both names are removed. The new name is durable
    /// only after [`Self::sync_dir`] on its directory.
    ///
    /// # Errors
    /// `NotFound` if the file does not exist; `AlreadyExists`; `Unsupported` or another error if
    /// the file system has no hard links.
    fn link(&self, file: &Path, name: &Path) -> io::Result<()>;

    /// Removes a file's name; open handles keep working.
    ///
    /// # Errors
    /// `NotFound` when there is no such file.
    fn remove_file(&self, path: &Path) -> io::Result<()>;

    /// Removes a directory and its contents.
    ///
    /// # Errors
    /// `NotFound` if the directory does not exist.
    fn remove_dir_all(&self, path: &Path) -> io::Result<()>;

    /// Makes a directory's entries durable, including the files created, renamed or removed in it.
    ///
    /// # Errors
    /// Any operating system error. A failure must not be retried.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;

    /// Whether a file or directory with this name exists.
    ///
    /// # Errors
    /// Any operating system error that leaves the answer unknown.
    fn exists(&self, path: &Path) -> io::Result<bool>;

    /// A file's modification time by the machine's clock, or `None` if it is unknown.
    fn modified(&self, path: &Path) -> Option<SystemTime> {
        let _ = path;
        None
    }

    /// The free and total space of the file system that holds `path`.
    ///
    /// # Errors
    /// Any operating system error.
    fn free_space(&self, path: &Path) -> io::Result<Space>;

    /// Takes an exclusive lock on a file, creating the file if necessary. The lock is held until
    /// the guard is dropped or the process exits.
    ///
    /// # Errors
    /// `WouldBlock` if the lock is already held.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn LockGuard>>;
}

/// How to open a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// An existing file, for reading.
    Read,
    /// An existing file, for reading and writing.
    ReadWrite,
    /// A new file, for reading and writing.
    CreateNew,
}

/// One entry of a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirEntry {
    /// The name, without the directory. Invalid UTF-8 is shown with replacement characters.
    pub name: String,
    /// Whether it is a directory.
    pub is_dir: bool,
    /// Its length in bytes, or 0 for a directory.
    pub bytes: u64,
}

/// The space of a file system, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// The space available to this process.
    pub free: u64,
    /// The total size.
    pub total: u64,
}

/// Holds a lock until dropped.
pub trait LockGuard: Send + Sync + fmt::Debug {}
