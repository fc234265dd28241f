//! Stores the definition of a flow, and starts, describes and steers its instances.

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use quipu_client::{ErrorCode, TraceContext};
use quipu_workflow::{Filter, Verb, check_integers};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Call, document, publish};
use crate::limits::{CALL_TIMEOUT, FLOW_BODY_BYTES_MAX};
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
}

pub(super) async fn apply(call: Call) -> Result<Response> {
    let text = str::from_utf8(&call.body)
        .map_err(|_| Problem::invalid("body", "send the definition as YAML or JSON, in UTF-8"))?;
    let applied = call.flow()?.apply(text).await?;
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
        start.await
    };

    let id = trace_context(&call).scope(Box::pin(starting)).await?;
    Ok(document(&json!({ "id": id, "key": id.split_once('/').map(|(_, key)| key) })))
}

/// The request's `traceparent`, `ce-correlationid` and `ce-causationid`.
fn trace_context(call: &Call) -> TraceContext {
    let headers = publish::headers(&call.exchange);
    let context = TraceContext::of_headers(&headers);
    match publish::header_text(&headers, "ce_causationid") {
        Some(cause) => context.with_causation_id(cause),
        None => context,
    }
}

pub(super) async fn list(call: Call) -> Result<Response> {
    let query = &call.exchange.query;
    let flow = call.flow()?;
    let filter = Filter {
        since: query.one("since")?,
        is_unfinished: query.one("unfinished")?.unwrap_or(false),
        state: query.one("state")?,
        limit: call.limit()?,
    };

    let Ok(listing) = tokio::time::timeout(CALL_TIMEOUT, Box::pin(flow.list(filter))).await else {
        let detail =
            format!("the flow's events were not read in {CALL_TIMEOUT:?}: pass a later `since`");
        return Err(Problem::new(ErrorCode::DeadlineExceeded, detail)
            .status(StatusCode::SERVICE_UNAVAILABLE));
    };
    Ok(document(&json!(listing?)))
}

pub(super) async fn get(call: Call) -> Result<Response> {
    Ok(document(&json!(call.flow()?.get(&instance_id(&call)).await?)))
}

pub(super) async fn send(call: Call) -> Result<Response> {
    let example = r#"{"name":"approved","data":{}} to signal, {"reason":"…"} to cancel or terminate, and nothing to retry or skip"#;
    let Arguments { name, data, reason } = call.parse_body_within(FLOW_BODY_BYTES_MAX, example)?;
    check_integers(&call.body)?;

    let verb = match (call.verb.as_str(), name, data, reason) {
        ("signal", Some(name), data, None) => Verb::Signal { name, data: data.unwrap_or_default() },
        ("cancel", None, None, reason) => Verb::Cancel { reason },
        ("terminate", None, None, reason) => Verb::Terminate { reason },
        ("retry", None, None, None) => Verb::Retry,
        ("skip", None, None, None) => Verb::Skip,
        _ => return Err(Problem::invalid("verb", format_args!("send {example}"))),
    };

    let state = call.flow()?.send(&instance_id(&call), verb, call.idempotency_key()?).await?;
    Ok(document(&json!({ "state": state })))
}

/// The full id of the instance in the path. Its key alone would be ambiguous, because a key may
/// itself begin with the flow's name.
fn instance_id(call: &Call) -> String {
    format!("{}/{}", call.name, call.item)
}
