//! The writes of participants whose response the coordinator has not received yet.
//!
//! A coordinator abandons a call after a short time, because the shard may have another leader. If
//! each retry wrote its command again, no call would succeed while a quorum write takes longer than
//! that. So a write outlives its call, and a retry gets its response. This is safe, because the
//! coordinator cannot distinguish it from a late response to the first call.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use quipu_runtime::{Clock, Deadline};

/// How long retries may wait for one write. It is far longer than a client's request may take.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

type Response = Shared<BoxFuture<'static, Bytes>>;

#[derive(Default)]
pub(super) struct Writes(Mutex<State>);

#[derive(Default)]
struct State {
    by_request: BTreeMap<Bytes, Write>,
    next_sweep: Option<Deadline>,
}

struct Write {
    response: Response,
    deadline: Deadline,
}

impl Writes {
    /// Returns the response of the write that an equal request has started, or else calls `start`.
    /// Dropping the future leaves the write for a retry.
    pub(super) async fn join_or_start(
        &self,
        clock: &Clock,
        request: Bytes,
        start: impl FnOnce(Deadline) -> BoxFuture<'static, Bytes>,
    ) -> Bytes {
        let response = self.find(clock, &request).unwrap_or_else(|| {
            let deadline = Deadline::after(clock, WRITE_TIMEOUT);
            let response = start(deadline).shared();
            let write = Write { response: response.clone(), deadline };
            self.0.lock().by_request.insert(request.clone(), write);
            response
        });

        let response = response.await;
        self.0.lock().by_request.remove(&request);
        response
    }

    /// Also forgets the writes whose coordinator has stopped retrying.
    fn find(&self, clock: &Clock, request: &Bytes) -> Option<Response> {
        let mut state = self.0.lock();
        if state.next_sweep.is_none_or(|sweep| sweep.is_past(clock)) {
            state.next_sweep = Some(Deadline::after(clock, WRITE_TIMEOUT));
            state.by_request.retain(|_, write| !write.deadline.is_past(clock));
        }
        state.by_request.get(request).map(|write| write.response.clone())
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tokio::time::{sleep, timeout};

    use super::*;

    const CALL_TIMEOUT: Duration = Duration::from_secs(2);
    const RETRY_PAUSE: Duration = Duration::from_secs(1);
    const FAST: Duration = Duration::from_millis(1);
    const STUCK: Duration = Duration::from_secs(1_000);

    struct Leader {
        clock: Clock,
        writes: Writes,
        started: Cell<usize>,
    }

    impl Leader {
        fn new() -> Self {
            Self { clock: Clock::fixed(0), writes: Writes::default(), started: Cell::new(0) }
        }

        /// Whether a call gets a response in time, if a new write takes `latency`.
        async fn responds(&self, request: &'static str, latency: Duration) -> bool {
            let call = self.writes.join_or_start(&self.clock, Bytes::from(request), |_| {
                self.started.set(self.started.get() + 1);
                sleep(latency).map(|()| Bytes::new()).boxed()
            });
            timeout(CALL_TIMEOUT, call).await.is_ok()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_command_is_written_once_and_a_retry_gets_its_response() {
        // The write ends in the first call, between two calls, in the second call, or much later.
        for latency in [1_100, 2_100, 4_000, 40_000].map(Duration::from_millis) {
            let leader = Leader::new();
            while !leader.responds("end", latency).await {
                assert!(leader.clock.monotonic() < latency, "no response after {latency:?}");
                sleep(RETRY_PAUSE).await;
            }
            assert_eq!(leader.started.get(), 1, "{latency:?}");
        }
    }

    /// The response may have been a rejection.
    #[tokio::test(start_paused = true)]
    async fn a_request_after_the_response_is_written_again() {
        let leader = Leader::new();
        assert!(leader.responds("end", FAST).await);
        assert!(leader.responds("end", FAST).await);
        assert_eq!(leader.started.get(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_without_a_quorum_delays_no_other_request() {
        let leader = Leader::new();
        let responded = tokio::join!(leader.responds("one", STUCK), leader.responds("two", FAST));
        assert_eq!(responded, (false, true));
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_that_is_not_retried_is_forgotten() {
        let leader = Leader::new();
        assert!(!leader.responds("one", STUCK).await);

        sleep(WRITE_TIMEOUT).await;
        assert!(leader.responds("two", FAST).await);
        assert!(leader.writes.0.lock().by_request.is_empty());
    }
}
