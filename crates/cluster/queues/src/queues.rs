//! The state that the tasks and the operations of this crate share, and the routing of calls.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use quipu_indexes::Indexes;
use quipu_node::error::RouteError;
use quipu_node::{Known, Node};
use quipu_runtime::Deadline;
use quipu_types::health::Problem;
use quipu_types::queue::{self, QueueRecord};
use quipu_types::{Offset, PartitionId, PartitionIndex, QueueId, TopicId};
use tokio::sync::Notify;

use crate::error::QueueError;
use crate::led::LedPartition;
use crate::reader::Reader;

/// How long a call waits for a new queue or a new leader to catch up with the metadata and the log.
pub(crate) const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a waiting call checks whether the queue or the leader has caught up.
pub(crate) const CATCH_UP_POLL: Duration = Duration::from_millis(5);

/// Identifies a queue. The reference becomes invalid when the queue is deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueRef {
    pub topic: TopicId,
    pub name: String,
    pub id: QueueId,
}

/// The queues of the partitions that a node leads. It serves a shard once it has been started for
/// that shard as a [`quipu_node::ShardDuty`].
pub struct Queues {
    pub(crate) node: Arc<Node>,
    pub(crate) indexes: Arc<Indexes>,
    pub(crate) reader: Arc<Reader>,
    pub(crate) led: RwLock<BTreeMap<PartitionId, Arc<LedPartition>>>,
    activities: Arc<Activities>,
}

type Activities = Mutex<BTreeMap<QueueId, Weak<Activity>>>;

/// What this node has seen of a queue. It exists while a call or a led partition uses it.
pub(crate) struct Activity {
    id: QueueId,
    all: Arc<Activities>,
    pub(crate) wake: Notify,
    pub(crate) waiters: AtomicUsize,
    /// When a receiver last waited or received, on the monotonic clock.
    pub(crate) called_at: Mutex<Option<Duration>>,
    pub(crate) lost: AtomicU64,
    /// When `lost` last rose, on the monotonic clock.
    pub(crate) lost_at: Mutex<Option<Duration>>,
}

impl Drop for Activity {
    fn drop(&mut self) {
        let mut all = self.all.lock();
        // A call may already have replaced this activity with a new one.
        if all.get(&self.id).is_some_and(|current| current.strong_count() == 0) {
            all.remove(&self.id);
        }
    }
}

impl Queues {
    #[must_use]
    pub fn new(node: &Arc<Node>, indexes: &Arc<Indexes>) -> Arc<Self> {
        let node = Arc::clone(node);
        let indexes = Arc::clone(indexes);
        let reader = Arc::new(Reader::new(&node));
        Arc::new(Self { node, indexes, reader, led: RwLock::default(), activities: Arc::default() })
    }

    /// Sets the callback that requests the repair of a corrupt offset. Only the first call has an
    /// effect.
    pub fn on_damage(&self, repair: impl Fn(PartitionId, Offset) + Send + Sync + 'static) {
        let _ = self.reader.repair.set(Box::new(repair));
    }

    /// Reports a record that queues currently fail to read, if there is one.
    #[must_use]
    pub fn problem(&self) -> Option<Problem> {
        let (PartitionId { topic, index }, reason) = self.reader.recent_failure()?;
        let image = self.node.image();
        let topic = image.topic_by_id(&topic)?.name.clone();
        Some(Problem::QueueReadFailed { topic, partition: index, reason })
    }

    pub(crate) fn activity(&self, id: QueueId) -> Arc<Activity> {
        let mut all = self.activities.lock();
        if let Some(activity) = all.get(&id).and_then(Weak::upgrade) {
            return activity;
        }

        let activity = Arc::new(Activity {
            id,
            all: Arc::clone(&self.activities),
            wake: Notify::default(),
            waiters: AtomicUsize::default(),
            called_at: Mutex::default(),
            lost: AtomicU64::default(),
            lost_at: Mutex::default(),
        });
        all.insert(id, Arc::downgrade(&activity));
        activity
    }

    /// Calls `find` with the local image. That image may be stale, so after an error it calls
    /// `find` again with an image that the metadata group has confirmed.
    pub(crate) async fn look_up<T>(
        &self,
        deadline: Deadline,
        find: impl Fn(&Known) -> Result<T, QueueError>,
    ) -> Result<T, QueueError> {
        if let Ok(found) = find(&Known { image: self.node.image(), is_confirmed: false }) {
            return Ok(found);
        }
        find(&self.confirmed_metadata(deadline).await?)
    }

    async fn confirmed_metadata(&self, deadline: Deadline) -> Result<Known, RouteError> {
        if !self.node.confirm_image_unpaced(deadline).await {
            return Err(RouteError::MetadataUnavailable);
        }
        Ok(Known { image: self.node.image(), is_confirmed: true })
    }

    /// Finds a queue in a partition that this node leads.
    pub(crate) async fn route(
        &self,
        queue: &QueueRef,
        index: PartitionIndex,
        deadline: Deadline,
    ) -> Result<(Arc<LedPartition>, Arc<QueueRecord>), QueueError> {
        let find = |known: &Known| Ok((queue.find(known)?, known.route(queue.topic, index)?));
        let (record, route) = self.look_up(deadline, find).await?;
        let led = self.wait_for_partition(route.partition, &[queue.id], deadline).await?;
        Ok((led, record))
    }

    /// Returns a partition that this node leads, as soon as these queues exist in it.
    pub(crate) async fn wait_for_partition(
        &self,
        partition: PartitionId,
        queues: &[QueueId],
        deadline: Deadline,
    ) -> Result<Arc<LedPartition>, RouteError> {
        let deadline = deadline.earlier(Deadline::after(&self.node.clock, CATCH_UP_TIMEOUT));
        loop {
            let shard = self.node.image().shard_of(partition).ok_or(RouteError::NotReady)?;
            self.node.led_shard(shard)?;

            let led = self.led.read().get(&partition).cloned();
            if let Some(led) = led
                && led.shard.id() == shard
                && queues.iter().all(|id| led.state().get(*id).is_some())
                && led.knows_time()
            {
                return Ok(led);
            }

            if deadline.is_past(&self.node.clock) {
                return Err(RouteError::NotReady);
            }
            tokio::time::sleep(CATCH_UP_POLL).await;
        }
    }
}

impl QueueRef {
    pub(crate) fn find(&self, known: &Known) -> Result<Arc<QueueRecord>, QueueError> {
        let topic = known
            .image
            .topic_by_id(&self.topic)
            .ok_or_else(|| known.missing_topic_error(self.topic))?;
        topic.check_not_restoring().map_err(RouteError::from)?;
        Ok(Arc::clone(queue::find(topic.name.as_str(), &topic.queues, &self.name, self.id)?))
    }
}
