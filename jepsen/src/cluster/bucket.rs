//! The archive's bucket: a small S3 server in the suite's process, which fails on demand.

mod objects;

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Result;
use axum::Router;
use axum::extract::{DefaultBodyLimit, State};
use axum::http::request::Parts;
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use parking_lot::Mutex;
use quipu_runtime::Rng;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use objects::Objects;

/// The longest delay of a request to a slow bucket, and again of its response.
const SLOW_MS_MAX: u64 = 1_500;
/// The longest time between the failure of a write and its effect.
const LATE_MS_MAX: u64 = 8_000;

/// How a bucket fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BucketFailure {
    /// Every request gets the status 503.
    Down,
    /// No request is handled until the failure ends.
    Hung,
    /// Requests and responses are delayed, and so reordered.
    Slow,
    /// Half of the writes and deletions report an error, but take effect, immediately or later.
    FalseErrors,
}

/// A running server. Dropping it closes its port.
#[derive(Debug)]
pub(crate) struct Bucket {
    address: SocketAddr,
    shared: Arc<Shared>,
    _server: JoinSet<std::io::Result<()>>,
}

#[derive(Debug)]
struct Shared {
    objects: Arc<Mutex<Objects>>,
    failure: watch::Sender<Option<BucketFailure>>,
    affected_requests: AtomicU64,
    late_writes: Mutex<JoinSet<()>>,
}

impl Bucket {
    /// Listens on a free port, and logs writes and deletions to a file.
    pub(super) fn start(host: Ipv4Addr, log: &Path) -> Result<Self> {
        let listener = std::net::TcpListener::bind((host, 0))?;
        listener.set_nonblocking(true)?;
        let listener = TcpListener::from_std(listener)?;
        let address = listener.local_addr()?;

        let shared = Arc::new(Shared {
            objects: Arc::new(Mutex::new(Objects::new(File::create(log)?))),
            failure: watch::Sender::new(None),
            affected_requests: AtomicU64::new(0),
            late_writes: Mutex::default(),
        });
        let router: Router = Router::new()
            .fallback(respond)
            .layer(DefaultBodyLimit::disable())
            .with_state(Arc::clone(&shared));

        let mut server = JoinSet::new();
        server.spawn(axum::serve(listener, router).into_future());
        Ok(Self { address, shared, _server: server })
    }

    /// The environment of a node that uses this server.
    pub(super) fn variables(&self) -> Vec<(&'static str, String)> {
        vec![
            ("AWS_ENDPOINT_URL", format!("http://{}", self.address)),
            ("AWS_ACCESS_KEY_ID", "chaos".to_owned()),
            ("AWS_SECRET_ACCESS_KEY", "unchecked".to_owned()),
            ("AWS_DISABLE_BULK_DELETE", "true".to_owned()),
            ("NO_PROXY", self.address.ip().to_string()),
        ]
    }

    pub(crate) fn set_failure(&self, failure: Option<BucketFailure>) {
        self.shared.affected_requests.store(0, Ordering::Relaxed);
        self.shared.failure.send_replace(failure);
    }

    pub(super) fn is_failing(&self) -> bool {
        self.shared.failure.borrow().is_some()
    }

    /// The number of requests that the current failure has affected.
    pub(crate) fn affected_requests(&self) -> u64 {
        self.shared.affected_requests.load(Ordering::Relaxed)
    }
}

async fn respond(State(shared): State<Arc<Shared>>, request: Parts, body: Bytes) -> Response {
    let mut rng = Rng::from_entropy();
    let Some(failure) = shared.failure_of(&request, &mut rng) else {
        return shared.handle(&request, body);
    };
    shared.affected_requests.fetch_add(1, Ordering::Relaxed);

    match failure {
        BucketFailure::Down => StatusCode::SERVICE_UNAVAILABLE.into_response(),
        BucketFailure::Hung => {
            shared.wait_until_healed().await;
            shared.handle(&request, body)
        }
        BucketFailure::Slow => {
            sleep(Duration::from_millis(rng.below(SLOW_MS_MAX))).await;
            let response = shared.handle(&request, body);
            sleep(Duration::from_millis(rng.below(SLOW_MS_MAX))).await;
            response
        }
        BucketFailure::FalseErrors => {
            let delay_ms = if rng.below(2) == 0 { 0 } else { rng.below(LATE_MS_MAX) };
            shared.handle_later(request, body, Duration::from_millis(delay_ms));
            // S3's status for a timeout. The node's S3 client would hide a 5xx by retrying.
            StatusCode::BAD_REQUEST.into_response()
        }
    }
}

impl Shared {
    fn failure_of(&self, request: &Parts, rng: &mut Rng) -> Option<BucketFailure> {
        let failure = (*self.failure.borrow())?;
        if failure != BucketFailure::FalseErrors {
            return Some(failure);
        }

        let is_write = request.method == Method::PUT || request.method == Method::DELETE;
        let is_first = self.affected_requests.load(Ordering::Relaxed) == 0;
        let is_drawn = is_first || rng.below(2) == 0;
        (is_write && is_drawn).then_some(failure)
    }

    async fn wait_until_healed(&self) {
        let mut failures = self.failure.subscribe();
        failures.wait_for(Option::is_none).await.expect("the sender is a field of this value");
    }

    fn handle(&self, request: &Parts, body: Bytes) -> Response {
        self.objects.lock().handle(request, body)
    }

    fn handle_later(&self, request: Parts, body: Bytes, delay: Duration) {
        let objects = Arc::clone(&self.objects);
        self.late_writes.lock().spawn(async move {
            sleep(delay).await;
            objects.lock().handle(&request, body);
        });
    }
}
