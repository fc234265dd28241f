//! Authenticates every call from its headers, before its body is read.

use std::net::IpAddr;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use quipu_broker::{Advertised, Gate, Presented};
use quipu_connections::ConnectionHandle;
use quipu_proto::{CLAIMED_ADDRESS, EXPIRES_IN_HEADER, Rpc, v1};
use quipu_runtime::Deadline;
use quipu_tls::Session;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::header::{AUTHORIZATION, Entry};
use tonic::codegen::http::{HeaderValue, Request, Response};
use tonic::server::NamedService;
use tonic::transport::server::TcpConnectInfo;

use super::error_map;

/// Wraps a service, and puts the `Caller` into the extensions of each request.
#[derive(Clone, Debug)]
pub(super) struct Authenticated<S> {
    gate: Gate,
    service: S,
}

impl<S> Authenticated<S> {
    pub(super) fn new(gate: &Gate, service: S) -> Self {
        Self { gate: gate.clone(), service }
    }
}

impl<S: NamedService> NamedService for Authenticated<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<Request<Body>> for Authenticated<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = !> + Clone + Send + 'static,
    S::Future: Send,
{
    type Response = Response<Body>;
    type Error = !;
    type Future = BoxFuture<'static, Result<Response<Body>, !>>;

    /// The services are always ready.
    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let Self { gate, mut service } = self.clone();
        let (mut head, body) = request.into_parts();

        // A request to the advertised address proves that clients can reach that address.
        let is_used = |address: &str| head.uri.authority().is_some_and(|it| it == address);
        gate.broker().advertised().confirm(Advertised::CLIENT, is_used);

        Box::pin(async move {
            // The header is removed, so that nothing can log it later.
            let authorizations: Vec<HeaderValue> = match head.headers.entry(AUTHORIZATION) {
                Entry::Occupied(entry) => {
                    let (_name, values) = entry.remove_entry_mult();
                    values.collect()
                }
                Entry::Vacant(_) => Vec::new(),
            };

            let session = head.extensions.get::<Arc<Session>>();
            let address =
                head.extensions.get::<TcpConnectInfo>().and_then(TcpConnectInfo::remote_addr);
            let claimed_address: Option<IpAddr> = head
                .headers
                .get(CLAIMED_ADDRESS)
                .and_then(|header| header.to_str().ok()?.parse().ok());
            let presented = Presented {
                token: bearer_token(&authorizations),
                user: None,
                certificate: session.and_then(|session| session.certificate.as_ref()),
                is_encrypted: session.is_some(),
                address: address.map(|address| address.ip().to_canonical()),
                claimed_address: claimed_address.map(|address| address.to_canonical()),
                is_login_call: head.uri.path() == v1::LoginRequest::PATH,
            };
            let caller = match gate.authenticate(presented).await {
                Ok(caller) => caller,
                Err(error) => return Ok(error_map::status(&error).into_http()),
            };

            // Check the quota before `mark_valid`, so that the port keeps limiting a rejected
            // connection as it limits one that has sent no valid request.
            if let Some(connection) = head.extensions.get::<ConnectionHandle>()
                && let Err(throttled) = caller.count_connection(connection.attachment())
            {
                return Ok(error_map::status(&throttled).into_http());
            }
            quipu_connections::mark_valid();

            let token_expiry = if authorizations.is_empty() {
                None
            } else {
                caller.expires_in().map(|lifetime| Deadline::after(caller.clock(), lifetime))
            };
            head.extensions.insert(caller);

            let mut response = service.call(Request::from_parts(head, body)).await?;
            if let Some(expiry) = token_expiry {
                let remaining = expiry.remaining(gate.broker().clock());
                let remaining_ms = u64::try_from(remaining.as_millis()).unwrap_or(u64::MAX);
                response.headers_mut().insert(EXPIRES_IN_HEADER, remaining_ms.into());
            }
            Ok(response)
        })
    }
}

/// The token in the `authorization` headers (RFC 6750 §2.1), or why they are malformed. `None` if
/// there is no such header.
fn bearer_token(values: &[HeaderValue]) -> Option<Result<&str, &'static str>> {
    match values {
        [] => None,
        [value] => Some(parse_bearer(value)),
        _ => Some(Err("there are several authorization headers")),
    }
}

fn parse_bearer(value: &HeaderValue) -> Result<&str, &'static str> {
    if let Ok(text) = value.to_str()
        && let Some((scheme, token)) = text.split_once(' ')
        && scheme.eq_ignore_ascii_case("bearer")
    {
        return Ok(token.trim());
    }
    Err("the authorization header is not \"Bearer TOKEN\"")
}
