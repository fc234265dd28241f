//! The peer port. It serves both gRPC calls and exchanges, which are the streams of Raft messages
//! between nodes.

use std::net::SocketAddr;
use std::sync::Arc;

use quipu_connections::{Connection, ConnectionHandle, ConnectionLayer, Port, refuse_http2};
use quipu_peer_proto as proto;
use quipu_peer_proto::message::Body;
use quipu_runtime::OnExit;
use quipu_tls::{EXCHANGE, FIRST_BYTE, Session, Stream, close_after_reply};
use tokio::io::AsyncRead;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::consensus::Consensus;
use crate::exchange::{Frames, GREETING, Reader, codec, send};
use crate::link::message;
use crate::peer_service::{self, HELLO_TIMEOUT};
use crate::{rejection, secure, transport};

/// Maximum number of accepted call connections that the gRPC server has not picked up yet.
const ACCEPTED_MAX: usize = 16;

/// Serves the other nodes on a port, until it fails.
///
/// # Errors
/// If the gRPC server for calls stops.
pub async fn serve_peers(
    consensus: Arc<Consensus>,
    port: impl Into<Port>,
) -> Result<(), tonic::transport::Error> {
    serve_peers_on(consensus, &mut port.into()).await
}

/// As [`serve_peers`], but the port stays open when the future is dropped.
///
/// # Errors
/// If the gRPC server for calls stops.
pub async fn serve_peers_on(
    consensus: Arc<Consensus>,
    port: &mut Port,
) -> Result<(), tonic::transport::Error> {
    let (calls, connections) = mpsc::channel(ACCEPTED_MAX);
    let service = consensus.peer_service();
    let incoming = ReceiverStream::new(connections);
    let peers = Arc::clone(consensus.peer_table());
    let connection_layer =
        ConnectionLayer::with_headers(move |headers| peers.is_of_this_cluster(headers));
    let mut server = transport::server().layer(connection_layer);
    let serving = server.add_service(service).serve_with_incoming(incoming);

    let accepting = async {
        loop {
            let connection = port.accept().await;
            let consensus = Arc::clone(&consensus);
            let calls = calls.clone();
            let tasks = consensus.peer_table().tasks().clone();
            tasks.spawn("incoming", OnExit::Log, async move {
                // The send fails only when the node, and with it the server, is shutting down.
                if let Some(stream) = route(consensus, connection).await {
                    let _ = calls.send(Ok::<_, std::io::Error>(stream)).await;
                }
            });
        }
    };

    tokio::select! {
        served = serving => served,
        () = accepting => Ok(()),
    }
}

/// Runs a connection's handshake, and serves it if it is an exchange. Returns it if it is for gRPC
/// calls. The port closes connections that send nothing.
async fn route(consensus: Arc<Consensus>, connection: Connection) -> Option<Stream<Connection>> {
    let encryption = &consensus.peer_table().config().encryption;
    let from = connection.peer_addr();
    let handle = connection.handle().clone();
    let first_byte = connection.first_byte().await?;

    let is_tls = first_byte == FIRST_BYTE;
    let stream = match (is_tls, encryption.port()) {
        (true, Some(tls)) => connection.encrypt(tls).await?,
        (true, None) => {
            handle.handshake_failed(
                from,
                &"the other side uses TLS, but this node has tls.peer = off",
            );
            close_after_reply(connection, b"tls.peer is off\n").await;
            return None;
        }
        (false, _) => Stream::plain(connection),
    };

    let session = stream.session().cloned();
    let certified = secure::certified_node(encryption, session.as_deref());
    if let Err(rejection) = &certified {
        handle.handshake_failed(from, rejection);
    }

    let is_exchange = match &session {
        Some(session) => session.protocol == EXCHANGE,
        None => first_byte == GREETING[0],
    };
    if is_exchange {
        // An exchange sends the rejection as its response to the hello.
        Box::pin(serve_exchange(&consensus, stream, session.as_deref(), from, &handle)).await;
    } else if let Err(rejection) = certified {
        refuse_http2(stream, &rejection.to_string()).await;
    } else {
        return Some(stream);
    }
    None
}

/// Serves one exchange initiated by a peer, from its hello to its end.
async fn serve_exchange(
    consensus: &Arc<Consensus>,
    stream: Stream<Connection>,
    session: Option<&Session>,
    from: SocketAddr,
    handle: &ConnectionHandle,
) {
    let (source, target) = tokio::io::split(stream);
    let mut reader = Reader::<Box<dyn AsyncRead + Send + Sync + Unpin>>::new(Box::new(source));
    let greeted = tokio::time::timeout(HELLO_TIMEOUT, reader.expect(GREETING)).await;
    if !matches!(greeted, Ok(Ok(()))) {
        return;
    }

    match peer_service::begin(consensus, Frames::Socket(reader), session).await {
        Ok((incoming, responses)) => {
            incoming.record_source(from);
            handle.mark_valid();
            tokio::select! {
                biased;
                () = incoming.run() => {}
                () = send(responses, target) => {}
            }
        }
        Err(status) => {
            let Some(rejection) = rejection::in_status(&status) else {
                tracing::debug!(%status, "an exchange could not be started");
                return;
            };

            let refused = message(Body::Refused(rejection));
            let frame = proto::Frame { messages: vec![refused] };
            let response = futures::stream::iter([frame]);
            // The rejected peer may already have disconnected.
            let _ = codec::write(response, target).await;
        }
    }
}
