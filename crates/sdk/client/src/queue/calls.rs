//! The handle for queues, and how its calls find a queue.

use std::sync::Arc;
use std::time::Duration;

use quipu_proto::v1;
use quipu_types::queue::{QueueError, QueueSettings, check_name};
use quipu_types::{Effect, Retry};

use crate::clock::FOREVER;
pub(super) use crate::error::rejected;
use crate::shared::{QueueLookup, Shared};
use crate::{Error, Result};

/// The `name` with which [`Queues::look_up`] returns all queues.
pub(super) const ALL_QUEUES: &str = "";
/// The upper bound to which a caller's wait is clamped, 100 years. It is far above the longest
/// delay of a record, and adding it to an `Instant` cannot overflow.
pub(super) const WAIT_MAX: Duration = FOREVER.saturating_mul(100);

/// The queues of a cluster. Cheap to clone. Calls that have no timeout of their own are retried
/// within [`crate::ClientBuilder::request_timeout`].
#[derive(Clone, Debug)]
pub struct Queues {
    pub(super) shared: Arc<Shared>,
    pub(super) validate_only: bool,
}

impl Queues {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        Self { shared, validate_only: false }
    }

    /// Requests the queues called `name` on `topic` from a node, bypassing the cache. An empty
    /// `topic` selects all topics, and an empty `name` all queues.
    pub(super) async fn look_up(&self, topic: &str, name: &str) -> Result<v1::ListQueuesResponse> {
        let topic = topic.to_owned();
        let name = name.to_owned();
        let request = v1::ListQueuesRequest { topic, name, timeout_ms: 0 };
        Box::pin(self.shared.call("list queues", request)).await
    }

    /// Applies `check` to the result of [`Self::look_up`]. Only a success can come from the cache.
    pub(super) async fn check<T>(
        &self,
        topic: &str,
        name: &str,
        check: impl Fn(&v1::ListQueuesResponse) -> Result<T>,
    ) -> Result<T> {
        let key = QueueLookup { topic: topic.to_owned(), name: name.to_owned() };
        self.shared.queues.check(&key, || self.look_up(topic, name), check).await
    }

    /// A queue of a topic, as it was up to a few seconds ago.
    pub(super) async fn cached_queue(&self, topic: &str, name: &str) -> Result<v1::Queue> {
        self.check(topic, name, |list| find_queue(&list.queues, topic, name)).await
    }
}

/// The last of `queues` that is called `name`. `topic` appears only in the error message.
pub(super) fn find_queue(queues: &[v1::Queue], topic: &str, name: &str) -> Result<v1::Queue> {
    check_name(name).map_err(rejected)?;
    queues
        .iter()
        .rfind(|queue| queue.name == name)
        .cloned()
        .ok_or_else(|| rejected(QueueError::unknown(topic, name)))
}

pub(super) fn reference(queue: &v1::Queue) -> v1::QueueRef {
    let topic_id = queue.topic_id.clone();
    let name = queue.name.clone();
    v1::QueueRef { topic_id, name, queue_id: queue.queue_id }
}

/// Whether a node has rejected the request itself, so that a retry would fail too.
pub(super) fn is_permanent(error: &Error) -> bool {
    let is_rejected = error.code().is_some() && error.effect() == Effect::None;
    is_rejected && error.retry() == Retry::Never && !error.is_unavailable()
}

/// Converts to milliseconds, rounding up so that no delay or pause ends early.
pub(super) fn millis(time: Duration) -> u64 {
    time.as_nanos().div_ceil(1_000_000).try_into().unwrap_or(u64::MAX)
}

/// Default settings with the `types` of `queue`, for checking which events the queue delivers. The
/// other settings are not parsed, because a newer node may have some that this client rejects.
///
/// # Errors
/// `INVALID_QUEUE` if `types` cannot be parsed.
pub fn type_filter(queue: &v1::Queue) -> Result<QueueSettings> {
    let types = queue.settings.get("types").cloned().unwrap_or_default();
    QueueSettings::parse(&[("types".to_owned(), types)].into()).map_err(rejected)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_setting_does_not_hide_the_types_of_a_queue() {
        let mut queue = v1::Queue::default();
        queue.settings.insert("types".to_owned(), "FeePaid".to_owned());
        queue.settings.insert("from-a-newer-release".to_owned(), "on".to_owned());

        let filter = type_filter(&queue).unwrap();
        assert!(filter.delivers(Some(b"FeePaid".as_slice())));
        assert!(!filter.delivers(Some(b"CaseFiled".as_slice())));
    }
}
