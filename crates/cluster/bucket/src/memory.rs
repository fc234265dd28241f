//! A bucket in memory, for tests and the simulator.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, TryFutureExt, stream};
use parking_lot::Mutex;

use crate::bucket::{Bucket, BucketFuture, ListedObject, Listing};
use crate::error::{BucketError, BucketErrorKind};

/// Clones share their objects.
#[derive(Clone, Debug, Default)]
pub struct MemoryBucket {
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    objects: BTreeMap<String, Bytes>,
    failure: Option<BucketErrorKind>,
    latency: Duration,
    requests: u64,
}

impl MemoryBucket {
    /// All objects, by name.
    #[must_use]
    pub fn objects(&self) -> BTreeMap<String, Bytes> {
        self.state.lock().objects.clone()
    }

    /// Writes an object without a request.
    pub fn insert(&self, name: &str, content: Bytes) {
        self.state.lock().objects.insert(name.to_owned(), content);
    }

    /// Deletes an object without a request.
    pub fn remove(&self, name: &str) {
        self.state.lock().objects.remove(name);
    }

    /// Makes all requests fail without effect, or succeed again.
    pub fn set_failure(&self, failure: Option<BucketErrorKind>) {
        self.state.lock().failure = failure;
    }

    /// Delays the requests that start from now on.
    pub fn set_latency(&self, latency: Duration) {
        self.state.lock().latency = latency;
    }

    /// The number of requests that have started.
    #[must_use]
    pub fn requests(&self) -> u64 {
        self.state.lock().requests
    }

    /// Counts a request, and applies the latency and the failure.
    async fn admit(&self, name: &str) -> Result<(), BucketError> {
        self.state.lock().requests += 1;

        let latency = self.state.lock().latency;
        if !latency.is_zero() {
            tokio::time::sleep(latency).await;
        }

        let failure = self.state.lock().failure;
        failure.map_or(Ok(()), |kind| Err(self.error(kind, name)))
    }

    fn error(&self, kind: BucketErrorKind, name: &str) -> BucketError {
        BucketError { kind, message: format!("{}: {}", self.url(name), kind.label()) }
    }

    /// Reads an object without a request.
    #[must_use]
    pub fn content(&self, name: &str) -> Option<Bytes> {
        self.state.lock().objects.get(name).cloned()
    }

    fn with_prefix(&self, prefix: &str) -> Vec<ListedObject> {
        let state = self.state.lock();
        let matching = state.objects.iter().filter(|(name, _)| name.starts_with(prefix));
        matching
            .map(|(name, content)| ListedObject { name: name.clone(), bytes: content.len() as u64 })
            .collect()
    }

    async fn start_listing(self, prefix: String) -> Result<Listing, BucketError> {
        self.admit(&prefix).await?;
        Ok(stream::iter(self.with_prefix(&prefix)).map(Ok).boxed())
    }
}

impl Bucket for MemoryBucket {
    fn url(&self, name: &str) -> String {
        format!("memory:///{name}")
    }

    fn put<'a>(&'a self, name: &'a str, content: Bytes) -> BucketFuture<'a, ()> {
        Box::pin(async move {
            self.admit(name).await?;
            self.insert(name, content);
            Ok(())
        })
    }

    fn get<'a>(&'a self, name: &'a str, range: Range<u64>) -> BucketFuture<'a, Bytes> {
        Box::pin(async move {
            self.admit(name).await?;
            let Some(content) = self.content(name) else {
                return Err(self.error(BucketErrorKind::NotFound, name));
            };

            let clamp = |at: u64| usize::try_from(at).unwrap_or(usize::MAX).min(content.len());
            Ok(content.slice(clamp(range.start)..clamp(range.end)))
        })
    }

    fn head<'a>(&'a self, name: &'a str) -> BucketFuture<'a, Option<u64>> {
        Box::pin(async move {
            self.admit(name).await?;
            Ok(self.content(name).map(|content| content.len() as u64))
        })
    }

    fn list(&self, folder: &str) -> Listing {
        self.clone().start_listing(prefix_of(folder)).try_flatten_stream().boxed()
    }

    fn folders<'a>(&'a self, folder: &'a str) -> BucketFuture<'a, Vec<String>> {
        Box::pin(async move {
            self.admit(folder).await?;

            let prefix = prefix_of(folder);
            let mut names = BTreeSet::new();
            for object in self.with_prefix(&prefix) {
                if let Some((name, _)) = object.name[prefix.len()..].split_once('/') {
                    names.insert(name.to_owned());
                }
            }
            Ok(Vec::from_iter(names))
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> BucketFuture<'a, ()> {
        Box::pin(async move {
            self.admit(name).await?;
            self.remove(name);
            Ok(())
        })
    }
}

/// The start of the names in a folder.
fn prefix_of(folder: &str) -> String {
    if folder.is_empty() || folder.ends_with('/') {
        folder.to_owned()
    } else {
        format!("{folder}/")
    }
}
