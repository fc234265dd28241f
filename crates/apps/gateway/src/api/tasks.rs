//! Lets an HTTP client work on a flow. The client receives tasks with one request, runs their
//! actions itself, and reports each result with another request. The gateway does the rest of a
//! worker's work: it loads histories, runs timers and stores results.

use std::sync::Arc;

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

use super::receive::{self, PreparedResponse, QueueRef, UnsentLocks};
use super::{Call, duration, settle};
use crate::limits::{BODY_BYTES_MAX, FLOW_BODY_BYTES_MAX, INSTANCES_MAX, TASKS_MAX};
use crate::problem::{Problem, Result};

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
#[serde(deny_unknown_fields, tag = "result", rename_all = "snake_case")]
enum Report {
    Succeeded {
        receipt: String,
        #[serde(default)]
        output: Value,
    },
    Failed {
        receipt: String,
        error: String,
        #[serde(default)]
        is_final: bool,
    },
    Unknown {
        receipt: String,
        error: String,
    },
    Renew {
        receipt: String,
    },
    Defer {
        receipt: String,
        pause: Option<String>,
    },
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
            // `Flow::prepare` has settled the record itself, as for a timer or an obsolete task.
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
    let parts: [&str; 4] = [&lock.queue, &lock.to_string(), &task.key, &task.id];
    parts.map(|it| URL_SAFE_NO_PAD.encode(it)).join(".")
}

/// The parts of the text that [`encode_receipt`] returns.
struct TaskReceipt {
    lock: Receipt,
    instance_key: String,
    task_id: String,
}

fn decode_receipt(text: &str) -> Option<TaskReceipt> {
    let mut parts = text.splitn(4, '.');
    let queue = decode_part(parts.next()?)?;
    let lock_text = decode_part(parts.next()?)?;
    let instance_key = decode_part(parts.next()?)?;
    let task_id = decode_part(parts.next()?)?;
    let lock = Receipt::parse(queue, &lock_text).ok()?;
    Some(TaskReceipt { lock, instance_key, task_id })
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
    let (receipt, outcome) = match call.parse_body_within(FLOW_BODY_BYTES_MAX, example)? {
        Report::Succeeded { receipt, output } => (receipt, Outcome::Succeeded(output)),
        Report::Failed { receipt, error, is_final } => {
            (receipt, Outcome::Failed { error, is_final })
        }
        Report::Unknown { receipt, error } => (receipt, Outcome::Unknown { error }),
        Report::Renew { receipt } => {
            let lock = parse_receipt(&receipt, call.flow()?.store())?.lock;
            return settle_lock(&call, lock.renew()).await;
        }
        Report::Defer { receipt, pause } => {
            let pause = duration("pause", pause.as_deref().unwrap_or("1s"))?;
            let lock = parse_receipt(&receipt, call.flow()?.store())?.lock;
            return settle_lock(&call, lock.defer(pause)).await;
        }
    };

    check_integers(&call.body)?;
    let flow = call.flow()?;
    let TaskReceipt { lock, instance_key, task_id } = parse_receipt(&receipt, flow.store())?;
    call.run(|_| async move {
        flow.report(&instance_key, &task_id, &lock, outcome).await?;
        Ok(StatusCode::NO_CONTENT.into_response())
    })
    .await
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
