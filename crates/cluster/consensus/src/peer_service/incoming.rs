//! One stream opened by a peer. Its requests are dispatched to the Raft groups, and the responses
//! are sent back.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use openraft::alias::LogIdOf;
use openraft::raft::AppendEntriesRequest;
use quipu_peer_proto as proto;
use quipu_peer_proto::appended::Result as Outcome;
use quipu_peer_proto::message::Body;
use tokio::sync::mpsc;

use crate::bounds;
use crate::consensus::Consensus;
use crate::disk_space::DiskSpace;
use crate::exchange::Frames;
use crate::frame::{Outgoing, frame_bytes};
use crate::group::RaftGroup;
use crate::identity::PeerIdentity;
use crate::link::message;
use crate::peers::Peer;
use crate::type_config::TypeConfig;
use crate::wire;

/// Maximum number of requests that are being processed and have no response yet. The sender's own
/// limits on in-flight requests are lower.
const UNANSWERED_MAX: usize = 4_096;

/// Reads one stream until it breaks.
pub(crate) struct Incoming {
    consensus: Arc<Consensus>,
    peer: Arc<Peer>,
    sender: PeerIdentity,
    /// Cache of the replicas that the peer is allowed to act for. It is cleared at each heartbeat.
    allowed: BTreeSet<(u32, u64)>,
    frames: Frames,
    answers: mpsc::Sender<proto::Message>,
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
        // Responses are small and need only one priority, so they all use the urgent queue.
        let (answers, queue) = mpsc::channel(UNANSWERED_MAX);
        let (_, no_bulk) = mpsc::channel(1);

        let peers = consensus.peer_table();
        peer.record_identity(&sender, peers.clock().monotonic());
        peer.opened();
        peers.note_change();

        let allowed = BTreeSet::new();
        let work = FuturesUnordered::new();
        let incoming = Self { consensus, peer, sender, allowed, frames, answers, work };
        (incoming, Outgoing::new(queue, no_bulk, Arc::default()))
    }

    /// Records from where the peer has connected, if it advertises a host name.
    pub(crate) fn note_source(&self, from: SocketAddr) {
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
                Some(answer) = self.work.next() => {
                    if self.answers.send(message(answer)).await.is_err() {
                        break;
                    }
                }
                frame = self.frames.next(&config), if self.work.len() < UNANSWERED_MAX => {
                    let Some(frame) = frame else { break };

                    let now = self.consensus.peer_table().clock().monotonic();
                    if !self.peer.heard(self.sender.starts.current(), now) {
                        tracing::warn!(node = %self.peer.node(), "closing the stream of a peer process that has been replaced by \
                             another start");
                        break;
                    }
                    if self.consensus.peer_table().policy().is_shut_out(self.sender.node) {
                        break;
                    }

                    self.take(frame);
                }
            }
        }
    }

    fn take(&mut self, frame: proto::Frame) {
        let peers = self.consensus.peer_table();
        peers.traffic().received.increment(frame_bytes(&frame));
        for body in frame.messages.into_iter().filter_map(|message| message.body) {
            match body {
                Body::Append(append) => {
                    let group = self.addressed(append.target, append.leader);
                    self.start(append_to(self.consensus.disk(), group, append));
                }
                Body::Vote(vote) => {
                    let group = self.addressed(vote.target, vote.candidate);
                    self.start(vote_in(Arc::clone(&self.consensus), group, vote));
                }
                Body::Transfer(transfer) => {
                    let group = self.addressed(transfer.target, transfer.leader);
                    self.start(transfer_to(group, transfer));
                }
                Body::Beat(beat) => {
                    self.allowed.clear();
                    self.promote_guest();
                    self.beat(&beat);
                    self.start(std::future::ready(Body::Beat(proto::Beat::default())));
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

    /// The replica that a message is addressed to, if the peer is allowed to act for the sending
    /// replica.
    fn addressed(
        &mut self,
        target: Option<proto::Target>,
        ballot: Option<proto::Ballot>,
    ) -> Result<RaftGroup, String> {
        let target = target.unwrap_or_default();
        let ballot = ballot.unwrap_or_default();
        if self.allowed.contains(&(target.shard, ballot.replica)) {
            return self.consensus.addressed(&target);
        }

        let group = self.consensus.addressed_by(&self.sender, &target, &ballot)?;
        self.allowed.insert((target.shard, ballot.replica));
        Ok(group)
    }

    /// Promotes a guest (a peer that did not belong to the cluster when it connected) to a
    /// permanent peer, if its node joined the cluster while the stream was open.
    fn promote_guest(&mut self) {
        let peers = self.consensus.peer_table();
        if !self.peer.is_guest() {
            return;
        }

        if let Some(peer) = peers.guest(self.sender.node).filter(|peer| !peer.is_guest()) {
            peer.record_identity(&self.sender, peers.clock().monotonic());
            peer.set_source(self.peer.source());
            peer.opened();
            std::mem::replace(&mut self.peer, peer).closed();
            peers.note_change();
        }
    }

    fn start(&self, work: impl Future<Output = Body> + Send + 'static) {
        // Unconstrained, so that tokio's cooperative budget cannot let a later request overtake
        // this one.
        self.work.push(tokio::task::unconstrained(work).boxed());
    }

    fn beat(&self, beat: &proto::Beat) {
        if self.peer.is_guest() {
            // A peer's reports about other nodes and shards are ignored until the peer belongs to
            // the cluster.
            return;
        }
        self.consensus.peer_table().take_beat(&self.peer, beat);
    }
}

impl Drop for Incoming {
    fn drop(&mut self) {
        self.peer.closed();
        self.consensus.peer_table().note_change();
    }
}

fn append_to(
    disk: &DiskSpace,
    group: Result<RaftGroup, String>,
    append: proto::Append,
) -> impl Future<Output = Body> + Send + 'static {
    let session = append.session;
    let number = append.number;
    let bytes: usize = append.entries.iter().map(|entry| entry.payload.len()).sum();
    // Heartbeats and commit notifications need no disk space.
    let has_room = bytes == 0 || disk.admit_entries(bytes).is_ok();
    let group = match group {
        Ok(_) if !has_room => Err("the disk is full".to_owned()),
        group => group,
    };
    let request = wire::from_append(append).map_err(|error| error.to_string());

    async move {
        let result = match (group, request) {
            (Ok(group), Ok(request)) => append_entries(&group, request).await,
            (Err(why), _) | (_, Err(why)) => Outcome::Unavailable(why),
        };
        Body::Appended(proto::Appended { session, number, result: Some(result) })
    }
}

async fn append_entries(group: &RaftGroup, request: AppendEntriesRequest<TypeConfig>) -> Outcome {
    let checked = group.check_ballot(&request.vote, true);
    if let Err(why) = checked.and_then(|()| bounds::check_append(&request)) {
        return Outcome::Unavailable(why.to_string());
    }

    let previous = request.prev_log_id;
    let last = last_id(&request);
    match group.raft().append_entries(request).await {
        Ok(response) => wire::to_outcome(response, previous, last),
        Err(error) => Outcome::Unavailable(error.to_string()),
    }
}

fn last_id(request: &AppendEntriesRequest<TypeConfig>) -> Option<LogIdOf<TypeConfig>> {
    request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id)
}

async fn vote_in(
    consensus: Arc<Consensus>,
    group: Result<RaftGroup, String>,
    vote: proto::Vote,
) -> Body {
    let unavailable =
        |why: String| proto::Voted { request: vote.request, unavailable: why, ..<_>::default() };
    let voted = match group {
        Ok(group) => poll_group(&consensus, &group, &vote).await,
        Err(why) => Err(why),
    };
    Body::Voted(voted.unwrap_or_else(unavailable))
}

async fn poll_group(
    consensus: &Consensus,
    group: &RaftGroup,
    vote: &proto::Vote,
) -> Result<proto::Voted, String> {
    let mut request = wire::from_vote(vote).ok_or("a vote without a candidate")?;
    group.check_ballot(&request.vote, false).map_err(|why| why.to_string())?;
    group.check_candidate(request.last_log_id.as_ref())?;

    // The lease protects a live leader from being deposed. If the leader's node is dead, mark the
    // request as a transfer so that openraft ignores the lease.
    request.leadership_transfer |= consensus.has_lost_leader(group).await;

    let response = if vote.is_pre_vote {
        group.raft().pre_vote(request).await
    } else {
        group.raft().vote(request).await
    };
    let response = response.map_err(|error| error.to_string())?;
    Ok(wire::to_voted(&response, vote.request))
}

async fn transfer_to(group: Result<RaftGroup, String>, transfer: proto::Transfer) -> Body {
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
    let leader = transfer.leader.as_ref().ok_or("a transfer without a leader")?;
    let leader = wire::from_ballot(leader);
    group.check_ballot(&leader, true).map_err(|why| why.to_string())?;

    let request = openraft::raft::TransferLeaderRequest::new(
        leader,
        transfer.successor,
        transfer.last.as_ref().map(wire::from_id),
    );
    let taken = group.raft().handle_transfer_leader(request).await;
    taken.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
}
