//! Publishes one event.

use maud::html;
use quipu_client::{NewRecord, Record, RecordHeader, framework};
use quipu_gateway::{Problem, Result};
use quipu_insight::decode::Form;
use quipu_insight::document::Draft;
use quipu_insight::filter::Content;
use quipu_insight::text;

use super::{Change, Outcome, area, input, pairs};
use crate::pages::schemas::format_name;
use crate::parts::Tone;
use crate::url::Url;
use crate::viewer::{Reply, Viewer};
use crate::{selection, shown};

/// The `source` of a typed event.
const SOURCE: &str = "console";
/// The beginnings of the headers that identify one event, and which a similar event must not repeat.
const IDENTITY_HEADERS: [&str; 12] = [
    "ce_id",
    "ce_type",
    "ce_time",
    "ce_source",
    "ce_specversion",
    "ce_correlationid",
    "ce_causationid",
    "ce_auth",
    "traceparent",
    "tracestate",
    "quipu-",
    "__",
];

/// The values in the form.
struct EventFields {
    key: String,
    event_type: String,
    value: String,
    headers: String,
    is_tombstone: bool,
}

pub(crate) async fn publish(viewer: &Viewer) -> Result<Reply> {
    // Prefill from the record in `at` only for the initial form. If a link has `step` too, the
    // preview shows the link's values, and its hidden fields must submit exactly those.
    let is_prefilled = viewer.has("at") && !viewer.has("step");
    let EventFields { key, event_type, value, headers, is_tombstone } = if is_prefilled {
        similar_fields(viewer).await?
    } else {
        EventFields {
            key: viewer.text("key"),
            event_type: viewer.text("type"),
            value: viewer.text("value"),
            headers: viewer.text("headers"),
            is_tombstone: viewer.has("tombstone"),
        }
    };

    let subject = format!("{}-value", viewer.name);
    // After an error, the form only lacks its hint about the schema.
    let subjects = viewer.client().schemas().subjects(&subject).await.unwrap_or_default();
    let has_schema = subjects.iter().any(|it| it.latest.subject == subject);
    let is_compacted = Box::pin(framework::current_topic(viewer.client(), &viewer.name))
        .await
        .is_ok_and(|it| it.requires_keys);

    let fields = html! {
        div.columns {
            (input("Key", "key", &key, "none"))
            (input("Event type", "type", &event_type, "none"))
            (input("Partition", "partition", &viewer.text("partition"), "by the key"))
        }
        (area("Value", "value", &value, if has_schema { "JSON" } else { r#"{"amount": 120}"# }, 8))
        @if has_schema {
            p.muted {
                "It is encoded with the schema " (shown::link(&Url::subject(&subject), &subject))
                ". For an example, open a record and choose Publish similar."
            }
        }
        (area("Headers, one per line", "headers", &headers, "name=value", 2))
        @if is_compacted || is_tombstone {
            label.check {
                input type="checkbox" name="tombstone" checked[is_tombstone];
                @if is_compacted { "No value: delete the key" } @else { "No value" }
            }
        }
    };

    let act = async |is_confirmed: bool| {
        let record = build_record(viewer).await?;
        if !is_confirmed {
            return Ok(preview(viewer, record).await);
        }

        let receipt = viewer.session.publish(record).await?;
        let position = format!(
            "{}/{}@{}",
            receipt.topic,
            receipt.partition,
            receipt.offset.unwrap_or_default()
        );
        Ok(Outcome::done(
            format!("Published {position}."),
            Some(Url::topic(&receipt.topic).with("open", position)),
        ))
    };
    Change::new(viewer, format!("Publish to {}", viewer.name), Some(fields)).run(act).await
}

/// The fields for an event like a stored one.
async fn similar_fields(viewer: &Viewer) -> Result<EventFields> {
    let record = selection::record(viewer).await?;
    let schemas = viewer.session.decoder.resolve(std::slice::from_ref(&record)).await;
    let content = Content::new(&record, &schemas);
    if content.key.iter().chain(&content.value).any(|it| matches!(it.form, Form::Hex)) {
        return Err(Problem::invalid(
            "at",
            "this record is binary and has no schema: download it, and use `quipu pub`",
        ));
    }

    let header_lines = Vec::from_iter(record.headers.iter().filter_map(header_line));
    Ok(EventFields {
        key: content.key.map(|key| key.text).unwrap_or_default(),
        event_type: record.header_text("ce_type").unwrap_or_default().to_owned(),
        value: content.value.map(|value| value.text).unwrap_or_default(),
        headers: header_lines.join("\n"),
        is_tombstone: record.value.is_none(),
    })
}

/// A header as `NAME=VALUE`, unless it identifies its event or is not one line of text.
fn header_line(header: &RecordHeader) -> Option<String> {
    if IDENTITY_HEADERS.iter().any(|prefix| header.key().starts_with(prefix)) {
        return None;
    }
    let line = format!("{}={}", header.key(), str::from_utf8(header.value()?).ok()?);
    if line.contains(char::is_control) { None } else { Some(line) }
}

async fn build_record(viewer: &Viewer) -> Result<NewRecord> {
    let mut record = NewRecord::new(viewer.name.as_str(), viewer.text("value"));
    record.key = viewer.get::<String>("key")?.map(Into::into);
    record.partition = viewer.get("partition")?;
    if viewer.has("tombstone") {
        record.value = None;
    }
    for (name, value) in pairs(viewer, "headers")? {
        record = record.header(name, value);
    }

    if viewer.has("type") {
        record = quipu_events::add_envelope(record, SOURCE, viewer.text("type").trim())
            .map_err(|error| Problem::invalid("type", error))?;
    }

    let mut draft = Draft::from(record);
    viewer.session.encoder(&viewer.name, &draft.headers).await?.encode(&mut draft)?;
    Ok(draft.into_record(&viewer.name))
}

/// Shows the record as a reader would decode it.
async fn preview(
    viewer: &Viewer,
    NewRecord { topic, key, value, headers, .. }: NewRecord,
) -> Outcome {
    // The record has no position yet, and decoding needs none.
    let record = Record {
        topic,
        partition: 0,
        offset: 0,
        timestamp: framework::wall(),
        key,
        value,
        headers,
        is_in_store: false,
    };
    let schemas = viewer.session.decoder.resolve(std::slice::from_ref(&record)).await;
    let content = Content::new(&record, &schemas);

    let size = match &record.value {
        Some(value) => text::bytes(value.len() as u64),
        None => "none".to_owned(),
    };
    let form = content.value.as_ref().map(|it| &it.form);
    let preview = html! {
        dl {
            dt { "Key" }
            dd.mono { (content.key.as_ref().map_or("none", |it| &it.text)) }
            @if viewer.has("type") {
                dt { "Type" }
                dd { (viewer.text("type")) }
            }
            @for (name, value) in pairs(viewer, "headers").unwrap_or_default() {
                dt { (name) }
                dd.mono { (value) }
            }
            dt { "Value" }
            dd {
                (size)
                @if let Some(Form::Schema { id, format }) = form {
                    ", " (format_name(*format)) " with schema " (id)
                }
            }
        }
        @if let Some(value) = &content.value {
            pre.code {
                span { (shown::cut(&value.text, 2_000)) }
            }
            @if content.json().is_none() && value.text.trim_start().starts_with(['{', '[']) {
                (Tone::Warning.notice("This is not valid JSON. It will be stored as text."))
            }
        }
    };
    Outcome::Preview(preview, Some("Publish 1 event".to_owned()))
}
