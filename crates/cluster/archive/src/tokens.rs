//! Owner tokens, by which a node detects a wrong location and a copy of its cluster.
//!
//! A copy of the disks has the same archive id, and its sweeps would delete the original's objects.
//! So at each check interval, the controller adds a random token to the metadata, and then writes
//! it to `owner/`. A token in that folder that the metadata lacks is another cluster's.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt;
use quipu_bucket::BucketClient;
use quipu_types::ArchiveId;

use crate::error::{ArchiverError, Result};
use crate::folder::Root;

/// A running cluster writes a new token within this many check intervals.
const RENEWAL_INTERVALS: u32 = 3;
/// A listing is not atomic, and could miss both a new token and a predecessor that is deleted.
const TOKENS_KEPT: usize = 2;
/// A cluster has few tokens, so a listing of this many has unknown ones.
const LISTED_MAX: usize = 1_000;

pub(crate) type Tokens = BTreeSet<u64>;

/// Checks that the bucket has the archive with this id.
///
/// # Errors
/// [`ArchiverError::WrongLocation`], or the bucket is unavailable.
pub async fn check_exists(bucket: BucketClient, id: ArchiveId) -> Result<()> {
    let root = Root { bucket, id };
    root.list_tokens().await.map(drop)
}

impl Root {
    fn owner_folder(&self) -> String {
        format!("{}/owner", self.id)
    }

    pub(crate) fn owner_url(&self) -> String {
        self.bucket.url(&self.owner_folder())
    }

    fn token_path(&self, token: u64) -> String {
        format!("{}/{token:016x}", self.owner_folder())
    }

    fn parse_token(&self, path: &str) -> Option<u64> {
        let (_, file_name) = path.rsplit_once('/')?;
        let token = u64::from_str_radix(file_name, 16).ok()?;
        (self.token_path(token) == path).then_some(token)
    }

    /// Fails if there is no token, because an archive always has one.
    pub(crate) async fn list_tokens(&self) -> Result<Tokens> {
        let mut tokens = Tokens::new();
        let mut listing = self.bucket.list(&self.owner_folder());
        while tokens.len() < LISTED_MAX {
            let Some(object) = listing.try_next().await? else { break };
            tokens.extend(self.parse_token(&object.name));
        }

        if tokens.is_empty() {
            return Err(ArchiverError::WrongLocation { url: self.owner_url() });
        }
        Ok(tokens)
    }

    pub(crate) async fn put_token(&self, token: u64) -> Result<()> {
        Ok(self.bucket.put(&self.token_path(token), Bytes::new()).await?)
    }

    pub(crate) async fn delete_tokens(&self, tokens: &Tokens) -> Result<()> {
        let paths: Vec<String> = tokens.iter().map(|token| self.token_path(*token)).collect();
        self.delete_all(&paths).await
    }

    /// Stores the newest of the cluster's `own` tokens, and deletes its old ones.
    ///
    /// This must succeed before a token is added. The metadata would otherwise forget a stored
    /// token during an outage, and the cluster would then take it for another's.
    pub(crate) async fn settle_tokens(&self, own: &[u64], listed: &Tokens) -> Result<()> {
        if let Some(newest) = own.last()
            && !listed.contains(newest)
        {
            self.put_token(*newest).await?;
        }

        let old: Tokens = own.iter().rev().skip(TOKENS_KEPT).copied().collect();
        self.delete_tokens(&(&old & listed)).await
    }
}

/// What this node has seen in `owner/`. All times are monotonic.
#[derive(Default)]
pub(crate) struct Observations {
    first_at: Option<Duration>,
    /// The tokens of other clusters in the last listing.
    unknown: Tokens,
    /// When the newest of those was first seen.
    renewed_at: Duration,
}

impl Observations {
    pub(crate) fn record(&mut self, now: Duration, unknown: Tokens) {
        self.first_at.get_or_insert(now);
        if !unknown.is_subset(&self.unknown) {
            self.renewed_at = now;
        }
        self.unknown = unknown;
    }

    pub(crate) fn has_conflict(&self) -> bool {
        !self.unknown.is_empty()
    }

    /// How long it takes until any other running cluster has written a token that is unknown here.
    pub(crate) fn wait_before_deleting(&self, now: Duration, interval: Duration) -> Duration {
        rest_of_renewal(self.first_at.unwrap_or(now), now, interval)
    }

    /// How long it takes until the unknown tokens count as abandoned.
    pub(crate) fn wait_before_claiming(&self, now: Duration, interval: Duration) -> Duration {
        rest_of_renewal(self.renewed_at, now, interval)
    }
}

fn rest_of_renewal(since: Duration, now: Duration, interval: Duration) -> Duration {
    let elapsed = now.saturating_sub(since);
    interval.saturating_mul(RENEWAL_INTERVALS).saturating_sub(elapsed)
}

#[cfg(test)]
mod tests {
    use quipu_bucket::MemoryBucket;

    use super::*;

    #[tokio::test]
    async fn a_cluster_stores_its_newest_token_and_deletes_only_its_own_old_ones() {
        let root = Root::in_memory(&MemoryBucket::default());
        for token in [9, 8, 7, 100] {
            root.put_token(token).await.unwrap();
        }

        let listed = root.list_tokens().await.unwrap();
        root.settle_tokens(&[9, 8, 7, 6], &listed).await.unwrap();
        assert_eq!(root.list_tokens().await.unwrap(), Tokens::from([6, 7, 100]));
    }

    #[tokio::test]
    async fn a_location_without_tokens_is_wrong_whatever_else_it_has() {
        let bucket = MemoryBucket::default();
        let root = Root::in_memory(&bucket);
        for name in [".DS_Store", "beef", "old/0000000000000001"] {
            bucket.insert(&format!("{}/{name}", root.owner_folder()), Bytes::new());
        }
        assert!(matches!(root.list_tokens().await, Err(ArchiverError::WrongLocation { .. })));
    }

    #[test]
    fn deleting_waits_from_the_first_listing_and_claiming_from_the_last_new_token() {
        let seconds = Duration::from_secs;
        let interval = seconds(10);
        let mut seen = Observations::default();
        assert_eq!(seen.wait_before_deleting(seconds(100), interval), seconds(30));

        for (now, unknown, deleting, claiming) in
            [(100, vec![1], 30, 30), (110, vec![1, 2], 20, 30), (130, vec![2], 0, 10)]
        {
            seen.record(seconds(now), Tokens::from_iter(unknown));
            assert_eq!(seen.wait_before_deleting(seconds(now), interval), seconds(deleting));
            assert_eq!(seen.wait_before_claiming(seconds(now), interval), seconds(claiming));
        }
    }
}
