//! The records of one transaction. They are collected before any is sent, so that one request adds
//! all their partitions, and a slow handler does not keep the transaction open.

use std::collections::BTreeSet;
use std::sync::Arc;

use quipu_types::{PartitionId, PartitionIndex};

use super::Producer;
use super::topic::TopicState;
use crate::Result;
use crate::record::NewRecord;
use crate::trace::TraceContext;

/// Collects the events that a step of a [`Pipe`](crate::Pipe) writes. They are kept in memory until
/// the step's handler has returned.
#[derive(Debug)]
pub struct PipeOutput {
    producer: Producer,
    partitions: BTreeSet<PartitionId>,
    records: Vec<(Arc<TopicState>, NewRecord)>,
}

impl PipeOutput {
    pub(crate) fn new(producer: Producer) -> Self {
        Self { producer, partitions: BTreeSet::new(), records: Vec::new() }
    }

    /// Adds an event to the step's transaction. It may be for any topic that is not a store. Its
    /// partition and order are as in [`Producer::publish`]. The call waits only on first use of a
    /// topic, for its lookup.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`, `UNKNOWN_PARTITION`, `KEY_REQUIRED`, [`crate::Error::TooLarge`]. The event is
    /// not added then.
    pub async fn enqueue(&mut self, record: NewRecord) -> Result<()> {
        let record = record.trace_context(&TraceContext::current());
        let topic = self.producer.topic(&record.topic).await?;
        self.producer.handle.check(&topic, &record)?;

        let index = self.producer.handle.buffer_for(&topic, &record)?.partition;
        self.partitions.insert(PartitionId::new(topic.metadata().id, PartitionIndex::new(index)));
        self.records.push((topic, record.partition(index)));
        Ok(())
    }

    pub(crate) fn partitions(&self) -> Vec<PartitionId> {
        self.partitions.iter().copied().collect()
    }

    /// Sends the records, and succeeds only if all of them are stored.
    pub(crate) async fn deliver(self) -> Result<()> {
        let Self { producer, records, .. } = self;
        let delivering = async {
            let mut deliveries = Vec::with_capacity(records.len());
            for (topic, record) in records {
                deliveries.push(producer.enqueue_to(topic, record).await?);
            }
            producer.flush().await?;
            // Check each delivery too, because a flush does not report the batches that had already
            // failed when it began.
            for delivery in deliveries {
                delivery.await?;
            }
            Ok(())
        };

        // Prefer the error that stopped the producer. The records after the first failure only
        // report that the producer is closed.
        delivering
            .await
            .map_err(|error| producer.handle.inbox.stopped_by().cloned().unwrap_or(error))
    }
}
