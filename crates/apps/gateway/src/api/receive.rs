//! Waits for the records of a queue, and locks them. The caller never sees an exhausted record.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::response::Response;
use bytes::Bytes;
use futures::future::{LocalBoxFuture, join_all};
use quipu_client::queue::{Locked, Receipt, Receiver};
use quipu_insight::document::Document;
use quipu_runtime::OnExit;
use quipu_types::limits::QUEUE_RECEIVER_BYTES_MAX;
use quipu_worker::Failure;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::{Call, document, json, page, settle, wait_time};
use crate::limits::{DEFER_TIMEOUT, RECEIVE_BYTES_MAX, RECORDS_MAX};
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
    last: bool,
    lock_ms: u128,
}

/// Identifies a queue, whose name is unique only within its topic.
pub(super) struct QueueRef {
    pub(super) topic: String,
    pub(super) name: String,
}

/// Locks that the caller has not received. Dropping them defers their records, so that the
/// deliveries do not count.
pub(super) struct UnsentLocks {
    call: Arc<Call>,
    pub(super) receipts: Vec<Receipt>,
}

/// The body of a response, and the locks that it passes to the caller.
pub(super) struct PreparedResponse {
    body: Bytes,
    locks: UnsentLocks,
}

/// The job that turns locked records into a response.
type Preparing = LocalBoxFuture<'static, Result<Option<PreparedResponse>>>;

impl QueueRef {
    /// The queue that the request's path names.
    fn in_path(call: &Call) -> Self {
        Self { topic: call.name.clone(), name: call.item.clone() }
    }
}

impl UnsentLocks {
    pub(super) fn new(call: &Arc<Call>, receipts: impl IntoIterator<Item = Receipt>) -> Self {
        Self { call: Arc::clone(call), receipts: Vec::from_iter(receipts) }
    }

    /// Builds a response whose list `field` has `lines`, the JSON documents of the locked records.
    /// `error` is the failure of a record that is not among them. Returns `None` if there are
    /// neither lines nor an error.
    pub(super) async fn respond(
        self,
        field: &str,
        lines: &[String],
        error: Option<Problem>,
    ) -> Result<Option<PreparedResponse>> {
        if lines.is_empty() && error.is_none() {
            return Ok(None);
        }

        let error_field = match error {
            Some(problem) => format!(",\"error\":{}", problem.document()),
            None => String::new(),
        };
        let body = format!("{{\"{field}\":[{}]{error_field}}}\n", lines.join(","));
        let body = self.call.exchange.memory().hold(body.into()).await?;
        Ok(Some(PreparedResponse { body, locks: self }))
    }
}

impl Drop for UnsentLocks {
    fn drop(&mut self) {
        let deferred = Vec::from_iter(self.receipts.iter().map(|it| it.defer(Duration::ZERO)));
        if deferred.is_empty() {
            return;
        }

        let queues = self.call.session.client.queues();
        let stopping = self.call.tasks.token();
        let overdue = async move {
            stopping.cancelled().await;
            sleep(DEFER_TIMEOUT).await;
        };
        // A node that stops waits for this task. If it fails, the locks expire.
        self.call.tasks.spawn_graceful("defer", OnExit::Log, async move {
            tokio::select! {
                _ = Box::pin(queues.settle(&deferred)) => {}
                () = overdue => {}
            }
        });
    }
}

pub(super) async fn wait(call: Call) -> Result<Response> {
    let Wait { wait } = call.parse_body(r#"{"wait":"20s"}"#)?;
    wait_for(&call, &[QueueRef::in_path(&call)], wait).await
}

pub(super) async fn wait_for(
    call: &Call,
    queues: &[QueueRef],
    wait: Option<String>,
) -> Result<Response> {
    let mut receiver = receiver(call, queues);
    let is_ready = wait_until_ready(call, &mut receiver, wait_time(wait.as_deref())?).await?;
    let body = json!({ "is_ready": is_ready });
    Ok(if is_ready { document(&body) } else { with_unreached(body, &receiver) })
}

/// A response that nothing is ready, with an `error` if some partitions could not be checked.
fn with_unreached(mut body: serde_json::Value, receiver: &Receiver) -> Response {
    if let Some(error) = receiver.unreached() {
        body["error"] = Problem::from(error).document();
    }
    document(&body)
}

pub(super) async fn receive(call: Call) -> Result<Response> {
    let Receive { max, wait } = call.parse_body(r#"{"max":10,"wait":"20s"}"#)?;
    let queues = [QueueRef::in_path(&call)];
    let max = checked_max(max)?;
    poll(call, &queues, max, wait, "records", |call, locked| {
        Box::pin(prepare_response(call, locked))
    })
    .await
}

pub(super) fn checked_max(max: Option<usize>) -> Result<usize> {
    let max @ 1..=RECORDS_MAX = max.unwrap_or(1) else {
        let why = format!("use a number from 1 to {RECORDS_MAX}");
        return Err(Problem::invalid("max", why).with("limit", RECORDS_MAX));
    };
    Ok(max)
}

/// Waits for records, locks them and passes them to `prepare`, until that returns a response. Once
/// `wait` has passed, responds with an empty list in the JSON field `field`.
pub(super) async fn poll(
    call: Call,
    queues: &[QueueRef],
    max: usize,
    wait: Option<String>,
    field: &str,
    prepare: fn(Arc<Call>, Vec<Locked>) -> Preparing,
) -> Result<Response> {
    let deadline = Instant::now() + wait_time(wait.as_deref())?;
    let call = Arc::new(call);
    loop {
        let mut receiver = receiver(&call, queues);
        let job_call = Arc::clone(&call);
        if !wait_until_ready(&call, &mut receiver, deadline - Instant::now()).await? {
            return Ok(with_unreached(json!({ field: [] }), &receiver));
        }

        // Only this part runs as a job, so a waiting request does not count towards the limit on
        // jobs. Records are locked inside the job, so that their locks cannot expire while it is
        // queued.
        let preparing = call.session.run(move || {
            Box::pin(async move {
                let locked = receiver.receive(max, Duration::ZERO).await?;
                prepare(job_call, locked).await
            })
        });
        if let Some(PreparedResponse { body, mut locks }) = preparing.await? {
            // The caller holds the locks from now on, so they must not be deferred.
            locks.receipts.clear();
            return Ok(json(body));
        }
        if Instant::now() >= deadline {
            return Ok(document(&json!({ field: [] })));
        }
    }
}

fn receiver(call: &Call, queues: &[QueueRef]) -> Receiver {
    let queues = queues.iter().map(|queue| (queue.topic.clone(), queue.name.clone()));
    let receiver = call.session.client.queues().receiver(queues);
    let holder = holder(call.exchange.header("user-agent"), call.exchange.peer.address);
    receiver.named(&holder).max_bytes(RECEIVE_BYTES_MAX)
}

/// Names the holder of a lock by its `User-Agent` and its address. The name has a size limit, so a
/// long `User-Agent` is cut; otherwise it could push the address out.
fn holder(agent: Option<&str>, address: IpAddr) -> String {
    let name = agent.and_then(|it| it.split_whitespace().next()).unwrap_or("HTTP client");
    let address = format!(" ({address})");
    let end = name.floor_char_boundary(QUEUE_RECEIVER_BYTES_MAX - address.len());
    format!("{}{address}", &name[..end])
}

/// Returns whether a record became ready before `wait` passed or the node began to stop.
async fn wait_until_ready(call: &Call, receiver: &mut Receiver, wait: Duration) -> Result<bool> {
    let _permit = if wait.is_zero() { None } else { Some(call.session.stream_permit()?) };
    let ready = call.tasks.token().run_until_cancelled(Box::pin(receiver.ready(wait))).await;
    Ok(ready.unwrap_or(Ok(false))?)
}

async fn prepare_response(
    call: Arc<Call>,
    locked: Vec<Locked>,
) -> Result<Option<PreparedResponse>> {
    let (exhausted, locked): (Vec<_>, Vec<_>) = locked.into_iter().partition(|it| it.is_exhausted);
    let mut locks = UnsentLocks::new(&call, locked.iter().map(|it| it.receipt.clone()));

    if locked.is_empty() || !exhausted.is_empty() {
        // Defer the other records, whose locks could expire while the dead letters are written.
        drop(locks);
        let writer = &call.session.dead_letters;
        let storing =
            join_all(exhausted.iter().map(|it| writer.settle(it, Failure::lock_expired())));
        let error =
            storing.await.into_iter().find_map(Result::err).map(settle::dead_letter_problem);
        return UnsentLocks::new(&call, []).respond("records", &[], error).await;
    }

    let records = Vec::from_iter(locked.iter().map(|it| it.record.clone()));
    let schemas = call.session.decoder.resolve(&records).await;
    let lines = page::serialize_page(locked.iter().map(|lock| Delivery {
        record: (call.render)(&lock.record, &schemas),
        receipt: settle::encode_receipt(lock),
        deliveries: lock.deliveries,
        alone: lock.is_alone,
        last: lock.is_last_delivery,
        lock_ms: lock.lock_time.as_millis(),
    }));

    // Defer the records that do not fit into the response.
    drop(UnsentLocks::new(&call, locks.receipts.split_off(lines.len())));
    locks.respond("records", &lines, None).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_holder_keeps_its_address_however_long_the_agent_is() {
        assert_eq!(holder(Some("billing/2 (Linux)"), [10, 0, 0, 7].into()), "billing/2 (10.0.0.7)");
        let longest = IpAddr::from([0xabcd_u16; 8]);
        let cut = holder(Some(&"é".repeat(100)), longest);
        assert!(cut.len() <= QUEUE_RECEIVER_BYTES_MAX, "{cut}");
        assert!(cut.ends_with(&format!("é ({longest})")), "{cut}");
    }
}
