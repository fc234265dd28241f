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
use crate::viewer::{Refresh, Reply, Viewer};

const SUGGESTIONS: usize = 8;
/// How long the records of all topics are searched for a text.
const SCAN_TIME: Duration = Duration::from_secs(3);

/// A name that contains the text.
struct Hit {
    name: String,
    kind: String,
    icon_name: &'static str,
    url: Url,
}

/// What one step of a search has found in a topic.
enum TopicSearch {
    /// The position of the newest match.
    Found(String),
    NotFound,
    /// Not all records were examined.
    Incomplete,
}

pub(crate) async fn page(viewer: &Viewer) -> Result<Reply> {
    let text = viewer.text("q").trim().to_owned();
    let is_suggestion = viewer.has("suggest");
    if let Ok(Position { topic, partition, offset }) = text.parse() {
        let url = Url::topic(&topic)
            .with("partitions", partition)
            .with("until", offset.saturating_add(1))
            .with("open", &text);
        return Ok(if is_suggestion {
            Reply::Part(hit_link("topics", &text, "record", &url))
        } else {
            Reply::Redirect(url)
        });
    }

    let mut hits = find_names(viewer).await?;
    hits.sort_by_key(|hit| (hit.name != text, hit.name.len()));
    if !is_suggestion && !text.is_empty() {
        if hits.is_empty() {
            return Ok(Reply::Redirect(Url::trace(&text)));
        }
        let exact_hits = Vec::from_iter(hits.iter().filter(|hit| hit.name == text));
        if let [only] = exact_hits[..] {
            return Ok(Reply::Redirect(only.url.clone()));
        }
    }

    let limit = if is_suggestion { SUGGESTIONS } else { ROWS };
    let list = html! {
        @for hit in hits.iter().take(limit) {
            (hit_link(hit.icon_name, &hit.name, &hit.kind, &hit.url))
        }
        @if !text.is_empty() {
            (hit_link("trace", &text, "event id, correlation id or key", &Url::trace(&text)))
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
    Reply::page("Search", Refresh::Never, body)
}

/// The hits, sorted by name and kind.
async fn find_names(viewer: &Viewer) -> Result<Vec<Hit>> {
    let schemas = viewer.client().schemas();
    let is_wanted = parts::name_predicate(viewer);
    let mut hits = BTreeMap::new();
    let queues = viewer.client().queues();
    let (queues, summary, subjects, announcements) = futures::try_join!(
        quipu_insight::queues::declared(&queues, None),
        Summary::all(viewer.client()),
        schemas.subjects(""),
        schemas.announcements()
    )?;

    let mut add = |name: &str, kind: &str, icon_name, url: &dyn Fn(&str) -> Url| {
        if is_wanted(name) {
            let hit =
                Hit { name: name.to_owned(), kind: kind.to_owned(), icon_name, url: url(name) };
            hits.insert((hit.name.clone(), hit.kind.clone()), hit);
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

    for queue in &queues {
        add(&queue.name, &format!("queue of {}", queue.topic), "queues", &|name| {
            Url::queue(&queue.topic, name)
        });
    }
    for subject in &subjects {
        add(&subject.latest.subject, "subject", "schemas", &Url::subject);
    }
    for announcement in announcements.iter().map(|it| &it.announcement) {
        add(&announcement.service, "service", "map", &Url::service);
        add(
            &announcement.event_type,
            &format!("type in {}", announcement.topic),
            "filter",
            &|name| {
                Url::topic(announcement.topic.as_str()).with("q", format_args!("type = {name}"))
            },
        );
    }

    Ok(hits.into_values().collect())
}

fn hit_link(icon_name: &str, name: &str, kind: &str, url: &Url) -> Markup {
    html! {
        a.hit href=(url) {
            (icon(icon_name))
            span.mono { (name) }
            span.muted { (kind) }
        }
    }
}

async fn search_topic(viewer: &Viewer, topic: &str, filter: &Filter) -> Result<TopicSearch> {
    let mut extent = Extent::of(viewer.client(), topic, &[]).await?;
    let position =
        |it: &Content<'_>| format!("{topic}/{}@{}", it.record.partition, it.record.offset);
    let mut step = scan::newest(&mut extent, &viewer.session.decoder, filter, 1, position).await?;

    Ok(match step.rows.pop() {
        Some(position) => TopicSearch::Found(position),
        None if extent.is_empty() && !step.has_undecoded => TopicSearch::NotFound,
        None => TopicSearch::Incomplete,
    })
}

/// For a text that is neither a name nor an id: the topics whose newest records contain it, and those
/// that are too large to search here.
pub(super) async fn in_topics(viewer: &Viewer, text: &str) -> Result<Markup> {
    let mut topics = Vec::from_iter(Summary::all(viewer.client()).await?.topics);
    topics.retain(|(_, figures)| figures.records > 0 || !figures.is_complete);
    topics.sort_by_key(|(_, it)| it.records);

    let term = format!("\"{text}\"");
    let filter = Filter::parse(std::slice::from_ref(&term))?;
    let deadline = Instant::now() + SCAN_TIME;

    let mut found = Vec::new();
    let mut unsearched = Vec::new();
    let mut denied_count = 0;
    for (name, topic) in &topics {
        let url = Url::topic(name).with("q", &term);
        let has_time = Instant::now() < deadline;
        if has_time && !viewer.session.may(&format!("subscribe:{name}")).await {
            denied_count += 1;
            continue;
        }

        let search = if has_time {
            match timeout_at(deadline, Box::pin(search_topic(viewer, name, &filter))).await {
                Ok(Ok(search)) => search,
                // The topic's own page searches again, and shows any error.
                _ => TopicSearch::Incomplete,
            }
        } else {
            TopicSearch::Incomplete
        };

        match search {
            TopicSearch::Found(position) => {
                let note = format!("newest at {position}");
                found.push(hit_link("topics", name, &note, &url.with("open", &position)));
            }
            TopicSearch::NotFound => {}
            TopicSearch::Incomplete => {
                let note = format!("search {}", shown::counted(topic.records, "record"));
                unsearched.push(hit_link("search", name, &note, &url));
            }
        }
    }

    Ok(html! {
        @if !found.is_empty() {
            h2 { "Not an id, but a key or a text in" }
            div.hits {
                @for link in found { (link) }
            }
        } @else if denied_count > 0 && denied_count == topics.len() {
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
                @for link in unsearched.iter().rev().take(ROWS) { (link) }
            }
        }
    })
}
