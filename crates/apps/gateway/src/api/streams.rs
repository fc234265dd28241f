//! Appends to, reads and deletes a stream of a store.

use std::sync::Arc;

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use quipu_client::stream::Expected;
use quipu_client::{NewRecord, NewTopic, framework};
use quipu_types::stream::{check_count, check_name};
use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;

use super::publish::{self, Encoding, TopicKind};
use super::{Call, document, json, page};
use crate::limits::BODY_BYTES_MAX;
use crate::problem::{Problem, Result};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Append<'b> {
    /// The append's condition on the stream's revision. It has no default, so that a forgotten
    /// condition is not taken for `any`.
    #[serde(borrow)]
    expected: &'b RawValue,
    #[serde(borrow)]
    events: Vec<&'b RawValue>,
}

pub(super) async fn append(call: Call) -> Result<Response> {
    check_name(&call.item)?;
    let mut store = NewTopic::store(&*call.name);
    if let Some(retention) = call.exchange.query.one::<String>("retention")? {
        if !call.wants_creation()? {
            return Err(Problem::invalid("retention", "it is for a new store: add create=true"));
        }
        store = store.set("retention-time", retention);
    }

    let encoding = publish::encoding(&call.exchange)?;
    let call = Arc::new(call);
    let parse_in_job = |encoding: Encoding| {
        let job_call = Arc::clone(&call);
        call.session.run(move || Box::pin(async move { parse(&job_call, encoding).await }))
    };

    // Check once that the store exists. Otherwise encoding would repeat the failing lookup for each
    // event.
    match framework::topic(&call.session.client, &call.name).await {
        Ok(_) => {}
        Err(error) if error.is_not_found() && call.wants_creation()? => {
            // Validate the body first, so that an invalid request does not create the store.
            parse_in_job(Encoding::Verbatim).await?;
            call.create_topic(store).await?;
        }
        Err(error) => return Err(error.into()),
    }

    let (expected, events) = parse_in_job(encoding).await?;
    let streams = call.session.client.streams();
    let appended = streams.append(&call.name, &call.item, expected, events).await?;

    let mut result = publish::position(&appended.receipt, TopicKind::Store);
    result["first_revision"] = json!(appended.first_revision);
    result["last_revision"] = json!(appended.last_revision);
    Ok(document(&result))
}

async fn parse(call: &Call, encoding: Encoding) -> Result<(Expected, Vec<NewRecord>)> {
    let Append { expected, events } =
        call.parse_body_within(BODY_BYTES_MAX, r#"{"expected":0,"events":[{"value":{}}]}"#)?;
    let expected = expected.get().trim_matches('"').parse()?;
    check_count(events.len())?;

    let request_headers = publish::headers(&call.exchange);
    let documents = events.iter().map(|it| it.get().as_bytes());
    let drafts = publish::parse(call, encoding, "event", documents, |mut draft| {
        if draft.partition.is_some() || draft.timestamp.is_some() {
            let why = "the store chooses the partition and the timestamp: remove them";
            return Err(Problem::invalid("events", why));
        }
        for header in &request_headers {
            if draft.headers.iter().all(|existing| existing.key() != header.key()) {
                draft.headers.push(header.clone());
            }
        }
        publish::add_envelope(draft, &call.name)
    });
    Ok((expected, drafts.await?.into_iter().map(|it| it.into_record(&call.name)).collect()))
}

pub(super) async fn read(call: Call) -> Result<Response> {
    let query = &call.exchange.query;
    let from = match query.one::<String>("from")?.as_deref() {
        Some("last") => None,
        None => Some(1),
        Some(text) => Some(text.parse::<u64>().map_err(|_| {
            Problem::invalid("from", "use a revision, which counts from 1, or `last`")
        })?),
    };
    let max = call.limit()?.try_into().expect("at most 1,000");

    let Call { session, name, item, render, .. } = call;
    let streams = session.client.streams();
    let page = match from {
        Some(from) => streams.read(&name, &item, from, max).await?,
        None => streams.last(&name, &item).await?,
    };

    let schemas = session.decoder.resolve(&page.events).await;
    let lines = page::serialize_page(page.events.iter().map(|it| render(it, &schemas)));
    let last = page.events[..lines.len()].last();
    let head = page.head;
    let events = lines.join(",");
    let has_more = last.is_some_and(|it| it.revision() < Some(head));
    let body = format!("{{\"events\":[{events}],\"head\":{head},\"has_more\":{has_more}}}\n");
    Ok(json(body))
}

pub(super) async fn delete(call: Call) -> Result<Response> {
    if !call.body.is_empty() {
        return Err(Problem::invalid("body", "send none, and pass the condition as ?expected="));
    }
    let expected = call.exchange.query.one("expected")?.unwrap_or(Expected::Exists);
    call.session.client.streams().delete(&call.name, &call.item, expected).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}
