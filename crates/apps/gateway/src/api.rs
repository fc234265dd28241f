//! The routes under `/v1`. `openapi.yaml` and `docs/reference/http.md` describe each.

mod delay;
mod events;
mod flows;
mod groups;
mod handled_by;
mod instances;
mod page;
mod publish;
mod queues;
mod receive;
mod records;
mod settle;
mod streams;
mod tasks;

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::future::BoxFuture;
use quipu_client::{ErrorCode, NewTopic, framework};
use quipu_insight::document::Document;
use quipu_runtime::TaskGroup;
use quipu_types::TopicName;
use quipu_types::limits::STREAM_NAME_BYTES_MAX;
use quipu_workflow::Flow;
use serde::Deserialize;
use serde_json::Value;

use crate::exchange::Exchange;
use crate::limits::{RECEIVE_WAIT_MAX, RECORDS_DEFAULT, RECORDS_MAX, SMALL_BODY_BYTES_MAX};
use crate::problem::{Problem, Result};
use crate::route::{self, Route};
use crate::session::Session;
use crate::site::Service;

const OPENAPI: &str = include_str!("../openapi.yaml");

/// The query parameters that a route accepts, and the function that serves it.
type Handler = (&'static [&'static str], fn(Call) -> BoxFuture<'static, Result<Response>>);

const ROUTES: &[Route<Handler>] = &[
    (
        "POST",
        "/v1/topics/{topic}/events",
        (&["key", "partition", "encode", "create", "after", "at", "handled_by", "wait"], |call| {
            Box::pin(publish::event(call))
        }),
    ),
    (
        "GET",
        "/v1/topics/{topic}/events",
        (&["from", "after", "partition", "exact"], |call| Box::pin(events::stream(call))),
    ),
    (
        "POST",
        "/v1/topics/{topic}/records",
        (&["encode", "create", "store", "handled_by", "wait"], |call| {
            Box::pin(publish::records(call))
        }),
    ),
    (
        "GET",
        "/v1/topics/{topic}/records",
        (&["from", "until", "after", "limit", "partition", "exact", "wait"], |call| {
            Box::pin(records::read(call))
        }),
    ),
    (
        "POST",
        "/v1/groups/{group}/receive",
        (&["topic", "wait", "from", "limit", "partition", "exact"], |call| {
            Box::pin(groups::receive(call))
        }),
    ),
    ("POST", "/v1/groups/{group}/acks", (&[], |call| Box::pin(groups::acknowledge(call)))),
    ("GET", "/v1/topics/{topic}/queues", (&[], |call| Box::pin(queues::list(call)))),
    (
        "PUT",
        "/v1/topics/{topic}/queues/{queue}",
        (&["from", "create", "store"], |call| Box::pin(queues::declare(call))),
    ),
    ("GET", "/v1/topics/{topic}/queues/{queue}", (&[], |call| Box::pin(queues::describe(call)))),
    ("DELETE", "/v1/topics/{topic}/queues/{queue}", (&[], |call| Box::pin(queues::delete(call)))),
    ("POST", "/v1/topics/{topic}/queues/{queue}/wait", (&[], |call| Box::pin(receive::wait(call)))),
    (
        "POST",
        "/v1/topics/{topic}/queues/{queue}/receive",
        (&["exact"], |call| Box::pin(receive::receive(call))),
    ),
    (
        "POST",
        "/v1/topics/{topic}/queues/{queue}/settle",
        (&[], |call| Box::pin(settle::settle(call))),
    ),
    (
        "GET",
        "/v1/topics/{topic}/queues/{queue}/handling",
        (&["partition", "offset", "wait"], |call| Box::pin(queues::handling(call))),
    ),
    ("DELETE", "/v1/delayed/{ticket}", (&[], |call| Box::pin(queues::cancel(call)))),
    (
        "POST",
        "/v1/topics/{topic}/streams/{stream}",
        (&["encode", "create", "retention"], |call| Box::pin(streams::append(call))),
    ),
    (
        "GET",
        "/v1/topics/{topic}/streams/{stream}",
        (&["from", "limit", "exact"], |call| Box::pin(call.run(streams::read))),
    ),
    (
        "DELETE",
        "/v1/topics/{topic}/streams/{stream}",
        (&["expected"], |call| Box::pin(streams::delete(call))),
    ),
    ("PUT", "/v1/flows/{flow}", (&["if_missing"], |call| Box::pin(call.run(flows::apply)))),
    ("GET", "/v1/flows/{flow}", (&[], |call| Box::pin(call.run(flows::describe)))),
    ("POST", "/v1/flows/{flow}/instances", (&[], |call| Box::pin(call.run(flows::start)))),
    (
        "GET",
        "/v1/flows/{flow}/instances",
        (instances::PAGE, |call| Box::pin(call.run(instances::list))),
    ),
    (
        "GET",
        "/v1/flows/{flow}/counts",
        (instances::FILTER, |call| Box::pin(call.run(instances::count))),
    ),
    (
        "POST",
        "/v1/flows/{flow}/bulk/{verb}",
        (instances::PAGE, |call| Box::pin(call.run(instances::send_all))),
    ),
    ("GET", "/v1/flows/{flow}/instances/{key}", (&[], |call| Box::pin(call.run(flows::get)))),
    (
        "GET",
        "/v1/flows/{flow}/instances/{key}/status",
        (&["wait"], |call| Box::pin(flows::status(call))),
    ),
    (
        "POST",
        "/v1/flows/{flow}/instances/{key}/{verb}",
        (&[], |call| Box::pin(call.run(flows::send))),
    ),
    ("POST", "/v1/flows/{flow}/wait", (&[], |call| Box::pin(tasks::wait(call)))),
    ("POST", "/v1/flows/{flow}/tasks", (&[], |call| Box::pin(tasks::receive(call)))),
    ("POST", "/v1/flows/{flow}/results", (&[], |call| Box::pin(tasks::report(call)))),
    ("GET", "/v1/node", (&[], |call| Box::pin(ready(Ok(describe_node(&call)))))),
];

/// An authenticated request.
struct Call {
    exchange: Arc<Exchange>,
    session: Arc<Session>,
    /// The topic, group, flow or ticket in the path.
    name: String,
    /// The queue, stream, instance or bulk verb in the path, if it has one.
    item: String,
    /// The action on an instance in the path, if it has one.
    verb: String,
    body: Bytes,
    /// The form of the records in the response, which the parameter `exact` selects.
    render: page::Render,
    is_dev: bool,
    tasks: TaskGroup,
}

pub(crate) async fn respond(
    exchange: Arc<Exchange>,
    body: Body,
    service: &Service,
) -> Result<Response> {
    if exchange.is_safe() && exchange.path == "/v1/openapi.yaml" {
        return Ok(([(CONTENT_TYPE, "application/yaml")], OPENAPI).into_response());
    }

    let session = exchange.authenticate(None).await?;
    let body = exchange.memory().read(body, remedy_for_large_body(&exchange.path)).await?;
    let ((parameters, handler), [name, item, verb]) =
        route::find(ROUTES, &exchange.head.method, &exchange.path)?;
    exchange.query.check_names(parameters)?;

    if exchange.header("content-encoding").is_some_and(|it| it != "identity") {
        let problem = Problem::invalid("Content-Encoding", "send the body without compression");
        return Err(problem.status(StatusCode::UNSUPPORTED_MEDIA_TYPE));
    }
    if exchange.path.starts_with("/v1/topics/") {
        check_topic(&name)?;
    }
    let is_queue_path = exchange.path.split('/').nth(4) == Some("queues");
    if is_queue_path && !item.is_empty() {
        quipu_types::queue::check_name(&item)?;
    }

    let render: page::Render = match exchange.query.one::<bool>("exact")? {
        Some(true) => |record, schemas| Document::quoted(record, schemas),
        Some(false) | None => |record, schemas| Document::decoded(record, schemas),
    };
    let is_dev = service.site.is_dev;
    let tasks = service.tasks.clone();
    handler(Call { exchange, session, name, item, verb, body, render, is_dev, tasks }).await
}

fn remedy_for_large_body(path: &str) -> &'static str {
    match path.strip_prefix("/v1/flows/").and_then(|rest| rest.split_once('/')) {
        Some((_, "results")) => {
            "the result is not stored, so the action will run again unless you report `failed` \
             with `is_final`, or an output of at most 64 KiB"
        }
        Some(_) => "store large data elsewhere, and pass a reference",
        None => "send fewer or smaller records",
    }
}

fn describe_node(call: &Call) -> Response {
    document(&serde_json::json!({ "is_dev": call.is_dev }))
}

impl Call {
    /// Fails if the caller lacks `permission`. The partition leaders enforce permissions; this
    /// check only reports a missing one early, even if there is nothing to fetch yet.
    async fn require(&self, permission: &str) -> Result<()> {
        if self.session.may(permission).await {
            return Ok(());
        }

        // `may` returns a cached result, and the permission may have been granted since. Query the
        // node before rejecting the request.
        let verdict = self.session.client.admin().test_access(None, permission).await?;
        if verdict.is_allowed {
            return Ok(());
        }

        let detail = format!(
            "{} lacks the permission {permission}: {}",
            self.session.identity.principal, verdict.reason
        );
        Err(Problem::new(ErrorCode::Denied, detail).with("permission", permission))
    }

    /// Runs a handler as a job of the principal, which continues if the caller disconnects.
    async fn run<F: Future<Output = Result<Response>> + 'static>(
        self,
        handler: impl FnOnce(Self) -> F + Send + 'static,
    ) -> Result<Response> {
        Arc::clone(&self.session).run(move || Box::pin(handler(self))).await
    }

    fn flow(&self) -> Result<Flow> {
        self.session.flow(&self.name)
    }

    /// The header's value, which may become the name of a stream.
    fn idempotency_key(&self) -> Result<Option<&str>> {
        let key = self.exchange.header("idempotency-key");
        if key.is_some_and(|it| !it.is_ascii() || quipu_types::stream::check_name(it).is_err()) {
            let why = format!("use 1 to {STREAM_NAME_BYTES_MAX} characters of ASCII");
            return Err(Problem::invalid("Idempotency-Key", why));
        }
        Ok(key)
    }

    fn wants_creation(&self) -> Result<bool> {
        Ok(self.exchange.query.one("create")?.unwrap_or(false))
    }

    fn wants_store(&self) -> Result<bool> {
        let is_store = self.exchange.query.one("store")?.unwrap_or(false);
        if is_store && !self.wants_creation()? {
            return Err(Problem::invalid("store", "it is for a new store: add create=true"));
        }
        Ok(is_store)
    }

    /// With `create=true`, creates a missing topic, unless a policy sets `auto-create=false`.
    async fn create_topic(&self, topic: NewTopic) -> Result<()> {
        if !self.wants_creation()? {
            return Ok(());
        }

        let client = &self.session.client;
        let Err(error) = framework::topic(client, &self.name).await else { return Ok(()) };
        let is_missing = error.code() == Some(ErrorCode::UnknownTopic);
        if !is_missing || framework::auto_create(&error) == Some(false) {
            return Err(error.into());
        }
        framework::create_missing(client, topic).await?;
        Ok(())
    }

    /// Parses a small body. An empty one stands for `{}`.
    fn parse_body<'b, T: Deserialize<'b>>(&'b self, example: &str) -> Result<T> {
        self.parse_body_within(SMALL_BODY_BYTES_MAX, example)
    }

    fn parse_body_within<'b, T: Deserialize<'b>>(
        &'b self,
        limit: usize,
        example: &str,
    ) -> Result<T> {
        let parsed = match self.body.len() {
            0 => quipu_json::from_str("{}"),
            bytes if bytes <= limit => quipu_json::from_slice(&self.body),
            _ => Err(serde::de::Error::custom(format!("more than {limit} bytes"))),
        };
        parsed.map_err(|why| {
            Problem::invalid("body", format_args!("{:.200}: send {example}", why.to_string()))
        })
    }

    /// The parameter `limit`.
    fn limit(&self) -> Result<usize> {
        match self.exchange.query.one("limit") {
            Ok(None) => Ok(RECORDS_DEFAULT),
            Ok(Some(limit @ 1..=RECORDS_MAX)) => Ok(limit),
            _ => {
                let why = format!("use one number from 1 to {RECORDS_MAX}");
                Err(Problem::invalid("limit", why).with("limit", RECORDS_MAX))
            }
        }
    }
}

fn check_topic(name: &str) -> Result<()> {
    TopicName::readable(name).map_err(|error| {
        Problem::new(ErrorCode::InvalidTopicName, error.to_string()).with("field", "topic")
    })?;
    Ok(())
}

fn duration(field: &str, text: &str) -> Result<Duration> {
    quipu_types::parse_duration(text)
        .ok_or_else(|| Problem::invalid(field, "use a duration, such as 500ms, 10m or 3d"))
}

/// The value of `wait`.
fn wait_time(text: Option<&str>) -> Result<Duration> {
    let Some(text) = text else { return Ok(Duration::ZERO) };
    if let Some(wait) = quipu_types::parse_duration(text)
        && wait <= RECEIVE_WAIT_MAX
    {
        return Ok(wait);
    }

    let limit = format!("{RECEIVE_WAIT_MAX:?}");
    let why = format!("use a duration of up to {limit}, such as 20s");
    Err(Problem::invalid("wait", why).with("limit", limit))
}

fn document(value: &Value) -> Response {
    json(format!("{value}\n"))
}

fn json(body: impl Into<Body>) -> Response {
    ([(CONTENT_TYPE, "application/json")], body.into()).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_openapi_document_has_exactly_the_routes_and_their_parameters() {
        let document: Value = serde_saphyr::from_str(OPENAPI).unwrap();
        let mut described = Vec::new();
        for (path, methods) in document["paths"].as_object().unwrap() {
            for (method, operation) in methods.as_object().unwrap() {
                let parameters = operation["parameters"].as_array().unwrap().iter();
                let parameters = parameters.map(|it| {
                    it["$ref"].as_str().map_or(it, |at| document.pointer(&at[1..]).unwrap())
                });
                let names = parameters
                    .filter(|it| it["in"] == "query")
                    .map(|it| it["name"].as_str().unwrap());
                described.push(format!(
                    "{} {path} {:?}",
                    method.to_uppercase(),
                    Vec::from_iter(names)
                ));
            }
        }
        let served =
            ROUTES.iter().map(|(method, path, (names, _))| format!("{method} {path} {names:?}"));
        assert_eq!(described, Vec::from_iter(served));
    }
}
