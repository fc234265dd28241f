//! One Kafka connection. It handles one request at a time, so responses keep the request order.

use std::future::pending;
use std::time::Duration;

use quipu_connections::Connection;
use quipu_kafka_wire::{ApiKey, Frame, Request};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio_util::sync::CancellationToken;

use super::closed::Closed;
use super::dispatch::Session;
use super::env::KafkaEnv;
use super::frame::{self, FrameMemory};
use super::log::ClientLog;
use crate::metrics;

/// How long an in-flight request may take to complete once the node is stopping.
const STOP_WAIT: Duration = Duration::from_secs(2);

/// Serves a connection until it ends or `stopping` is cancelled, and reports why it ended.
pub(super) async fn serve(
    socket: Connection,
    env: &KafkaEnv,
    log: &ClientLog,
    memory: FrameMemory,
    stopping: &CancellationToken,
) {
    let peer = socket.peer_addr();
    let (socket, session) = (BufReader::new(socket), Session::new(env, log, peer));
    let mut client = Client { socket, session, memory };
    let serving = async {
        loop {
            if let Err(closed) = client.serve_next(stopping).await {
                return closed;
            }
        }
    };
    let overdue = async {
        stopping.cancelled().await;
        tokio::time::sleep(STOP_WAIT).await;
    };
    // Dropping `serving` in the middle of a request is safe, because the connection ends with it.
    let closed = tokio::select! {
        closed = serving => closed,
        () = overdue => Closed::Ended,
    };
    if let Some(reason) = closed.reason() {
        metrics::kafka_closed(reason);
        log.closed(peer, &closed, env.gate.broker().clock().monotonic());
    }
}

struct Client<'a> {
    socket: BufReader<Connection>,
    session: Session<'a>,
    memory: FrameMemory,
}

impl Client<'_> {
    /// Reads one request, handles it, and writes its response.
    async fn serve_next(&mut self, stopping: &CancellationToken) -> Result<(), Closed> {
        let started = stopping.run_until_cancelled(frame::start(&mut self.socket)).await;
        let started = started.ok_or(Closed::Ended)??;
        // The port limits the bytes that it reads from a connection until this call.
        self.socket.get_ref().visitor().mark_valid();
        let (bytes, permit) = started.finish(&mut self.socket, &self.memory).await?;
        let (header, request, trailing) = match Request::decode_prefix(bytes) {
            Ok(decoded) => decoded,
            Err(error) => return self.write(error.response().ok_or(error)?).await,
        };
        if trailing > 0 {
            metrics::kafka_trailing_bytes();
        }
        // These requests can wait for minutes. The group coordinator has its own memory budget.
        let awaits_group = matches!(header.api, ApiKey::JoinGroup | ApiKey::SyncGroup);
        let _permit = permit.filter(|_| !awaits_group);
        let is_long_poll = awaits_group || header.api == ApiKey::Fetch;
        // The future is boxed, so that an idle connection does not hold its memory.
        let handling = Box::pin(self.session.handle(&header, request));
        // Both are cancel-safe. Other requests complete even if their client does not wait.
        let reply = tokio::select! {
            biased;
            reply = handling => reply?,
            () = disconnected(&mut self.socket), if is_long_poll => return Err(Closed::Ended),
        };
        let Some((frame, _fetch_permit)) = reply else { return Ok(()) };
        self.write(frame).await
    }

    async fn write(&mut self, frame: Frame) -> Result<(), Closed> {
        self.socket.get_mut().write_response(frame).await.map_err(|_| Closed::Ended)
    }
}

/// Resolves when the client disconnects without having sent another request.
async fn disconnected(socket: &mut BufReader<Connection>) {
    if socket.fill_buf().await.is_ok_and(|bytes| !bytes.is_empty()) {
        pending::<()>().await;
    }
}
