//! A client's current token, and its renewal.
//!
//! The client does not parse tokens and does not use the wall clock. A node that accepts a token
//! reports its remaining lifetime in a response header.
//!
//! Source: `docs/adr/2026-12-27-token-renewal.md`.

use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use quipu_proto::{EXPIRES_IN_HEADER, v1};
use quipu_types::ErrorCode;
use quipu_types::error_code::{EXPIRED, REASON_FIELD};
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::codegen::http::{HeaderValue, Response};
use tonic::{Code, Status};

use crate::clock::FOREVER;
use crate::tasks::spawn_detached;

mod source;
#[cfg(test)]
mod tests;

pub use source::{TokenCallback, TokenSource};

/// Timeout for the first token. A person may have to log in with a browser.
const FIRST_READ_TIMEOUT: Duration = Duration::from_secs(300);
/// Timeout for each later token.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a token without a known expiry is used before its command or callback runs again.
const KEPT: Duration = Duration::from_secs(60);
/// The shortest and the longest pause between two attempts to get a new token.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(4);
/// For how long after the start of a read calls wait for it, while the old token is valid.
const WAIT_WITH_TOKEN: Duration = Duration::from_millis(250);
/// The same once the old token has expired or was rejected.
const WAIT_WITHOUT_TOKEN: Duration = Duration::from_secs(2);
/// How long `UNAUTHENTICATED` is retried after an earlier login. A node may need 30 s to learn the
/// new key of an issuer.
const NEW_KEY_WAIT: Duration = Duration::from_secs(40);
/// A source that keeps failing is logged once per this number of failures.
const FAILURES_PER_WARNING: u32 = 8;
const RETRY_AFTER_MS: u32 = 50;

/// The token that all connections of a client use.
#[derive(Debug)]
pub(crate) struct CurrentToken {
    source: TokenSource,
    /// Receivers are notified only when a read ends.
    state: watch::Sender<State>,
}

#[derive(Debug)]
struct State {
    header: HeaderValue,
    /// When `header` expires, if a node has reported that.
    ends: Option<Instant>,
    /// The start of the last successful read.
    read_at: Instant,
    /// When the source is read again.
    due: Instant,
    /// The start of the read that is in progress.
    reading: Option<Instant>,
    /// The number of reads that have failed since `read_at`, and the last error.
    failure: Option<(u32, String)>,
    has_logged_in: bool,
    /// The first rejection since the last login.
    rejected_at: Option<Instant>,
}

impl State {
    /// Whether the source is neither being read nor waiting after a failure.
    const fn is_idle(&self) -> bool {
        self.reading.is_none() && self.failure.is_none()
    }

    /// When the source is read again while its tokens are rejected. The pauses grow.
    fn retry_at(&self, rejected_at: Instant) -> Instant {
        let rejected_for = self.read_at.saturating_duration_since(rejected_at);
        self.read_at + (rejected_for / 2).clamp(PAUSE_MIN, PAUSE_MAX)
    }
}

/// The time at which half of what remains until `ends` has passed.
fn halfway(ends: Instant) -> Instant {
    let now = Instant::now();
    now + (ends.saturating_duration_since(now) / 2).max(PAUSE_MIN)
}

/// When a source is read again, if it has just returned a token that expires at `ends`.
fn next_read(source: &TokenSource, ends: Option<Instant>) -> Instant {
    match source {
        TokenSource::Text(_) => Instant::now() + FOREVER,
        TokenSource::File(_) => Instant::now(),
        TokenSource::Command(_) | TokenSource::Callback(_) => {
            ends.map_or_else(|| Instant::now() + KEPT, halfway)
        }
    }
}

impl CurrentToken {
    /// Reads the first token.
    pub(crate) async fn new(source: TokenSource) -> Result<Arc<Self>, String> {
        let read_at = Instant::now();
        let state = State {
            header: source.read(FIRST_READ_TIMEOUT).await?,
            ends: None,
            read_at,
            due: next_read(&source, None),
            reading: None,
            failure: None,
            has_logged_in: false,
            rejected_at: None,
        };
        Ok(Arc::new(Self { source, state: watch::Sender::new(state) }))
    }

    /// The `authorization` header for a call. It has the old token if the source is slow or fails.
    /// Dropping the future does not cancel a read.
    pub(crate) async fn header(self: &Arc<Self>) -> HeaderValue {
        let now = Instant::now();
        let mut states = self.state.subscribe();
        let mut is_due = false;
        let mut reading = None;
        let mut wait = WAIT_WITH_TOKEN;
        self.update(|state| {
            is_due = now >= state.due;
            if is_due {
                // This time passes only if the read panics or its runtime shuts down.
                state.reading = Some(now);
                state.due = now + READ_TIMEOUT + PAUSE_MAX;
            }
            reading = state.reading;
            if state.rejected_at.is_some() || state.ends.is_some_and(|ends| now >= ends) {
                wait = WAIT_WITHOUT_TOKEN;
            }
        });

        if is_due {
            spawn_detached(Arc::clone(self).read(now));
        }
        if let Some(started) = reading {
            let ended = async { states.wait_for(|state| state.reading != reading).await.is_ok() };
            let _ = tokio::time::timeout_at(started + wait, ended).await;
        }
        self.state.borrow().header.clone()
    }

    async fn read(self: Arc<Self>, started: Instant) {
        let read = self.source.read(READ_TIMEOUT).await;
        self.state.send_modify(|state| {
            state.reading = None;
            match read {
                Ok(header) => {
                    if header != state.header {
                        state.header = header;
                        state.ends = None;
                    }
                    state.read_at = started;
                    state.failure = None;
                    // The next rejection of an expired token schedules the next read.
                    let ends = state.ends.filter(|ends| *ends > Instant::now());
                    state.due = next_read(&self.source, ends);
                }
                Err(error) => {
                    let earlier = state.failure.as_ref().map_or(0, |(count, _)| *count);
                    if earlier.is_multiple_of(FAILURES_PER_WARNING) {
                        tracing::warn!("could not renew the token; still retrying: {error}");
                    }
                    state.due = Instant::now() + (PAUSE_MIN * (1 << earlier.min(8))).min(PAUSE_MAX);
                    state.failure = Some((earlier.saturating_add(1), error));
                }
            }
        });
    }

    /// Examines the response to a call with the header `used`. If that token expires and can be
    /// renewed, a [`Renewal`] is added to the response's extensions.
    ///
    /// # Errors
    /// The node's rejection of the token, with advice to retry if another token may succeed.
    pub(crate) fn observe<B>(
        self: &Arc<Self>,
        used: HeaderValue,
        response: &mut Response<B>,
    ) -> Result<(), Status> {
        match Status::from_header_map(response.headers()) {
            Some(status) if status.code() == Code::Unauthenticated => {
                Err(self.rejected(&used, status))
            }
            None if response.status().is_success() && self.is_renewable() => {
                let left = response.headers().get(EXPIRES_IN_HEADER);
                let left_ms = left.and_then(|value| value.to_str().ok()?.parse().ok());
                let ends =
                    left_ms.map(|ms| Instant::now() + Duration::from_millis(ms).min(FOREVER));
                self.accepted(&used, ends);
                if let Some(ends) = ends {
                    let token = Arc::clone(self);
                    response.extensions_mut().insert(Renewal { token, used, ends });
                }
                Ok(())
            }
            Some(_) | None => Ok(()),
        }
    }

    fn accepted(&self, used: &HeaderValue, ends: Option<Instant>) {
        self.update(|state| {
            state.has_logged_in = true;
            if state.header != *used {
                return;
            }
            state.rejected_at = None;
            if state.ends.is_none() && ends.is_some() {
                state.ends = ends;
                if state.is_idle() {
                    state.due = next_read(&self.source, ends);
                }
            }
        });
    }

    fn rejected(&self, used: &HeaderValue, status: Status) -> Status {
        let decoded = v1::Error::decode(status.details()).ok();
        let Some(mut error) = decoded.filter(|it| !it.code.is_empty() && it.retry.is_none()) else {
            return status;
        };

        let has_expired = error.fields.get(REASON_FIELD).is_some_and(|reason| reason == EXPIRED);
        let is_invalid = error.name == ErrorCode::Unauthenticated.name();
        let now = Instant::now();
        let name = self.source.name();
        let mut may_retry = false;
        let mut note = has_expired.then(|| {
            "this client has a fixed token: use a token file or a token command to renew it".into()
        });

        if self.is_renewable() {
            self.update(|state| {
                if state.header != *used {
                    may_retry = true;
                    note = None;
                    return;
                }
                let since = *state.rejected_at.get_or_insert(now);
                if state.is_idle() {
                    state.due = state.due.min(state.retry_at(since));
                }

                // A revocation is final once the source has been read after it. A rejection of the
                // first token is final, because it is most likely a mistake in the settings.
                may_retry = state.has_logged_in
                    && (has_expired
                        || state.read_at < since
                        || (is_invalid && now < since + NEW_KEY_WAIT));

                let slow = state.reading.map(|started| now.saturating_duration_since(started));
                note = match (&state.failure, slow.filter(|slow| *slow >= WAIT_WITHOUT_TOKEN)) {
                    (Some((_, error)), _) => Some(error.clone()),
                    (None, Some(slow)) => {
                        Some(format!("{name} has not given a token for {} s", slow.as_secs()))
                    }
                    (None, None) => has_expired.then(|| format!("{name} has no newer token")),
                };
            });
        }

        if let Some(note) = note {
            error.message = format!("{}; {note}", error.message);
        }
        error.retry =
            may_retry.then_some(v1::Retry { after_ms: Some(RETRY_AFTER_MS), node_id: None });
        Status::with_details(status.code(), status.message(), error.encode_to_vec().into())
    }

    const fn is_renewable(&self) -> bool {
        !matches!(self.source, TokenSource::Text(_))
    }

    fn update(&self, change: impl FnOnce(&mut State)) {
        self.state.send_if_modified(|state| {
            change(state);
            false
        });
    }
}

/// The token with which a stream was opened.
#[derive(Clone, Debug)]
pub(crate) struct Renewal {
    token: Arc<CurrentToken>,
    used: HeaderValue,
    ends: Instant,
}

impl Renewal {
    /// Waits until half of the token's lifetime has passed and the source has given another token.
    pub(crate) async fn ready(self) {
        loop {
            tokio::time::sleep_until(halfway(self.ends)).await;
            if self.token.header().await != self.used {
                return;
            }
        }
    }
}
