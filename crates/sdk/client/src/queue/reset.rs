//! Resets and purges a queue. Each partition is changed by a call of its own.

use std::collections::BTreeMap;

use futures::{StreamExt, TryStreamExt, stream};
use quipu_proto::v1::{self, Queue};

use super::calls::{Queues, reference};
use crate::{Error, Result, Start};

/// The number of partitions that are reset or purged concurrently.
pub const PARTITION_CALLS_MAX: usize = 16;

/// What a purge does with the records that are not due yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delayed {
    /// They are delivered at their due time.
    Keep,
    /// They are dropped too.
    Drop,
}

/// What a purge would do in one partition. It excludes the records that are published later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PurgePreview {
    /// The partition.
    pub partition: u32,
    /// The number of records to drop, counted as by [`Queues::describe`].
    pub dropped: u64,
    /// The number of delayed records to keep.
    pub kept: u64,
    /// The leader has not counted the delays yet, so both numbers may be far off.
    pub is_counting: bool,
    /// The records from this offset on stay.
    pub end_offset: u64,
    /// The time of the preview. A record that is due later counts as delayed.
    pub due_by_ms: i64,
    /// What happens to the delayed records.
    pub delayed: Delayed,
}

impl Queues {
    /// Delivers the settled records from `start` on again, except those that were cancelled or
    /// dropped. It discards nothing, so a later position changes nothing: see [`Self::purge`].
    ///
    /// # Errors
    /// `UNKNOWN_QUEUE`; `OFFSET_OUT_OF_RANGE` for an offset beyond the end of a partition. After an
    /// error with an unknown effect, some partitions may have been reset.
    pub async fn reset(&self, topic: &str, name: &str, start: Start) -> Result<()> {
        let queue = self.get(topic, name).await?;
        let mut starts = self.start_offsets(&queue.topic, start).await?;
        for partition in 0..queue.partitions {
            starts.entry(partition).or_insert(0);
        }
        self.reset_to(&queue, &starts).await
    }

    /// Like [`Self::reset`], with an offset for each partition. An absent partition is not changed.
    ///
    /// # Errors
    /// As [`Self::reset`].
    pub async fn reset_to(&self, queue: &Queue, starts: &BTreeMap<u32, u64>) -> Result<()> {
        // An invalid offset must not leave the other partitions reset.
        self.preview_reset(queue, starts).await?;
        if !self.validate_only {
            self.reset_each(queue, starts).await.map_err(Error::with_unknown_effect)?;
        }
        Ok(())
    }

    /// For each of `starts`, the result that [`Self::reset_partition`] would have.
    ///
    /// # Errors
    /// As [`Self::reset`].
    pub async fn preview_reset(
        &self,
        queue: &Queue,
        starts: &BTreeMap<u32, u64>,
    ) -> Result<Vec<u64>> {
        self.clone().validate_only(true).reset_each(queue, starts).await
    }

    /// Resets one partition. Returns an upper bound of the number of records that it replays.
    ///
    /// # Errors
    /// As [`Self::reset`].
    pub async fn reset_partition(&self, queue: &Queue, partition: u32, start: u64) -> Result<u64> {
        let request = v1::ResetQueueRequest {
            queue: Some(reference(queue)),
            partition,
            start_offset: start,
            validate_only: self.validate_only,
            timeout_ms: 0,
        };
        let target = (queue.topic.as_str(), partition);
        Ok(self.shared.call_leader("reset a queue of", target, request).await?.replayed)
    }

    /// Drops the unsettled records of a queue, including the locked ones. They stay in the topic.
    ///
    /// # Errors
    /// `UNKNOWN_QUEUE`. After an error with an unknown effect, some partitions may have been purged.
    pub async fn purge(&self, topic: &str, name: &str, delayed: Delayed) -> Result<()> {
        let queue = self.get(topic, name).await?;
        let mut calls = Vec::new();
        for preview in self.preview_purge(&queue, delayed).await? {
            calls.push(self.purge_partition(&queue, preview));
        }
        concurrently(calls).await.map_err(Error::with_unknown_effect)?;
        Ok(())
    }

    /// What a purge would do in each partition.
    ///
    /// # Errors
    /// `UNKNOWN_QUEUE`.
    pub async fn preview_purge(
        &self,
        queue: &Queue,
        delayed: Delayed,
    ) -> Result<Vec<PurgePreview>> {
        let mut calls = Vec::new();
        for partition in 0..queue.partitions {
            calls.push(self.preview_purge_of(queue, partition, delayed));
        }
        concurrently(calls).await
    }

    /// Drops the records of a preview. Repeating it drops nothing more.
    ///
    /// # Errors
    /// `UNKNOWN_QUEUE`.
    pub async fn purge_partition(&self, queue: &Queue, preview: PurgePreview) -> Result<()> {
        let request = v1::PurgeQueueRequest {
            queue: Some(reference(queue)),
            partition: preview.partition,
            end_offset: preview.end_offset,
            due_by_ms: preview.due_by_ms,
            includes_delayed: preview.delayed == Delayed::Drop,
            validate_only: self.validate_only,
            timeout_ms: 0,
        };
        let target = (queue.topic.as_str(), preview.partition);
        self.shared.call_leader("purge a queue of", target, request).await.map(drop)
    }

    async fn reset_each(&self, queue: &Queue, starts: &BTreeMap<u32, u64>) -> Result<Vec<u64>> {
        let mut calls = Vec::new();
        for (&partition, &start) in starts {
            calls.push(self.reset_partition(queue, partition, start));
        }
        concurrently(calls).await
    }

    async fn preview_purge_of(
        &self,
        queue: &Queue,
        partition: u32,
        delayed: Delayed,
    ) -> Result<PurgePreview> {
        let request = v1::PurgeQueueRequest {
            queue: Some(reference(queue)),
            partition,
            validate_only: true,
            ..v1::PurgeQueueRequest::default()
        };
        let target = (queue.topic.as_str(), partition);
        let response = self.shared.call_leader("purge a queue of", target, request).await?;

        let (dropped, kept) = match delayed {
            Delayed::Keep => (response.due, response.delayed),
            Delayed::Drop => (response.due + response.delayed, 0),
        };
        let v1::PurgeQueueResponse { end_offset, due_by_ms, is_counting, .. } = response;
        Ok(PurgePreview { partition, dropped, kept, is_counting, end_offset, due_by_ms, delayed })
    }
}

async fn concurrently<T>(calls: Vec<impl Future<Output = Result<T>>>) -> Result<Vec<T>> {
    stream::iter(calls).buffered(PARTITION_CALLS_MAX).try_collect().await
}
