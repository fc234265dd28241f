//! Publishes one event, or a list of records.

use std::sync::Arc;
use std::time::Duration;

use axum::http::header::RETRY_AFTER;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use percent_encoding::percent_decode;
use quipu_client::queue::Due;
use quipu_client::{
    Effect, ErrorCode, NewTopic, Receipt, RecordHeader, TRACEPARENT, TRACESTATE, framework,
};
use quipu_insight::document::{Draft, timestamp};
use quipu_insight::extent::READ_BYTES_MAX;
use quipu_types::queue::Handling;
use quipu_types::stream::ID_HEADER;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{Call, document, duration, wait_time};
use crate::exchange::Exchange;
use crate::limits::{CALL_WAIT, RECORDS_MAX};
use crate::problem::{Problem, Result};
use crate::session::is_for_deleted_topic;

/// The `source` of a typed event whose request has no `ce-source`.
const SOURCE: &str = "http";

pub(super) async fn event(call: Call) -> Result<Response> {
    let Call { exchange, session, name, body, .. } = &call;
    let mut draft = Draft {
        partition: exchange.query.one("partition")?,
        timestamp: None,
        key: exchange.query.bytes("key")?.map(Bytes::from),
        value: Some(body.clone()),
        headers: headers(exchange),
    };
    if let Some(key) = call.idempotency_key()? {
        identify(&mut draft, key)?;
    }
    draft = add_envelope(draft, name)?;

    let due = due(exchange)?;
    let handled_by = handled_by(exchange)?;
    let encodes = encodes(exchange)?;
    // A new topic would have no queue.
    if due.is_none() && handled_by.is_none() {
        create(&call).await?;
    }

    let is_store = is_store(&call).await?;
    if encodes {
        let encoder = session.encoder(name, &draft.headers).await?;
        if !encoder.is_identity() {
            draft = session
                .run(|| Box::pin(async move { Ok(encoder.encode(&mut draft).map(|()| draft)?) }))
                .await?;
        }
    }

    let mut record = draft.into_record(name.as_str());
    let queues = session.client.queues();
    if let Some(due) = due {
        record = queues.delay(record, due).await?;
    }

    let mut awaited = None;
    if let Some((queue, wait)) = handled_by {
        let event_type =
            exchange.header("ce-type").map(|it| percent_decode(it.as_bytes()).decode_utf8_lossy());
        let handler = queues.handler(name, &queue, event_type.as_deref()).await?;
        let permit = if wait.is_zero() { None } else { Some(session.stream()?) };
        awaited = Some((handler, wait, permit));
        record = record.header(quipu_events::HANDLED_BY, queue);
    }

    let receipt = session.publish(record).await?;
    // The event is stored, so nothing below may fail.
    let mut stored = position(&receipt, is_store);
    if due.is_some() {
        stored["ticket"] = json!(queues.ticket(&receipt).await.ok());
    }

    if let Some((queue, wait, _permit)) = awaited {
        let waiting = Box::pin(queues.wait_settled(&queue, &receipt, wait));
        // Even a single check would delay the response while the partition has no leader.
        let handling = if wait.is_zero() {
            None
        } else {
            call.tasks.token().run_until_cancelled(waiting).await
        };
        stored["handling"] = json!(handling.unwrap_or(Handling::Pending));
    }
    Ok(document(&stored))
}

fn due(exchange @ Exchange { query, .. }: &Exchange) -> Result<Option<Due>> {
    if exchange.header("quipu-due").is_some() {
        return Err(Problem::invalid("quipu-due", "use ?after=10m or ?at=2027-01-01T09:00Z"));
    }
    match (query.one::<String>("after")?, query.one::<String>("at")?) {
        (None, None) => Ok(None),
        (Some(after), None) => Ok(Some(duration("after", &after)?.into())),
        (None, Some(at)) => {
            let why = "use a time such as 2027-01-01T09:00Z, and write + as %2B";
            Ok(Some(timestamp(&at).ok_or_else(|| Problem::invalid("at", why))?.into()))
        }
        (Some(_), Some(_)) => Err(Problem::invalid("at", "`after` is also given: remove one")),
    }
}

/// The queue to wait for, and how long.
fn handled_by(Exchange { query, .. }: &Exchange) -> Result<Option<(String, Duration)>> {
    match (query.one("handled_by")?, query.one::<String>("wait")?) {
        (None, None) => Ok(None),
        (None, Some(_)) => Err(Problem::invalid("wait", "name the queue: ?handled_by=NAME")),
        (Some(queue), wait) => Ok(Some((queue, wait_time(wait.as_deref().or(Some("10s")))?))),
    }
}

/// Only a store can serve a request that has an `Idempotency-Key`.
async fn create(call: &Call) -> Result<()> {
    let new = if call.idempotency_key()?.is_some() { NewTopic::store } else { NewTopic::new };
    call.create(new(&call.name)).await
}

/// Fails if the request needs a store, and the topic is none.
async fn is_store(call: &Call) -> Result<bool> {
    let has_key = call.idempotency_key()?.is_some();
    match framework::topic(&call.session.client, &call.name).await {
        Ok(topic) if has_key && !topic.is_store => {
            let why = "only a store (streams=on) recognises a repeated request: omit the header, \
                       and give the event a ce-id by which its consumers can";
            Err(Problem::invalid("Idempotency-Key", why))
        }
        // A policy may let the producer create it.
        Err(error) if !has_key && error.is_not_found() => Ok(false),
        found => Ok(found?.is_store),
    }
}

/// Gives an event the id that follows from the `Idempotency-Key`.
fn identify(draft: &mut Draft, id: &str) -> Result<()> {
    match text(&draft.headers, ID_HEADER) {
        None => draft.headers.push(RecordHeader::new(ID_HEADER, Some(id.to_owned().into()))),
        Some(own) if own == id => {}
        Some(_) => {
            let why = "the event has its own id, by which the store recognises it: remove one";
            return Err(Problem::invalid("Idempotency-Key", why));
        }
    }
    Ok(())
}

/// Completes the envelope of an event that has a type.
pub(super) fn add_envelope(draft: Draft, topic: &str) -> Result<Draft> {
    if draft.headers.iter().all(|it| it.key() != "ce_type") {
        return Ok(draft);
    }
    // The header replaces this type, and is checked with the others.
    let record = quipu_events::add_envelope(draft.into_record(topic), SOURCE, "Event");
    Ok(record.map_err(|error| Problem::invalid("ce-*", error))?.into())
}

pub(super) fn text<'h>(headers: &'h [RecordHeader], key: &str) -> Option<&'h str> {
    str::from_utf8(headers.iter().find(|it| it.key() == key)?.value()?).ok()
}

/// Whether values are encoded with their schema.
pub(super) fn encodes(exchange: &Exchange) -> Result<bool> {
    Ok(exchange.query.one("encode")?.unwrap_or(true))
}

/// Converts the HTTP binding of `CloudEvents` to its Kafka binding.
pub(super) fn headers(exchange: &Exchange) -> Vec<RecordHeader> {
    let is_typed = exchange.header("ce-type").is_some();
    let converted = exchange.head.headers.iter().filter_map(|(name, value)| {
        let name = name.as_str();
        let value = value.as_bytes();
        if let Some(attribute) = name.strip_prefix("ce-") {
            return Some(RecordHeader::new(
                format!("ce_{attribute}"),
                Some(percent_decode(value).collect()),
            ));
        }

        // curl and `fetch` send these two types unless they are given one.
        let is_chosen = ![&b"application/x-www-form-urlencoded"[..], b"text/plain;charset=UTF-8"]
            .contains(&value);
        let is_kept = match name {
            "content-type" => {
                (is_typed && is_chosen) || value.starts_with(b"application/cloudevents")
            }
            _ => [TRACEPARENT, TRACESTATE].contains(&name),
        };
        is_kept.then(|| RecordHeader::new(name, Some(Bytes::copy_from_slice(value))))
    });
    converted.collect()
}

pub(super) async fn records(call: Call) -> Result<Response> {
    create(&call).await?;
    let is_store = is_store(&call).await?;
    let call = Arc::new(call);
    let own = Arc::clone(&call);
    let parsing = call.session.run(|| {
        Box::pin(async move {
            parse(&own, encodes(&own.exchange)?, "line", own.body.split(|it| *it == b'\n'), Ok)
                .await
        })
    });
    let drafts = parsing.await?;

    let mut results = store(&call, &drafts, is_store).await?;
    if results.iter().all(|result| result.as_ref().is_err_and(is_for_deleted_topic)) {
        results = store(&call, &drafts, is_store).await?;
    }
    Ok(report(&results, is_store))
}

async fn store(call: &Call, drafts: &[Draft], is_store: bool) -> Result<Vec<Result<Receipt>>> {
    let producer = &call.session.producer;
    producer.prepare(&call.name).await?;
    let deadline = Instant::now() + CALL_WAIT;
    let mut deliveries = Vec::new();
    let late =
        || Problem::new(ErrorCode::Overloaded, "earlier records are not stored yet: retry later");

    for draft in drafts {
        let submitting = Box::pin(producer.submit(draft.clone().into_record(call.name.as_str())));
        let submitted = if Instant::now() >= deadline {
            None
        } else if is_store {
            // An append has its own timeout, and only its result says whether it had an effect.
            Some(submitting.await)
        } else {
            tokio::time::timeout_at(deadline, submitting).await.ok()
        };
        deliveries.push(submitted.ok_or_else(late).and_then(|delivery| Ok(delivery?)));
    }

    let mut results = Vec::new();
    for delivery in deliveries {
        results.push(async { Ok(delivery?.await?) }.await);
    }
    Ok(results)
}

/// Parses, completes and encodes every document before one is sent, so that an invalid body stores
/// nothing. An error calls a document `unit`.
pub(super) async fn parse(
    call: &Call,
    encodes: bool,
    unit: &str,
    documents: impl Iterator<Item = &[u8]>,
    complete: impl Fn(Draft) -> Result<Draft>,
) -> Result<Vec<Draft>> {
    let key = call.idempotency_key()?;
    let too_large = |limit: usize, what| {
        let detail =
            format!("the body has more than {limit} {what}: split it into several requests");
        Problem::new(ErrorCode::RequestTooLarge, detail).with("field", "body").with("limit", limit)
    };

    let mut drafts = Vec::new();
    let mut bytes = 0;
    for (line, number) in documents.zip(1..).filter(|it| !it.0.trim_ascii().is_empty()) {
        if drafts.len() == RECORDS_MAX {
            return Err(too_large(RECORDS_MAX, "records"));
        }

        let parsed = async {
            let mut draft = Draft::parse(line).map_err(|it| {
                let field = if it.field.is_empty() { "body" } else { &it.field };
                Problem::new(ErrorCode::Malformed, it.to_string()).with("field", field)
            })?;
            if let Some(key) = key {
                identify(&mut draft, &format!("{key}/{number}"))?;
            }
            draft = complete(draft)?;
            if encodes {
                call.session.encoder(&call.name, &draft.headers).await?.encode(&mut draft)?;
            }
            Ok(draft)
        };
        let draft = parsed.await.map_err(|mut problem: Problem| {
            problem.detail = format!("{unit} {number}: {}", problem.detail);
            problem.with(unit, number)
        })?;

        // The defaults of a schema can make a value much larger than its JSON.
        bytes += draft.key.iter().chain(&draft.value).map(Bytes::len).sum::<usize>();
        // So can the headers that every event of an append gets.
        bytes += draft
            .headers
            .iter()
            .map(|it| it.key().len() + it.value().map_or(0, Bytes::len))
            .sum::<usize>();
        if bytes > 2 * READ_BYTES_MAX {
            return Err(too_large(2 * READ_BYTES_MAX, "bytes after encoding"));
        }
        drafts.push(draft);
    }

    if drafts.is_empty() {
        return Err(Problem::invalid(
            "body",
            r#"it is empty: send one record per line, such as {"value":"a"}"#,
        ));
    }
    Ok(drafts)
}

/// The result of each record. Unless all are stored, the response is the problem of the first failure.
fn report(results: &[Result<Receipt>], is_store: bool) -> Response {
    let shown = |result: &Result<Receipt>| {
        result
            .as_ref()
            .map_or_else(|it| json!({ "error": it.document() }), |it| position(it, is_store))
    };
    let listed = Value::from_iter(results.iter().map(shown));

    let Some(mut problem) = results.iter().find_map(|result| result.clone().err()) else {
        return document(&json!({ "results": listed }));
    };

    let stored = results.iter().flatten().count();
    if !results.iter().all(|result| result.as_ref().is_err_and(|it| it.effect == Effect::None)) {
        problem.effect = Effect::Unknown;
    }
    problem.detail = format!(
        "{stored} of {} records are stored, see `results`; the first failure: {}",
        results.len(),
        problem.detail
    );

    let mut document = problem.document();
    document["results"] = listed;
    let mut response = problem.into_response().map(|_| format!("{document}\n").into());
    if stored > 0 {
        // Libraries that obey this header would store those records again.
        response.headers_mut().remove(RETRY_AFTER);
    }
    response
}

pub(super) fn position(receipt: &Receipt, is_store: bool) -> Value {
    let Receipt { topic, partition, offset, is_duplicate, .. } = receipt;
    let mut position = json!({ "topic": topic, "partition": partition, "offset": offset });
    if is_store {
        position["is_duplicate"] = json!(is_duplicate);
    }
    position
}
