//! Keeps a worker of a group from handling an event that was erased or trimmed after its fetch.

use std::time::Duration;

use parking_lot::Mutex;
use quipu_client::framework::{Handle, Removals};
use quipu_client::{Client, Result};
use tokio::time::{Instant, timeout};

/// The age from which an event is checked before its first attempt. A fast worker empties its
/// buffer sooner, and so fetches nothing twice.
const BUFFERED_AGE_MAX: Duration = Duration::from_secs(10);
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// How long nothing is checked after a check has failed. Otherwise the events of one partition
/// without a leader would occupy all handlers.
const FAILURE_PAUSE: Duration = Duration::from_secs(30);

pub(super) struct Recheck {
    removals: Removals,
    /// See [`super::Worker::for_sink`].
    is_sink: bool,
    failed_at: Mutex<Option<Instant>>,
}

impl Recheck {
    pub(super) fn new(client: &Client, is_sink: bool) -> Self {
        Self { removals: Removals::new(client), is_sink, failed_at: Mutex::default() }
    }

    /// As [`Removals::skip`]. It fails only for a sink.
    pub(super) async fn skip(&self, topic: &str, handle: &Handle, is_retry: bool) -> Result<bool> {
        if self.is_sink {
            return self.removals.skip(topic, handle, Removals::RECENT).await;
        }

        let age_max = if is_retry { Removals::RECENT } else { BUFFERED_AGE_MAX };
        if handle.age() < age_max || self.is_paused() {
            return Ok(false);
        }
        let error = match timeout(CHECK_TIMEOUT, self.removals.skip(topic, handle, age_max)).await {
            Ok(Ok(is_removed)) => return Ok(is_removed),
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
