//! The head of a topic's page, and its tabs except the records.

use maud::{Html, html};
use quipu_client::framework::leaders;
use quipu_client::{ConfigEntry, PartitionDescription, TopicDescription};
use quipu_gateway::Result;
use quipu_insight::retention::Limits;
use quipu_insight::summary::Summary;
use quipu_insight::text;
use quipu_types::topic_settings::{KeyDoc, SECTIONS, Section};

use super::archive;
use crate::actions::{Action, Kind};
use crate::history::{self, Subject};
use crate::parts::{self, Tab, Tone, figure, row};
use crate::url::Url;
use crate::viewer::{GOVERN, READ_AUDIT, Refresh, Reply, Style, Viewer};
use crate::{chart, selection, shown};

/// The settings that have only one valid value in a store.
const FIXED_IN_STORES: [&str; 3] = ["min-acks", "timestamp-type", "compression"];

async fn summary(viewer: &Viewer) -> Result<Summary> {
    Ok(Summary::named(viewer.client(), std::slice::from_ref(&viewer.name), &[]).await?)
}

/// A topic, and the part of the page that all its tabs share.
pub(super) struct TopicPage {
    pub(super) topic: TopicDescription,
    summary: Summary,
    pub(super) head: Html,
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

async fn head(viewer: &Viewer, verb: &str, topic: &TopicDescription, summary: &Summary) -> Html {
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

    let command = format!("quipu {verb} {}", shown::operand(name));
    html! {
        (parts::header(Some(("Topics", "/topics")), name, &command, buttons))
        @if topic.awaits_approval() {
            (Tone::Warning.notice(html! {
                "This topic accepts no events until it is approved: "
                code { "quipu topic approve " (name) " --ticket ID" }
            }))
        }
        div #figures data-src=(url.join("figures")) data-every="2" { (figures_of(topic, summary)) }
        (parts::tabs("Topic", tabs))
    }
}

pub(crate) async fn figures(viewer: &Viewer) -> Result<Reply> {
    let topic = viewer.admin.describe_topic(&viewer.name).await?;
    Ok(Reply::Part(figures_of(&topic, &summary(viewer).await?)))
}

fn retention_figure(topic: &TopicDescription) -> Html {
    let Limits { lifetime, bytes, is_compacted } = Limits::of(topic);
    let mut limits = Vec::from_iter(lifetime.retention_ms.map(shown::period));
    limits.extend(bytes.map(|bytes| format!("{} per partition", text::bytes(bytes))));
    if is_compacted {
        limits.push("Newest per key".to_owned());
    }
    match limits.split_first() {
        Some((first, others)) => figure("Retention", first, others.join(" · ")),
        None => figure("Retention", "Unlimited", ""),
    }
}

fn figures_of(description: &TopicDescription, summary: &Summary) -> Html {
    let name = description.name.as_str();
    let Some(topic) = summary.topics.get(name) else { return html! {} };
    let complete = |value: String| shown::if_known(topic.is_complete, value);
    let worst_lag = if topic.is_complete {
        super::topics::worst_lags(summary).get(name).copied()
    } else {
        None
    };
    let archive_link = html! {
        @if archive::is_used_by(description) {
            a href=(Url::topic(name).join("partitions")) { "with the archive" }
        }
    };

    html! {
        (parts::incomplete_notice(summary))
        div.figures.compact {
            (figure("Records", complete(shown::number(topic.records)), ""))
            (figure("Size", complete(text::bytes(topic.bytes)), archive_link))
            (retention_figure(description))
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
    let TopicPage { mut topic, summary, head } = TopicPage::load(viewer, "topic describe").await?;
    let buttons = partition_buttons(viewer, &topic, Kind::of_described(&topic, &summary)).await;
    leaders::complete_topics(&viewer.admin, std::slice::from_mut(&mut topic)).await;
    let charts = history::section(viewer, Subject::Topic { name: &topic.name }).await?;
    let largest_bytes =
        topic.partitions.iter().filter_map(PartitionDescription::total_bytes).max().unwrap_or(0);
    let archive_totals = archive::is_used_by(&topic).then(|| archive::totals(&topic.partitions));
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
            shown::or_unknown(partition.total_bytes().map(text::bytes)),
            chart::meter(partition.total_bytes().unwrap_or(0), largest_bytes),
        ]
    });

    let columns = [
        "Partition|s",
        "Leader|s",
        "Replicas",
        "First offset|num m wide",
        "Next offset|num m",
        "Size|num m",
        "Share|l wide",
    ];
    let body = html! {
        (head)
        (charts)
        (buttons)
        (parts::table("Partitions", &columns, rows))
        @if let Some(totals) = archive_totals {
            h2 { "Archive" }
            (totals)
            (archive::table(&topic.partitions))
        }
        (pager)
    };
    Reply::live(&topic.name, body)
}

async fn partition_buttons(viewer: &Viewer, topic: &TopicDescription, kind: Kind) -> Html {
    let name = &topic.name;
    let add = Url::topic(name).join("add-partitions").with("total", topic.partitions.len() + 1);
    let trim = Url::topic(name).join("trim");
    let needs = |action: &str| [format!("{action}:{name}")];
    html! {
        div.tools {
            @if kind.allows(Action::AddPartitions) {
                (viewer.button("Add partitions", Style::Plain, &add, &needs("alter")).await)
            }
            @if kind.allows(Action::Trim) {
                (viewer.button("Delete records", Style::Danger, &trim, &needs("delete")).await)
            }
        }
    }
}

pub(crate) async fn settings(viewer: &Viewer) -> Result<Reply> {
    let TopicPage { topic, summary, head } = TopicPage::load(viewer, "topic describe").await?;
    let name = &topic.name;
    let url = Url::topic(name);
    let kind = Kind::of_described(&topic, &summary);

    let mut sections = Vec::new();
    for (section, title) in SECTIONS {
        let mut rows = Vec::new();
        for entry in &topic.config {
            let doc = KeyDoc::of(&entry.key);
            // A newer node may report a setting that this one does not know.
            if doc.map_or(Section::Storage, |it| it.section) == section {
                let meaning = doc.map_or("", KeyDoc::summary);
                rows.push(setting_cells(viewer, &topic, kind, entry, meaning).await);
            }
        }
        sections.push((title, rows));
    }

    let columns = ["Setting|lines", "Value|l lines", "Set by|m", "Action|num s"];
    let needs = [format!("delete:{name}")];
    let body = html! {
        (head)
        @for (title, rows) in sections {
            h2 { (title) }
            (parts::table(title, &columns, rows))
        }
        @if kind.allows(Action::Delete) {
            div.pager {
                (viewer.button("Delete topic", Style::Danger, &url.join("delete"), &needs).await)
            }
        }
    };
    Reply::page(name, Refresh::Never, body)
}

async fn setting_cells(
    viewer: &Viewer,
    topic: &TopicDescription,
    kind: Kind,
    entry: &ConfigEntry,
    meaning: &str,
) -> Vec<Html> {
    let ConfigEntry { key, value, .. } = entry;
    let setting = html! {
        strong.mono { (key) }
        div.muted { (parts::sentence(meaning)) }
    };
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

    let is_fixed =
        key == "streams" || (topic.is_store() && FIXED_IN_STORES.contains(&key.as_str()));
    let url = Url::topic(&topic.name).join("alter").with("key", key).with("value", value);
    let button = if kind.allows(Action::Alter) && !is_fixed {
        viewer.button("Change", Style::Quiet, &url, &[format!("alter:{}", topic.name)]).await
    } else {
        html! {}
    };
    row![setting, value, origin, button]
}
