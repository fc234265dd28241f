//! The tree of `quipu trace`, on a time axis.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use maud::{Markup, html};
use quipu_client::{SearchKey, Start, framework};
use quipu_gateway::{Problem, Result};
use quipu_insight::trace::{self, Event, Findings, Group, ID_BYTES_MAX, Query, Report, Stop};
use tokio::time::{Instant, timeout_at};

use crate::parts::{self, Tone, figure, row};
use crate::url::Url;
use crate::viewer::{Refresh, Reply, Style, Viewer};
use crate::{selection, shown};

const SEARCH_TIME: Duration = Duration::from_secs(10);
const EVENTS_MAX: usize = 500;
const INDENT_MAX: usize = 8;

pub(crate) async fn page(viewer: &Viewer) -> Result<Reply> {
    let id = viewer.text("id");
    let deadline = Instant::now() + SEARCH_TIME;
    if !(1..=ID_BYTES_MAX).contains(&id.len()) {
        return Err(Problem::invalid("id", format_args!("an id has 1 to {ID_BYTES_MAX} bytes")));
    }

    let mut report = search(viewer, SearchKey::CorrelationId(id.clone()), deadline).await?;
    if report.events.is_empty() {
        // The text may be the id of an event, which leads to its trace.
        let is_complete = report.is_complete;
        report = search(viewer, SearchKey::EventId(id.clone()), deadline).await?;
        report.is_complete &= is_complete;
        if let Some(event) = report.events.first().filter(|it| it.correlation_id != id) {
            let url = Url::trace(&event.correlation_id).keep(&viewer.query, &["from"]);
            return Ok(Reply::Redirect(url.with(
                "open",
                format_args!("{}/{}@{}", event.topic, event.partition, event.offset),
            )));
        }
    }

    let command = format!("quipu trace {} --since all", shown::quoted(&id));
    let body = html! {
        (parts::header(Some(("Trace", "/search")), &id, &command, ""))
        @if !report.is_complete {
            (Tone::Warning.notice(incomplete(viewer, &report)))
        }
        @if report.events.is_empty() {
            (super::search::in_topics(viewer, &id).await?)
        } @else {
            (events(viewer, &report.events).await)
        }
        p.progress {
            "Searched " (shown::counted(report.partitions_searched, "partition")) "."
            @if report.topics_denied > 0 {
                " Left out: " (shown::counted(report.topics_denied, "topic"))
                " that you may not read."
            }
        }
    };
    Reply::page("Trace", Refresh::Never, body)
}

async fn search(viewer: &Viewer, key: SearchKey, deadline: Instant) -> Result<Report> {
    let since = selection::position::<Start>(viewer, "from")?
        .and_then(|it| it.timestamp(framework::wall()));
    let query = Query { key, since, topics: Vec::new(), limit: EVENTS_MAX };

    let findings = RefCell::new(Findings::default());
    match timeout_at(deadline, Box::pin(trace::run(&viewer.admin, &query, &findings))).await {
        Ok(searched) => searched?,
        Err(_) => findings.borrow_mut().stop = Some(Stop::Interrupted),
    }
    Ok(Report::new(&query, findings.take()))
}

fn incomplete(viewer: &Viewer, report: &Report) -> Markup {
    html! {
        strong { "This trace is incomplete" }
        @if report.stopped == Some(Stop::Limit) {
            p { "It has more than " (EVENTS_MAX) " events. The command shows more." }
        } @else {
            p {
                a href=(viewer.url(&["id", "from"])) { "Search again" }
                ", which is faster the second time, or "
                a href=(viewer.url(&["id"]).with("from", "@-1h")) { "search only the last hour" }
                "."
            }
        }
        @for problem in report.problems.iter().take(3) {
            p.muted { (problem.subject) ": " (problem.error) }
        }
    }
}

async fn events(viewer: &Viewer, events: &[Event]) -> Markup {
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
fn branch(event: &Event) -> Markup {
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

async fn state(viewer: &Viewer, event: &Event, group: &Group) -> Markup {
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
