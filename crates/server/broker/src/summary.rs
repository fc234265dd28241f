//! Statistics of the partitions and groups that this node leads, computed without disk access.
//!
//! Write rates are derived from high watermarks, so they add no work to an append.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quipu_groups::MeasuredGroup;
use quipu_metadata::{Image, TopicRecord};
use quipu_shard::Shard;
use quipu_types::limits::{SUMMARY_NAMES_MAX, SUMMARY_STEP_MS};
use quipu_types::{ShardId, TopicName, dead_letters};

use crate::Broker;
use crate::history::{Chart, Charted, Since, Trouble, Window, step_at};
use crate::meters::{RateMeter, TopicMeter, TrafficMeters};
use crate::topics::YieldBudget;

/// Interval between background readings of the counters. They give the first summary that a client
/// requests a current rate.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);

/// The topics and groups that a summary covers. Those that are named also get the history of their
/// values, as do the groups that read a named topic.
#[derive(Debug)]
pub struct Selection {
    pub is_all: bool,
    pub topics: BTreeSet<String>,
    pub groups: BTreeSet<String>,
    /// The subject of a chart, and its length in minutes.
    pub chart: Option<(Charted, usize)>,
}

/// One node's part of the cluster's statistics. `SummaryResponse` in `proto/admin.proto` describes
/// the fields of this type and of its parts.
#[derive(Debug)]
pub struct Summary {
    pub topics: Vec<TopicLoad>,
    pub groups: Vec<GroupLoad>,
    /// The rates of produced bytes and of fetched bytes, in that order. `None` if the caller lacks
    /// `inspect`.
    pub traffic: Option<(Rate, Rate)>,
    pub slices: usize,
    pub reported_slices: Vec<u32>,
    pub series_end_ms: i64,
    pub chart: Option<Chart>,
    pub troubles: BTreeMap<Trouble, Since>,
}

#[derive(Debug)]
pub struct TopicLoad {
    pub topic: Arc<TopicRecord>,
    pub led_partitions: usize,
    pub records: u64,
    pub bytes: u64,
    pub rate: Option<Rate>,
    pub dead_letters: Option<u64>,
}

#[derive(Debug)]
pub struct GroupLoad {
    pub name: String,
    pub members: usize,
    pub topics: Vec<TopicLag>,
    pub lag_series: Vec<f32>,
}

#[derive(Debug)]
pub struct TopicLag {
    pub topic: TopicName,
    pub records: Option<u64>,
    pub age_ms: u64,
    pub is_above_end: bool,
}

#[derive(Debug)]
pub struct Rate {
    pub current: Option<f32>,
    pub series: Vec<f32>,
}

/// Whether a figure is reported with its history.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Series {
    Included,
    Omitted,
}

/// Keeps the current rates up to date, until cancelled.
pub(crate) async fn run(broker: Broker) {
    loop {
        Sampler::new(&broker).sample_all().await;
        tokio::time::sleep(SAMPLE_INTERVAL).await;
    }
}

impl Broker {
    /// The shards that this node leads, except those without a majority. They may have a new leader,
    /// which reports them too.
    pub(crate) fn reported_shards(&self) -> BTreeMap<ShardId, Shard> {
        let node = &self.node;
        node.shards
            .all()
            .into_iter()
            .filter(|shard| shard.is_ready_leader() && node.consensus.has_majority(shard.group()))
            .map(|shard| (shard.id(), shard))
            .collect()
    }

    /// Returns the selected topics and groups that pass the filters, and this node's traffic.
    pub(crate) async fn summary(
        &self,
        selection: &Selection,
        sees_topic: impl Fn(&str) -> bool,
        sees_group: impl Fn(&str) -> bool,
    ) -> Summary {
        let sampler = Sampler::new(self);
        let mut budget = YieldBudget::default();
        let image = &sampler.image;
        self.groups().measure_often();
        let measured = self.groups().measured(sampler.led_shards.values());

        let mut groups = Vec::new();
        let mut dead_letter_group = None;
        let mut reader_count = 0;
        let named_topics: Vec<_> = selection
            .topics
            .iter()
            .filter(|name| sees_topic(name))
            .filter_map(|name| image.topics.get(name.as_str()))
            .collect();
        for shard_groups in measured.values() {
            for (name, group) in shard_groups.iter() {
                budget.consume(1 + group.topics.len()).await;
                let name = name.as_str();
                let is_named = selection.groups.contains(name);
                let is_reader =
                    named_topics.iter().any(|topic| group.topics.contains_key(&topic.id));
                if name == dead_letters::GROUP {
                    dead_letter_group = Some(group);
                } else if (selection.is_all || is_named || is_reader) && sees_group(name) {
                    if is_reader {
                        reader_count += 1;
                    }
                    let series = if is_named || (is_reader && reader_count <= SUMMARY_NAMES_MAX) {
                        Series::Included
                    } else {
                        Series::Omitted
                    };
                    groups.push(sampler.group_load(name, group, series, &sees_topic));
                }
            }
        }

        let selected_topics =
            if selection.is_all { image.listed_topics().collect() } else { named_topics };
        let mut topics = Vec::new();
        for topic in selected_topics {
            budget.consume(topic.partitions.len()).await;
            if sees_topic(topic.name.as_str()) {
                let is_named = selection.topics.contains(topic.name.as_str());
                let series = if is_named { Series::Included } else { Series::Omitted };
                let load = sampler.sample_topic(topic, series);
                // The lag of the dead-letter group is the number of open dead letters.
                let dead_letters =
                    dead_letter_group.and_then(|group| group.topics.get(&topic.id)?.records);
                topics.push(TopicLoad { dead_letters, ..load });
            }
        }

        let history = &self.inner.history;
        let mut chart = None;
        if let Some((charted, minutes)) = &selection.chart {
            let charting =
                history.chart(charted, sampler.step, *minutes, image, &sees_topic, &sees_group);
            chart = Some(charting.await);
        }

        let reported =
            (0..).zip(&image.coordinator_shards).filter(|(_, shard)| measured.contains_key(*shard));
        Summary {
            topics,
            groups,
            traffic: Some(sampler.sample_traffic()),
            slices: image.coordinator_shards.len(),
            reported_slices: reported.map(|(slice, _)| slice).collect(),
            series_end_ms: i64::from(sampler.step) * SUMMARY_STEP_MS,
            chart,
            troubles: history.troubles(image, &sees_topic, &sees_group),
        }
    }
}

/// Reads figures at one time, and adds the readings to the broker's meters.
struct Sampler<'a> {
    broker: &'a Broker,
    image: Arc<Image>,
    led_shards: BTreeMap<ShardId, Shard>,
    now: Duration,
    step: u32,
}

impl<'a> Sampler<'a> {
    fn new(broker: &'a Broker) -> Self {
        let node = &broker.node;
        let led_shards = broker.reported_shards();
        let now = node.clock.monotonic();
        let step = step_at(node.cluster_time());
        Self { broker, image: node.image(), led_shards, now, step }
    }

    async fn sample_all(self) {
        self.broker.inner.meters.lock().topics.retain(|id, _| self.image.topic_by_id(id).is_some());
        self.sample_traffic();
        let mut budget = YieldBudget::default();
        for topic in self.image.topics.values() {
            budget.consume(topic.partitions.len()).await;
            self.sample_topic(topic, Series::Omitted);
        }
    }

    fn sample_topic(&self, topic: &Arc<TopicRecord>, series: Series) -> TopicLoad {
        let mut led_indexes = Vec::new();
        let mut written_records = 0;
        let mut records = 0;
        let mut bytes = 0;
        for (partition, shard_id) in topic.placed() {
            let Some(shard) = self.led_shards.get(&shard_id) else { continue };
            let Some(handle) = shard.partition(partition) else { continue };
            let progress = handle.progress();
            led_indexes.push(handle.id().index);
            written_records += progress.high_watermark().get();
            records +=
                handle.gaps().count(progress.log_start().get()..progress.high_watermark().get());
            bytes += handle.retained_bytes();
        }
        let led_partitions = led_indexes.len();

        let series = match series {
            Series::Included => {
                self.broker.inner.history.rates(topic.id, Window::recent(self.step))
            }
            Series::Omitted => Vec::new(),
        };

        let meters = &mut self.broker.inner.meters.lock().topics;
        // The rate is the growth of a sum over the partitions that this node leads. If that set has
        // changed, the sum jumps, so the meter starts over.
        if meters.get(&topic.id).is_some_and(|meter| meter.led_indexes != led_indexes) {
            meters.remove(&topic.id);
        }
        let mut rate = None;
        if led_partitions > 0 {
            let meter = meters.entry(topic.id).or_insert_with(|| TopicMeter {
                led_indexes,
                written_records: RateMeter::new(self.now, written_records),
            });
            rate =
                Some(Rate { series, ..self.observe(&mut meter.written_records, written_records) });
        }

        let topic = Arc::clone(topic);
        TopicLoad { topic, led_partitions, records, bytes, rate, dead_letters: None }
    }

    /// Returns the rates of bytes in and out.
    fn sample_traffic(&self) -> (Rate, Rate) {
        let (bytes_in, bytes_out) = self.broker.node.metrics.bytes();
        let mut meters = self.broker.inner.meters.lock();
        let traffic = meters.traffic.get_or_insert_with(|| TrafficMeters {
            bytes_in: RateMeter::new(self.now, bytes_in),
            bytes_out: RateMeter::new(self.now, bytes_out),
        });
        let rate_in = self.observe(&mut traffic.bytes_in, bytes_in);
        let rate_out = self.observe(&mut traffic.bytes_out, bytes_out);
        (rate_in, rate_out)
    }

    /// Adds a reading of a counter to its meter, and returns the rate.
    fn observe(&self, meter: &mut RateMeter, total: u64) -> Rate {
        meter.observe(self.now, total);
        Rate { current: meter.current(), series: Vec::new() }
    }

    fn group_load(
        &self,
        name: &str,
        group: &MeasuredGroup,
        series: Series,
        sees_topic: impl Fn(&str) -> bool,
    ) -> GroupLoad {
        let mut ids = Vec::new();
        let mut topics = Vec::new();
        for (id, lag) in &group.topics {
            let Some(topic) = self.image.topic_by_id(id) else { continue };
            if !sees_topic(topic.name.as_str()) {
                continue;
            }

            topics.push(TopicLag {
                topic: topic.name.clone(),
                records: lag.records,
                age_ms: lag.age_ms,
                is_above_end: lag.is_above_end,
            });
            ids.push(*id);
        }

        let lag_series = match series {
            Series::Included => {
                self.broker.inner.history.lags(name, &ids, Window::recent(self.step))
            }
            Series::Omitted => Vec::new(),
        };
        GroupLoad { name: name.to_owned(), members: group.members, topics, lag_series }
    }
}
