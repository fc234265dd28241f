//! Requests for the streams of a store. `quipu-streams` decides a write, and [`crate::produce`]
//! checks and stores its batch.

use quipu_streams::StreamsError;
use quipu_types::{OperationError, PartitionId};

use crate::produce::ProduceError;

/// A read of one stream.
#[derive(Clone, Debug)]
pub struct ReadStream {
    pub partition: PartitionId,
    pub stream: String,
    /// The first revision, or `None` for only the last event.
    pub from: Option<u64>,
    /// Maximum number of events in the page. 0 requests as many as the server allows.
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
