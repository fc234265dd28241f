//! Accepts connections, and serves HTTP/1.1 on them.

use std::net::IpAddr;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use futures::future::BoxFuture;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use quipu_connections::{Connection, ConnectionHandle, Port, ResponseBody};
use quipu_runtime::{OnExit, TaskGroup};
use quipu_tls::Encryption;

use crate::limits::{HEAD_BYTES_MAX, HEAD_TIMEOUT, STOP_TIMEOUT};

/// The remote end of a connection.
#[derive(Clone)]
pub(crate) struct Peer {
    pub(crate) handle: ConnectionHandle,
    pub(crate) address: IpAddr,
    pub(crate) is_encrypted: bool,
}

impl Peer {
    /// Whether no other machine can read the connection.
    pub(crate) fn is_private(&self) -> bool {
        self.is_encrypted || self.address.is_loopback()
    }
}

struct Responder {
    encryption: Encryption,
    tls_required: &'static [u8],
    respond: Box<dyn Fn(Peer, Request) -> BoxFuture<'static, Response> + Send + Sync>,
}

/// Serves a port until `tasks` is cancelled. `tls_required` is the response to plain text if the port
/// requires TLS.
pub(crate) fn start(
    mut port: Port,
    encryption: Encryption,
    tls_required: &'static [u8],
    tasks: &TaskGroup,
    respond: impl Fn(Peer, Request) -> BoxFuture<'static, Response> + Send + Sync + 'static,
) {
    let responder = Arc::new(Responder { encryption, tls_required, respond: Box::new(respond) });
    let connection_tasks = tasks.clone();
    tasks.spawn("accept", OnExit::StopNode, async move {
        loop {
            let serving =
                serve(port.accept().await, Arc::clone(&responder), connection_tasks.clone());
            connection_tasks.spawn_graceful("connection", OnExit::Log, Box::pin(serving));
        }
    });
}

async fn serve(connection: Connection, responder: Arc<Responder>, tasks: TaskGroup) {
    let address = connection.peer_addr().ip().to_canonical();
    let handle = connection.handle().clone();
    let stopping = tasks.token();
    let starting = Box::pin(connection.start_http1(&responder.encryption, responder.tls_required));
    let Some(Some(stream)) = stopping.run_until_cancelled(starting).await else { return };

    let peer = Peer { handle, address, is_encrypted: stream.session().is_some() };
    let respond = service_fn(move |request: hyper::Request<hyper::body::Incoming>| {
        let responding = (responder.respond)(peer.clone(), request.map(Body::new));
        let handle = peer.handle.clone();
        Box::pin(async move {
            let response = responding.await;
            let response =
                response.map(|body| Body::new(ResponseBody::new(body, Some(handle), None)));
            Ok::<_, !>(response)
        })
    });

    let mut serving = Box::pin(
        http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(HEAD_TIMEOUT)
            .max_buf_size(HEAD_BYTES_MAX)
            .serve_connection(TokioIo::new(stream), respond),
    );
    // An error means that the client has left, is idle or does not speak HTTP.
    if stopping.run_until_cancelled(&mut serving).await.is_none() {
        serving.as_mut().graceful_shutdown();
        // A request that takes longer ends with its connection.
        let _ = tokio::time::timeout(STOP_TIMEOUT, serving).await;
    }
}
