//! Requests to a bucket, with deadlines and metrics.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use quipu_runtime::Clock;

use crate::bucket::{Bucket, ListedObject, Listing};
use crate::error::{BucketError, BucketErrorKind};
use crate::metrics;

const READ_TIMEOUT: Duration = Duration::from_secs(10);
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);
const LIST_TIMEOUT: Duration = Duration::from_secs(60);
/// A request also gets the time to transfer its data at this rate, which is the share of one of
/// four uploads on a link of 8 Mbit/s.
const BYTES_PER_SECOND_MIN: u64 = 250_000;
/// The number of objects that S3 lists per request.
const PAGE_OBJECTS: usize = 1_000;

/// The methods of a [`Bucket`], each with a deadline. Clones share the bucket.
#[derive(Clone)]
pub struct BucketClient {
    bucket: Arc<dyn Bucket>,
    clock: Clock,
}

impl BucketClient {
    #[must_use]
    pub fn new(bucket: Arc<dyn Bucket>, clock: Clock) -> Self {
        Self { bucket, clock }
    }

    /// The location of an object, for messages.
    #[must_use]
    pub fn url(&self, name: &str) -> String {
        self.bucket.url(name)
    }

    /// Writes an object. After an error it may exist, or appear later.
    pub async fn put(&self, name: &str, content: Bytes) -> Result<(), BucketError> {
        let timeout = WRITE_TIMEOUT + transfer_time(content.len() as u64);
        let mut result = self.request("put", name, timeout, self.bucket.put(name, content)).await;

        // A sweep has deleted the unfinished write or its empty folder. No object is damaged.
        if let Err(error) = &mut result
            && error.is_damage()
        {
            error.kind = BucketErrorKind::Unavailable;
        }
        result
    }

    /// Reads exactly a range of an object.
    pub async fn get(&self, name: &str, range: Range<u64>) -> Result<Bytes, BucketError> {
        if range.is_empty() {
            return Ok(Bytes::new());
        }

        let expected_bytes = range.end - range.start;
        let reading = async {
            let content = self.bucket.get(name, range.clone()).await?;
            let is_complete = content.len() as u64 == expected_bytes;
            if is_complete { Ok(content) } else { Err(self.truncated(name, range.end)) }
        };
        self.request("get", name, READ_TIMEOUT + transfer_time(expected_bytes), reading).await
    }

    /// The size of an object, if it exists.
    pub async fn head(&self, name: &str) -> Result<Option<u64>, BucketError> {
        self.request("head", name, READ_TIMEOUT, self.bucket.head(name)).await
    }

    /// See [`Bucket::list`]. Each page has its own deadline, and the listing ends after an error.
    pub fn list(&self, folder: &str) -> Listing {
        let rest = Some(self.bucket.list(folder));
        let pages = Pages { client: self.clone(), folder: folder.to_owned(), rest };
        stream::try_unfold(pages, Pages::next_page).try_flatten().boxed()
    }

    /// See [`Bucket::folders`].
    pub async fn folders(&self, folder: &str) -> Result<Vec<String>, BucketError> {
        self.request("list", folder, LIST_TIMEOUT, self.bucket.folders(folder)).await
    }

    /// Deletes an object, if it exists.
    pub async fn delete(&self, name: &str) -> Result<(), BucketError> {
        self.request("delete", name, WRITE_TIMEOUT, self.bucket.delete(name)).await
    }

    async fn request<T>(
        &self,
        kind: &'static str,
        name: &str,
        timeout: Duration,
        response: impl Future<Output = Result<T, BucketError>>,
    ) -> Result<T, BucketError> {
        let started = self.clock.monotonic();
        let in_time = tokio::time::timeout(timeout, response).await;
        let result = in_time.unwrap_or_else(|_| Err(self.timed_out(name, timeout)));

        let took = self.clock.monotonic().saturating_sub(started);
        metrics::record_request(kind, took, result.as_ref().err());
        result
    }

    fn timed_out(&self, name: &str, timeout: Duration) -> BucketError {
        let message = format!(
            "no response for {} in {timeout:?}; check the server or the mount, and the network",
            self.url(name)
        );
        BucketError { kind: BucketErrorKind::TimedOut, message }
    }

    fn truncated(&self, name: &str, end: u64) -> BucketError {
        let message = format!(
            "{} has fewer than {end} bytes; check whether another program has written it",
            self.url(name)
        );
        BucketError { kind: BucketErrorKind::Truncated, message }
    }
}

impl fmt::Debug for BucketClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("BucketClient").field(&self.url("")).finish()
    }
}

const fn transfer_time(bytes: u64) -> Duration {
    Duration::from_secs(bytes / BYTES_PER_SECOND_MIN)
}

/// A listing in progress.
struct Pages {
    client: BucketClient,
    folder: String,
    /// `None` after the last page.
    rest: Option<Listing>,
}

impl Pages {
    async fn next_page(mut self) -> Result<Option<(Listing, Self)>, BucketError> {
        let Some(mut rest) = self.rest.take() else { return Ok(None) };
        let reading = read_page(&mut rest);
        let page = self.client.request("list", &self.folder, LIST_TIMEOUT, reading).await?;

        if page.len() == PAGE_OBJECTS {
            self.rest = Some(rest);
        }
        let objects: Listing = stream::iter(page).map(Ok).boxed();
        Ok(Some((objects, self)))
    }
}

async fn read_page(listing: &mut Listing) -> Result<Vec<ListedObject>, BucketError> {
    let mut page = Vec::new();
    while page.len() < PAGE_OBJECTS {
        let Some(object) = listing.next().await else { break };
        page.push(object?);
    }
    Ok(page)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemoryBucket;

    fn empty() -> (MemoryBucket, BucketClient) {
        let bucket = MemoryBucket::default();
        (bucket.clone(), BucketClient::new(Arc::new(bucket), Clock::fixed(0)))
    }

    #[tokio::test]
    async fn a_read_returns_its_whole_range_or_an_error() {
        let (bucket, client) = empty();
        bucket.insert("a", "01234".into());

        assert_eq!(client.get("a", 1..5).await.unwrap(), "1234");
        for range in [1..6, 5..6, 9..10] {
            assert_eq!(client.get("a", range).await.unwrap_err().kind, BucketErrorKind::Truncated);
        }
    }

    #[tokio::test]
    async fn a_listing_has_the_objects_of_all_pages() {
        for count in [0, PAGE_OBJECTS, PAGE_OBJECTS + 1] {
            let (bucket, client) = empty();
            bucket.insert("10/other", Bytes::new());
            for number in 0..count {
                bucket.insert(&format!("1/{number}"), Bytes::new());
            }

            let listed: Vec<_> = client.list("1").try_collect().await.unwrap();
            assert_eq!(listed.len(), count);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn every_request_has_a_deadline_that_grows_with_its_data() {
        let (bucket, client) = empty();
        bucket.set_latency(WRITE_TIMEOUT + Duration::from_secs(1));

        let errors = [
            client.put("a", Bytes::new()).await.unwrap_err(),
            client.get("a", 0..1).await.unwrap_err(),
            client.head("a").await.unwrap_err(),
            client.list("a").try_next().await.unwrap_err(),
            client.folders("a").await.unwrap_err(),
            client.delete("a").await.unwrap_err(),
        ];
        assert_eq!(errors.map(|error| error.kind), [BucketErrorKind::TimedOut; 6]);
        client.put("a", vec![0_u8; 1 << 20].into()).await.unwrap();
    }
}
