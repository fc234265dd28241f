//! Publishes one event, or a list of records.

use std::sync::Arc;
use std::time::Duration;

use axum::http::header::RETRY_AFTER;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use percent_encoding::percent_decode;
use quipu_client::queue::Due;
use quipu_client::{Effect, ErrorCode, Receipt, RecordHeader, TRACEPARENT, TRACESTATE};
use quipu_insight::document::{Draft, timestamp};
use quipu_insight::extent::READ_BYTES_MAX;
use quipu_types::queue::Handling;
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
    if let Some(event_type) = exchange.header("ce-type") {
        let record =
            quipu_events::add_envelope(draft.into_record(name.as_str()), SOURCE, event_type);
        draft = record.map_err(|error| Problem::invalid("ce-*", error))?.into();
    }
    let (due, handled_by, encodes) = (due(exchange)?, handled_by(exchange)?, encodes(exchange)?);
    // A new topic would have no queue.
    if due.is_none() && handled_by.is_none() {
        call.create_topic().await?;
    }
    if encodes {
        let encoder = session.encoder(name, &draft.headers).await?;
        if !encoder.is_identity() {
            draft = session
                .run(|| Box::pin(async move { Ok(encoder.encode(&mut draft).map(|()| draft)?) }))
                .await?;
        }
    }
    let (mut record, queues) = (draft.into_record(name.as_str()), session.client.queues());
    if let Some(due) = due {
        record = Box::pin(queues.delay(record, due)).await?;
    }
    let mut awaited = None;
    if let Some((queue, wait)) = handled_by {
        let event_type =
            exchange.header("ce-type").map(|it| percent_decode(it.as_bytes()).decode_utf8_lossy());
        let handler = Box::pin(queues.handler(name, &queue, event_type.as_deref())).await?;
        let permit = if wait.is_zero() { None } else { Some(session.stream()?) };
        awaited = Some((handler, wait, permit));
        record = record.header(quipu_events::HANDLED_BY, queue);
    }
    let receipt = session.publish(record).await?;
    // The event is stored, so nothing below may fail.
    let mut stored = position(&receipt);
    if due.is_some() {
        stored["ticket"] = json!(Box::pin(queues.ticket(&receipt)).await.ok());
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

/// Checks what both routes accept, and returns whether values are encoded with their schema.
fn encodes(exchange: &Exchange) -> Result<bool> {
    if exchange.header("idempotency-key").is_some() {
        let why = "this topic does not recognise a repeated request: omit the header, and give the \
                   event a ce-id by which its consumers can";
        return Err(Problem::invalid("Idempotency-Key", why));
    }
    Ok(exchange.query.one("encode")?.unwrap_or(true))
}

/// Converts the HTTP binding of `CloudEvents` to its Kafka binding.
fn headers(exchange: &Exchange) -> Vec<RecordHeader> {
    let is_typed = exchange.header("ce-type").is_some();
    let converted = exchange.head.headers.iter().filter_map(|(name, value)| {
        let (name, value) = (name.as_str(), value.as_bytes());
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
    call.create_topic().await?;
    let call = Arc::new(call);
    let parsing = Arc::clone(&call);
    let drafts = call.session.run(|| Box::pin(async move { parse(&parsing).await })).await?;
    let mut results = store(&call, &drafts).await?;
    if results.iter().all(|result| result.as_ref().is_err_and(is_for_deleted_topic)) {
        results = store(&call, &drafts).await?;
    }
    Ok(report(&results))
}

async fn store(call: &Call, drafts: &[Draft]) -> Result<Vec<Result<Receipt>>> {
    let producer = &call.session.producer;
    producer.prepare(&call.name).await?;
    let (deadline, mut deliveries) = (Instant::now() + CALL_WAIT, Vec::new());
    for draft in drafts {
        let enqueuing = tokio::time::timeout_at(
            deadline,
            producer.enqueue(draft.clone().into_record(call.name.as_str())),
        );
        deliveries.push(match enqueuing.await {
            Ok(delivery) => delivery.map_err(Problem::from),
            Err(_) => Err(Problem::new(
                ErrorCode::Overloaded,
                "earlier records are not stored yet: retry later",
            )),
        });
    }
    let mut results = Vec::new();
    for delivery in deliveries {
        results.push(async { Ok(delivery?.await?) }.await);
    }
    Ok(results)
}

/// Parses and encodes every line before one is sent, so that an invalid body stores nothing.
async fn parse(call: &Call) -> Result<Vec<Draft>> {
    let encodes = encodes(&call.exchange)?;
    let too_large = |limit: usize, what| {
        let detail =
            format!("the body has more than {limit} {what}: split it into several requests");
        Problem::new(ErrorCode::RequestTooLarge, detail).with("field", "body").with("limit", limit)
    };
    let (mut drafts, mut bytes) = (Vec::new(), 0);
    for (line, number) in
        call.body.split(|byte| *byte == b'\n').zip(1..).filter(|it| !it.0.trim_ascii().is_empty())
    {
        if drafts.len() == RECORDS_MAX {
            return Err(too_large(RECORDS_MAX, "records"));
        }
        let parsed = async {
            let mut draft = Draft::parse(line).map_err(|it| {
                let field = if it.field.is_empty() { "body" } else { &it.field };
                Problem::new(ErrorCode::Malformed, it.to_string()).with("field", field)
            })?;
            if encodes {
                call.session.encoder(&call.name, &draft.headers).await?.encode(&mut draft)?;
            }
            Ok(draft)
        };
        let draft = parsed.await.map_err(|mut problem: Problem| {
            problem.detail = format!("line {number}: {}", problem.detail);
            problem.with("line", number)
        })?;
        // The defaults of a schema can make a value much larger than its JSON.
        bytes += draft.key.iter().chain(&draft.value).map(Bytes::len).sum::<usize>();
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
fn report(results: &[Result<Receipt>]) -> Response {
    let shown = |result: &Result<Receipt>| {
        result.as_ref().map_or_else(|it| json!({ "error": it.document() }), position)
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

fn position(receipt: &Receipt) -> Value {
    json!({ "topic": receipt.topic, "partition": receipt.partition, "offset": receipt.offset })
}
