//! The HTTP client of webhooks and Elasticsearch.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::Path;
use std::time::Duration;

use reqwest::header::{HeaderMap, HeaderName, HeaderValue};
use reqwest::{Certificate, Client, RequestBuilder, Response, Url, redirect};

use crate::attempts::EVENT_PAUSE_MAX;
use crate::config::{Period, Template};
use crate::error::Cause;

const TIMEOUT: Duration = Duration::from_secs(30);
/// How much of a response is quoted in logs and dead letters.
const QUOTED_BYTES_MAX: usize = 300;

pub(crate) struct Endpoint {
    client: Client,
    pub(crate) url: Url,
    /// Scheme, host and port, for messages. The rest of a URL may contain a secret.
    pub(crate) origin: String,
}

impl Endpoint {
    pub(crate) fn new(
        url: &Template,
        headers: &BTreeMap<String, Template>,
        ca: Option<&Path>,
        timeout: Option<Period>,
    ) -> Result<Self, Cause> {
        let url = Url::parse(&url.expand("url")?)
            .ok()
            .filter(|it| matches!(it.scheme(), "http" | "https"))
            .ok_or_else(|| {
                Cause::setting("url", "it must be https://HOST/PATH or http://HOST/PATH")
            })?;

        let mut builder = Client::builder()
            .user_agent(concat!("quipu/", env!("CARGO_PKG_VERSION")))
            .default_headers(header_map(headers)?)
            .redirect(redirect::Policy::none())
            .timeout(timeout.map_or(TIMEOUT, |Period(time)| time));
        if let Some(path) = ca {
            builder = builder.tls_certs_only(certificates(path)?);
        } else if url.scheme() == "http" {
            // Plain HTTP needs no CAs. Do not load the system's, because building the client would
            // fail on a system that has none.
            builder = builder.tls_certs_only([]);
        }

        let client = builder.build().map_err(|it| Cause::setting("tls-ca", root_cause(it)))?;
        Ok(Self { client, origin: url.origin().ascii_serialization(), url })
    }

    pub(crate) fn post(&self, content_type: &str, body: Vec<u8>) -> RequestBuilder {
        self.client.post(self.url.clone()).header("content-type", content_type).body(body)
    }

    pub(crate) fn describe_error(&self, error: reqwest::Error) -> String {
        let cause = root_cause(error);
        format!("no response from {}: {cause}; check the server, url and tls-ca", self.origin)
    }

    pub(crate) async fn describe_response(&self, response: Response) -> String {
        let status = response.status();
        let advice = match status.as_u16() {
            300..=399 => "; redirects are not followed, so set url to the final address",
            401 | 403 => "; check the sink's credentials",
            404 | 405 => "; check url",
            _ => "",
        };

        // The status is enough for the message if the body cannot be read.
        let body = read(response, QUOTED_BYTES_MAX).await.unwrap_or_default();
        let body = String::from_utf8_lossy(&body).replace(char::is_control, " ");
        let colon = if body.trim().is_empty() { "" } else { ": " };
        format!("{} returned {status}{colon}{}{advice}", self.origin, body.trim())
    }
}

/// The header `retry-after` if it is a number of seconds, and otherwise zero.
pub(crate) fn requested_pause(response: &Response) -> Duration {
    let text = response.headers().get("retry-after").and_then(|it| it.to_str().ok());
    let seconds = text.and_then(|it| it.parse().ok()).unwrap_or(0);
    EVENT_PAUSE_MAX.min(Duration::from_secs(seconds))
}

/// The body, cut off at `bytes_max`.
pub(crate) async fn read(mut response: Response, bytes_max: usize) -> reqwest::Result<Vec<u8>> {
    let mut body = Vec::new();
    while body.len() < bytes_max
        && let Some(chunk) = response.chunk().await?
    {
        body.extend_from_slice(&chunk);
    }
    body.truncate(bytes_max);
    Ok(body)
}

fn header_map(headers: &BTreeMap<String, Template>) -> Result<HeaderMap, Cause> {
    let mut map = HeaderMap::new();
    for (name, value) in headers {
        let key = format!("headers: {name}");
        let value = HeaderValue::try_from(value.expand(&key)?);
        let (Ok(name), Ok(value)) = (HeaderName::try_from(name), value) else {
            return Err(Cause::setting(&key, "remove the characters that HTTP does not allow"));
        };
        map.insert(name, value);
    }
    Ok(map)
}

fn certificates(path: &Path) -> Result<Vec<Certificate>, Cause> {
    let invalid = |why: &str| Cause::setting("tls-ca", format!("{}: {why}", path.display()));
    let pem = std::fs::read(path).map_err(|error| invalid(&error.to_string()))?;
    let bundle = Certificate::from_pem_bundle(&pem).ok().filter(|it| !it.is_empty());
    bundle.ok_or_else(|| invalid("the file must contain certificates in PEM format"))
}

fn root_cause(error: reqwest::Error) -> String {
    let error: &dyn Error = &error.without_url();
    std::iter::successors(Some(error), |&it| it.source()).last().unwrap_or(error).to_string()
}
