//! A client of the Kubernetes API, which logs in with the service account of its pod.

use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use reqwest::{Certificate, Client, Method, StatusCode, redirect};
use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::exit::{CONFLICT, DENIED, FAILED, Failure, NOT_FOUND, UNAVAILABLE, code_of};
use crate::output;

const ACCOUNT_DIR: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a request is retried while the API is unavailable.
const OUTAGE_WAIT: Duration = Duration::from_secs(120);
/// How long a denied request is retried. An API server learns of a new Role with a delay.
const RIGHTS_WAIT: Duration = Duration::from_secs(15);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The API of the Kubernetes cluster in which this process runs.
///
/// Requests are retried, so each must be idempotent. The exit code of an error gives its kind.
#[derive(Clone, Debug)]
pub struct Api {
    client: Client,
    origin: String,
    /// The namespace of this pod.
    pub namespace: String,
}

impl Api {
    pub fn in_cluster() -> anyhow::Result<Self> {
        let variable = |name: &str| {
            std::env::var(name).with_context(|| format!("${name}: run this command in a pod"))
        };
        let host = variable("KUBERNETES_SERVICE_HOST")?;
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        let origin = format!("https://{host}:{}", variable("KUBERNETES_SERVICE_PORT")?);

        let client = Client::builder()
            .user_agent(concat!("quipu/", env!("CARGO_PKG_VERSION")))
            .tls_certs_only(Certificate::from_pem_bundle(account_file("ca.crt")?.as_bytes())?)
            .no_proxy()
            .redirect(redirect::Policy::none())
            .timeout(REQUEST_TIMEOUT)
            .build()?;
        Ok(Self { client, origin, namespace: account_file("namespace")? })
    }

    /// The path of `resource`, such as `pods` or `pods/quipu-1`, in this pod's namespace.
    pub fn core(&self, resource: &str) -> String {
        format!("/api/v1/namespaces/{}/{resource}", self.namespace)
    }

    /// Like [`Self::core`], for the API group `apps`.
    pub fn apps(&self, resource: &str) -> String {
        format!("/apis/apps/v1/namespaces/{}/{resource}", self.namespace)
    }

    pub async fn get(&self, path: &str) -> anyhow::Result<Option<Value>> {
        unless(NOT_FOUND, self.request(Method::GET, path, None).await)
    }

    /// The objects with the labels of `selector`, such as `a=b,c=d`.
    pub async fn list(&self, path: &str, selector: &str) -> anyhow::Result<Vec<Value>> {
        let path = format!("{path}?labelSelector={}", selector.replace('=', "%3D"));
        let list = self.request(Method::GET, &path, None).await?;
        list["items"].as_array().cloned().with_context(|| format!("{path} is not a list"))
    }

    /// Returns `None` if the object exists, which an earlier attempt of this call may have caused.
    pub async fn create(&self, path: &str, object: &Value) -> anyhow::Result<Option<Value>> {
        unless(CONFLICT, self.request(Method::POST, path, Some(object)).await)
    }

    /// Applies a JSON merge patch, and returns the object.
    pub async fn patch(&self, path: &str, patch: &Value) -> anyhow::Result<Value> {
        self.request(Method::PATCH, path, Some(patch)).await
    }

    /// Succeeds also if the object does not exist.
    pub async fn delete(&self, path: &str) -> anyhow::Result<()> {
        unless(NOT_FOUND, self.request(Method::DELETE, path, None).await).map(drop)
    }

    async fn request(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> anyhow::Result<Value> {
        let started = Instant::now();
        let mut is_reported = false;
        loop {
            let error = match Box::pin(self.attempt(method.clone(), path, body)).await {
                Ok(response) => return Ok(response),
                Err(error) => error.context(format!("Kubernetes API: {method} {path}")),
            };
            let wait = match code_of(&error) {
                UNAVAILABLE => OUTAGE_WAIT,
                DENIED => RIGHTS_WAIT,
                _ => Duration::ZERO,
            };
            if started.elapsed() >= wait {
                return Err(error);
            }

            if !is_reported {
                output::note(&format!("retrying: {error:#}"));
                is_reported = true;
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn attempt(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> anyhow::Result<Value> {
        let format = if method == Method::PATCH { "merge-patch+json" } else { "json" };
        // The kubelet replaces the token before it expires.
        let token = account_file("token")?;
        let url = format!("{}{path}", self.origin);
        let mut request = self.client.request(method, url).bearer_auth(token);
        if let Some(body) = body {
            request = request.header("content-type", format!("application/{format}"));
            request = request.body(body.to_string());
        }

        let response = request.send().await.map_err(no_response)?;
        let status = response.status();
        let body = response.bytes().await.map_err(no_response)?;
        if !status.is_success() {
            return Err(rejection(status, &body));
        }
        Ok(quipu_json::from_slice(&body)?)
    }
}

fn account_file(name: &str) -> anyhow::Result<String> {
    let path = Path::new(ACCOUNT_DIR).join(name);
    let text = std::fs::read_to_string(&path).with_context(|| {
        format!("read {}, which a service account must provide to this container", path.display())
    })?;
    Ok(text.trim().to_owned())
}

/// Turns the failure with this exit code into `None`.
fn unless(code: u8, outcome: anyhow::Result<Value>) -> anyhow::Result<Option<Value>> {
    match outcome {
        Err(error) if code_of(&error) == code => Ok(None),
        outcome => outcome.map(Some),
    }
}

fn no_response(error: reqwest::Error) -> anyhow::Error {
    let cause = anyhow::Error::new(error.without_url());
    let advice = "check that network policies allow this pod to reach the API server";
    Failure::with_code(UNAVAILABLE, format!("{cause:#}: {advice}"))
}

fn rejection(status: StatusCode, body: &[u8]) -> anyhow::Error {
    let details: Value = quipu_json::from_slice(body).unwrap_or_default();
    let message = details["message"].as_str().unwrap_or("no reason was given");
    let (code, advice) = match status.as_u16() {
        401 => (DENIED, "; this pod or its service account was replaced: repeat the operation"),
        403 => (DENIED, "; apply the chart's roles and their bindings, which grant this right"),
        404 => (NOT_FOUND, ""),
        409 => (CONFLICT, ""),
        429 | 500..=599 => (UNAVAILABLE, ""),
        _ => (FAILED, ""),
    };
    Failure::with_code(code, format!("{status}: {message}{advice}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_404_means_that_an_object_is_missing() {
        let get = |status: u16| {
            let status = StatusCode::from_u16(status).unwrap();
            unless(NOT_FOUND, Err(rejection(status, br#"{"message":"cannot get pods"}"#)))
        };
        assert_eq!(get(404).unwrap(), None);
        for (status, code) in [(403, DENIED), (422, FAILED), (429, UNAVAILABLE), (503, UNAVAILABLE)]
        {
            let error = get(status).unwrap_err();
            assert_eq!(code_of(&error), code);
            assert!(error.to_string().contains("cannot get pods"), "{error}");
        }
    }
}
