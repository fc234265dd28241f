//! Reads the start and the end of a partition on its leader.

use quipu_consensus::ReadIndexError;
use quipu_runtime::Deadline;
use quipu_types::{OperationError, PartitionId, Progress};

use crate::Node;
use crate::error::{RETRY_LATER, RETRY_SOON, RouteError, not_leader};

/// The reason why the bounds of a partition could not be confirmed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, OperationError)]
#[op(no_effect)]
pub enum BoundsError {
    /// The request could not be routed to the partition's leader.
    #[error(transparent)]
    Route(#[from] RouteError),
    /// Leadership could not be confirmed.
    #[error("{}", confirm_message(.0))]
    #[op(ReadIndexError::NotLeader { leader } => as not_leader(*leader))]
    #[op(ReadIndexError::NoQuorum => LeadershipLost, retry = RETRY_SOON)]
    #[op(ReadIndexError::Deadline => DeadlineExceeded, retry = RETRY_SOON)]
    #[op(ReadIndexError::Stopped => Stopping, retry = RETRY_LATER)]
    Unconfirmed(ReadIndexError),
}

fn confirm_message(error: &ReadIndexError) -> String {
    match error {
        ReadIndexError::NotLeader { leader } => not_leader(*leader).to_string(),
        ReadIndexError::NoQuorum | ReadIndexError::Deadline | ReadIndexError::Stopped => {
            format!("confirm leadership: {error}")
        }
    }
}

impl Node {
    /// The bounds of a partition that this node leads, confirmed by a quorum.
    pub async fn own_bounds(
        &self,
        partition: PartitionId,
        deadline: Deadline,
    ) -> Result<Progress, BoundsError> {
        let known = self.image_with_partitions(std::iter::once(partition), deadline).await;
        let route = known.route(partition.topic, partition.index)?;
        let shard = self.led_shard(route.shard)?;
        shard.group().ensure_linearizable(deadline).await.map_err(BoundsError::Unconfirmed)?;
        // Look the partition up only after leadership is confirmed, so that no bounds are returned
        // for a partition that has moved in the meantime.
        Ok(route.find(&shard)?.progress())
    }
}
