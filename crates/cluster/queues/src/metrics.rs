//! The metrics of queues. They are rendered at each scrape and not kept in the recorder, which
//! cannot remove the series of a queue that was deleted or that another node now leads.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::atomic::Ordering;

use metrics::{Unit, describe_counter, describe_gauge};
use quipu_delivery::Summary;
use quipu_types::QueueId;

use crate::describe::Detail;
use crate::led::LedPartition;
use crate::queues::Queues;

#[derive(Clone, Copy)]
struct Metric {
    name: &'static str,
    help: &'static str,
}

const RECORDS: Metric = Metric {
    name: "quipu_queue_records",
    help: "Unsettled records in the partitions that this node leads, by topic, queue and state: \
           backlog, ready, locked, delayed, retrying, blocked.",
};
/// The members of a group export it themselves. A sum over a queue's workers would be too high.
const LAG: Metric = Metric {
    name: "consumer_lag_messages",
    help: "Unsettled records that are not delayed, in the partitions that this node leads, by \
           topic, queue and service, which is the queue's name too.",
};
const OLDEST: Metric = Metric {
    name: "quipu_queue_oldest_seconds",
    help: "Longest wait of a ready record in the partitions that this node leads, by topic and \
           queue.",
};
const AGE: Metric = Metric {
    name: "quipu_queue_unsettled_age_seconds",
    help: "Age of the oldest unsettled record that is due, in the partitions that this node leads, \
           by topic and queue.",
};
const FULL: Metric = Metric {
    name: "quipu_queue_full",
    help: "Partitions that this node leads in which a limit on unsettled records keeps later \
           records from being delivered, by topic and queue.",
};
const UNSTORED: Metric = Metric {
    name: "quipu_queue_unstored_dead_letters",
    help: "Records in the partitions that this node leads that wait for another attempt to store \
           their dead letter, by topic and queue.",
};
const LOST: Metric = Metric {
    name: "quipu_queue_lost_total",
    help: "Records that were deleted before they were settled while this node led their partition, \
           by topic and queue.",
};
const HELD: Metric = Metric {
    name: "quipu_retention_held_bytes",
    help: "Bytes beyond their retention time that are kept for unsettled records or held \
           streams, in the partitions that this node leads, by topic and holder.",
};
const URGENT: Metric = Metric {
    name: "quipu_retention_urgent_holds",
    help: "Partitions that this node leads in which a hold on retention ends within a day or has \
           doubled the size, by topic and holder.",
};

/// The holder that stands for any stream. A stream's name may be personal data.
const STREAMS_HOLDER: &str = "(streams)";

/// Registers descriptions; call once after the recorder is installed.
pub fn describe() {
    describe_gauge!(RECORDS.name, Unit::Count, RECORDS.help);
    describe_gauge!(LAG.name, Unit::Count, LAG.help);
    describe_gauge!(OLDEST.name, Unit::Seconds, OLDEST.help);
    describe_gauge!(AGE.name, Unit::Seconds, AGE.help);
    describe_gauge!(FULL.name, Unit::Count, FULL.help);
    describe_gauge!(UNSTORED.name, Unit::Count, UNSTORED.help);
    describe_counter!(LOST.name, Unit::Count, LOST.help);
    describe_gauge!(HELD.name, Unit::Bytes, HELD.help);
    describe_gauge!(URGENT.name, Unit::Count, URGENT.help);
}

impl Queues {
    /// The series of the queues with a partition that this node leads, in Prometheus' text format.
    /// It scans their entries.
    #[must_use]
    pub fn render_metrics(&self) -> String {
        let mut families: BTreeMap<&str, String> = BTreeMap::new();
        let mut add = |Metric { name, help }: Metric, labels: &str, value: f64| {
            let kind = if name == LOST.name { "counter" } else { "gauge" };
            let family = families
                .entry(name)
                .or_insert_with(|| format!("# HELP {name} {help}\n# TYPE {name} {kind}\n"));
            writeln!(family, "{name}{{{labels}}} {value}").expect("a string accepts every write");
        };

        for topic in self.node.image().topics.values() {
            if topic.config.is_store {
                let led = topic
                    .placed()
                    .filter_map(|(id, shard)| self.node.led_shard(shard).ok()?.partition(id));
                let holds = Vec::from_iter(led.filter_map(|handle| handle.held_by_stream()));
                let labels = format!("topic=\"{}\",holder=\"{STREAMS_HOLDER}\"", topic.name);
                add(HELD, &labels, holds.iter().map(|it| it.bytes).sum::<u64>() as f64);
                add(URGENT, &labels, holds.iter().filter(|it| it.is_urgent).count() as f64);
            }

            for (name, queue) in &topic.queues {
                let partitions = self.describe(topic, queue, Detail::Summary);
                let summaries = || partitions.iter().map(|it| &it.summary);
                let Some(oldest_ms) = summaries().map(|it| it.oldest_ready_ms).max() else {
                    continue;
                };

                let sum = |count: fn(&Summary) -> u64| summaries().map(count).sum::<u64>() as f64;
                let name = name.replace('\\', "\\\\").replace('"', "\\\"");
                let labels = format!("topic=\"{}\",queue=\"{name}\"", topic.name);

                for (state, records) in [
                    ("backlog", sum(|it| it.backlog)),
                    ("ready", sum(|it| it.ready)),
                    ("locked", sum(|it| it.locked)),
                    ("delayed", sum(|it| it.delayed)),
                    ("retrying", sum(|it| it.retrying)),
                    ("blocked", sum(|it| it.blocked)),
                ] {
                    add(RECORDS, &format!("{labels},state=\"{state}\""), records);
                }
                let lag = sum(|it| it.backlog + it.ready + it.locked + it.retrying + it.blocked);
                add(LAG, &format!("{labels},service=\"{name}\""), lag);
                add(OLDEST, &labels, oldest_ms as f64 / 1e3);
                let age_ms = summaries().map(|it| it.unsettled_age_ms).max().unwrap_or(0);
                add(AGE, &labels, age_ms as f64 / 1e3);
                add(FULL, &labels, sum(|it| it.is_full.into()));
                add(UNSTORED, &labels, sum(|it| it.unstored));
                add(LOST, &labels, self.activity(queue.id).lost.load(Ordering::Relaxed) as f64);

                let holds = || partitions.iter().filter_map(|it| it.held);
                let labels = format!("topic=\"{}\",holder=\"{name}\"", topic.name);
                add(HELD, &labels, holds().map(|it| it.bytes).sum::<u64>() as f64);
                add(URGENT, &labels, holds().filter(|it| it.is_urgent).count() as f64);
            }
        }

        families.into_values().collect()
    }
}

fn lost_totals(state: &quipu_delivery::Queues) -> impl Iterator<Item = (QueueId, u64)> {
    state.ids().filter_map(move |id| Some((id, state.get(id)?.lost())))
}

/// Counts and logs the records that a trim deletes before a queue has settled them. The metric
/// counts only what this leader sees. If it exported the replicated total, a new leader's series
/// would jump to that total, which would look like a new loss.
pub(crate) async fn count_losses(queues: &Queues, led: &LedPartition) {
    let mut state = led.handle.queues().clone();
    let mut totals_before: BTreeMap<_, _> = lost_totals(&led.state()).collect();

    // A census or a sweep can find a loss long after the trim.
    while state.changed().await.is_ok() {
        if lost_totals(&led.state()).all(|(id, lost)| totals_before.get(&id) == Some(&lost)) {
            continue;
        }
        let start = led.handle.progress().log_start();
        let totals_after: BTreeMap<_, _> = lost_totals(&led.state()).collect();
        let topic = led.topic.borrow();
        // A flow holds its unfinished instances, so a deleted task belonged to a finished one.
        let is_of_flow = topic.config.is_store && topic.name.as_str().contains("flow.");
        let is_expected = is_of_flow && topic.config.retention_waits_ms == 0;
        for (name, queue) in &topic.queues {
            let lost_before = totals_before.get(&queue.id).copied().unwrap_or(0);
            let lost_after = totals_after.get(&queue.id).copied().unwrap_or(0);
            if lost_after > lost_before && !is_expected {
                let activity = queues.activity(queue.id);
                *activity.lost_at.lock() = Some(queues.node.clock.monotonic());
                activity.lost.fetch_add(lost_after - lost_before, Ordering::Relaxed);
                tracing::warn!(
                    topic = %topic.name, partition = %led.handle.id().index, queue = name,
                    records = lost_after - lost_before, log_start = %start,
                    "records were deleted before a queue had settled them"
                );
            }
        }
        totals_before = totals_after;
    }
}
