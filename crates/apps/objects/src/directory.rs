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
    if let Err(cause) = fs::read_dir(path) {
        let error = Error::of("open", location, &cause);
        if !error.is_not_found() {
            return Err(error);
        }
        let why = "the directory does not exist; check the path, and that its volume is mounted";
        return Err(Error::new(ErrorKind::NoLocation, "open", location, why));
    }

    let store = LocalFileSystem::new_with_prefix(path)
        .map_err(|cause| Error::of("open", location, &cause))?;
    Ok(Arc::new(store.with_fsync(true)))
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
