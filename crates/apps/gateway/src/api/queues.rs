//! Declares, describes and deletes queues, waits until an event is handled, and cancels one.

use std::collections::BTreeMap;

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use quipu_client::queue::{Declared, NewQueue, Ticket};
use quipu_client::{ErrorCode, NewTopic, Receipt, Start};
use quipu_insight::queues;
use quipu_types::queue::Handling;
use serde_json::{Value, json};

use super::{Call, document, wait_time};
use crate::problem::{Problem, Result};

pub(super) async fn list(call: Call) -> Result<Response> {
    let queues = queues::list(&call.session.client.queues(), Some(&call.name)).await?;
    Ok(document(&json!({ "queues": queues })))
}

pub(super) async fn describe(call: Call) -> Result<Response> {
    Ok(document(&json!(queues::get(&call.session.client.queues(), &call.name, &call.item).await?)))
}

pub(super) async fn declare(call: Call) -> Result<Response> {
    let given_settings: BTreeMap<String, Value> =
        call.parse_body(r#"{"lock":"1m","max-deliveries":3}"#)?;
    let start = call.exchange.query.one("from")?.unwrap_or(Start::Earliest);
    let mut new_queue = NewQueue::new(&*call.name, &*call.item).start(start);
    for (key, value) in given_settings {
        let why = "use a text, a number, or a list of texts without commas";
        let value = setting_text(&value).ok_or_else(|| Problem::invalid(&key, why))?;
        new_queue.settings.insert(key, value);
    }

    // Invalid settings must not create the topic.
    quipu_types::queue::QueueSettings::parse(&new_queue.settings)
        .and_then(|settings| settings.dead_letter_topic(&call.name))?;
    let is_store = call.wants_store()?;

    let topic = if is_store { NewTopic::store(&call.name) } else { NewTopic::new(&call.name) };
    call.create_topic(topic).await?;
    let Declared { queue, is_new, warnings } =
        call.session.client.queues().declare(new_queue).await?;
    let body = json!({
        "queue": queue.name,
        "topic": queue.topic,
        "settings": queue.settings,
        "warnings": warnings,
    });
    let status = if is_new { StatusCode::CREATED } else { StatusCode::OK };
    Ok((status, document(&body)).into_response())
}

fn setting_text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        Value::Array(items) => {
            let texts = items.iter().map(|item| item.as_str().filter(|text| !text.contains(',')));
            Some(texts.collect::<Option<Vec<_>>>()?.join(","))
        }
        Value::Null | Value::Bool(_) | Value::Object(_) => None,
    }
}

pub(super) async fn delete(call: Call) -> Result<Response> {
    call.session.client.queues().delete(&call.name, &call.item).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

pub(super) async fn handling(call: Call) -> Result<Response> {
    let query = &call.exchange.query;
    let client = &call.session.client;
    let missing = |name: &str| Problem::invalid(name, "it is missing: pass that of the event");
    let partition: u32 = query.one("partition")?.ok_or_else(|| missing("partition"))?;
    let offset: u64 = query.one("offset")?.ok_or_else(|| missing("offset"))?;
    let wait = wait_time(query.one::<String>("wait")?.as_deref())?;

    let _permit = call.session.stream_permit()?;
    let queues = client.queues();
    let queue = queues.get(&call.name, &call.item).await?;
    // The wait needs only the position in the receipt.
    let receipt = Receipt {
        topic: queue.topic.as_str().into(),
        partition,
        offset: Some(offset),
        timestamp: client.now(),
        is_duplicate: false,
    };

    let waiting = Box::pin(queues.wait_settled(&queue, &receipt, wait));
    let handling = call.tasks.token().run_until_cancelled(waiting).await;
    Ok(document(&json!({ "handling": handling.unwrap_or(Handling::Pending) })))
}

pub(super) async fn cancel(call: Call) -> Result<Response> {
    let ticket: Ticket = call.name.parse()?;
    match call.session.client.queues().cancel(&ticket).await {
        Ok(()) => Ok(StatusCode::NO_CONTENT.into_response()),
        // Its unknown effect would give the status 504, which clients retry.
        Err(error) if error.code() == Some(ErrorCode::InvalidAlias) => {
            Err(Problem::from(error).status(StatusCode::BAD_REQUEST))
        }
        Err(error) => Err(error.into()),
    }
}
