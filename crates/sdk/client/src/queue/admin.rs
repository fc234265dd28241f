//! Creates, changes, lists and deletes queues.

use std::collections::BTreeMap;

use quipu_proto::Rpc;
use quipu_proto::v1::{self, Queue};
use quipu_types::ErrorCode;

use super::calls::{Queues, find_queue};
use crate::reader::bounds::{self, RequestedRange};
use crate::{End, Result, Start, clock};

/// A queue to be declared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewQueue {
    /// Its topic, or an alias.
    pub topic: String,
    /// Its name.
    pub name: String,
    /// The settings that the user gave. The others have the server's defaults.
    pub settings: BTreeMap<String, String>,
    /// The first record that it delivers in each partition.
    pub start: Start,
    /// Whether to create it even if it was deleted.
    pub may_recreate: bool,
}

impl NewQueue {
    /// A queue with the default settings, which starts at the earliest record.
    #[must_use]
    pub fn new(topic: impl Into<String>, name: impl Into<String>) -> Self {
        let topic = topic.into();
        let name = name.into();
        Self { topic, name, settings: BTreeMap::new(), start: Start::Earliest, may_recreate: false }
    }

    /// Sets a setting: `.set("order", "key")`.
    #[must_use]
    pub fn set(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.settings.insert(key.into(), value.into());
        self
    }

    /// Sets the first record.
    #[must_use]
    pub fn start(self, start: Start) -> Self {
        Self { start, ..self }
    }

    /// Creates the queue even if it was deleted. A service should not set this: its restart would
    /// undo the deletion, and handle the records again.
    #[must_use]
    pub fn may_recreate(self, may_recreate: bool) -> Self {
        Self { may_recreate, ..self }
    }
}

/// The result of [`Queues::declare`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Declared {
    /// The queue, with the settings that are in effect.
    pub queue: Queue,
    /// Whether this call created it.
    pub is_new: bool,
    /// What the user should be told: each given setting that the existing queue does not have.
    pub warnings: Vec<String>,
}

impl Queues {
    /// Makes the calls that declare, alter, revise, reset, purge and delete a queue check their
    /// request without changing anything.
    #[must_use]
    pub fn validate_only(self, validate_only: bool) -> Self {
        Self { validate_only, ..self }
    }

    /// Creates a queue if it is missing. An existing queue keeps its settings and its position. For
    /// an alias, it declares a queue on each topic and returns the last.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`, `INVALID_QUEUE`; `QUEUE_CONFLICT` if the topic is compacted, or the queue
    /// exists with another `order` or other `types`; `QUEUE_DELETED`.
    pub async fn declare(&self, queue: NewQueue) -> Result<Declared> {
        let NewQueue { topic, name, settings, start, may_recreate } = queue;
        let mut declared = Declared::default();
        let topics = self.shared.topics_of(&topic).await?;
        for topic in topics.iter() {
            // Only a new queue needs start offsets. Finding them needs every leader, and a service
            // must be able to restart while one is missing.
            let needs_offsets =
                start != Start::Earliest && self.look_up(topic, &name).await?.queues.is_empty();
            let start = if needs_offsets { start } else { Start::Earliest };
            let request = v1::DeclareQueueRequest {
                topic: topic.to_string(),
                name: name.clone(),
                settings: settings.clone(),
                start_offsets: self.start_offsets(topic, start).await?,
                validate_only: self.validate_only,
                timeout_ms: 0,
                may_recreate,
            };

            let response = match self.send_change("declare", &name, request).await {
                // An earlier topic of an alias needs no queue once its records are settled.
                Err(error)
                    if error.code() == Some(ErrorCode::QueueDeleted)
                        && topics.last() != Some(topic) =>
                {
                    continue;
                }
                result => result?,
            };
            declared.queue = find_queue(response.queue.as_slice(), topic, &name)?;
            declared.is_new = response.is_new;
            declared.warnings.extend(response.warnings);
        }
        Ok(declared)
    }

    /// Changes the given settings of a queue.
    ///
    /// # Errors
    /// `UNKNOWN_QUEUE`, `INVALID_QUEUE`; `QUEUE_CONFLICT` for `order` and `types`.
    pub async fn alter(
        &self,
        topic: &str,
        name: &str,
        settings: BTreeMap<String, String>,
    ) -> Result<Queue> {
        let request = v1::AlterQueueRequest {
            topic: topic.to_owned(),
            name: name.to_owned(),
            settings,
            validate_only: self.validate_only,
            timeout_ms: 0,
        };
        let response = self.send_change("change", name, request).await?;
        find_queue(response.queue.as_slice(), topic, name)
    }

    /// Deletes a queue. Its records stay in the topic. Only a declaration with
    /// [`NewQueue::may_recreate()`] creates it again.
    ///
    /// # Errors
    /// `UNKNOWN_QUEUE`.
    pub async fn delete(&self, topic: &str, name: &str) -> Result<()> {
        let request = v1::DeleteQueueRequest {
            topic: topic.to_owned(),
            name: name.to_owned(),
            validate_only: self.validate_only,
            timeout_ms: 0,
        };
        self.send_change("delete", name, request).await.map(drop)
    }

    /// The queues that the caller may see, optionally only those of a topic or an alias, and only
    /// those with a name.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`.
    pub async fn list(&self, topic: Option<&str>, name: Option<&str>) -> Result<Vec<Queue>> {
        let topic = topic.unwrap_or_default();
        let name = name.unwrap_or_default();
        // The name is tried as a topic first, because looking up an alias needs a permission.
        let error = match self.look_up(topic, name).await {
            Err(error) if error.is_not_found() || error.code() == Some(ErrorCode::InvalidAlias) => {
                error
            }
            result => return Ok(result?.queues),
        };

        // If the name is not an alias either, the first error is the one to report.
        let Ok(topics) = self.shared.topics_of(topic).await else { return Err(error) };
        let mut queues = Vec::new();
        for topic in topics.iter() {
            queues.extend(self.look_up(topic, name).await?.queues);
        }
        Ok(queues)
    }

    /// One queue. For an alias, it is the queue of the last topic that has a queue with this name.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`, `UNKNOWN_QUEUE`.
    pub async fn get(&self, topic: &str, name: &str) -> Result<Queue> {
        find_queue(&self.list(Some(topic), Some(name)).await?, topic, name)
    }

    /// The queues with this name on a topic, or on the topics of an alias. A topic that was
    /// appended to the alias gets a queue with the settings of the one before it.
    pub(super) async fn resolve(&self, source: &str, name: &str) -> Result<Vec<Queue>> {
        let mut queues = Vec::new();
        // The queues for the topics after the last topic that has the queue.
        let mut missing_queues = Vec::new();
        for topic in self.shared.topics_of(source).await?.iter() {
            match self.cached_queue(topic, name).await {
                Err(error) if error.code() == Some(ErrorCode::UnknownQueue) => {
                    missing_queues.push(NewQueue::new(&**topic, name));
                }
                Err(error) => return Err(error),
                Ok(queue) => {
                    queues.push(queue);
                    missing_queues.clear();
                }
            }
        }

        let settings = find_queue(&queues, source, name)?.settings;
        for new_queue in missing_queues {
            let declared =
                self.declare(NewQueue { settings: settings.clone(), ..new_queue }).await?;
            queues.push(declared.queue);
        }
        Ok(queues)
    }

    async fn send_change<Q: Rpc>(&self, verb: &str, name: &str, request: Q) -> Result<Q::Response> {
        let result = Box::pin(self.shared.call(format!("{verb} queue {name:?}"), request)).await;
        self.shared.queues.clear();
        result
    }

    pub(super) async fn start_offsets(
        &self,
        topic: &str,
        start: Start,
    ) -> Result<BTreeMap<u32, u64>> {
        if start == Start::Earliest {
            return Ok(BTreeMap::new());
        }
        let topic = self.shared.current_topic(topic).await?;
        let range = RequestedRange { start, end: End::Never, now: clock::wall() };
        let ranges = (0..topic.partitions()).map(|index| (index, range)).collect();
        let bounds_by_partition = bounds::find(&self.shared, &topic, ranges).await?;
        Ok(bounds_by_partition.into_iter().map(|(index, bounds)| (index, bounds.start)).collect())
    }
}
