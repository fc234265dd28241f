//! A circuit breaker: after repeated failures, calls are rejected for a while without being
//! attempted.
//!
//! The states, the default thresholds and the values of the state metric come from the project's
//! requirements.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quipu_client::{Client, IntoName};
use tokio::time::Instant;

use crate::metrics::{BreakerMetrics, BreakerState};

/// The retry delay when a half-open breaker already has its maximum number of trial calls.
const HALF_OPEN_RETRY_DELAY: Duration = Duration::from_millis(500);

/// A circuit breaker, which protects a dependency that may be down, and its callers, from calls
/// that would fail. Cheap to clone; all clones share one breaker.
///
/// - Closed: calls go through. The breaker opens after [`BreakerBuilder::failure_threshold`]
///   consecutive failures.
/// - Open: calls fail immediately with [`BreakerOpen`]. After [`BreakerBuilder::timeout`] the
///   breaker becomes half open.
/// - Half open: up to [`BreakerBuilder::half_open_max`] trial calls run at a time. The breaker
///   closes after [`BreakerBuilder::success_threshold`] successes, and opens again at the first
///   failure.
///
/// In a handler of a [`crate::Worker`], using `?` on the error of an open breaker makes the event
/// wait. This does not count as a failed attempt, and the event does not become a dead letter.
///
/// ```no_run
/// # async fn example(client: quipu_client::Client) -> quipu_client::Result<()> {
/// use quipu_client::NewRecord;
/// use quipu_worker::{Breaker, CallError};
///
/// let publishing = Breaker::builder(&client, "quipu").build();
/// match publishing.call(client.publish(NewRecord::new("fees", "{}"))).await {
///     Ok(receipt) => println!("{receipt:?}"),
///     Err(CallError::Open(open)) => println!("{open}: kept for later"),
///     Err(CallError::Failed(error)) => return Err(error),
///     Err(CallError::TimedOut(_)) => unreachable!("the breaker has no call timeout"),
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Breaker {
    inner: Arc<Inner>,
}

/// Settings of a [`Breaker`], created by [`Breaker::builder`]. All numbers are at least 1.
#[derive(Clone, Debug)]
#[must_use = "call build()"]
pub struct BreakerBuilder {
    service: String,
    name: Arc<str>,
    thresholds: Thresholds,
}

#[derive(Clone, Copy, Debug)]
struct Thresholds {
    failures: u32,
    successes: u32,
    trials: u32,
    timeout: Duration,
    call_timeout: Option<Duration>,
}

/// The error for a call that the breaker rejected without attempting it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("circuit breaker {breaker:?} is open; {wait}")]
pub struct BreakerOpen {
    /// The breaker's name.
    pub breaker: Arc<str>,
    /// Time until the breaker allows a call again.
    pub retry_after: Duration,
    /// The same delay as `retry_after`, exposed as this error's source so that a worker can find
    /// it. When a library such as `anyhow` wraps this error, the error's own type is hidden, but
    /// its sources stay visible.
    #[source]
    pub(crate) wait: Wait,
}

/// How long a breaker stays open.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("it lets a call through in {:.1} s", _0.as_secs_f64())]
pub(crate) struct Wait(pub(crate) Duration);

impl BreakerOpen {
    pub(crate) const fn new(breaker: Arc<str>, retry_after: Duration) -> Self {
        Self { breaker, retry_after, wait: Wait(retry_after) }
    }
}

/// The reason why a call through a breaker has no result.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError<E> {
    /// The call was not attempted.
    #[error("not called")]
    Open(#[source] BreakerOpen),
    /// The call was attempted and failed.
    #[error(transparent)]
    Failed(E),
    /// The call was dropped after [`BreakerBuilder::call_timeout`]. It may have had an effect.
    #[error("the call did not finish within {} s", _0.as_secs_f64())]
    TimedOut(Duration),
}

struct Inner {
    name: Arc<str>,
    thresholds: Thresholds,
    circuit: Mutex<Circuit>,
    metrics: BreakerMetrics,
}

#[derive(Debug)]
struct Circuit {
    state: State,
    /// Number of state changes. The result of a call that started in an earlier state is ignored.
    generation: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Closed { failures: u32 },
    Open { until: Instant },
    HalfOpen { trials: u32, successes: u32 },
}

/// How a call that the breaker permitted has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Succeeded,
    Failed,
    /// The call was dropped before its result was known.
    Dropped,
}

/// A call in progress. If it is dropped before its result is known, it is not counted.
struct Permit<'a> {
    inner: &'a Inner,
    generation: u64,
    is_settled: bool,
}

impl BreakerBuilder {
    pub(crate) fn new(service: &str, name: impl IntoName) -> Self {
        let timeout = Duration::from_secs(60);
        let thresholds =
            Thresholds { failures: 5, successes: 2, trials: 3, timeout, call_timeout: None };
        Self { service: service.to_owned(), name: name.into_name(), thresholds }
    }

    /// Number of consecutive failures that open the breaker. Default: 5.
    pub fn failure_threshold(mut self, failures: u32) -> Self {
        self.thresholds.failures = failures.max(1);
        self
    }

    /// Number of successes that close a half-open breaker. Default: 2.
    pub fn success_threshold(mut self, successes: u32) -> Self {
        self.thresholds.successes = successes.max(1);
        self
    }

    /// How long the breaker stays open. Default: 60 s.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.thresholds.timeout = timeout;
        self
    }

    /// How long a call may take before it is dropped and counted as a failure. Default: no limit.
    pub fn call_timeout(mut self, timeout: Duration) -> Self {
        self.thresholds.call_timeout = Some(timeout);
        self
    }

    /// Maximum number of concurrent trial calls while the breaker is half open. Default: 3.
    pub fn half_open_max(mut self, calls: u32) -> Self {
        self.thresholds.trials = calls.max(1);
        self
    }

    /// Creates the breaker in the closed state.
    #[must_use]
    pub fn build(self) -> Breaker {
        let metrics = BreakerMetrics::new(&self.service, &self.name);
        let circuit = Circuit { state: State::Closed { failures: 0 }, generation: 0 };
        let Self { name, thresholds, .. } = self;
        Breaker {
            inner: Arc::new(Inner { name, thresholds, circuit: Mutex::new(circuit), metrics }),
        }
    }
}

impl Breaker {
    /// A circuit breaker for a dependency of this service: another service, or the cluster itself.
    pub fn builder(client: &Client, name: impl IntoName) -> BreakerBuilder {
        BreakerBuilder::new(client.service(), name)
    }

    /// Awaits `call`, unless the breaker is open. Dropping the future drops the call, which then
    /// counts as neither a failure nor a success. A timeout around this method therefore never opens
    /// the breaker: set [`BreakerBuilder::call_timeout`] instead.
    ///
    /// # Errors
    /// [`CallError::Open`] if `call` was not polled and so had no effect. [`CallError::Failed`]
    /// with the call's own error. [`CallError::TimedOut`] after the call timeout.
    pub async fn call<T, E>(
        &self,
        call: impl Future<Output = Result<T, E>>,
    ) -> Result<T, CallError<E>> {
        let permit = self.inner.permit().map_err(CallError::Open)?;
        let result = match self.inner.thresholds.call_timeout {
            Some(limit) => match tokio::time::timeout(limit, call).await {
                Ok(result) => result.map_err(CallError::Failed),
                Err(_) => Err(CallError::TimedOut(limit)),
            },
            None => call.await.map_err(CallError::Failed),
        };
        permit.settle(if result.is_ok() { Outcome::Succeeded } else { Outcome::Failed });
        result
    }

    /// Its name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.inner.name
    }
}

impl fmt::Debug for Breaker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.inner.lock().state;
        f.debug_struct("Breaker").field("name", &self.inner.name).field("state", &state).finish()
    }
}

impl Inner {
    fn permit(&self) -> Result<Permit<'_>, BreakerOpen> {
        let now = Instant::now();
        let reject = |retry_after| Err(BreakerOpen::new(Arc::clone(&self.name), retry_after));
        let mut circuit = self.lock();
        match circuit.state {
            State::Closed { .. } => {}
            State::Open { until } if now < until => return reject(until - now),
            State::Open { .. } => {
                self.transition(&mut circuit, State::HalfOpen { trials: 1, successes: 0 });
            }
            State::HalfOpen { trials, .. } if trials >= self.thresholds.trials => {
                return reject(HALF_OPEN_RETRY_DELAY);
            }
            State::HalfOpen { trials, successes } => {
                circuit.state = State::HalfOpen { trials: trials + 1, successes };
            }
        }

        Ok(Permit { inner: self, generation: circuit.generation, is_settled: false })
    }

    /// Records the result of a call.
    fn settle(&self, generation: u64, outcome: Outcome) {
        let mut circuit = self.lock();
        if circuit.generation != generation {
            return;
        }

        let thresholds = self.thresholds;
        match (circuit.state, outcome) {
            (State::Closed { .. }, Outcome::Succeeded) => {
                circuit.state = State::Closed { failures: 0 }
            }
            (State::Closed { failures }, Outcome::Failed) if failures + 1 < thresholds.failures => {
                circuit.state = State::Closed { failures: failures + 1 };
            }
            (State::Closed { .. } | State::HalfOpen { .. }, Outcome::Failed) => {
                let until = Instant::now() + thresholds.timeout;
                self.transition(&mut circuit, State::Open { until });
            }
            (State::HalfOpen { successes, .. }, Outcome::Succeeded)
                if successes + 1 >= thresholds.successes =>
            {
                self.transition(&mut circuit, State::Closed { failures: 0 });
            }
            (State::HalfOpen { trials, successes }, Outcome::Succeeded) => {
                circuit.state = State::HalfOpen { trials: trials - 1, successes: successes + 1 };
            }
            (State::HalfOpen { trials, successes }, Outcome::Dropped) => {
                circuit.state = State::HalfOpen { trials: trials - 1, successes };
            }
            (State::Closed { .. }, Outcome::Dropped) | (State::Open { .. }, _) => {}
        }
    }

    fn transition(&self, circuit: &mut Circuit, state: State) {
        tracing::info!(breaker = &*self.name, from = ?circuit.state, to = ?state, "circuit breaker");
        circuit.state = state;
        circuit.generation += 1;
        self.metrics.set_state(match state {
            State::Closed { .. } => BreakerState::Closed,
            State::Open { .. } => BreakerState::Open,
            State::HalfOpen { .. } => BreakerState::HalfOpen,
        });
    }

    fn lock(&self) -> MutexGuard<'_, Circuit> {
        self.circuit.lock()
    }
}

impl Permit<'_> {
    fn settle(mut self, outcome: Outcome) {
        self.is_settled = true;
        match outcome {
            Outcome::Succeeded => self.inner.metrics.count_success(),
            Outcome::Failed => self.inner.metrics.count_failure(),
            Outcome::Dropped => {}
        }
        self.inner.settle(self.generation, outcome);
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        if !self.is_settled {
            self.inner.settle(self.generation, Outcome::Dropped);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    fn breaker() -> Breaker {
        BreakerBuilder::new("sms-service", "sms").build()
    }

    async fn call(breaker: &Breaker, is_done: bool) -> Result<(), CallError<()>> {
        breaker.call(ready(if is_done { Ok(()) } else { Err(()) })).await
    }

    async fn opened() -> Breaker {
        let breaker = breaker();
        for _ in 0..5 {
            assert_eq!(call(&breaker, false).await, Err(CallError::Failed(())));
        }
        breaker
    }

    #[tokio::test(start_paused = true)]
    async fn five_failures_in_a_row_open_it_and_two_successes_after_a_minute_close_it() {
        let breaker = breaker();
        for is_done in [false, false, false, false, true, false, false, false, false] {
            let _ = call(&breaker, is_done).await;
        }
        assert!(call(&breaker, true).await.is_ok(), "there were never five consecutive failures");

        let breaker = opened().await;
        tokio::time::advance(Duration::from_secs(20)).await;
        let Err(CallError::Open(open)) = breaker.call(pending::<Result<(), ()>>()).await else {
            panic!("the breaker is open, so the call must not be attempted");
        };
        assert_eq!(open.retry_after, Duration::from_secs(40));
        assert_eq!(
            open.to_string(),
            r#"circuit breaker "sms" is open; it lets a call through in 40.0 s"#
        );
        tokio::time::advance(open.retry_after).await;
        assert!(call(&breaker, true).await.is_ok());
        assert_eq!(breaker.inner.lock().state, State::HalfOpen { trials: 0, successes: 1 });
        assert!(call(&breaker, true).await.is_ok());
        assert_eq!(breaker.inner.lock().state, State::Closed { failures: 0 });
    }

    #[tokio::test(start_paused = true)]
    async fn calls_that_exceed_the_call_timeout_open_it() {
        let limit = Duration::from_secs(1);
        let breaker = BreakerBuilder::new("sms-service", "sms").call_timeout(limit).build();
        assert!(call(&breaker, true).await.is_ok());
        for _ in 0..5 {
            let called = breaker.call(pending::<Result<(), ()>>()).await;
            assert_eq!(called, Err(CallError::TimedOut(limit)));
        }
        assert!(matches!(call(&breaker, true).await, Err(CallError::Open(_))));
    }

    #[tokio::test(start_paused = true)]
    async fn half_open_it_tries_three_at_a_time_and_the_first_failure_opens_it() {
        let breaker = opened().await;
        tokio::time::advance(Duration::from_secs(60)).await;
        let permits: Vec<_> = (0..3).map(|_| breaker.inner.permit().unwrap()).collect();
        assert!(
            matches!(call(&breaker, true).await, Err(CallError::Open(_))),
            "three trial calls are already in progress"
        );
        let mut permits = permits.into_iter();
        drop(permits.next());
        assert!(call(&breaker, true).await.is_ok(), "dropping a trial call frees its slot");
        permits.next().unwrap().settle(Outcome::Failed);
        assert!(
            matches!(call(&breaker, true).await, Err(CallError::Open(_))),
            "a failed trial call opens the breaker again"
        );
        permits.next().unwrap().settle(Outcome::Succeeded);
        assert!(
            matches!(call(&breaker, true).await, Err(CallError::Open(_))),
            "a success that arrives after the breaker reopened is ignored"
        );
    }
}
