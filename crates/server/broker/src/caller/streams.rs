//! The permissions for streams, which are those of their store.

use std::sync::Arc;

use quipu_access::{AccessError, Action};
use quipu_partition::AppendRefused;
use quipu_runtime::Deadline;
use quipu_shard::AppendError;
use quipu_streams::{Decision, StreamsError};
use quipu_types::erasure::KeyHashes;
use quipu_types::stream::{Appended, Page, Write, page_bytes_max};
use quipu_types::{Acks, PartitionId};

use super::Caller;
use super::audit::{AdminCall, Refusable};
use crate::fetch::{FetchPermit, FetchQuota, Reservation};
use crate::produce::{ProduceCommand, ProduceEntry, ProduceError};
use crate::streams::{ReadStream, WriteError};

impl Refusable for WriteError {
    fn refused(error: AccessError) -> Self {
        StreamsError::Route(error.into()).into()
    }
}

impl Caller {
    /// Appends to a stream, which needs `publish`, or deletes it, which needs `delete`. Dropping the
    /// future does not cancel a write that is queued.
    pub async fn write_stream(
        &self,
        partition: PartitionId,
        write: Write,
        deadline: Deadline,
    ) -> Result<Appended, WriteError> {
        let action = if write.is_deletion() { Action::Delete } else { Action::Publish };
        self.require_topic(action, partition.topic).await.map_err(StreamsError::from)?;

        let write = Arc::new(write.by(self.principal().as_str()));
        let writing = Box::pin(self.decide_and_append(partition, &write, deadline));
        if !write.is_deletion() {
            return writing.await;
        }

        let store = self.broker().topic_name(&partition.topic);
        let call =
            AdminCall::new("DeleteStream", action, store.as_ref().map_or("", |it| it.as_str()));
        // The stream's name is a key, and nothing can be erased from the audit log.
        let hash = KeyHashes::new(partition.topic.to_bytes(), [write.stream()]);
        let detail = serde_json::to_string(&hash).expect("hashes are stored as JSON");
        self.audited(call.detail(detail).hide_message(), writing).await
    }

    /// Checks a write against the stream's current state, and appends it on the condition that no
    /// conflicting write is applied in between. Starts over if one is. The loop ends because the
    /// check fails after the deadline.
    pub(super) async fn decide_and_append(
        &self,
        id: PartitionId,
        write: &Arc<Write>,
        deadline: Deadline,
    ) -> Result<Appended, WriteError> {
        let broker = self.broker();
        let begun = self.clock().monotonic();
        let PartitionId { topic, index: partition } = id;

        loop {
            let route = broker.streams().route(id, write.stream(), deadline).await?;
            let (head, headers, check, _lock) =
                match broker.streams().decide(&route, write, deadline).await? {
                    Decision::Duplicate(earlier) => return Ok(earlier),
                    Decision::Propose { head, headers, check, lock } => {
                        (head, headers, check, lock)
                    }
                };

            let now = broker.node.cluster_time();
            let batch = write.batch_with(head, now, &headers).map_err(StreamsError::from)?;
            let entries =
                vec![ProduceEntry { topic, partition, batch, corrects_max_timestamp: false }];
            let command = ProduceCommand { acks: Acks::Quorum, deadline, begun, entries };
            let mut admitted = broker.admit(command).await?.only_if(check);
            self.hide_schemas(admitted.invalid_records());

            match self.produce_audited(admitted).swap_remove(0).await {
                Ok(produced) => {
                    let offset = produced.base_offset.expect("a committed batch has an offset");
                    return Ok(write.stored(head, offset));
                }
                // A write to a stream of the same slot was applied after the check, so check again.
                Err(ProduceError::Append(AppendError::Refused(AppendRefused::SlotChanged))) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Reads a page of a stream. Needs `subscribe`, and is charged like a fetch. Hold the permit until
    /// the response has been sent.
    pub async fn read_stream(
        &self,
        request: &ReadStream,
        quota: &FetchQuota,
        deadline: Deadline,
    ) -> Result<(Page, FetchPermit), StreamsError> {
        let broker = self.broker();
        let &ReadStream { partition, ref stream, from, max } = request;
        self.require_topic(Action::Subscribe, partition.topic).await?;
        let route = broker.streams().route(partition, stream, deadline).await?;
        let principal = self.principal().as_str();
        let located = broker.streams().locate(&route, stream, from, max, deadline).await?;
        broker.streams().preload_events(&located, principal, deadline).await?;

        let page_bytes = page_bytes_max(located.event_count());
        // A page has its first event even if that exceeds the page size, so reserve memory for the
        // largest batch that the topic allows.
        let reserved_bytes = page_bytes.max(route.topic.config.max_batch_bytes);
        let memory = &broker.inner.fetch_memory;
        let mut permit = FetchPermit::default();
        let reserving = memory.reserve(quota, &mut permit, reserved_bytes);
        let Ok(Some(Reservation { permits, bytes_max })) =
            deadline.timeout(self.clock(), reserving).await
        else {
            return Err(StreamsError::NoResponseMemory);
        };

        let bytes_max = self.fetch_bytes_max(page_bytes.min(bytes_max));
        let (page, bytes) = broker.streams().load(located, bytes_max, principal, deadline).await?;
        if let Some(permits) = permits {
            permit.grow(permits, bytes);
        }
        self.charge_read([bytes as u64]);
        self.record_read_offsets(partition, page.events.iter().map(|(offset, _)| *offset));
        Ok((page, permit))
    }
}
