//! Activating, draining and removing nodes, and moving replicas.

use std::time::Duration;

use quipu_broker::nodes::{MoveView, NodeChange};
use quipu_proto::v1;
use quipu_proto::v1::change_node_request::Change;
use quipu_types::{NodeId, ShardId};

use super::call::{Call, Handled};
use super::methods::Methods;
use super::refusal::Refusal;

/// Adds the handlers of this file.
pub(super) fn register(methods: &mut Methods) {
    methods.unary(change).unary(move_replicas).unary(rebalance);
}

/// Handles a request to change a node.
async fn change(call: Call, request: v1::ChangeNodeRequest) -> Handled<v1::ChangeNodeResponse> {
    let change = match request.change {
        Some(Change::DrainForMs(span)) if request.until_restart => {
            NodeChange::DrainUntilRestart(Duration::from_millis(span))
        }
        Some(_) if request.until_restart => {
            return Err(
                Refusal::malformed("until_restart", "allowed only together with a drain").into()
            );
        }
        Some(Change::DrainForMs(span)) => NodeChange::Drain(Duration::from_millis(span)),
        Some(Change::Activate(_)) => NodeChange::Activate,
        Some(Change::Decommission(_)) => NodeChange::Decommission,
        Some(Change::Replace(_)) => NodeChange::Replace,
        Some(Change::Expel(_)) => NodeChange::Expel,
        Some(Change::Shrink(_)) => NodeChange::Shrink,
        None => return Err(Refusal::malformed("change", "no change is specified").into()),
    };
    let node = NodeId::new(request.node_id);
    call.caller.change_node(node, change, call.deadline).await?;
    Ok(v1::ChangeNodeResponse::default())
}

/// Handles a request to move replicas.
async fn move_replicas(
    call: Call,
    request: v1::MoveReplicasRequest,
) -> Handled<v1::MoveReplicasResponse> {
    let shard = ShardId::new(request.shard);
    let to = request.to_nodes.into_iter().map(NodeId::new).collect();
    call.caller.move_replicas(shard, to, call.deadline).await?;
    Ok(v1::MoveReplicasResponse::default())
}

/// Handles a request to rebalance.
async fn rebalance(call: Call, request: v1::RebalanceRequest) -> Handled<v1::RebalanceResponse> {
    let moves = if request.cancel {
        call.caller.cancel_moves(request.validate_only, call.deadline).await?
    } else {
        call.caller.rebalance(request.at_once, request.validate_only, call.deadline).await?
    };
    Ok(v1::RebalanceResponse { moves: moves.into_iter().map(replica_move).collect(), error: None })
}

/// Converts a move to its protocol message.
pub(super) fn replica_move(view: MoveView) -> v1::ReplicaMove {
    let ids = |nodes: Vec<NodeId>| nodes.into_iter().map(NodeId::get).collect();
    v1::ReplicaMove { shard: view.shard.get(), from_nodes: ids(view.from), to_nodes: ids(view.to) }
}
