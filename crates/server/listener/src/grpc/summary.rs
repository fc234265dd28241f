//! Statistics of the partitions and groups that this node leads.

use quipu_broker::summary::{GroupLoad, Rate, Selection, TopicLag, TopicLoad};
use quipu_proto::v1;
use quipu_types::limits::SUMMARY_NAMES_MAX;

use super::call::{Call, Handled};
use super::validate;

/// Handles a `Summary` request.
pub(super) async fn handle(
    call: Call,
    request: v1::SummaryRequest,
) -> Handled<v1::SummaryResponse> {
    validate::at_most(request.topics.len(), SUMMARY_NAMES_MAX, "topics")?;
    validate::at_most(request.groups.len(), SUMMARY_NAMES_MAX, "groups")?;
    let selection = Selection {
        is_all: request.all,
        topics: request.topics.into_iter().collect(),
        groups: request.groups.into_iter().collect(),
    };

    let summary = call.caller.summary(&selection).await?;
    let (bytes_in, bytes_out) = summary.traffic.unzip();
    Ok(v1::SummaryResponse {
        topics: summary.topics.into_iter().map(encode_topic).collect(),
        groups: summary.groups.into_iter().map(encode_group).collect(),
        bytes_in: bytes_in.map(encode_rate),
        bytes_out: bytes_out.map(encode_rate),
        slices: saturating_count(summary.slices),
        reported_slices: summary.reported_slices,
        series_end_ms: summary.series_end_ms,
    })
}

fn encode_topic(load: TopicLoad) -> v1::TopicLoad {
    v1::TopicLoad {
        name: load.topic.name.as_str().to_owned(),
        partitions: saturating_count(load.topic.partitions.len()),
        led_partitions: saturating_count(load.led_partitions),
        records: load.records,
        bytes: load.bytes,
        rate: load.rate.map(encode_rate),
        dead_letters: load.dead_letters,
    }
}

fn encode_group(GroupLoad { name, members, topics, lag_series }: GroupLoad) -> v1::GroupLoad {
    let topics = topics.into_iter().map(encode_lag).collect();
    v1::GroupLoad { name, members: saturating_count(members), topics, lag_series }
}

fn encode_lag(TopicLag { topic, records, age_ms, is_above_end }: TopicLag) -> v1::TopicLag {
    v1::TopicLag { topic: topic.to_string(), records, age_ms, is_above_end }
}

fn encode_rate(Rate { current, series }: Rate) -> v1::Rate {
    v1::Rate { current, series }
}

fn saturating_count(items: usize) -> u32 {
    u32::try_from(items).unwrap_or(u32::MAX)
}
