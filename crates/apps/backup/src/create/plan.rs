//! Decides which objects of an earlier run are valid at a new backup point.

use std::collections::BTreeMap;

use quipu_partition::PartitionCheckpoint;
use quipu_types::erasure::Erasure;
use quipu_types::glob::matches;
use quipu_types::{PartitionId, Progress, TimestampMs};

use super::source::Point;
use crate::error::Observer;
use crate::manifest::{ErasureId, Manifest, Partition};

/// Number of objects below [`SMALL_BYTES`] at the end of a partition at which their offsets are
/// copied again, into fewer objects. Otherwise a quiet topic would gain a small object with every
/// backup.
const SMALL_OBJECTS_MAX: usize = 16;
const SMALL_BYTES: u64 = 2 << 20;
/// Maximum time until a compacted partition is copied from its start again. Until then, its backups
/// still have the records that compaction has removed from the cluster.
const WHOLE_COPY_AGE_MS_MAX: u64 = 7 * 86_400_000;

/// Removes everything but the settings from the topics that match a pattern.
pub(super) fn exclude(manifest: &mut Manifest, patterns: &[String], observer: &dyn Observer) {
    for pattern in patterns {
        let mut topics =
            manifest.topics.iter_mut().filter(|it| matches(pattern, &it.name)).peekable();
        if topics.peek().is_none() {
            observer.warn(&format!("--exclude {pattern} matches no topic"));
        }

        for topic in topics {
            topic.is_excluded = true;
            for partition in &mut topic.partitions {
                *partition = empty_at_end(partition);
            }
        }
    }
}

/// An empty partition with the same end, so that a restore does not use earlier offsets again.
fn empty_at_end(partition: &Partition) -> Partition {
    let Partition { end, leader_epoch, .. } = *partition;
    let checkpoint = PartitionCheckpoint::bare(Progress::new(end, end)).encode();
    Partition { log_start: end, end, leader_epoch, checkpoint, ..Partition::default() }
}

/// Replaces a manifest with that of a later point, and keeps the objects that are still valid.
pub(super) fn advance(manifest: &mut Manifest, point: Point, observer: &dyn Observer) {
    let Manifest { mut topics, mut erased, .. } = std::mem::replace(manifest, point.manifest);
    let last_known = erased.last().map_or(0, |it| it.id);
    let forgotten = point.erasures.first().map_or(0, |it| it.id.saturating_sub(1));
    if forgotten > last_known && !topics.is_empty() {
        observer.warn(&format!(
            "the cluster no longer remembers the erasures {} to {forgotten}, so everything is \
             copied again; prune the earlier backups, because they would restore those keys",
            last_known + 1
        ));
        topics.clear();
    }

    let mut new_erasures = Vec::new();
    for erasure in point.erasures.iter().filter(|erasure| erasure.is_complete()) {
        let is_new = erased.insert(ErasureId::from(erasure));
        if is_new {
            new_erasures.push(erasure);
        }
    }
    manifest.erased = erased;

    let mut earlier_topics: BTreeMap<_, _> = topics.into_iter().map(|it| (it.id, it)).collect();
    for topic in &mut manifest.topics {
        let Some(earlier) = earlier_topics.remove(&topic.id) else { continue };
        let tombstone_ms = topic.tombstone_ms.into_iter().chain(earlier.tombstone_ms).min();
        let partitions = topic.ids().zip(&mut topic.partitions).zip(earlier.partitions);
        for ((id, partition), earlier) in partitions {
            // The end of a partition without a leader is unknown, so keep the last known one.
            if (partition.is_missing || topic.is_excluded) && partition.end < earlier.end {
                *partition =
                    Partition { is_missing: partition.is_missing, ..empty_at_end(&earlier) };
                continue;
            }

            // A log's end moves backwards if the cluster's disks were replaced with an older copy.
            // The earlier objects may then hold records that the log no longer has.
            if partition.end < earlier.end {
                continue;
            }

            partition.copied_whole_at = earlier.copied_whole_at;
            partition.objects = earlier.objects;
            partition.objects.retain(|object| object.end > partition.log_start);
            // A compacted partition can only be copied as a whole, and retention may move its start
            // before every backup. Its trimmed records stay until the next whole copy is due.
            let is_deferred = tombstone_ms.is_some() && partition.log_start > earlier.log_start;
            if partition.log_start != earlier.log_start && !is_deferred {
                // The first object may lack the records below the earlier log start.
                let higher_start = partition.log_start.max(earlier.log_start);
                partition.discard(|object| object.start < higher_start);
            }

            let mut erasures = new_erasures.iter().filter(|it| it.topics.contains_key(&id.topic));
            if let Some(tombstone_ms) = tombstone_ms {
                let is_stale = may_miss_a_tombstone(partition, tombstone_ms, manifest.taken_at);
                if is_stale || erasures.next().is_some() {
                    partition.discard(|_| true);
                }
            } else {
                for erasure in erasures {
                    discard_erased(partition, id, erasure);
                }
                discard_small(partition);
            }
        }
    }
}

/// Whether compaction may have removed a tombstone whose key is in the partition's objects. A
/// restore would bring that key back.
fn may_miss_a_tombstone(partition: &Partition, tombstone_ms: u64, now: TimestampMs) -> bool {
    let Some(copied_at) = partition.copied_whole_at else { return true };
    // The age is negative if the clock was set back.
    let Ok(age_ms) = u64::try_from(now.get().saturating_sub(copied_at.get())) else { return true };
    age_ms >= WHOLE_COPY_AGE_MS_MAX.min(tombstone_ms / 2)
}

fn discard_erased(partition: &mut Partition, id: PartitionId, erasure: &Erasure) {
    if let Some((first, last)) = erasure.range(id) {
        partition.discard(|object| first < object.end && object.start <= last);
    }
}

fn discard_small(partition: &mut Partition) {
    let objects = &partition.objects;
    let small_count = objects.iter().rev().take_while(|it| it.bytes < SMALL_BYTES).count();
    if small_count >= SMALL_OBJECTS_MAX {
        let start = objects[objects.len() - small_count].start;
        partition.discard(|it| it.start >= start);
    }
}
