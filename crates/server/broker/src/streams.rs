//! Requests for the streams of a store. `quipu-streams` decides a write, and [`crate::produce`]
//! checks and stores its batch.

use std::iter::once;

use quipu_node::Route;
use quipu_runtime::Deadline;
use quipu_streams::StreamsError;
use quipu_types::stream::{self, StreamError};
use quipu_types::{OperationError, PartitionId};

use crate::Broker;
use crate::produce::ProduceError;

/// A read of one stream.
#[derive(Clone, Debug)]
pub struct ReadStream {
    pub partition: PartitionId,
    pub stream: String,
    /// The first revision, or `None` for only the last event.
    pub from: Option<u64>,
    /// The maximum number of events. 0 means the limit.
    pub max: u32,
}

/// The reason why an append or a deletion was not acknowledged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, OperationError)]
pub enum WriteError {
    #[error(transparent)]
    Decision(#[from] StreamsError),
    #[error(transparent)]
    Produce(#[from] ProduceError),
}

impl Broker {
    /// Finds a partition, and checks that it belongs to a store and is the place of the stream.
    pub(crate) async fn route_stream(
        &self,
        partition: PartitionId,
        name: &str,
        deadline: Deadline,
    ) -> Result<Route, StreamsError> {
        let known = self.node.image_with_partitions(once(partition), deadline).await;
        let route = known.route(partition.topic, partition.index)?;
        if !route.topic.config.is_store {
            return Err(StreamError::NotAStore { topic: route.topic.name.to_string() }.into());
        }
        // A store never gains partitions.
        stream::check_place(name, partition.index.get(), route.topic.partitions_first)?;
        Ok(route)
    }
}
