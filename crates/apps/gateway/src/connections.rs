//! Accepts connections, and serves HTTP/1.1 on them.

use std::convert::Infallible;
use std::sync::Arc;

use axum::body::Body;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use quipu_connections::{Connection, Port};
use quipu_runtime::{OnExit, TaskGroup};
use quipu_tls::Encryption;

use crate::limits::{HEAD_BYTES_MAX, HEAD_WAIT};
use crate::request::{Peer, Service};

/// The response to plain text on a port that requires TLS.
const TLS_REQUIRED: &[u8] = b"HTTP/1.1 400 Bad Request\r\n\
    content-type: application/vnd.schemaregistry.v1+json\r\n\
    connection: close\r\n\r\n\
    {\"error_code\":400,\"message\":\"this port requires TLS: use a URL with https://\"}";

/// Runs until it is cancelled.
pub(crate) async fn accept(
    mut port: Port,
    encryption: Encryption,
    service: Service,
    tasks: TaskGroup,
) {
    let service = Arc::new(service);
    loop {
        let serving = serve(port.accept().await, encryption.clone(), Arc::clone(&service));
        tasks.spawn("connection", OnExit::Log, Box::pin(serving));
    }
}

async fn serve(connection: Connection, encryption: Encryption, service: Arc<Service>) {
    let address = connection.peer_addr().ip();
    let handle = connection.visitor().clone();
    let Some(stream) = Box::pin(connection.start_http1(&encryption, TLS_REQUIRED)).await else {
        return;
    };
    let peer = Peer { handle, address, is_encrypted: stream.session().is_some() };
    let respond = service_fn(move |request: hyper::Request<hyper::body::Incoming>| {
        let (service, peer) = (Arc::clone(&service), peer.clone());
        Box::pin(async move {
            Ok::<_, Infallible>(service.respond(&peer, request.map(Body::new)).await)
        })
    });
    let serving = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_WAIT)
        .max_buf_size(HEAD_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), respond);
    // An error means that the client has left, is idle or does not speak HTTP.
    let _ = serving.await;
}
