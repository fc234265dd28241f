//! The search box: names, positions and ids.

use std::collections::BTreeMap;

use maud::{Html, html};
use quipu_gateway::Result;
use quipu_insight::extent::Extent;
use quipu_insight::filter::{Content, Filter};
use quipu_insight::summary::Summary;
use quipu_insight::{flows, scan};
use tokio::time::{Duration, Instant, timeout_at};

use super::gaps::Gaps;
use crate::assets::icon;
use crate::parts::{self, Tone, row};
use crate::selection::Position;
use crate::url::Url;
use crate::viewer::{GOVERN, READ_AUDIT, Refresh, Reply, Viewer};
use crate::{secrets, shown};

const SUGGESTIONS: usize = 8;
/// The pages that the search finds: a name, the permission, the icon and the path.
const PAGES: [(&str, &str, &str, &str); 8] = [
    ("audit", READ_AUDIT, "audit", "/audit"),
    ("__audit", READ_AUDIT, "audit", "/audit?show=all"),
    ("access", GOVERN, "lock", "/access"),
    ("users", GOVERN, "lock", "/access"),
    ("roles", GOVERN, "lock", "/access/roles"),
    ("tokens", GOVERN, "lock", "/access/tokens"),
    ("quotas", GOVERN, "lock", "/access/quotas"),
    ("denials", GOVERN, "lock", "/access/denials"),
];
/// How long one request searches the records of topics for a text.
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
    Denied,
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

    // Without `govern`, that page names the permission. "Not found" would suggest a dead token.
    if let Some(id) = secrets::token_id(&text) {
        let url = Url::new("/access/tokens").with("q", id);
        return Ok(if is_suggestion {
            Reply::Part(hit_link("lock", id, "token", &url))
        } else {
            Reply::Redirect(url)
        });
    }

    let summary = Summary::all(viewer.client()).await?;
    let mut hits = find_names(viewer, &summary).await?;
    hits.sort_by_key(|hit| (hit.name != text, hit.name.len()));
    if !is_suggestion && !text.is_empty() {
        if hits.is_empty() && summary.has_all_groups {
            return Ok(Reply::Redirect(Url::trace(&text)));
        }
        let exact_hits = Vec::from_iter(hits.iter().filter(|hit| hit.name == text));
        if let [only] = exact_hits[..] {
            return Ok(Reply::Redirect(only.url.clone()));
        }
    }

    let count = hits.len();
    let pager = parts::keep_page(viewer, &mut hits)?;
    if is_suggestion {
        hits.truncate(SUGGESTIONS);
    }
    let list = html! {
        @for hit in &hits {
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
            span.muted { (shown::counted(count, "name")) }
        }
        (parts::incomplete_notice(&summary))
        div.hits { (list) }
        (pager)
    };
    Reply::page("Search", Refresh::Never, body)
}

/// The hits, sorted by name and kind.
async fn find_names(viewer: &Viewer, summary: &Summary) -> Result<Vec<Hit>> {
    let schemas = viewer.client().schemas();
    let is_wanted = parts::name_predicate(viewer);
    let mut hits = BTreeMap::new();
    let queues = viewer.client().queues();
    let (queues, subjects, announcements) = futures::try_join!(
        quipu_insight::queues::declared(&queues, None),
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
    for (name, permission, icon_name, path) in PAGES {
        if is_wanted(name) && viewer.session.may(permission).await {
            add(name, "page", icon_name, &|_| Url::new(path));
        }
    }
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

fn hit_link(icon_name: &str, name: &str, kind: &str, url: &Url) -> Html {
    html! {
        a.hit href=(url) {
            (icon(icon_name))
            span.mono { (name) }
            span.muted { (kind) }
        }
    }
}

async fn search_topic(viewer: &Viewer, topic: &str, filter: &Filter) -> Result<TopicSearch> {
    if !viewer.session.may(&format!("subscribe:{topic}")).await {
        return Ok(TopicSearch::Denied);
    }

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

/// A search of the newest records of all topics, for a text that is neither a name nor an id.
pub(super) struct TextSearch {
    /// The topics of this step that have the text, or were not searched to the end. The script
    /// joins them to those of the earlier steps.
    rows: Vec<Vec<Html>>,
    has_found: bool,
    /// Whether a topic was not searched to the end.
    has_partial: bool,
    /// Whether the viewer may read any of the topics so far.
    has_readable: bool,
    /// The topic at which the next step starts.
    next_topic: Option<String>,
}

impl TextSearch {
    /// Searches the topics by name, from `first_topic`, until the time of a step has passed.
    pub(super) async fn step(
        viewer: &Viewer,
        text: &str,
        first_topic: &str,
        gaps: &mut Gaps,
    ) -> Result<Self> {
        let mut topics = Summary::all(viewer.client()).await?.topics.split_off(first_topic);
        topics.retain(|_, figures| figures.records > 0 || !figures.is_complete);

        let term = format!("\"{text}\"");
        let filter = Filter::parse(std::slice::from_ref(&term))?;
        let deadline = Instant::now() + SCAN_TIME;
        let mut search = Self {
            rows: Vec::new(),
            has_found: viewer.has("found"),
            has_partial: viewer.has("partial"),
            has_readable: viewer.has("readable"),
            next_topic: None,
        };

        for (index, name) in topics.keys().enumerate() {
            let result = timeout_at(deadline, Box::pin(search_topic(viewer, name, &filter))).await;
            match result {
                Ok(Ok(found)) => search.add(name, &term, found, gaps),
                // The first topic is never postponed, so that every step makes progress.
                Err(_) if index > 0 => {
                    search.next_topic = Some(name.clone());
                    break;
                }
                // The topic's own page searches again, and shows any error.
                Ok(Err(_)) | Err(_) => search.add(name, &term, TopicSearch::Incomplete, gaps),
            }
        }
        Ok(search)
    }

    fn add(&mut self, topic: &str, term: &str, result: TopicSearch, gaps: &mut Gaps) {
        let url = Url::topic(topic).with("q", term);
        self.has_readable |= !matches!(result, TopicSearch::Denied);
        match result {
            TopicSearch::Found(position) => {
                self.has_found = true;
                let link = shown::link(&url.with("open", &position), topic);
                self.rows.push(row![link, format!("Found, newest at {position}")]);
            }
            TopicSearch::Incomplete => {
                self.has_partial = true;
                let state = Tone::Note.status("Not searched to the end");
                self.rows.push(row![shown::link(&url, topic), state]);
            }
            TopicSearch::Denied => gaps.has_denied = true,
            TopicSearch::NotFound => {}
        }
    }

    /// Adds the state to the URL of the next step. Returns `None` after the last step.
    pub(super) fn next(&self, url: &Url) -> Option<Url> {
        let url = url
            .with("next", self.next_topic.as_ref()?)
            .with_flag("found", self.has_found)
            .with_flag("partial", self.has_partial)
            .with_flag("readable", self.has_readable);
        Some(url)
    }

    pub(super) fn into_markup(self, gaps: &Gaps) -> Html {
        html! {
            @if !self.has_found && self.next_topic.is_none() { (self.nothing_found(gaps)) }
            @if self.has_found || self.has_partial {
                h2 {
                    "As a key or a text"
                    span.muted { "Open a topic to search all its records." }
                }
                (parts::table("Topics", &["Topic", "Result|lines"], self.rows))
            }
        }
    }

    fn nothing_found(&self, gaps: &Gaps) -> Html {
        if gaps.has_denied && !self.has_readable {
            let why = "That needs the permission subscribe on their topic.";
            parts::empty("lock", "You may not search events", why, "")
        } else if self.has_partial || !gaps.is_empty() {
            let why = "The event may be in what this page names as left out.";
            parts::empty("search", "Not found in what could be searched", why, "")
        } else {
            let why = "No key or value contains it either.";
            parts::empty("search", "No event with this id was found", why, "")
        }
    }
}
