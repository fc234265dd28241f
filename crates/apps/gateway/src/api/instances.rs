//! Lists, counts and steers the instances of a flow that match a filter.

use axum::http::StatusCode;
use axum::response::Response;
use quipu_client::ErrorCode;
use quipu_workflow::Filter;
use serde_json::json;

use super::{Call, document, duration, flows};
use crate::limits::CALL_TIMEOUT;
use crate::problem::{Problem, Result};
use crate::query::Query;

/// The parameters that select instances.
pub(super) const FILTER: &[&str] =
    &["state", "step", "prefix", "tenant", "older", "unfinished", "overdue"];
/// The parameters that select one page of instances.
pub(super) const PAGE: &[&str] =
    &["state", "step", "prefix", "tenant", "older", "unfinished", "overdue", "cursor", "limit"];

pub(super) async fn list(call: Call) -> Result<Response> {
    let filter = parse_filter(&call.exchange.query)?;
    let cursor = call.exchange.query.one::<String>("cursor")?;
    let flow = call.flow()?;

    let listing = in_time(Box::pin(flow.list(&filter, cursor.as_deref(), call.limit()?))).await?;
    Ok(document(&json!(listing)))
}

pub(super) async fn count(call: Call) -> Result<Response> {
    let filter = parse_filter(&call.exchange.query)?;
    let flow = call.flow()?;

    let counts = in_time(Box::pin(flow.count(&filter))).await?;
    Ok(document(&json!(counts)))
}

pub(super) async fn send_all(call: Call) -> Result<Response> {
    let verb = flows::parse_verb(&call, &call.item)?;
    let filter = parse_filter(&call.exchange.query)?;
    if filter == Filter::default() {
        let why = "select the instances, as with state=PAUSED, or pass unfinished=true for all";
        return Err(Problem::invalid("filter", why));
    }

    let cursor = call.exchange.query.one::<String>("cursor")?;
    let request_id = call.idempotency_key()?;
    let flow = call.flow()?;
    let sending = flow.send_all(&filter, &verb, request_id, cursor.as_deref(), call.limit()?);
    let bulk = flows::trace_context(&call).scope(Box::pin(sending)).await?;
    Ok(document(&json!(bulk)))
}

fn parse_filter(query: &Query) -> Result<Filter> {
    Ok(Filter {
        state: query.one("state")?,
        step: nonempty(query, "step")?,
        prefix: nonempty(query, "prefix")?,
        tenant: nonempty(query, "tenant")?,
        older: nonempty(query, "older")?.map(|it| duration("older", &it)).transpose()?,
        is_unfinished: query.one("unfinished")?.unwrap_or(false),
        is_overdue: query.one("overdue")?.unwrap_or(false),
    })
}

/// An empty value often comes from an unset variable, and must not select every instance.
fn nonempty(query: &Query, name: &str) -> Result<Option<String>> {
    let value = query.one::<String>(name)?;
    if value.as_deref() == Some("") {
        return Err(Problem::invalid(name, "it is empty: give it a value, or remove it"));
    }
    Ok(value)
}

/// Bounds a search, which may examine every instance that the flow has ever had.
async fn in_time<T>(search: impl Future<Output = quipu_client::Result<T>>) -> Result<T> {
    let Ok(result) = tokio::time::timeout(CALL_TIMEOUT, search).await else {
        let detail = format!(
            "the search took more than {CALL_TIMEOUT:?}: add unfinished=true, or use `quipu flow list`"
        );
        return Err(Problem::new(ErrorCode::DeadlineExceeded, detail)
            .status(StatusCode::SERVICE_UNAVAILABLE));
    };
    Ok(result?)
}
