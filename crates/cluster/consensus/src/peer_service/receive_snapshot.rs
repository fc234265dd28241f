//! Receives one snapshot and installs it.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::{Stream, StreamExt};
use openraft::alias::SnapshotOf;
use openraft::raft::{AppendEntriesRequest, AppendError};
use openraft::storage::SnapshotMeta;
use quipu_peer_proto as proto;
use quipu_peer_proto::snapshot_answer::Answer;
use quipu_peer_proto::snapshot_part::Part;
use quipu_runtime::run_blocking;
use quipu_types::health::Full;
use quipu_types::{NodeId, ShardId};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::{Status, Streaming};

use crate::bounds::{self, SenderRole};
use crate::disk_space::{DiskSpace, Reservation};
use crate::group::RaftGroup;
use crate::peers::Peers;
use crate::snapshot::{self, SnapshotData};
use crate::state_machine::SnapshotReceiver;
use crate::type_config::{LogId, RaftVote, TypeConfig};
use crate::{membership, metrics, wire};

/// Maximum size of a snapshot's manifest. It is limited because the manifest is kept in memory
/// until the snapshot is installed.
const MANIFEST_BYTES_MAX: u64 = 1 << 30;
/// Maximum number of shard snapshots received concurrently. Their staged data needs disk space in
/// addition to the stored data.
pub(super) const CONCURRENT_MAX: usize = 2;
/// Timeout for the next part of a snapshot, which may hold the largest batch and share a slow link.
/// A sender that is silent for this long loses its slot to other transfers.
const PART_TIMEOUT: Duration = Duration::from_secs(60);
/// Delay before reporting a full disk to the sender, so that it does not resend the snapshot
/// immediately.
const DISK_FULL_PAUSE: Duration = Duration::from_secs(5);

type Meta = openraft::alias::SnapshotMetaOf<TypeConfig>;

/// Reads the first part.
pub(super) async fn read_begin(
    parts: &mut Streaming<proto::SnapshotPart>,
) -> Result<proto::SnapshotBegin, Status> {
    let Some(Part::Begin(begin)) = next_part(parts).await? else {
        return Err(Status::invalid_argument("the first part is not the start of a snapshot"));
    };
    Ok(begin)
}

/// Reads a part, or returns `None` at the end of the stream. Without the timeout, a silent
/// sender would keep its transfer slot forever.
async fn next_part(parts: &mut Streaming<proto::SnapshotPart>) -> Result<Option<Part>, Status> {
    let message = tokio::time::timeout(PART_TIMEOUT, parts.message())
        .await
        .map_err(|_| Status::deadline_exceeded("timed out waiting for the sender"))??;
    Ok(message.and_then(|message| message.part))
}

/// Returns an error once the sender is lost, so that the next leader's snapshot need not wait for a
/// timeout. A sender that this node only cannot dial may continue.
pub(super) async fn sender_lost(peers: &Peers, sender: NodeId) -> Status {
    loop {
        tokio::time::sleep(peers.config().quiet_max()).await;
        if peers.is_lost(sender) && !peers.is_heard(sender) {
            return Status::unavailable("the sender is unreachable");
        }
    }
}

/// Waits for one of the limited slots for receiving a shard's snapshot. The metadata snapshot is
/// small and needs no slot.
pub(super) async fn acquire_slot(
    snapshot_slots: &Arc<Semaphore>,
    group: &RaftGroup,
) -> Result<Option<OwnedSemaphorePermit>, Status> {
    if group.shard() == ShardId::METADATA {
        return Ok(None);
    }
    let snapshot_slot = Arc::clone(snapshot_slots).acquire_owned().await;
    snapshot_slot.map(Some).map_err(|_| Status::unavailable("the node is shutting down"))
}

/// Reads the manifest, which follows the first part.
async fn read_manifest(
    parts: &mut Streaming<proto::SnapshotPart>,
    announced_bytes: u64,
) -> Result<Bytes, Status> {
    if announced_bytes > MANIFEST_BYTES_MAX {
        return Err(Status::resource_exhausted(format!(
            "the manifest has {announced_bytes} bytes, the limit is {MANIFEST_BYTES_MAX}"
        )));
    }

    let announced_bytes = usize::try_from(announced_bytes).expect("the bound fits in usize");
    // The buffer grows with the bytes received, not with the announced size.
    let mut manifest = BytesMut::new();
    while manifest.len() < announced_bytes {
        match next_part(parts).await? {
            Some(Part::Manifest(piece)) if !piece.is_empty() => manifest.extend_from_slice(&piece),
            _ => return Err(Status::invalid_argument("the manifest is truncated")),
        }
    }

    if manifest.len() > announced_bytes {
        return Err(Status::invalid_argument("the manifest is longer than announced"));
    }
    Ok(manifest.freeze())
}

/// A snapshot transfer in progress. If it is dropped, the state machine may keep the received data
/// for the next transfer.
pub(super) struct Transfer {
    group: RaftGroup,
    vote: RaftVote,
    meta: Meta,
    receiver: Box<dyn SnapshotReceiver>,
    reservation: Reservation,
    _slot: Option<OwnedSemaphorePermit>,
}

impl Transfer {
    pub(super) async fn open(
        snapshot_slot: Option<OwnedSemaphorePermit>,
        disk: Arc<DiskSpace>,
        group: RaftGroup,
        begin: proto::SnapshotBegin,
        parts: &mut Streaming<proto::SnapshotPart>,
    ) -> Result<Self, Status> {
        let vote = begin
            .leader
            .as_ref()
            .map(wire::from_ballot)
            .ok_or_else(|| Status::invalid_argument("a snapshot without a leader"))?;
        let last_membership = membership::decode_stored(begin.membership)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let last_log_id = begin.last.as_ref().map(wire::from_id);
        check(&group, &vote, last_log_id).await?;

        let meta = SnapshotMeta { last_log_id, last_membership };
        let manifest = read_manifest(parts, begin.manifest_bytes).await?;
        let receiver = group
            .machine()
            .receiver(manifest)
            .await
            .map_err(|error| Status::aborted(error.to_string()))?;

        tracing::info!(shard = %group.shard(), %meta, "receiving a snapshot");
        let reservation = Reservation::new(disk, receiver.staged_bytes());
        Ok(Self { group, vote, meta, receiver, reservation, _slot: snapshot_slot })
    }

    /// Returns the stream of two responses to the sender. The first response describes the data
    /// that this node already has. The second is sent after the last part of the snapshot has
    /// arrived, and carries the replica's vote.
    pub(super) fn responses(
        self,
        parts: Streaming<proto::SnapshotPart>,
        peers: Arc<Peers>,
        sender: NodeId,
    ) -> impl Stream<Item = Result<proto::SnapshotAnswer, Status>> + Send {
        let have = Answer::Have(self.receiver.have());
        let installed =
            futures::stream::once(async move { self.receive(parts, &peers, sender).await });
        let responses = futures::stream::once(std::future::ready(Ok(have))).chain(installed);
        responses.map(|answer| answer.map(|answer| proto::SnapshotAnswer { answer: Some(answer) }))
    }

    async fn receive(
        mut self,
        mut parts: Streaming<proto::SnapshotPart>,
        peers: &Peers,
        sender: NodeId,
    ) -> Result<Answer, Status> {
        let to_status = |error: crate::StateMachineError| Status::aborted(error.to_string());
        let bytes_received = metrics::snapshot_bytes_received();
        loop {
            let part = tokio::select! {
                biased;
                part = next_part(&mut parts) => part?,
                lost = sender_lost(peers, sender) => return Err(lost),
            };
            match part {
                Some(Part::Chunk(chunk)) => {
                    if let Err(full) = self.reservation.grow(chunk.len()) {
                        return Err(self.discard(full).await);
                    }
                    bytes_received
                        .increment(u64::try_from(chunk.len()).expect("a length fits in u64"));
                    self.receiver =
                        snapshot::write_chunk(self.receiver, chunk).await.map_err(to_status)?;
                }
                Some(Part::End(_)) => break,
                Some(Part::Begin(_) | Part::Manifest(_)) | None => {
                    return Err(Status::aborted("the snapshot is truncated"));
                }
            }
        }

        self.receiver = snapshot::finish(self.receiver).await.map_err(to_status)?;
        self.install().await
    }

    /// Abandons a snapshot that does not fit on the disk. Its received data is deleted to free
    /// space for more important writes.
    async fn discard(self, full: Full) -> Status {
        tracing::warn!(shard = %self.group.shard(), %full, "abandoning a snapshot");
        if run_blocking(move || self.receiver.discard()).await.is_err() {
            return Status::internal("abandoning a snapshot panicked");
        }
        tokio::time::sleep(DISK_FULL_PAUSE).await;
        Status::resource_exhausted(full.to_string())
    }

    async fn install(self) -> Result<Answer, Status> {
        // Check again, because more entries may have been committed since the transfer began.
        check(&self.group, &self.vote, self.meta.last_log_id).await?;
        if let Some(response) =
            try_continue_from_log(&self.group, self.vote, self.meta.last_log_id).await?
        {
            return Ok(response);
        }

        let data = SnapshotData::Received(self.receiver);
        let snapshot: SnapshotOf<TypeConfig, SnapshotData> =
            openraft::Snapshot { meta: self.meta, snapshot: data };
        let response = self
            .group
            .raft()
            .install_full_snapshot(self.vote, snapshot)
            .await
            .map_err(|error| Status::unavailable(error.to_string()))?;
        tracing::info!(shard = %self.group.shard(), "installed a snapshot");
        Ok(Answer::Installed(wire::to_ballot(&response.vote)))
    }
}

/// Rejects a snapshot that would make openraft crash the node.
async fn check(group: &RaftGroup, vote: &RaftVote, end: Option<LogId>) -> Result<(), Status> {
    let committed =
        group.committed().await.map_err(|error| Status::unavailable(error.to_string()))?;
    group
        .check_ballot(vote, SenderRole::Leader)
        .and_then(|()| bounds::check_snapshot(vote, end.as_ref(), committed.as_ref()))
        .map_err(|why| {
            tracing::warn!(shard = %group.shard(), %why);
            Status::failed_precondition(why.to_string())
        })
}

/// Checks whether the replica's log reached the snapshot's end while the snapshot was in flight. If
/// so, returns the response to the sender, and the replica continues from its log. Returns `None`
/// if the snapshot must be installed.
///
/// A snapshot that the log already covers need not be transferred. The check is an empty
/// AppendEntries request, like a leader's probe of a follower. That request validates the leader's
/// vote and ensures that the acknowledged state is on disk.
async fn try_continue_from_log(
    group: &RaftGroup,
    vote: RaftVote,
    end: Option<LogId>,
) -> Result<Option<Answer>, Status> {
    let probe =
        AppendEntriesRequest { vote, prev_log_id: end, leader_commit: end, entries: Vec::new() };
    let response = group.raft().append_entries(probe).await;
    let ballot = match response.map_err(|error| Status::unavailable(error.to_string()))? {
        Err(AppendError::Conflict { .. }) => return Ok(None),
        Err(AppendError::HigherVote(higher_vote)) => higher_vote,
        Ok(_) => vote,
    };
    Ok(Some(Answer::Installed(wire::to_ballot(&ballot))))
}
