//! Stores the definition of a flow, and starts, describes and steers its instances.

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use quipu_client::TraceContext;
use quipu_workflow::{Sent, Verb, check_integers};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep_until};

use super::{Call, document, publish, wait_time};
use crate::limits::{FLOW_BODY_BYTES_MAX, STATUS_PAUSE_MAX, STATUS_PAUSE_MIN};
use crate::problem::{Problem, Result};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Start {
    input: Option<Value>,
    key: Option<String>,
    tenant: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Arguments {
    name: Option<String>,
    data: Option<Value>,
    reason: Option<String>,
    output: Option<Value>,
}

pub(super) async fn apply(call: Call) -> Result<Response> {
    let text = str::from_utf8(&call.body)
        .map_err(|_| Problem::invalid("body", "send the definition as YAML or JSON, in UTF-8"))?;
    let flow = call.flow()?;
    // Parsing is expensive, so it follows the check.
    call.require(&format!("publish:flow.{}.definition", flow.name())).await?;
    let applied = match call.exchange.query.one::<bool>("if_missing")? {
        Some(true) => flow.apply_if_missing(text).await?,
        Some(false) | None => flow.apply(text).await?,
    };
    let status = if applied.is_new { StatusCode::CREATED } else { StatusCode::OK };
    Ok((status, document(&json!(applied))).into_response())
}

pub(super) async fn describe(call: Call) -> Result<Response> {
    let flow = call.flow()?;
    let (version, definition) = flow.definition().await?;
    let actions = flow.actions().await?;
    Ok(document(&json!({ "version": version, "definition": *definition, "actions": actions })))
}

pub(super) async fn start(call: Call) -> Result<Response> {
    let Start { input, key, tenant } =
        call.parse_body_within(FLOW_BODY_BYTES_MAX, r#"{"key":"4711","input":{}}"#)?;
    check_integers(&call.body)?;

    let key = key.as_deref().or(call.idempotency_key()?);
    let flow = call.flow()?;
    let input = input.unwrap_or_else(|| json!({}));
    let starting = async {
        let mut start = flow.start(&input);
        if let Some(key) = key {
            start = start.key(key);
        }
        if let Some(tenant) = tenant {
            start = start.tenant(tenant);
        }
        start.send().await
    };

    let Sent { id, state, is_duplicate } = trace_context(&call).scope(Box::pin(starting)).await?;
    let key = id.split_once('/').map(|(_, key)| key);
    Ok(document(&json!({ "id": id, "key": key, "state": state, "is_duplicate": is_duplicate })))
}

/// The request's `traceparent`, `ce-correlationid` and `ce-causationid`.
pub(super) fn trace_context(call: &Call) -> TraceContext {
    let headers = publish::headers(&call.exchange);
    let context = TraceContext::of_headers(&headers);
    match publish::header_text(&headers, "ce_causationid") {
        Some(cause) => context.with_causation_id(cause),
        None => context,
    }
}

pub(super) async fn get(call: Call) -> Result<Response> {
    Ok(document(&json!(call.flow()?.get(&instance_id(&call)).await?)))
}

/// Reads only the instance's label, as its starter may. This is no job, because it may wait.
pub(super) async fn status(call: Call) -> Result<Response> {
    let wait = wait_time(call.exchange.query.one::<String>("wait")?.as_deref())?;
    let _permit = if wait.is_zero() { None } else { Some(call.session.stream_permit()?) };
    let deadline = Instant::now() + wait;
    let flow = call.flow()?;
    let id = instance_id(&call);

    let mut pause = STATUS_PAUSE_MIN;
    loop {
        let status = Box::pin(flow.status(&id)).await?;
        if !status.is_active || Instant::now() >= deadline || call.tasks.token().is_cancelled() {
            return Ok(document(&json!(status)));
        }
        sleep_until(deadline.min(Instant::now() + pause)).await;
        pause = STATUS_PAUSE_MAX.min(pause * 2);
    }
}

pub(super) async fn send(call: Call) -> Result<Response> {
    let verb = parse_verb(&call, &call.verb)?;
    let flow = call.flow()?;
    let id = instance_id(&call);

    let sending = flow.send(&id, verb, call.idempotency_key()?);
    let sent = trace_context(&call).scope(Box::pin(sending)).await?;
    Ok(document(&json!(sent)))
}

/// A verb with the arguments in the request's body.
pub(super) fn parse_verb(call: &Call, verb: &str) -> Result<Verb> {
    let example = r#"{"name":"approved","data":{}} to signal, {"reason":"…"} to cancel or terminate, {"output":{}} to skip, and nothing to retry or undo"#;
    let Arguments { name, data, reason, output } =
        call.parse_body_within(FLOW_BODY_BYTES_MAX, example)?;
    check_integers(&call.body)?;

    match (verb, name, data, reason, output) {
        ("signal", Some(name), data, None, None) => {
            Ok(Verb::Signal { name, data: data.unwrap_or_default() })
        }
        ("cancel", None, None, reason, None) => Ok(Verb::Cancel { reason }),
        ("terminate", None, None, reason, None) => Ok(Verb::Terminate { reason }),
        ("retry", None, None, None, None) => Ok(Verb::Retry),
        ("skip", None, None, None, output) => Ok(Verb::Skip { output }),
        ("undo", None, None, None, None) => Ok(Verb::Undo),
        _ => Err(Problem::invalid("verb", format_args!("send {example}"))),
    }
}

/// The full id of the instance in the path. Its key alone would be ambiguous, because a key may
/// itself begin with the flow's name.
fn instance_id(call: &Call) -> String {
    format!("{}/{}", call.name, call.item)
}
