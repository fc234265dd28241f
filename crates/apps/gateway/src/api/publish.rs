//! Publishes one event, or a list of records.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::http::header::RETRY_AFTER;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::{StreamExt, stream};
use percent_encoding::percent_decode;
use quipu_client::{
    Effect, ErrorCode, NewRecord, NewTopic, Receipt, RecordHeader, TRACEPARENT, TRACESTATE,
    framework,
};
use quipu_insight::document::Draft;
use quipu_insight::extent::READ_BYTES_MAX;
use quipu_types::stream::ID_HEADER;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::delay::{self, DELAY_TICKET};
use super::handled_by::HandledBy;
use super::{Call, document};
use crate::exchange::Exchange;
use crate::limits::{APPENDS_MAX, CALL_TIMEOUT, RECORDS_MAX};
use crate::problem::{Problem, Result};
use crate::session::is_for_deleted_topic;

/// The `source` of a typed event whose request has no `ce-source`.
const SOURCE: &str = "http";
/// The most that the records of one request may hold after encoding.
const ENCODED_BYTES_MAX: usize = 2 * READ_BYTES_MAX;
/// curl and `fetch` send these content types unless they are given one.
const DEFAULT_CONTENT_TYPES: [&[u8]; 2] =
    [b"application/x-www-form-urlencoded", b"text/plain;charset=UTF-8"];

/// How keys and values are stored.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Encoding {
    /// Encoded with their schema, if they have one.
    BySchema,
    /// As they were sent.
    Verbatim,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TopicKind {
    Plain,
    Store,
}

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
        set_event_id(&mut draft, key)?;
    }
    let has_given_id = header_text(&draft.headers, ID_HEADER).is_some();
    draft = add_envelope(draft, name)?;

    let due = delay::due(exchange)?;
    let mut ticket = delay::given_ticket(exchange, due)?;
    if let Some(ticket) = &ticket {
        let record = ticket.attach(draft.into_record(name.as_str()));
        draft = record.map_err(|error| Problem::invalid(DELAY_TICKET, error))?.into();
    }
    let given_key = draft.key.clone();

    let mut handled_by = HandledBy::of(&call)?;
    let encoding = encoding(exchange)?;
    // A delay or a wait for handling needs an existing queue. A new topic would have none, so do
    // not create a topic for those requests.
    if due.is_none() && ticket.is_none() && handled_by.is_none() {
        create_topic(&call).await?;
    }

    let topic_kind = topic_kind(&call).await?;
    if encoding == Encoding::BySchema {
        let encoder = session.encoder(name, &draft.headers).await?;
        if !encoder.is_identity() {
            let job = session.run(|| {
                Box::pin(async move {
                    encoder.encode(&mut draft)?;
                    Ok(draft)
                })
            });
            draft = job.await?;
        }
    }

    let mut record = draft.into_record(name.as_str());
    let queues = session.client.queues();
    if let Some(due) = due {
        let (delayed, new_ticket) = queues.delay(record, due).await?;
        record = delayed;
        ticket = Some(new_ticket);
    } else if let Some(ticket) = &ticket {
        queues.due_time(name, ticket.due()).await?;
        record = delay::place(&call, record, given_key).await?;
    }
    if let Some(handled_by) = &mut handled_by {
        record = handled_by.mark(&call, record).await?;
    }

    let receipt = session.publish(record).await.map_err(|problem| match &ticket {
        // The caller does not have this ticket yet, and the event may be stored.
        Some(ticket) if due.is_some() && problem.effect != Effect::None => {
            problem.with("ticket", ticket)
        }
        _ => problem,
    })?;
    // The event is stored, so nothing below may fail.
    let mut result = position(&receipt, topic_kind);
    if let Some(ticket) = ticket {
        // A new ticket does not cancel the event that an earlier request has stored.
        let is_repeated = topic_kind == TopicKind::Store && has_given_id && receipt.is_duplicate;
        result["ticket"] = if is_repeated && due.is_some() { Value::Null } else { json!(ticket) };
    }

    if let Some(handled_by) = &mut handled_by {
        result["handling"] = json!(handled_by.wait(&call, &receipt).await);
    }
    Ok(document(&result))
}

/// Creates the missing topic if the request asks for that. With an `Idempotency-Key` it creates a
/// store, because only a store can detect a repeated event.
async fn create_topic(call: &Call) -> Result<()> {
    let topic = if call.wants_store()? || call.idempotency_key()?.is_some() {
        NewTopic::store(&call.name)
    } else {
        NewTopic::new(&call.name)
    };
    call.create_topic(topic).await
}

/// Fails if the request needs a store, and the topic is not a store.
async fn topic_kind(call: &Call) -> Result<TopicKind> {
    let has_key = call.idempotency_key()?.is_some();
    match framework::topic(&call.session.client, &call.name).await {
        Ok(topic) if topic.is_store => Ok(TopicKind::Store),
        Ok(_) if has_key => {
            let why = "only a store (streams=on) recognises a repeated request: omit the header, \
                       and give the event a ce-id by which its consumers can";
            Err(Problem::invalid("Idempotency-Key", why))
        }
        Ok(_) => Ok(TopicKind::Plain),
        // A policy may let the producer create the topic.
        Err(error) if !has_key && error.is_not_found() => Ok(TopicKind::Plain),
        Err(error) => Err(error.into()),
    }
}

/// Gives an event the id that follows from the `Idempotency-Key`.
fn set_event_id(draft: &mut Draft, id: &str) -> Result<()> {
    match header_text(&draft.headers, ID_HEADER) {
        None => draft.headers.push(RecordHeader::new(ID_HEADER, Some(id.to_owned().into()))),
        Some(existing_id) if existing_id == id => {}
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
    // "Event" is a placeholder. `add_envelope` prefers the record's `ce_type` header, and validates
    // it together with the other attributes.
    let record = quipu_events::add_envelope(draft.into_record(topic), SOURCE, "Event");
    Ok(record.map_err(|error| Problem::invalid("ce-*", error))?.into())
}

pub(super) fn header_text<'h>(headers: &'h [RecordHeader], key: &str) -> Option<&'h str> {
    str::from_utf8(headers.iter().find(|it| it.key() == key)?.value()?).ok()
}

/// The parameter `encode`.
pub(super) fn encoding(exchange: &Exchange) -> Result<Encoding> {
    match exchange.query.one::<bool>("encode")? {
        None | Some(true) => Ok(Encoding::BySchema),
        Some(false) => Ok(Encoding::Verbatim),
    }
}

/// Converts the HTTP binding of `CloudEvents` to its Kafka binding.
pub(super) fn headers(exchange: &Exchange) -> Vec<RecordHeader> {
    let is_typed = exchange.header("ce-type").is_some();
    let mut headers = Vec::new();
    for (name, value) in &exchange.head.headers {
        let name = name.as_str();
        let value = value.as_bytes();
        if let Some(attribute) = name.strip_prefix("ce-") {
            let decoded_value = percent_decode(value).collect();
            headers.push(RecordHeader::new(format!("ce_{attribute}"), Some(decoded_value)));
            continue;
        }

        let is_kept = match name {
            "content-type" => {
                let is_chosen = !DEFAULT_CONTENT_TYPES.contains(&value);
                (is_typed && is_chosen) || value.starts_with(b"application/cloudevents")
            }
            _ => [TRACEPARENT, TRACESTATE].contains(&name),
        };
        if is_kept {
            headers.push(RecordHeader::new(name, Some(Bytes::copy_from_slice(value))));
        }
    }
    headers
}

pub(super) async fn records(call: Call) -> Result<Response> {
    let call = Arc::new(call);
    let encoding = encoding(&call.exchange)?;
    let mut handled_by = HandledBy::of(&call)?;
    // An invalid `store` is an error even if the topic exists.
    call.wants_store()?;
    if call.wants_creation()? && handled_by.is_none() {
        create_topic_for_lines(&call).await?;
    }
    let topic_kind = topic_kind(&call).await?;

    let (parsed, given_keys) = parse_lines(&call, encoding).await?;
    if let Some(due) = delay::last_due(&call, &parsed) {
        call.session.client.queues().due_time(&call.name, due).await?;
    }
    let mut records = Vec::new();
    for (record, given_key) in parsed.into_iter().zip(given_keys) {
        let mut record = delay::place(&call, record, given_key).await?;
        if let Some(handled_by) = &mut handled_by {
            record = handled_by.mark(&call, record).await?;
        }
        records.push(record);
    }

    let mut receipts = store(&call, &records, topic_kind).await?;
    if receipts.iter().all(|result| result.as_ref().is_err_and(is_for_deleted_topic)) {
        // The session remembered a deleted topic. Another topic may have its name now.
        receipts = store(&call, &records, topic_kind).await?;
    }
    drop(records);

    let mut results = Vec::new();
    for receipt in receipts {
        results.push(match receipt {
            Ok(receipt) => {
                let mut result = position(&receipt, topic_kind);
                if let Some(handled_by) = &mut handled_by {
                    result["handling"] = json!(handled_by.wait(&call, &receipt).await);
                }
                Ok(result)
            }
            Err(problem) => Err(problem),
        });
    }
    Ok(report(&results))
}

/// Creates a missing topic, unless the body is invalid or has a delay, which needs a queue.
async fn create_topic_for_lines(call: &Arc<Call>) -> Result<()> {
    let Err(error) = framework::topic(&call.session.client, &call.name).await else {
        return Ok(());
    };
    if error.is_not_found() {
        let (records, _) = parse_lines(call, Encoding::Verbatim).await?;
        if delay::last_due(call, &records).is_none() {
            return create_topic(call).await;
        }
    }
    Err(error.into())
}

/// The records in the body, and the keys that they had before encoding.
async fn parse_lines(
    call: &Arc<Call>,
    encoding: Encoding,
) -> Result<(Vec<NewRecord>, Vec<Option<Bytes>>)> {
    let job_call = Arc::clone(call);
    let parsing = call.session.run(move || {
        Box::pin(async move {
            let lines = job_call.body.split(|byte| *byte == b'\n');
            let mut given_keys = Vec::new();
            let drafts = parse(&job_call, encoding, "line", lines, |draft| {
                given_keys.push(draft.key.clone());
                Ok(draft)
            });
            let records = drafts.await?.into_iter().map(|it| it.into_record(&job_call.name));
            Ok((Vec::from_iter(records), given_keys))
        })
    });
    parsing.await
}

async fn store(
    call: &Call,
    records: &[NewRecord],
    topic_kind: TopicKind,
) -> Result<Vec<Result<Receipt>>> {
    call.session.producer.prepare(&call.name).await?;
    let deadline = Instant::now() + CALL_TIMEOUT;
    if topic_kind == TopicKind::Plain {
        return Ok(store_in_order(call, Vec::from_iter(records), topic_kind, deadline).await);
    }

    // Each append waits for a flush, so different streams must not wait for each other.
    let mut appends = Vec::new();
    for indexes in indexes_by_key(records) {
        let events = Vec::from_iter(indexes.iter().map(|index| &records[*index]));
        appends.push(async move {
            let results = store_in_order(call, events, topic_kind, deadline).await;
            Vec::from_iter(indexes.into_iter().zip(results))
        });
    }
    let results: Vec<_> = stream::iter(appends).buffer_unordered(APPENDS_MAX).collect().await;
    Ok(BTreeMap::from_iter(results.into_iter().flatten()).into_values().collect())
}

/// Groups the records that have the same key. A record without a key is a group by itself.
fn indexes_by_key(records: &[NewRecord]) -> Vec<Vec<usize>> {
    let mut groups: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
    let mut first_indexes = BTreeMap::new();
    for (index, record) in records.iter().enumerate() {
        let first = match record.key.as_deref() {
            Some(key) => *first_indexes.entry(key).or_insert(index),
            None => index,
        };
        groups.entry(first).or_default().push(index);
    }
    groups.into_values().collect()
}

async fn store_in_order(
    call: &Call,
    records: Vec<&NewRecord>,
    topic_kind: TopicKind,
    deadline: Instant,
) -> Vec<Result<Receipt>> {
    let producer = &call.session.producer;
    let mut deliveries = Vec::new();

    for record in records {
        let submitting = Box::pin(producer.submit(record.clone()));
        let submitted = if Instant::now() >= deadline {
            None
        } else if topic_kind == TopicKind::Store {
            // Do not cancel an append at the deadline. It has its own timeout, and only its result
            // says whether the event was stored.
            Some(submitting.await)
        } else {
            tokio::time::timeout_at(deadline, submitting).await.ok()
        };
        deliveries.push(match submitted {
            Some(delivery) => delivery.map_err(Problem::from),
            None => Err(Problem::new(
                ErrorCode::Overloaded,
                "earlier records are not stored yet: retry later",
            )),
        });
    }

    let mut results = Vec::new();
    for delivery in deliveries {
        let result = match delivery {
            Ok(delivery) => delivery.await.map_err(Problem::from),
            Err(problem) => Err(problem),
        };
        results.push(result);
    }
    results
}

/// Parses, completes and encodes every document before one is sent, so that an invalid body stores
/// nothing. `unit` is the word for a document in errors, such as `line`.
pub(super) async fn parse(
    call: &Call,
    encoding: Encoding,
    unit: &str,
    documents: impl Iterator<Item = &[u8]>,
    mut complete: impl FnMut(Draft) -> Result<Draft>,
) -> Result<Vec<Draft>> {
    let key = call.idempotency_key()?;

    let mut drafts = Vec::new();
    let mut encoded_bytes = 0;
    for (line, number) in documents.zip(1..) {
        if line.trim_ascii().is_empty() {
            continue;
        }
        if drafts.len() == RECORDS_MAX {
            return Err(too_large(RECORDS_MAX, "records"));
        }

        let parsing = async {
            let mut draft = Draft::parse(line).map_err(|error| {
                let field = if error.field.is_empty() { "body" } else { &error.field };
                Problem::new(ErrorCode::Malformed, error.to_string()).with("field", field)
            })?;
            if let Some(key) = key {
                set_event_id(&mut draft, &format!("{key}/{number}"))?;
            }
            draft = complete(draft)?;
            if encoding == Encoding::BySchema {
                call.session.encoder(&call.name, &draft.headers).await?.encode(&mut draft)?;
            }
            Ok(draft)
        };
        let draft = parsing.await.map_err(|mut problem: Problem| {
            problem.detail = format!("{unit} {number}: {}", problem.detail);
            problem.with(unit, number)
        })?;

        // The defaults of a schema can make a record much larger than its JSON. So can the headers
        // that every event of an append gets.
        encoded_bytes += draft_bytes(&draft);
        if encoded_bytes > ENCODED_BYTES_MAX {
            return Err(too_large(ENCODED_BYTES_MAX, "bytes after encoding"));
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

fn draft_bytes(draft: &Draft) -> usize {
    let key_bytes = draft.key.as_ref().map_or(0, Bytes::len);
    let value_bytes = draft.value.as_ref().map_or(0, Bytes::len);
    let header_bytes: usize = draft
        .headers
        .iter()
        .map(|header| header.key().len() + header.value().map_or(0, Bytes::len))
        .sum();
    key_bytes + value_bytes + header_bytes
}

fn too_large(limit: usize, what: &str) -> Problem {
    let detail = format!("the body has more than {limit} {what}: split it into several requests");
    Problem::new(ErrorCode::RequestTooLarge, detail).with("field", "body").with("limit", limit)
}

/// The result of each record. Unless all are stored, the response is the problem of the first failure.
fn report(results: &[Result<Value>]) -> Response {
    let result_list = Value::from_iter(results.iter().map(|result| match result {
        Ok(position) => position.clone(),
        Err(problem) => json!({ "error": problem.document() }),
    }));

    let Some(mut problem) = results.iter().find_map(|result| result.as_ref().err().cloned()) else {
        return document(&json!({ "results": result_list }));
    };

    let stored_count = results.iter().flatten().count();
    let had_no_effect = results
        .iter()
        .all(|result| result.as_ref().is_err_and(|problem| problem.effect == Effect::None));
    if !had_no_effect {
        problem.effect = Effect::Unknown;
    }
    problem.detail = format!(
        "{stored_count} of {} records are stored, see `results`; the first failure: {}",
        results.len(),
        problem.detail
    );

    let mut document = problem.document();
    document["results"] = result_list;
    let mut response = problem.into_response();
    *response.body_mut() = format!("{document}\n").into();
    if stored_count > 0 {
        // Some HTTP libraries repeat a request if the response has `Retry-After`. That would
        // duplicate the records that are already stored.
        response.headers_mut().remove(RETRY_AFTER);
    }
    response
}

pub(super) fn position(receipt: &Receipt, topic_kind: TopicKind) -> Value {
    let Receipt { topic, partition, offset, is_duplicate, .. } = receipt;
    let mut position = json!({ "topic": topic, "partition": partition, "offset": offset });
    if topic_kind == TopicKind::Store {
        position["is_duplicate"] = json!(is_duplicate);
    }
    position
}
