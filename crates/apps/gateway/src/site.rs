//! The steps that all requests to the HTTP port share: host, origin, route, and the headers that
//! restrict a browser.

use std::sync::Arc;

use axum::body::{Body, HttpBody};
use axum::extract::Request;
use axum::http::{HeaderValue, Method, StatusCode};
use axum::response::{IntoResponse, Response};
use futures::future::BoxFuture;
use quipu_client::ErrorCode;
use quipu_runtime::TaskGroup;

use crate::connections::Peer;
use crate::exchange::Exchange;
use crate::login::Logins;
use crate::problem::{Problem, Result};
use crate::query::Query;
use crate::session::Sessions;
use crate::{Gateway, api};

pub(crate) const TLS_REQUIRED: &[u8] = b"HTTP/1.1 400 Bad Request\r\n\
    content-type: application/problem+json\r\n\
    connection: close\r\n\r\n\
    {\"status\":400,\"detail\":\"this port requires TLS: use a URL with https://\"}\n";

/// The headers of every response, unless its handler sets them.
const HEADERS: [(&str, &str); 6] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; font-src 'self'; \
         connect-src 'self'; form-action 'self'; frame-ancestors 'none'; base-uri 'none'",
    ),
    ("cache-control", "no-store"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "same-origin"),
    ("x-content-type-options", "nosniff"),
];

/// Serves every path outside `/v1`.
pub type Pages = Box<dyn Fn(Arc<Exchange>, Body) -> BoxFuture<'static, Response> + Send + Sync>;

/// The URL under which browsers reach the port. Both parts are empty if it is not configured.
#[derive(Clone, Debug, Default)]
pub struct PublicUrl {
    /// The scheme, host and port, such as `https://ops.example.org`.
    pub origin: String,
    /// The prefix of all paths, such as `/quipu`.
    pub path: String,
}

impl PublicUrl {
    /// Splits a URL without a final slash.
    pub fn new(url: &str) -> Self {
        // The first two slashes follow the scheme.
        let path_start = url.match_indices('/').nth(2).map_or(url.len(), |(index, _)| index);
        let (origin, path) = url.split_at(path_start);
        Self { origin: origin.to_owned(), path: path.to_owned() }
    }
}

/// The settings of the HTTP port.
pub struct Site {
    pub url: PublicUrl,
    /// The other origins whose pages may call `/v1`.
    pub origins: Vec<String>,
    /// Whether the node is `quipu dev`.
    pub is_dev: bool,
    pub pages: Pages,
}

/// What the connections of the port share.
pub(crate) struct Service {
    pub(crate) gateway: Gateway,
    pub(crate) site: Site,
    pub(crate) sessions: Arc<Sessions>,
    pub(crate) tasks: TaskGroup,
}

/// What the path and the origin of a request allow.
struct Target {
    /// The path is below `/v1`.
    is_api: bool,
    /// The request is for the API, and `http.origins` lists its origin.
    is_listed: bool,
}

impl Service {
    pub(crate) async fn respond(self: Arc<Self>, peer: Peer, request: Request) -> Response {
        let (head, body) = request.into_parts();
        let exchange = Arc::new(Exchange {
            path: local_path(head.uri.path(), &self.site.url.path).to_owned(),
            query: Query::parse(head.uri.query().unwrap_or_default()),
            logins: self.gateway.logins,
            is_private: peer.is_private() || self.gateway.is_insecure,
            head,
            peer,
            sessions: Arc::clone(&self.sessions),
            session: <_>::default(),
        });

        let is_api = exchange.path.split('/').nth(1) == Some("v1");
        let origin = exchange.head.headers.get("origin");
        let is_listed = is_api
            && origin.is_some_and(|origin| self.site.origins.iter().any(|listed| listed == origin));
        let target = Target { is_api, is_listed };
        let mut response = self.route(&exchange, body, target).await.into_response();
        if response.status() == StatusCode::UNAUTHORIZED {
            exchange.log_out();
        }

        let headers = response.headers_mut();
        for (name, value) in HEADERS {
            headers.entry(name).or_insert_with(|| HeaderValue::from_static(value));
        }
        if pins_tls(exchange.is_encrypted(), exchange.header("host").unwrap_or_default()) {
            let one_year = HeaderValue::from_static("max-age=31536000");
            headers.insert("strict-transport-security", one_year);
        }
        if is_listed && let Some(origin) = origin {
            headers.insert("access-control-allow-origin", origin.clone());
            headers
                .insert("access-control-expose-headers", HeaderValue::from_static("retry-after"));
        }
        if exchange.session.get().is_none() {
            // The port soon closes a connection that has not logged in, possibly in the middle of
            // its next request. Tell the client not to reuse the connection.
            headers.insert("connection", HeaderValue::from_static("close"));
        }
        response
    }

    async fn route(
        &self,
        exchange: &Arc<Exchange>,
        body: Body,
        Target { is_api, is_listed }: Target,
    ) -> Result<Response> {
        // Check `Host` against DNS rebinding, in which a web page's host name is made to resolve to
        // this machine. Required logins already stop that attack, because the page has no token.
        if exchange.logins != Logins::Required {
            let host = exchange.header("host").map(str::as_bytes);
            self.gateway.hosts.check(host, exchange.peer.address).map_err(|why| {
                Problem::invalid("Host", why).status(StatusCode::MISDIRECTED_REQUEST)
            })?;
        }
        if !exchange.is_safe() && !is_listed && !self.is_same_origin(exchange) {
            let detail = "the request comes from a page of another origin: to let that page call /v1, \
                          list it in http.origins; behind a proxy, set http.url";
            return Err(Problem::new(ErrorCode::Denied, detail).with("field", "Origin"));
        }

        let response = if is_listed && exchange.head.method == Method::OPTIONS {
            preflight(exchange)
        } else if is_api {
            api::respond(Arc::clone(exchange), body, self).await?
        } else {
            (self.site.pages)(Arc::clone(exchange), body).await
        };

        // Two kinds of responses reserve no memory here. A stream reserves it for each write. The
        // result of a change must reach the caller even if the budget is exhausted.
        if !exchange.is_safe() || response.body().size_hint().exact().is_none() {
            return Ok(response);
        }
        let (head, body) = response.into_parts();
        Ok(Response::from_parts(head, exchange.memory().hold(body).await?.into()))
    }

    /// Whether a request comes from one of our own pages, or not from a page at all. Browsers send
    /// `Sec-Fetch-Site` only over TLS and to loopback addresses, so `Origin` is the fallback.
    fn is_same_origin(&self, exchange: &Exchange) -> bool {
        if let Some(site) = exchange.header("sec-fetch-site") {
            return site == "same-origin";
        }

        let scheme = if exchange.is_encrypted() { "https" } else { "http" };
        let own_origin = format!("{scheme}://{}", exchange.header("host").unwrap_or_default());
        exchange
            .header("origin")
            .is_none_or(|origin| origin == own_origin || origin == self.site.url.origin)
    }
}

/// Whether to tell a browser to use only TLS with this host. That holds for all ports of the host,
/// so on `localhost` it would lock a developer out of every other local server.
fn pins_tls(is_encrypted: bool, host: &str) -> bool {
    is_encrypted && host.split(':').next() != Some("localhost")
}

/// Removes `prefix`, the path of the public URL, from `path`, unless a proxy has already removed
/// it.
fn local_path<'p>(path: &'p str, prefix: &str) -> &'p str {
    let below_prefix = match path.strip_prefix(prefix) {
        Some(rest) if rest.is_empty() || rest.starts_with('/') => rest,
        _ => path,
    };
    let path = below_prefix.trim_end_matches('/');
    if path.is_empty() { "/" } else { path }
}

/// Grants a CORS request, without credentials.
fn preflight(exchange: &Exchange) -> Response {
    let headers = [
        ("access-control-allow-methods", "GET, POST, PUT, DELETE"),
        (
            "access-control-allow-headers",
            exchange.header("access-control-request-headers").unwrap_or_default(),
        ),
        ("access-control-max-age", "600"),
    ];
    (StatusCode::NO_CONTENT, headers).into_response()
}

#[cfg(test)]
mod tests {
    use super::pins_tls;

    #[test]
    fn browsers_are_told_to_keep_using_tls_except_on_localhost() {
        assert!(pins_tls(true, "ops.example.org:8080"));
        assert!(!pins_tls(false, "ops.example.org:8080"));
        assert!(!pins_tls(true, "localhost:8080"));
    }
}
