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

/// Timeout for reading the first token from its source. It is long, because a person may have to
/// log in with a browser.
const FIRST_READ_TIMEOUT: Duration = Duration::from_secs(300);
/// Timeout for reading each token after the first.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a token without a known expiry is used before its command or callback runs again.
const ASSUMED_LIFETIME: Duration = Duration::from_secs(60);
/// The shortest and the longest pause between two attempts to get a new token.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(4);
/// Maximum number of times that `PAUSE_MIN` is doubled after failed reads. It is enough to reach
/// `PAUSE_MAX`, and keeps the factor from overflowing.
const DOUBLINGS_MAX: u32 = 8;
/// How long calls wait for a new token while the old one is still valid. It counts from the start
/// of the read of the source.
const WAIT_WITH_TOKEN: Duration = Duration::from_millis(250);
/// How long calls wait for a new token once the old one has expired or was rejected. It counts from
/// the start of the read of the source.
const WAIT_WITHOUT_TOKEN: Duration = Duration::from_secs(2);
/// How long `UNAUTHENTICATED` is retried by a client that has logged in before. An issuer may have
/// signed the token with a new key, and a node may need 30 s to learn that key.
const NEW_KEY_TIMEOUT: Duration = Duration::from_secs(40);
/// A source that keeps failing is logged once per this number of failures.
const FAILURES_PER_WARNING: u32 = 8;
const RETRY_AFTER_MS: u32 = 50;

/// The token that all connections of a client use.
#[derive(Debug)]
pub(crate) struct CurrentToken {
    source: TokenSource,
    /// The token and its schedule. Receivers are notified only when a read of the source ends.
    state: watch::Sender<State>,
}

#[derive(Debug)]
struct State {
    header: HeaderValue,
    /// When `header` expires, if a node has reported that.
    expires_at: Option<Instant>,
    /// The start of the last successful read.
    read_at: Instant,
    /// When the source is read again.
    next_read_at: Instant,
    /// The start of the read that is in progress.
    reading_since: Option<Instant>,
    /// Set if reads have failed since `read_at`.
    failure: Option<ReadFailure>,
    has_logged_in: bool,
    /// The first rejection since the last login.
    rejected_at: Option<Instant>,
}

#[derive(Debug)]
struct ReadFailure {
    count: u32,
    last_error: String,
}

impl State {
    /// Whether the source is neither being read nor waiting after a failure.
    const fn is_idle(&self) -> bool {
        self.reading_since.is_none() && self.failure.is_none()
    }

    /// When to read the source again while nodes reject its tokens. The pause is half of the time
    /// for which they have been rejected, between `PAUSE_MIN` and `PAUSE_MAX`.
    fn retry_at(&self, rejected_at: Instant) -> Instant {
        let rejected_for = self.read_at.saturating_duration_since(rejected_at);
        self.read_at + (rejected_for / 2).clamp(PAUSE_MIN, PAUSE_MAX)
    }
}

/// The time at which half of what remains until `expires_at` has passed.
fn halfway(expires_at: Instant) -> Instant {
    let now = Instant::now();
    now + (expires_at.saturating_duration_since(now) / 2).max(PAUSE_MIN)
}

/// When a source is read again, if it has just returned a token that expires at `expires_at`.
fn next_read(source: &TokenSource, expires_at: Option<Instant>) -> Instant {
    match source {
        TokenSource::Text(_) => Instant::now() + FOREVER,
        TokenSource::File(_) => Instant::now(),
        TokenSource::Command(_) | TokenSource::Callback(_) => {
            expires_at.map_or_else(|| Instant::now() + ASSUMED_LIFETIME, halfway)
        }
    }
}

impl CurrentToken {
    /// Reads the first token.
    pub(crate) async fn new(source: TokenSource) -> Result<Arc<Self>, String> {
        let read_at = Instant::now();
        let state = State {
            header: source.read(FIRST_READ_TIMEOUT).await?,
            expires_at: None,
            read_at,
            next_read_at: next_read(&source, None),
            reading_since: None,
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
        let mut reading_since = None;
        let mut wait = WAIT_WITH_TOKEN;
        self.update(|state| {
            is_due = now >= state.next_read_at;
            if is_due {
                state.reading_since = Some(now);
                // Keep other calls from starting a second read. `Self::read` replaces this time
                // when it ends, so it is reached only if the read panics or its runtime shuts down.
                state.next_read_at = now + READ_TIMEOUT + PAUSE_MAX;
            }
            reading_since = state.reading_since;
            if state.rejected_at.is_some()
                || state.expires_at.is_some_and(|expires_at| now >= expires_at)
            {
                wait = WAIT_WITHOUT_TOKEN;
            }
        });

        if is_due {
            spawn_detached(Arc::clone(self).read(now));
        }
        if let Some(started_at) = reading_since {
            let read_ended = async {
                states.wait_for(|state| state.reading_since != reading_since).await.is_ok()
            };
            // After a timeout, the call uses the old token.
            let _ = tokio::time::timeout_at(started_at + wait, read_ended).await;
        }
        self.state.borrow().header.clone()
    }

    async fn read(self: Arc<Self>, started_at: Instant) {
        let result = self.source.read(READ_TIMEOUT).await;
        self.state.send_modify(|state| {
            state.reading_since = None;
            match result {
                Ok(header) => {
                    if header != state.header {
                        state.header = header;
                        state.expires_at = None;
                    }
                    state.read_at = started_at;
                    state.failure = None;
                    // Ignore an expiry in the past, which would cause a read every `PAUSE_MIN`.
                    // When a node rejects the expired token, `record_rejection` schedules the next
                    // read.
                    let expires_at =
                        state.expires_at.filter(|expires_at| *expires_at > Instant::now());
                    state.next_read_at = next_read(&self.source, expires_at);
                }
                Err(error) => {
                    let earlier_failures =
                        state.failure.as_ref().map_or(0, |failure| failure.count);
                    if earlier_failures.is_multiple_of(FAILURES_PER_WARNING) {
                        tracing::warn!("could not renew the token; still retrying: {error}");
                    }
                    let pause = PAUSE_MIN * (1 << earlier_failures.min(DOUBLINGS_MAX));
                    state.next_read_at = Instant::now() + pause.min(PAUSE_MAX);
                    state.failure = Some(ReadFailure {
                        count: earlier_failures.saturating_add(1),
                        last_error: error,
                    });
                }
            }
        });
    }

    /// Examines the response to a call with `used_header`. If that token expires and can be
    /// renewed, a [`Renewal`] is added to the response's extensions.
    ///
    /// # Errors
    /// The node's rejection of the token, with advice to retry if another token may succeed.
    pub(crate) fn observe<B>(
        self: &Arc<Self>,
        used_header: HeaderValue,
        response: &mut Response<B>,
    ) -> Result<(), Status> {
        if let Some(status) = Status::from_header_map(response.headers()) {
            if status.code() == Code::Unauthenticated {
                return Err(self.record_rejection(&used_header, status));
            }
            return Ok(());
        }
        if !response.status().is_success() || !self.is_renewable() {
            return Ok(());
        }

        let lifetime_ms = response
            .headers()
            .get(EXPIRES_IN_HEADER)
            .and_then(|value| value.to_str().ok()?.parse().ok());
        let expires_at =
            lifetime_ms.map(|ms| Instant::now() + Duration::from_millis(ms).min(FOREVER));
        self.record_acceptance(&used_header, expires_at);
        if let Some(expires_at) = expires_at {
            let token = Arc::clone(self);
            response.extensions_mut().insert(Renewal { token, used_header, expires_at });
        }
        Ok(())
    }

    fn record_acceptance(&self, used_header: &HeaderValue, expires_at: Option<Instant>) {
        self.update(|state| {
            state.has_logged_in = true;
            if state.header != *used_header {
                return;
            }
            state.rejected_at = None;
            if state.expires_at.is_none() && expires_at.is_some() {
                state.expires_at = expires_at;
                if state.is_idle() {
                    state.next_read_at = next_read(&self.source, expires_at);
                }
            }
        });
    }

    /// Schedules the next read of the source. Returns `status` with retry advice, and with the
    /// reason why there is no better token.
    fn record_rejection(&self, used_header: &HeaderValue, status: Status) -> Status {
        // Pass on a status that is not from a node, or that already has retry advice.
        let Ok(mut error) = v1::Error::decode(status.details()) else { return status };
        if error.code.is_empty() || error.retry.is_some() {
            return status;
        }

        let has_expired = error.fields.get(REASON_FIELD).is_some_and(|reason| reason == EXPIRED);
        let is_invalid = error.name == ErrorCode::Unauthenticated.name();
        let now = Instant::now();
        let name = self.source.name();
        let mut may_retry = false;
        let mut explanation = None;

        if self.is_renewable() {
            self.update(|state| {
                if state.header != *used_header {
                    // The token has already been replaced.
                    may_retry = true;
                    return;
                }
                let rejected_at = *state.rejected_at.get_or_insert(now);
                if state.is_idle() {
                    state.next_read_at = state.next_read_at.min(state.retry_at(rejected_at));
                }

                // A revocation is final once the source has been read after it. A rejection of the
                // first token is final, because it is most likely a mistake in the settings.
                may_retry = state.has_logged_in
                    && (has_expired
                        || state.read_at < rejected_at
                        || (is_invalid && now < rejected_at + NEW_KEY_TIMEOUT));

                let reading_for = state
                    .reading_since
                    .map_or(Duration::ZERO, |started_at| now.saturating_duration_since(started_at));
                if let Some(failure) = &state.failure {
                    explanation = Some(failure.last_error.clone());
                } else if reading_for >= WAIT_WITHOUT_TOKEN {
                    let seconds = reading_for.as_secs();
                    explanation = Some(format!("{name} has not given a token for {seconds} s"));
                } else if has_expired {
                    explanation = Some(format!("{name} has no newer token"));
                }
            });
        } else if has_expired {
            explanation = Some(
                "this client has a fixed token: use a token file or a token command to renew it"
                    .to_owned(),
            );
        }

        if let Some(explanation) = explanation {
            error.message = format!("{}; {explanation}", error.message);
        }
        if may_retry {
            error.retry = Some(v1::Retry { after_ms: Some(RETRY_AFTER_MS), node_id: None });
        }
        Status::with_details(status.code(), status.message(), error.encode_to_vec().into())
    }

    const fn is_renewable(&self) -> bool {
        !matches!(self.source, TokenSource::Text(_))
    }

    /// Changes the state without notifying its receivers.
    fn update(&self, change: impl FnOnce(&mut State)) {
        self.state.send_if_modified(|state| {
            change(state);
            false
        });
    }
}

/// The token with which a stream was opened. It lets the stream's link wait for a newer token.
#[derive(Clone, Debug)]
pub(crate) struct Renewal {
    token: Arc<CurrentToken>,
    used_header: HeaderValue,
    expires_at: Instant,
}

impl Renewal {
    /// Waits until half of the token's lifetime has passed and the source has given another token.
    pub(crate) async fn ready(self) {
        loop {
            tokio::time::sleep_until(halfway(self.expires_at)).await;
            if self.token.header().await != self.used_header {
                return;
            }
        }
    }
}
