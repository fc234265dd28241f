//! Errors of the calls for streams.

use quipu_indexes::IndexError;
use quipu_node::error::{RETRY_LATER, RETRY_SOON, RouteError};
use quipu_types::OperationError;
use quipu_types::stream::StreamError;

/// A failure to decide about a write, or to read a stream.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, OperationError)]
#[op(no_effect)]
pub enum StreamsError {
    #[error(transparent)]
    Route(#[from] RouteError),
    #[error(transparent)]
    Rejected(#[from] StreamError),
    #[error(transparent)]
    Index(#[from] IndexError),
    #[error("no quorum of replicas confirmed the partition's leader in time")]
    #[op(LeadershipLost, retry = RETRY_SOON)]
    Unconfirmed,
    #[error("the deadline passed while the call waited for earlier calls or for the leader's disk")]
    #[op(DeadlineExceeded, retry = RETRY_SOON)]
    Deadline,
    #[error("no memory for a response became free before the deadline: read the earlier responses")]
    #[op(Overloaded, retry = RETRY_LATER)]
    NoResponseMemory,
}
