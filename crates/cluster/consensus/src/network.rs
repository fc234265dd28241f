//! openraft's network layer, implemented on links. There is one client per Raft group and peer, and
//! all clients of a peer share one link.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, Stream, StreamExt};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{
    Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption,
};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RaftNetworkFactory};
use parking_lot::Mutex;
use quipu_peer_proto as proto;
use quipu_peer_proto::message::Body;
use quipu_types::{NodeId, ReplicaId, ShardId, Term};
use tokio::time::Instant;

use crate::bounds::Terms;
use crate::flushes::DISK_STUCK_AFTER;
use crate::link::{Disconnected, Link, PeerResponse};
use crate::peers::Peers;
use crate::snapshot::SnapshotData;
use crate::type_config::{RaftVote, ReplicaLocation, TypeConfig};
use crate::wire;

mod acked;
mod probe;
mod send_snapshot;
mod session;
#[cfg(test)]
mod tests;

use acked::Acked;
use session::Session;

/// The error that openraft expects from a failed RPC.
type Failure = RPCError<TypeConfig>;
/// The responses of one replication session.
type Responses<'s> = BoxStream<'s, Result<AppendResult<TypeConfig>, Failure>>;

/// Which of a link's connections a client's appends use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Priority {
    /// Heartbeats, which use the control connection.
    Urgent,
    Bulk,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum VoteKind {
    /// Checks whether an election could succeed, without changing any term.
    PreVote,
    Vote,
}

/// Creates the clients of one Raft group.
pub(crate) struct Network {
    peers: Arc<Peers>,
    shard: ShardId,
    terms: Terms,
    /// The acknowledged log index of each replica. It is stored here, and shared with the replica's
    /// clients, because openraft re-creates the clients.
    acked: BTreeMap<u64, Arc<Mutex<Acked>>>,
}

impl Network {
    pub(crate) const fn new(peers: Arc<Peers>, shard: ShardId, terms: Terms) -> Self {
        Self { peers, shard, terms, acked: BTreeMap::new() }
    }

    fn client(&mut self, replica: u64, node: NodeId, priority: Priority) -> Client {
        let peer = self.peers.keep_connected(node);
        if peer.is_none() {
            tracing::warn!(shard = %self.shard, replica, %node, "another replica of this shard is on this node");
        }

        let target = wire::to_target(self.shard, ReplicaId::new(replica));
        let acked = Arc::clone(self.acked.entry(replica).or_default());
        let peers = Arc::clone(&self.peers);
        let terms = self.terms.clone();
        Client { peers, terms, node, target, acked, priority }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Client;

    async fn new_client(&mut self, target: u64, location: &ReplicaLocation) -> Client {
        self.client(target, location.node, Priority::Bulk)
    }

    /// Creates a client whose heartbeats are sent ahead of queued data.
    async fn new_heartbeat_client(&mut self, target: u64, location: &ReplicaLocation) -> Client {
        self.client(target, location.node, Priority::Urgent)
    }
}

/// One Raft group's client for one remote replica.
pub(crate) struct Client {
    peers: Arc<Peers>,
    terms: Terms,
    node: NodeId,
    target: proto::Target,
    acked: Arc<Mutex<Acked>>,
    priority: Priority,
}

/// An error after which openraft backs off. The backoff is reset when the connection is restored.
fn unreachable(why: impl ToString) -> Unreachable<TypeConfig> {
    Unreachable::from_string(why)
}

impl Client {
    fn link(&self) -> Result<Arc<Link>, Unreachable<TypeConfig>> {
        let link = self.peers.peer(self.node).and_then(|peer| peer.link());
        link.ok_or_else(|| unreachable(format!("no connection to node {}", self.node)))
    }

    /// Rejects a response whose term must not be stored.
    fn check_term(&self, term: u64) -> Result<(), Unreachable<TypeConfig>> {
        self.terms.check_response(ShardId::new(self.target.shard), term).map_err(unreachable)
    }

    /// Sends one request. If the peer must save a vote before it responds, the timeout is extended
    /// while the peer is alive, up to [`DISK_STUCK_AFTER`].
    async fn request(
        &self,
        option: &RPCOption,
        body: impl FnOnce(u64) -> Body,
    ) -> Result<PeerResponse, Failure> {
        let link = self.link()?;
        let number = link.allocate_number();
        let body = body(number);
        let is_pre_vote = matches!(&body, Body::Vote(vote) if vote.is_pre_vote);
        let may_be_saving = || !is_pre_vote && self.peers.is_alive(self.node);
        let _step = may_be_saving().then(|| self.terms.pending().begin_request());

        let started_at = Instant::now();
        let mut response = std::pin::pin!(link.request(number, body));
        loop {
            match tokio::time::timeout(option.hard_ttl(), &mut response).await {
                Ok(Ok(response)) => return Ok(response),
                Ok(Err(disconnected)) => return Err(unreachable(disconnected).into()),
                Err(_) if may_be_saving() && started_at.elapsed() < DISK_STUCK_AFTER => {}
                Err(_) => {
                    let why = format!("node {} did not respond in time", self.node);
                    return Err(unreachable(why).into());
                }
            }
        }
    }

    async fn request_vote(
        &self,
        request: &VoteRequest<TypeConfig>,
        option: &RPCOption,
        kind: VoteKind,
    ) -> Result<VoteResponse<TypeConfig>, Failure> {
        let is_pre_vote = kind == VoteKind::PreVote;
        if is_pre_vote && self.terms.pending().refuses_pre_votes() {
            return Err(unreachable("an election is in progress").into());
        }

        let body = |number| Body::Vote(wire::to_vote(request, self.target, number, is_pre_vote));
        let PeerResponse::Voted(voted) = self.request(option, body).await? else {
            return Err(unreachable("the response has the wrong type").into());
        };
        if !voted.unavailable.is_empty() {
            return Err(unreachable(voted.unavailable).into());
        }

        let response =
            wire::from_voted(&voted).ok_or_else(|| unreachable("the response is incomplete"))?;
        self.check_term(response.vote.leader_id.term)?;
        if !response.vote_granted && response.last_log_id > request.last_log_id {
            let term = Term::new(request.vote.leader_id.term);
            self.peers.record_longer_log(ShardId::new(self.target.shard), term);
        }
        Ok(response)
    }
}

impl NetBackoff<TypeConfig> for Client {
    fn backoff(&self) -> Option<Backoff> {
        None
    }
}

impl NetStreamAppend<TypeConfig> for Client {
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<Responses<'s>, Failure>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        // The response to a heartbeat is useful for as long as the lease that it renews.
        let timeout = match self.priority {
            Priority::Urgent => option.hard_ttl().max(self.peers.config().election_timeout_max),
            Priority::Bulk => self.peers.config().append_timeout,
        };
        let session = self
            .link()
            .and_then(|link| Session::open(link, self, timeout, input).map_err(unreachable));
        std::future::ready(session.map(StreamExt::boxed).map_err(Failure::from)).boxed()
    }
}

impl NetVote<TypeConfig> for Client {
    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, Failure> {
        self.request_vote(&request, &option, VoteKind::Vote).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, Failure> {
        self.request_vote(&request, &option, VoteKind::PreVote).await
    }
}

impl NetTransferLeader<TypeConfig> for Client {
    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, Failure> {
        let body = |number| {
            Body::Transfer(proto::Transfer {
                request: number,
                target: Some(self.target),
                leader: Some(wire::to_ballot(request.from_leader())),
                successor: *request.to_node_id(),
                last: request.last_log_id().map(wire::to_id),
            })
        };

        match self.request(&option, body).await? {
            PeerResponse::Transferred(transferred) if transferred.refused.is_empty() => Ok(Ok(())),
            PeerResponse::Transferred(transferred) => Err(unreachable(transferred.refused).into()),
            PeerResponse::Voted(_) => Err(unreachable("the response has the wrong type").into()),
        }
    }
}

impl NetSnapshot<TypeConfig> for Client {
    type SnapshotData = SnapshotData;

    async fn full_snapshot(
        &mut self,
        vote: RaftVote,
        snapshot: openraft::alias::SnapshotOf<TypeConfig, SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let SnapshotData::Source(source) = snapshot.snapshot else {
            return Err(unreachable("a received snapshot cannot be forwarded").into());
        };

        let link = self.link()?;
        let transfer = send_snapshot::send(
            &self.peers,
            self.node,
            self.target,
            send_snapshot::Offer { vote, meta: snapshot.meta, source },
        );

        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            result = transfer => {
                let vote = result.map_err(|why| {
                    let shard = self.target.shard;
                    tracing::warn!(node = %self.node, shard, why, "snapshot not sent");
                    unreachable(why)
                })?;
                self.check_term(vote.leader_id.term)?;
                Ok(SnapshotResponse::new(vote))
            }
            () = link.lost() => Err(unreachable(Disconnected).into()),
        }
    }
}
