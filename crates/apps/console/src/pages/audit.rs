//! The audit log, newest first. As on the page of records, a response has one step of the search,
//! and the script requests the next.

pub(crate) mod history;

use std::cmp::Reverse;
use std::collections::BTreeSet;

use maud::{Html, html};
use quipu_client::{End, Start, TimestampMs};
use quipu_gateway::{Problem, Result};
use quipu_insight::audit::{self, Found, Kind, Outcome, Record, Selection};
use quipu_insight::extent::{Cursor, Extent};
use quipu_insight::flows;
use quipu_types::TopicName;

use crate::parts::{self, ROWS, Tab, Tone, row};
use crate::url::Url;
use crate::viewer::{READ_AUDIT, Refresh, Reply, Viewer};
use crate::{selection, shown};

/// The parameters that stay from step to step.
const VIEW: [&str; 8] =
    ["show", "principal", "action", "target", "outcome", "from", "until", "topic"];
const CHANGES: &[&str] = &["admin", "access", "rewind", "denial"];
/// The values of the parameter `show`, each with its label and its kinds of record.
const KINDS: [(&str, &str, &[&str]); 6] = [
    ("", "Changes and denials", CHANGES),
    ("routine", "Changes, also routine", CHANGES),
    ("access", "Changes of access", &["access"]),
    ("logins", "Logins", &["login"]),
    ("traffic", "Reads and writes", &["publish", "read", "commit"]),
    ("all", "Everything", &[]),
];
const OUTCOMES: [(&str, &str); 5] =
    [("", "Any"), ("ok", "OK"), ("denied", "Denied"), ("failed", "Failed"), ("unknown", "Unknown")];
const COLUMNS: [&str; 4] =
    ["Action|lines l", "Principal|lines mono m", "Target|lines", "Time|time mono"];
/// The side panel has the rest.
const DETAIL_CHARS: usize = 160;

/// What the steps of one page have searched.
struct Progress {
    rest: Extent,
    searched: u64,
    found: usize,
    reached: Option<TimestampMs>,
    has_undecoded: bool,
}

pub(crate) async fn page(viewer: &Viewer) -> Result<Reply> {
    let show = viewer.text("show");
    let Some((_, _, kinds)) = KINDS.iter().find(|(value, ..)| *value == show) else {
        return Err(Problem::invalid("show", "use routine, access, logins, traffic or all"));
    };
    let mut wanted = Selection {
        kinds: kinds.iter().map(ToString::to_string).collect(),
        principal: viewer.word("principal"),
        action: viewer.word("action"),
        target: viewer.word("target"),
        outcome: viewer.word("outcome"),
        subject: None,
        hides_routine: show.is_empty() && !viewer.has("action"),
        includes_settling: *kinds == CHANGES,
    };
    // Without a principal, the events of services would bury the changes.
    if *kinds == CHANGES && wanted.principal.is_some() {
        wanted.kinds.push(Kind::Publish.to_string());
    }

    let head = html! {
        (parts::header(None, "Audit", &command(viewer, &wanted), ""))
        (filters(viewer))
        @if wanted.hides_routine {
            p.progress {
                span { "Routine calls of services are left out." }
                a href=(viewer.url(&VIEW[1..]).with("show", "routine")) { "Show them" }
            }
        }
        (omissions(&viewer.url(&VIEW[1..]), &wanted))
    };
    reply(viewer, "Audit", &head, &wanted).await
}

/// What a list of changes lacks. `audit` is the page Audit with the same filters.
fn omissions(audit: &Url, wanted: &Selection) -> Html {
    html! {
        @if wanted.includes_settling {
            p.progress {
                span {
                    @if wanted.principal.is_some() {
                        "Commits "
                    } @else {
                        "Publishing, requests to sagas, and commits "
                    }
                    "that move a group forwards are left out."
                }
                a href=(audit.with("show", "traffic")) { "Show reads and writes" }
            }
        }
    }
}

fn filters(viewer: &Viewer) -> Html {
    let kinds = KINDS.map(|(value, label, _)| (value, label));
    let is_open = VIEW.iter().any(|name| *name != "target" && viewer.has(name));
    html! {
        form action=(viewer.path) {
            div.criteria {
                (parts::word_field(viewer, "Target", "target", "fees or court.*"))
                button.button { "Filter" }
            }
            details.more open[is_open] {
                summary { "More filters" }
                div.criteria {
                    (parts::choice(viewer, "Show", "show", kinds))
                    (parts::choice(viewer, "Outcome", "outcome", OUTCOMES))
                    (parts::word_field(viewer, "Principal", "principal", "ana or corp/*"))
                    (parts::word_field(viewer, "Action", "action", "delete"))
                    (parts::word_field(viewer, "From", "from", "-2h"))
                    (parts::word_field(viewer, "Until", "until", "2026-01-01T09:00Z"))
                }
            }
        }
    }
}

/// The tabs of a group, or of a queue on `topic`, that the viewer may open.
pub(super) async fn tabs(viewer: &Viewer, page: &Url, topic: Option<&str>) -> Html {
    let current = viewer.path.split('/').nth(3);
    let tab = |label: &str, segment: Option<&str>| Tab {
        label: html! { (label) },
        url: segment.map_or_else(|| page.clone(), |it| page.join(it)).with_all("topic", topic),
        is_current: segment == current,
    };

    let mut tabs = vec![tab("State", None)];
    if let Some(topic) = topic
        && viewer.session.may(&format!("subscribe:{topic}")).await
    {
        tabs.push(tab("Records", Some("records")));
    }
    if viewer.session.may(READ_AUDIT).await {
        tabs.push(tab("History", Some("history")));
    }
    html! { @if tabs.len() > 1 { (parts::tabs("Views", tabs)) } }
}

fn command(viewer: &Viewer, wanted: &Selection) -> String {
    let time = |name: &str| {
        let text = viewer.word(name)?;
        Some(text.trim_start_matches(['@', '-']).to_owned())
    };
    let flags = [
        shown::flags("principal", &wanted.principal),
        shown::flags("action", &wanted.action),
        shown::flags("target", &wanted.target),
        shown::flags("outcome", &wanted.outcome),
        shown::flags("since", time("from")),
        shown::flags("until", time("until")),
        shown::flags("kind", &wanted.kinds),
    ];
    format!("quipu audit tail{}", flags.concat())
}

fn is_continued(viewer: &Viewer) -> bool {
    viewer.has("searched")
}

/// A page with the first step of a search, or a later step alone.
async fn reply(viewer: &Viewer, title: &str, head: &Html, wanted: &Selection) -> Result<Reply> {
    viewer.require(READ_AUDIT).await?;
    let results = Box::pin(step(viewer, wanted)).await;
    if is_continued(viewer) {
        return results.map(Reply::Part);
    }

    let is_enabled = viewer.admin.describe_audit().await?.is_enabled;
    let body = html! {
        (head)
        @if !is_enabled {
            (Tone::Note.notice(parts::sentence(
                "the responding node does not record what callers do: see `audit.enabled`.",
            )))
        }
        (results.unwrap_or_else(|problem| parts::problem(&problem)))
    };
    Reply::page(title, Refresh::Never, body)
}

async fn step(viewer: &Viewer, wanted: &Selection) -> Result<Html> {
    let from = selection::position::<Start>(viewer, "from")?.unwrap_or(Start::Earliest);
    let until = selection::position::<End>(viewer, "until")?.unwrap_or(End::Latest);
    let mut rest = match Extent::of(viewer.client(), TopicName::AUDIT, &[]).await {
        Err(error) if error.is_not_found() && !is_continued(viewer) => {
            let text = "A cluster with logins records who changes, publishes and reads what.";
            return Ok(parts::empty("audit", "No audit log yet", text, ""));
        }
        extent => extent?,
    };
    rest.narrow(from, until).await?;
    if let Some(before) = viewer.get::<Cursor>("before")? {
        rest.end_at(&before)?;
    }

    let offsets = rest.len();
    let found = viewer.get::<usize>("found")?.unwrap_or(0).min(ROWS);
    let searched = viewer.get::<u64>("searched")?.unwrap_or(0);
    let mut step = wanted.newest(&mut rest, &viewer.session.decoder, ROWS - found).await?;

    // A node sends records again if it does not know whether they were stored.
    let mut seen = BTreeSet::new();
    step.rows.retain(|it| match &it.line {
        Ok(line) => seen.insert((line.chain, line.seq)),
        Err(_) => true,
    });
    // Each node stores its records in batches, so the log is not in the order of time.
    step.rows.sort_by_key(|it| it.line.as_ref().ok().map(|line| Reverse(line.record.time)));

    let progress = Progress {
        searched: searched.saturating_add(offsets - rest.len()),
        found: found + step.rows.len(),
        reached: step.reached,
        has_undecoded: step.has_undecoded || viewer.has("undecoded"),
        rest,
    };
    Ok(results(viewer, &progress, &step.rows))
}

fn results(viewer: &Viewer, progress: &Progress, rows: &[Found]) -> Html {
    let Progress { rest, searched, found, reached, has_undecoded } = progress;
    let page = viewer.url(&VIEW);
    let older = page.with("before", rest.ends());
    let is_searching = *found < ROWS && !rest.is_empty();
    let next = is_searching.then(|| {
        older.with("searched", searched).with("found", found).with_flag("undecoded", *has_undecoded)
    });
    let start = if viewer.has("from") { "the period" } else { "the retained log" };

    html! {
        section #results data-next=[next] {
            p.progress {
                @if is_searching {
                    span.pulse {}
                }
                span {
                    (shown::number(found)) " found in " (shown::counted(searched, "audit record"))
                    @if rest.is_empty() {
                        ", back to the start of " (start)
                    } @else {
                        @if let Some(time) = reached { ", back to " (shown::time(*time)) }
                        "; " (shown::counted(rest.len(), "older record")) " not searched yet"
                    }
                }
                @if is_searching {
                    button #stop .button.quiet type="button" { "Stop" }
                }
                a.end href=(page) { "Newest" }
            }
            @if *has_undecoded {
                (Tone::Broken.notice(parts::sentence(
                    "a damaged part of the log was not searched: run `quipu audit verify`.",
                )))
            }
            @if *found > 0 {
                (parts::table("Audit records", &COLUMNS, rows.iter().map(cells)))
            }
            @if !is_searching && !rest.is_empty() {
                div.pager {
                    a.button rel="next" href=(older) { "Older records" }
                }
            }
            p.progress {
                "Records arrive with a delay. A node that is down sends its last ones when it "
                "returns."
            }
        }
    }
}

fn cells(found: &Found) -> Vec<Html> {
    let link = |label: &str| shown::record(TopicName::AUDIT, found.partition, found.offset, label);
    let record = match &found.line {
        Ok(line) => &line.record,
        Err(error) => {
            let why = parts::sentence(&format!("{error}: run `quipu audit verify`"));
            return row![link("unreadable"), "", Tone::Broken.status(why), ""];
        }
    };

    let call = html! {
        (link(&action(record)))
        div { (outcome(record.outcome)) }
    };
    let object = html! {
        span.mono { (shown::cut(target(record), DETAIL_CHARS)) }
        @if let Some(events) = published(record) { div { (events) } }
        div.muted { (shown::cut(&details(record), DETAIL_CHARS)) }
    };
    row![call, record.principal.as_deref().unwrap_or_default(), object, shown::time(record.time)]
}

/// The number of published events, with links to the first one and to their flow.
fn published(record: &Record) -> Option<Html> {
    let topic = record.topic.as_deref().filter(|_| record.kind == Kind::Publish)?;
    let first = record.ranges.first()?;
    let count: u64 = record.ranges.iter().map(|it| it.end.saturating_sub(it.start)).sum();
    let label = if count == 1 { "open it" } else { "open the first" };
    Some(html! {
        (shown::counted(count, "event"))
        @if let Some(flow) = steered_flow(record) {
            " for sagas of " (shown::link(&Url::flow(flow), flow))
        }
        ": " (shown::record(topic, first.partition, first.start, label))
    })
}

/// The flow to whose sagas a caller has written. Only the events themselves name the verb.
fn steered_flow(record: &Record) -> Option<&str> {
    let topic = record.topic.as_deref().filter(|_| record.kind == Kind::Publish)?;
    flows::of_topic(topic).filter(|flow| topic == format!("flow.{flow}.events"))
}

/// The details without the credential and without the hash of a ticket.
fn details(record: &Record) -> String {
    let mut details = audit::details(&Record { credential: None, ..record.clone() });
    if record.detail.is_some() {
        // The arguments come first, because the text is cut.
        details.rotate_right(1);
    }
    if record.operation.as_deref() == Some("CancelDelayed")
        && let Some(arguments) = details.first_mut()
    {
        let words = arguments.split(' ').filter(|it| !it.starts_with("hash="));
        *arguments = Vec::from_iter(words).join(" ");
    }
    details.join("; ")
}

fn action(record: &Record) -> String {
    match (&record.operation, audit::action(record)) {
        _ if record.kind == Kind::Lost => "audit records were lost".to_owned(),
        _ if audit::is_settling(record) => "Redrive or discard".to_owned(),
        _ if steered_flow(record).is_some() => "Start, advance or repair sagas".to_owned(),
        _ if record.kind == Kind::Publish => "Publish".to_owned(),
        (Some(operation), _) => operation.clone(),
        (None, Some(action)) if record.kind == Kind::Denial => action.to_owned(),
        (None, _) => record.kind.to_string(),
    }
}

fn target(record: &Record) -> &str {
    match audit::target(record) {
        Some(name) => name,
        None if record.kind == Kind::Access => "(access)",
        None => "(cluster)",
    }
}

fn outcome(outcome: Outcome) -> Html {
    match outcome {
        Outcome::Ok => Tone::Good.status("OK"),
        Outcome::Denied => Tone::Warning.status("Denied"),
        Outcome::Failed => Tone::Broken.status("Failed"),
        Outcome::Unknown => Tone::Warning.status("Unknown"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_writes_to_the_events_of_a_flow_concern_its_sagas() {
        for (kind, topic, expected) in [
            (Kind::Publish, "flow.a.events", "Start, advance or repair sagas"),
            (Kind::Publish, "flow.a.definition", "Publish"),
            (Kind::Read, "flow.a.events", "read"),
        ] {
            let record = Record::new(TimestampMs::new(0), kind, Outcome::Ok);
            assert_eq!(action(&Record { topic: Some(topic.to_owned()), ..record }), expected);
        }
    }
}
