//! The liveness and readiness probes of a service, and its page of metrics.
//!
//! A probe is one short request per connection. Reading it here, without an HTTP framework, keeps
//! the dependencies of a service small and bounds the memory that callers can use.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use quipu_client::framework::spawn_owned;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::error::StartProblem;
use super::status::ServiceState;

/// Maximum number of connections. A further one closes the oldest, so that idle connections cannot
/// block a probe.
const CONNECTIONS_MAX: usize = 64;
/// Maximum size of a request line with its headers.
const REQUEST_BYTES_MAX: u64 = 8 << 10;
/// Pause after a failed accept, which usually means that the process has too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Returns the page of metrics.
pub(super) type Render = Arc<dyn Fn() -> String + Send + Sync>;

/// The response to `/health/ready`.
#[derive(Debug)]
pub struct Readiness {
    /// Whether the status is 200.
    pub is_ready: bool,
    /// The body.
    pub text: String,
}

impl From<ServiceState> for Readiness {
    fn from(state: ServiceState) -> Self {
        Self { is_ready: state == ServiceState::Ready, text: state.to_string() }
    }
}

pub(super) fn bind(address: &str) -> Result<TcpListener, StartProblem> {
    let listener = std::net::TcpListener::bind(address).and_then(|listener| {
        listener.set_nonblocking(true)?;
        TcpListener::from_std(listener)
    });
    listener.map_err(|error| StartProblem::Setting {
        setting: "health",
        reason: format!(
            "cannot listen on {address:?}: {error}; use a free address such as \"0.0.0.0:8080\""
        ),
    })
}

/// Responds to probes until the future is dropped, which also closes their connections.
pub async fn serve(
    listener: Option<TcpListener>,
    state: impl Fn() -> Readiness + Clone + Send + 'static,
    metrics: Option<Render>,
) -> ! {
    let Some(listener) = listener else { std::future::pending().await };
    let mut connections = VecDeque::new();
    loop {
        let Ok((socket, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        if connections.len() == CONNECTIONS_MAX {
            connections.pop_front();
        }
        connections.push_back(spawn_owned(respond(socket, state.clone(), metrics.clone())));
    }
}

async fn respond(
    mut socket: TcpStream,
    state: impl Fn() -> Readiness,
    metrics: Option<Render>,
) -> io::Result<()> {
    let mut request = BufReader::new((&mut socket).take(REQUEST_BYTES_MAX)).split(b'\n');
    let first_line = request.next_segment().await?.unwrap_or_default();
    // Closing a socket with unread bytes resets the connection, so read the headers too.
    while request.next_segment().await?.is_some_and(|line| !line.trim_ascii().is_empty()) {}

    let response = response(&String::from_utf8_lossy(&first_line), state(), metrics);
    socket.write_all(response.as_bytes()).await
}

fn response(request_line: &str, state: Readiness, metrics: Option<Render>) -> String {
    let mut words = request_line.split([' ', '?']);
    let method = words.next();
    let path = words.next();
    let (status, text) = match (method, path, metrics) {
        (Some("GET" | "HEAD"), Some("/health/live"), _) => ("200 OK", "live".to_owned()),
        (Some("GET" | "HEAD"), Some("/health/ready"), _) => {
            let Readiness { is_ready, text } = state;
            (if is_ready { "200 OK" } else { "503 Service Unavailable" }, text)
        }
        (Some("GET" | "HEAD"), Some("/metrics"), Some(render)) => ("200 OK", render()),
        _ => ("404 Not Found", "use GET /health/live or GET /health/ready".to_owned()),
    };

    let body = text + "\n";
    let head = format!(
        "HTTP/1.1 {status}\r\ncontent-type: text/plain\r\ncontent-length: {}\r\n\
         connection: close\r\n\r\n",
        body.len()
    );
    if method == Some("HEAD") { head } else { format!("{head}{body}") }
}
