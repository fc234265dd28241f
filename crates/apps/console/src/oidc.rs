//! The authorization code flow of OpenID Connect (Core §3.1), with PKCE (RFC 7636). The node verifies
//! the ID token when it exchanges it for a browser token.

use axum::http::header::{AUTHORIZATION, CONTENT_TYPE};
use axum::http::{Request, StatusCode};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use futures::future::BoxFuture;
use quipu_client::{ErrorCode, Secret};
use quipu_gateway::{Problem, Query, Result};
use serde_json::Value;
use sha2::{Digest, Sha256};

use crate::url::{Url, encoded};

type Sending = BoxFuture<'static, Result<(StatusCode, Bytes), String>>;

/// The console's registration at an identity provider.
pub struct Provider {
    pub issuer: String,
    pub client_id: String,
    /// Reads the current secret, which a public client does not have.
    pub client_secret: Box<dyn Fn() -> Result<Option<Secret>, String> + Send + Sync>,
    pub scopes: String,
    /// Sends an HTTPS request.
    pub https: Box<dyn Fn(Request<String>) -> Sending + Send + Sync>,
}

/// A login in progress. The browser keeps it, so any node can finish it.
pub(crate) struct Attempt {
    state: String,
    nonce: String,
    verifier: String,
    pub(crate) next: String,
}

fn rejected(why: impl Into<String>) -> Problem {
    Problem::new(ErrorCode::Unauthenticated, why)
}

pub(crate) fn random_text() -> String {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).expect("the operating system provides random bytes");
    URL_SAFE_NO_PAD.encode(bytes)
}

/// The claims of a JWT, without a check of its signature.
fn unverified_claims(token: &str) -> Option<Value> {
    let payload = token.split('.').nth(1)?;
    quipu_json::from_slice(&URL_SAFE_NO_PAD.decode(payload).ok()?).ok()
}

impl Attempt {
    pub(crate) fn new(next: String) -> Self {
        Self { state: random_text(), nonce: random_text(), verifier: random_text(), next }
    }

    pub(crate) fn to_cookie(&self) -> String {
        format!(
            "{}.{}.{}.{}",
            self.state,
            self.nonce,
            self.verifier,
            URL_SAFE_NO_PAD.encode(&self.next)
        )
    }

    fn from_cookie(cookie: &str) -> Option<Self> {
        let [state, nonce, verifier, encoded_next]: [String; 4] =
            Vec::from_iter(cookie.split('.').map(str::to_owned)).try_into().ok()?;
        let next = String::from_utf8(URL_SAFE_NO_PAD.decode(encoded_next).ok()?).ok()?;
        Some(Self { state, nonce, verifier, next })
    }

    /// The attempt in the cookie, if the provider's response belongs to it.
    pub(crate) fn resume(cookie: Option<&str>, response: &Query) -> Result<Self> {
        if let Some(attempt) = cookie.and_then(Self::from_cookie)
            && response.values("state").eq([attempt.state.as_str()])
        {
            return Ok(attempt);
        }

        let why = "the state of this login is wrong: it took over 10 minutes, \
                   or was started in another tab or browser; log in again";
        Err(rejected(why))
    }
}

impl Provider {
    pub(crate) async fn authorization_url(&self, attempt: &Attempt, callback: &str) -> Result<Url> {
        Ok(Url::new(self.endpoint(&self.discover().await?, "authorization_endpoint")?)
            .with("response_type", "code")
            .with("client_id", &self.client_id)
            .with("redirect_uri", callback)
            .with("scope", &self.scopes)
            .with("state", &attempt.state)
            .with("nonce", &attempt.nonce)
            .with("code_challenge", URL_SAFE_NO_PAD.encode(Sha256::digest(&attempt.verifier)))
            .with("code_challenge_method", "S256"))
    }

    /// Exchanges the code in the provider's response for the ID token of this attempt.
    pub(crate) async fn redeem(
        &self,
        attempt: &Attempt,
        response: &Query,
        callback: &str,
    ) -> Result<Secret> {
        let Some(code) = response.values("code").next() else {
            let why = Vec::from_iter(
                response.values("error").chain(response.values("error_description")),
            )
            .join(": ");
            return Err(rejected(format!("the identity provider refused the login: {why:.300}")));
        };

        let metadata = self.discover().await?;
        let mut request = Request::post(self.endpoint(&metadata, "token_endpoint")?)
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        let mut form = Url::new("")
            .with("grant_type", "authorization_code")
            .with("code", code)
            .with("redirect_uri", callback)
            .with("code_verifier", &attempt.verifier);

        let methods = metadata["token_endpoint_auth_methods_supported"].as_array();
        let accepts_basic =
            methods.is_none_or(|methods| methods.iter().any(|it| it == "client_secret_basic"));
        match (self.client_secret)().map_err(|why| self.unavailable(&why))? {
            Some(secret) if accepts_basic => {
                let pair = format!("{}:{}", encoded(&self.client_id), encoded(secret.expose()));
                request = request.header(AUTHORIZATION, format!("Basic {}", STANDARD.encode(pair)));
            }
            Some(secret) => {
                form =
                    form.with("client_id", &self.client_id).with("client_secret", secret.expose());
            }
            None => form = form.with("client_id", &self.client_id),
        }

        // A form is encoded as the query of a URL, without the `?`.
        let body = form.to_string().split_off(1);
        let tokens = self.send(request.body(body)).await?;
        let token = tokens["id_token"].as_str().unwrap_or_default();
        let claims = unverified_claims(token)
            .ok_or_else(|| self.unavailable("its response has no ID token"))?;

        if claims["nonce"] != attempt.nonce || claims["iss"] != self.issuer {
            return Err(rejected(
                "the nonce or the issuer of the ID token is not that of this login: log in again",
            ));
        }
        Ok(Secret::new(token))
    }

    async fn discover(&self) -> Result<Value> {
        let url = format!("{}/.well-known/openid-configuration", self.issuer.trim_end_matches('/'));
        let metadata = self.send(Request::get(url).body(String::new())).await?;
        if metadata["issuer"] != self.issuer {
            return Err(self.unavailable(&format!("it calls itself {}", metadata["issuer"])));
        }
        Ok(metadata)
    }

    fn endpoint<'d>(&self, metadata: &'d Value, name: &str) -> Result<&'d str> {
        let url = metadata[name].as_str().filter(|url| {
            url.starts_with("https://") && url.bytes().all(|it| it.is_ascii_graphic())
        });
        url.ok_or_else(|| self.unavailable(&format!("it has no https URL as its {name}")))
    }

    async fn send(&self, request: axum::http::Result<Request<String>>) -> Result<Value> {
        let request = request.map_err(|error| self.unavailable(&error.to_string()))?;
        let (status, body) = (self.https)(request).await.map_err(|why| self.unavailable(&why))?;
        // A body that is not JSON becomes null, which lacks every field that the callers require.
        let body: Value = quipu_json::from_slice(&body).unwrap_or_default();

        if body["error"] == "invalid_grant" {
            return Err(rejected(
                "the identity provider no longer accepts the code of this login: log in again",
            ));
        }
        if !status.is_success() {
            let why = ["error", "error_description"]
                .map(|name| body[name].as_str().unwrap_or_default())
                .join(" ");
            return Err(self.unavailable(&format!("{status} {why}")));
        }
        Ok(body)
    }

    fn unavailable(&self, why: &str) -> Problem {
        let detail = format!(
            "cannot use the identity provider {}: {why:.400}; check the settings console.oidc-*",
            self.issuer
        );
        tracing::warn!(detail, "a login to the console failed");
        Problem::new(ErrorCode::IssuerUnavailable, detail).status(StatusCode::BAD_GATEWAY)
    }
}
