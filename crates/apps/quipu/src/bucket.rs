//! The archive's bucket, in a directory or in S3.
//!
//! Requests run on a runtime of their own. A mount that hangs therefore blocks no thread of the
//! node, and hashing an upload delays no client. The location is opened by the first request, so
//! it need not be reachable when the node starts.

use std::ops::Range;
use std::sync::Arc;

use anyhow::Context;
use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use quipu_objects::{Entry, Error, ErrorKind, Objects};
use quipu_server::bucket::{
    Bucket, BucketError, BucketErrorKind, BucketFuture, ListedObject, Listing,
};
use quipu_server::config::Config;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{OnceCell, Semaphore};
use tokio_util::task::AbortOnDropHandle;

/// Bounds the objects that stay in memory while a mount hangs.
const WRITES_MAX: usize = 8;
/// Bounds the threads that all other requests occupy while a mount hangs.
const OTHER_REQUESTS_MAX: usize = 64;
const PAGE_OBJECTS: usize = 1_000;

/// The bucket that `archive.url` names.
pub(crate) fn of(config: &Config) -> anyhow::Result<Option<Arc<dyn Bucket>>> {
    let Some(url) = &config.archive.url else { return Ok(None) };
    let bucket: Arc<dyn Bucket> = Arc::new(ObjectBucket::new(url, config.node.worker_threads)?);
    Ok(Some(bucket))
}

#[derive(Clone)]
struct ObjectBucket {
    location: Arc<Location>,
    /// Never dropped, because that would wait for its threads.
    runtime: &'static Runtime,
    write_slots: Arc<Semaphore>,
    other_slots: Arc<Semaphore>,
}

struct Location {
    url: String,
    objects: OnceCell<Objects>,
}

impl Location {
    async fn open(&self) -> Result<Objects, Error> {
        let objects = self.objects.get_or_try_init(|| Objects::open(&self.url)).await?;
        objects.check_directory().await?;
        Ok(objects.clone())
    }
}

impl ObjectBucket {
    fn new(url: &str, worker_threads: usize) -> anyhow::Result<Self> {
        let runtime = Builder::new_multi_thread()
            .worker_threads(worker_threads)
            .thread_name("quipu-archive")
            .enable_all()
            .build()
            .context("start the runtime of the archive")?;

        Ok(Self {
            location: Arc::new(Location { url: url.to_owned(), objects: OnceCell::new() }),
            runtime: Box::leak(Box::new(runtime)),
            write_slots: Arc::new(Semaphore::new(WRITES_MAX)),
            other_slots: Arc::new(Semaphore::new(OTHER_REQUESTS_MAX)),
        })
    }

    /// Runs a request on the archive's runtime when one of `slots` is free.
    fn run<T, F>(
        &self,
        slots: &Arc<Semaphore>,
        request: impl FnOnce(Objects) -> F + Send + 'static,
    ) -> BucketFuture<'_, T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        let slots = Arc::clone(slots);
        let location = Arc::clone(&self.location);
        // A call of the file system cannot be cancelled, so it keeps its slot until it returns.
        let can_cancel = location.url.starts_with("s3://");

        Box::pin(async move {
            let slot = slots.acquire_owned().await.expect("the semaphore is never closed");
            let task = self.runtime.spawn(async move {
                let _slot = slot;
                let objects = location.open().await?;
                request(objects).await
            });

            let ended = if can_cancel { AbortOnDropHandle::new(task).await } else { task.await };
            match ended {
                Ok(result) => result.map_err(bucket_error),
                Err(panic) => {
                    let message = format!("a request to {} failed: {panic}", self.location.url);
                    Err(BucketError { kind: BucketErrorKind::Unavailable, message })
                }
            }
        })
    }
}

impl Bucket for ObjectBucket {
    fn url(&self, name: &str) -> String {
        format!("{}/{name}", self.location.url.trim_end_matches('/'))
    }

    fn put<'a>(&'a self, name: &'a str, content: Bytes) -> BucketFuture<'a, ()> {
        let name = name.to_owned();
        self.run(&self.write_slots, move |objects| async move { objects.put(&name, content).await })
    }

    fn get<'a>(&'a self, name: &'a str, range: Range<u64>) -> BucketFuture<'a, Bytes> {
        let name = name.to_owned();
        self.run(
            &self.other_slots,
            move |objects| async move { objects.get_range(&name, range).await },
        )
    }

    fn head<'a>(&'a self, name: &'a str) -> BucketFuture<'a, Option<u64>> {
        let name = name.to_owned();
        self.run(&self.other_slots, move |objects| async move {
            let entry = objects.head(&name).await?;
            Ok(entry.map(|entry| entry.bytes))
        })
    }

    fn list(&self, folder: &str) -> Listing {
        let bucket = self.clone();
        let first = Cursor { folder: folder.to_owned(), pages: None };
        let pages = stream::try_unfold(first, move |cursor| next_page(bucket.clone(), cursor));
        pages.try_flatten().boxed()
    }

    fn folders<'a>(&'a self, folder: &'a str) -> BucketFuture<'a, Vec<String>> {
        let folder = folder.to_owned();
        self.run(&self.other_slots, move |objects| async move { objects.folders(&folder).await })
    }

    fn delete<'a>(&'a self, name: &'a str) -> BucketFuture<'a, ()> {
        let name = name.to_owned();
        self.run(&self.other_slots, move |objects| async move { objects.purge(&name).await })
    }
}

/// The position of a listing. It holds no slot between two pages.
struct Cursor {
    folder: String,
    /// `None` before the first page.
    pages: Option<BoxStream<'static, Vec<Result<Entry, Error>>>>,
}

impl Cursor {
    async fn advance(mut self, objects: Objects) -> Result<Option<(Listing, Self)>, Error> {
        let start = || objects.list_everything(&self.folder).chunks(PAGE_OBJECTS).boxed();
        let pages = self.pages.get_or_insert_with(start);
        let Some(page) = pages.next().await else { return Ok(None) };

        let listed: Listing = stream::iter(page).map(listed_object).boxed();
        Ok(Some((listed, self)))
    }
}

async fn next_page(
    bucket: ObjectBucket,
    cursor: Cursor,
) -> Result<Option<(Listing, Cursor)>, BucketError> {
    bucket.run(&bucket.other_slots, move |objects| cursor.advance(objects)).await
}

fn listed_object(entry: Result<Entry, Error>) -> Result<ListedObject, BucketError> {
    let Entry { name, bytes, .. } = entry.map_err(bucket_error)?;
    Ok(ListedObject { name, bytes })
}

fn bucket_error(error: Error) -> BucketError {
    let kind = match error.kind() {
        ErrorKind::NotFound => BucketErrorKind::NotFound,
        ErrorKind::Invalid | ErrorKind::NoLocation => BucketErrorKind::Misconfigured,
        ErrorKind::Denied => BucketErrorKind::Denied,
        ErrorKind::Full => BucketErrorKind::Full,
        ErrorKind::Unavailable | ErrorKind::TooLarge | ErrorKind::Other => {
            BucketErrorKind::Unavailable
        }
    };
    BucketError { kind, message: error.to_string() }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use quipu_server::bucket::MemoryBucket;

    use super::*;

    fn in_directory(root: &Path) -> ObjectBucket {
        ObjectBucket::new(root.to_str().unwrap(), 1).unwrap()
    }

    async fn names(bucket: &dyn Bucket, folder: &str) -> Vec<String> {
        bucket.list(folder).map_ok(|object| object.name).try_collect().await.unwrap()
    }

    #[tokio::test]
    async fn a_directory_behaves_like_the_bucket_of_the_simulator() {
        let root = tempfile::tempdir().unwrap();
        let buckets: [&dyn Bucket; 2] = [&in_directory(root.path()), &MemoryBucket::default()];
        for bucket in buckets {
            bucket.put("a/1/x", "01234".into()).await.unwrap();
            bucket.put("a/10/y", Bytes::new()).await.unwrap();
            for (range, expected) in [(1..3, "12"), (3..9, "34"), (5..9, "")] {
                assert_eq!(bucket.get("a/1/x", range).await.unwrap(), expected);
            }
            assert_eq!(bucket.head("a/1/x").await, Ok(Some(5)));
            assert_eq!(names(bucket, "a/1").await, ["a/1/x"]);
            assert_eq!(bucket.folders("a/").await.unwrap(), ["1", "10"]);

            bucket.delete("a/1/x").await.unwrap();
            bucket.delete("a/1/x").await.unwrap();
            assert_eq!(bucket.head("a/1/x").await, Ok(None));
            assert!(bucket.get("a/1/x", 0..1).await.unwrap_err().is_damage());
            assert_eq!(bucket.folders("a").await.unwrap(), ["10"]);
        }
    }

    #[tokio::test]
    async fn an_unfinished_write_is_listed_and_deleted_under_the_name_of_its_object() {
        let root = tempfile::tempdir().unwrap();
        let bucket = in_directory(root.path());
        fs::create_dir(root.path().join("a")).unwrap();
        fs::write(root.path().join("a/x#1"), "half").unwrap();

        assert_eq!(bucket.head("a/x").await, Ok(None));
        assert_eq!(names(&bucket, "a").await, ["a/x"]);
        bucket.delete("a/x").await.unwrap();
        assert_eq!(fs::read_dir(root.path()).unwrap().count(), 0);
    }

    #[tokio::test]
    async fn a_missing_directory_is_neither_created_nor_taken_for_an_empty_one() {
        let mount = tempfile::tempdir().unwrap();
        let root = mount.path().join("archive");
        let bucket = in_directory(&root);

        // The second round has opened the location before.
        for _ in 0..2 {
            let errors = [
                bucket.put("a/x", Bytes::new()).await.unwrap_err(),
                bucket.get("a/x", 0..1).await.unwrap_err(),
                bucket.list("a").try_next().await.unwrap_err(),
                bucket.delete("a/x").await.unwrap_err(),
            ];
            assert_eq!(errors.map(|error| error.kind), [BucketErrorKind::Misconfigured; 4]);

            fs::create_dir(&root).unwrap();
            bucket.put("a/x", Bytes::new()).await.unwrap();
            fs::remove_dir_all(&root).unwrap();
        }
    }
}
