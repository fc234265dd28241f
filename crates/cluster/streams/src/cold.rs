//! Reads the events of a page from the archive. A page waits only if its first event is cold, and
//! ends before the next event that is not in memory.

use std::sync::Arc;

use futures::future::join_all;
use quipu_indexes::{IndexError, Indexes, read_batches};
use quipu_node::ColdReader;
use quipu_partition::PartitionHandle;
use quipu_runtime::Deadline;
use quipu_types::{Offset, PartitionId};

use crate::error::StreamsError;
use crate::streams::{Streams, split_index_error};

/// With this limit, a read returns only the batch that contains the offset.
pub(crate) const ONE_BATCH: usize = 0;
/// The number of batches that a page loads concurrently.
const LOADS_MAX: usize = 16;

impl Streams {
    /// Loads the batches at `offsets` into the node's cache, before the caller reserves memory for
    /// its response. Only the failure of the first is an error.
    pub(crate) async fn preload(
        &self,
        handle: &PartitionHandle,
        offsets: Vec<Offset>,
        principal: &str,
        deadline: Deadline,
    ) -> Result<(), StreamsError> {
        if offsets.is_empty() {
            return Ok(());
        }

        let reader = ColdReader::random(principal).of_principal();
        let deadline = Some(deadline.halfway(&self.node.clock));
        let mut loads = Vec::new();
        for offset in offsets {
            let log = handle.clone();
            let read = move |_: &Indexes| read_batches(&log, offset, ONE_BATCH).map(drop);
            loads.push(self.indexes.run_cold_job(&reader, deadline, read));
        }

        let mut results = join_all(loads).await;
        Ok(results.swap_remove(0)?)
    }

    /// Like [`Self::run_job`], for a job that reads the log. It waits for the archive if the first
    /// event has left the disk or the cache since [`Self::preload`].
    pub(crate) async fn run_read<T: Send + 'static>(
        self: &Arc<Self>,
        partition: PartitionId,
        principal: &str,
        deadline: Deadline,
        read: impl Fn(&Self) -> Result<T, StreamsError> + Send + Sync + 'static,
    ) -> Result<T, StreamsError> {
        let read = Arc::new(read);
        let first_read = Arc::clone(&read);
        let result = self.run_job(partition, deadline, move |streams| first_read(streams)).await;
        if !matches!(result, Err(StreamsError::Index(IndexError::Cold { .. }))) {
            return result;
        }

        let streams = Arc::clone(self);
        let job = move |_: &Indexes| split_index_error(read(&streams));
        let reader = ColdReader::random(principal).of_principal();
        self.indexes.run_cold_job(&reader, Some(deadline.halfway(&self.node.clock)), job).await?
    }
}

/// The offsets to preload for a page with the events at `offsets`.
pub(crate) fn leading_cold(
    offsets: impl Iterator<Item = Offset>,
    released_end: Offset,
) -> Vec<Offset> {
    let mut cold = Vec::new();
    let mut previous = None::<Offset>;
    for offset in offsets {
        if offset >= released_end || cold.len() == LOADS_MAX {
            break;
        }

        // Adjacent events are mostly in one block.
        let is_adjacent = previous.is_some_and(|it| it.get().abs_diff(offset.get()) == 1);
        if !is_adjacent {
            cold.push(offset);
        }
        previous = Some(offset);
    }
    cold
}

#[cfg(test)]
mod tests {
    use super::*;

    fn preloaded(offsets: impl IntoIterator<Item = u64>) -> Vec<u64> {
        let offsets = offsets.into_iter().map(Offset::new);
        leading_cold(offsets, Offset::new(100)).into_iter().map(Offset::get).collect()
    }

    #[test]
    fn a_page_preloads_a_bounded_number_of_appends_unless_it_starts_with_a_local_event() {
        assert_eq!(preloaded([1, 2, 3, 50, 51, 100]), [1, 50]);
        assert_eq!(preloaded((0..100).step_by(2)).len(), LOADS_MAX);
        assert!(preloaded([100, 50, 1]).is_empty());
    }
}
