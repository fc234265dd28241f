//! Metrics and health over HTTP, for Prometheus and for probes.

use std::net::{IpAddr, SocketAddr};

use anyhow::Context;
use axum::body::Body;
use axum::extract::connect_info::Connected;
use axum::extract::{ConnectInfo, Request, State};
use axum::http::HeaderValue;
use axum::http::StatusCode;
use axum::http::header::{CONNECTION, CONTENT_TYPE, HOST};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, put};
use axum::serve::IncomingStream;
use axum::{Json, Router};
use metrics_exporter_prometheus::PrometheusHandle;
use quipu_broker::Broker;
use quipu_connections::{Connection, ConnectionHandle, Hosts, Limits, Port, ResponseBody};
use quipu_listener::RequestMemory;
use quipu_runtime::{Clock, OnExit, TaskGroup};
use quipu_types::health::{Problem, sentences};
use tokio::net::TcpListener;
use tokio::runtime::Handle;

use crate::pages::Pages;
use crate::progress::StartProgress;
use crate::telemetry;

/// The state that the route handlers use.
#[derive(Clone)]
pub(crate) struct Routes {
    /// The recorder's handle, which formats the current metrics as text.
    pub(crate) metrics: PrometheusHandle,
    /// Renders the metrics page.
    pub(crate) pages: Pages,
    /// The progress of startup.
    pub(crate) progress: StartProgress,
    /// The memory for requests, whose gauges are updated for each page.
    pub(crate) memory: RequestMemory,
    /// The accepted values of the header `Host`.
    pub(crate) hosts: Hosts,
}

/// Starts the HTTP server. The liveness probe succeeds immediately; the other routes follow the
/// progress of startup.
///
/// # Errors
/// Fails if the address cannot be bound, for example because it is in use.
pub(crate) async fn serve(
    address: SocketAddr,
    limits: Limits,
    routes: Routes,
    clock: &Clock,
    tasks: &TaskGroup,
) -> anyhow::Result<()> {
    let listener = TcpListener::bind(address)
        .await
        .with_context(|| format!("cannot listen on listeners.metrics {address}"))?;

    let recorder = routes.metrics.clone();
    let hosts = routes.hosts.clone();
    let mut app = Router::new();
    if cfg!(feature = "failpoints") {
        // Lets tests arm failpoints on the current leader without restarting it.
        app = app.route("/failpoints", put(arm_failpoints));
    }
    let app = app
        .route("/metrics", get(metrics_text))
        .route("/health/live", get(async || (StatusCode::OK, "live\n")))
        .route("/health/started", get(started))
        .route("/health/ready", get(ready))
        .route("/health/cluster", get(cluster))
        .with_state(routes)
        .layer(middleware::from_fn_with_state(hosts, serve_once))
        .into_make_service_with_connect_info::<Client>();

    let port = MetricsPort(Port::new(listener, "metrics", limits, clock));
    tasks.spawn("http", OnExit::StopNode, async move {
        if let Err(error) = axum::serve(port, app).await {
            tracing::error!(%error, "metrics listener failed");
        }
    });

    tasks.spawn("metrics-upkeep", OnExit::StopNode, async move {
        loop {
            tokio::time::sleep(telemetry::UPKEEP_INTERVAL).await;
            recorder.run_upkeep();
        }
    });
    Ok(())
}

/// Adapts the port to axum's `Listener`.
struct MetricsPort(Port);

impl axum::serve::Listener for MetricsPort {
    type Io = Connection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Connection, SocketAddr) {
        let connection = self.0.accept().await;
        let address = connection.peer_addr();
        (connection, address)
    }

    fn local_addr(&self) -> std::io::Result<SocketAddr> {
        self.0.local_addr()
    }
}

/// The client that sent a request.
#[derive(Clone)]
struct Client {
    connection: ConnectionHandle,
    address: IpAddr,
}

impl Connected<IncomingStream<'_, MetricsPort>> for Client {
    fn connect_info(stream: IncomingStream<'_, MetricsPort>) -> Self {
        Self { connection: stream.io().handle().clone(), address: stream.io().peer_addr().ip() }
    }
}

/// Serves one request per connection, so that no idle connection stays open. The next scrape opens
/// a new connection.
async fn serve_once(
    State(hosts): State<Hosts>,
    ConnectInfo(Client { connection, address }): ConnectInfo<Client>,
    request: Request,
    next: Next,
) -> Response {
    connection.mark_valid();
    let host_check = hosts.check(request.headers().get(HOST).map(HeaderValue::as_bytes), address);
    let mut response = match host_check {
        Ok(()) => next.run(request).await,
        Err(why) => (StatusCode::MISDIRECTED_REQUEST, why).into_response(),
    };

    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    response.map(|body| Body::new(ResponseBody::new(body, Some(connection), None)))
}

async fn arm_failpoints(text: String) -> Result<(), (StatusCode, String)> {
    quipu_failpoint::arm(&text, quipu_failpoint_names::is_known)
        .map_err(|error| (StatusCode::BAD_REQUEST, error.to_string()))
}

async fn metrics_text(State(routes): State<Routes>) -> impl IntoResponse {
    let runtime = Handle::current();
    let Routes { metrics, pages, progress, memory, .. } = routes;
    let page = pages.next(move || {
        let process = telemetry::process::refresh();
        memory.refresh_metrics();
        let broker = progress.broker();
        if let Some(broker) = &broker {
            runtime.block_on(broker.refresh_metrics());
        }
        let page = metrics.render() + &process;
        match broker {
            Some(broker) => broker.finish_metrics_page(&page),
            None => page,
        }
    });
    ([(CONTENT_TYPE, "text/plain; version=0.0.4")], page.await)
}

async fn started(State(routes): State<Routes>) -> impl IntoResponse {
    health_response(match routes.progress.broker() {
        Some(_) => Vec::new(),
        None => vec![routes.progress.phase()],
    })
}

async fn ready(State(routes): State<Routes>) -> impl IntoResponse {
    health_response(problems(&routes, Broker::ready_problems))
}

async fn cluster(State(routes): State<Routes>) -> impl IntoResponse {
    health_response(problems(&routes, Broker::cluster_problems))
}

fn problems(routes: &Routes, check: fn(&Broker) -> Vec<Problem>) -> Vec<String> {
    match routes.progress.broker() {
        Some(broker) => sentences(&check(&broker)),
        None => vec![routes.progress.phase()],
    }
}

/// Responds with 200 if there are no problems and 503 otherwise. The body always lists the
/// problems.
fn health_response(problems: Vec<String>) -> impl IntoResponse {
    let status = if problems.is_empty() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, Json(serde_json::json!({ "ok": problems.is_empty(), "problems": problems })))
}
