//! Tracks corrupt stored batches. Any code that finds corruption reports it here, and the corrupt
//! data is then repaired from a peer's copy.
//!
//! Corruption is found by readers and by a slow scan of all data ([`scrub`]). Corrupt data is never
//! served. While the repair is in progress, readers get an error that they can retry.

mod copy_lease;
mod repair;
mod replace;
mod scrub;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use quipu_metadata::Image;
use quipu_node::{ColdReader, Node, calls};
use quipu_partition::{PartitionHandle, ReadError};
use quipu_runtime::{Deadline, OnExit};
use quipu_types::health::Problem;
use quipu_types::{Offset, PartitionId};
use tokio::sync::Notify;

use self::copy_lease::CopyLeases;
pub(crate) use self::repair::split_batches;

/// Maximum number of corrupt locations awaiting repair. Further locations are not recorded, and are
/// found again later.
const LOCATIONS_MAX: usize = 10_000;

/// The known corruption on this node, by partition and offset.
#[derive(Debug, Default)]
pub(crate) struct Damages {
    /// Each corrupt location, with the reason why its last repair failed, if one has failed.
    locations: Mutex<BTreeMap<(PartitionId, Offset), Option<String>>>,
    /// Partitions whose data is being replaced. Compaction skips them.
    replacing: Mutex<BTreeSet<PartitionId>>,
    /// Wakes the repair task.
    new_location: Notify,
    /// Allows only one task at a time to rewrite segments.
    pub(crate) rewrite_lock: tokio::sync::Mutex<()>,
    pub(crate) leases: CopyLeases,
    pub(crate) views: crate::backup::Views,
}

impl Damages {
    fn locations(&self) -> MutexGuard<'_, BTreeMap<(PartitionId, Offset), Option<String>>> {
        self.locations.lock()
    }

    /// Records that the stored batches at `at` are corrupt.
    pub(crate) fn report(&self, partition: PartitionId, at: Offset) {
        let mut locations = self.locations();
        // A known location is retried on its own schedule, no matter how often it is reported.
        if locations.len() < LOCATIONS_MAX && !locations.contains_key(&(partition, at)) {
            locations.insert((partition, at), None);
            self.new_location.notify_one();
        }
    }

    /// Reads stored batches for another replica.
    pub(crate) async fn read_range(
        &self,
        local: &Node,
        handle: PartitionHandle,
        range: Range<Offset>,
        bytes_max: usize,
    ) -> Result<Vec<Bytes>, String> {
        let result = self.read_stored(local, handle, range, bytes_max, None).await;
        result.map_err(|error| error.to_string())
    }

    /// Reads stored batches, also from the archive. Damage in a segment is queued for repair.
    pub(crate) async fn read_stored(
        &self,
        local: &Node,
        handle: PartitionHandle,
        range: Range<Offset>,
        bytes_max: usize,
        deadline: Option<Deadline>,
    ) -> Result<Vec<Bytes>, ReadError> {
        let partition = handle.id();
        let Range { start: from, end: until } = range;
        let reader = ColdReader::sequential("copies");
        let read = move || handle.copy_range(from, until, bytes_max);

        let batches = local.read(&reader, deadline, read).await;
        if let Err(ReadError::Corrupt(_)) = &batches {
            self.report(partition, from);
        }
        batches
    }

    /// The first corrupt location of a partition whose repair has failed.
    pub(crate) fn first_unrepaired(&self, partition: PartitionId) -> Option<Offset> {
        let locations = self.locations();
        let mut own =
            locations.range((partition, Offset::ZERO)..=(partition, Offset::new(u64::MAX)));
        own.find(|(_, failure)| failure.is_some()).map(|((_, at), _)| *at)
    }

    /// All corrupt locations, sorted.
    fn all(&self) -> Vec<(PartitionId, Offset)> {
        self.locations().keys().copied().collect()
    }

    /// Clears all recorded corruption in the range.
    fn forget(&self, partition: PartitionId, range: Range<Offset>) {
        self.locations().retain(|(id, offset), _| *id != partition || !range.contains(offset));
    }

    /// Records why the location could not be repaired yet.
    fn record_failure(&self, location: (PartitionId, Offset), why: String) {
        if let Some(reason) = self.locations().get_mut(&location) {
            *reason = Some(why);
        }
    }

    fn replacing(&self) -> MutexGuard<'_, BTreeSet<PartitionId>> {
        self.replacing.lock()
    }

    /// Whether a partition's data is being replaced.
    pub(crate) fn is_replacing(&self, partition: PartitionId) -> bool {
        self.replacing().contains(&partition)
    }

    /// The corruption that could not be repaired so far, one problem per location.
    pub(crate) fn unrepaired(&self, image: &Image) -> Vec<Problem> {
        let locations = self.locations();
        let problems = locations.iter().filter_map(|((partition, at), why)| {
            let reason = why.clone()?;
            let topic = image.topic_by_id(&partition.topic)?.name.clone();
            Some(Problem::PartitionDamaged {
                topic,
                partition: partition.index,
                offset: *at,
                reason,
            })
        });
        problems.collect()
    }
}

/// Starts the tasks that scrub and repair data. An interval of zero disables scrubbing, so that
/// only readers find corruption.
pub(crate) fn start(local: &Arc<Node>, damages: &Arc<Damages>, interval: Duration) {
    let for_ranges = Arc::clone(damages);
    let for_logs = Arc::clone(damages);
    local.on_partition_call(calls::COPY_RANGE, move |local, payload| {
        repair::serve_copy(local, Arc::clone(&for_ranges), payload)
    });
    local.on_partition_call(calls::COPY_LOG, move |local, payload| {
        copy_lease::serve_log(local, Arc::clone(&for_logs), payload)
    });

    local.tasks.spawn(
        "repair",
        OnExit::StopNode,
        repair::run(Arc::clone(local), Arc::clone(damages)),
    );
    if !interval.is_zero() {
        let scrub = scrub::run(Arc::clone(local), Arc::clone(damages), interval);
        local.tasks.spawn("scrub", OnExit::StopNode, scrub);
    }
}

/// A guard that excludes a partition from compaction while it exists.
struct CompactionPause<'a> {
    damages: &'a Damages,
    partition: PartitionId,
}

impl<'a> CompactionPause<'a> {
    fn new(damages: &'a Damages, partition: PartitionId) -> Self {
        damages.replacing().insert(partition);
        Self { damages, partition }
    }
}

impl Drop for CompactionPause<'_> {
    fn drop(&mut self) {
        self.damages.views.mark_replaced(self.partition);
        self.damages.replacing().remove(&self.partition);
    }
}
