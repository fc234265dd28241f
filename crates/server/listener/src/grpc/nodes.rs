//! Activating, draining and removing nodes, and moving replicas.

use std::time::Duration;

use quipu_broker::nodes::{MoveView, NodeChange};
use quipu_proto::v1;
use quipu_proto::v1::change_node_request::Change;
use quipu_types::{NodeId, ShardId};

use super::context::Context;
use super::error_map;
use super::refusal::Refusal;

/// Handles a request to change a node.
pub(super) async fn change(
    context: Context,
    request: v1::ChangeNodeRequest,
) -> Result<v1::ChangeNodeResponse, Refusal> {
    let change = match request.change {
        Some(Change::DrainForMs(span)) if request.until_restart => {
            NodeChange::DrainUntilRestart(Duration::from_millis(span))
        }
        Some(_) if request.until_restart => {
            return Err(Refusal::malformed("until_restart", "allowed only together with a drain"));
        }
        Some(Change::DrainForMs(span)) => NodeChange::Drain(Duration::from_millis(span)),
        Some(Change::Activate(_)) => NodeChange::Activate,
        Some(Change::Decommission(_)) => NodeChange::Decommission,
        Some(Change::Replace(_)) => NodeChange::Replace,
        Some(Change::Expel(_)) => NodeChange::Expel,
        Some(Change::Shrink(_)) => NodeChange::Shrink,
        None => return Err(Refusal::malformed("change", "no change is specified")),
    };
    let deadline = context.deadline(request.timeout_ms);
    let node = NodeId::new(request.node_id);
    let changed = context.caller.change_node(node, change, deadline).await;
    Ok(v1::ChangeNodeResponse { error: changed.err().map(|error| error_map::error(&error)) })
}

/// Handles a request to move replicas.
pub(super) async fn move_replicas(
    context: Context,
    request: v1::MoveReplicasRequest,
) -> Result<v1::MoveReplicasResponse, Refusal> {
    let deadline = context.deadline(request.timeout_ms);
    let shard = ShardId::new(request.shard);
    let to = request.to_nodes.into_iter().map(NodeId::new).collect();
    let moved = context.caller.move_replicas(shard, to, deadline).await;
    Ok(v1::MoveReplicasResponse { error: moved.err().map(|error| error_map::error(&error)) })
}

/// Handles a request to rebalance.
pub(super) async fn rebalance(
    context: Context,
    request: v1::RebalanceRequest,
) -> Result<v1::RebalanceResponse, Refusal> {
    let deadline = context.deadline(request.timeout_ms);
    let planned = if request.cancel {
        context.caller.cancel_moves(request.validate_only, deadline).await
    } else {
        context.caller.rebalance(request.at_once, request.validate_only, deadline).await
    };
    Ok(match planned {
        Ok(moves) => {
            let moves = moves.into_iter().map(replica_move).collect();
            v1::RebalanceResponse { moves, error: None }
        }
        Err(error) => {
            v1::RebalanceResponse { moves: Vec::new(), error: Some(error_map::error(&error)) }
        }
    })
}

/// Converts a move to its protocol message.
pub(super) fn replica_move(view: MoveView) -> v1::ReplicaMove {
    let ids = |nodes: Vec<NodeId>| nodes.into_iter().map(NodeId::get).collect();
    v1::ReplicaMove { shard: view.shard.get(), from_nodes: ids(view.from), to_nodes: ids(view.to) }
}
