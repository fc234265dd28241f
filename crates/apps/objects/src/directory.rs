//! A directory as a location.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use object_store::ObjectStore;
use object_store::local::LocalFileSystem;
use quipu_types::TimestampMs;

use crate::{Error, ErrorKind};

/// A write takes the first free number for its temporary file, so a number above 1 needs several
/// unfinished writes of one name.
const TEMPORARY_NUMBER_MAX: u32 = 8;

/// The directory that a location names, or `None` for S3.
pub(crate) fn path_of(location: &str) -> Result<Option<PathBuf>, Error> {
    match location.split_once("://") {
        Some(("s3", _)) => Ok(None),
        Some(("file", path)) if path.starts_with('/') => Ok(Some(path.into())),
        None if is_remote(location) => Err(Error::invalid(
            location,
            "give a directory or s3://BUCKET/PREFIX; mount a directory of another machine first, \
             and start a local name like this one with ./",
        )),
        // A mistyped URL must not become a local directory.
        None if !location.is_empty() && !location.starts_with("s3:") => Ok(Some(location.into())),
        Some(_) | None => Err(Error::invalid(location, "give a directory or s3://BUCKET/PREFIX")),
    }
}

/// Whether a location has the form of scp or NFS: `user@host:path` or `host:/path`.
fn is_remote(location: &str) -> bool {
    location.split_once(':').is_some_and(|(host, path)| {
        !host.contains('/') && (host.contains('@') || path.starts_with('/'))
    })
}

pub(crate) fn open(location: &str, path: &Path) -> Result<Arc<dyn ObjectStore>, Error> {
    fs::read_dir(path).map_err(|cause| open_error(location, &cause))?;

    let store = LocalFileSystem::new_with_prefix(path)
        .map_err(|cause| Error::of("open", location, &cause))?;
    Ok(Arc::new(store.with_fsync(true)))
}

pub(crate) fn open_error(location: &str, cause: &io::Error) -> Error {
    if cause.kind() != io::ErrorKind::NotFound {
        return Error::of("open", location, cause);
    }
    let why = "the directory does not exist; check the path, and that its volume is mounted";
    Error::new(ErrorKind::NoLocation, "open", location, why)
}

/// Creates a directory durably. Only its owner and group have access, because it will hold events.
pub(crate) fn create(path: &Path) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let missing_levels = path.ancestors().take_while(|it| !it.exists()).count();
    if missing_levels > 0 {
        DirBuilder::new().recursive(true).mode(0o770).create(&path)?;
    }

    // A new directory is durable once its parent is flushed.
    for parent in path.ancestors().skip(1).take(missing_levels) {
        File::open(parent)?.sync_all()?;
    }
    Ok(())
}

/// Durably deletes a file and its temporary files, and then the empty folders between it and `root`.
pub(crate) fn purge(root: &Path, file: &Path) -> io::Result<()> {
    // The temporary files are first, so that a write in progress cannot complete afterwards.
    for number in 1..=TEMPORARY_NUMBER_MAX {
        let mut temporary = file.as_os_str().to_owned();
        temporary.push(format!("#{number}"));
        ignore_missing(fs::remove_file(temporary))?;
    }
    ignore_missing(fs::remove_file(file))?;

    let parent = file.parent().unwrap_or(root);
    ignore_missing(File::open(parent).and_then(|folder| folder.sync_all()))?;

    for folder in parent.ancestors() {
        if folder == root || fs::remove_dir(folder).is_err() {
            break;
        }
    }
    Ok(())
}

/// Deletes the temporary files in and below a folder that were last written before `before`.
pub(crate) fn delete_partial(folder: &Path, before: TimestampMs) -> io::Result<()> {
    ignore_missing(visit_folder(folder, before))
}

fn visit_folder(folder: &Path, before: TimestampMs) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        ignore_missing(visit_entry(&entry?, before))?;
    }
    Ok(())
}

fn visit_entry(entry: &fs::DirEntry, before: TimestampMs) -> io::Result<()> {
    if entry.file_type()?.is_dir() {
        return match visit_folder(&entry.path(), before) {
            // A folder such as `lost+found` has no files of this user.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
            result => result,
        };
    }
    if !entry.file_name().to_str().is_some_and(is_temporary) {
        return Ok(());
    }

    let modified = TimestampMs::new(entry.metadata()?.mtime().saturating_mul(1000));
    if modified < before {
        fs::remove_file(entry.path())?;
    }
    Ok(())
}

/// `object_store` writes an object to `NAME#NUMBER`, and then renames it.
pub(crate) fn is_temporary(name: &str) -> bool {
    name.split_once('#').is_some_and(|(_, number)| {
        !number.is_empty() && number.bytes().all(|it| it.is_ascii_digit())
    })
}

/// Treats a missing file as success, because another process may rename or delete a file at any
/// time.
fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
