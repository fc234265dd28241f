//! The tree of `quipu trace`, on a time axis.
//!
//! The text is searched as a correlation id, then as an event's id, and then as a key or a text. If
//! a request runs out of time, the script requests the next step. `as` is the kind of search that
//! it continues, and `next` is the topic.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use maud::{Html, html};
use quipu_client::{SearchKey, Start, framework};
use quipu_gateway::{Problem, Result};
use quipu_insight::trace::{
    self, Event, Findings, Group, ID_BYTES_MAX, Query, Remainder, Report, Stop,
};
use tokio::time::{Instant, timeout_at};

use super::gaps::Gaps;
use super::search::TextSearch;
use crate::parts::{self, Tone, figure, row};
use crate::url::Url;
use crate::viewer::{Refresh, Reply, Style, Viewer};
use crate::{selection, shown};

/// How long one request searches for ids.
const SEARCH_TIME: Duration = Duration::from_secs(10);
const EVENTS_MAX: usize = 500;
const INDENT_MAX: usize = 8;
const PROBLEMS_MAX: usize = 3;
/// The values of the parameter `as`, in the order of the searches.
const AS_CORRELATION_ID: &str = "correlation-id";
const AS_EVENT_ID: &str = "event-id";
const AS_TEXT: &str = "text";

pub(crate) async fn page(viewer: &Viewer) -> Result<Reply> {
    let id = viewer.text("id");
    let deadline = Instant::now() + SEARCH_TIME;
    if !(1..=ID_BYTES_MAX).contains(&id.len()) {
        return Err(Problem::invalid("id", format_args!("an id has 1 to {ID_BYTES_MAX} bytes")));
    }

    let mut gaps = Gaps::of_earlier_steps(viewer);
    let mut problems = Vec::new();
    let mut scope = Remainder {
        first_topic: viewer.text("next"),
        with_events: viewer.query.values("in").collect(),
    };

    for (kind, key) in remaining_keys(viewer, &id) {
        let (mut report, rest) = search(viewer, key, std::mem::take(&mut scope), deadline).await?;
        if let Some(event) = report.events.first()
            && kind == AS_EVENT_ID
            && event.correlation_id != id
        {
            return Ok(Reply::Redirect(trace_of(viewer, event)));
        }

        gaps.has_failed |= !report.problems.is_empty();
        gaps.has_denied |= report.topics_denied > 0;
        gaps.has_hidden |= report.hidden_offsets > 0;
        problems = std::mem::take(&mut report.problems);
        if !report.events.is_empty() || rest.is_some() {
            let next = rest.map(|rest| {
                let url = step_url(viewer, kind, &gaps).with("next", rest.first_topic);
                url.with_all("in", rest.with_events)
            });
            let results = html! {
                section #results data-whole data-next=[&next] {
                    (notices(viewer, next.as_ref(), &gaps, &problems))
                    (Box::pin(found(viewer, &report)).await)
                }
            };
            return reply(&id, &results);
        }
    }

    let texts = Box::pin(TextSearch::step(viewer, &id, &scope.first_topic, &mut gaps)).await?;
    let next = texts.next(&step_url(viewer, AS_TEXT, &gaps));
    let results = html! {
        section #results data-next=[&next] {
            (notices(viewer, next.as_ref(), &gaps, &problems))
            (texts.into_markup(&gaps))
        }
    };
    reply(&id, &results)
}

fn reply(id: &str, results: &Html) -> Result<Reply> {
    let command = format!("quipu trace --since all {}", shown::operand(id));
    let header = parts::header(Some(("Trace", "/search")), id, &command, "");
    Reply::page("Trace", Refresh::Never, html! { (header) (results) })
}

/// The searches for an id that earlier steps have not finished.
fn remaining_keys(viewer: &Viewer, id: &str) -> Vec<(&'static str, SearchKey)> {
    let correlation_id = (AS_CORRELATION_ID, SearchKey::CorrelationId(id.to_owned()));
    let event_id = (AS_EVENT_ID, SearchKey::EventId(id.to_owned()));
    match viewer.text("as").as_str() {
        AS_TEXT => Vec::new(),
        AS_EVENT_ID => vec![event_id],
        _ => vec![correlation_id, event_id],
    }
}

fn step_url(viewer: &Viewer, kind: &str, gaps: &Gaps) -> Url {
    gaps.add_to(viewer.url(&["id", "from"]).with("as", kind))
}

/// The trace that an event belongs to, with the event in the side panel.
fn trace_of(viewer: &Viewer, event: &Event) -> Url {
    let position = format!("{}/{}@{}", event.topic, event.partition, event.offset);
    Url::trace(&event.correlation_id).keep(&viewer.query, &["from"]).with("open", position)
}

/// Also returns what is left to search, if the deadline has passed.
async fn search(
    viewer: &Viewer,
    key: SearchKey,
    scope: Remainder,
    deadline: Instant,
) -> Result<(Report, Option<Remainder>)> {
    let since = selection::position::<Start>(viewer, "from")?
        .and_then(|it| it.timestamp(framework::wall()));
    let query = Query { key, since, topics: Vec::new(), limit: EVENTS_MAX };

    let findings = RefCell::new(Findings { scope, ..Findings::default() });
    let result = timeout_at(deadline, Box::pin(trace::run(&viewer.admin, &query, &findings))).await;
    let findings = findings.take();
    let is_interrupted = result.is_err() && findings.stop.is_none();
    result.unwrap_or(Ok(()))?;

    let rest = is_interrupted.then(|| findings.remainder());
    Ok((Report::new(&query, findings), rest))
}

/// States what has not been searched yet, and what is left out.
fn notices(viewer: &Viewer, next: Option<&Url>, gaps: &Gaps, problems: &[trace::Problem]) -> Html {
    html! {
        @if next.is_some() {
            p.progress {
                span.pulse {}
                strong { "Not all topics are searched yet" }
                button #stop .button.quiet type="button" { "Stop" }
                a href=(viewer.url(&["id"]).with("from", "@-1h")) { "Search only the last hour" }
            }
        }
        @if gaps.has_failed {
            (Tone::Warning.notice(html! {
                strong { "This trace is incomplete" }
                p {
                    "Not everything could be read. "
                    a href=(viewer.url(&["id", "from"])) { "Search again" }
                }
                @for problem in problems.iter().take(PROBLEMS_MAX) {
                    p.muted { (problem.subject) ": " (problem.error) }
                }
                @if problems.len() > PROBLEMS_MAX {
                    p.muted { "And " (shown::number(problems.len() - PROBLEMS_MAX)) " more." }
                }
            }))
        }
        @if gaps.has_hidden {
            (Tone::Note.notice(html! {
                "Left out: records that wait for "
                a href="/transactions" { "an open transaction" }
                "."
            }))
        }
        @if gaps.has_denied {
            (Tone::Note.notice("Left out: the topics that you may not read."))
        }
        @if viewer.has("from") {
            (Tone::Note.notice(html! {
                "Left out: older events. "
                a href=(viewer.url(&["id"])) { "Search all time" }
            }))
        }
    }
}

async fn found(viewer: &Viewer, report: &Report) -> Html {
    html! {
        @if report.stopped == Some(Stop::Limit) {
            (Tone::Warning.notice(html! {
                strong { "This trace is incomplete" }
                p { "It has more than " (EVENTS_MAX) " events. The command shows more." }
            }))
        }
        @if !report.events.is_empty() { (events(viewer, &report.events).await) }
    }
}

async fn events(viewer: &Viewer, events: &[Event]) -> Html {
    let started_at = events.iter().map(|it| it.timestamp).min().expect("there are events");
    let elapsed_ms = |event: &Event| event.timestamp.get().abs_diff(started_at.get());
    let duration_ms = events.iter().map(elapsed_ms).max().unwrap_or(0);
    let x = |event: &Event| {
        format!("{:.1}%", 100.0 * elapsed_ms(event) as f64 / duration_ms.max(1) as f64)
    };

    let mut rows = Vec::new();
    for event in events {
        let cause = events.iter().find(|it| Some(&it.id) == event.causation_id.as_ref());
        let axis = html! {
            svg.span aria-hidden="true" {
                line x1=(x(cause.unwrap_or(event))) x2=(x(event)) y1="50%" y2="50%" {}
                circle cx=(x(event)) cy="50%" r="5" {}
            }
        };
        let groups = html! {
            @for group in &event.groups {
                (state(viewer, event, group).await)
            }
            @if event.groups_omitted > 0 {
                p.muted { "and " (event.groups_omitted) " more" }
            }
        };
        rows.push(row![branch(event), axis, format!("+{}", shown::age(elapsed_ms(event))), groups]);
    }

    let services = BTreeSet::from_iter(events.iter().filter_map(|it| it.source.as_ref()));
    let open_count = events
        .iter()
        .flat_map(|event| &event.groups)
        .filter(|group| group.dead_letter.as_ref().is_some_and(|letter| !letter.is_settled))
        .count();

    let dead_letters =
        html! { @if open_count > 0 { (Tone::Broken.status(open_count)) } @else { "0" } };
    let columns = ["Event|third lines", "Time", "After|num s", "Groups and queues|third lines"];

    html! {
        div.figures {
            (figure("Events", events.len(), html! { "from " (shown::time(started_at)) }))
            (figure("Services", services.len(), "that published them"))
            (figure("Duration", shown::age(duration_ms), "first to last event"))
            (figure("Dead letters", dead_letters, "open"))
        }
        (parts::table("Events", &columns, rows))
    }
}

/// An event's type, source and topic, indented below its cause.
fn branch(event: &Event) -> Html {
    let event_type = event.r#type.as_deref().unwrap_or("(no type)");
    html! {
        div.branch {
            @for _ in 0..event.depth.min(INDENT_MAX) {
                span.indent {}
            }
            div {
                (shown::record(&event.topic, event.partition, event.offset, event_type)) " "
                span.muted { (event.note(|text| shown::cut(text, 40))) }
                p.muted {
                    @if let Some(source) = &event.source {
                        (shown::link(&Url::service(source), source)) " to "
                    }
                    (shown::topic(&event.topic))
                }
            }
        }
    }
}

async fn state(viewer: &Viewer, event: &Event, group: &Group) -> Html {
    let name = &group.group;
    let link = if group.is_queue { shown::queue(&event.topic, name) } else { shown::group(name) };
    html! {
        p.state {
            (link)
            @match &group.dead_letter {
                None => (parts::handling(group.state)),
                Some(letter) if letter.is_settled => (Tone::Note.status("dead letter, settled")),
                Some(letter) => {
                    (Tone::Broken.status(if letter.is_unverified {
                        "dead letter (unverified)"
                    } else {
                        "dead letter"
                    }))
                    @let error = shown::cut(letter.error.as_deref().unwrap_or_default(), 500);
                    span.muted data-tip=(error) { (error) }
                    @let url = Url::dead_letters(&letter.topic)
                        .join("redrive")
                        .with("letters", format!("{}@{}", letter.partition, letter.offset));
                    @let needs = super::dead_letters::redrive_permissions(&event.topic);
                    (viewer.button("Redrive", Style::Quiet, &url, &needs).await)
                }
            }
        }
    }
}
