//! How a command may change the metadata. Debug builds check this at every command.

use std::collections::BTreeSet;

use quipu_types::{ClusterId, FormatLevel, MetadataVersion};

use super::State;
use crate::image::ShardRecord;

/// The counters and sizes of a state. Taking them scans no topics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Summary {
    version: MetadataVersion,
    visible: Visible,
    is_formed: bool,
    shards: usize,
    are_shards_valid: bool,
    slices: usize,
    next_shard: u32,
    next_replica: u64,
    last_schema: u32,
}

/// A summary of what readers see in the image. A command that changes it must also change the
/// image's version, because an image is published only if its version differs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Visible {
    cluster: ClusterId,
    level: FormatLevel,
    nodes: usize,
    removed: usize,
    expelled: usize,
    topics: usize,
    partitions: usize,
    partitions_moving: usize,
    policies: usize,
}

impl Summary {
    pub(super) fn of(state: &State) -> Self {
        let image = &state.image;
        Self {
            version: image.version,
            visible: Visible {
                cluster: image.cluster,
                level: image.level,
                nodes: image.nodes.len(),
                removed: image.removed.len(),
                expelled: image.expelled.len(),
                topics: image.topics.len(),
                partitions: image.partitions_total(),
                partitions_moving: image.partitions_moving(),
                policies: image.policies.len(),
            },
            is_formed: image.is_formed(),
            shards: image.shards.len(),
            are_shards_valid: image.shards.values().all(|record| is_valid_shard(state, record)),
            slices: image.coordinator_shards.len(),
            next_shard: state.next_shard,
            next_replica: state.next_replica,
            last_schema: image.schemas.last_id,
        }
    }

    /// Asserts the invariants of the entry `version`, which led from `self` to `after`.
    pub(super) fn check_transition(self, after: Self, version: MetadataVersion, is_refused: bool) {
        let old = self.visible;
        let new = after.visible;

        if is_refused {
            debug_assert_eq!(after, self, "a refusal has no effect");
        }
        if after.version != version {
            debug_assert_eq!(after.version, self.version, "a version is the index of its entry");
            debug_assert_eq!(new, old, "a visible change has a new version");
        }
        if self.is_formed {
            debug_assert_eq!(new.cluster, old.cluster, "a cluster is formed once");
            debug_assert!(new.level >= old.level, "the format level never falls");
        }

        // A stored state may have invalid shard records, because loading checks less than
        // `is_valid_shard`. So assert only that a command keeps valid records valid.
        if self.are_shards_valid {
            debug_assert!(after.are_shards_valid, "the record of every shard stays valid");
        }

        debug_assert!(after.next_shard >= self.next_shard, "shard ids are never reused");
        debug_assert!(
            after.shards <= self.shards || after.next_shard > self.next_shard,
            "a new shard has a new id"
        );
        debug_assert!(after.next_replica >= self.next_replica, "replica ids are never reused");
        debug_assert!(after.last_schema >= self.last_schema, "schema ids are never reused");

        debug_assert!(new.removed >= old.removed, "a removed node stays removed");
        debug_assert!(new.expelled >= old.expelled, "an expelled node stays expelled");
        debug_assert!(
            self.slices == 0 || after.slices == self.slices,
            "consumer groups stay on their shards"
        );
        debug_assert!(
            new.partitions >= old.partitions || new.topics < old.topics,
            "partitions are deleted only with their topic"
        );
    }
}

/// Whether a shard's record is consistent. Starting a move, settling it and rebuilding a node all
/// rely on these conditions.
fn is_valid_shard(state: &State, record: &ShardRecord) -> bool {
    let target_nodes: BTreeSet<_> = record.replicas.iter().map(|(_, node)| node).collect();
    let all_replicas = || record.replicas.iter().chain(&record.leaving);

    let has_all_replicas = record.replicas.len() == usize::from(record.replication_factor);
    let has_distinct_nodes = target_nodes.len() == record.replicas.len();
    let is_no_target_leaving =
        record.leaving.iter().all(|replica| !record.replicas.contains(replica));
    let are_ids_allocated = all_replicas().all(|(id, _)| id.get() < state.next_replica);
    let are_nodes_registered = all_replicas().all(|(_, node)| state.image.nodes.contains_key(node));
    has_all_replicas
        && has_distinct_nodes
        && is_no_target_leaving
        && are_ids_allocated
        && are_nodes_registered
}
