//! The permissions for the archive.

use quipu_access::Action::{Describe, Govern, Inspect};
use quipu_archive::{ArchiverError, ClaimPlan, Garbage, Verified};
use quipu_runtime::Deadline;
use quipu_types::{Offset, OperationError, PartitionIndex};

use super::audit::AdminCall;
use super::{CLUSTER, Caller, Guarded};
use crate::error::RouteError;
use crate::topics::LookupError;

/// Why a call about the archive of a partition has failed.
#[derive(Debug, thiserror::Error, OperationError)]
pub enum ArchiveCallError {
    #[error(transparent)]
    Lookup(#[from] LookupError),
    #[error(transparent)]
    Route(#[from] RouteError),
    #[error(transparent)]
    Archive(#[from] ArchiverError),
}

impl Caller {
    /// Checks some objects of a partition that this node leads. Needs `inspect` and `describe`.
    ///
    /// # Errors
    /// [`ArchiveCallError`].
    pub async fn verify_archive(
        &self,
        topic: &str,
        index: PartitionIndex,
        from: Offset,
        is_thorough: bool,
        deadline: Deadline,
    ) -> Result<Verified, Guarded<ArchiveCallError>> {
        self.require(Inspect, CLUSTER).await?;
        self.guard(Describe, topic, async {
            let broker = self.broker();
            let route = broker.partition_named::<ArchiveCallError>(topic, index, deadline).await?;
            Ok(broker.inner.archiver.verify(route.partition, from, is_thorough).await?)
        })
        .await
    }

    /// Counts what a sweep would delete from a partition that this node leads. Needs `govern`.
    ///
    /// # Errors
    /// [`ArchiveCallError`].
    pub async fn describe_sweep(
        &self,
        topic: &str,
        index: PartitionIndex,
        deadline: Deadline,
    ) -> Result<Garbage, Guarded<ArchiveCallError>> {
        self.guard(Govern, CLUSTER, async {
            let broker = self.broker();
            let route = broker.partition_named::<ArchiveCallError>(topic, index, deadline).await?;
            Ok(broker.inner.archiver.sweep_plan(route.partition).await?)
        })
        .await
    }

    /// Removes the owner tokens of other clusters. Only a dry run lists the unknown topics. Needs
    /// `govern`.
    ///
    /// # Errors
    /// [`ArchiverError`]. The call is always safe to retry.
    pub async fn claim_archive(
        &self,
        is_dry_run: bool,
    ) -> Result<ClaimPlan, Guarded<ArchiverError>> {
        let call = AdminCall::new("ClaimArchive", Govern, CLUSTER).dry_run(is_dry_run);
        self.guard_audited(call, async {
            let archiver = &self.broker().inner.archiver;
            if is_dry_run {
                return archiver.claim_plan().await;
            }
            let unknown_tokens = archiver.claim().await?;
            Ok(ClaimPlan { is_unmarked: false, unknown_tokens, unknown_topics: Vec::new() })
        })
        .await
    }
}
