//! The list of topics.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use maud::{Html, html};
use quipu_gateway::Result;
use quipu_insight::summary::{Summary, TopicFigures};
use quipu_insight::{flows, text};
use quipu_types::dead_letters::TOPIC_SUFFIX;

use super::groups;
use crate::actions::SNAPSHOTS_SUFFIX;
use crate::parts::{self, Tone, row};
use crate::url::Url;
use crate::viewer::{Reply, Style, Viewer};
use crate::{chart, shown};

/// The lag of one group in a topic. Lags are ordered by their age first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct GroupLag<'s> {
    pub(super) ms: u64,
    pub(super) records: u64,
    pub(super) group: &'s str,
}

pub(crate) async fn page(viewer: &Viewer) -> Result<Reply> {
    let summary = Summary::all(viewer.client()).await?;
    let lags = worst_lags(&summary);
    let is_wanted = parts::name_predicate(viewer);
    let sort = viewer.text("sort");

    let mut topics = Vec::from_iter(summary.topics.iter().filter(|(name, _)| is_wanted(name)));
    topics.sort_by_key(|(name, figures)| {
        Reverse(match sort.as_str() {
            "rate" => shown::round(figures.rate.unwrap_or(0.0) * 1e3),
            "records" => figures.records,
            "size" => figures.bytes,
            "lag" => lags.get(name.as_str()).map_or(0, |lag| lag.ms),
            _ => 0,
        })
    });
    let count = topics.len();
    // A filter or an order must not hide a topic under one that ranks lower.
    let mut helpers = BTreeMap::<&str, Vec<&str>>::new();
    if sort.is_empty() && !viewer.has("q") {
        topics.retain(|&(name, _)| {
            let Some(owner) = owner(name, &summary) else { return true };
            helpers.entry(owner).or_default().push(name);
            false
        });
    }
    let pager = parts::keep_page(viewer, &mut topics)?;

    let names = Vec::from_iter(topics.iter().map(|&(name, _)| name.clone()));
    let trends = Summary::named(viewer.client(), &names, &[]).await?;
    let rows = topics.iter().map(|(name, figures)| {
        let figures = trends.topics.get(*name).unwrap_or(figures);
        let folded = helpers.get(name.as_str()).map(Vec::as_slice).unwrap_or_default();
        cells(name, folded, figures, lags.get(name.as_str()), &summary)
    });

    let sort_link = |label: &str, key: &str| {
        let url = viewer.url(&["q"]).with("sort", key);
        html! { a href=(url) aria-current=[(sort == key).then_some("true")] { (label) } }
    };
    let columns = [
        (sort_link("Name", ""), ""),
        (sort_link("Written", "rate"), "num s"),
        (html! { "Trend" }, "m wide"),
        (sort_link("Records", "records"), "num m"),
        (sort_link("Size", "size"), "num m"),
        (html! { "Partitions" }, "num s wide"),
        (sort_link("Worst lag", "lag"), "num l"),
    ];

    let create = viewer
        .button("Create topic", Style::Primary, &Url::new("/create-topic"), &["create".to_owned()])
        .await;
    let body = html! {
        (parts::header(None, "Topics", "quipu topic list", create))
        (parts::incomplete_notice(&summary))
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

pub(super) fn worst_lags(summary: &Summary) -> BTreeMap<&str, GroupLag<'_>> {
    let mut worst = BTreeMap::<&str, GroupLag<'_>>::new();
    for (group, figures) in &summary.groups {
        for (topic, lag) in &figures.topics {
            let candidate = GroupLag { ms: lag.ms, records: lag.records, group };
            let worst_so_far = worst.entry(topic).or_insert(candidate);
            *worst_so_far = candidate.max(*worst_so_far);
        }
    }
    worst
}

/// The visible topic under which a helper topic is listed. An owner is never a helper itself.
fn owner<'s>(name: &str, summary: &'s Summary) -> Option<&'s str> {
    let parent = match flows::of_topic(name) {
        Some(flow) => format!("flow.{flow}.events"),
        None => name
            .strip_suffix(TOPIC_SUFFIX)
            .or_else(|| name.strip_suffix(SNAPSHOTS_SUFFIX))?
            .to_owned(),
    };
    let (parent, _) = summary.topics.get_key_value(&parent).filter(|_| parent != name)?;
    Some(owner(parent, summary).unwrap_or(parent))
}

/// What needs attention in a topic, apart from a lag.
fn trouble(name: &str, topic: &TopicFigures) -> Option<Html> {
    if !topic.is_complete {
        return Some(Tone::Broken.status("No leader"));
    }
    let open = topic.dead_letters.filter(|open| *open > 0)?;
    Some(html! {
        a href=(Url::dead_letters(name)) {
            (Tone::Broken.status(shown::counted(open, "dead letter")))
        }
    })
}

fn title(name: &str, helpers: &[&str], summary: &Summary) -> Html {
    html! {
        (shown::topic(name))
        @for helper in helpers {
            div.helper {
                (shown::topic(helper))
                @if let Some(status) = trouble(helper, &summary.topics[*helper]) { (status) }
            }
        }
    }
}

fn cells(
    name: &str,
    helpers: &[&str],
    topic: &TopicFigures,
    lag: Option<&GroupLag<'_>>,
    summary: &Summary,
) -> Vec<Html> {
    let complete = |value: String| shown::if_known(topic.is_complete, value);
    let lag = if let Some(status) = trouble(name, topic) {
        status
    } else if !summary.has_all_groups {
        shown::unknown()
    } else if let Some(lag) = lag {
        html! {
            a.plain href=(Url::group(lag.group)) data-tip={ "Group " (lag.group) } {
                (groups::lag(lag.records, lag.ms))
            }
        }
    } else {
        html! { span.muted data-tip="No group that you may see reads this topic" { "–" } }
    };

    let rate = shown::or_unknown(topic.rate.map(shown::rate));
    let trend = chart::trend(&topic.rates, topic.rate, 1.0);
    row![
        title(name, helpers, summary),
        rate,
        trend,
        complete(shown::number(topic.records)),
        complete(text::bytes(topic.bytes)),
        topic.partitions,
        lag
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_helper_topic_is_folded_only_under_a_visible_owner() {
        let cases = [
            ("stock", None),
            ("stock.dlq", Some("stock")),
            ("stock.snapshots", Some("stock")),
            ("stock.snapshots.dlq", Some("stock")),
            ("hidden.dlq", None),
            ("flow.pay.events", None),
            ("flow.pay.definition", Some("flow.pay.events")),
            ("flow.pay.events.dlq", Some("flow.pay.events")),
        ];
        let topics = cases.map(|(name, _)| (name.to_owned(), TopicFigures::default())).into();
        let summary = Summary { topics, ..Summary::default() };
        for (name, expected) in cases {
            assert_eq!(owner(name, &summary), expected, "{name}");
        }
    }
}
