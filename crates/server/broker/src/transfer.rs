//! Transfers the leadership of a shard to another node.

use quipu_consensus::{CallError, TransferError};
use quipu_metadata::Image;
use quipu_node::{Node, Payload, calls};
use quipu_runtime::Deadline;
use quipu_types::{Effect, ErrorCode, NodeId, Retry, ShardId};

use crate::Broker;
use crate::error::{
    OperationError, RETRY_LATER, RETRY_SOON, not_leader, not_leader_code, not_leader_fields,
    not_leader_retry,
};

/// The reason why a leadership transfer failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferLeaderError {
    /// There is no such shard.
    #[error("there is no shard {shard}")]
    UnknownShard {
        /// The requested shard.
        shard: ShardId,
    },
    /// The node has no voting replica of the shard.
    #[error("node {node} has no voting replica of shard {shard}")]
    NoReplica {
        /// The shard.
        shard: ShardId,
        /// The requested node.
        node: NodeId,
    },
    /// The Raft group did not perform the transfer.
    #[error("{}", group_message(.0))]
    Group(TransferError),
    /// The shard's leader is another node, and the request to it failed.
    #[error("send the request to node {node}, the shard's leader: {source}")]
    Call {
        /// The leader.
        node: NodeId,
        /// What went wrong.
        source: CallError,
    },
}

fn group_message(error: &TransferError) -> String {
    if let TransferError::NotLeader { leader } = error {
        not_leader(*leader)
    } else {
        error.to_string()
    }
}

impl OperationError for TransferLeaderError {
    fn classify(&self) -> (ErrorCode, Effect, Retry) {
        match self {
            Self::UnknownShard { .. }
            | Self::NoReplica { .. }
            | Self::Group(TransferError::NotVoter(_)) => {
                (ErrorCode::Malformed, Effect::None, Retry::Never)
            }
            Self::Group(TransferError::NotLeader { leader }) => {
                (not_leader_code(*leader), Effect::None, not_leader_retry(*leader))
            }
            Self::Group(TransferError::NotAlive(_) | TransferError::Behind { .. }) => {
                (ErrorCode::NotEnoughReplicas, Effect::None, Retry::After(RETRY_LATER))
            }
            Self::Group(TransferError::TimedOut(_)) => {
                (ErrorCode::DeadlineExceeded, Effect::Unknown, Retry::After(RETRY_SOON))
            }
            Self::Group(TransferError::Stopped) => {
                (ErrorCode::Stopping, Effect::None, Retry::After(RETRY_LATER))
            }
            Self::Call { source, .. } => {
                let code = match source {
                    CallError::Deadline => ErrorCode::DeadlineExceeded,
                    CallError::Refused(_) => ErrorCode::NotEnoughReplicas,
                    CallError::Unreachable { .. }
                    | CallError::Lost { .. }
                    | CallError::NoHandler { .. } => ErrorCode::LeaderUnknown,
                };
                (code, source.effect(), Retry::After(RETRY_LATER))
            }
        }
    }

    fn fields(&self) -> Vec<(&'static str, String)> {
        match self {
            Self::UnknownShard { shard } => {
                vec![("field", "shard".to_owned()), ("shard", shard.to_string())]
            }
            Self::NoReplica { shard, node } => vec![
                ("field", "to_node".to_owned()),
                ("shard", shard.to_string()),
                ("node", node.to_string()),
            ],
            Self::Group(TransferError::NotLeader { leader }) => not_leader_fields(*leader),
            Self::Group(TransferError::Behind { entries, .. }) => {
                vec![("entries", entries.to_string())]
            }
            Self::Group(
                TransferError::NotVoter(_)
                | TransferError::NotAlive(_)
                | TransferError::TimedOut(_)
                | TransferError::Stopped,
            ) => Vec::new(),
            Self::Call { node, .. } => vec![("node", node.to_string())],
        }
    }
}

impl Broker {
    /// Transfers the leadership of a shard to a node, forwarding the request to the current leader
    /// if necessary. Succeeds if that node is already the leader.
    ///
    /// # Errors
    /// [`TransferLeaderError`]. The leader then stays the same, or an election chooses a new one.
    pub(crate) async fn transfer_leader(
        &self,
        shard: ShardId,
        node: NodeId,
        deadline: Deadline,
    ) -> Result<(), TransferLeaderError> {
        let image = self.image();
        if shard != ShardId::METADATA && !image.shards.contains_key(&shard) {
            return Err(TransferLeaderError::UnknownShard { shard });
        }
        if !self.may_lead(&image, shard, node) {
            return Err(TransferLeaderError::NoReplica { shard, node });
        }
        match transfer_own(&self.node, shard, node).await {
            Err(TransferLeaderError::Group(TransferError::NotLeader { leader: Some(leader) }))
                if leader != self.node.id =>
            {
                if leader == node {
                    return Ok(());
                }
                let payload = (shard, node).encode();
                let consensus = &self.node.consensus;
                let call = consensus.call(leader, calls::TRANSFER_LEADER, payload, deadline);
                let called = call.await.map(drop);
                called.map_err(|source| TransferLeaderError::Call { node: leader, source })
            }
            answered => answered,
        }
    }

    /// Whether a node has a replica of the shard, as far as this node knows.
    fn may_lead(&self, image: &Image, shard: ShardId, node: NodeId) -> bool {
        let members = match self.node.consensus.group(shard) {
            Some(group) => group.members().into_iter().map(|member| member.node).collect(),
            None => Vec::new(),
        };
        members.contains(&node)
            || image.replica_nodes(shard).contains(&node)
            // A node without a replica of the metadata group does not know that group's members.
            || (shard == ShardId::METADATA && members.is_empty())
    }
}

/// Transfers the leadership of a shard that this node leads.
pub(crate) async fn transfer_own(
    local: &Node,
    shard: ShardId,
    node: NodeId,
) -> Result<(), TransferLeaderError> {
    let not_leader = || {
        let leader = local.leader_elsewhere(shard);
        TransferLeaderError::Group(TransferError::NotLeader { leader })
    };
    let group = local.consensus.group(shard).ok_or_else(not_leader)?;
    if group.leadership().is_none() {
        return Err(not_leader());
    }
    if node == local.id {
        return Ok(());
    }
    let members = group.members();
    let successor = members.iter().find(|member| member.node == node && member.is_voter);
    let successor = successor.ok_or(TransferLeaderError::NoReplica { shard, node })?;
    let transferred = group.transfer_leadership(successor.replica).await;
    transferred.map_err(TransferLeaderError::Group)
}
