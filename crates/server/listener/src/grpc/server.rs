//! The gRPC server: connection limits, services and shutdown.

use std::sync::Arc;

use quipu_broker::Gate;
use quipu_connections::{ConnectionLayer, Port, WithMessages};
use quipu_proto::v1::access_server::AccessServer;
use quipu_proto::v1::admin_server::AdminServer;
use quipu_proto::v1::archive_server::ArchiveServer;
use quipu_proto::v1::backup_server::BackupServer;
use quipu_proto::v1::cluster_server::ClusterServer;
use quipu_proto::v1::erase_server::EraseServer;
use quipu_proto::v1::groups_server::GroupsServer;
use quipu_proto::v1::log_server::LogServer;
use quipu_proto::v1::queues_server::QueuesServer;
use quipu_proto::v1::restore_server::RestoreServer;
use quipu_proto::v1::schemas_server::SchemasServer;
use quipu_proto::v1::streams_server::StreamsServer;
use quipu_proto::v1::transactions_server::TransactionsServer;
use quipu_runtime::{OnExit, TaskGroup};
use quipu_tls::Encryption;
use tonic::service::Routes;
use tonic::transport::Server;
use tonic_health::server::HealthReporter;

use super::context::Shared;
use super::login::Authenticated;
use super::methods::MethodService;
use super::{health, services};
use crate::config::{
    CONNECTION_STREAMS_MAX, CONNECTION_WINDOW_BYTES, FRAME_BYTES_MAX, HEADER_LIST_BYTES_MAX,
    KEEPALIVE_INTERVAL, KEEPALIVE_TIMEOUT, PENDING_RESETS_MAX, STREAM_WINDOW_BYTES,
};
use crate::memory::RequestMemory;
use crate::spans::Spans;

/// Why the listener cannot be started.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// The descriptors of Quipu's own protocol cannot be read.
    #[error("build the reflection service: {0}")]
    Reflection(#[from] tonic_reflection::server::Error),
}

/// Serves clients on `port` until `tasks` are cancelled. After that, no new connection, stream or
/// request is accepted, and in-flight requests are completed.
///
/// Returns once the server's tasks have started. Requests record their spans in `spans`.
///
/// # Errors
/// [`ServeError`]: indicates a defect in the build.
pub fn serve(
    port: Port,
    encryption: Encryption,
    gate: Gate,
    memory: RequestMemory,
    spans: Spans,
    tasks: &TaskGroup,
) -> Result<(), ServeError> {
    let tasks = tasks.child("listener");
    let reporter = HealthReporter::new();
    let reflection = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(quipu_proto::DESCRIPTORS)
        .build_v1()?;

    // The port limits a new connection until it has sent a valid request. Without logins, every
    // request counts as valid. If logins are required, `Authenticated` marks a request as valid
    // only after it has checked the credential.
    let is_every_request_valid = !gate.requires_login();
    let router = builder()
        .layer(ConnectionLayer::with_headers(move |_headers| is_every_request_valid))
        .add_routes(routes(&gate, memory, spans, &tasks))
        .add_service(tonic_health::pb::health_server::HealthServer::new(
            tonic_health::server::HealthService::from_health_reporter(reporter.clone()),
        ))
        .add_service(Authenticated::new(&gate, reflection));

    let token = tasks.token();
    tasks.spawn("health", OnExit::StopNode, health::publish(gate.broker().clone(), reporter));
    tasks.spawn_graceful("server", OnExit::StopNode, async move {
        let stopped = token.cancelled_owned();
        if let Err(error) =
            router.serve_with_incoming_shutdown(port.incoming(encryption), stopped).await
        {
            tracing::error!(%error, "the client listener failed");
        }
    });
    Ok(())
}

/// Builds the client services without binding them to a socket, so that a simulator can call them
/// too. Streams run in `tasks`.
#[must_use]
pub fn routes(gate: &Gate, memory: RequestMemory, spans: Spans, tasks: &TaskGroup) -> Routes {
    let shared = Shared { memory, spans, tasks: tasks.child("streams") };
    let methods = Arc::new(services::methods());

    // Each generated server type only supplies its name, so `()` stands in for its implementation.
    let access = MethodService::<AccessServer<()>>::new(&methods, &shared);
    let admin = MethodService::<AdminServer<()>>::new(&methods, &shared);
    let archive = MethodService::<ArchiveServer<()>>::new(&methods, &shared);
    let backup = MethodService::<BackupServer<()>>::new(&methods, &shared);
    let cluster = MethodService::<ClusterServer<()>>::new(&methods, &shared);
    let erase = MethodService::<EraseServer<()>>::new(&methods, &shared);
    let groups = MethodService::<GroupsServer<()>>::new(&methods, &shared);
    let log = MethodService::<LogServer<()>>::new(&methods, &shared);
    let queues = MethodService::<QueuesServer<()>>::new(&methods, &shared);
    let restore = MethodService::<RestoreServer<()>>::new(&methods, &shared);
    let schemas = MethodService::<SchemasServer<()>>::new(&methods, &shared);
    let streams = MethodService::<StreamsServer<()>>::new(&methods, &shared);
    let transactions = MethodService::<TransactionsServer<()>>::new(&methods, &shared);

    // A response with records holds its memory until it has been written. tonic's encoder cannot do
    // that, so the services that return records need `WithMessages`, which bypasses the encoder.
    Routes::default()
        .add_service(Authenticated::new(gate, WithMessages(backup)))
        .add_service(Authenticated::new(gate, WithMessages(log)))
        .add_service(Authenticated::new(gate, WithMessages(queues)))
        .add_service(Authenticated::new(gate, WithMessages(streams)))
        .add_service(Authenticated::new(gate, access))
        .add_service(Authenticated::new(gate, admin))
        .add_service(Authenticated::new(gate, archive))
        .add_service(Authenticated::new(gate, cluster))
        .add_service(Authenticated::new(gate, erase))
        .add_service(Authenticated::new(gate, groups))
        .add_service(Authenticated::new(gate, restore))
        .add_service(Authenticated::new(gate, schemas))
        .add_service(Authenticated::new(gate, transactions))
}

fn builder() -> Server {
    Server::builder()
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(FRAME_BYTES_MAX)
        .max_concurrent_streams(CONNECTION_STREAMS_MAX)
        .http2_max_header_list_size(HEADER_LIST_BYTES_MAX)
        .http2_max_pending_accept_reset_streams(Some(PENDING_RESETS_MAX))
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
}
