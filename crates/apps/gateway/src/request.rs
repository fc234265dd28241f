//! The steps that all requests to the registry share: host, origin, login, body, route.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::header::{CONTENT_TYPE, HOST, ORIGIN};
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use quipu_client::ClientBuilder;
use quipu_connections::Hosts;
use tonic::codegen::Service as _;

use crate::connections::Peer;
use crate::error_map::{ApiError, MEDIA_TYPE, codes};
use crate::limits::MEMORY_BYTES;
use crate::login::{Logins, Schemes};
use crate::memory::Memory;
use crate::node::Node;
use crate::query::Query;
use crate::registry::{self, Call};

/// The types that a request's body may have. A web page can send none of them to another origin
/// without a CORS preflight, which the gateway never grants.
const BODY_TYPES: [&str; 4] = [
    MEDIA_TYPE,
    "application/vnd.schemaregistry+json",
    "application/json",
    "application/octet-stream",
];

pub(crate) const TLS_REQUIRED: &[u8] = b"HTTP/1.1 400 Bad Request\r\n\
    content-type: application/vnd.schemaregistry.v1+json\r\n\
    connection: close\r\n\r\n\
    {\"error_code\":400,\"message\":\"this port requires TLS: use a URL with https://\"}";

/// What the connections of a port share.
pub(crate) struct Service {
    node: Node,
    logins: Logins,
    is_insecure: bool,
    hosts: Hosts,
    memory: Memory,
    routes: Router,
}

impl Service {
    pub(crate) fn new(
        node: ClientBuilder,
        logins: Logins,
        is_insecure: bool,
        hosts: Hosts,
    ) -> Self {
        let node = Node::new(node);
        let memory = Memory::default().part(MEMORY_BYTES);
        let routes = registry::routes();
        Self { node, logins, is_insecure, hosts, memory, routes }
    }

    /// Dropping the future does not cancel a change that the node has received.
    pub(crate) async fn respond(self: Arc<Self>, peer: Peer, request: Request) -> Response {
        self.route(&peer, request).await.into_response()
    }

    async fn route(&self, peer: &Peer, request: Request) -> Result<Response, ApiError> {
        let (mut head, body) = request.into_parts();
        // Check `Host` against DNS rebinding, in which a web page's host name is made to resolve to
        // this machine. Required logins already stop that attack, because the page has no token. So
        // does TLS, because our certificate lacks the page's name.
        if !peer.is_encrypted && self.logins != Logins::Required {
            let host = head.headers.get(HOST).map(HeaderValue::as_bytes);
            self.hosts
                .check(host, peer.address)
                .map_err(|why| ApiError::of_status(StatusCode::MISDIRECTED_REQUEST, why))?;
        }
        check_origin(&head)?;

        let token = self.logins.token(
            &head.headers,
            peer.is_private() || self.is_insecure,
            Schemes::BearerOrBasic,
        )?;
        let client = self.node.log_in(token, peer.address, head.uri.path()).await?;
        peer.handle.mark_valid();

        let body = self
            .memory
            .read(body, "move parts of the schema to other subjects, and refer to them")
            .await?;
        check_body_type(&head)?;

        let query = Query::parse(head.uri.query().unwrap_or_default());
        head.extensions.insert(Call { client, query, body, memory: self.memory.clone() });
        head.uri = without_final_slash(&head.uri);
        let request = Request::from_parts(head, Body::empty());
        let Ok(response) = self.routes.clone().call(request).await;

        let (mut head, body) = response.into_parts();
        if !head.status.is_success() {
            // A handler's error has the registry's media type, and the router's error does not.
            if head.headers.get(CONTENT_TYPE).is_some_and(|given| given == MEDIA_TYPE) {
                return Ok(Response::from_parts(head, body));
            }
            return Err(ApiError::of_router(head.status));
        }
        head.headers.insert(CONTENT_TYPE, HeaderValue::from_static(MEDIA_TYPE));
        Ok(Response::from_parts(head, self.memory.hold(body).await?.into()))
    }
}

/// Rejects changes that a web page requests. Browsers send `Origin` with every method except GET
/// and HEAD, even if the page's own host name was made to resolve to this machine.
fn check_origin(head: &Parts) -> Result<(), ApiError> {
    if matches!(head.method, Method::GET | Method::HEAD) || !head.headers.contains_key(ORIGIN) {
        return Ok(());
    }
    let message = "the request has an Origin header, and web pages may not change the registry";
    Err(ApiError::new(codes::FORBIDDEN, message))
}

fn check_body_type(head: &Parts) -> Result<(), ApiError> {
    let header = head.headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let media_type = header.and_then(|text| text.split(';').next()).unwrap_or_default().trim();
    let is_known = BODY_TYPES.iter().any(|known| known.eq_ignore_ascii_case(media_type));
    if is_known || !matches!(head.method, Method::POST | Method::PUT) {
        return Ok(());
    }
    let message = format!("the Content-Type is \"{media_type:.64}\": use {MEDIA_TYPE}");
    Err(ApiError::of_status(StatusCode::UNSUPPORTED_MEDIA_TYPE, message))
}

/// Confluent's registry treats `/subjects/` as `/subjects`. The query is dropped with the slash.
fn without_final_slash(uri: &Uri) -> Uri {
    let path = uri.path().strip_suffix('/').filter(|path| !path.is_empty());
    path.and_then(|path| path.parse().ok()).unwrap_or_else(|| uri.clone())
}
