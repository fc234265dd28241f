//! The permission for lists of streams, which is that for reading them.

use quipu_access::Action;
use quipu_runtime::Deadline;
use quipu_streams::StreamsError;
use quipu_types::PartitionId;
use quipu_types::limits::STREAM_READ_BYTES_MAX;
use quipu_types::stream::{Found, Query};

use super::Caller;
use crate::fetch::{FetchPermit, FetchQuota, Reservation};

impl Caller {
    /// Lists or counts labelled streams. Needs `subscribe`, and is charged like a fetch. Hold the
    /// permit until the response has been sent.
    pub async fn list_streams(
        &self,
        partition: PartitionId,
        query: Query,
        quota: &FetchQuota,
        deadline: Deadline,
    ) -> Result<(Found, FetchPermit), StreamsError> {
        let broker = self.broker();
        self.require_topic(Action::Subscribe, partition.topic).await?;
        let route = broker.streams().route_to_store(partition, deadline).await?;
        let principal = self.principal().as_str();
        let matches = broker.streams().search(&route, query, principal, deadline).await?;

        let reserved_bytes = STREAM_READ_BYTES_MAX.max(route.topic.config.max_batch_bytes);
        let mut permit = FetchPermit::default();
        let reserving = broker.inner.fetch_memory.reserve(quota, &mut permit, reserved_bytes);
        let Ok(Some(Reservation { permits, bytes_max })) =
            deadline.timeout(self.clock(), reserving).await
        else {
            return Err(StreamsError::NoResponseMemory);
        };

        let bytes_max = self.fetch_bytes_max(STREAM_READ_BYTES_MAX.min(bytes_max));
        let (found, bytes) = broker.streams().name(matches, bytes_max, principal, deadline).await?;
        if let Some(permits) = permits {
            permit.grow(permits, bytes.min(reserved_bytes));
        }
        self.charge_read([bytes as u64]);
        self.record_read_offsets(partition, found.streams.iter().map(|it| it.first_offset));
        Ok((found, permit))
    }
}
