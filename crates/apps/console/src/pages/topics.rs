//! The list of topics.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use maud::{Markup, html};
use quipu_gateway::Result;
use quipu_insight::summary::{Summary, TopicFigures};
use quipu_insight::text;

use super::groups;
use crate::parts::{self, Tone, row};
use crate::url::Url;
use crate::viewer::{Reply, Viewer};
use crate::{chart, shown};

/// The age and the size of a lag, and its group.
type Lag<'s> = (u64, u64, &'s str);

pub(crate) async fn page(viewer: &Viewer) -> Result<Reply> {
    let summary = Summary::all(viewer.client()).await?;
    let lags = worst_lags(&summary);
    let is_wanted = parts::is_wanted(viewer);
    let sort = viewer.text("sort");

    let mut topics = Vec::from_iter(summary.topics.iter().filter(|(name, _)| is_wanted(name)));
    topics.sort_by_key(|(name, it)| {
        Reverse(match sort.as_str() {
            "rate" => shown::whole(it.rate.unwrap_or(0.0) * 1e3),
            "records" => it.records,
            "size" => it.bytes,
            "lag" => lags.get(name.as_str()).map_or(0, |lag| lag.0),
            _ => 0,
        })
    });
    let count = topics.len();
    let pager = parts::paged(viewer, &mut topics)?;

    let trends =
        Summary::named(viewer.client(), &Vec::from_iter(topics.iter().map(|it| it.0.clone())), &[])
            .await?;
    let rows = topics.iter().map(|(name, it)| {
        cells(name, trends.topics.get(*name).unwrap_or(it), lags.get(name.as_str()), &summary)
    });

    let by = |label: &str, key: &str| {
        let url = viewer.url(&["q"]).with("sort", key);
        html! { a href=(url) aria-current=[(sort == key).then_some("true")] { (label) } }
    };
    let columns = [
        (by("Name", ""), ""),
        (by("Written", "rate"), "num s"),
        (html! { "Trend" }, "m wide"),
        (by("Records", "records"), "num m"),
        (by("Size", "size"), "num s"),
        (html! { "Partitions" }, "num s wide"),
        (by("Worst lag", "lag"), "num l"),
    ];

    let create = viewer
        .button("Create topic", "primary", &Url::new("/create-topic"), &["create".to_owned()])
        .await;
    let body = html! {
        (parts::header(None, "Topics", "quipu topic list", create))
        (parts::silent(&summary))
        @if summary.topics.is_empty() {
            (parts::empty(
                "topics",
                "No topics yet",
                "A topic is an ordered log of events. Those that you may see appear here.",
                "quipu topic create fees",
            ))
        } @else {
            div #tools .tools {
                (parts::name_filter(viewer, "Filter by name"))
                span.muted { (shown::counted(count, "topic")) }
            }
            (parts::table_with("Topics", &columns, rows.collect()))
            (pager)
        }
    };
    Reply::live("Topics", body)
}

pub(super) fn worst_lags(summary: &Summary) -> BTreeMap<&str, Lag<'_>> {
    let mut worst = BTreeMap::<&str, Lag<'_>>::new();
    for (group, figures) in &summary.groups {
        for (topic, lag) in &figures.topics {
            let known = worst.entry(topic).or_default();
            *known = (*known).max((lag.ms, lag.records, group));
        }
    }
    worst
}

fn cells(
    name: &str,
    topic: &TopicFigures,
    lag: Option<&Lag<'_>>,
    summary: &Summary,
) -> Vec<Markup> {
    let complete = |value: String| shown::known(topic.is_complete.then_some(value));
    let lag = match (lag, topic.dead_letters) {
        _ if !topic.is_complete => Tone::Broken.status("No leader"),
        (_, Some(open @ 1..)) => {
            html! {
                a href=(Url::dead_letters(name)) {
                    (Tone::Broken.status(shown::counted(open, "dead letter")))
                }
            }
        }
        _ if !summary.has_all_groups => shown::known(None),
        (Some((ms, records, group)), _) => {
            html! {
                a.plain href=(Url::group(group)) data-tip={ "Group " (group) } {
                    (groups::lag(*records, *ms))
                }
            }
        }
        (None, _) => {
            html! { span.muted data-tip="No group that you may see reads this topic" { "–" } }
        }
    };

    let rate = shown::known(topic.rate.map(shown::rate));
    let trend = chart::trend(&topic.rates, topic.rate, 1.0);
    row![
        shown::topic(name),
        rate,
        trend,
        complete(shown::number(topic.records)),
        complete(text::bytes(topic.bytes)),
        topic.partitions,
        lag
    ]
}
