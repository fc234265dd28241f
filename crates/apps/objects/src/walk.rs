//! Lists a directory.
//!
//! The listing of `object_store` ends at the first invalid name. It also follows links to folders,
//! so an object can appear under a second name, and deleting that name would delete the object.

use std::fs::{self, DirEntry, Metadata, ReadDir};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use quipu_types::TimestampMs;

use crate::directory::is_temporary;
use crate::{Entry, Objects};

const PAGE_ENTRIES: usize = 1_024;
/// Each level keeps a folder open.
const DEPTH_MAX: usize = 12;

/// What a listing includes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    /// The complete objects in readable folders.
    Usable,
    /// Unfinished writes too. An unreadable folder is an error.
    Everything,
}

pub(crate) struct Walk {
    objects: Objects,
    root: PathBuf,
    scope: Scope,
    open_folders: Vec<ReadDir>,
}

impl Walk {
    pub(crate) fn start(
        objects: Objects,
        root: PathBuf,
        prefix: &str,
        scope: Scope,
    ) -> io::Result<Self> {
        let open_folders = Vec::from_iter(open(&root.join(prefix))?);
        Ok(Self { objects, root, scope, open_folders })
    }

    /// The next objects and the rest of the walk, or `None` at the end.
    pub(crate) fn next_page(mut self) -> io::Result<Option<(Vec<Entry>, Self)>> {
        let mut page = Vec::new();
        while page.len() < PAGE_ENTRIES {
            let Some(folder) = self.open_folders.last_mut() else { break };
            let Some(file) = folder.next() else {
                self.open_folders.pop();
                continue;
            };
            match self.visit(&file?) {
                // Another process may delete a file at any time.
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                result => page.extend(result?),
            }
        }
        Ok(if page.is_empty() { None } else { Some((page, self)) })
    }

    fn visit(&mut self, file: &DirEntry) -> io::Result<Option<Entry>> {
        let path = file.path();
        let name = path.strip_prefix(&self.root).unwrap_or(&path).to_string_lossy().into_owned();
        let Some(file_name) = valid_name(file) else {
            self.objects.report_ignored(&name, "its name is not printable text");
            return Ok(None);
        };

        let kind = file.file_type()?;
        if kind.is_dir() {
            self.enter(&path, &name)?;
        } else if !kind.is_file() && !path.is_file() {
            self.objects.report_ignored(&name, "it is neither a regular file nor a link to one");
        } else if !is_temporary(&file_name) {
            return Ok(Some(entry(name, &path.metadata()?)));
        } else if self.scope == Scope::Everything
            && let Some((object, _)) = name.rsplit_once('#')
        {
            return Ok(Some(entry(object.to_owned(), &path.metadata()?)));
        }
        Ok(None)
    }

    fn enter(&mut self, folder: &Path, name: &str) -> io::Result<()> {
        if self.open_folders.len() >= DEPTH_MAX {
            self.objects.report_ignored(name, "it is nested too deeply");
            return Ok(());
        }
        match fs::read_dir(folder) {
            Err(error)
                if error.kind() == ErrorKind::PermissionDenied && self.scope == Scope::Usable =>
            {
                self.objects.report_ignored(name, "this user may not read it");
            }
            result => self.open_folders.push(result?),
        }
        Ok(())
    }
}

/// The names of the folders, and of the links to folders, directly in `parent`.
pub(crate) fn folders(parent: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for file in open(parent)?.into_iter().flatten() {
        let file = file?;
        if file.file_type()?.is_dir() || file.path().is_dir() {
            names.extend(valid_name(&file));
        }
    }
    Ok(names)
}

/// Whether something other than an object has this path. Opening a pipe would block forever.
pub(crate) fn is_special(path: &Path) -> bool {
    path.symlink_metadata().is_ok_and(|it| !it.is_file()) && !path.is_file()
}

fn open(folder: &Path) -> io::Result<Option<ReadDir>> {
    match fs::read_dir(folder) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(None)
        }
        result => result.map(Some),
    }
}

fn valid_name(file: &DirEntry) -> Option<String> {
    file.file_name().into_string().ok().filter(|name| !name.contains(char::is_control))
}

fn entry(name: String, metadata: &Metadata) -> Entry {
    let seconds_ms = metadata.mtime().saturating_mul(1_000);
    let modified = TimestampMs::new(seconds_ms.saturating_add(metadata.mtime_nsec() / 1_000_000));
    Entry { name, bytes: metadata.len(), modified }
}
