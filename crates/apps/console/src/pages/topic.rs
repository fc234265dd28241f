//! The head of a topic's page, and its tabs except the records.

use maud::{Markup, html};
use quipu_client::TopicDescription;
use quipu_client::framework::leaders;
use quipu_gateway::Result;
use quipu_insight::summary::Summary;
use quipu_insight::text;

use crate::actions::{Action, Kind};
use crate::history::{self, Subject};
use crate::parts::{self, Tab, Tone, figure, row};
use crate::url::Url;
use crate::viewer::{GOVERN, READ_AUDIT, Refresh, Reply, Style, Viewer};
use crate::{chart, selection, shown};

async fn summary(viewer: &Viewer) -> Result<Summary> {
    Ok(Summary::named(viewer.client(), std::slice::from_ref(&viewer.name), &[]).await?)
}

/// A topic, and the part of the page that all its tabs share.
pub(super) struct TopicPage {
    pub(super) topic: TopicDescription,
    summary: Summary,
    pub(super) head: Markup,
}

impl TopicPage {
    /// `verb` is the command that shows the same as the tab, such as `topic describe`.
    pub(super) async fn load(viewer: &Viewer, verb: &str) -> Result<Self> {
        let topic = viewer.admin.describe_topic(&viewer.name).await?;
        let summary = summary(viewer).await?;
        let head = head(viewer, verb, &topic, &summary).await;
        Ok(Self { topic, summary, head })
    }
}

async fn head(viewer: &Viewer, verb: &str, topic: &TopicDescription, summary: &Summary) -> Markup {
    let name = &topic.name;
    let url = Url::topic(&topic.name);

    let replay = url.join("replay").keep(&viewer.query, &selection::PARAMETERS);
    let publish = url.join("publish");
    let kind = Kind::of_described(topic, summary);
    let buttons = html! {
        @if topic.is_store() {
            a.button href=(Url::store(name)) { "Streams" }
        }
        @if kind == Kind::DeadLetters {
            a.button href=(Url::dead_letters(name)) { "Open dead letters" }
        }
        @if kind.allows(Action::Replay) {
            (viewer.button("Replay", Style::Plain, &replay, &[format!("subscribe:{name}")]).await)
        }
        @if kind.allows(Action::Publish) {
            (viewer.button("Publish", Style::Primary, &publish, &[format!("publish:{name}")]).await)
        }
    };

    let mut tabs = vec![
        ("Records", url.clone()),
        ("Groups", url.join("groups")),
        ("Queues", url.join("queues")),
        ("Partitions", url.join("partitions")),
        ("Settings", url.join("settings")),
    ];
    if viewer.session.may(GOVERN).await {
        tabs.push(("Access", url.join("access")));
    }
    if viewer.session.may(READ_AUDIT).await {
        tabs.push(("History", url.join("history")));
    }
    let tabs = tabs.into_iter().map(|(label, url)| {
        let is_current = url.to_string() == viewer.path;
        Tab { label: html! { (label) }, url, is_current }
    });

    html! {
        (parts::header(Some(("Topics", "/topics")), name, &format!("quipu {verb} {name}"), buttons))
        @if topic.awaits_approval() {
            (Tone::Warning.notice(html! {
                "This topic accepts no events until it is approved: "
                code { "quipu topic approve " (name) " --ticket ID" }
            }))
        }
        div #figures data-src=(url.join("figures")) data-every="2" { (figures_of(name, summary)) }
        (parts::tabs("Topic", tabs))
    }
}

pub(crate) async fn figures(viewer: &Viewer) -> Result<Reply> {
    Ok(Reply::Part(figures_of(&viewer.name, &summary(viewer).await?)))
}

fn figures_of(name: &str, summary: &Summary) -> Markup {
    let Some(topic) = summary.topics.get(name) else { return html! {} };
    let complete = |value: String| shown::if_known(topic.is_complete, value);
    let worst_lag = if topic.is_complete {
        super::topics::worst_lags(summary).get(name).copied()
    } else {
        None
    };

    html! {
        (parts::incomplete_notice(summary))
        div.figures.compact {
            (figure("Records", complete(shown::number(topic.records)), ""))
            (figure("Size", complete(text::bytes(topic.bytes)), ""))
            (figure(
                "Written",
                shown::or_unknown(topic.rate.map(shown::rate)),
                chart::trend(&topic.rates, topic.rate, 1.0),
            ))
            @if let Some(lag) = worst_lag {
                @let value = super::groups::lag(lag.records, lag.ms);
                (figure("Worst lag", value, shown::group(lag.group)))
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
    let TopicPage { topic, summary, head } = TopicPage::load(viewer, "topic describe").await?;
    let body = html! {
        (head)
        (super::groups::list_section(viewer, &summary, &topic.name).await?)
    };
    Reply::live(&topic.name, body)
}

pub(crate) async fn queues(viewer: &Viewer) -> Result<Reply> {
    let TopicPage { topic, head, summary } = TopicPage::load(viewer, "queue list --topic").await?;
    let listed = super::queues::list_section(viewer, Some(&topic.name)).await?;
    let create = Url::topic(&topic.name).join("create-queue");
    let needs = [format!("subscribe:{}", topic.name)];
    let body = html! {
        (head)
        (listed)
        @if Kind::of_described(&topic, &summary).allows(Action::CreateQueue) {
            div.pager { (viewer.button("Create a queue", Style::Plain, &create, &needs).await) }
        }
    };
    Reply::live(&topic.name, body)
}

pub(crate) async fn partitions(viewer: &Viewer) -> Result<Reply> {
    let TopicPage { mut topic, head, .. } = TopicPage::load(viewer, "topic describe").await?;
    leaders::complete_topics(&viewer.admin, std::slice::from_mut(&mut topic)).await;
    let charts = history::section(viewer, Subject::Topic { name: &topic.name }).await?;
    let largest_bytes = topic.partitions.iter().filter_map(|it| it.size_bytes).max().unwrap_or(0);
    let pager = parts::keep_page(viewer, &mut topic.partitions)?;

    let rows = topic.partitions.iter().map(|partition| {
        row![
            shown::link(
                &Url::topic(&topic.name).with("partitions", partition.index),
                &partition.index.to_string()
            ),
            partition.leader.map_or_else(|| Tone::Broken.status("None"), shown::node),
            html! {
                (shown::list(partition.replicas.iter().copied().map(shown::node)))
                @if let Some(shard) = partition.moving_to {
                    " " (Tone::Note.status(format!("moving to shard {shard}")))
                }
            },
            shown::or_unknown(partition.log_start.map(shown::number)),
            shown::or_unknown(partition.high_watermark.map(shown::number)),
            shown::or_unknown(partition.size_bytes.map(text::bytes)),
            chart::meter(partition.size_bytes.unwrap_or(0), largest_bytes),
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
        (charts)
        (parts::table("Partitions", &columns, rows))
        (pager)
    };
    Reply::live(&topic.name, body)
}

pub(crate) async fn settings(viewer: &Viewer) -> Result<Reply> {
    let TopicPage { topic, head, .. } = TopicPage::load(viewer, "topic describe").await?;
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
        let button =
            viewer.button("Change", Style::Quiet, &alter, &[format!("alter:{name}")]).await;
        rows.push(row![entry.key, entry.value, origin, button]);
    }

    let needs = [format!("delete:{name}")];
    let delete = viewer.button("Delete topic", Style::Danger, &url.join("delete"), &needs).await;
    let body = html! {
        (head)
        (parts::table("Settings", &["Setting|mono", "Value|mono", "Set by", "Action|num s"], rows))
        div.pager { (delete) }
    };
    Reply::page(name, Refresh::Never, body)
}
