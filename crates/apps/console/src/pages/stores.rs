//! The list of stores, the streams that a store wrote last, and one stream as a timeline.

use std::collections::BTreeSet;

use axum::http::StatusCode;
use maud::{Html, html};
use quipu_client::stream::Streams;
use quipu_client::{Error, ErrorCode, Record};
use quipu_gateway::{Problem, Result};
use quipu_insight::filter::{Content, Filter};
use quipu_insight::json::Json;
use quipu_insight::summary::Summary;
use quipu_insight::{flows, scan, text};
use quipu_types::limits::STREAM_READ_BYTES_MAX;

use super::record::value_tree;
use crate::actions::SNAPSHOTS_SUFFIX;
use crate::parts::{self, ROWS, Tone, row};
use crate::url::Url;
use crate::viewer::{Refresh, Reply, Viewer};
use crate::{selection, shown};

/// The streams of this many records are listed.
const RECORDS_MAX: usize = 10 * ROWS;
/// How much of an event the timeline shows. The side panel has the rest.
const VALUE_CHARS: usize = 300;

pub(crate) async fn list(viewer: &Viewer) -> Result<Reply> {
    let header = parts::header(None, "Stores", "quipu topic list", "");
    let (mut stores, summary) =
        futures::try_join!(viewer.admin.list_topics(), Summary::all(viewer.client()))?;
    stores.retain(|topic| {
        let is_auxiliary =
            flows::of_topic(&topic.name).is_some() || topic.name.ends_with(SNAPSHOTS_SUFFIX);
        topic.is_store() && !is_auxiliary
    });
    if stores.is_empty() {
        let text = "A store keeps the events of each aggregate as a stream with revisions.";
        let command = "quipu topic create patients --config streams=on";
        let empty = parts::empty("stores", "No stores yet", text, command);
        return Reply::live("Stores", html! { (header) (empty) });
    }

    let is_wanted = parts::name_predicate(viewer);
    stores.retain(|it| is_wanted(&it.name));
    let pager = parts::keep_page(viewer, &mut stores)?;
    let rows = stores.iter().map(|store| {
        let figures = summary.topics.get(&store.name).filter(|figures| figures.is_complete);
        row![
            shown::link(&Url::store(&store.name), &store.name),
            shown::or_unknown(figures.and_then(|it| it.rate).map(shown::rate)),
            shown::or_unknown(figures.map(|it| shown::number(it.records))),
            shown::or_unknown(figures.map(|it| text::bytes(it.bytes))),
        ]
    });

    let columns = ["Store", "Written|num m", "Events|num m", "Size|num m"];
    let body = html! {
        (header)
        (parts::incomplete_notice(&summary))
        div #tools .tools { (parts::name_filter(viewer, "Filter by name")) }
        @if !stores.is_empty() {
            (parts::table("Stores", &columns, rows))
            (pager)
        }
    };
    Reply::live("Stores", body)
}

pub(crate) async fn store(viewer: &Viewer) -> Result<Reply> {
    let name = &viewer.name;
    if !viewer.admin.describe_topic(name).await?.is_store() {
        return Ok(Reply::Redirect(Url::topic(name)));
    }

    let row = |content: &Content<'_>| {
        let record = content.record;
        let stream = stream_of(content.record)?;
        let last = html! {
            @if record.is_stream_event() {
                (event_type(content))
            } @else {
                (Tone::Note.status("deleted"))
            }
        };
        let link = shown::link(&Url::stream(name, stream), stream);
        let head = shown::number(record.revision()?);
        Some((stream.to_owned(), row![link, head, last, shown::time(record.timestamp)]))
    };

    let gaps = Box::pin(super::gaps::notice(viewer)).await?;
    let mut extent = selection::extent(viewer).await?;
    let decoder = &viewer.session.decoder;
    let step = scan::newest(&mut extent, decoder, &Filter::default(), RECORDS_MAX, row).await?;

    let mut rows = Vec::new();
    let mut seen_streams = BTreeSet::new();
    for (stream, cells) in step.rows.into_iter().flatten() {
        let is_newest_of_stream = seen_streams.insert(stream);
        if is_newest_of_stream {
            rows.push(cells);
        }
    }
    let is_complete = gaps.is_none() && extent.is_empty() && rows.len() <= ROWS;
    rows.truncate(ROWS);

    let records = html! { a.button href=(Url::topic(name)) { "All records" } };
    let command = format!("quipu stream read {} STREAM", shown::operand(name));
    let columns = ["Stream", "Revision|num s", "Last event", "Time|time mono"];
    let body = html! {
        (parts::header(Some(("Stores", "/stores")), name, &command, records))
        div #tools .tools {
            (parts::key_form(&Url::store(name).join("stream"), "Open a stream by its name"))
            span.muted { "The streams of the newest events" }
        }
        @if let Some(gaps) = &gaps { (gaps) }
        @if !is_complete {
            p.progress { "The store may have more streams than these. Open one by its name." }
        }
        @if rows.is_empty() && is_complete {
            (parts::empty(
                "stores",
                "No streams yet",
                "The first event of a name creates its stream.",
                &format!("quipu stream append --type Created {} 7f3a '{{}}'", shown::operand(name)),
            ))
        } @else if !rows.is_empty() {
            (parts::table("Streams", &columns, rows))
        }
    };
    Reply::page(name, Refresh::Never, body)
}

/// The stream of a record in a store.
pub(super) fn stream_of(record: &Record) -> Option<&str> {
    record.revision()?;
    str::from_utf8(record.key.as_deref()?).ok()
}

fn event_type(content: &Content<'_>) -> String {
    content.envelope().map_or_else(|| "(no type)".to_owned(), |it| it.event_type)
}

/// Shows the events from the revision in the parameter `from`, or else the newest.
pub(crate) async fn stream(viewer: &Viewer) -> Result<Reply> {
    let store = &viewer.name;
    let name = viewer.text("key");
    let streams = viewer.client().streams();
    let head = streams.last(store, &name).await?.head;
    let count = ROWS as u64;
    if head == 0 {
        let detail = format!("store {store} has no stream {name:?}");
        return Err(Problem::new(ErrorCode::InvalidStream, detail).status(StatusCode::NOT_FOUND));
    }

    let mut from =
        viewer.get("from")?.unwrap_or_else(|| head.saturating_sub(count - 1)).clamp(1, head);
    let read = |from| Box::pin(read_rows(&streams, store, &name, from));
    let mut page = read(from).await;
    // If the events were removed, the error has the first retained revision.
    let first_retained = match &page {
        Err(Error::Server(error)) => error.fields.get("first").and_then(|it| it.parse().ok()),
        _ => None,
    };
    if let Some(first) = first_retained {
        from = first;
        page = read(first).await;
    }

    let events = page?;
    let url = Url::stream(store, &name);
    let last = events.last().and_then(Record::revision).unwrap_or(head);
    let schemas = viewer.session.decoder.resolve(&events).await;
    let command = format!("quipu stream read {}", shown::operands(&[store, &name]));

    let body = html! {
        (parts::header(Some((store, &Url::store(store).to_string())), &name, &command, ""))
        div.beside {
            section {
                h2 {
                    "Events"
                    span.muted {
                        "revisions " (shown::number(last)) " to " (shown::number(from)) " of "
                        (shown::number(head.max(last)))
                    }
                }
                ol.timeline {
                    @for record in events.iter().rev() {
                        (event(&Content::new(record, &schemas)))
                    }
                }
                nav.pager aria-label="Pages" {
                    @if last < head {
                        a.button href=(url.with("from", last + 1)) { "Newer events" }
                    }
                    @if first_retained.is_some() {
                        span.muted { "Older events are no longer retained." }
                    } @else if from > 1 {
                        a.button href=(url.with("from", from.saturating_sub(count).max(1))) {
                            "Older events"
                        }
                        a.button href=(url.with("from", 1)) { "First events" }
                    }
                }
            }
            section { (snapshot(viewer, &name, head).await) }
        }
    };
    Reply::page(&name, Refresh::Never, body)
}

/// The events of a page, from the revision `from` on. A read of archived events returns only a few.
async fn read_rows(
    streams: &Streams,
    store: &str,
    stream: &str,
    from: u64,
) -> quipu_client::Result<Vec<Record>> {
    let mut events = Vec::new();
    let mut bytes = 0;
    let mut next = Some(from);
    while let Some(revision) = next
        && events.len() < ROWS
        && bytes < STREAM_READ_BYTES_MAX / 2
    {
        let missing = u32::try_from(ROWS - events.len()).expect("a page has few rows");
        let page = streams.read(store, stream, revision, missing).await?;
        next = page.next_revision();

        for record in page.events {
            bytes += record.value.as_ref().map_or(0, |value| value.len());
            events.push(record);
        }
    }
    Ok(events)
}

fn event(content: &Content<'_>) -> Html {
    let Record { topic, partition, offset, timestamp, .. } = content.record;
    html! {
        li {
            span.count { (content.record.revision().unwrap_or_default()) }
            div {
                p {
                    strong { (shown::record(topic, *partition, *offset, event_type(content))) }
                    span.muted { (shown::time(*timestamp)) }
                    @if let Some(author) = content.record.author() {
                        span.muted { "by " (author) }
                    }
                    @if let Some(envelope) = content.envelope() {
                        @if let Some(user) = &envelope.user {
                            span.muted { "claims to be " (user) }
                        }
                        @if let Some(tenant) = &envelope.tenant {
                            span.muted.wide { "tenant " (tenant) }
                        }
                        a.button.quiet href=(Url::trace(&envelope.correlation_id)) { "Trace" }
                    }
                }
                @if let Some(value) = &content.value {
                    code { (shown::cut(&value.text, VALUE_CHARS)) }
                }
            }
        }
    }
}

/// Shows the latest snapshot of a stream. The console cannot show the current state, because only
/// the application has the code that applies events to it.
async fn snapshot(viewer: &Viewer, stream: &str, head: u64) -> Html {
    let store = format!("{}{SNAPSHOTS_SUFFIX}", viewer.name);
    let last = match viewer.client().streams().last(&store, stream).await {
        Ok(mut page) => page.events.pop(),
        Err(error) if error.is_not_found() => None,
        Err(error) => return missing_snapshot(&error.to_string()),
    };
    let Some(record) = last else {
        return missing_snapshot("This stream has none. An aggregate saves one every 100 events.");
    };

    let value = String::from_utf8_lossy(record.value.as_deref().unwrap_or_default());
    let json = Json::new(&value);
    let tag = member_text(json, "tag");
    let revision = member_text(json, "revision");
    let state = member_text(json, "state");

    let label = if tag.is_empty() { "(no tag)".to_owned() } else { shown::cut(&tag, 40) };
    html! {
        h2 { "Latest snapshot" (shown::record(&store, record.partition, record.offset, label)) }
        @if let Ok(revision) = revision.parse::<u64>() {
            p.progress {
                "At revision " (shown::number(revision)) ", "
                (shown::counted(head.saturating_sub(revision), "event")) " ago"
            }
            (value_tree(&state))
        } @else {
            p.muted { "It has no revision, so a load ignores it." }
        }
    }
}

fn missing_snapshot(why: &str) -> Html {
    html! {
        h2 { "Latest snapshot" }
        p.muted { (parts::sentence(why)) }
    }
}

/// The text of an object's field. It is empty if the field is missing.
fn member_text(object: Json<'_>, wanted: &str) -> String {
    let mut text = String::new();
    object.members(&mut |name, member| {
        if name == wanted {
            text = member.text().into_owned();
        }
    });
    text
}
