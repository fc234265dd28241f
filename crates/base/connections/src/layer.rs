//! gRPC middleware that reports to the port which connections have made a valid request.

use std::fmt;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::future::BoxFuture;
use quipu_tls::Session;
use tonic::body::Body;
use tonic::codegen::http::{HeaderMap, Request, Response};
use tonic::codegen::{Service, StdError};
use tower_layer::Layer;

use crate::connection::{ConnectionHandle, Origin};
use crate::connection_state::ResponsePermit;
use crate::request_body::RequestBody;
use crate::response_body::ResponseBody;

tokio::task_local! {
    static CURRENT_CONNECTION: ConnectionHandle;
}

/// Marks the current request as valid, so that its connection stays open until either side closes
/// it. Has no effect on requests that did not arrive through a port.
pub fn mark_valid() {
    let _ = CURRENT_CONNECTION.try_with(ConnectionHandle::mark_valid);
}

/// Decides from its headers whether a request is valid.
type HeaderValidator = Arc<dyn Fn(&HeaderMap) -> bool + Send + Sync>;

/// A layer that reports valid requests to the port and gives handlers the origin of each request.
#[derive(Clone)]
pub struct ConnectionLayer {
    is_valid: HeaderValidator,
}

impl ConnectionLayer {
    /// Treats every request as valid once its headers are complete.
    #[must_use]
    pub fn all() -> Self {
        Self::with_headers(|_| true)
    }

    /// Treats a request as valid if its headers satisfy `is_valid`. A handler can mark any other
    /// request as valid by calling [`mark_valid`] after it has received the request's first
    /// message. Until then, at most 256 KiB are read from the connection.
    pub fn with_headers(is_valid: impl Fn(&HeaderMap) -> bool + Send + Sync + 'static) -> Self {
        Self { is_valid: Arc::new(is_valid) }
    }
}

impl fmt::Debug for ConnectionLayer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConnectionLayer").finish_non_exhaustive()
    }
}

impl<S> Layer<S> for ConnectionLayer {
    type Service = ConnectionService<S>;

    fn layer(&self, inner: S) -> ConnectionService<S> {
        ConnectionService { inner, is_valid: Arc::clone(&self.is_valid) }
    }
}

/// A service wrapped by [`ConnectionLayer`].
#[derive(Clone)]
pub struct ConnectionService<S> {
    inner: S,
    is_valid: HeaderValidator,
}

impl<S> fmt::Debug for ConnectionService<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConnectionService").finish_non_exhaustive()
    }
}

impl<S, B> Service<Request<Body>> for ConnectionService<S>
where
    S: Service<Request<Body>, Response = Response<B>>,
    S::Future: Send + 'static,
    B: http_body::Body<Data = Bytes> + Unpin + Send + 'static,
    B::Error: Into<StdError>,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Response<Body>, S::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let origin: Option<(Origin, Option<Arc<Session>>)> = request.extensions_mut().remove();
        let Some((Origin { addresses, handle }, session)) = origin else {
            let future = self.inner.call(request);
            return Box::pin(async move { future.await.map(|response| response.map(Body::new)) });
        };

        // tonic reads the client's address from this extension.
        request.extensions_mut().insert(addresses);
        request.extensions_mut().insert(handle.clone());
        if let Some(session) = session {
            request.extensions_mut().insert(session);
        }
        if (self.is_valid)(request.headers()) {
            handle.mark_valid();
        }

        let request = request.map(|body| Body::new(RequestBody::new(body, handle.clone())));
        let future = CURRENT_CONNECTION.scope(handle.clone(), self.inner.call(request));
        Box::pin(async move {
            let mut response = future.await?;
            let permit = response.extensions_mut().remove::<ResponsePermit>();
            Ok(response.map(|body| Body::new(ResponseBody::new(body, Some(handle), permit))))
        })
    }
}
