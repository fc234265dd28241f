//! Retention deletes old records. The leader of a shard decides on the new log start, which is then
//! replicated.
//!
//! `quipu_partition::retention` defines what may be deleted. Ages are measured with
//! `Node::trusted_time`. If a consumer group had not read the deleted records, its coordinator
//! reports this in the group's metrics.
//!
//! Deletion by age waits for the partition's floor for a bounded time. Deletion by size never waits.
//! Neither passes a held stream.

pub(crate) mod stores;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use quipu_metadata::{Image, TopicConfig};
use quipu_node::metrics::DeletionReason;
use quipu_node::{ColdReader, Node};
use quipu_partition::retention::{CatalogUse, Cut, Limits, SealRule};
use quipu_partition::{Floor, PartitionHandle, ReadError, Wait};
use quipu_runtime::{Deadline, run_blocking};
use quipu_shard::{PartitionControl, Shard};
use quipu_types::limits::TIMESTAMP_AHEAD_MS_MAX;
use quipu_types::{Offset, PartitionId, TimestampMs};

use crate::reconcile;
use stores::StreamFloor;

/// Maximum number of a partition's segments that one pass deletes by age. This is more than any
/// partition fills between passes. It is also few enough that, if the clocks are wrong, an operator
/// can notice before all data is deleted.
const AGED_SEGMENTS_MAX: usize = 16;
/// The same for archived objects, of which a segment fills several.
const AGED_OBJECTS_MAX: usize = 80;

/// Number of partitions of a shard whose catalogs are loaded at once.
const CATALOG_LOADS_MAX: usize = 8;
/// How long a pass waits for all its catalogs. The next pass finds those that arrive later.
const CATALOG_TIMEOUT: Duration = Duration::from_secs(15);

/// A segment is never sealed for compaction before it has this age, because every new segment adds
/// files. Unit: milliseconds.
const COMPACTED_AGE_MIN_MS: u64 = 10_000;

/// Number of partitions of a shard whose cancellations are renewed at once.
const RENEWALS_MAX: usize = 16;

/// The end offset of each partition, and since when it has been unchanged. This gives an age to
/// records that have no usable timestamps.
type IdleSince = BTreeMap<PartitionId, (Offset, TimestampMs)>;

/// Applies retention to one shard periodically until cancelled.
pub(crate) async fn run(
    local: Arc<Node>,
    shard: Shard,
    streams: Arc<StreamFloor>,
    interval: Duration,
) {
    let mut idle_since = IdleSince::new();
    loop {
        tokio::time::sleep(interval).await;
        if !shard.is_ready_leader() {
            idle_since.clear();
        } else if let Some(now) = local.trusted_time() {
            enforce_limits(&local, &shard, &streams, now, &mut idle_since).await;
        }
    }
}

/// Trims the partitions of a shard according to their retention limits. An active segment is sealed
/// first if that allows records to be deleted. Normally a write seals the segment, but a full disk
/// rejects writes.
async fn enforce_limits(
    local: &Node,
    shard: &Shard,
    streams: &StreamFloor,
    now: TimestampMs,
    idle_since: &mut IdleSince,
) {
    let image = local.image();
    let partitions = partitions_with_rules(&image, shard);
    let previous = std::mem::take(idle_since);
    for (handle, _) in &partitions {
        let end = handle.progress().high_watermark();
        let since = match previous.get(&handle.id()) {
            Some(&(previous_end, since)) if previous_end == end => since,
            _ => now,
        };
        idle_since.insert(handle.id(), (end, since));
    }
    if partitions.is_empty() {
        return;
    }

    let mut checks = Vec::new();
    for (handle, rules) in partitions {
        let idle_since = idle_since.get(&handle.id()).map(|(_, since)| *since);
        checks.push(Check { handle, rules, now, idle_since });
    }

    // The partitions that need the bucket go last, so that the others do not wait for it.
    let mut decided = decide_all(checks, CatalogUse::Entries).await;
    let cold = std::mem::take(&mut decided.cold);
    Box::pin(apply(local, shard, streams, decided)).await;

    if !cold.is_empty() {
        let mut decided = decide_with_catalogs(local, &cold).await;
        let unavailable = std::mem::take(&mut decided.cold);
        Box::pin(apply(local, shard, streams, decided)).await;

        // Retention must also bound the disk usage during an outage of the bucket.
        let decided = decide_all(unavailable, CatalogUse::Summary).await;
        Box::pin(apply(local, shard, streams, decided)).await;
    }
}

async fn apply(local: &Node, shard: &Shard, streams: &StreamFloor, decided: Decisions) {
    let Decisions { actions, store_trims, .. } = decided;

    // The other topics go first, so that they do not wait for the index of a store.
    execute(local, shard, actions).await;
    let checks = Vec::from_iter(store_trims.into_iter().map(|trim| trim.checked(streams)));
    let checked = join_all(checks).await;
    let actions = BTreeMap::from_iter(checked.into_iter().flatten());
    execute(local, shard, actions).await;
}

async fn execute(local: &Node, shard: &Shard, mut actions: BTreeMap<PartitionId, RetentionAction>) {
    Box::pin(renew_cancellations(local, shard, &mut actions)).await;

    let image = local.image();
    let commands = commands_for(local, &actions).await;
    for command in reconcile::send_commands(local, shard, commands).await {
        let partition = command.partition();
        let topic = image.topic_by_id(&partition.topic);
        let cut = actions.get(&partition).and_then(|action| action.cut());
        let (Some(topic), Some(cut)) = (topic, cut) else { continue };

        tracing::info!(topic = %topic.name, %partition, ?cut, "deleted old records");
        let gaps = shard.partition(partition).map(|handle| handle.gaps()).unwrap_or_default();
        let (records_by_age, records_by_size) = cut.records_outside(&gaps);
        let metrics = local.metrics.topic(topic);
        metrics.count_deleted(DeletionReason::Age, records_by_age, cut.bytes_by_age);
        metrics.count_deleted(DeletionReason::Size, records_by_size, cut.bytes_by_size);
    }
}

/// Shortens the trims whose cancellations cannot all be renewed in this pass.
async fn renew_cancellations(
    local: &Node,
    shard: &Shard,
    actions: &mut BTreeMap<PartitionId, RetentionAction>,
) {
    let deadline = local.commit_deadline();
    let mut renewals = Vec::new();
    for (&partition, action) in &*actions {
        if let Some(cut) = action.cut() {
            let skips_damage = cut.records_by_size > 0;
            let renewing = local.renew_cancellations(partition, cut.to, skips_damage, deadline);
            renewals.push(async move { (partition, renewing.await) });
        }
    }

    let mut results = futures::stream::iter(renewals).buffer_unordered(RENEWALS_MAX).boxed();
    while let Some((partition, result)) = results.next().await {
        if let Err(reason) = result {
            tracing::warn!(%partition, %reason, "retention waits until cancellations are copied");
            let part = actions.remove(&partition).and_then(|it| renewed_part(shard, partition, it));
            actions.extend(part.map(|action| (partition, action)));
        }
    }
}

/// A partition that grows during each pass would never be trimmed if a trim had to be whole.
fn renewed_part(
    shard: &Shard,
    partition: PartitionId,
    mut action: RetentionAction,
) -> Option<RetentionAction> {
    let handle = shard.partition(partition)?;
    if let Some(cut) = action.cut_mut() {
        let log_start = handle.progress().log_start();
        let end = handle.queues().borrow().unrenewed(log_start..cut.to).start.min(cut.to);
        *cut = cut.below(end, handle.retained_bytes_between(end, cut.to))?;
    }
    Some(action)
}

async fn commands_for(
    local: &Node,
    actions: &BTreeMap<PartitionId, RetentionAction>,
) -> Vec<PartitionControl> {
    // A stale image could lack a new queue. Without a confirmation, those trims wait for a later pass.
    let needs_queues = actions.values().any(|it| matches!(it, RetentionAction::TrimUnlessHeld(_)));
    let is_confirmed = needs_queues && local.confirm_image(local.commit_deadline()).await;
    let image = local.image();

    let commands = actions.iter().filter_map(|(&partition, action)| match action {
        RetentionAction::Trim(cut) => Some(PartitionControl::Trim { partition, to: cut.to }),
        RetentionAction::TrimUnlessHeld(cut) if is_confirmed => {
            let declared = image.topic_by_id(&partition.topic)?.queue_starts(partition.index);
            Some(PartitionControl::TrimUnlessHeld { partition, to: cut.to, declared })
        }
        RetentionAction::TrimUnlessHeld(_) => None,
        RetentionAction::Seal => Some(PartitionControl::Cut { partition }),
    });
    commands.collect()
}

/// The retention action for a partition.
#[derive(Clone, Copy)]
enum RetentionAction {
    Trim(Cut),
    /// Apply checks the floor again, because a queue may be created or reset in the meantime.
    TrimUnlessHeld(Cut),
    Seal,
}

impl RetentionAction {
    fn cut(mut self) -> Option<Cut> {
        self.cut_mut().copied()
    }

    const fn cut_mut(&mut self) -> Option<&mut Cut> {
        match self {
            Self::Trim(cut) | Self::TrimUnlessHeld(cut) => Some(cut),
            Self::Seal => None,
        }
    }
}

/// A trim of a store, before its streams are consulted.
struct StoreTrim {
    handle: PartitionHandle,
    action: RetentionAction,
    /// Where the trim would end without [`AGED_SEGMENTS_MAX`].
    expired_to: Offset,
}

impl StoreTrim {
    async fn checked(self, streams: &StreamFloor) -> Option<(PartitionId, RetentionAction)> {
        let Self { handle, mut action, expired_to } = self;
        if let Some(cut) = action.cut_mut() {
            *cut = stores::unheld_part(streams, &handle, *cut, expired_to).await?;
        }
        Some((handle.id(), action))
    }
}

/// A partition's retention limits, and the rule for sealing its segments to enforce them.
#[derive(Clone, Copy)]
struct Rules {
    limits: Limits,
    seal: Option<SealRule>,
    /// How much longer the records from the floor on are kept.
    wait_ms: u64,
    floor: Option<Floor>,
    is_store: bool,
}

impl Rules {
    fn wait(self) -> Option<Wait> {
        self.floor.map(|floor| Wait { floor, extra_ms: self.wait_ms })
    }
}

/// The partitions of a shard, with their retention rules.
fn partitions_with_rules(image: &Image, shard: &Shard) -> Vec<(PartitionHandle, Rules)> {
    let mut partitions = Vec::new();
    for (partition, topic) in image.served_by(shard.id()) {
        let Some(handle) = shard.partition(partition) else { continue };
        let mut rules = rules(&image.effective(topic));
        if let Some(bytes) = &mut rules.limits.bytes {
            *bytes = bytes.saturating_add(handle.queues().borrow().renewed_bytes());
        }
        if rules.wait_ms > 0 {
            rules.floor = handle.floor(&topic.queue_starts(partition.index));
        }
        if topic.moves.contains_key(&partition.index) {
            // Do not seal segments of a moving partition, because the move determines where its
            // files end.
            rules.seal = None;
        }
        partitions.push((handle, rules));
    }
    partitions
}

fn rules(config: &TopicConfig) -> Rules {
    let limits = if config.cleanup.is_deleted() {
        let ahead_ms = config.timestamp_ahead_max_ms;
        Limits { age_ms: config.retention_ms, bytes: config.retention_bytes, ahead_ms }
    } else {
        // A future timestamp must not delay compaction, which merges the small segments again.
        Limits { ahead_ms: TIMESTAMP_AHEAD_MS_MAX.unsigned_abs(), ..Limits::default() }
    };

    let is_compacted = config.cleanup.is_compacted();
    let needs_sealed_segments = is_compacted || config.is_archived;
    let age_ms = (needs_sealed_segments || limits.age_ms.is_some()).then(|| segment_age_ms(config));
    // Without a retention limit, sealing frees nothing except manually trimmed records.
    let has_limit = needs_sealed_segments || !limits.is_unlimited();
    let segment_bytes = if has_limit { config.segment_bytes_in_effect() } else { u64::MAX };
    let bytes = segment_bytes.min(limits.bytes.unwrap_or(u64::MAX));
    let seal = Some(SealRule { bytes, age_ms, ahead_ms: limits.ahead_ms });

    let wait_ms = config.lifetime().held_ms().unwrap_or(0) - limits.age_ms.unwrap_or(0);
    Rules { limits, seal, wait_ms, floor: None, is_store: config.is_store }
}

/// The age at which a segment is sealed if it no longer receives writes.
pub(crate) fn segment_age_ms(config: &TopicConfig) -> u64 {
    if config.cleanup.is_compacted() {
        config.segment_ms.min(config.compaction_lag_max_ms.max(COMPACTED_AGE_MIN_MS))
    } else {
        config.segment_ms
    }
}

/// The check of one partition in one pass.
#[derive(Clone)]
struct Check {
    handle: PartitionHandle,
    rules: Rules,
    now: TimestampMs,
    idle_since: Option<TimestampMs>,
}

enum Decision {
    Final(Option<RetentionAction>),
    StoreTrim(Box<StoreTrim>),
}

impl Check {
    fn decide(&self, catalog_use: CatalogUse) -> Result<Decision, ReadError> {
        let Some(action) = self.action(catalog_use)? else { return Ok(Decision::Final(None)) };
        let Some(cut) = action.cut().filter(|_| self.rules.is_store) else {
            return Ok(Decision::Final(Some(action)));
        };

        let whole = self.cut(usize::MAX, catalog_use);
        let expired_to = whole.ok().flatten().unwrap_or(cut).to;
        let trim = StoreTrim { handle: self.handle.clone(), action, expired_to };
        Ok(Decision::StoreTrim(Box::new(trim)))
    }

    fn action(&self, catalog_use: CatalogUse) -> Result<Option<RetentionAction>, ReadError> {
        let Self { handle, rules, now, .. } = self;
        let has_objects = handle.archive().end() > handle.progress().log_start();
        let aged_max = if has_objects { AGED_OBJECTS_MAX } else { AGED_SEGMENTS_MAX };

        if let Some(cut) = self.cut(aged_max, catalog_use)? {
            let passes_floor = rules.floor.is_some_and(|floor| floor.offset < cut.to);
            if rules.wait_ms == 0 || cut.records_by_size > 0 || passes_floor {
                return Ok(Some(RetentionAction::Trim(cut)));
            }
            return Ok(Some(RetentionAction::TrimUnlessHeld(cut)));
        }
        if let Some(rule) = rules.seal
            && handle.wants_seal(rule, *now)?
        {
            return Ok(Some(RetentionAction::Seal));
        }
        Ok(None)
    }

    fn cut(&self, aged_max: usize, catalog_use: CatalogUse) -> Result<Option<Cut>, ReadError> {
        let Self { handle, rules, now, idle_since } = self;
        handle.retention_cut(rules.limits, rules.wait(), *now, *idle_since, aged_max, catalog_use)
    }
}

#[derive(Default)]
struct Decisions {
    actions: BTreeMap<PartitionId, RetentionAction>,
    store_trims: Vec<StoreTrim>,
    /// The checks that lacked their catalog.
    cold: Vec<Check>,
}

impl Decisions {
    fn add(&mut self, check: &Check, result: Result<Decision, ReadError>) {
        let partition = check.handle.id();
        match result {
            Ok(Decision::StoreTrim(trim)) => self.store_trims.push(*trim),
            Ok(Decision::Final(action)) => {
                check.handle.set_held_by_stream(None);
                self.actions.extend(action.map(|action| (partition, action)));
            }
            Err(ReadError::Cold(_)) => self.cold.push(check.clone()),
            Err(ReadError::Archive(error)) => {
                tracing::warn!(%partition, %error, "retention is delayed without the catalog");
                self.cold.push(check.clone());
            }
            Err(error) => {
                tracing::warn!(%partition, %error, "the age of a partition cannot be read");
            }
        }
    }
}

/// Never waits for the bucket.
async fn decide_all(checks: Vec<Check>, catalog_use: CatalogUse) -> Decisions {
    // Determining the age of an active segment may require a disk read.
    let job = run_blocking(move || {
        let mut decided = Decisions::default();
        for check in &checks {
            decided.add(check, check.decide(catalog_use));
        }
        decided
    });
    // If the job is lost, nothing is deleted before the next pass.
    job.await.unwrap_or_default()
}

async fn decide_with_catalogs(local: &Node, checks: &[Check]) -> Decisions {
    let reader = ColdReader::random("retention");
    let deadline = Some(Deadline::after(&local.clock, CATALOG_TIMEOUT));

    let mut decided = Decisions::default();
    for part in checks.chunks(CATALOG_LOADS_MAX) {
        let mut reads = Vec::new();
        for check in part {
            let check = check.clone();
            reads.push(local.read(&reader, deadline, move || check.decide(CatalogUse::Entries)));
        }

        let results = join_all(reads).await;
        for (check, result) in part.iter().zip(results) {
            decided.add(check, result);
        }
    }
    decided
}

#[cfg(test)]
mod tests {
    use quipu_metadata::Setting;

    use super::*;

    #[test]
    fn segments_of_a_compacted_topic_are_sealed_in_time_for_compaction() {
        let ages = |cleanup: &str, lag: &str| {
            let mut config = TopicConfig::default();
            for (key, value) in
                [("cleanup-policy", cleanup), ("compaction-lag-max", lag), ("segment-time", "1m")]
            {
                config.set(&Setting::parse(key, value).unwrap());
            }
            (segment_age_ms(&config), rules(&config).seal.and_then(|rule| rule.age_ms))
        };
        assert_eq!(ages("compact", "90s"), (60_000, Some(60_000)));
        assert_eq!(ages("compact", "20s"), (20_000, Some(20_000)));
        assert_eq!(
            ages("compact,delete", "1s"),
            (10_000, Some(10_000)),
            "the age has a lower bound, because each segment adds files"
        );
        assert_eq!(ages("delete", "20s").0, 60_000);
    }
}
