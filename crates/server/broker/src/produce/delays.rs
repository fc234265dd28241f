//! Checks the due times and tickets in a batch. A batch without them never gets here.

use std::sync::Arc;

use quipu_metadata::{Image, TopicRecord};
use quipu_node::Node;
use quipu_registry::InvalidRecord;
use quipu_types::queue::{InvalidDelay, has_expired_ticket};
use quipu_types::record::RecordsIter;
use quipu_types::{PartitionId, TimestampMs};

use super::ProduceError;

/// Maximum number of records that one rejection names.
const REPORTED_MAX: usize = 100;

/// What the check needs. The limit is computed only when it is used, because that matches the topic
/// against all policies.
#[derive(Clone)]
pub(super) struct DelayCheck {
    pub(super) node: Arc<Node>,
    pub(super) partition: PartitionId,
    pub(super) image: Arc<Image>,
    pub(super) topic: Arc<TopicRecord>,
    pub(super) now: TimestampMs,
}

impl DelayCheck {
    pub(super) fn run(&self, records: RecordsIter) -> Result<(), ProduceError> {
        let lifetime = self.image.effective(&self.topic).lifetime();
        let mut invalid = Vec::new();
        for (record, index) in records.zip(0..) {
            let (_, record) = record.map_err(ProduceError::Record)?;
            let error = match lifetime.check_delay(&record, self.now) {
                Err(error) => error,
                Ok(()) if has_expired_ticket(&record, self.now) && self.may_have_cancelled() => {
                    InvalidDelay::Expired
                }
                Ok(()) => continue,
            };

            let message = format!("topic {}: {error}", self.topic.name);
            invalid.push(InvalidRecord {
                index,
                message,
                event_type: None,
                schema: None,
                path: None,
            });
            if invalid.len() == REPORTED_MAX {
                break;
            }
        }
        if invalid.is_empty() { Ok(()) } else { Err(ProduceError::InvalidDelays(invalid)) }
    }

    /// A node without a replica redirects the batch.
    fn may_have_cancelled(&self) -> bool {
        let shard = self.image.shard_of(self.partition).and_then(|id| self.node.shards.get(id));
        let handle = shard.and_then(|shard| shard.partition(self.partition));
        handle.is_some_and(|handle| handle.queues().borrow().may_have_cancelled())
    }
}
