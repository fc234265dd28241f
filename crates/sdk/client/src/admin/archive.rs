//! Verifies and claims the archive.

use quipu_proto::v1;
pub use quipu_proto::v1::{
    ClaimArchiveResponse as ArchiveClaim, DamagedObject, DescribeSweepResponse as SweepPlan,
    PartitionArchive, UnknownTopicFolder, VerifyArchiveResponse as VerifiedObjects,
};

use super::Admin;
use crate::Result;
use crate::record::TopicPartition;

impl Admin {
    /// Checks that some of a partition's objects exist with their sizes, or with `thorough` reads
    /// every batch in them. Start at offset 0, and continue at the result's `next_offset`.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`, `UNKNOWN_PARTITION`, `ARCHIVE_UNAVAILABLE`. Damage is part of the result.
    pub async fn verify_archive(
        &self,
        partition: &TopicPartition,
        from_offset: u64,
        thorough: bool,
    ) -> Result<VerifiedObjects> {
        let request = v1::VerifyArchiveRequest {
            topic: partition.topic.to_string(),
            partition: partition.partition,
            from_offset,
            thorough,
        };
        let target = (&*partition.topic, partition.partition);
        self.shared.call_leader("verify the archive of", target, request).await
    }

    /// Counts the objects that a sweep of a partition would delete.
    ///
    /// # Errors
    /// As [`Self::verify_archive`].
    pub async fn describe_sweep(&self, partition: &TopicPartition) -> Result<SweepPlan> {
        let request = v1::DescribeSweepRequest {
            topic: partition.topic.to_string(),
            partition: partition.partition,
        };
        let target = (&*partition.topic, partition.partition);
        self.shared.call_leader("plan the sweep of", target, request).await
    }

    /// Makes this cluster the only owner of its archive. It then permanently deletes every object
    /// that it does not use. `validate_only` changes nothing, and lists the unknown topics.
    ///
    /// # Errors
    /// `ARCHIVE_UNAVAILABLE`, or if another cluster may still use the archive.
    pub async fn claim_archive(&self, validate_only: bool) -> Result<ArchiveClaim> {
        self.shared.call("claim the archive", v1::ClaimArchiveRequest { validate_only }).await
    }
}
