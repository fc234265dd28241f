//! RPCs between the metadata subsystems of nodes, sent over the side channel of the consensus
//! layer.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use quipu_consensus::Consensus;
use quipu_consensus::encoding::Payload;
use quipu_runtime::{Clock, Deadline};
use quipu_types::{NodeId, ReplicaId, ShardId};

/// The call kinds of this crate are 0x0001 to 0x00FF. Nodes of different releases exchange them, so
/// never reuse a number. 0x0006 is [`quipu_consensus::CALL_BY_ADDRESS`].
///
/// Requests a node's bootstrap status.
pub(crate) const BOOTSTRAP_STATUS: u32 = 0x0001;
/// Requests that the leader of a shard transfer leadership to another replica.
pub(crate) const TRANSFER_LEADER: u32 = 0x0002;
/// Requests replacements for the replicas that a node lost.
pub(crate) const REBUILD: u32 = 0x0003;
/// Requests that the leader of a shard confirm that it still has a quorum.
pub(crate) const CONFIRM_LEADER: u32 = 0x0004;
/// Requests that a node confirm that its indexes of a shard are current enough for a leader.
pub const CONFIRM_INDEXED: u32 = 0x0005;

/// How long a leader waits for its followers to confirm its leadership.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);

/// Registers the handler for leadership transfer requests.
pub(crate) fn serve_transfers(consensus: &Arc<Consensus>) {
    let weak = Arc::downgrade(consensus);
    let handler = move |_from: NodeId, payload: Bytes| transfer(weak.clone(), payload);
    consensus.on_call(TRANSFER_LEADER, Arc::new(handler));
}

/// Handles a leadership transfer request. Holds `Consensus` weakly to avoid a reference cycle,
/// because `Consensus` owns the handler.
async fn transfer(consensus: Weak<Consensus>, payload: Bytes) -> Result<Bytes, String> {
    let (shard, to) =
        <(ShardId, ReplicaId)>::decode(payload).ok_or("the payload is not a transfer")?;
    let consensus = consensus.upgrade().ok_or("the node is shutting down")?;
    let group =
        consensus.group(shard).ok_or_else(|| format!("shard {shard} has no replica here"))?;

    group.transfer_leadership(to).await.map_err(|error| error.to_string())?;
    Ok(Bytes::new())
}

/// Registers the handler that confirms whether a leader on this node still has a quorum.
pub(crate) fn serve_confirmations(consensus: &Arc<Consensus>, clock: &Clock) {
    let weak = Arc::downgrade(consensus);
    let clock = clock.clone();
    let handler =
        move |_from: NodeId, payload: Bytes| confirm(weak.clone(), clock.clone(), payload);
    consensus.on_call(CONFIRM_LEADER, Arc::new(handler));
}

async fn confirm(
    consensus: Weak<Consensus>,
    clock: Clock,
    payload: Bytes,
) -> Result<Bytes, String> {
    let shard = ShardId::decode(payload).ok_or("the payload is not a shard")?;
    let consensus = consensus.upgrade().ok_or("the node is shutting down")?;
    let group =
        consensus.group(shard).ok_or_else(|| format!("shard {shard} has no replica here"))?;

    let deadline = Deadline::after(&clock, CONFIRM_TIMEOUT);
    group.ensure_linearizable(deadline).await.map_err(|error| error.to_string())?;
    Ok(Bytes::new())
}

/// Requests that the leader of a shard confirm its quorum with its followers. The node `without`
/// takes no part in Raft, so it cannot be a member of the quorum that responds.
pub(crate) async fn confirm_majority(
    consensus: &Consensus,
    clock: &Clock,
    shard: ShardId,
    without: NodeId,
    deadline: Deadline,
) -> Result<(), String> {
    let no_majority = |why: &str| {
        format!(
            "no majority of shard {shard} is available without node {without} ({why}): start the \
             other nodes that host it"
        )
    };

    let leader = consensus
        .leader_hint(shard)
        .map(|hint| hint.node)
        .filter(|leader| *leader != without)
        .ok_or_else(|| no_majority("no leader"))?;
    let call_deadline = deadline.earlier(Deadline::after(clock, CONFIRM_TIMEOUT));
    consensus
        .call(leader, CONFIRM_LEADER, shard.encode(), call_deadline)
        .await
        .map_err(|error| no_majority(&error.to_string()))?;
    Ok(())
}
