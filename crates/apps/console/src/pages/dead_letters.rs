//! The open dead letters of a topic, grouped by their error.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use maud::{Markup, html};
use quipu_gateway::Result;
use quipu_insight::filter::Content;
use quipu_insight::summary::Summary;
use quipu_types::dead_letters::GROUP;
use quipu_worker::DeadLetter;

use crate::letters::{Cause, Letters};
use crate::parts::{self, ROWS, Tone, row};
use crate::shown;
use crate::url::Url;
use crate::viewer::{Reply, Viewer};

/// The dead letters that are listed for each error, unless the viewer selects that error.
const EXAMPLES: usize = 5;

/// The dead letters with one cause.
#[derive(Default)]
struct Found {
    count: usize,
    /// The message of the first one.
    error: Option<String>,
    rows: Vec<Vec<Markup>>,
}

/// The dead-letter topics with their open dead letters, most first.
pub(super) fn topics(summary: &Summary) -> Vec<(&str, u64)> {
    let mut topics = Vec::from_iter(
        summary.topics.iter().filter_map(|(name, it)| Some((name.as_str(), it.dead_letters?))),
    );
    topics.sort_by_key(|(_, open)| Reverse(*open));
    topics
}

pub(crate) async fn page(viewer: &Viewer) -> Result<Reply> {
    let summary = Summary::all(viewer.client()).await?;
    let topics = topics(&summary);
    let name =
        if viewer.name.is_empty() { topics.first().map_or("", |it| it.0) } else { &viewer.name };
    let line = if name.is_empty() {
        "quipu dlq list".to_owned()
    } else {
        format!("quipu dlq show {}", shown::quoted(name))
    };

    let listed = topics.iter().filter(|it| it.1 > 0 || it.0 == name).take(ROWS);
    let tabs = listed.map(|(topic, open)| {
        let label = html! {
            span.mono { (topic) }
            span.count { (shown::number(open)) }
        };
        (label, Url::dead_letters(topic), *topic == name)
    });

    let permission = format!("subscribe:{name}");
    let body = html! {
        (parts::header(None, "Dead letters", &line, ""))
        (parts::silent(&summary))
        @if name.is_empty() {
            @if summary.is_complete() { (none()) }
        } @else {
            (parts::tabs("Dead-letter topics", tabs))
            @if viewer.session.may(&permission).await {
                (causes(viewer, name).await?)
            } @else {
                (parts::empty(
                    "lock",
                    "You may not read these dead letters",
                    &format!("Reading them needs the permission {permission}."),
                    "",
                ))
            }
        }
    };
    Reply::page("Dead letters", Some(5), body)
}

fn none() -> Markup {
    let text = "When a service fails to handle an event, the event waits here with its error \
                until you send it again or discard it. This covers the topics that you may see.";
    parts::empty("good", "No open dead letters", text, "")
}

/// The permissions for sending the dead letters of a topic again.
pub(super) fn to_redrive(source: &str) -> [String; 2] {
    [format!("join:{GROUP}"), format!("publish:{source}")]
}

async fn causes(viewer: &Viewer, topic: &str) -> Result<Markup> {
    let mut letters = Letters::open(viewer, topic).await?;
    let mut causes = BTreeMap::<Cause, Found>::new();
    let url = Url::dead_letters(topic);
    let selected = viewer.text("cause");

    while let Some(next) = letters.next().await? {
        let records = Vec::from_iter(next.iter().map(|it| it.record.clone()));
        let schemas = viewer.session.decoder.resolve(&records).await;
        for letter in &next {
            let cause = Cause::of(letter);
            let is_selected = cause.id() == selected;
            let needs = to_redrive(&cause.topic);
            let found = causes.entry(cause).or_default();
            if found.count == 0 {
                found.error = letter.error.as_deref().map(|it| shown::cut(it, 500));
            }
            found.count += 1;

            if found.rows.len() < EXAMPLES || is_selected {
                let one = url.join("redrive").with(
                    "letters",
                    format_args!("{}@{}", letter.record.partition, letter.record.offset),
                );
                found.rows.push(cells(
                    letter,
                    &Content::new(&letter.record, &schemas),
                    &viewer.button("Redrive", "quiet", &one, &needs).await,
                ));
            }
        }
    }

    let mut causes = Vec::from_iter(causes);
    causes.sort_by_key(|(_, found)| Reverse(found.count));
    let read: usize = causes.iter().map(|(_, found)| found.count).sum();

    Ok(html! {
        @if let [(first, _), _, ..] = &causes[..] {
            div.tools {
                span.muted.grow {
                    (shown::counted(read, "dead letter")) " with " (causes.len())
                    " different errors"
                }
                @let needs = to_redrive(&first.topic);
                (viewer.button("Redrive all", "", &url.join("redrive"), &needs).await)
            }
        }
        @if letters.is_cut() {
            (Tone::Note.notice(format!(
                "These are the first {}. Any others appear when these are settled.",
                shown::number(read)
            )))
        }
        @if !letters.is_marked() && read > 0 {
            (Tone::Warning.notice(
                "No worker has stored dead letters in this topic, so these may be ordinary events.",
            ))
        }
        @if causes.is_empty() { (none()) }
        @for (cause, found) in causes.into_iter().take(ROWS) {
            (section(viewer, &url, &cause, found).await)
        }
    })
}

async fn section(viewer: &Viewer, url: &Url, cause: &Cause, found: Found) -> Markup {
    let id = cause.id();
    let needs = to_redrive(&cause.topic);
    let is_cut = found.rows.len() < found.count;

    let discard = url.join("discard").with("cause", &id);
    let redrive = url.join("redrive").with("cause", &id);
    let redrive_label = format!("Redrive {}", shown::counted(found.count, "event"));
    let columns =
        ["Failed|time", "Key|mono l", "Event|mono", "Attempts|num l wide", "Actions|num l"];

    html! {
        section.cause id={ "cause-" (id) } {
            div.heading {
                div {
                    h2 {
                        (Tone::Broken.status(shown::number(found.count)))
                        @if cause.error_type.is_empty() {
                            "failed"
                        } @else {
                            (cause.error_type)
                        }
                    }
                    p.muted {
                        @if !cause.group.is_empty() {
                            "From " (shown::group(&cause.group)) " "
                        }
                        @if !cause.topic.is_empty() {
                            "reading " (shown::topic(&cause.topic))
                        }
                    }
                }
                div.buttons {
                    (viewer.button("Discard", "", &discard, &needs[..1]).await)
                    (viewer.button(&redrive_label, "primary", &redrive, &needs).await)
                }
            }
            p.error { (found.error.as_ref().unwrap_or(&cause.error)) }
            (parts::table(&cause.error, &columns, found.rows))
            @if is_cut {
                p.progress {
                    a href={ (url.with("cause", &id)) "#cause-" (id) } {
                        "Show all " (shown::number(found.count))
                    }
                }
            }
        }
    }
}

fn cells(letter: &DeadLetter, content: &Content<'_>, redrive: &Markup) -> Vec<Markup> {
    let record = &letter.record;
    let [key, value] = [&content.key, &content.value]
        .map(|it| it.as_ref().map(|it| shown::cut(&it.text, 160)).unwrap_or_default());
    row![
        shown::record(
            &record.topic,
            record.partition,
            record.offset,
            shown::time(letter.failed_at.unwrap_or(record.timestamp))
        ),
        key,
        value,
        html! {
            @if let Some(attempts) = letter.attempts { (attempts) }
            @if letter.redrives > 0 {
                ", after " (shown::counted(letter.redrives, "redrive"))
            }
        },
        html! {
            @if let Some(envelope) = content.envelope() {
                a.button.quiet href=(Url::trace(&envelope.correlation_id)) { "Trace" }
            }
            (redrive)
        },
    ]
}
