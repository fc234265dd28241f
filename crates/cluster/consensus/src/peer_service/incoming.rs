//! One stream opened by a peer. Its requests are dispatched to the Raft groups, and the responses
//! are sent back.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use openraft::raft::AppendEntriesRequest;
use quipu_peer_proto as proto;
use quipu_peer_proto::appended::Result as Outcome;
use quipu_peer_proto::message::Body;
use tokio::sync::mpsc;

use crate::bounds::{self, SenderRole};
use crate::consensus::Consensus;
use crate::disk_space::DiskSpace;
use crate::exchange::Frames;
use crate::frame::{Outgoing, frame_bytes};
use crate::group::RaftGroup;
use crate::identity::PeerIdentity;
use crate::link::message;
use crate::peers::{Peer, ReplacedProcess};
use crate::type_config::TypeConfig;
use crate::wire;

/// Maximum number of requests that are being processed and have no response yet. The sender's own
/// limits on in-flight requests are lower.
const IN_PROGRESS_MAX: usize = 4_096;

/// Reads one stream until it breaks.
pub(crate) struct Incoming {
    consensus: Arc<Consensus>,
    peer: Arc<Peer>,
    sender: PeerIdentity,
    /// Cache of the replicas, as (shard, replica), that the peer is allowed to act for. It is
    /// cleared at each heartbeat or ping.
    allowed_replicas: BTreeSet<(u32, u64)>,
    frames: Frames,
    responses: mpsc::Sender<proto::Message>,
    /// Requests start in arrival order, so they reach a Raft group in the order in which they were
    /// sent.
    work: FuturesUnordered<BoxFuture<'static, Body>>,
}

impl Incoming {
    pub(super) fn new(
        consensus: Arc<Consensus>,
        peer: Arc<Peer>,
        sender: PeerIdentity,
        frames: Frames,
    ) -> (Self, Outgoing) {
        let (responses, queue) = mpsc::channel(IN_PROGRESS_MAX);

        let peers = consensus.peer_table();
        peer.record_identity(&sender, peers.clock().monotonic());
        peer.add_incoming_stream();
        peers.notify_change();

        let allowed_replicas = BTreeSet::new();
        let work = FuturesUnordered::new();
        let incoming = Self { consensus, peer, sender, allowed_replicas, frames, responses, work };
        (incoming, Outgoing::new(queue))
    }

    /// Records from where the peer has connected, if it advertises a host name.
    pub(crate) fn record_source(&self, from: SocketAddr) {
        let address = &self.sender.address;
        let is_name = address.parse::<SocketAddr>().is_err();
        let port = if is_name {
            address.rsplit_once(':').and_then(|(_, port)| port.parse().ok())
        } else {
            None
        };
        self.peer.set_source(port.map(|port| SocketAddr::new(from.ip().to_canonical(), port)));
    }

    pub(crate) async fn run(mut self) {
        let config = self.consensus.peer_table().config().clone();
        loop {
            tokio::select! {
                biased;
                Some(response) = self.work.next() => {
                    if self.responses.send(message(response)).await.is_err() {
                        break;
                    }
                }
                frame = self.frames.next(&config), if self.work.len() < IN_PROGRESS_MAX => {
                    let Some(frame) = frame else { break };

                    let now = self.consensus.peer_table().clock().monotonic();
                    let start = self.sender.starts.current();
                    if let Err(ReplacedProcess) = self.peer.record_message(start, now) {
                        tracing::warn!(node = %self.peer.node(), "closing the stream of a peer process that has been replaced by \
                             another start");
                        break;
                    }
                    if self.consensus.peer_table().policy().is_shut_out(self.sender.node) {
                        break;
                    }

                    self.dispatch(frame);
                }
            }
        }
    }

    fn dispatch(&mut self, frame: proto::Frame) {
        let peers = self.consensus.peer_table();
        peers.traffic().received.increment(frame_bytes(&frame));
        if frame.messages.is_empty() {
            self.handle_ping(None);
        }

        for body in frame.messages.into_iter().filter_map(|message| message.body) {
            match body {
                Body::Append(append) => {
                    let group = self.target_group(append.target, append.leader);
                    self.start_request(handle_append(self.consensus.disk(), group, append));
                }
                Body::Vote(vote) => {
                    let group = self.target_group(vote.target, vote.candidate);
                    self.start_request(handle_vote(Arc::clone(&self.consensus), group, vote));
                }
                Body::Transfer(transfer) => {
                    let group = self.target_group(transfer.target, transfer.leader);
                    self.start_request(handle_transfer(group, transfer));
                }
                Body::Beat(beat) => {
                    self.handle_ping(beat.sent_at_ms);
                    self.record_heartbeat(&beat);
                }
                Body::Hello(_)
                | Body::Welcome(_)
                | Body::Appended(_)
                | Body::Voted(_)
                | Body::Transferred(_)
                | Body::Refused(_) => {
                    tracing::debug!(node = %self.peer.node(), "unexpected message type");
                }
            }
        }
    }

    /// Refreshes the peer's rights, and shows the peer that its connection still works.
    fn handle_ping(&mut self, sent_at_ms: Option<u64>) {
        self.allowed_replicas.clear();
        self.promote_guest();
        let echo = proto::Beat { sent_at_ms, ..proto::Beat::default() };
        self.start_request(std::future::ready(Body::Beat(echo)));
    }

    /// The replica that a message is addressed to, if the peer is allowed to act for the sending
    /// replica.
    fn target_group(
        &mut self,
        target: Option<proto::Target>,
        ballot: Option<proto::Ballot>,
    ) -> Result<RaftGroup, String> {
        let target = target.unwrap_or_default();
        let ballot = ballot.unwrap_or_default();
        if self.allowed_replicas.contains(&(target.shard, ballot.replica)) {
            return self.consensus.target_group(&target);
        }

        let group = self.consensus.authorized_target_group(&self.sender, &target, &ballot)?;
        self.allowed_replicas.insert((target.shard, ballot.replica));
        Ok(group)
    }

    /// Promotes a guest (a peer that did not belong to the cluster when it connected) to a
    /// permanent peer, if its node joined the cluster while the stream was open.
    fn promote_guest(&mut self) {
        let peers = self.consensus.peer_table();
        if !self.peer.is_guest() {
            return;
        }

        if let Some(peer) = peers.member_or_guest(self.sender.node).filter(|peer| !peer.is_guest())
        {
            peer.record_identity(&self.sender, peers.clock().monotonic());
            peer.set_source(self.peer.source());
            peer.add_incoming_stream();
            self.peer.remove_incoming_stream();
            self.peer = peer;
            peers.notify_change();
        }
    }

    fn start_request(&self, work: impl Future<Output = Body> + Send + 'static) {
        // Unconstrained, so that tokio's cooperative budget cannot let a later request overtake
        // this one.
        self.work.push(tokio::task::unconstrained(work).boxed());
    }

    fn record_heartbeat(&self, beat: &proto::Beat) {
        if self.peer.is_guest() {
            // A peer's reports about other nodes and shards are ignored until the peer belongs to
            // the cluster.
            return;
        }
        self.consensus.peer_table().record_heartbeat(&self.peer, beat);
    }
}

impl Drop for Incoming {
    fn drop(&mut self) {
        self.peer.remove_incoming_stream();
        self.consensus.peer_table().notify_change();
    }
}

fn handle_append(
    disk: &DiskSpace,
    group: Result<RaftGroup, String>,
    append: proto::Append,
) -> impl Future<Output = Body> + Send + 'static {
    let session = append.session;
    let number = append.number;
    let bytes: usize = append.entries.iter().map(|entry| entry.payload.len()).sum();
    // Heartbeats and commit notifications need no disk space.
    let has_disk_space = bytes == 0 || disk.admit_entries(bytes).is_ok();
    let request = wire::from_append(append).map_err(|error| error.to_string());

    async move {
        let result = match (group, request) {
            (Ok(_), _) if !has_disk_space => Outcome::Unavailable("the disk is full".to_owned()),
            (Ok(group), Ok(request)) => append_entries(&group, request, number).await,
            (Err(why), _) | (_, Err(why)) => Outcome::Unavailable(why),
        };
        Body::Appended(proto::Appended { session, number, result: Some(result) })
    }
}

async fn append_entries(
    group: &RaftGroup,
    request: AppendEntriesRequest<TypeConfig>,
    number: u64,
) -> Outcome {
    let checked = group.check_ballot(&request.vote, SenderRole::Leader);
    if let Err(why) = checked.and_then(|()| bounds::check_append(&request)) {
        return Outcome::Unavailable(why.to_string());
    }

    let response = match group.append_entries(request, number).await {
        Ok(response) => response,
        Err(error) => return Outcome::Unavailable(error.to_string()),
    };

    // A heartbeat needs no flush. A leader must not keep its lease through disks that hang.
    match group.check_disk() {
        Ok(()) => wire::to_outcome(&response),
        Err(why) => Outcome::Unavailable(why),
    }
}

async fn handle_vote(
    consensus: Arc<Consensus>,
    group: Result<RaftGroup, String>,
    vote: proto::Vote,
) -> Body {
    let voted = match group {
        Ok(group) => decide_vote(&consensus, &group, &vote).await,
        Err(why) => Err(why),
    };
    Body::Voted(voted.unwrap_or_else(|why| proto::Voted {
        request: vote.request,
        unavailable: why,
        ..<_>::default()
    }))
}

async fn decide_vote(
    consensus: &Consensus,
    group: &RaftGroup,
    vote: &proto::Vote,
) -> Result<proto::Voted, String> {
    let mut request = wire::from_vote(vote).ok_or("a vote without a candidate")?;
    group.check_ballot(&request.vote, SenderRole::Candidate).map_err(|why| why.to_string())?;
    group.check_candidate(request.last_log_id.as_ref())?;
    group.check_disk()?;

    // The lease protects a live leader from being deposed. If the leader's node is dead, mark the
    // request as a transfer from that leader, so that openraft ignores its lease.
    if let Some(leader) = consensus.lost_leader(group).await {
        request.leadership_transfer_from = Some(leader);
    }

    let term = request.vote.leader_id.term;
    let candidate_last = request.last_log_id;
    let result = if vote.is_pre_vote {
        group.raft().pre_vote(request).await
    } else {
        group.raft().vote(request).await
    };
    let response = result.map_err(|error| error.to_string())?;
    if vote.is_pre_vote && response.vote_granted && group.pending().refuses_pre_votes() {
        return Err("an election is in progress".to_owned());
    }
    if !vote.is_pre_vote && response.last_log_id > candidate_last {
        group.pending().record_shorter_log(term);
    }
    Ok(wire::to_voted(&response, vote.request))
}

async fn handle_transfer(group: Result<RaftGroup, String>, transfer: proto::Transfer) -> Body {
    let refused = match group {
        Ok(group) => take_over(&group, &transfer).await.err(),
        Err(why) => Some(why),
    };
    Body::Transferred(proto::Transferred {
        request: transfer.request,
        refused: refused.unwrap_or_default(),
    })
}

async fn take_over(group: &RaftGroup, transfer: &proto::Transfer) -> Result<(), String> {
    let ballot = transfer.leader.as_ref().ok_or("a transfer without a leader")?;
    let leader = wire::from_ballot(ballot);
    group.check_ballot(&leader, SenderRole::Leader).map_err(|why| why.to_string())?;

    let last = transfer.last.as_ref().map(wire::from_id);
    group.handle_transfer(leader, transfer.successor, last).await
}
