//! A request to the HTTP port whose host and origin are accepted.

use std::sync::{Arc, OnceLock};

use axum::body::Body;
use axum::http::header::AUTHORIZATION;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Method};
use bytes::Bytes;
use quipu_client::{ErrorCode, Secret};
use tokio::sync::OwnedSemaphorePermit;

use crate::connections::Peer;
use crate::login::{Logins, Schemes};
use crate::memory::Memory;
use crate::problem::{Problem, Result};
use crate::query::Query;
use crate::route::{self, Route};
use crate::session::{Session, Sessions};

/// The head of a request, and the means to log its caller in.
pub struct Exchange {
    pub head: Parts,
    /// Without the path of the public URL, and without a final slash.
    pub path: String,
    pub query: Query,
    pub logins: Logins,
    /// Whether the connection may carry a token.
    pub is_private: bool,
    pub(crate) peer: Peer,
    pub(crate) sessions: Arc<Sessions>,
    pub(crate) session: OnceLock<Arc<Session>>,
}

impl Exchange {
    /// A value that is not UTF-8 is returned as U+FFFD, so that it does not count as absent.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.head
            .headers
            .get(name)
            .map(|value| str::from_utf8(value.as_bytes()).unwrap_or("\u{fffd}"))
    }

    /// Whether the method may not change anything.
    pub fn is_safe(&self) -> bool {
        matches!(self.head.method, Method::GET | Method::HEAD)
    }

    pub fn is_encrypted(&self) -> bool {
        self.peer.is_encrypted
    }

    /// The handler for this request, and the name in its path.
    pub fn route<'r, H>(&self, routes: &'r [Route<H>]) -> Result<(&'r H, String)> {
        let (handler, [name, ..]) = route::find(routes, &self.head.method, &self.path)?;
        Ok((handler, name))
    }

    /// Authenticates the caller by this token, or else by the header `Authorization`.
    pub async fn authenticate(&self, token: Option<&str>) -> Result<Arc<Session>> {
        let session = self.sessions.get(self.authorization(token)?, self.peer.address).await?;
        self.peer.handle.mark_valid();
        Ok(Arc::clone(self.session.get_or_init(|| session)))
    }

    /// Exchanges an API token, a JWT or an ID token for a browser token.
    pub async fn browser_token(&self, token: &str) -> Result<Secret> {
        let Some(authorization) = self.authorization(Some(token))? else {
            return Err(Problem::invalid("token", "this cluster has no logins"));
        };
        self.sessions.log_in(authorization, self.peer.address).await
    }

    /// Limits the work that is done for one address before it has logged in.
    pub async fn acquire_login_permit(&self) -> Result<OwnedSemaphorePermit> {
        self.sessions.acquire_login_permit(self.peer.address).await
    }

    /// Closes the caller's session, after its token was revoked.
    pub fn log_out(&self) {
        if let Some(session) = self.session.get() {
            self.sessions.forget(session);
        }
    }

    /// Reads the request's body. Before the caller is authenticated, the port allows only a small one.
    pub async fn read(&self, body: Body) -> Result<Bytes> {
        self.memory().read(body, "send fewer or smaller records").await
    }

    /// The budget of the principal, or the budget of the port before the login.
    pub(crate) fn memory(&self) -> &Memory {
        match self.session.get() {
            Some(session) => &session.share.memory,
            None => &self.sessions.share.memory,
        }
    }

    fn authorization(&self, token: Option<&str>) -> Result<Option<HeaderValue>> {
        let Some(token) = token else {
            return self.logins.token(&self.head.headers, self.is_private, Schemes::Bearer);
        };

        let value = HeaderValue::try_from(format!("Bearer {token}"))
            .map_err(|_| Problem::new(ErrorCode::Unauthenticated, "a token is one line of text"))?;
        self.logins.token(
            &HeaderMap::from_iter([(AUTHORIZATION, value)]),
            self.is_private,
            Schemes::Bearer,
        )
    }
}
