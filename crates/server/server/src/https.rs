//! The HTTPS client for identity providers. Each request has its own connection, and redirects are
//! not followed.

use std::pin::pin;
use std::time::Duration;

use anyhow::{Context, bail};
use axum::body::{Body, to_bytes};
use futures::future::{Either, select};
use hyper::body::Bytes;
use hyper::header::{HOST, HeaderValue, USER_AGENT};
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use quipu_runtime::run_blocking;
use quipu_tls::Https;

const HTTPS_PORT: u16 = 443;
const ERROR_CHARS_MAX: usize = 1_000;
const RESPONSE_BYTES_MAX: usize = 1 << 20;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// Sends a request with an absolute URI, and returns the response, whatever its status. Trusts the
/// CAs in `ca_pem`, or else those of the system. Dropping the future closes the connection.
///
/// # Errors
/// If the URI is not https, the connection fails, or the response exceeds 1 MiB or 15 seconds.
pub async fn request(
    request: Request<String>,
    ca_pem: Option<&str>,
) -> Result<(StatusCode, Bytes), String> {
    let sending = Box::pin(send(request, ca_pem.unwrap_or_default().to_owned()));
    match tokio::time::timeout(REQUEST_TIMEOUT, sending).await {
        Ok(response) => response.map_err(|error| one_line(&error)),
        Err(_) => Err(format!("no complete response within {REQUEST_TIMEOUT:?}")),
    }
}

/// Formats an error as one line of limited length, because it may quote the untrusted response of a
/// server.
pub(crate) fn one_line(error: &anyhow::Error) -> String {
    let line = format!("{error:#}").replace(char::is_control, " ");
    line.chars().take(ERROR_CHARS_MAX).collect()
}

async fn send(mut request: Request<String>, ca: String) -> anyhow::Result<(StatusCode, Bytes)> {
    let uri = request.uri().clone();
    let (Some("https"), Some(authority)) = (uri.scheme_str(), uri.authority()) else {
        bail!("the URL must begin with https://");
    };
    let host = authority.host();
    let port = authority.port_u16().unwrap_or(HTTPS_PORT);

    *request.uri_mut() = uri.path_and_query().map_or("/", |it| it.as_str()).parse()?;
    request.headers_mut().insert(HOST, authority.as_str().parse()?);
    request.headers_mut().insert(USER_AGENT, HeaderValue::from_static("quipu"));

    let https = run_blocking(move || Https::trusting(&ca)).await??;
    let socket = quipu_tls::tcp(&format!("{host}:{port}"), CONNECT_TIMEOUT).await?;
    let stream = TokioIo::new(https.connect(socket, host).await?);
    let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await?;

    let exchange = pin!(async move {
        let (head, body) = sender.send_request(request).await?.into_parts();
        let bytes = to_bytes(Body::new(body), RESPONSE_BYTES_MAX)
            .await
            .context("the response is incomplete, or larger than 1 MiB")?;
        anyhow::Ok((head.status, bytes))
    });

    // The exchange makes progress only while the connection is polled.
    match select(exchange, Box::pin(connection)).await {
        Either::Left((response, _)) => response,
        // The end of the body, or the connection's error, is already queued.
        Either::Right((_, exchange)) => exchange.await,
    }
}
