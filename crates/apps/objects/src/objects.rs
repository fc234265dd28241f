//! The operations on a location.

use std::fmt;
use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt, PutMode};
use quipu_types::TimestampMs;

use crate::ignored::Ignored;
use crate::walk::{self, Scope, Walk};
use crate::{Error, ErrorKind, directory, s3};

/// A directory, or a prefix in an S3 bucket. Names are relative to it, with `/` between their parts.
///
/// Requests to S3 are retried for a few seconds. A write whose future is dropped may still complete.
#[derive(Clone)]
pub struct Objects {
    store: Arc<dyn ObjectStore>,
    location: Arc<str>,
    directory: Option<PathBuf>,
    ignored: Option<Arc<Ignored>>,
}

/// An object in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The whole name, including the prefix that was listed.
    pub name: String,
    pub bytes: u64,
    /// When the object was last written, by the clock of the storage.
    pub modified: TimestampMs,
}

impl From<ObjectMeta> for Entry {
    fn from(meta: ObjectMeta) -> Self {
        let modified = TimestampMs::new(meta.last_modified.timestamp_millis());
        Self { name: meta.location.into(), bytes: meta.size, modified }
    }
}

impl Objects {
    /// Opens `s3://BUCKET/PREFIX`, `file:///PATH` or a path, and checks that it exists and accepts
    /// the credentials. The `AWS_*` environment variables configure S3.
    pub async fn open(location: &str) -> Result<Self, Error> {
        let (store, directory) = match directory::path_of(location)? {
            Some(path) => (directory::open(location, &path)?, Some(path)),
            None => (s3::open(location).await?, None),
        };
        Ok(Self { store, location: location.into(), directory, ignored: None })
    }

    /// Like [`Self::open`], but creates a missing directory. It never creates a bucket.
    pub async fn open_or_create(location: &str) -> Result<Self, Error> {
        if let Some(path) = directory::path_of(location)? {
            directory::create(&path).map_err(|cause| Error::of("create", location, &cause))?;
        }
        Self::open(location).await
    }

    /// Checks that a directory still exists. Otherwise its objects would appear to be deleted, and a
    /// write would create it again. S3 reports a missing bucket by itself.
    pub async fn check_directory(&self) -> Result<(), Error> {
        let Some(root) = self.directory.clone() else { return Ok(()) };
        let found = blocking(move || root.metadata()).await;
        found.map(drop).map_err(|cause| directory::open_error(&self.location, &cause))
    }

    /// Calls `warn` once for each file that a listing or a caller ignores.
    #[must_use]
    pub fn on_ignored(self, warn: impl Fn(&str) + Send + Sync + 'static) -> Self {
        Self { ignored: Some(Arc::new(Ignored::new(warn))), ..self }
    }

    /// Reports a file to the function of [`Self::on_ignored`].
    pub fn report_ignored(&self, name: &str, why: &str) {
        if let Some(ignored) = &self.ignored {
            ignored.report(&self.url(name), why);
        }
    }

    /// The location of an object, for messages.
    pub fn url(&self, name: &str) -> String {
        format!("{}/{name}", self.location.trim_end_matches('/'))
    }

    /// Writes an object, and replaces one of the same name.
    pub async fn put(&self, name: &str, content: Bytes) -> Result<(), Error> {
        match self.store.put(&self.path(name)?, content.into()).await {
            Ok(_) => Ok(()),
            Err(cause) => Err(self.error("write", name, &cause)),
        }
    }

    /// Writes an object if its name is free, and returns whether it was.
    ///
    /// If a request was repeated, the existing object can be the one from this call.
    pub async fn create(&self, name: &str, content: Bytes) -> Result<bool, Error> {
        match self.store.put_opts(&self.path(name)?, content.into(), PutMode::Create.into()).await {
            Ok(_) => Ok(true),
            Err(object_store::Error::AlreadyExists { .. }) => Ok(false),
            Err(cause) => Err(self.error("write", name, &cause)),
        }
    }

    /// Reads an object, unless it is larger than `bytes_max`.
    pub async fn get(&self, name: &str, bytes_max: u64) -> Result<Bytes, Error> {
        self.check_regular(name).await?;

        let read_error = |cause: object_store::Error| self.error("read", name, &cause);
        let object = self.store.get(&self.path(name)?).await.map_err(read_error)?;
        if object.meta.size > bytes_max {
            let why = format!(
                "it has {} bytes, but at most {bytes_max} are expected; check whether another \
                 program has written it",
                object.meta.size
            );
            return Err(Error::new(ErrorKind::TooLarge, "read", &self.url(name), &why));
        }

        object.bytes().await.map_err(read_error)
    }

    /// Reads a range that is not empty. Returns fewer bytes, or none, if the object ends earlier.
    pub async fn get_range(&self, name: &str, range: Range<u64>) -> Result<Bytes, Error> {
        self.check_regular(name).await?;

        let start = range.start;
        let error = match self.store.get_range(&self.path(name)?, range).await {
            Ok(content) => return Ok(content),
            Err(cause) => self.error("read", name, &cause),
        };

        // `object_store` has no distinct error for a range that starts beyond the object.
        if error.kind() == ErrorKind::Other
            && let Ok(Some(object)) = self.head(name).await
            && object.bytes <= start
        {
            return Ok(Bytes::new());
        }
        Err(error)
    }

    /// The size and time of an object, if it exists.
    pub async fn head(&self, name: &str) -> Result<Option<Entry>, Error> {
        match self.store.head(&self.path(name)?).await {
            Ok(meta) => Ok(Some(meta.into())),
            Err(cause) => {
                self.error("read", name, &cause).ignore_not_found()?;
                Ok(None)
            }
        }
    }

    /// All objects below the folder `prefix`, at any depth and in any order.
    pub fn list(&self, prefix: &str) -> BoxStream<'static, Result<Entry, Error>> {
        self.listing(prefix, Scope::Usable)
    }

    /// Like [`Self::list`], for a caller that must find all data. An unfinished write appears under
    /// the name of its object, and an unreadable folder is an error.
    pub fn list_everything(&self, prefix: &str) -> BoxStream<'static, Result<Entry, Error>> {
        self.listing(prefix, Scope::Everything)
    }

    fn listing(&self, prefix: &str, scope: Scope) -> BoxStream<'static, Result<Entry, Error>> {
        let path = match self.path(prefix) {
            Ok(path) => path,
            Err(error) => return stream::iter([Err(error)]).boxed(),
        };
        let url = self.url(prefix);
        let Some(root) = self.directory.clone() else {
            let listing = self.store.list(Some(&path)).map_ok(Entry::from);
            return listing.map_err(move |cause| Error::of("list", &url, &cause)).boxed();
        };

        let objects = self.clone();
        stream::once(blocking(move || Walk::start(objects, root, &String::from(path), scope)))
            .map_ok(entries_of)
            .try_flatten()
            .map_err(move |cause| Error::of("list", &url, &cause))
            .boxed()
    }

    /// The sorted names of the folders directly below `prefix`, without that prefix.
    pub async fn folders(&self, prefix: &str) -> Result<Vec<String>, Error> {
        let mut names: Vec<String> = if let Some(parent) = self.local_path(prefix)? {
            let listing = blocking(move || walk::folders(&parent)).await;
            listing.map_err(|cause| Error::of("list", &self.url(prefix), &cause))?
        } else {
            let listing = self.store.list_with_delimiter(Some(&self.path(prefix)?)).await;
            let paths =
                listing.map_err(|cause| self.error("list", prefix, &cause))?.common_prefixes;
            paths.iter().filter_map(Path::filename).map(String::from).collect()
        };
        names.sort();
        Ok(names)
    }

    /// Deletes an object, if it exists.
    pub async fn delete(&self, name: &str) -> Result<(), Error> {
        match self.store.delete(&self.path(name)?).await {
            Ok(()) => Ok(()),
            Err(cause) => self.error("delete", name, &cause).ignore_not_found(),
        }
    }

    /// Like [`Self::delete`], but durable. It also deletes unfinished writes of the object, and the
    /// folders that become empty.
    pub async fn purge(&self, name: &str) -> Result<(), Error> {
        let Some(root) = self.directory.clone() else { return self.delete(name).await };
        let file = root.join(String::from(self.path(name)?));
        blocking(move || directory::purge(&root, &file))
            .await
            .map_err(|cause| Error::of("delete", &self.url(name), &cause))
    }

    /// Deletes the temporary files below `prefix` that were last written before `before`. A process
    /// that is killed during a write to a directory leaves one, and listings do not show it.
    pub async fn delete_partial(&self, prefix: &str, before: TimestampMs) -> Result<(), Error> {
        let Some(folder) = self.local_path(prefix)? else { return Ok(()) };
        blocking(move || directory::delete_partial(&folder, before))
            .await
            .map_err(|cause| Error::of("delete temporary files in", &self.url(prefix), &cause))
    }

    async fn check_regular(&self, name: &str) -> Result<(), Error> {
        if let Some(file) = self.local_path(name)?
            && blocking(move || Ok(walk::is_special(&file))).await.unwrap_or(false)
        {
            let why = "it is not a regular file; remove it";
            return Err(Error::new(ErrorKind::NotFound, "read", &self.url(name), why));
        }
        Ok(())
    }

    /// Rejects `..`, so that a name from a damaged manifest cannot leave the location.
    fn path(&self, name: &str) -> Result<Path, Error> {
        Path::parse(name).map_err(|cause| Error::invalid(&self.url(name), &cause.to_string()))
    }

    /// `None` in S3.
    fn local_path(&self, name: &str) -> Result<Option<PathBuf>, Error> {
        let name = String::from(self.path(name)?);
        Ok(self.directory.as_ref().map(|root| root.join(name)))
    }

    fn error(&self, action: &str, name: &str, cause: &object_store::Error) -> Error {
        Error::of(action, &self.url(name), cause)
    }
}

fn entries_of(walk: Walk) -> BoxStream<'static, io::Result<Entry>> {
    stream::try_unfold(walk, |walk: Walk| blocking(move || walk.next_page()))
        .map_ok(|page: Vec<Entry>| stream::iter(page).map(Ok::<Entry, io::Error>))
        .try_flatten()
        .boxed()
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await?
}

impl fmt::Display for Objects {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.location)
    }
}

/// Omits the store, which holds credentials.
impl fmt::Debug for Objects {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Objects").field(&self.location).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn empty() -> (tempfile::TempDir, Objects) {
        let dir = tempfile::tempdir().unwrap();
        let location = format!("file://{}/new/root", dir.path().display());
        assert_eq!(Objects::open(&location).await.unwrap_err().kind(), ErrorKind::NoLocation);
        (dir, Objects::open_or_create(&location).await.unwrap())
    }

    #[tokio::test]
    async fn an_object_is_created_once_and_is_listed_until_it_is_deleted() {
        let (_dir, objects) = empty().await;
        let name = "fees/partition=3/0.log";
        assert!(objects.create(name, "first".into()).await.unwrap());
        assert!(!objects.create(name, "second".into()).await.unwrap());
        assert_eq!(objects.get(name, 5).await.unwrap(), "first");
        assert_eq!(objects.get(name, 4).await.unwrap_err().kind(), ErrorKind::TooLarge);
        let listed: Vec<_> = objects.list("fees").try_collect().await.unwrap();
        assert_eq!(listed, [objects.head(name).await.unwrap().unwrap()]);
        assert_eq!(objects.folders("fees").await.unwrap(), ["partition=3"]);

        objects.delete(name).await.unwrap();
        objects.delete(name).await.unwrap();
        assert_eq!(objects.head(name).await.unwrap(), None);
        assert!(objects.get(name, 5).await.unwrap_err().is_not_found());
    }

    #[tokio::test]
    async fn invalid_locations_and_names_are_rejected() {
        for location in
            ["", "gs://acme", "s3://", "s3:/acme", "s3://a b", "s3://acme/../x", "u@h:b", "h:/b"]
        {
            let error = Objects::open_or_create(location).await.unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Invalid, "{error}");
        }
        let (_dir, objects) = empty().await;
        assert_eq!(objects.delete("../x").await.unwrap_err().kind(), ErrorKind::Invalid);
    }

    #[tokio::test]
    async fn only_old_temporary_files_are_deleted() {
        let (dir, objects) = empty().await;
        objects.put("data/a/0.log", "whole".into()).await.unwrap();
        let partial = dir.path().join("new/root/data/a/1.log#1");
        std::fs::write(&partial, "half").unwrap();
        objects.delete_partial("data", TimestampMs::new(1)).await.unwrap();
        assert!(partial.exists());
        objects.delete_partial("data", TimestampMs::new(i64::MAX)).await.unwrap();
        assert!(!partial.exists());
        assert_eq!(objects.list("").count().await, 1);
    }
}
