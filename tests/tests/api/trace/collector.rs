//! A collector of spans that tests can read.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::Result;
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::{AnyValue, KeyValue, any_value};
use tokio::net::TcpListener;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status};

/// A span that a node reported for a request.
#[derive(Clone, Debug)]
pub(crate) struct Span {
    pub(crate) name: String,
    pub(crate) trace_id: String,
    /// The parent span's id. Empty for the root span of a trace.
    pub(crate) parent: String,
    pub(crate) took: Duration,
    pub(crate) attributes: Vec<(String, String)>,
}

#[derive(Debug, Default)]
struct Collected {
    spans: Vec<Span>,
    service: Option<String>,
}

#[derive(Clone, Debug, Default)]
struct Service(Arc<Mutex<Collected>>);

/// A collector that runs until the test's runtime shuts down.
#[derive(Debug)]
pub(crate) struct Collector {
    address: std::net::SocketAddr,
    service: Service,
}

impl Collector {
    pub(crate) async fn start() -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;
        let service = Service::default();
        let server = Server::builder().add_service(TraceServiceServer::new(service.clone()));
        tokio::spawn(server.serve_with_incoming(TcpIncoming::from(listener)));
        Ok(Self { address, service })
    }

    pub(crate) fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    pub(crate) fn spans(&self) -> Vec<Span> {
        self.service.lock().spans.clone()
    }

    /// The `service.name` of the sender of the spans.
    pub(crate) fn service(&self) -> Option<String> {
        self.service.lock().service.clone()
    }
}

impl Service {
    fn lock(&self) -> MutexGuard<'_, Collected> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[tonic::async_trait]
impl TraceService for Service {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        let mut collected = self.lock();
        for resource in request.into_inner().resource_spans {
            let about = resource.resource.map(|it| texts(it.attributes)).unwrap_or_default();
            let name = about.into_iter().find(|(key, _)| key == "service.name");
            collected.service = name.map(|(_, name)| name);
            for span in resource.scope_spans.into_iter().flat_map(|scope| scope.spans) {
                let nanos = span.end_time_unix_nano.saturating_sub(span.start_time_unix_nano);
                collected.spans.push(Span {
                    name: span.name,
                    trace_id: hex(&span.trace_id),
                    parent: hex(&span.parent_span_id),
                    took: Duration::from_nanos(nanos),
                    attributes: texts(span.attributes),
                });
            }
        }
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

fn texts(attributes: Vec<KeyValue>) -> Vec<(String, String)> {
    let text = |value: AnyValue| match value.value {
        Some(any_value::Value::StringValue(text)) => text,
        Some(any_value::Value::IntValue(number)) => number.to_string(),
        other => format!("{other:?}"),
    };
    attributes.into_iter().map(|it| (it.key, it.value.map(text).unwrap_or_default())).collect()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
