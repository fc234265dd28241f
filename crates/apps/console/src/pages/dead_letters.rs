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
use crate::parts::{self, ROWS, Tab, Tone, row};
use crate::shown;
use crate::url::Url;
use crate::viewer::{Refresh, Reply, Style, Viewer};

/// Number of dead letters that are listed for each error, unless the viewer selects that error.
const EXAMPLES: usize = 5;

/// The dead letters with one cause.
#[derive(Default)]
struct Occurrences {
    count: usize,
    /// The error message of the first dead letter with this cause.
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
    let name = if viewer.name.is_empty() {
        topics.first().map_or("", |(topic, _)| *topic)
    } else {
        &viewer.name
    };
    let command = if name.is_empty() {
        "quipu dlq list".to_owned()
    } else {
        format!("quipu dlq show {}", shown::quoted(name))
    };

    let listed = topics.iter().filter(|(topic, open)| *open > 0 || *topic == name).take(ROWS);
    let tabs = listed.map(|(topic, open)| {
        let label = html! {
            span.mono { (topic) }
            span.count { (shown::number(open)) }
        };
        Tab { label, url: Url::dead_letters(topic), is_current: *topic == name }
    });

    let permission = format!("subscribe:{name}");
    let body = html! {
        (parts::header(None, "Dead letters", &command, ""))
        (parts::incomplete_notice(&summary))
        @if name.is_empty() {
            @if summary.is_complete() { (empty_notice()) }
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
    Reply::page("Dead letters", Refresh::MODERATE, body)
}

fn empty_notice() -> Markup {
    let text = "When a service fails to handle an event, the event waits here with its error \
                until you send it again or discard it. This covers the topics that you may see.";
    parts::empty("good", "No open dead letters", text, "")
}

/// The permissions for sending the dead letters of a topic again.
pub(super) fn redrive_permissions(source: &str) -> [String; 2] {
    [format!("join:{GROUP}"), format!("publish:{source}")]
}

async fn causes(viewer: &Viewer, topic: &str) -> Result<Markup> {
    let mut letters = Letters::open(viewer, topic).await?;
    let mut causes = BTreeMap::<Cause, Occurrences>::new();
    let url = Url::dead_letters(topic);
    let selected = viewer.text("cause");

    while let Some(batch) = letters.next_batch().await? {
        let records = Vec::from_iter(batch.iter().map(|it| it.record.clone()));
        let schemas = viewer.session.decoder.resolve(&records).await;
        for letter in &batch {
            let cause = Cause::of(letter);
            let is_selected = cause.id() == selected;
            let needs = redrive_permissions(&cause.topic);
            let occurrences = causes.entry(cause).or_default();
            if occurrences.count == 0 {
                occurrences.error = letter.error.as_deref().map(|it| shown::cut(it, 500));
            }
            occurrences.count += 1;

            if occurrences.rows.len() < EXAMPLES || is_selected {
                let redrive_url = url.join("redrive").with(
                    "letters",
                    format_args!("{}@{}", letter.record.partition, letter.record.offset),
                );
                let content = Content::new(&letter.record, &schemas);
                let button = viewer.button("Redrive", Style::Quiet, &redrive_url, &needs).await;
                occurrences.rows.push(cells(letter, &content, &button));
            }
        }
    }

    let mut causes = Vec::from_iter(causes);
    causes.sort_by_key(|(_, occurrences)| Reverse(occurrences.count));
    let read_count: usize = causes.iter().map(|(_, occurrences)| occurrences.count).sum();

    Ok(html! {
        @if let [(first, _), _, ..] = &causes[..] {
            div.tools {
                span.muted.grow {
                    (shown::counted(read_count, "dead letter")) " with " (causes.len())
                    " different errors"
                }
                @let needs = redrive_permissions(&first.topic);
                (viewer.button("Redrive all", Style::Plain, &url.join("redrive"), &needs).await)
            }
        }
        @if letters.has_reached_limit() {
            (Tone::Note.notice(format!(
                "These are the first {}. Any others appear when these are settled.",
                shown::number(read_count)
            )))
        }
        @if !letters.is_dead_letter_topic() && read_count > 0 {
            (Tone::Warning.notice(
                "No worker has stored dead letters in this topic, so these may be ordinary events.",
            ))
        }
        @if causes.is_empty() { (empty_notice()) }
        @for (cause, occurrences) in causes.into_iter().take(ROWS) {
            (section(viewer, &url, &cause, occurrences).await)
        }
    })
}

async fn section(viewer: &Viewer, url: &Url, cause: &Cause, occurrences: Occurrences) -> Markup {
    let id = cause.id();
    let needs = redrive_permissions(&cause.topic);
    let discard_needs = [format!("join:{GROUP}")];
    let is_cut = occurrences.rows.len() < occurrences.count;

    let discard = url.join("discard").with("cause", &id);
    let redrive = url.join("redrive").with("cause", &id);
    let redrive_label = format!("Redrive {}", shown::counted(occurrences.count, "event"));
    let columns =
        ["Failed|time", "Key|mono l", "Event|mono", "Attempts|num l wide", "Actions|num l"];

    html! {
        section.cause id={ "cause-" (id) } {
            div.heading {
                div {
                    h2 {
                        (Tone::Broken.status(shown::number(occurrences.count)))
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
                    (viewer.button("Discard", Style::Plain, &discard, &discard_needs).await)
                    (viewer.button(&redrive_label, Style::Primary, &redrive, &needs).await)
                }
            }
            p.error { (occurrences.error.as_ref().unwrap_or(&cause.error)) }
            (parts::table(&cause.error, &columns, occurrences.rows))
            @if is_cut {
                p.progress {
                    a href={ (url.with("cause", &id)) "#cause-" (id) } {
                        "Show all " (shown::number(occurrences.count))
                    }
                }
            }
        }
    }
}

fn cells(letter: &DeadLetter, content: &Content<'_>, redrive: &Markup) -> Vec<Markup> {
    let record = &letter.record;
    let [key, value] = [&content.key, &content.value]
        .map(|part| part.as_ref().map(|part| shown::cut(&part.text, 160)).unwrap_or_default());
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
