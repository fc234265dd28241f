//! RPCs between the metadata subsystems of nodes, sent over the side channel of the consensus
//! layer.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use quipu_consensus::Consensus;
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
/// Requests that a node confirm that it could serve a shard's streams if it were the leader.
pub const CONFIRM_INDEXED: u32 = 0x0005;

/// How long a leader waits for its followers to confirm its leadership.
const CONFIRM_WAIT: Duration = Duration::from_secs(3);

/// Registers the handler for leadership transfer requests.
pub(crate) fn serve_transfers(consensus: &Arc<Consensus>) {
    let weak = Arc::downgrade(consensus);
    let handler = move |_from: NodeId, payload: Bytes| transfer(weak.clone(), payload);
    consensus.on_call(TRANSFER_LEADER, Arc::new(handler));
}

/// Handles a leadership transfer request. Holds `Consensus` weakly to avoid a reference cycle,
/// because `Consensus` owns the handler.
async fn transfer(consensus: Weak<Consensus>, payload: Bytes) -> Result<Bytes, String> {
    let (shard, to) = decode_transfer(&payload).ok_or("the payload is not a transfer")?;
    let consensus = consensus.upgrade().ok_or("the node is shutting down")?;
    let group = consensus.group(shard);
    let group = group.ok_or_else(|| format!("shard {shard} has no replica here"))?;
    let transferred = group.transfer_leadership(to).await;
    transferred.map(|()| Bytes::new()).map_err(|error| error.to_string())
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
    let shard = decode_shard(&payload).ok_or("the payload is not a shard")?;
    let consensus = consensus.upgrade().ok_or("the node is shutting down")?;
    let group = consensus.group(shard);
    let group = group.ok_or_else(|| format!("shard {shard} has no replica here"))?;

    let deadline = Deadline::after(&clock, CONFIRM_WAIT);
    let confirmed = group.ensure_linearizable(deadline).await;
    confirmed.map(|()| Bytes::new()).map_err(|error| error.to_string())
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
    let none = |why: &str| {
        format!(
            "no majority of shard {shard} is available without node {without} ({why}): start the \
             other nodes that host it"
        )
    };

    let leader = consensus.leader_hint(shard).map(|hint| hint.node);
    let leader = leader.filter(|leader| *leader != without).ok_or_else(|| none("no leader"))?;
    let wait = deadline.earlier(Deadline::after(clock, CONFIRM_WAIT));
    let confirmed = consensus.call(leader, CONFIRM_LEADER, encode_shard(shard), wait).await;
    confirmed.map(drop).map_err(|error| none(&error.to_string()))
}

/// Encodes a shard id, big-endian.
pub(crate) fn encode_shard(shard: ShardId) -> Bytes {
    Bytes::copy_from_slice(&shard.get().to_be_bytes())
}

fn decode_shard(bytes: &[u8]) -> Option<ShardId> {
    Some(ShardId::new(u32::from_be_bytes(bytes.try_into().ok()?)))
}

/// Encodes a transfer request as shard id and replica id, big-endian.
pub(crate) fn encode_transfer(shard: ShardId, to: ReplicaId) -> Bytes {
    let mut bytes = BytesMut::with_capacity(12);
    bytes.put_u32(shard.get());
    bytes.put_u64(to.get());
    bytes.freeze()
}

fn decode_transfer(bytes: &[u8]) -> Option<(ShardId, ReplicaId)> {
    let (shard, to) = bytes.split_at_checked(4)?;
    let shard = u32::from_be_bytes(shard.try_into().ok()?);
    let to = u64::from_be_bytes(to.try_into().ok()?);
    Some((ShardId::new(shard), ReplicaId::new(to)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transfer_round_trips_and_other_lengths_are_rejected() {
        let transfer = (ShardId::new(7), ReplicaId::new(1 << 40));
        let bytes = encode_transfer(transfer.0, transfer.1);
        assert_eq!(decode_transfer(&bytes), Some(transfer));
        for length in 0..12 {
            assert_eq!(decode_transfer(&bytes[..length]), None);
        }
        assert_eq!(decode_transfer(&[0; 13]), None);
    }

    #[test]
    fn a_shard_id_round_trips_and_other_lengths_are_rejected() {
        let shard = ShardId::new(1 << 30);
        assert_eq!(decode_shard(&encode_shard(shard)), Some(shard));
        assert_eq!(decode_shard(&[0; 3]), None);
        assert_eq!(decode_shard(&[0; 5]), None);
    }
}
