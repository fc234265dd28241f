//! The figures of the partitions and groups that this node leads, from memory.
//!
//! Write rates are derived from high watermarks, so they add no work to an append.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quipu_groups::MeasuredGroup;
use quipu_metadata::{Image, TopicRecord};
use quipu_node::history::{RateMeter, step_at};
use quipu_shard::Shard;
use quipu_types::limits::{SUMMARY_NAMES_MAX, SUMMARY_POINTS, SUMMARY_STEP_MS};
use quipu_types::{ShardId, TopicName, dead_letters};

use crate::Broker;
use crate::topics::YieldBudget;

/// How often the counters are read without a request, so that every step has a reading.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);

/// What a summary covers. Named topics and groups have series, as do the groups that read a named
/// topic.
#[derive(Debug)]
pub struct Selection {
    pub is_all: bool,
    pub topics: BTreeSet<String>,
    pub groups: BTreeSet<String>,
}

/// One node's part of the cluster's figures. `SummaryResponse` in `proto/admin.proto` describes the
/// fields of this type and of its parts.
#[derive(Debug)]
pub struct Summary {
    pub topics: Vec<TopicLoad>,
    pub groups: Vec<GroupLoad>,
    /// Bytes in and out.
    pub traffic: Option<(Rate, Rate)>,
    pub slices: usize,
    pub reported_slices: Vec<u32>,
    pub series_end_ms: i64,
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
}

#[derive(Debug)]
pub struct Rate {
    pub current: Option<f32>,
    pub series: Vec<f32>,
}

/// Keeps the series of rates up to date, until cancelled.
pub(crate) async fn run(broker: Broker) {
    loop {
        Sampler::new(&broker).sample_all().await;
        tokio::time::sleep(SAMPLE_INTERVAL).await;
    }
}

impl Broker {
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
        let measured = self.groups().measured(sampler.led.values());

        let mut groups = Vec::new();
        let mut settled = None;
        let mut readers = 0;
        let named = selection.topics.iter().filter(|name| sees_topic(name));
        let named: Vec<_> = named.filter_map(|name| image.topics.get(name.as_str())).collect();
        for of_shard in measured.values() {
            for (name, group) in of_shard.iter() {
                budget.after(1 + group.topics.len()).await;
                let name = name.as_str();
                let is_named = selection.groups.contains(name);
                let is_reader = named.iter().any(|topic| group.topics.contains_key(&topic.id));
                if name == dead_letters::GROUP {
                    settled = Some(group);
                } else if (selection.is_all || is_named || is_reader) && sees_group(name) {
                    if is_reader {
                        readers += 1;
                    }
                    let has_series = is_named || is_reader && readers <= SUMMARY_NAMES_MAX;
                    groups.push(sampler.group(name, group, has_series, &sees_topic));
                }
            }
        }

        let selected = if selection.is_all { image.listed_topics().collect() } else { named };
        let mut topics = Vec::new();
        for topic in selected {
            budget.after(topic.partitions.len()).await;
            if sees_topic(topic.name.as_str()) {
                let load = sampler.topic(topic, selection.topics.contains(topic.name.as_str()));
                let dead_letters = settled.and_then(|it| it.topics.get(&topic.id)?.records);
                topics.push(TopicLoad { dead_letters, ..load });
            }
        }

        let reported = (0..).zip(&image.slices).filter(|(_, shard)| measured.contains_key(*shard));
        Summary {
            topics,
            groups,
            traffic: Some(sampler.traffic()),
            slices: image.slices.len(),
            reported_slices: reported.map(|(slice, _)| slice).collect(),
            series_end_ms: i64::from(sampler.step) * SUMMARY_STEP_MS,
        }
    }
}

/// Reads figures at one time, and adds the readings to the broker's meters.
struct Sampler<'a> {
    broker: &'a Broker,
    image: Arc<Image>,
    led: BTreeMap<ShardId, Shard>,
    now: Duration,
    step: u32,
}

impl<'a> Sampler<'a> {
    fn new(broker: &'a Broker) -> Self {
        let node = &broker.node;
        // A leader without a majority may have been replaced.
        let leads = |it: &Shard| it.is_ready_leader() && node.consensus.has_majority(it.group());
        let led = node.shards.all().into_iter().filter(leads).map(|it| (it.id(), it)).collect();
        let now = node.clock.monotonic();
        let step = step_at(node.cluster_time());
        Self { broker, image: node.image(), led, now, step }
    }

    async fn sample_all(self) {
        self.broker.inner.meters.lock().topics.retain(|id, _| self.image.topic_by_id(id).is_some());
        self.traffic();
        let mut budget = YieldBudget::default();
        for topic in self.image.topics.values() {
            budget.after(topic.partitions.len()).await;
            self.topic(topic, false);
        }
    }

    fn topic(&self, topic: &Arc<TopicRecord>, has_series: bool) -> TopicLoad {
        let mut led = Vec::new();
        let mut written = 0;
        let mut records = 0;
        let mut bytes = 0;
        for handle in topic.placed().filter_map(|(id, shard)| self.led.get(&shard)?.partition(id)) {
            let progress = handle.progress();
            led.push(handle.id().index);
            written += progress.high_watermark().get();
            records += progress.high_watermark().get() - progress.log_start().get();
            bytes += handle.size_bytes();
        }
        let led_partitions = led.len();

        let meters = &mut self.broker.inner.meters.lock().topics;
        // Sums over different partitions cannot be compared.
        if meters.get(&topic.id).is_some_and(|(before, _)| *before != led) {
            meters.remove(&topic.id);
        }
        let rate = (led_partitions > 0).then(|| {
            let new = || (led, RateMeter::new(self.now, written));
            self.rate(&mut meters.entry(topic.id).or_insert_with(new).1, written, has_series)
        });

        let topic = Arc::clone(topic);
        TopicLoad { topic, led_partitions, records, bytes, rate, dead_letters: None }
    }

    fn traffic(&self) -> (Rate, Rate) {
        let (bytes_in, bytes_out) = self.broker.node.metrics.bytes();
        let mut meters = self.broker.inner.meters.lock();
        let new = || (RateMeter::new(self.now, bytes_in), RateMeter::new(self.now, bytes_out));
        let (ins, outs) = meters.traffic.get_or_insert_with(new);
        (self.rate(ins, bytes_in, true), self.rate(outs, bytes_out, true))
    }

    fn rate(&self, meter: &mut RateMeter, total: u64, has_series: bool) -> Rate {
        meter.observe(self.now, self.step, total);
        let series = if has_series { meter.history().series(self.step) } else { Vec::new() };
        Rate { current: meter.current(), series }
    }

    fn group(
        &self,
        name: &str,
        group: &MeasuredGroup,
        has_series: bool,
        sees_topic: impl Fn(&str) -> bool,
    ) -> GroupLoad {
        let mut lag_series = vec![0.0; if has_series { SUMMARY_POINTS } else { 0 }];
        let mut topics = Vec::new();
        for (id, lag) in &group.topics {
            let topic = self.image.topic_by_id(id).map(|topic| topic.name.clone());
            let Some(topic) = topic.filter(|name| sees_topic(name.as_str())) else { continue };
            topics.push(TopicLag { topic, records: lag.records, age_ms: lag.age_ms });
            if has_series {
                let parts = lag.history.series(self.step);
                for (sum, part) in lag_series.iter_mut().zip(parts) {
                    *sum += part;
                }
            }
        }
        GroupLoad { name: name.to_owned(), members: group.members, topics, lag_series }
    }
}
