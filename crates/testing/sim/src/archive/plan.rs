//! The topics, and the parameters that a seed determines before a run starts.

use std::time::Duration;

use quipu_consensus::Config;
use quipu_metadata::Setting;
use quipu_runtime::Rng;
use quipu_types::{PartitionId, PartitionIndex, TopicId, TopicName};

use crate::commands::{one_in, pick};
use crate::l1::net::NetworkLatency;
use crate::l1::plan::{Moves, Plan as ClusterPlan, consensus, latency};
use crate::plan::Plan as StoragePlan;

pub(super) const EVENTS: Topic =
    Topic { id: TopicId::from_bytes([1; 16]), name: "events", partition_count: 3 };
/// Every run deletes this topic.
pub(super) const SCRATCH: Topic =
    Topic { id: TopicId::from_bytes([2; 16]), name: "scratch", partition_count: 1 };
pub(super) const REPLICATION: u8 = 3;
/// Only backdated records expire during a run.
pub(super) const RETENTION_MS: u64 = 86_400_000;

#[derive(Clone, Copy)]
pub(super) struct Topic {
    pub(super) id: TopicId,
    name: &'static str,
    pub(super) partition_count: u32,
}

impl Topic {
    pub(super) fn name(self) -> TopicName {
        TopicName::new(self.name).expect("the topic name is valid")
    }

    pub(super) fn partitions(self) -> impl Iterator<Item = PartitionId> {
        let indexes = (0..self.partition_count).map(PartitionIndex::new);
        indexes.map(move |index| PartitionId::new(self.id, index))
    }
}

/// There are only four, because a checkpoint of more would use threads.
pub(super) fn all_partitions() -> Vec<PartitionId> {
    EVENTS.partitions().chain(SCRATCH.partitions()).collect()
}

/// The sizes and speeds of one run.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(super) cluster: ClusterPlan,
    pub(crate) check_interval: Duration,
    pub(crate) cache_bytes: usize,
    pub(super) object_bytes: usize,
    pub(super) block_bytes: usize,
    pub(super) section_entries: usize,
    local_limit: Setting,
    /// One in this many requests to the bucket has a fault.
    pub(super) fault_one_in: u64,
    /// Whether a copy of the disks is started at the end.
    pub(super) has_copy: bool,
}

impl Plan {
    pub(super) fn draw(seed: u64, rng: &mut Rng) -> Self {
        let local_limit = if one_in(rng, 3) {
            Setting::LocalRetentionTime(Some(1_000))
        } else {
            Setting::LocalRetentionBytes(Some(0))
        };

        Self {
            cluster: cluster(rng),
            check_interval: Duration::from_millis(pick(rng, &[250, 400])),
            cache_bytes: pick(rng, &[0, 4_000, 1 << 20]),
            object_bytes: pick(rng, &[600, 2_000, 8_000]),
            block_bytes: pick(rng, &[100, 700]),
            section_entries: pick(rng, &[1, 2, 4]),
            local_limit,
            fault_one_in: pick(rng, &[6, 15, 50]),
            has_copy: seed.is_multiple_of(3),
        }
    }

    pub(super) fn topic_settings(&self) -> Vec<Setting> {
        let retention = Setting::RetentionTime(Some(RETENTION_MS));
        vec![Setting::Archive(true), retention, self.local_limit.clone()]
    }
}

/// Has fewer faults than L1, because a process sweeps only after twelve check intervals.
fn cluster(rng: &mut Rng) -> ClusterPlan {
    ClusterPlan {
        nodes: 4,
        storage: StoragePlan { shards: 2, ..StoragePlan::draw(rng) },
        consensus: Config { entries_kept: pick(rng, &[4, 8, 24]), ..consensus(rng) },
        latency: NetworkLatency { spike_one_in: pick(rng, &[0, 0, 400]), ..latency(rng) },
        load: Duration::from_millis(12_000 + rng.below(6_000)),
        clients: 0,
        think_ms: pick(rng, &[40, 120]),
        fault_pause_ms: pick(rng, &[2_000, 4_000, 8_000]),
        checkpoint_ms: pick(rng, &[400, 2_000]),
        has_last_blackout: true,
        moves: Some(Moves { pause_ms: pick(rng, &[3_000, 8_000]), is_grown: false }),
    }
}
