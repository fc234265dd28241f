//! The head of a topic's page, and its tabs except the records.

use maud::{Markup, html};
use quipu_client::TopicDescription;
use quipu_client::framework::leaders;
use quipu_gateway::Result;
use quipu_insight::summary::Summary;
use quipu_insight::text;

use crate::parts::{self, Tone, figure, row};
use crate::url::Url;
use crate::viewer::{Reply, Viewer};
use crate::{chart, selection, shown};

async fn summary(viewer: &Viewer) -> Result<Summary> {
    Ok(Summary::named(viewer.client(), std::slice::from_ref(&viewer.name), &[]).await?)
}

/// A topic, and the part of the page that all its tabs share.
pub(super) async fn head(
    viewer: &Viewer,
    verb: &str,
) -> Result<(TopicDescription, Summary, Markup)> {
    let topic = viewer.admin.describe_topic(&viewer.name).await?;
    let summary = summary(viewer).await?;
    let name = &topic.name;
    let url = Url::topic(&topic.name);

    let replay = url.join("replay").keep(&viewer.query, &selection::PARAMETERS);
    let publish = url.join("publish");
    let buttons = html! {
        @if topic.is_store() {
            a.button href=(Url::store(name)) { "Streams" }
        }
        (viewer.button("Replay", "", &replay, &[format!("subscribe:{name}")]).await)
        (viewer.button("Publish", "primary", &publish, &[format!("publish:{name}")]).await)
    };

    let tabs = [
        ("Records", url.clone()),
        ("Groups", url.join("groups")),
        ("Queues", url.join("queues")),
        ("Partitions", url.join("partitions")),
        ("Settings", url.join("settings")),
    ];

    let tabs =
        tabs.map(|(label, url)| (html! { (label) }, url.clone(), url.to_string() == viewer.path));

    let head = html! {
        (parts::header(Some(("Topics", "/topics")), name, &format!("quipu {verb} {name}"), buttons))
        @if topic.awaits_approval() {
            (Tone::Warning.notice(html! {
                "This topic accepts no events until it is approved: "
                code { "quipu topic approve " (name) " --ticket ID" }
            }))
        }
        div #figures data-src=(url.join("figures")) data-every="2" { (figures_of(name, &summary)) }
        (parts::tabs("Topic", tabs))
    };
    Ok((topic, summary, head))
}

pub(crate) async fn figures(viewer: &Viewer) -> Result<Reply> {
    Ok(Reply::Part(figures_of(&viewer.name, &summary(viewer).await?)))
}

fn figures_of(name: &str, summary: &Summary) -> Markup {
    let Some(topic) = summary.topics.get(name) else { return html! {} };
    let complete = |value: String| shown::known(topic.is_complete.then_some(value));

    html! {
        (parts::silent(summary))
        div.figures.compact {
            (figure("Records", complete(shown::number(topic.records)), ""))
            (figure("Size", complete(text::bytes(topic.bytes)), ""))
            (figure(
                "Written",
                shown::known(topic.rate.map(shown::rate)),
                chart::trend(&topic.rates, topic.rate, 1.0),
            ))
            @if let Some((ms, records, group)) =
                super::topics::worst_lags(summary).get(name).filter(|_| topic.is_complete)
            {
                (figure("Worst lag", super::groups::lag(*records, *ms), shown::group(group)))
            }
            @if let Some(open) = topic.dead_letters {
                (figure(
                    "Open dead letters",
                    complete(shown::number(open)),
                    html! { a href=(Url::dead_letters(name)) { "by error" } },
                ))
            }
        }
    }
}

pub(crate) async fn groups(viewer: &Viewer) -> Result<Reply> {
    let (topic, summary, head) = head(viewer, "topic describe").await?;
    let body = html! {
        (head)
        (super::groups::listed(viewer, &summary, &topic.name).await?)
    };
    Reply::live(&topic.name, body)
}

pub(crate) async fn queues(viewer: &Viewer) -> Result<Reply> {
    let (topic, _, head) = head(viewer, "queue list --topic").await?;
    let listed = super::queues::listed(viewer, Some(&topic.name)).await?;
    Reply::live(&topic.name, html! { (head) (listed) })
}

pub(crate) async fn partitions(viewer: &Viewer) -> Result<Reply> {
    let (mut topic, _, head) = head(viewer, "topic describe").await?;
    leaders::complete_topics(&viewer.admin, std::slice::from_mut(&mut topic)).await;
    let largest = topic.partitions.iter().filter_map(|it| it.size_bytes).max().unwrap_or(0);
    let pager = parts::paged(viewer, &mut topic.partitions)?;

    let rows = topic.partitions.iter().map(|it| {
        row![
            shown::link(
                &Url::topic(&topic.name).with("partitions", it.index),
                &it.index.to_string()
            ),
            it.leader.map_or_else(|| Tone::Broken.status("None"), shown::node),
            html! {
                (shown::list(it.replicas.iter().copied().map(shown::node)))
                @if let Some(shard) = it.moving_to {
                    " " (Tone::Note.status(format!("moving to shard {shard}")))
                }
            },
            shown::known(it.log_start.map(shown::number)),
            shown::known(it.high_watermark.map(shown::number)),
            shown::known(it.size_bytes.map(text::bytes)),
            chart::meter(it.size_bytes.unwrap_or(0), largest),
        ]
    });

    let columns = [
        "Partition|s",
        "Leader|s",
        "Replicas",
        "First offset|num m wide",
        "Next offset|num m",
        "Size|num s",
        "Share|l wide",
    ];
    let body = html! {
        (head)
        (parts::table("Partitions", &columns, rows))
        (pager)
    };
    Reply::live(&topic.name, body)
}

pub(crate) async fn settings(viewer: &Viewer) -> Result<Reply> {
    let (topic, _, head) = head(viewer, "topic describe").await?;
    let name = &topic.name;
    let url = Url::topic(&topic.name);

    let mut rows = Vec::new();
    for entry in &topic.config {
        let origin = html! {
            @match &entry.policy {
                Some(pattern) => {
                    "policy "
                    code { (pattern) }
                }
                None if entry.is_default => span.muted { "default" },
                None => strong { "this topic" },
            }
        };
        let alter = url.join("alter").with("key", &entry.key).with("value", &entry.value);
        let button = viewer.button("Change", "quiet", &alter, &[format!("alter:{name}")]).await;
        rows.push(row![entry.key, entry.value, origin, button]);
    }

    let needs = [format!("delete:{name}")];
    let delete = viewer.button("Delete topic", "danger", &url.join("delete"), &needs).await;
    let body = html! {
        (head)
        (parts::table("Settings", &["Setting|mono", "Value|mono", "Set by", "Action|num s"], rows))
        div.pager { (delete) }
    };
    Reply::page(name, None, body)
}
