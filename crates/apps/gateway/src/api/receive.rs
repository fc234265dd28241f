//! Waits for the records of a queue, and locks them. The caller never sees an exhausted record.

use std::sync::Arc;
use std::time::Duration;

use axum::response::Response;
use bytes::Bytes;
use futures::future::join_all;
use quipu_client::queue::{Locked, Receipt, Receiver};
use quipu_insight::document::Document;
use quipu_runtime::OnExit;
use quipu_worker::Failure;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::Instant;

use super::{Call, document, json, settle, wait_time};
use crate::limits::{BODY_BYTES_MAX, RECEIVE_BYTES_MAX, RECORDS_MAX};
use crate::problem::{Problem, Result};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Wait {
    wait: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Receive {
    max: Option<usize>,
    wait: Option<String>,
}

#[derive(Serialize)]
struct Delivery<'r> {
    #[serde(flatten)]
    record: Document<'r>,
    receipt: String,
    deliveries: u32,
    alone: bool,
    lock_ms: u128,
}

/// Locks that the caller has not got. Dropping them defers their records, so no delivery counts.
struct Unsent {
    call: Arc<Call>,
    receipts: Vec<Receipt>,
}

impl Drop for Unsent {
    fn drop(&mut self) {
        let deferred = Vec::from_iter(self.receipts.iter().map(|it| it.defer(Duration::ZERO)));
        if !deferred.is_empty() {
            let queues = self.call.session.client.queues();
            // If this fails, the locks expire.
            let deferring = async move { drop(queues.settle(&deferred).await) };
            self.call.tasks.spawn("defer", OnExit::Log, Box::pin(deferring));
        }
    }
}

pub(super) async fn wait(call: Call) -> Result<Response> {
    let Wait { wait } = call.object(r#"{"wait":"20s"}"#)?;
    let is_ready = ready(&call, &mut receiver(&call), wait_time(wait.as_deref())?).await?;
    Ok(document(&json!({ "is_ready": is_ready })))
}

pub(super) async fn receive(call: Call) -> Result<Response> {
    let Receive { max, wait } = call.object(r#"{"max":10,"wait":"20s"}"#)?;
    let max @ 1..=RECORDS_MAX = max.unwrap_or(1) else {
        let why = format!("use a number from 1 to {RECORDS_MAX}");
        return Err(Problem::invalid("max", why).with("limit", RECORDS_MAX));
    };
    let (deadline, call) = (Instant::now() + wait_time(wait.as_deref())?, Arc::new(call));
    loop {
        let (mut receiver, own) = (receiver(&call), Arc::clone(&call));
        if !ready(&call, &mut receiver, deadline - Instant::now()).await? {
            break;
        }
        // Waiting uses no job of the principal, and nothing is locked before a job is free.
        let taking = call.session.run(move || Box::pin(take(own, receiver, max)));
        if let Some((body, mut unsent)) = taking.await? {
            unsent.receipts.clear();
            return Ok(json(body));
        }
        if Instant::now() >= deadline {
            break;
        }
    }
    Ok(document(&json!({ "records": [] })))
}

fn receiver(call: &Call) -> Receiver {
    let receiver = call.session.client.queues().receiver([(&*call.name, &*call.queue)]);
    receiver.named(&format!("http {}", call.exchange.peer.address)).max_bytes(RECEIVE_BYTES_MAX)
}

async fn ready(call: &Call, receiver: &mut Receiver, wait: Duration) -> Result<bool> {
    let _permit = (!wait.is_zero()).then(|| call.session.stream()).transpose()?;
    let ready = call.tasks.token().run_until_cancelled(Box::pin(receiver.ready(wait))).await;
    Ok(ready.unwrap_or(Ok(false))?)
}

/// Locks records and returns the response, unless there is nothing to report.
async fn take(
    call: Arc<Call>,
    mut receiver: Receiver,
    max: usize,
) -> Result<Option<(Bytes, Unsent)>> {
    let locked = Box::pin(receiver.receive(max, Duration::ZERO)).await?;
    let (exhausted, locked): (Vec<_>, Vec<_>) = locked.into_iter().partition(|it| it.is_exhausted);
    let unsent = |receipts| Unsent { call: Arc::clone(&call), receipts };
    let mut held = unsent(locked.iter().map(|it| it.receipt.clone()).collect());
    if locked.is_empty() || !exhausted.is_empty() {
        // Their locks could expire while the dead letters are written.
        drop(held);
        let writer = &call.session.dead_letters;
        let stored =
            join_all(exhausted.iter().map(|it| writer.settle(it, Failure::lock_expired())));
        return Ok(stored.await.into_iter().find_map(Result::err).map(|error| {
            let error = settle::unstored(error).document();
            (format!("{}\n", json!({ "records": [], "error": error })).into(), unsent(Vec::new()))
        }));
    }
    let lines = render(&call, &locked).await;
    drop(unsent(held.receipts.split_off(lines.len())));
    let body = format!("{{\"records\":[{}]}}\n", lines.join(","));
    Ok(Some((call.exchange.memory().hold(body.into()).await?, held)))
}

/// The documents that fit into a response, and at least one.
async fn render(call: &Call, locked: &[Locked]) -> Vec<String> {
    let records = Vec::from_iter(locked.iter().map(|it| it.record.clone()));
    let schemas = Box::pin(call.session.decoder.resolve(&records)).await;
    let (mut lines, mut bytes) = (Vec::new(), 0);
    for it in locked {
        let delivery = Delivery {
            record: Document::decoded(&it.record, &schemas),
            receipt: settle::print_receipt(it),
            deliveries: it.deliveries,
            alone: it.is_alone,
            lock_ms: it.lock_time.as_millis(),
        };
        let line = serde_json::to_string(&delivery).expect("a document is JSON");
        bytes += line.len();
        if bytes > BODY_BYTES_MAX && !lines.is_empty() {
            break;
        }
        lines.push(line);
    }
    lines
}
