//! One Kafka connection. One half reads and handles requests, and the other writes their responses
//! in request order.
//!
//! Produce requests overlap: the next one is read as soon as the batches of the previous one are in
//! their shards' queues. Any other request waits until all earlier responses have been written.

use std::future::{pending, ready};
use std::time::Duration;

use quipu_broker::caller::Credential;
use quipu_broker::fetch::FetchPermit;
use quipu_connections::{Connection, ConnectionHandle};
use quipu_kafka_wire::{ApiKey, Request, Response};
use quipu_tls::{Stream, close_after_reply};
use tokio::io::{AsyncBufReadExt, BufReader, ReadHalf, WriteHalf};
use tokio::sync::{Semaphore, SemaphorePermit, mpsc, watch};
use tokio_util::sync::CancellationToken;

use super::closed::Closed;
use super::dispatch::{Reply, Session};
use super::env::KafkaEnv;
use super::frame::{self, FrameMemory, FramePermit};
use super::log::ClientLog;
use super::produce::{self, Rejections};
use super::quotas;
use crate::metrics;

/// How long in-flight requests may take to complete once the node is stopping.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of slots with which a connection limits its in-flight requests. A Produce request
/// takes at least one until its response has been written. Any other request takes all, and
/// therefore runs alone.
pub(super) const IN_FLIGHT_MAX: u32 = 64;
/// A Produce request takes one more slot for each multiple of this number of batches, which bounds
/// the memory of the responses.
const BATCHES_PER_SLOT: usize = 64;

type Socket<'a> = &'a mut Stream<Connection>;

/// Serves a connection until it ends or `stopping` is cancelled, and reports why it ended.
pub(super) async fn serve(
    socket: Connection,
    env: &KafkaEnv,
    log: &ClientLog,
    memory: FrameMemory,
    stopping: &CancellationToken,
) {
    let peer = socket.peer_addr();
    let serving = async {
        // The protocol has no response that could tell a client to use TLS.
        let handshake = socket.start(&env.encryption, |_| ready(()));
        let Some(mut stream) = stopping.run_until_cancelled(handshake).await.flatten() else {
            return;
        };
        let session = Session::new(env, log, peer, stream.session().cloned());
        let closed = exchange(&mut stream, session, memory, stopping).await;
        if let Some(reason) = closed.reason() {
            metrics::count_kafka_closed(reason);
            log.log_closed(peer, &closed, env.gate.broker().clock().monotonic());
        }
        Box::pin(close_after_reply(stream, &[])).await;
    };

    let stop_timeout = async {
        stopping.cancelled().await;
        tokio::time::sleep(STOP_TIMEOUT).await;
    };

    // Dropping `serving` in the middle of a request is safe, because the connection ends with it.
    tokio::select! {
        () = serving => {}
        () = stop_timeout => {}
    }
}

/// Serves requests until one half ends. If the reading half ends, the requests that it has already
/// handled still get their responses.
async fn exchange(
    stream: Socket<'_>,
    session: Session<'_>,
    memory: FrameMemory,
    stopping: &CancellationToken,
) -> Closed {
    let env = session.env();
    let handle = stream.socket().handle().clone();

    let (input, output) = tokio::io::split(stream);
    let slots = Semaphore::new(IN_FLIGHT_MAX as usize);
    let (replies, queue) = mpsc::channel(IN_FLIGHT_MAX as usize);
    let socket = BufReader::new(input);
    let mut reader = Reader { socket, handle: &handle, session, memory, slots: &slots };

    // The reading half always ends with `Ok`, so that `try_join` lets the writing half finish.
    let reading = async move {
        loop {
            match reader.handle_next(stopping).await {
                // Sending fails only after the writing half has failed, which ends this loop too.
                Ok(queued) => drop(replies.send(queued).await),
                Err(closed) => return Ok(closed),
            }
        }
    };

    let serving = async {
        match tokio::try_join!(reading, write_responses(output, &handle, env, queue)) {
            Ok((read_end, ())) => read_end,
            Err(write_end) => write_end,
        }
    };
    tokio::select! {
        closed = serving => closed,
        // Close the connection when this node is cut off. The client would otherwise wait for its
        // timeout before it sends a pending batch to the new leader.
        () = env.gate.broker().next_isolation() => Closed::Isolated,
    }
}

/// A request that has been handled, and what it holds until its response has been written.
struct QueuedReply<'a> {
    reply: Reply,
    _slots: SemaphorePermit<'a>,
    _memory: Option<FramePermit>,
}

struct Reader<'a, 'socket, 'env> {
    socket: BufReader<ReadHalf<Socket<'socket>>>,
    handle: &'a ConnectionHandle,
    session: Session<'env>,
    memory: FrameMemory,
    slots: &'a Semaphore,
}

impl<'a> Reader<'a, '_, '_> {
    /// Reads one request and handles it.
    async fn handle_next(
        &mut self,
        stopping: &CancellationToken,
    ) -> Result<QueuedReply<'a>, Closed> {
        self.session.check_open()?;
        if self.session.login.awaits_raw_message() {
            return self.log_in_without_header().await;
        }

        let started = tokio::select! {
            biased;
            () = stopping.cancelled() => return Err(Closed::Ended),
            _ = self.session.login.caller().ended() => return Err(Closed::CredentialEnded),
            () = changed(self.session.stand_ins_ended.as_mut()) => return Err(Closed::Ended),
            started = frame::start(&mut self.socket) => started?,
        };

        self.session.login.admit(started.api()).await?;
        self.lift_limits()?;
        let admission = quotas::admit(self.session.login.caller(), &started);
        let Some(admitted) = stopping.run_until_cancelled(admission).await else {
            return Err(Closed::Ended);
        };
        let throttled_response = admitted?;

        let caller = self.session.login.caller();
        if caller.credential() != Credential::None {
            self.memory.charge_to(caller.principal());
        }
        let (bytes, mut memory) = tokio::select! {
            biased;
            finished = started.finish(&mut self.socket, &self.memory) => finished?,
            // A slow frame would otherwise hold its memory for minutes after a revocation.
            _ = caller.ended() => return Err(Closed::CredentialEnded),
        };
        let (header, request, trailing_bytes) = match Request::decode_prefix(bytes) {
            Ok(decoded) => decoded,
            Err(error) => {
                let Some(response) = error.response() else { return Err(error.into()) };
                let reply = Reply::without_permit(response);
                return Ok(QueuedReply {
                    reply,
                    _slots: self.acquire_slots(IN_FLIGHT_MAX).await,
                    _memory: None,
                });
            }
        };
        if trailing_bytes > 0 {
            metrics::count_kafka_trailing_bytes();
        }

        let slots = self.acquire_slots(slots_needed(&request)).await;
        if let Some(response) = throttled_response {
            let reply = Reply::without_permit(Response::from(response).encode(&header));
            return Ok(QueuedReply { reply, _slots: slots, _memory: None });
        }

        // JoinGroup and SyncGroup can wait for minutes, so they release their request memory first.
        // The group coordinator has its own memory budget for them.
        let awaits_group = matches!(header.api, ApiKey::JoinGroup | ApiKey::SyncGroup);
        if awaits_group {
            drop(memory.take());
        }

        let is_long_poll = awaits_group || header.api == ApiKey::Fetch;
        // The future is boxed, so that an idle connection does not hold its memory.
        let handling = Box::pin(self.session.handle(header, request));
        // A long poll is cancel-safe. Other requests complete even if their client disconnects.
        let reply = tokio::select! {
            biased;
            reply = handling => reply?,
            () = disconnected(&mut self.socket), if is_long_poll => return Err(Closed::Ended),
        };

        self.lift_limits()?;
        Ok(QueuedReply { reply, _slots: slots, _memory: memory })
    }

    /// Handles a raw SASL message that follows version 0 of SaslHandshake. A failure has no
    /// response, and closes the connection.
    async fn log_in_without_header(&mut self) -> Result<QueuedReply<'a>, Closed> {
        let message = frame::sasl_message(&mut self.socket).await?;
        let response =
            self.session.login.exchange(&message).await.map_err(|_| Closed::LoginFailed)?;
        self.lift_limits()?;
        let reply = Reply::without_permit(quipu_kafka_wire::Frame::without_header(response));
        Ok(QueuedReply { reply, _slots: self.acquire_slots(IN_FLIGHT_MAX).await, _memory: None })
    }

    /// Counts the connection toward its caller's quota. Once the client is trusted, also lifts the
    /// port's limits on the lifetime of a new connection and on the bytes that it may send.
    fn lift_limits(&self) -> Result<(), Closed> {
        self.session.login.caller().count_connection(self.handle.attachment())?;
        if self.session.login.is_trusted() {
            self.handle.mark_valid();
        }
        Ok(())
    }

    fn acquire_slots(&self, count: u32) -> impl Future<Output = SemaphorePermit<'a>> + use<'a> {
        let slots = self.slots;
        async move { slots.acquire_many(count).await.expect("it is never closed") }
    }
}

fn slots_needed(request: &Request) -> u32 {
    let Request::Produce(request) = request else { return IN_FLIGHT_MAX };
    let slots = 1 + produce::count_batches(request) / BATCHES_PER_SLOT;
    u32::try_from(slots).unwrap_or(u32::MAX).min(IN_FLIGHT_MAX)
}

/// Writes the responses, until the reading half has ended and the queue is empty.
async fn write_responses(
    mut socket: WriteHalf<Socket<'_>>,
    handle: &ConnectionHandle,
    env: &KafkaEnv,
    mut queue: mpsc::Receiver<QueuedReply<'_>>,
) -> Result<(), Closed> {
    let mut rejections = Rejections::default();
    while let Some(QueuedReply { reply, _slots, _memory }) = queue.recv().await {
        let (frame, _fetch_permit) = match reply {
            Reply::Ready(frame, permit) => (Some(frame), permit),
            Reply::Produce(produce) => {
                (Box::pin(produce.finish(env, &mut rejections)).await?, FetchPermit::default())
            }
        };
        if let Some(frame) = frame {
            handle.write_response(&mut socket, frame).await.map_err(|_| Closed::Ended)?;
        }
    }
    Ok(())
}

/// Resolves when the watch changes, and never for `None`. Cancel-safe.
async fn changed(value: Option<&mut watch::Receiver<()>>) {
    match value {
        // An error means that the broker has stopped, which ends the wait as a change does.
        Some(value) => drop(value.changed().await),
        None => pending().await,
    }
}

/// Resolves when the client disconnects without having sent another request.
async fn disconnected(socket: &mut BufReader<ReadHalf<Socket<'_>>>) {
    if socket.fill_buf().await.is_ok_and(|bytes| !bytes.is_empty()) {
        pending::<()>().await;
    }
}
