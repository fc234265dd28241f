//! The parameters of a run, derived from the seed before the run starts.

use std::time::Duration;

use quipu_runtime::Rng;

use super::plant::Plant;
use crate::commands::{one_in, pick};
use crate::l1::plan::{Plan as ClusterPlan, consensus, latency};
use crate::plan::Plan as StoragePlan;

/// Number of partitions per topic. They are assigned to shards round-robin, starting with the first
/// shard.
pub(super) const PARTITIONS: u32 = 2;

/// Clients and settings of one run.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(super) seed: u64,
    pub(crate) cluster: ClusterPlan,
    pub(super) topics: Vec<TopicPlan>,
    pub(super) groups: Vec<GroupPlan>,
    pub(super) producers: u64,
    /// Maximum number of outstanding batches per producer and partition.
    pub(super) window: usize,
    /// Maximum pause between two batches of a producer, in milliseconds.
    pub(super) think_ms: u64,
    /// Delivery timeout: how long a producer retries a batch.
    pub(super) delivery: Duration,
    pub(super) retention_interval: Duration,
    /// Maximum pause between two injected events other than node faults (see `trouble`), in
    /// milliseconds.
    pub(super) trouble_ms: u64,
}

/// A topic.
#[derive(Clone, Debug)]
pub(super) struct TopicPlan {
    pub(super) name: &'static str,
    pub(super) age_ms: Option<u64>,
    pub(super) bytes: Option<u64>,
    pub(super) segment_bytes: u64,
}

/// A consumer group.
#[derive(Clone, Debug)]
pub(super) struct GroupPlan {
    pub(super) name: &'static str,
    pub(super) topics: Vec<&'static str>,
    pub(super) members: u64,
    /// Whether the group uses static membership.
    pub(super) is_static: bool,
    pub(super) is_range: bool,
    pub(super) session_ms: u32,
    pub(super) commit_interval: Duration,
    /// Number of records that a member processes concurrently.
    pub(super) concurrency: usize,
    /// Maximum time to process one record, in milliseconds.
    pub(super) handle_ms: u64,
    /// Maximum pause between two faults of a member, in milliseconds.
    pub(super) fault_pause_max_ms: u64,
}

impl Plan {
    /// Whether the topics have queues, and partitions move. This is so for every fourth seed.
    pub(super) const fn has_queues(&self) -> bool {
        self.seed % 4 == 3
    }

    /// Whether the queues also have hot keys, delays and an operator. Only half of them do, because
    /// cancellations make nodes refresh their metadata, which hides the faults of stale images.
    pub(super) const fn has_waits(&self) -> bool {
        self.seed % 8 == 7
    }

    /// Whether there is also a store, whose partitions move.
    pub(super) const fn has_store(&self) -> bool {
        self.seed % 8 == 6
    }

    /// Whether records are large, and leaders compress them with a codec that keeps changing.
    pub(super) const fn has_compression(&self) -> bool {
        self.seed % 8 == 5
    }

    pub(super) fn draw(seed: u64, rng: &mut Rng) -> Self {
        let cluster = cluster(rng);
        let is_limited = one_in(rng, 2);
        let topics = vec![topic(rng, "orders", is_limited), topic(rng, "mail", true)];
        let groups =
            vec![group(rng, "billing", &["orders", "mail"]), group(rng, "audit", &["mail"])];
        let mut plan = Self {
            seed,
            cluster,
            topics,
            groups,
            producers: 1 + rng.below(3),
            window: usize::try_from(1 + rng.below(32)).expect("the value is small"),
            think_ms: pick(rng, &[60, 150, 400]),
            delivery: Duration::from_millis(pick(rng, &[1_500, 6_000, 120_000])),
            retention_interval: Duration::from_millis(pick(rng, &[500, 1_500])),
            trouble_ms: pick(rng, &[1_500, 4_000]),
        };
        if plan.has_queues() || plan.has_store() {
            // A move needs a second shard, and slow members would only keep idle receivers running.
            plan.cluster.storage.shards = 2;
            plan.groups.iter_mut().for_each(|group| group.handle_ms = 20);
        }
        if plan.has_waits() {
            // Retention would hide a record that a queue has lost.
            plan.topics[0] = topic(rng, "orders", false);
        }
        plan
    }
}

/// Whether the run of a seed has the feature in which a bug is planted.
pub(crate) fn has_feature_of(seed: u64, plant: Plant) -> bool {
    let plan = Plan::draw(seed, &mut Rng::seeded(seed));
    match plant {
        Plant::QueuesNotInstalled | Plant::LockIsUnchecked | Plant::SyncIsUnconfirmed => {
            plan.has_queues()
        }
        Plant::CancelIsIgnored | Plant::DueIsEarly | Plant::SweepSkips => plan.has_waits(),
        Plant::SlotIsUnchecked | Plant::SlotsNotInstalled | Plant::StreamReadIsUnconfirmed => {
            plan.has_store()
        }
        Plant::CommitsAreUnfenced
        | Plant::EpochStays
        | Plant::GrantedEarly
        | Plant::CommitAnsweredEarly
        | Plant::ReadWithoutQuorum
        | Plant::FetchSkips
        | Plant::RetryHasNewOffset
        | Plant::TrimIsIgnored
        | Plant::GroupsNotInSnapshot
        | Plant::UnknownIsSentAnew
        | Plant::CommitsUnhandled
        | Plant::KeepsWhatItLetGo
        | Plant::ResumesWhereItWas
        | Plant::SkipsInSilence
        | Plant::EpochIsReused
        | Plant::LostStreamHasNoEffect
        | Plant::ResultsAreSwapped
        | Plant::AckedBeforeCommit
        | Plant::PositionIsIgnored
        | Plant::RetentionFollowsTheWall => true,
    }
}

fn cluster(rng: &mut Rng) -> ClusterPlan {
    let shards = pick(rng, &[1, 2, 2]);
    ClusterPlan {
        nodes: 3,
        storage: StoragePlan { shards, ..StoragePlan::draw(rng) },
        consensus: consensus(rng),
        latency: latency(rng),
        load: Duration::from_millis(10_000 + rng.below(15_000)),
        clients: 0,
        think_ms: 1,
        fault_pause_ms: pick(rng, &[1_500, 4_000, 10_000]),
        checkpoint_ms: pick(rng, &[400, 2_000]),
        has_last_blackout: one_in(rng, 3),
        moves: None,
    }
}

fn topic(rng: &mut Rng, name: &'static str, is_limited: bool) -> TopicPlan {
    let (age_ms, bytes) = match rng.below(3) {
        _ if !is_limited => (None, None),
        0 => (Some(pick(rng, &[3_000, 8_000])), None),
        1 => (None, Some(pick(rng, &[500, 4_000]))),
        _ => (Some(pick(rng, &[3_000, 8_000])), Some(pick(rng, &[500, 4_000]))),
    };
    TopicPlan { name, age_ms, bytes, segment_bytes: pick(rng, &[400, 1_500, 6_000]) }
}

fn group(rng: &mut Rng, name: &'static str, topics: &[&'static str]) -> GroupPlan {
    GroupPlan {
        name,
        topics: topics.to_vec(),
        members: 1 + rng.below(3),
        is_static: one_in(rng, 3),
        is_range: one_in(rng, 2),
        session_ms: 6_000,
        commit_interval: Duration::from_millis(pick(rng, &[200, 1_000, 3_000])),
        concurrency: usize::try_from(1 + rng.below(6)).expect("the value is small"),
        handle_ms: pick(rng, &[20, 100, 600]),
        fault_pause_max_ms: pick(rng, &[8_000, 20_000]),
    }
}
