//! Limits on the memory that one connection can make a node hold. The tests use a real server, a
//! misbehaving client, and a clock that advances whenever all tasks are idle.

#![expect(clippy::unwrap_used, reason = "test helpers may panic")]

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use h2::client::SendRequest;
use http_body_util::{BodyExt, Full};
use quipu_connections::{ConnectionHandle, ConnectionLayer, Limits, Port};
use quipu_runtime::Clock;
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::Instant;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{Request, Response};
use tonic::transport::Server;

const MIB: usize = 1 << 20;

/// Reads each request to its end, then responds with `answer` bytes or with the error.
#[derive(Clone)]
struct Echo {
    answer: usize,
    /// If set, requests wait and never get a response.
    waits: bool,
    made: Arc<AtomicUsize>,
}

impl Service<Request<Body>> for Echo {
    type Response = Response<Body>;
    type Error = !;
    type Future = BoxFuture<'static, Result<Response<Body>, !>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let Self { answer, waits, made } = self.clone();
        Box::pin(async move {
            let handle = request
                .extensions()
                .get::<ConnectionHandle>()
                .expect("the request arrived through a port")
                .clone();
            let answer = match request.into_body().collect().await {
                Ok(body) if waits => {
                    let _kept = handle.track_queued_request(body.to_bytes().len());
                    std::future::pending().await
                }
                Ok(_) => Bytes::from(vec![7; answer]),
                Err(status) => Bytes::from(status.to_string()),
            };
            let turn = handle.acquire_response_permit().await;
            made.fetch_add(1, Ordering::SeqCst);
            let mut response = Response::new(Body::new(Full::new(answer)));
            response.extensions_mut().insert(turn);
            Ok(response)
        })
    }
}

/// Starts a server in this runtime. Returns its address and a counter of the responses built.
async fn serve(answer: usize) -> (std::net::SocketAddr, Arc<AtomicUsize>) {
    serve_with(answer, false).await
}

async fn serve_with(answer: usize, waits: bool) -> (std::net::SocketAddr, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let port = Port::new(listener, "client", Limits::default(), &Clock::system());
    let made = Arc::new(AtomicUsize::new(0));
    let server = Server::builder()
        .initial_stream_window_size(8 << 20)
        .initial_connection_window_size(32 << 20)
        .layer(ConnectionLayer::all());
    let serving = server.serve_with_incoming(
        Echo { answer, waits, made: Arc::clone(&made) },
        port.incoming(quipu_tls::Encryption::Off),
    );
    start(async move { serving.await.unwrap() });
    (address, made)
}

#[expect(clippy::disallowed_methods, reason = "the task ends with its test")]
fn start(task: impl Future<Output = ()> + Send + 'static) {
    drop(tokio::spawn(task));
}

/// Connects a client that accepts `window` bytes of each response. The returned future completes
/// when the connection ends.
async fn connect(
    address: std::net::SocketAddr,
    window: u32,
) -> (SendRequest<Bytes>, BoxFuture<'static, Duration>) {
    let stream = TcpStream::connect(address).await.unwrap();
    let begun = Instant::now();
    let (client, connection) = h2::client::Builder::new()
        .initial_window_size(window)
        .handshake::<_, Bytes>(stream)
        .await
        .unwrap();
    let (ended, wait) = tokio::sync::oneshot::channel();
    start(async move {
        let _ = connection.await;
        let _ = ended.send(begun.elapsed());
    });
    (client, Box::pin(async move { wait.await.unwrap() }))
}

/// Sends the first `there` bytes of a message of `length` bytes, and returns the text of the
/// response.
async fn send(client: SendRequest<Bytes>, length: usize, there: usize) -> String {
    let is_whole = length == there;
    let request = Request::post("http://test/").body(()).unwrap();
    let mut client = client.ready().await.unwrap();
    let (answer, mut body) = client.send_request(request, false).unwrap();
    let mut message = vec![0];
    message.extend(u32::try_from(length).unwrap().to_be_bytes());
    message.resize(5 + there, 1);
    body.send_data(message.into(), is_whole).unwrap();
    let mut answer = answer.await.unwrap().into_body();
    let mut text = Vec::new();
    while let Some(Ok(data)) = answer.data().await {
        answer.flow_control().release_capacity(data.len()).unwrap();
        text.extend(data);
    }
    String::from_utf8_lossy(&text).into_owned()
}

#[tokio::test(start_paused = true)]
async fn a_connection_that_says_nothing_is_closed_after_ten_seconds() {
    let (address, _) = serve(0).await;
    let mut stream = TcpStream::connect(address).await.unwrap();
    let begun = Instant::now();
    // The result is ignored, because the connection may be either closed or reset.
    let _ = stream.read_to_end(&mut Vec::new()).await;
    let after = begun.elapsed().as_secs_f64();
    assert!((9.9..11.0).contains(&after), "closed after {after} s");
}

#[tokio::test]
async fn a_first_request_may_be_large() {
    let (address, _) = serve(3).await;
    let (client, _) = connect(address, 1 << 20).await;
    assert_eq!(send(client, 12 * MIB, 12 * MIB).await, "\u{7}\u{7}\u{7}");
}

#[tokio::test(start_paused = true)]
async fn an_incomplete_message_times_out() {
    let (address, _) = serve(3).await;
    let (client, _) = connect(address, 1 << 20).await;
    let begun = Instant::now();
    let answer = send(client.clone(), 1_000, 10).await;
    assert!(answer.contains("did not arrive within 60 s"), "{answer}");
    assert!((59..62).contains(&begun.elapsed().as_secs()));
    assert_eq!(send(client, 10, 10).await, "\u{7}\u{7}\u{7}", "the connection is still usable");
}

#[tokio::test]
async fn a_connection_holds_a_bounded_amount_of_unfinished_messages() {
    let (address, _) = serve(3).await;
    let (client, _) = connect(address, 1 << 20).await;
    let calls = (0..80).map(|_| Box::pin(send(client.clone(), 16 * MIB, MIB)));
    let (first, _, _) = futures::future::select_all(calls).await;
    assert!(first.contains("send fewer messages concurrently"), "{first}");
}

#[tokio::test]
async fn requests_that_wait_to_be_worked_on_are_bounded_as_well() {
    let (address, _) = serve_with(0, true).await;
    let (client, _) = connect(address, 1 << 20).await;
    let calls = (0..10).map(|_| Box::pin(send(client.clone(), 12 * MIB, 12 * MIB)));
    let (first, _, _) = futures::future::select_all(calls).await;
    assert!(first.contains("waiting to be processed"), "{first}");
}

#[tokio::test(start_paused = true)]
async fn a_client_that_reads_no_response_loses_its_connection_and_few_responses_are_built() {
    // With a window of one byte, the HTTP layer buffers the whole response.
    for window in [0, 1] {
        let (address, made) = serve(8 * MIB).await;
        let (client, ended) = connect(address, window).await;
        let calls = join_all((0..50).map(|_| async {
            let request = Request::post("http://test/").body(()).unwrap();
            let mut client = client.clone().ready().await.unwrap();
            let (answer, _) = client.send_request(request, true).unwrap();
            // The body is kept but never read.
            answer.await
        }));
        let (_, after) = tokio::join!(calls, ended);
        assert!((30..45).contains(&after.as_secs()), "window {window}: closed after {after:?}");
        let made = made.load(Ordering::SeqCst);
        assert!(made <= 8, "window {window}: {made} responses of 8 MiB were built");
    }
}
