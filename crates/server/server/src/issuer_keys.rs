//! Fetches the keys of the issuers of JWTs over HTTPS. The broker decides when.

use std::fs::File;
use std::io::Read;
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use hyper::body::Bytes;
use hyper::header::{ACCEPT, AUTHORIZATION, HeaderValue};
use hyper::{Request, StatusCode};
use quipu_access::{Issuer, Jwt, KeySet};
use quipu_broker::Gate;
use quipu_runtime::{OnExit, TaskGroup, run_blocking};
use serde::Deserialize;

use crate::https;

/// The fields of an OpenID provider's metadata that lead to its keys (OpenID Connect Discovery §3).
#[derive(Deserialize)]
struct Discovery {
    issuer: String,
    jwks_uri: String,
}

/// Starts the task that keeps the keys up to date. It is idle while the cluster has no issuer.
pub(crate) fn spawn_refresh(gate: Gate, tasks: &TaskGroup) {
    tasks.spawn("issuer-keys", OnExit::StopNode, async move {
        gate.keep_issuer_keys(|issuer| async move {
            Box::pin(fetch(issuer)).await.map_err(|error| https::one_line(&error))
        })
        .await;
    });
}

async fn fetch(issuer: Arc<Issuer>) -> anyhow::Result<KeySet> {
    let settings = Arc::clone(&issuer);
    let client = run_blocking(move || Client::of(&settings)).await??;
    let url = if issuer.keys_url.is_empty() {
        client.discover(&issuer.iss).await?
    } else {
        issuer.keys_url.clone()
    };

    let body = client.get(&url).await.with_context(|| url.clone())?;
    run_blocking(move || KeySet::parse(&body)).await?.map_err(anyhow::Error::msg).context(url)
}

struct Client {
    ca: String,
    authorization: Option<HeaderValue>,
}

impl Client {
    /// Reads the issuer's token file, if it has one. Blocks.
    fn of(Issuer { ca, keys_token_file: path, .. }: &Issuer) -> anyhow::Result<Self> {
        let authorization = if path.is_empty() {
            None
        } else {
            Some(read_token(path).with_context(|| format!("keys-token-file {path}"))?)
        };
        Ok(Self { ca: ca.clone(), authorization })
    }

    /// The URL of an issuer's keys.
    async fn discover(&self, iss: &str) -> anyhow::Result<String> {
        let url = format!("{}/.well-known/openid-configuration", iss.trim_end_matches('/'));
        let body = self.get(&url).await.with_context(|| url.clone())?;
        let Discovery { issuer, jwks_uri } = serde_json::from_slice(&body)
            .with_context(|| format!("{url} is not the configuration of an OpenID provider"))?;
        ensure!(issuer == iss, "{url} names the issuer {issuer:?}: set iss to exactly that value");
        Ok(jwks_uri)
    }

    async fn get(&self, url: &str) -> anyhow::Result<Bytes> {
        let mut request = Request::get(url)
            .header(ACCEPT, "application/json, application/jwk-set+json")
            .body(String::new())?;
        if let Some(value) = &self.authorization {
            request.headers_mut().insert(AUTHORIZATION, value.clone());
        }

        let (status, body) =
            https::request(request, Some(&self.ca)).await.map_err(anyhow::Error::msg)?;
        check_status(status)?;
        Ok(body)
    }
}

fn check_status(status: StatusCode) -> anyhow::Result<()> {
    let advice = match status.as_u16() {
        200 => return Ok(()),
        300..=399 => "redirects are not followed, so set keys-url to the final URL",
        401 | 403 => "check keys-token-file",
        _ => "check the URL and the issuer's server",
    };
    bail!("the server responded with {status}: {advice}")
}

/// Reads an issuer's token file into an `Authorization` header. Any principal with `govern` chooses
/// both the path and the server that gets the header. The file must therefore hold a JWT, so that
/// it cannot be a node's private key or its admin token. Blocks.
fn read_token(path: &str) -> anyhow::Result<HeaderValue> {
    // Opening a pipe would block.
    ensure!(std::fs::metadata(path)?.is_file(), "it is not a regular file");
    let mut text = String::new();
    File::open(path)?.take(u64::try_from(Jwt::BYTES_MAX)?).read_to_string(&mut text)?;
    ensure!(Jwt::has_form(text.trim()), "it does not contain a JWT");

    let mut value = HeaderValue::try_from(format!("Bearer {}", text.trim()))?;
    value.set_sensitive(true);
    Ok(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_jwt_is_sent_from_the_token_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("token");
        let read = |text: &str| {
            std::fs::write(&path, text).unwrap();
            read_token(path.to_str().unwrap()).ok()
        };
        assert_eq!(read("a.b.c\n").unwrap(), "Bearer a.b.c");
        for other in ["", "qt_0123_4567_89ab", "-----BEGIN PRIVATE KEY-----\na.b.c"] {
            assert_eq!(read(other), None, "{other}");
        }
        assert!(read_token("/dev/zero").is_err());
    }

    #[tokio::test]
    async fn a_discovered_url_without_tls_is_not_fetched() {
        let client = Client::of(&Issuer::default()).unwrap();
        let error = client.get("http://127.0.0.1:1/keys").await.unwrap_err();
        assert_eq!(error.to_string(), "the URL must begin with https://");
    }
}
