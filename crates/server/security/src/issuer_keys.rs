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
/// The pause after a failed fetch, and between two fetches that unknown key ids cause.
const PAUSE: Duration = Duration::from_secs(30);
/// How long keys are used while their issuer is unreachable.
const KEYS_LAST: Duration = Duration::from_secs(24 * 60 * 60);
const FETCH_WAIT: Duration = Duration::from_secs(10);
/// How long a login waits for a fetch. A connection that has not logged in is closed after 10 s.
const LOGIN_WAIT: Duration = Duration::from_secs(5);

/// The keys of all issuers.
#[derive(Debug, Default)]
pub struct IssuerKeys(Mutex<Vec<Arc<Keys>>>);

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
    /// Until then, an unknown key id causes no fetch.
    pause_end: Deadline,
    /// Why the last fetch failed.
    error: Option<String>,
}

impl IssuerKeys {
    /// The keys of this version of an issuer.
    pub(crate) fn of(&self, name: &Arc<str>, issuer: &Arc<Issuer>, clock: &Clock) -> Arc<Keys> {
        let mut all = self.0.lock();
        if let Some(keys) = all.iter().find(|keys| keys.name == *name && keys.issuer == *issuer) {
            return Arc::clone(keys);
        }

        let keys = Arc::new(Keys::new(Arc::clone(name), Arc::clone(issuer), clock));
        all.push(Arc::clone(&keys));
        keys
    }

    /// Keeps the keys of the issuers in the latest image up to date. Never returns.
    pub async fn keep<F: Future<Output = Result<KeySet, String>>>(
        &self,
        mut images: watch::Receiver<Arc<Image>>,
        clock: &Clock,
        fetch: impl Fn(Arc<Issuer>) -> F,
    ) {
        loop {
            let directory = Arc::clone(&images.borrow_and_update().access);
            let mut keepers = Vec::new();
            for keys in self.retain(&directory, clock) {
                if keys.issuer.keys.is_empty() {
                    keepers.push(self.keep_one(keys, clock, &fetch));
                }
            }

            let changed = async {
                if images.wait_for(|it| it.access.issuers != directory.issuers).await.is_err() {
                    std::future::pending::<()>().await;
                }
            };
            // An interrupted fetch is still due, and starts again.
            let has_keepers = !keepers.is_empty();
            tokio::select! {
                biased;
                () = changed => {}
                _ = join_all(keepers), if has_keepers => {}
            }
        }
    }

    /// The issuers whose last fetch failed, each with the reason and with whether it still has keys.
    pub fn failures(&self, clock: &Clock) -> Vec<(Arc<str>, String, bool)> {
        let all = self.0.lock();
        let failure = |keys: &Arc<Keys>| {
            let error = keys.state.borrow().error.clone()?;
            Some((Arc::clone(&keys.name), error, keys.current(clock).is_some()))
        };
        all.iter().filter_map(failure).collect()
    }

    /// Forgets the keys of deleted and changed issuers, and returns those of the current ones.
    fn retain(&self, directory: &Directory, clock: &Clock) -> Vec<Arc<Keys>> {
        let is_current = |keys: &Arc<Keys>| directory.issuers.get(&keys.name) == Some(&keys.issuer);
        self.0.lock().retain(is_current);
        metrics::issuers_failing(self.failures(clock).len());
        directory.issuers.iter().map(|(name, issuer)| self.of(name, issuer, clock)).collect()
    }

    async fn keep_one<F: Future<Output = Result<KeySet, String>>>(
        &self,
        keys: Arc<Keys>,
        clock: &Clock,
        fetch: &impl Fn(Arc<Issuer>) -> F,
    ) {
        let mut states = keys.state.subscribe();
        loop {
            let next_fetch = states.borrow().next_fetch;
            let requested = async { states.wait_for(|state| state.is_fetching).await.is_ok() };
            let _ = next_fetch.timeout(clock, requested).await;

            keys.state.send_modify(|state| state.is_fetching = true);
            let fetching = fetch(Arc::clone(&keys.issuer));
            let fetched = Deadline::after(clock, FETCH_WAIT).timeout(clock, fetching).await;
            let too_slow = |_| Err(format!("no complete response within {FETCH_WAIT:?}"));
            keys.record(fetched.unwrap_or_else(too_slow), clock);
            metrics::issuers_failing(self.failures(clock).len());
        }
    }
}

impl Keys {
    fn new(name: Arc<str>, issuer: Arc<Issuer>, clock: &Clock) -> Self {
        let now = Deadline::after(clock, Duration::ZERO);
        let inline = KeySet::parse(issuer.keys.as_bytes()).ok();
        let state = State {
            set: inline.map(|set| (Arc::new(set), Deadline::after(clock, Duration::MAX))),
            is_fetching: issuer.keys.is_empty(),
            next_fetch: now,
            pause_end: now,
            error: None,
        };
        Self { name, issuer, state: watch::Sender::new(state) }
    }

    /// The keys, unless there are none or they are too old. The address changes only if the keys do.
    pub(crate) fn current(&self, clock: &Clock) -> Option<Arc<KeySet>> {
        let state = self.state.borrow();
        state.set.as_ref().filter(|(_, end)| !end.is_past(clock)).map(|(set, _)| Arc::clone(set))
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
        let done = async {
            states.wait_for(|state| !state.is_fetching).await.is_ok_and(|it| it.error.is_none())
        };
        Deadline::after(clock, LOGIN_WAIT).timeout(clock, done).await.unwrap_or(false)
    }

    fn record(&self, fetched: Result<KeySet, String>, clock: &Clock) {
        let issuer = &*self.name;
        metrics::issuer_keys_fetched(fetched.is_ok());
        self.state.send_modify(|state| {
            let pause = if fetched.is_ok() { REFRESH_INTERVAL } else { PAUSE };
            state.is_fetching = false;
            state.next_fetch = Deadline::after(clock, pause);
            match fetched {
                Ok(new) => {
                    let same = state.set.take().map(|(old, _)| old).filter(|old| **old == new);
                    if state.error.take().is_some() || same.is_none() {
                        tracing::info!(issuer, "fetched the keys of an issuer");
                    }
                    let set = same.unwrap_or_else(|| Arc::new(new));
                    state.set = Some((set, Deadline::after(clock, KEYS_LAST)));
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
