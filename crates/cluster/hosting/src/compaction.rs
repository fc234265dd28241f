//! Compaction: every replica rewrites its own sealed segments, on its own schedule.
//!
//! `quipu_segment::compaction` defines which records may be removed, and explains why replicas stay
//! equivalent. As in retention, ages are measured with `Node::trusted_time`, which checks this
//! node's clock against the clocks of other nodes.

use std::sync::Arc;
use std::time::Duration;

use quipu_metadata::TopicConfig;
use quipu_node::Node;
use quipu_node::metrics::DeletionReason;
use quipu_partition::CompactionRule;
use quipu_runtime::run_blocking;
use quipu_shard::Shard;
use quipu_types::{Offset, TimestampMs};

use crate::damage::Damages;

/// Maximum number of keys that a compaction round holds in memory, which takes about 50 MiB. A node
/// compacts one partition at a time.
pub const KEYS_MAX: usize = 1 << 20;

/// Compacts one shard's partitions periodically until cancelled.
pub(crate) async fn run(local: Arc<Node>, damages: Arc<Damages>, shard: Shard, interval: Duration) {
    loop {
        tokio::time::sleep(interval).await;
        // Tombstones are removed by age, so use the trusted time and not this node's clock alone.
        while let Some(now) = local.trusted_time() {
            let has_more = compact_partitions(&local, &damages, &shard, now).await;
            if !has_more {
                break;
            }
        }
    }
}

/// Runs one compaction round on each compacted partition. Returns whether any of them has more
/// work.
async fn compact_partitions(
    local: &Node,
    damages: &Damages,
    shard: &Shard,
    now: TimestampMs,
) -> bool {
    let image = local.image();
    let compacted = image
        .served_by(shard.id())
        // Skip moving partitions: a tombstone must not be removed if an older record of its key has
        // already been copied.
        .filter(|(id, topic)| {
            topic.config.cleanup.is_compacted() && !topic.moves.contains_key(&id.index)
        })
        .filter_map(|(partition, topic)| Some((shard.partition(partition)?, topic)));

    let mut has_more = false;
    for (handle, topic) in compacted {
        // Compact one partition at a time on the whole node, to bound memory use.
        let _guard = damages.rewrite_lock.lock().await;
        let partition = handle.id();
        if damages.is_replacing(partition) {
            continue;
        }

        // Keep tombstones while another replica is copying the partition piece by piece, because an
        // older record of the same key may already have been copied.
        let is_leased = damages.leases.is_leased(partition, local.clock.monotonic());
        let tombstone_ms = if is_leased { u64::MAX } else { topic.config.tombstone_ms };

        // Compaction must ignore records beyond the end of any backup's view. Read the partition's
        // end before the views: a view that is taken later cannot end below it.
        let end = handle.last_stable();
        let until = damages
            .views
            .last_stable(shard.id(), partition)
            .map_or(end, |view_end| view_end.min(end));
        let rule = rule(&topic.config, now, until, tombstone_ms);

        let result = run_blocking(move || handle.compact(rule))
            .await
            .unwrap_or_else(|lost| panic!("compact {partition}: {lost}"));
        let report = match result {
            Ok(report) => report,
            Err(error) => {
                tracing::warn!(topic = %topic.name, %partition, %error, "cannot compact the partition");
                continue;
            }
        };

        has_more |= report.has_more;
        if report.records > 0 {
            tracing::info!(topic = %topic.name, %partition, ?report, "compacted");
            if shard.is_ready_leader() {
                let metrics = local.metrics.topic(topic);
                metrics.count_deleted(DeletionReason::Compaction, report.records, report.bytes);
            }
        }
    }
    has_more
}

fn rule(
    config: &TopicConfig,
    now: TimestampMs,
    until: Offset,
    tombstone_ms: u64,
) -> CompactionRule {
    CompactionRule {
        until,
        now,
        lag_min_ms: config.compaction_lag_min_ms,
        lag_max_ms: config.compaction_lag_max_ms,
        tombstone_ms,
        keys_max: KEYS_MAX,
        joins: !config.cleanup.is_deleted(),
    }
}
