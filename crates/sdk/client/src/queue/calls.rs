//! The handle for queues, and how its calls find a queue and a partition's leader.

use std::sync::Arc;
use std::time::Duration;

use quipu_proto::{Rpc, v1};
use quipu_types::queue::{QueueError, check_name};
use quipu_types::{Effect, NodeId, OperationError, Retry};
use tokio::time::{Instant, timeout};

use crate::call::Target;
use crate::shared::Shared;
use crate::{Error, Result};

/// After this time without a response, the client checks whether the leader has changed.
pub(super) const OVERDUE: Duration = Duration::from_millis(500);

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

    /// An empty `topic` or `name` selects all.
    pub(super) async fn look_up(&self, topic: &str, name: &str) -> Result<v1::ListQueuesResponse> {
        let (topic, name) = (topic.to_owned(), name.to_owned());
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
        let key = (topic.to_owned(), name.to_owned());
        self.shared.queues.check(&key, || self.look_up(topic, name), check).await
    }

    /// A queue of a topic, as it was up to a few seconds ago.
    pub(super) async fn cached(&self, topic: &str, name: &str) -> Result<v1::Queue> {
        self.check(topic, name, |list| named(&list.queues, topic, name)).await
    }

    /// Makes a repeatable call to the leader of a partition. It moves to a new leader without
    /// waiting for the old one to time out, during which locks could end.
    pub(super) async fn call_leader<Q: Rpc>(
        &self,
        verb: &str,
        (topic, partition): (&str, u32),
        request: Q,
    ) -> Result<Q::Response> {
        let (shared, begun, mut is_repeated) = (&self.shared, Instant::now(), false);
        loop {
            let leader = shared.view.leader(topic, partition);
            let target = leader.map_or(Target::Any, Target::Node);
            let action = format!("{verb} {topic}/{partition}");
            let may_move = begun.elapsed() < shared.settings.request_timeout;
            tokio::select! {
                biased;
                result = Box::pin(shared.call_on(target, action, request.clone())) => {
                    let unknown = |it: Error| if is_repeated { it.with_unknown_effect() } else { it };
                    let (response, address) = result.map_err(unknown)?;
                    if let Some(node) = shared.view.load().node_at(&address) {
                        self.note_leader(topic, partition, node);
                    }
                    return Ok(response);
                }
                () = self.leader_changed(topic, partition, leader), if may_move => is_repeated = true,
            }
        }
    }

    /// Resolves when another node than `leader` leads the partition. Until then, it requests
    /// metadata at growing intervals.
    pub(super) async fn leader_changed(&self, topic: &str, partition: u32, leader: Option<NodeId>) {
        let (view, mut pause) = (&self.shared.view, OVERDUE);
        let mut changes = view.changes();
        let is_changed =
            |_: &u64| view.leader(topic, partition).is_some_and(|it| Some(it) != leader);
        while timeout(pause, changes.wait_for(is_changed)).await.is_err() {
            self.shared.want_refresh();
            pause += pause / 2;
        }
    }

    pub(super) fn note_leader(&self, topic: &str, partition: u32, node: NodeId) {
        match self.shared.view.topic(topic).filter(|it| partition < it.partitions()) {
            Some(known) if known.leader(partition) == Some(node) => {}
            Some(_) => self.shared.view.set_leader(topic, partition, node),
            None => self.shared.want_refresh(),
        }
    }
}

pub(super) fn named(queues: &[v1::Queue], topic: &str, name: &str) -> Result<v1::Queue> {
    check_name(name).map_err(rejected)?;
    let found = queues.iter().rfind(|queue| queue.name == name).cloned();
    found.ok_or_else(|| rejected(QueueError::unknown(topic, name)))
}

pub(super) fn reference(queue: &v1::Queue) -> v1::QueueRef {
    let (topic_id, name) = (queue.topic_id.clone(), queue.name.clone());
    v1::QueueRef { topic_id, name, queue_id: queue.queue_id }
}

pub(super) fn rejected(error: QueueError) -> Error {
    Error::local(error.code(), error.to_string())
}

/// Whether a node has rejected the request itself, so that a retry would fail too.
pub(super) fn is_permanent(error: &Error) -> bool {
    let is_rejected = error.code().is_some() && error.effect() == Effect::None;
    is_rejected && error.retry() == Retry::Never && !error.is_unavailable()
}

/// Rounds up, so that nothing is early.
pub(super) fn millis(time: Duration) -> u64 {
    time.as_nanos().div_ceil(1_000_000).try_into().unwrap_or(u64::MAX)
}
