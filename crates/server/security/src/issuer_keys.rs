//! The keys of the issuers of JWTs, as this node knows them, and when they are fetched.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use quipu_access::{Directory, Issuer, KeySet};
use quipu_metadata::Image;
use quipu_runtime::{Clock, Deadline};
use tokio::sync::watch;

use crate::metrics;

#[cfg(test)]
mod tests;

const REFRESH_INTERVAL: Duration = Duration::from_secs(60 * 60);
/// The pause after a failed fetch of an issuer's keys. It is also the minimum interval between
/// fetches that are triggered by JWTs with unknown key ids, which any client can send.
const PAUSE: Duration = Duration::from_secs(30);
/// How long keys are used while their issuer is unreachable.
const KEYS_LIFETIME: Duration = Duration::from_secs(24 * 60 * 60);
/// Timeout of one fetch of an issuer's keys.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a login waits for the issuer's keys to be fetched. It is below the 10 s after which the
/// port closes a connection that has not logged in.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(5);

/// The keys of all issuers.
#[derive(Debug, Default)]
pub struct IssuerKeys {
    entries: Mutex<Vec<Arc<Keys>>>,
}

/// An issuer whose keys could not be fetched at the last attempt.
#[derive(Debug, PartialEq, Eq)]
pub struct FetchFailure {
    pub issuer: Arc<str>,
    pub error: String,
    /// Whether the keys of an earlier fetch are still in use.
    pub has_keys: bool,
}

/// The keys of one version of one issuer. A changed issuer starts without keys.
#[derive(Debug)]
pub(crate) struct Keys {
    pub(crate) name: Arc<str>,
    pub(crate) issuer: Arc<Issuer>,
    state: watch::Sender<State>,
}

#[derive(Debug)]
struct State {
    /// The keys, and when they are no longer used.
    set: Option<(Arc<KeySet>, Deadline)>,
    /// Whether a fetch is due or in progress.
    is_fetching: bool,
    next_fetch: Deadline,
    /// The time before which a JWT with an unknown key id triggers no further fetch.
    pause_end: Deadline,
    /// Why the last fetch failed.
    error: Option<String>,
}

impl IssuerKeys {
    /// The keys of this version of an issuer. An entry is created if there is none.
    pub(crate) fn get_or_insert(
        &self,
        name: &Arc<str>,
        issuer: &Arc<Issuer>,
        clock: &Clock,
    ) -> Arc<Keys> {
        let mut entries = self.entries.lock();
        if let Some(keys) = entries.iter().find(|keys| keys.name == *name && keys.issuer == *issuer)
        {
            return Arc::clone(keys);
        }

        let keys = Arc::new(Keys::new(Arc::clone(name), Arc::clone(issuer), clock));
        entries.push(Arc::clone(&keys));
        keys
    }

    /// Keeps the keys of the issuers in the latest image up to date. Never returns.
    pub async fn keep_up_to_date<F: Future<Output = Result<KeySet, String>>>(
        &self,
        mut images: watch::Receiver<Arc<Image>>,
        clock: &Clock,
        fetch: impl Fn(Arc<Issuer>) -> F,
    ) {
        loop {
            let directory = Arc::clone(&images.borrow_and_update().access);
            let mut fetchers = Vec::new();
            for keys in self.sync_with(&directory, clock) {
                // Keys that are part of the issuer's settings are never fetched.
                if keys.issuer.keys.is_empty() {
                    fetchers.push(self.fetch_when_due(keys, clock, &fetch));
                }
            }

            let issuers_changed = async {
                if images.wait_for(|image| image.access.issuers != directory.issuers).await.is_err()
                {
                    std::future::pending::<()>().await;
                }
            };
            // A change of the issuers drops the fetches in progress. That is safe: they are still
            // due, so the next iteration starts them again.
            let has_fetchers = !fetchers.is_empty();
            tokio::select! {
                biased;
                () = issuers_changed => {}
                _ = join_all(fetchers), if has_fetchers => {}
            }
        }
    }

    /// The issuers whose last fetch failed.
    pub fn failures(&self, clock: &Clock) -> Vec<FetchFailure> {
        let mut failures = Vec::new();
        for keys in self.entries.lock().iter() {
            let Some(error) = keys.state.borrow().error.clone() else { continue };
            let has_keys = keys.current(clock).is_some();
            failures.push(FetchFailure { issuer: Arc::clone(&keys.name), error, has_keys });
        }
        failures
    }

    /// Forgets the keys of deleted and changed issuers, and returns the keys of all issuers.
    fn sync_with(&self, directory: &Directory, clock: &Clock) -> Vec<Arc<Keys>> {
        self.entries.lock().retain(|keys| directory.issuers.get(&keys.name) == Some(&keys.issuer));
        metrics::issuers_failing(self.failures(clock).len());
        directory
            .issuers
            .iter()
            .map(|(name, issuer)| self.get_or_insert(name, issuer, clock))
            .collect()
    }

    async fn fetch_when_due<F: Future<Output = Result<KeySet, String>>>(
        &self,
        keys: Arc<Keys>,
        clock: &Clock,
        fetch: &impl Fn(Arc<Issuer>) -> F,
    ) {
        let mut states = keys.state.subscribe();
        loop {
            let next_fetch = states.borrow().next_fetch;
            let requested = async { states.wait_for(|state| state.is_fetching).await.is_ok() };
            // A fetch is due both after a request and after the timeout.
            let _ = next_fetch.timeout(clock, requested).await;

            keys.state.send_modify(|state| state.is_fetching = true);
            let fetching = fetch(Arc::clone(&keys.issuer));
            let result = match Deadline::after(clock, FETCH_TIMEOUT).timeout(clock, fetching).await
            {
                Ok(result) => result,
                Err(_) => Err(format!("no complete response within {FETCH_TIMEOUT:?}")),
            };
            keys.record_fetch(result, clock);
            metrics::issuers_failing(self.failures(clock).len());
        }
    }
}

impl Keys {
    fn new(name: Arc<str>, issuer: Arc<Issuer>, clock: &Clock) -> Self {
        let now = Deadline::after(clock, Duration::ZERO);
        // The text is empty, and does not parse, if the keys are to be fetched.
        let inline_keys = KeySet::parse(issuer.keys.as_bytes()).ok();
        let state = State {
            set: inline_keys.map(|set| (Arc::new(set), Deadline::after(clock, Duration::MAX))),
            is_fetching: issuer.keys.is_empty(),
            next_fetch: now,
            pause_end: now,
            error: None,
        };
        Self { name, issuer, state: watch::Sender::new(state) }
    }

    /// The keys, unless there are none or they are too old. The same `Arc` is returned until the
    /// keys change, so callers may compare pointers.
    pub(crate) fn current(&self, clock: &Clock) -> Option<Arc<KeySet>> {
        let state = self.state.borrow();
        let (set, expires_at) = state.set.as_ref()?;
        if expires_at.is_past(clock) { None } else { Some(Arc::clone(set)) }
    }

    /// Requests a fetch, unless one was requested in the last 30 s, and waits for a fetch in
    /// progress. Returns whether the last fetch has succeeded. Cancel-safe.
    pub(crate) async fn refresh(&self, clock: &Clock) -> bool {
        self.state.send_if_modified(|state| {
            let is_due =
                self.issuer.keys.is_empty() && !state.is_fetching && state.pause_end.is_past(clock);
            if is_due {
                state.is_fetching = true;
                state.pause_end = Deadline::after(clock, PAUSE);
            }
            is_due
        });

        let mut states = self.state.subscribe();
        let fetch_succeeded = async {
            states
                .wait_for(|state| !state.is_fetching)
                .await
                .is_ok_and(|state| state.error.is_none())
        };
        Deadline::after(clock, LOGIN_TIMEOUT).timeout(clock, fetch_succeeded).await.unwrap_or(false)
    }

    fn record_fetch(&self, result: Result<KeySet, String>, clock: &Clock) {
        let issuer = &*self.name;
        metrics::issuer_keys_fetched(result.is_ok());
        self.state.send_modify(|state| {
            let pause = if result.is_ok() { REFRESH_INTERVAL } else { PAUSE };
            state.is_fetching = false;
            state.next_fetch = Deadline::after(clock, pause);
            match result {
                Ok(new_set) => {
                    let unchanged_set =
                        state.set.take().map(|(set, _)| set).filter(|set| **set == new_set);
                    if state.error.is_some() || unchanged_set.is_none() {
                        tracing::info!(issuer, "fetched the keys of an issuer");
                    }
                    state.error = None;
                    let set = unchanged_set.unwrap_or_else(|| Arc::new(new_set));
                    state.set = Some((set, Deadline::after(clock, KEYS_LIFETIME)));
                }
                Err(error) => {
                    if state.error.as_ref() != Some(&error) {
                        tracing::warn!(issuer, error, "cannot fetch the keys of an issuer");
                    }
                    state.error = Some(error);
                }
            }
        });
    }
}
