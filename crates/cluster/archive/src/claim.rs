//! The cluster's claim to its archive: renews and checks the tokens of `tokens.rs`.

use std::time::Duration;

use quipu_bucket::BucketError;
use quipu_metadata::ArchiveChange;
use quipu_types::{ArchiveId, TopicId};
use serde::{Deserialize, Serialize};

use crate::archiver::Archiver;
use crate::error::{ArchiverError, Result};
use crate::folder::Root;
use crate::sweep::Garbage;
use crate::tokens::Tokens;

/// How long writes rely on a check of the location. A directory can be unmounted at any time.
const LOCATION_VALID_FOR: Duration = Duration::from_secs(5);

/// What [`Archiver::claim`] would do. [`Archiver::sweep_plan`] has the part of each partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClaimPlan {
    /// The location has no token: it is wrong on this node, or was emptied.
    pub is_unmarked: bool,
    /// The number of tokens that would be removed.
    pub unknown_tokens: usize,
    /// The folders that would then be deleted.
    pub unknown_topics: Vec<(TopicId, Garbage)>,
}

impl Archiver {
    /// The periodic work of every node.
    pub(crate) async fn check_tokens(&self, renews: bool) -> Result<()> {
        let renewed = if renews { self.renew_token(false).await } else { Ok(()) };

        // A full bucket accepts no token, and sweeps must still be able to free it.
        let listed = match Root::of(&self.node) {
            Ok(root) => self.unknown_tokens(&root).await.map(drop),
            Err(error) => Err(error),
        };
        renewed.and(listed)
    }

    /// Creates the archive if there is none, and writes a new token.
    async fn renew_token(&self, accepts_unmarked: bool) -> Result<()> {
        let bucket = self.node.bucket.clone().ok_or_else(BucketError::no_location)?;
        if self.node.image().archive.is_none() {
            let bits = (u128::from(self.random()) << 64) | u128::from(self.random());
            let id = ArchiveId::from_bytes(bits.to_be_bytes());
            self.change_metadata(ArchiveChange::Create(id)).await?;
        }

        self.confirm_image().await?;
        let record = self.node.image().archive.clone().ok_or(ArchiverError::NotCreated)?;
        let root = Root { bucket, id: record.id };
        let may_be_empty = accepts_unmarked || !record.is_established;
        let listed = match root.list_tokens().await {
            Err(ArchiverError::WrongLocation { .. }) if may_be_empty => Tokens::new(),
            result => result?,
        };
        root.settle_tokens(&record.tokens, &listed).await?;

        let token = self.random();
        self.change_metadata(ArchiveChange::AddToken(token)).await?;
        root.put_token(token).await?;

        if !record.is_established {
            self.change_metadata(ArchiveChange::Establish).await?;
        }
        Ok(())
    }

    async fn change_metadata(&self, change: ArchiveChange) -> Result<()> {
        let deadline = self.node.commit_deadline();
        Ok(Box::pin(self.node.metadata.change_archive(change, deadline)).await?)
    }

    /// Lists the tokens of other clusters.
    async fn unknown_tokens(&self, root: &Root) -> Result<Tokens> {
        let own_before = self.own_tokens();
        let listed = root.list_tokens().await?;

        let mut unknown = &listed - &own_before;
        if !unknown.is_empty() {
            self.confirm_image().await?;
            unknown = &unknown - &self.own_tokens();
        }

        self.observations.lock().record(self.now(), unknown.clone());
        Ok(unknown)
    }

    fn own_tokens(&self) -> Tokens {
        let image = self.node.image();
        image.archive.iter().flat_map(|record| &record.tokens).copied().collect()
    }

    /// Checks that this node's `archive.url` leads to the cluster's archive.
    pub(crate) async fn check_location(&self, root: &Root) -> Result<()> {
        let now = self.now();
        let is_valid = now < *self.location_valid_until.lock();
        if !is_valid {
            root.list_tokens().await?;
            *self.location_valid_until.lock() = now + LOCATION_VALID_FOR.min(self.check_interval);
        }
        Ok(())
    }

    /// Whether [`Self::delete`] would accept objects, according to the last listing.
    pub(crate) fn expects_to_delete(&self) -> bool {
        let observations = self.observations.lock();
        let wait = observations.wait_before_deleting(self.now(), self.check_interval);
        wait.is_zero() && !observations.has_conflict()
    }

    /// Deletes objects, unless another cluster may need them.
    pub(crate) async fn delete(&self, root: &Root, paths: &[String]) -> Result<()> {
        let wait = self.observations.lock().wait_before_deleting(self.now(), self.check_interval);
        if !self.unknown_tokens(root).await?.is_empty() {
            return Err(ArchiverError::Conflict { url: root.owner_url() });
        }
        if !wait.is_zero() {
            return Err(ArchiverError::Observing { wait });
        }

        quipu_failpoint::hold("archive.delete.before");
        root.delete_all(paths).await
    }

    /// Reports what [`Self::claim`] would do, and changes nothing.
    ///
    /// # Errors
    /// The cluster has no archive, or the bucket or the metadata group is unavailable.
    pub async fn claim_plan(&self) -> Result<ClaimPlan> {
        let root = Root::of(&self.node)?;
        let unknown = self.tokens_to_claim(&root).await?;
        Ok(ClaimPlan {
            is_unmarked: unknown.is_none(),
            unknown_tokens: unknown.map_or(0, |tokens| tokens.len()),
            unknown_topics: self.measure_deleted_topics(&root).await?,
        })
    }

    /// Makes this cluster the only owner of the archive. Returns how many tokens it has removed.
    ///
    /// # Errors
    /// As [`Self::claim_plan`], or [`ArchiverError::StillRenewed`].
    pub async fn claim(&self) -> Result<usize> {
        let root = Root::of(&self.node)?;
        let unknown = self.tokens_to_claim(&root).await?.unwrap_or_default();
        let wait = self.observations.lock().wait_before_claiming(self.now(), self.check_interval);
        if !unknown.is_empty() && !wait.is_zero() {
            return Err(ArchiverError::StillRenewed { wait });
        }

        // The cluster's own token comes first, so that the folder is never empty.
        self.renew_token(true).await?;
        root.delete_tokens(&unknown).await?;
        self.observations.lock().record(self.now(), Tokens::new());
        Ok(unknown.len())
    }

    /// `None` if the location has no token at all.
    async fn tokens_to_claim(&self, root: &Root) -> Result<Option<Tokens>> {
        match self.unknown_tokens(root).await {
            Err(ArchiverError::WrongLocation { .. }) => Ok(None),
            result => result.map(Some),
        }
    }
}
