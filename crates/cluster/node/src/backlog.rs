//! Applies back-pressure to archived topics before they fill the disk of any replica. A full disk
//! would move leaderships, interrupt backups and stop all other topics.

use quipu_types::{NodeId, OperationError};

use crate::error::RETRY_LATER;
use crate::node::Node;
use crate::route::Route;

/// A write must wait for the archive.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, OperationError)]
#[op(no_effect)]
pub enum BacklogError {
    /// A replica's disk has no space for a larger backlog.
    #[error(
        "the disk of node {node} is nearly full of records that wait for the archive: archived \
         topics reject writes until it has caught up; if this lasts, see `quipu cluster health`"
    )]
    #[op(StorageFull, retry = RETRY_LATER)]
    Full {
        /// The node of the replica.
        node: NodeId,
    },
}

impl Node {
    /// Checks that every live replica has space for more records of an archived topic.
    pub fn check_backlog(&self, route: &Route) -> Result<(), BacklogError> {
        if !route.topic.config.is_archived {
            return Ok(());
        }

        for node in self.image().replica_nodes(route.shard) {
            if self.consensus.is_backlogged(node) {
                return Err(BacklogError::Full { node });
            }
        }
        Ok(())
    }
}
