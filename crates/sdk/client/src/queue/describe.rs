//! The state of queues, collected from the leaders of their partitions.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quipu_proto::v1::{self, Queue, QueuePartition};
use tokio::time::{Instant, sleep, timeout_at};

use super::calls::{Queues, find_queue, is_permanent};
use crate::call::Target;
use crate::{Result, backoff};

/// How long the nodes are queried for a partition that no leader has described yet. It is long
/// enough for an election.
const LEADERS_TIMEOUT: Duration = Duration::from_secs(3);

/// A queue and its state.
#[derive(Clone, Debug, PartialEq)]
pub struct QueueDescription {
    /// Its name and settings.
    pub queue: Queue,
    /// The partitions whose leaders responded, by index.
    pub partitions: Vec<QueuePartition>,
    /// The indexes of the partitions whose leaders did not respond. [`Self::sum`] does not count
    /// their records.
    pub unavailable: Vec<u32>,
}

impl QueueDescription {
    /// Adds up a count of the partitions: `.sum(|it| it.locked)`.
    pub fn sum(&self, count: impl Fn(&QueuePartition) -> u64) -> u64 {
        self.partitions.iter().map(count).sum()
    }

    /// The number of records that are not settled yet.
    #[must_use]
    pub fn unsettled(&self) -> u64 {
        self.sum(|it| it.backlog + it.ready + it.locked + it.delayed + it.retrying + it.blocked)
    }

    fn without_state(queue: &Queue) -> Self {
        Self {
            queue: queue.clone(),
            partitions: Vec::new(),
            unavailable: (0..queue.partitions).collect(),
        }
    }

    fn add(&mut self, partition: QueuePartition) {
        if let Ok(index) = self.unavailable.binary_search(&partition.partition) {
            self.unavailable.remove(index);
        }
        match self.partitions.binary_search_by_key(&partition.partition, |it| it.partition) {
            Ok(index) => self.partitions[index] = partition,
            Err(index) => self.partitions.insert(index, partition),
        }
    }
}

impl Queues {
    /// The state of the queues that the caller may describe. It includes their oldest entries only
    /// if both `topic` and `name` are given.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`, `DENIED`; `UNKNOWN_QUEUE` if both are given. A node that does not respond
    /// causes no error: see [`QueueDescription::unavailable`].
    pub async fn describe(
        &self,
        topic: Option<&str>,
        name: Option<&str>,
    ) -> Result<Vec<QueueDescription>> {
        let mut queues = self.list(topic, name).await?;
        if let Some((topic, name)) = topic.zip(name) {
            // Fail if the queue does not exist.
            find_queue(&queues, topic, name)?;
        }
        // Omit the queues whose state the caller may not see. A queue that was requested by name is
        // kept, so that the nodes report the missing permission.
        queues.retain(|queue| name.is_some() || !queue.is_state_hidden);

        let mut descriptions = Vec::new();
        // A request names either one topic or all topics. If `topic` is an alias, each of its
        // topics therefore needs a request of its own.
        for queues in queues.chunk_by(|a, b| topic.is_none() || a.topic == b.topic) {
            let request = v1::DescribeQueuesRequest {
                topic: if topic.is_some() { queues[0].topic.clone() } else { String::new() },
                name: name.unwrap_or_default().to_owned(),
                timeout_ms: 0,
            };
            descriptions.extend(Box::pin(self.query_nodes(queues, &request)).await?);
        }
        Ok(descriptions)
    }

    /// Queries every node until each partition is described, or the time has passed.
    async fn query_nodes(
        &self,
        queues: &[Queue],
        request: &v1::DescribeQueuesRequest,
    ) -> Result<Vec<QueueDescription>> {
        let mut descriptions: BTreeMap<_, _> = queues
            .iter()
            .map(|queue| (queue.queue_id, QueueDescription::without_state(queue)))
            .collect();

        let query = |node, attempts| async move {
            if attempts > 0 {
                sleep(backoff::pause(attempts, Duration::ZERO)).await;
            }
            (node, attempts + 1, self.shared.once(Target::Only(node), request.clone()).await)
        };
        let mut calls: FuturesUnordered<_> =
            self.shared.view.load().nodes.keys().map(|node| query(*node, 0)).collect();
        let deadline = Instant::now() + LEADERS_TIMEOUT;

        while descriptions.values().any(|it| !it.unavailable.is_empty()) {
            let Ok(Some((node, attempts, result))) = timeout_at(deadline, calls.next()).await
            else {
                self.shared.want_refresh();
                break;
            };
            match result {
                Ok((response, _)) => {
                    for partition in response.partitions {
                        if let Some(description) = descriptions.get_mut(&partition.queue_id) {
                            description.add(partition);
                        }
                    }
                }
                Err(error) if is_permanent(&error) => return Err(error),
                // The node is queried again. Until it responds, its partitions are unavailable.
                Err(_) => {}
            }
            calls.push(query(node, attempts));
        }

        Ok(queues.iter().filter_map(|it| descriptions.remove(&it.queue_id)).collect())
    }
}
