//! Lets an HTTP client work on a flow. The client receives tasks with one request, runs their
//! actions itself, and reports each result with another request. The gateway does the rest of a
//! worker's work: it loads histories, answers requests, runs timers and stores results.

use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures::{StreamExt, stream};
use quipu_client::ErrorCode;
use quipu_client::queue::{Locked, Receipt, Settlement};
use quipu_types::queue::SettleOutcome;
use quipu_workflow::{Outcome, Task, check_integers};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;

use super::receive::{self, PreparedResponse, QueueRef, UnsentLocks};
use super::{Call, duration, settle};
use crate::limits::{BODY_BYTES_MAX, FLOW_BODY_BYTES_MAX, INSTANCES_MAX, TASKS_MAX};
use crate::problem::{Problem, Result};

const DEFER_PAUSE_DEFAULT: Duration = Duration::from_secs(1);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Poll {
    actions: Vec<String>,
    max: Option<usize>,
    wait: Option<String>,
}

#[derive(Serialize)]
struct Delivery {
    #[serde(flatten)]
    task: Task,
    receipt: String,
    lock_ms: u128,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Report {
    receipt: String,
    result: Verdict,
    /// It is parsed later, so that an invalid output does not make the report invalid.
    output: Option<Box<RawValue>>,
    error: Option<String>,
    is_final: Option<bool>,
    pause: Option<String>,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Verdict {
    Succeeded,
    /// The action may have had its effect.
    #[serde(alias = "unknown")]
    Failed,
    /// The action certainly had no effect.
    Rejected,
    Renew,
    Defer,
}

pub(super) async fn wait(call: Call) -> Result<Response> {
    let (Poll { wait, .. }, queues) = parse_poll(&call).await?;
    receive::wait_for(&call, &queues, wait).await
}

pub(super) async fn receive(call: Call) -> Result<Response> {
    let (Poll { max, wait, .. }, queues) = parse_poll(&call).await?;
    let max = receive::checked_max(max)?.min(TASKS_MAX);
    receive::poll(call, &queues, max, wait, "tasks", |call, locked| {
        Box::pin(prepare_response(call, locked))
    })
    .await
}

/// Parses the body, and finds the queues to poll.
async fn parse_poll(call: &Call) -> Result<(Poll, Vec<QueueRef>)> {
    let poll: Poll = call.parse_body(r#"{"actions":["assign_bed"],"wait":"20s"}"#)?;
    let flow = call.flow()?;
    let queues = flow.queues(&poll.actions).await?;
    // Reporting a result needs `publish` on the flow's store. Check that now, or the caller would
    // run actions whose results it cannot store.
    call.require(&format!("publish:{}", flow.store())).await?;

    let queues = queues.into_iter().map(|(topic, name)| QueueRef { topic, name }).collect();
    Ok((poll, queues))
}

/// Builds the response with the tasks that the caller must run. Returns `None` if there is neither
/// a task nor an error to report.
async fn prepare_response(
    call: Arc<Call>,
    locked: Vec<Locked>,
) -> Result<Option<PreparedResponse>> {
    let flow = call.flow()?;
    let writer = &call.session.dead_letters;
    let mut prepared = stream::iter(&locked)
        .map(|it| Box::pin(flow.prepare(it, writer)))
        .buffered(INSTANCES_MAX)
        .zip(stream::iter(&locked));

    let mut locks = UnsentLocks::new(&call, []);
    // The tasks that do not fit into the response. They are deferred when this is dropped.
    let mut surplus_locks = UnsentLocks::new(&call, []);
    let mut lines = Vec::new();
    let mut total_bytes = 0;
    // The response has one `error` field, so it reports only the last failure.
    let mut last_failure = None;

    while let Some((task, lock)) = prepared.next().await {
        match task {
            Ok(Some(_)) if total_bytes > BODY_BYTES_MAX => {
                surplus_locks.receipts.push(lock.receipt.clone())
            }
            Ok(Some(task)) => {
                locks.receipts.push(lock.receipt.clone());
                let line = encode_delivery(task, lock);
                total_bytes += line.len();
                lines.push(line);
            }
            // `Flow::prepare` has settled the record itself, as for a timer or a request.
            Ok(None) => {}
            // The record stays in its queue, and is delivered again later.
            Err(error) => last_failure = Some(error.into()),
        }
    }
    locks.respond("tasks", &lines, last_failure).await
}

/// The JSON document of a task in a response.
fn encode_delivery(task: Task, lock: &Locked) -> String {
    let receipt = encode_receipt(&lock.receipt, &task);
    let lock_ms = lock.lock_time.as_millis();
    serde_json::to_string(&Delivery { task, receipt, lock_ms }).expect("a task is JSON")
}

/// The receipt names the lock, the instance and the task, so that any node can store the result.
fn encode_receipt(lock: &Receipt, task: &Task) -> String {
    let parts: [&str; 4] = [&lock.queue, &lock.to_string(), &task.key, &task.revision.to_string()];
    parts.map(|it| URL_SAFE_NO_PAD.encode(it)).join(".")
}

/// The parts of the text that [`encode_receipt`] returns.
struct TaskReceipt {
    lock: Receipt,
    instance_key: String,
    revision: u64,
}

fn decode_receipt(text: &str) -> Option<TaskReceipt> {
    let mut parts = text.splitn(4, '.');
    let queue = decode_part(parts.next()?)?;
    let lock_text = decode_part(parts.next()?)?;
    let instance_key = decode_part(parts.next()?)?;
    let revision = decode_part(parts.next()?)?.parse().ok()?;
    let lock = Receipt::parse(queue, &lock_text).ok()?;
    Some(TaskReceipt { lock, instance_key, revision })
}

fn decode_part(part: &str) -> Option<String> {
    String::from_utf8(URL_SAFE_NO_PAD.decode(part).ok()?).ok()
}

fn parse_receipt(text: &str, store: &str) -> Result<TaskReceipt> {
    decode_receipt(text).filter(|receipt| *receipt.lock.topic == *store).ok_or_else(|| {
        let why = "it is not a receipt of this flow: pass one from `tasks`, unchanged";
        Problem::new(ErrorCode::InvalidReceipt, why).with("field", "receipt")
    })
}

pub(super) async fn report(call: Call) -> Result<Response> {
    let example = r#"{"receipt":"…","result":"succeeded","output":{}}"#;
    let Report { receipt, result, output, error, is_final, pause } =
        call.parse_body_within(BODY_BYTES_MAX, example)?;
    let pause = pause.map(|it| duration("pause", &it)).transpose()?;
    let flow = call.flow()?;
    let receipt = parse_receipt(&receipt, flow.store());

    let outcome = match (result, output, error, is_final, pause) {
        (Verdict::Succeeded, output, None, None, None) => success(output.as_deref()),
        (Verdict::Failed, None, Some(error), is_final, _) => {
            Outcome::Unknown { error, is_final: is_final.unwrap_or(false) }
        }
        (Verdict::Rejected, None, Some(error), None, None) => {
            Outcome::Failed { error, is_final: true }
        }
        (Verdict::Renew, None, None, None, None) => {
            return settle_lock(&call, receipt?.lock.renew()).await;
        }
        (Verdict::Defer, None, None, None, pause) => {
            let pause = pause.unwrap_or(DEFER_PAUSE_DEFAULT);
            return settle_lock(&call, receipt?.lock.defer(pause)).await;
        }
        _ => {
            let why = "send `output` only with succeeded, `error` exactly with failed and rejected, \
                       `is_final` only with failed, and `pause` only with failed or defer";
            return Err(Problem::invalid("body", why));
        }
    };

    let TaskReceipt { lock, instance_key, revision } = receipt?;
    call.run(move |_| async move {
        Box::pin(flow.report_with_pause(&instance_key, revision, &lock, outcome, pause)).await?;
        Ok(StatusCode::NO_CONTENT.into_response())
    })
    .await
}

/// The action has had its effect. So even if its output is invalid, it must not run again.
fn success(output: Option<&RawValue>) -> Outcome {
    match parse_output(output.map_or("null", RawValue::get)) {
        Ok(output) => Outcome::Succeeded(output),
        Err(why) => {
            Outcome::Unknown { error: format!("cannot store the output: {why}"), is_final: true }
        }
    }
}

fn parse_output(text: &str) -> Result<Value, String> {
    if text.len() > FLOW_BODY_BYTES_MAX {
        return Err("it exceeds 64 KiB: store it elsewhere and pass a reference".to_owned());
    }
    check_integers(text.as_bytes()).map_err(|error| error.to_string())?;
    quipu_json::from_str(text).map_err(|error| error.to_string())
}

/// Defers a task or renews its lock. This does not go through `Call::run`, which limits the
/// concurrent jobs of a principal: the lock could expire while the request is queued there.
async fn settle_lock(call: &Call, settlement: Settlement) -> Result<Response> {
    match call.session.client.queues().settle_one(settlement).await? {
        SettleOutcome::Done | SettleOutcome::Exhausted => {
            Ok(StatusCode::NO_CONTENT.into_response())
        }
        SettleOutcome::LockLost | SettleOutcome::AlreadySettled => Err(settle::lock_lost()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_output_that_cannot_be_parsed_is_unknown_and_final() {
        let large = format!("\"{}\"", "x".repeat(FLOW_BODY_BYTES_MAX));
        let deep = format!("{}{}", "[".repeat(200), "]".repeat(200));
        for output in [large.as_str(), deep.as_str(), "18446744073709551616", r#""\ud800""#] {
            let body = format!(r#"{{"receipt":"","result":"succeeded","output":{output}}}"#);
            let report: Report = serde_json::from_str(&body).unwrap();
            let outcome = success(report.output.as_deref());
            assert!(matches!(outcome, Outcome::Unknown { is_final: true, .. }), "{output:.32}");
        }
    }
}
