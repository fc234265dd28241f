//! Measures the lag of the consumer groups of one shard, for metrics and for `Cluster.Summary`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use metrics::{Counter, Gauge, counter, gauge};
use quipu_group_state::{Group, GroupName};
use quipu_metadata::TopicRecord;
use quipu_node::Known;
use quipu_runtime::{Deadline, grid};
use quipu_shard::Shard;
use quipu_types::dead_letters::{self, Settled};
use quipu_types::{Offset, OffsetGaps, PartitionId, ShardId, TimestampMs, TopicId};

use crate::admin::positions;
use crate::classic::{ClassicView, Leadership};
use crate::lag::{ReaderLag, reader_lags};
use crate::measured::{MeasuredGroup, MeasuredGroups, MeasuredLag};
use crate::session::Overdue;
use crate::{Coordinator, LiveGroup, LiveGroups};

/// Leadership poll interval.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often the groups are measured.
const MEASURE_INTERVAL: Duration = Duration::from_secs(5);
/// For this long after a request for the measurements, the groups are measured at every poll.
const WATCHED_FOR: Duration = Duration::from_secs(15);
/// Limits the additional measurements during [`WATCHED_FOR`] to `1 / WATCHED_SHARE_DIVISOR` of the
/// time, so that slow measurements do not run back to back.
const WATCHED_SHARE_DIVISOR: u32 = 10;
/// Timeout for one measurement of all groups.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(10);

const LAG: &str = "quipu_group_lag_messages";
const LAG_SECONDS: &str = "quipu_group_lag_seconds";
const MEMBERS: &str = "quipu_group_members";
const COMMITTED: &str = "quipu_group_committed_offset";
const REBALANCES: &str = "quipu_group_rebalances_total";
const UNREAD: &str = "quipu_group_unread_deleted_total";
const REMOVED: &str = "quipu_group_members_removed_total";
const DEAD_LETTERS: &str = "quipu_dlq_messages";

/// Registers the metric descriptions.
pub fn describe() {
    use metrics::{Unit, describe_counter, describe_gauge};
    describe_gauge!(
        LAG,
        Unit::Count,
        "Records that a group has yet to read, by group and topic. For a compacted topic this is \
         an upper bound."
    );
    describe_gauge!(
        LAG_SECONDS,
        Unit::Seconds,
        "Age of the oldest unread record, by group and topic."
    );
    describe_gauge!(MEMBERS, Unit::Count, "Members, by group.");
    describe_gauge!(COMMITTED, Unit::Count, "Stored positions, summed by group and topic.");
    describe_counter!(REBALANCES, Unit::Count, "How often the assignment was computed, by group.");
    describe_counter!(
        UNREAD,
        Unit::Count,
        "Records that were removed before they were read, by group."
    );
    describe_counter!(
        REMOVED,
        Unit::Count,
        "Members that the coordinator removed, by reason: silent, disconnected, not-released."
    );
    describe_gauge!(DEAD_LETTERS, Unit::Count, "Dead letters that are not settled, by topic.");
    crate::transactions::describe();
    for why in Overdue::ALL {
        counter!(REMOVED, "reason" => why.name()).increment(0);
    }
}

impl Overdue {
    /// Counts a member that was removed for this reason.
    pub(crate) fn count(self) {
        counter!(REMOVED, "reason" => self.name()).increment(1);
    }
}

impl Coordinator {
    /// Makes measurements more frequent for a while.
    pub fn measure_often(&self) {
        self.measurements.lock().watched_until = self.node.clock.monotonic() + WATCHED_FOR;
    }

    /// The groups of those shards that have been measured in their current term.
    pub fn measured<'a>(
        &self,
        shards: impl Iterator<Item = &'a Shard>,
    ) -> BTreeMap<ShardId, Arc<MeasuredGroups>> {
        let measurements = self.measurements.lock();
        let mut current = BTreeMap::new();
        for shard in shards {
            if let Some((term, groups)) = measurements.shards.get(&shard.id())
                && *term == Leadership::of(shard).term
            {
                current.insert(shard.id(), Arc::clone(groups));
            }
        }
        current
    }
}

/// Measures a shard's groups while this node is the leader, until cancelled. Slow responses from
/// other nodes delay only the next measurement.
pub(crate) async fn run(coordinator: Arc<Coordinator>, shard: Shard) {
    let mut meter = Meter {
        coordinator,
        shard,
        last_run: None,
        groups: BTreeMap::new(),
        counted_losses: BTreeMap::new(),
    };
    loop {
        grid::sleep(POLL_INTERVAL).await;
        meter.tick().await;
    }
}

struct Meter {
    coordinator: Arc<Coordinator>,
    shard: Shard,
    /// `None` while this node does not lead.
    last_run: Option<Run>,
    groups: BTreeMap<GroupName, GroupMeter>,
    /// The `counted_losses` of each group's meter, saved when this node lost leadership. Each value
    /// is the log start up to which the records that were deleted unread have been counted. This
    /// node's counters still include those records, so it must not count them again if it regains
    /// leadership.
    counted_losses: BTreeMap<GroupName, BTreeMap<PartitionId, Offset>>,
}

/// One measurement of all groups.
#[derive(Clone, Copy)]
struct Run {
    /// On the monotonic clock.
    started_at: Duration,
    duration: Duration,
}

/// The state of a group that one measurement needs.
#[derive(Default)]
struct Sample {
    members: usize,
    rebalances: u64,
    positions: BTreeMap<PartitionId, Option<Offset>>,
    /// Only for the group that records settled dead letters: the settled records beyond its
    /// positions.
    settled: BTreeMap<PartitionId, Settled>,
}

/// The metric series of one group. They are exported only while this value exists, so a node
/// reports nothing for a group that was deleted or that another node coordinates.
struct GroupMeter {
    label: String,
    members: Gauge,
    rebalances: Counter,
    unread: Counter,
    counted_rebalances: u64,
    /// For each partition, the log start up to which records that were deleted unread have been
    /// counted.
    counted_losses: BTreeMap<PartitionId, Offset>,
    topics: BTreeMap<TopicId, TopicMeter>,
    live: LiveGroup,
}

struct TopicMeter {
    _live: LiveGroup,
    series: Series,
}

/// The metric series of one group and topic. Open dead letters have a separate series so that they
/// do not trigger lag alerts, because no consumer reads a dead-letter topic to its end.
enum Series {
    Lag { messages: Gauge, seconds: Gauge, committed: Gauge },
    DeadLetters(Gauge),
}

/// One topic's share of a group's lag.
#[derive(Debug, Default, PartialEq, Eq)]
struct TopicLag {
    messages: u64,
    age_ms: u64,
    committed: u64,
}

impl Meter {
    async fn tick(&mut self) {
        if !self.shard.is_ready_leader() {
            self.last_run = None;
            self.coordinator.measurements.lock().shards.remove(&self.shard.id());
            for (name, meter) in std::mem::take(&mut self.groups) {
                self.counted_losses.insert(name, meter.counted_losses);
            }
            return;
        }

        let now = self.coordinator.node.clock.monotonic();
        let is_watched = now < self.coordinator.measurements.lock().watched_until;
        let is_due = self.last_run.is_none_or(|Run { started_at, duration }| {
            // A poll may be slightly early, which must not postpone the measurement to the next.
            now + POLL_INTERVAL / 2 >= started_at + MEASURE_INTERVAL
                || (is_watched && now >= started_at + duration * WATCHED_SHARE_DIVISOR)
        });
        if is_due {
            self.measure().await;
            let duration = self.coordinator.node.clock.monotonic() - now;
            self.last_run = Some(Run { started_at: now, duration });
        }
    }

    async fn measure(&mut self) {
        let shard = self.shard.id();
        let term = Leadership::of(&self.shard).term;

        let mut measured = MeasuredGroups::new();
        let sampled_at = self.coordinator.node.cluster_time();

        let samples = self.samples();
        self.groups.retain(|name, _| samples.contains_key(name));

        let deadline = Deadline::after(&self.coordinator.node.clock, MEASURE_TIMEOUT);
        let node = &self.coordinator.node;
        let ids: BTreeSet<_> = samples.values().flat_map(Sample::topics).collect();
        let known = node.image_with_topics(ids.iter().copied(), deadline).await;

        for (name, sample) in samples {
            let ids = sample.topics();
            let topics: Vec<_> = ids.iter().filter_map(|id| known.image.topic_by_id(id)).collect();
            let request = sample.positions_in(&topics);
            let mut partition_lags = reader_lags(node, &known, request, deadline).await;

            let now = node.cluster_time();
            let group = sample.measured(&topics, &partition_lags, sampled_at, now);
            measured.insert(name.clone(), group);

            // The metrics cover only the partitions with an owner or a position.
            partition_lags.retain(|partition, _| sample.positions.contains_key(partition));
            let live = self.coordinator.live();
            let meter = self.groups.entry(name).or_insert_with_key(|name| GroupMeter {
                counted_losses: self.counted_losses.remove(name).unwrap_or_default(),
                ..GroupMeter::new(name, live, sample.rebalances)
            });
            meter.show(&sample, &partition_lags, &known, now);
        }

        self.coordinator.measurements.lock().shards.insert(shard, (term, Arc::new(measured)));
    }

    fn samples(&self) -> BTreeMap<GroupName, Sample> {
        // Read one group at a time, because applying entries is blocked while the groups are being
        // read.
        let groups = self.shard.groups();
        let names: Vec<GroupName> = groups.read(|groups| groups.names().cloned().collect());
        let mut samples: BTreeMap<GroupName, Sample> = BTreeMap::new();
        for name in names {
            let sample =
                groups.read(|groups| groups.group(&name).map(|group| Sample::of(&name, group)));
            if let Some(sample) = sample {
                samples.insert(name, sample);
            }
        }

        for name in self.coordinator.classic.names(Leadership::of(&self.shard)) {
            if let Some(classic) = self.coordinator.classic_view(&self.shard, &name) {
                samples.entry(name).or_default().add_classic_members(&classic);
            }
        }
        samples
    }
}

impl Sample {
    fn of(name: &GroupName, group: &Group) -> Self {
        let mut settled = BTreeMap::new();
        if name.as_str() == dead_letters::GROUP {
            for (partition, stored) in group.offsets() {
                settled.insert(partition, Settled::new(stored.offset.get(), &stored.metadata));
            }
        }

        Self {
            members: group.members().count(),
            rebalances: group.rebalances(),
            positions: positions(group),
            settled,
        }
    }

    /// Adds the classic members, which the replicated group does not know.
    fn add_classic_members(&mut self, classic: &ClassicView) {
        self.members = classic.members.len();
        self.rebalances += u64::from(classic.group.generation.get().unsigned_abs());
        for partition in classic.owners().into_keys() {
            self.positions.entry(partition).or_default();
        }
    }

    fn topics(&self) -> BTreeSet<TopicId> {
        self.positions.keys().map(|partition| partition.topic).collect()
    }

    /// Every partition of these topics, with the group's position.
    fn positions_in(&self, topics: &[&Arc<TopicRecord>]) -> Vec<(PartitionId, Option<Offset>)> {
        topics
            .iter()
            .flat_map(|topic| topic.placed())
            .map(|(id, _)| (id, self.positions.get(&id).copied().flatten()))
            .collect()
    }

    /// The group's member count and its lag in each of `topics`.
    fn measured(
        &self,
        topics: &[&Arc<TopicRecord>],
        partition_lags: &BTreeMap<PartitionId, ReaderLag>,
        at: TimestampMs,
        now: TimestampMs,
    ) -> MeasuredGroup {
        let mut lags = by_topic(self, partition_lags, now);
        let mut topic_lags = BTreeMap::new();
        for topic in topics {
            let lag = lags.remove(&topic.id).unwrap_or_default();
            let is_complete = topic.placed().all(|(id, _)| partition_lags.contains_key(&id));
            let is_above_end = topic.placed().any(|(id, _)| {
                let position = self.positions.get(&id).copied().flatten();
                let end = partition_lags.get(&id).map(|lag| lag.progress.high_watermark());
                position.zip(end).is_some_and(|(position, end)| position.get() > end.get())
            });
            let records = is_complete.then_some(lag.messages);
            let positions = topic.placed().filter_map(|(id, _)| *self.positions.get(&id)?).count();
            let measured = MeasuredLag {
                records,
                age_ms: lag.age_ms,
                is_above_end,
                positions,
                committed: lag.committed,
            };
            topic_lags.insert(topic.id, measured);
        }
        MeasuredGroup { at, members: self.members, topics: topic_lags }
    }

    /// Number of records of a partition that remain to be read or settled.
    fn open_records(&self, partition: PartitionId, reader_lag: &ReaderLag) -> u64 {
        let start = reader_lag.progress.log_start().max(reader_lag.next_record);
        let end = reader_lag.progress.high_watermark();
        match self.settled.get(&partition) {
            // Markers and aborted records before the first open dead letter do not count.
            Some(settled) => settled.count_open_outside(&reader_lag.gaps, start.get(), end.get()),
            None => reader_lag.lag(self.positions.get(&partition).copied().flatten()),
        }
    }
}

impl GroupMeter {
    /// `rebalances` is the group's current count, which serves as the baseline. Earlier rebalances
    /// were counted by the previous coordinator.
    fn new(name: &GroupName, live: &Arc<LiveGroups>, rebalances: u64) -> Self {
        let label = name.as_str().to_owned();
        Self {
            members: gauge!(MEMBERS, "group" => label.clone()),
            rebalances: counter!(REBALANCES, "group" => label.clone()),
            unread: counter!(UNREAD, "group" => label.clone()),
            label,
            counted_rebalances: rebalances,
            counted_losses: BTreeMap::new(),
            topics: BTreeMap::new(),
            live: live.show(name.as_str(), None),
        }
    }

    fn show(
        &mut self,
        sample: &Sample,
        partition_lags: &BTreeMap<PartitionId, ReaderLag>,
        known: &Known,
        now: TimestampMs,
    ) {
        self.members.set(f64::from(u32::try_from(sample.members).unwrap_or(u32::MAX)));
        self.rebalances.increment(sample.rebalances.saturating_sub(self.counted_rebalances));
        self.counted_rebalances = sample.rebalances;
        self.count_losses(sample, partition_lags);

        let lags = by_topic(sample, partition_lags, now);
        // A topic keeps its previous values if no node could be queried about it.
        let is_read = |topic: &TopicId| sample.positions.keys().any(|id| id.topic == *topic);
        self.topics.retain(|topic, _| is_read(topic));

        for (topic, lag) in lags {
            let Some(record) = known.image.topic_by_id(&topic) else { continue };
            let name = record.name.as_str();
            let meter = self.topics.entry(topic).or_insert_with(|| {
                let live = self.live.all().show(&self.label, Some(name));
                TopicMeter::new(&self.label, name, live)
            });
            meter.show(&lag);
        }
    }

    fn count_losses(&mut self, sample: &Sample, partition_lags: &BTreeMap<PartitionId, ReaderLag>) {
        self.counted_losses.retain(|partition, _| sample.positions.contains_key(partition));
        for (partition, reader_lag) in partition_lags {
            let position = sample.positions.get(partition).copied().flatten();
            let counted = self.counted_losses.get(partition).copied();
            let start = reader_lag.progress.log_start();
            if let Some(lost) = newly_lost(position, counted, start, &reader_lag.gaps) {
                tracing::warn!(group = self.label, %partition, lost, position = ?position,
                    log_start = %start, "records were removed before the group read them");
                self.unread.increment(lost);
                self.counted_losses.insert(*partition, start);
            }
        }
    }
}

impl TopicMeter {
    fn new(group: &str, topic: &str, live: LiveGroup) -> Self {
        let topic_gauge = |series: &'static str| gauge!(series, "group" => group.to_owned(), "topic" => topic.to_owned());
        let series = if group == dead_letters::GROUP {
            Series::DeadLetters(topic_gauge(DEAD_LETTERS))
        } else {
            Series::Lag {
                messages: topic_gauge(LAG),
                seconds: topic_gauge(LAG_SECONDS),
                committed: topic_gauge(COMMITTED),
            }
        };
        Self { _live: live, series }
    }

    fn show(&self, lag: &TopicLag) {
        match &self.series {
            Series::DeadLetters(open) => open.set(to_f64(lag.messages)),
            Series::Lag { messages, seconds, committed } => {
                messages.set(to_f64(lag.messages));
                seconds.set(to_f64(lag.age_ms) / 1e3);
                committed.set(to_f64(lag.committed));
            }
        }
    }
}

fn by_topic(
    sample: &Sample,
    partition_lags: &BTreeMap<PartitionId, ReaderLag>,
    now: TimestampMs,
) -> BTreeMap<TopicId, TopicLag> {
    let mut lags: BTreeMap<TopicId, TopicLag> = BTreeMap::new();
    for (partition, reader_lag) in partition_lags {
        let position = sample.positions.get(partition).copied().flatten();
        let lag = lags.entry(partition.topic).or_default();
        lag.messages = lag.messages.saturating_add(sample.open_records(*partition, reader_lag));
        lag.age_ms = lag.age_ms.max(reader_lag.lag_ms(now));
        // A manual offset commit may store any number, so the sum could overflow.
        lag.committed = lag.committed.saturating_add(position.map_or(0, Offset::get));
    }
    lags
}

/// The number of records that were deleted unread since the last count, or `None` if there are
/// none.
fn newly_lost(
    position: Option<Offset>,
    counted: Option<Offset>,
    start: Offset,
    gaps: &OffsetGaps,
) -> Option<u64> {
    let from = position?.max(counted.unwrap_or(Offset::ZERO));
    let lost = gaps.count(from.get()..start.get());
    (lost > 0).then_some(lost)
}

fn to_f64(count: u64) -> f64 {
    // Metrics are doubles; beyond 2^53 the last digits do not matter.
    count as f64
}

#[cfg(test)]
mod tests {
    use quipu_types::{PartitionIndex, Progress};

    use super::*;

    fn at(offset: u64) -> Option<Offset> {
        Some(Offset::new(offset))
    }

    #[test]
    fn each_lost_record_is_counted_once() {
        let gaps = OffsetGaps::from_iter([100..200, 203..300]);
        let newly_lost = |position, counted, start| newly_lost(position, counted, start, &gaps);
        assert_eq!(newly_lost(at(100), None, Offset::new(200)), None, "only a gap was deleted");
        assert_eq!(newly_lost(at(99), None, Offset::new(300)), Some(4));
        assert_eq!(newly_lost(at(5), None, Offset::new(5)), None);
        assert_eq!(newly_lost(at(5), None, Offset::new(9)), Some(4));
        assert_eq!(newly_lost(at(5), at(9), Offset::new(9)), None);
        assert_eq!(newly_lost(at(5), at(9), Offset::new(12)), Some(3));
        assert_eq!(
            newly_lost(at(20), at(9), Offset::new(12)),
            None,
            "the group had read the deleted records"
        );
        assert_eq!(newly_lost(None, None, Offset::new(12)), None, "the group has no position");
        assert_eq!(
            newly_lost(None, at(9), Offset::new(12)),
            None,
            "the group no longer has a position"
        );
    }

    #[test]
    fn lag_is_summed_by_topic_and_its_age_is_the_oldest() {
        let id = |topic: u8, index| {
            PartitionId::new(TopicId::from_bytes([topic; 16]), PartitionIndex::new(index))
        };
        let reader_lag = |end, written: i64| ReaderLag {
            progress: Progress::new(Offset::new(0), Offset::new(end)),
            gaps: OffsetGaps::NONE,
            next_record: Offset::ZERO,
            oldest_unread: Some(TimestampMs::new(written)),
        };
        let positions = BTreeMap::from([(id(1, 0), at(4)), (id(1, 1), None), (id(2, 0), at(7))]);
        let settled = BTreeMap::new();
        let mut sample = Sample { members: 1, rebalances: 0, positions, settled };
        let partition_lags = BTreeMap::from([
            (id(1, 0), reader_lag(10, 900)),
            (id(1, 1), reader_lag(3, 400)),
            (id(2, 0), reader_lag(7, 1_000)),
        ]);
        let lags = by_topic(&sample, &partition_lags, TimestampMs::new(1_000));
        let first = TopicLag { messages: 9, age_ms: 600, committed: 4 };
        let second = TopicLag { messages: 0, age_ms: 0, committed: 7 };
        let expected =
            [(TopicId::from_bytes([1; 16]), first), (TopicId::from_bytes([2; 16]), second)];
        assert_eq!(lags, BTreeMap::from(expected));

        sample.settled.insert(id(1, 0), Settled::new(4, "6-7"));
        let lags = by_topic(&sample, &partition_lags, TimestampMs::new(1_000));
        assert_eq!(lags[&TopicId::from_bytes([1; 16])].messages, 7, "two dead letters are settled");
        let only_markers = ReaderLag { next_record: Offset::new(10), ..reader_lag(10, 900) };
        assert_eq!(sample.open_records(id(1, 0), &only_markers), 0);
    }
}
