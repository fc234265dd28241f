//! The search box: names, positions and ids.

use std::collections::BTreeMap;

use maud::{Markup, html};
use quipu_gateway::Result;
use quipu_insight::extent::Extent;
use quipu_insight::filter::{Content, Filter};
use quipu_insight::summary::Summary;
use quipu_insight::{flows, scan};
use tokio::time::{Duration, Instant, timeout_at};

use crate::assets::icon;
use crate::parts::{self, ROWS};
use crate::selection::Position;
use crate::shown;
use crate::url::Url;
use crate::viewer::{Reply, Viewer};

const SUGGESTIONS: usize = 8;
/// How long the records of all topics are searched for a text.
const SCAN_TIME: Duration = Duration::from_secs(3);

pub(crate) async fn page(viewer: &Viewer) -> Result<Reply> {
    let text = viewer.text("q").trim().to_owned();
    let is_suggestion = viewer.has("suggest");
    if let Ok(Position { topic, partition, offset }) = text.parse() {
        let url = Url::topic(&topic)
            .with("partitions", partition)
            .with("until", offset.saturating_add(1))
            .with("open", &text);
        return Ok(if is_suggestion {
            Reply::Part(hit("topics", &text, "record", &url))
        } else {
            Reply::Redirect(url)
        });
    }

    let mut hits = Vec::from_iter(names(viewer).await?);
    hits.sort_by_key(|((name, _), _)| (*name != text, name.len()));
    let mut exact = hits.iter().filter(|((name, _), _)| *name == text);
    match (exact.next(), exact.next()) {
        _ if is_suggestion || text.is_empty() => {}
        (Some((_, (_, url))), None) => return Ok(Reply::Redirect(url.clone())),
        _ if hits.is_empty() => return Ok(Reply::Redirect(Url::trace(&text))),
        _ => {}
    }

    let limit = if is_suggestion { SUGGESTIONS } else { ROWS };
    let list = html! {
        @for ((name, kind), (picture, url)) in hits.iter().take(limit) {
            (hit(picture, name, kind, url))
        }
        @if !text.is_empty() {
            (hit("trace", &text, "event id, correlation id or key", &Url::trace(&text)))
        }
    };
    if is_suggestion {
        return Ok(Reply::Part(list));
    }

    let body = html! {
        div.heading {
            h1 { "Search" }
            span.muted { (shown::counted(hits.len(), "name")) }
        }
        div.hits { (list) }
    };
    Reply::page("Search", None, body)
}

/// The icon and the page of each matching name and its kind.
async fn names(viewer: &Viewer) -> Result<BTreeMap<(String, String), (&'static str, Url)>> {
    let schemas = viewer.client().schemas();
    let is_wanted = parts::is_wanted(viewer);
    let mut hits = BTreeMap::new();
    let queues = viewer.client().queues();
    let (queues, summary, subjects, announced) = futures::try_join!(
        quipu_insight::queues::declared(&queues, None),
        Summary::all(viewer.client()),
        schemas.subjects(""),
        schemas.announcements()
    )?;

    let mut add = |name: &str, kind: &str, picture, url: &dyn Fn(&str) -> Url| {
        if is_wanted(name) {
            hits.insert((name.to_owned(), kind.to_owned()), (picture, url(name)));
        }
    };
    for name in summary.topics.keys() {
        add(name, "topic", "topics", &Url::topic);
    }
    for name in summary.groups.keys() {
        add(name, "group", "groups", &Url::group);
    }

    let text = viewer.text("q");
    for flow in summary.topics.keys().filter_map(|it| flows::of_topic(it)) {
        add(flow, "flow", "flows", &Url::flow);
        if let Some((_, key)) = text.trim().split_once('/').filter(|(name, _)| *name == flow) {
            add(text.trim(), "instance", "flows", &|_| Url::instance(flow, key));
        }
    }

    for it in &queues {
        add(&it.name, &format!("queue of {}", it.topic), "queues", &|name| {
            Url::queue(&it.topic, name)
        });
    }
    for it in &subjects {
        add(&it.latest.subject, "subject", "schemas", &Url::subject);
    }
    for it in announced.iter().map(|it| &it.announcement) {
        add(&it.service, "service", "map", &Url::service);
        add(&it.event_type, &format!("type in {}", it.topic), "filter", &|name| {
            Url::topic(it.topic.as_str()).with("q", format_args!("type = {name}"))
        });
    }

    Ok(hits)
}

fn hit(picture: &str, name: &str, kind: &str, url: &Url) -> Markup {
    html! {
        a.hit href=(url) {
            (icon(picture))
            span.mono { (name) }
            span.muted { (kind) }
        }
    }
}

/// For a text that is neither a name nor an id: the topics whose newest records contain it, and those
/// that are too large to search here.
pub(super) async fn in_topics(viewer: &Viewer, text: &str) -> Result<Markup> {
    let topics = Summary::all(viewer.client()).await?.topics.into_iter();
    let mut topics = Vec::from_iter(topics.filter(|(_, it)| it.records > 0 || !it.is_complete));
    topics.sort_by_key(|(_, it)| it.records);

    let term = format!("\"{text}\"");
    let filter = Filter::parse(std::slice::from_ref(&term))?;
    let deadline = Instant::now() + SCAN_TIME;

    let mut found = Vec::new();
    let mut unsearched = Vec::new();
    let mut denied = 0;
    for (name, topic) in &topics {
        let url = Url::topic(name).with("q", &term);
        let has_time = Instant::now() < deadline;
        if has_time && !viewer.session.may(&format!("subscribe:{name}")).await {
            denied += 1;
            continue;
        }

        let scan = async {
            if !has_time {
                return None;
            }
            let mut extent = Extent::of(viewer.client(), name, &[]).await.ok()?;
            let position =
                |it: &Content<'_>| format!("{name}/{}@{}", it.record.partition, it.record.offset);
            let mut step = scan::newest(&mut extent, &viewer.session.decoder, &filter, 1, position)
                .await
                .ok()?;
            Some((step.rows.pop(), extent.is_empty() && !step.has_undecoded))
        };
        match timeout_at(deadline, Box::pin(scan)).await.ok().flatten() {
            Some((Some(at), _)) => {
                found.push(hit("topics", name, &format!("newest at {at}"), &url.with("open", &at)))
            }
            Some((None, true)) => {}
            Some((None, false)) | None => unsearched.push(hit(
                "search",
                name,
                &format!("search {}", shown::counted(topic.records, "record")),
                &url,
            )),
        }
    }

    Ok(html! {
        @if !found.is_empty() {
            h2 { "Not an id, but a key or a text in" }
            div.hits {
                @for it in found { (it) }
            }
        } @else if denied > 0 && denied == topics.len() {
            (parts::empty(
                "lock",
                "You may not search events",
                "That needs the permission subscribe on their topic.",
                "",
            ))
        } @else {
            (parts::empty(
                "search",
                "No event with this id was found",
                "No key or value that was searched contains it either.",
                "",
            ))
        }
        @if !unsearched.is_empty() {
            h2 { "Not searched to the end" }
            div.hits {
                @for it in unsearched.iter().rev().take(ROWS) { (it) }
            }
        }
    })
}
