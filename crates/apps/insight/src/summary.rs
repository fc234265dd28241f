//! The figures of all topics and groups, merged from what each node reports for the shards that it
//! leads.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quipu_client::summary::{ChartRequest, GroupLoad, SummaryRequest, SummaryResponse, TopicLoad};
use quipu_client::{Client, Result};
use quipu_types::limits::{SUMMARY_NAMES_MAX, SUMMARY_POINTS, SUMMARY_STEP_MS};

use crate::history::{Chart, Series, Since, Troubles, fill};

/// The time between two points of a series.
pub const STEP: Duration = Duration::from_millis(SUMMARY_STEP_MS.unsigned_abs());
/// The length of a series.
pub const POINTS: usize = SUMMARY_POINTS;
/// The maximum number of topics, and of groups, that [`Summary::named`] accepts.
pub const NAMED_MAX: usize = SUMMARY_NAMES_MAX;
/// How long a node may take to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The topics and groups that a client may see.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    pub topics: BTreeMap<String, TopicFigures>,
    pub groups: BTreeMap<String, GroupFigures>,
    /// The sum over the nodes that responded. `None` without the permission `inspect`.
    pub traffic: Option<Traffic>,
    /// The nodes that are down or did not respond.
    pub silent: Vec<u64>,
    /// Whether every coordinator reported. If not, groups and counts of dead letters may be missing.
    pub has_all_groups: bool,
    /// The end of the last step of every series, in milliseconds since 1970.
    pub series_end_ms: i64,
    /// Empty unless the summary is from [`Self::charted`].
    pub chart: Chart,
    pub since: Troubles,
}

#[derive(Clone, Debug, Default)]
pub struct TopicFigures {
    pub partitions: u32,
    /// Whether one leader reported each partition. If not, `records` and `bytes` cover only the
    /// reported partitions, and there is no current rate.
    pub is_complete: bool,
    /// An upper bound for a compacted topic.
    pub records: u64,
    /// The size of the topic, counting one replica of each partition.
    pub bytes: u64,
    /// Records written per second.
    pub rate: Option<f64>,
    /// The open dead letters, for a dead-letter topic.
    pub dead_letters: Option<u64>,
    pub rates: Series,
}

#[derive(Clone, Debug, Default)]
pub struct GroupFigures {
    pub members: u32,
    /// Whether the lag is known in every topic. The other fields omit the topics in which it is not.
    pub is_complete: bool,
    /// Unread records.
    pub lag: u64,
    /// The age of the oldest unread record.
    pub lag_ms: u64,
    /// Whether a position is above the end of its partition, at a replica that may be behind.
    pub is_above_end: bool,
    pub topics: BTreeMap<String, Lag>,
    pub lags: Series,
    pub behind_since: Option<Since>,
}

/// The unread records of a group in one topic, and the age of the oldest.
#[derive(Clone, Copy, Debug, Default)]
pub struct Lag {
    pub records: u64,
    pub ms: u64,
}

/// Bytes per second that clients produce and fetch.
#[derive(Clone, Debug, Default)]
pub struct Traffic {
    pub bytes_in: Option<f64>,
    pub bytes_out: Option<f64>,
}

impl Summary {
    /// Every topic and group, without series.
    ///
    /// # Errors
    /// If no node responds, or one rejects the request.
    pub async fn all(client: &Client) -> Result<Self> {
        Self::query(client, SummaryRequest { all: true, ..<_>::default() }).await
    }

    /// These topics and groups, and the groups that read these topics, with series. Unknown and
    /// hidden names are omitted. Beyond [`NAMED_MAX`] groups, those not named may have no series.
    ///
    /// # Errors
    /// As [`Self::all`], or if a list has more than [`NAMED_MAX`] names.
    pub async fn named(client: &Client, topics: &[String], groups: &[String]) -> Result<Self> {
        let topics = topics.to_vec();
        let groups = groups.to_vec();
        Self::query(client, SummaryRequest { all: false, topics, groups, chart: None }).await
    }

    /// One chart, and no topics or groups.
    ///
    /// # Errors
    /// As [`Self::all`], or if the chart is longer than a day.
    pub async fn charted(client: &Client, chart: ChartRequest) -> Result<Self> {
        Self::query(client, SummaryRequest { chart: Some(chart), ..<_>::default() }).await
    }

    /// Only [`Self::since`]. It is empty if no node responds.
    pub async fn troubles(client: &Client) -> Troubles {
        let summary = Box::pin(Self::query(client, SummaryRequest::default())).await;
        summary.map(|it| it.since).unwrap_or_default()
    }

    /// Whether every partition, every group and every lag was reported.
    pub fn is_complete(&self) -> bool {
        self.has_all_groups
            && self.topics.values().all(|it| it.is_complete)
            && self.groups.values().all(|it| it.is_complete)
    }

    async fn query(client: &Client, request: SummaryRequest) -> Result<Self> {
        let (responses, silent) = client.admin().summaries(request, RESPONSE_TIMEOUT).await?;
        Ok(Self { silent, ..Self::merge(responses) })
    }

    fn merge(responses: Vec<SummaryResponse>) -> Self {
        let slices: BTreeSet<_> = responses.iter().flat_map(|it| &it.reported_slices).collect();
        let charts = Vec::from_iter(responses.iter().filter_map(|it| it.chart.as_ref()));
        let mut summary = Self {
            has_all_groups: responses.iter().all(|it| it.slices as usize <= slices.len()),
            series_end_ms: responses.iter().map(|it| it.series_end_ms).min().unwrap_or(0),
            chart: Chart::merge(&charts),
            ..Self::default()
        };

        let mut topics = Vec::new();
        for response in responses {
            let ahead_ms = response.series_end_ms.saturating_sub(summary.series_end_ms);
            let steps_ahead = usize::try_from(ahead_ms / SUMMARY_STEP_MS).unwrap_or(POINTS);
            for trouble in response.troubles {
                summary.since.include(trouble);
            }
            for load in response.topics {
                topics.push(TopicPart { load, steps_ahead });
            }
            for load in response.groups {
                let (name, figures) = sum_group(load, steps_ahead);
                summary.groups.insert(name, figures);
            }
            if let Some((bytes_in, bytes_out)) = response.bytes_in.zip(response.bytes_out) {
                let zero = Traffic { bytes_in: Some(0.0), bytes_out: Some(0.0) };
                let traffic = summary.traffic.get_or_insert(zero);
                add(&mut traffic.bytes_in, bytes_in.current);
                add(&mut traffic.bytes_out, bytes_out.current);
            }
        }

        for (name, group) in &mut summary.groups {
            group.behind_since = summary.since.groups.get(name).copied();
        }

        // Each node's list is sorted, so this only merges them.
        topics.sort_by(|a, b| a.load.name.cmp(&b.load.name));
        summary.topics = topics
            .chunk_by(|a, b| a.load.name == b.load.name)
            .map(|parts| (parts[0].load.name.clone(), sum_topic(parts)))
            .collect();
        summary
    }
}

/// What one node reports about a topic.
struct TopicPart {
    load: TopicLoad,
    /// By how many steps the node's series end later than the summary's.
    steps_ahead: usize,
}

fn sum_topic(parts: &[TopicPart]) -> TopicFigures {
    let mut sum = TopicFigures { rate: Some(0.0), ..<_>::default() };
    let mut led_partitions = 0;
    for TopicPart { load, steps_ahead } in parts {
        led_partitions += load.led_partitions;
        sum.partitions = sum.partitions.max(load.partitions);
        sum.records += load.records;
        sum.bytes += load.bytes;
        sum.dead_letters = sum.dead_letters.or(load.dead_letters);
        if let Some(rate) = &load.rate {
            add(&mut sum.rate, rate.current);
            fill(&mut sum.rates, &rate.series, *steps_ahead);
        }
    }

    sum.is_complete = led_partitions == sum.partitions;
    if !sum.is_complete {
        sum.rate = None;
    }
    sum
}

fn sum_group(group: GroupLoad, steps_ahead: usize) -> (String, GroupFigures) {
    let mut sum = GroupFigures { members: group.members, is_complete: true, ..<_>::default() };
    fill(&mut sum.lags, &group.lag_series, steps_ahead);
    for topic in group.topics {
        sum.is_above_end |= topic.is_above_end;
        let Some(records) = topic.records else {
            sum.is_complete = false;
            continue;
        };
        sum.lag += records;
        sum.lag_ms = sum.lag_ms.max(topic.age_ms);
        sum.topics.insert(topic.topic, Lag { records, ms: topic.age_ms });
    }
    (group.name, sum)
}

/// Adds `part` to `sum`. If either is unknown, the sum becomes unknown.
fn add(sum: &mut Option<f64>, part: Option<f32>) {
    *sum = match (*sum, part) {
        (Some(sum), Some(part)) if part.is_finite() => Some(sum + f64::from(part)),
        _ => None,
    };
}

#[cfg(test)]
mod tests {
    use quipu_client::summary::{Rate, TopicLag};

    use super::*;

    /// A node that leads one of two partitions and one of two slices.
    fn node(slice: u32, step: i64, newest: [f32; 3]) -> SummaryResponse {
        let series = [&[f32::NAN; POINTS - 3][..], &newest].concat();
        let name = "fees".to_owned();
        let rate = Some(Rate { current: Some(2.0), series });
        let topic = TopicLoad { name, partitions: 2, led_partitions: 1, rate, ..<_>::default() };
        SummaryResponse {
            topics: vec![topic],
            slices: 2,
            reported_slices: vec![slice],
            series_end_ms: step * SUMMARY_STEP_MS,
            ..<_>::default()
        }
    }

    #[test]
    fn series_are_aligned_and_fill_the_gaps_of_each_other() {
        let summary =
            Summary::merge(vec![node(0, 7, [f32::NAN, f32::NAN, 3.]), node(1, 8, [2., 3., 4.])]);
        let fees = &summary.topics["fees"];
        assert_eq!(fees.rates[POINTS - 3..], [None, Some(2.0), Some(3.0)]);
        assert_eq!((fees.rate, summary.series_end_ms), (Some(4.0), 7 * SUMMARY_STEP_MS));
        assert!(fees.is_complete && summary.has_all_groups);
    }

    #[test]
    fn a_summary_with_an_unknown_lag_is_incomplete() {
        for records in [Some(0), None] {
            let topics = vec![TopicLag { records, ..<_>::default() }];
            let groups = vec![GroupLoad { topics, ..<_>::default() }];
            let summary = Summary::merge(vec![SummaryResponse { groups, ..<_>::default() }]);
            assert_eq!(summary.is_complete(), records.is_some());
        }
    }

    #[test]
    fn too_few_or_too_many_leaders_give_no_current_rate() {
        for leaders in [1, 3] {
            let summary = Summary::merge(vec![node(0, 7, [1.0; 3]); leaders]);
            let fees = &summary.topics["fees"];
            assert!(!fees.is_complete && !summary.has_all_groups);
            assert_eq!((fees.rate, fees.rates[POINTS - 1]), (None, Some(1.0)));
        }
    }
}
