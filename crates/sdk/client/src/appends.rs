//! Lets the concurrent appends of a connection share calls. No append waits for another.
//!
//! This replaces only the exchange of one attempt, so each append keeps its own timeouts, retries
//! and redirects. Source: `docs/adr/2027-01-02-appends-share-calls.md`.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quipu_proto::{Encoding, Rpc, v1};
use quipu_types::limits::CALL_APPENDS_IN_FLIGHT_MAX;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::channels;
use crate::tasks::spawn_detached;
use crate::transport::Channel;

/// A larger append gets its own call, because it would delay the appends behind it.
const SHARED_BYTES_MAX: usize = 64 << 10;
/// How long a call accepts further appends. It is short, because a call keeps its first token.
const JOIN_PERIOD: Duration = Duration::from_secs(1);

/// An encoded response to `Streams.Append`, or the failure of the call.
type Outcome = Result<Bytes, Status>;
/// The appends of a call that have no result yet, by request id.
type Waiters = Mutex<BTreeMap<u64, oneshot::Sender<Outcome>>>;

/// The appends of one connection.
#[derive(Default)]
pub(crate) struct Appends {
    /// Each append in flight holds a clone.
    in_flight: Arc<()>,
    /// The call that the next append tries to join.
    latest: Mutex<Option<SharedCall>>,
}

struct SharedCall {
    /// The appends own the sender, so the call ends after the last of them.
    requests: mpsc::WeakSender<v1::AppendEachRequest>,
    /// The call's task owns the waiters, so they fail however the task ends.
    waiters: Weak<Waiters>,
    opened_at: Instant,
    next_id: u64,
}

/// The part of an append in a shared call.
struct Share {
    request_id: u64,
    requests: mpsc::Sender<v1::AppendEachRequest>,
    outcome: oneshot::Receiver<Outcome>,
}

/// Sends an encoded request of `Streams.Append`. Dropping the future affects no other append.
pub(crate) async fn send(channel: Channel, request: Bytes) -> Outcome {
    let in_flight = Arc::clone(&channel.appends.in_flight);
    // The connection has the other reference.
    let is_alone = Arc::strong_count(&in_flight) == 2;
    if is_alone || request.len() > SHARED_BYTES_MAX {
        return channels::send_bytes(channel, v1::AppendStreamRequest::PATH, request).await;
    }

    let append = Some(v1::AppendStreamRequest::from_bytes(request)?);
    let Share { request_id, requests, outcome } = join_or_open(&channel);
    // The queue has capacity for all appends of the call. It is closed only if the call is ending,
    // which the outcome reports.
    let _ = requests.try_send(v1::AppendEachRequest { request_id, append });
    outcome.await.map_err(|_| Status::unavailable("the call ended before the append's result"))?
}

fn join_or_open(channel: &Channel) -> Share {
    let mut latest = channel.appends.latest.lock();
    if let Some(share) = latest.as_mut().filter(|it| it.is_open()).and_then(SharedCall::join) {
        return share;
    }

    let (requests, receiver) = mpsc::channel(CALL_APPENDS_IN_FLIGHT_MAX);
    let waiters = Arc::<Waiters>::default();
    let call = latest.insert(SharedCall {
        requests: requests.downgrade(),
        waiters: Arc::downgrade(&waiters),
        opened_at: Instant::now(),
        next_id: 0,
    });
    let share = call.join().expect("the sender and the waiters exist");
    spawn_detached(run(channel.clone(), receiver, waiters));
    share
}

impl SharedCall {
    /// A call gets no more appends than the node executes concurrently, so that slow appends
    /// cannot block it.
    fn is_open(&self) -> bool {
        self.next_id < CALL_APPENDS_IN_FLIGHT_MAX as u64 && self.opened_at.elapsed() < JOIN_PERIOD
    }

    /// Returns `None` if the call has ended.
    fn join(&mut self) -> Option<Share> {
        let requests = self.requests.upgrade()?;
        let request_id = self.next_id;
        let (waiter, outcome) = oneshot::channel();
        self.waiters.upgrade()?.lock().insert(request_id, waiter);
        self.next_id += 1;
        Some(Share { request_id, requests, outcome })
    }
}

async fn run(
    channel: Channel,
    requests: mpsc::Receiver<v1::AppendEachRequest>,
    waiters: Arc<Waiters>,
) {
    let Err(status) = deliver_results(channel.clone(), requests, &waiters).await else { return };

    // Under this lock no append joins, so each one gets the reason.
    let _latest = channel.appends.latest.lock();
    let waiters = Arc::into_inner(waiters).expect("only a joining append shares the waiters");
    for waiter in waiters.into_inner().into_values() {
        // The send fails only if the append's future was dropped.
        let _ = waiter.send(Err(status.clone()));
    }
}

async fn deliver_results(
    channel: Channel,
    requests: mpsc::Receiver<v1::AppendEachRequest>,
    waiters: &Waiters,
) -> Result<(), Status> {
    let mut service = channels::streams_service(channel);
    let mut responses = service.append_each(ReceiverStream::new(requests)).await?.into_inner();
    while let Some(response) = responses.message().await? {
        let v1::AppendEachResponse { request_id, appended, error } = response;
        let result = v1::AppendStreamResponse { error, ..appended.unwrap_or_default() };
        let waiter = waiters.lock().remove(&request_id);
        let waiter = waiter.ok_or_else(|| Status::internal("a result belongs to no append"))?;
        // The send fails only if the append's future was dropped.
        let _ = waiter.send(Ok(result.to_bytes()));
    }
    Ok(())
}
