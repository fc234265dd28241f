//! Keeps a worker of a group from handling an event that was erased after its fetch.

use std::time::Duration;

use parking_lot::Mutex;
use quipu_client::framework::{ErasureCheck, Handle, Held};
use quipu_client::{Client, Record, Result};
use tokio::time::{Instant, timeout};

/// The age from which an event is checked before its first attempt. A fast worker empties its
/// buffer sooner, and so makes no request.
const BUFFERED_AGE_MAX: Duration = Duration::from_secs(10);
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// How long nothing is checked after a check has failed. Otherwise an outage of the cluster would
/// delay every event.
const FAILURE_PAUSE: Duration = Duration::from_secs(30);

pub(super) struct Recheck {
    erasures: ErasureCheck,
    /// See [`super::Worker::for_sink`].
    is_sink: bool,
    failed_at: Mutex<Option<Instant>>,
}

impl Recheck {
    pub(super) fn new(client: &Client, is_sink: bool) -> Self {
        Self { erasures: ErasureCheck::new(client), is_sink, failed_at: Mutex::default() }
    }

    /// As [`ErasureCheck::skip`]. It fails only for a sink.
    pub(super) async fn skip(
        &self,
        event: &Record,
        handle: &Handle,
        is_retry: bool,
    ) -> Result<bool> {
        let topic = &*event.topic;
        let is_strict = is_retry || self.is_sink;
        let age_max = if is_strict { ErasureCheck::RECENT } else { BUFFERED_AGE_MAX };
        if handle.age() < age_max || self.is_paused() {
            return Ok(false);
        }

        let held = [Held { topic, key: event.key.as_deref(), handle }];
        let checking = Box::pin(self.erasures.skip(&held, age_max));
        if self.is_sink {
            return Ok(checking.await?[0]);
        }
        let error = match timeout(CHECK_TIMEOUT, checking).await {
            Ok(Ok(are_erased)) => return Ok(are_erased[0]),
            Ok(Err(error)) => error.to_string(),
            Err(elapsed) => elapsed.to_string(),
        };

        if !self.is_paused() {
            tracing::warn!(topic, %error, "cannot check whether fetched events were erased; handling them");
            *self.failed_at.lock() = Some(Instant::now());
        }
        Ok(false)
    }

    fn is_paused(&self) -> bool {
        self.failed_at.lock().is_some_and(|at| at.elapsed() < FAILURE_PAUSE)
    }
}
