//! Sends one snapshot over a dedicated connection, so that bulk data never delays a heartbeat.

use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use openraft::alias::SnapshotMetaOf;
use quipu_peer_proto as proto;
use quipu_peer_proto::snapshot_answer::Answer;
use quipu_peer_proto::snapshot_part::Part;
use quipu_types::NodeId;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use crate::peers::Peers;
use crate::snapshot;
use crate::state_machine::{SnapshotCursor, SnapshotSource};
use crate::type_config::{RaftVote, TypeConfig};
use crate::{membership, metrics, transport, wire};

/// Chunks read ahead of the network.
const CHUNKS_AHEAD: usize = 4;
/// Maximum number of manifest bytes in one message. A manifest grows with the number of partitions
/// and consumer groups.
const MANIFEST_PIECE_BYTES: usize = 1 << 20;

/// The snapshot to send, and the vote of the sending leader.
pub(super) struct Offer {
    pub(super) vote: RaftVote,
    pub(super) meta: SnapshotMetaOf<TypeConfig>,
    pub(super) source: Arc<dyn SnapshotSource>,
}

/// Sends the snapshot. Returns the receiver's vote once the receiver has installed the snapshot.
pub(super) async fn send(
    peers: &Peers,
    node: NodeId,
    target: proto::Target,
    offer: Offer,
) -> Result<RaftVote, String> {
    let address = peers.last_working_address(node).ok_or("there is no connection to the node")?;
    let channel = peers.connect(node, address).await?;

    let manifest = offer.source.manifest();
    let begin = Part::Begin(begin(peers, node, target, &offer, manifest.len()));
    let opening = std::iter::once(begin).chain(pieces(manifest).map(Part::Manifest));
    let (parts, queue) = mpsc::channel(CHUNKS_AHEAD);
    let all_parts = futures::stream::iter(opening.map(part)).chain(ReceiverStream::new(queue));

    let mut responses = transport::client(channel)
        .install_snapshot(peers.request(all_parts))
        .await
        .map_err(|status| status.message().to_owned())?
        .into_inner();
    let Answer::Have(have) = next_response(&mut responses).await? else {
        return Err("the receiver did not report the data that it already has".to_owned());
    };

    // Send chunks and wait for a response concurrently. A response that arrives before the last
    // chunk was sent is a rejection, and stops the transfer.
    let last_response = tokio::select! {
        biased;
        response = next_response(&mut responses) => response?,
        sent = push_chunks(peers, &parts, &offer.source, have) => {
            sent?;
            next_response(&mut responses).await?
        }
    };

    match last_response {
        Answer::Installed(vote) => Ok(wire::from_ballot(&vote)),
        Answer::Have(_) => Err("the receiver restarted the transfer".to_owned()),
    }
}

fn begin(
    peers: &Peers,
    node: NodeId,
    target: proto::Target,
    offer: &Offer,
    manifest_bytes: usize,
) -> proto::SnapshotBegin {
    proto::SnapshotBegin {
        hello: Some(wire::to_hello(&peers.hello(node))),
        target: Some(target),
        leader: Some(wire::to_ballot(&offer.vote)),
        last: offer.meta.last_log_id.as_ref().map(wire::to_id),
        membership: membership::encode_stored(&offer.meta.last_membership),
        manifest_bytes: u64::try_from(manifest_bytes).expect("a length fits in u64"),
    }
}

/// Splits a manifest into message-sized pieces.
fn pieces(mut manifest: Bytes) -> impl Iterator<Item = Bytes> {
    std::iter::from_fn(move || {
        let length = manifest.len().min(MANIFEST_PIECE_BYTES);
        if length == 0 {
            return None;
        }
        Some(manifest.split_to(length))
    })
}

fn part(part: Part) -> proto::SnapshotPart {
    proto::SnapshotPart { part: Some(part) }
}

async fn push(parts: &mpsc::Sender<proto::SnapshotPart>, next: Part) -> Result<(), String> {
    parts.send(part(next)).await.map_err(|_| "the connection broke".to_owned())
}

async fn push_chunks(
    peers: &Peers,
    parts: &mpsc::Sender<proto::SnapshotPart>,
    source: &Arc<dyn SnapshotSource>,
    have: Bytes,
) -> Result<(), String> {
    let mut cursor = SnapshotCursor::default();
    let bytes_sent = metrics::snapshot_bytes_sent();
    loop {
        let (chunk, next_cursor) =
            snapshot::read_chunk(source, &have, cursor).await.map_err(|error| error.to_string())?;
        cursor = next_cursor;
        let Some(chunk) = chunk else { break };

        peers.throttle.admit(peers.clock(), chunk.len()).await;
        bytes_sent.increment(u64::try_from(chunk.len()).expect("a length fits in u64"));
        quipu_failpoint::hit("consensus.snapshot.send.before");
        push(parts, Part::Chunk(chunk)).await?;
        quipu_failpoint::hit("consensus.snapshot.send.after");
    }

    push(parts, Part::End(proto::SnapshotEnd {})).await
}

async fn next_response(responses: &mut Streaming<proto::SnapshotAnswer>) -> Result<Answer, String> {
    match responses.message().await {
        Ok(Some(proto::SnapshotAnswer { answer: Some(answer) })) => Ok(answer),
        Ok(_) => Err("the receiver ended the transfer".to_owned()),
        Err(status) => Err(status.message().to_owned()),
    }
}
