//! A real leader, and a follower whose responses the test sends.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt, stream};
use openraft::raft::{AppendError, AppendResult, VoteResponse};
use openraft::{Raft, ReadPolicy};
use quipu_journal::Journal;
use quipu_peer_proto as proto;
use quipu_peer_proto::message::Body;
use quipu_runtime::{Clock, Fatal, TaskGroup};
use quipu_types::{ClusterId, DirectoryId, Incarnation, NodeId, ShardId, StartHistory, StartId};
use tokio::task::unconstrained;

use crate::config::Config;
use crate::flushes::Flushes;
use crate::identity::{AddressBook, PeerIdentity};
use crate::ledger::Ledger;
use crate::link::Link;
use crate::log_store::LogStore;
use crate::machine::{Applier, Machine};
use crate::network::Network;
use crate::peer_channel::PeerChannel;
use crate::peers::Peers;
use crate::type_config::{RaftVote, ReplicaLocation, TypeConfig};
use crate::wire;

const LEADER: u64 = 1;
const FOLLOWER: u64 = 2;
const SHARD: ShardId = ShardId::new(1);
/// No timer of the leader expires before this time.
const WAIT: Duration = Duration::from_secs(60);

struct NoAddresses;

impl AddressBook for NoAddresses {
    fn addresses(&self, _: NodeId) -> Vec<String> {
        Vec::new()
    }
}

fn peers() -> Arc<Peers> {
    let incarnation = Incarnation::new(1);
    let identity = PeerIdentity {
        cluster: ClusterId::from_bytes([1; 16]),
        node: NodeId::new(LEADER),
        directory: DirectoryId::default(),
        incarnation,
        starts: StartHistory::new(incarnation, vec![StartId::from_bytes([1; 16])]).unwrap(),
        address: "one:9292".to_owned(),
    };
    let config = Config { append_timeout: WAIT, ..Config::default() };
    let tasks = TaskGroup::root("test", Fatal::new().0);
    Peers::new(config, identity, Arc::new(NoAddresses), Clock::system(), tasks)
}

struct Leader {
    raft: Raft<TypeConfig, Applier>,
    _journal: Journal,
    _directory: tempfile::TempDir,
}

impl Leader {
    async fn open(peers: Arc<Peers>) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("journal");
        let config = quipu_journal::Config { file_bytes: 1 << 20, ..Default::default() };
        let on_fatal = Arc::new(|reason: String| panic!("{reason}"));
        let journal = Journal::open(quipu_disk::real(), path, config, on_fatal).unwrap().0;
        let group = journal.group(SHARD);
        let log = LogStore::open(group.clone(), Flushes::default()).unwrap();

        let (ledger, _) = Ledger::open(directory.path().join("checkpoint"));
        let machine = Machine::open(SHARD, Box::new(ledger), BTreeSet::new(), Fatal::new().0);
        let applier = Applier::new(machine.unwrap(), group);

        let config = openraft::Config {
            enable_tick: false,
            enable_pre_vote: Some(false),
            heartbeat_interval: 60_000,
            election_timeout_min: 120_000,
            election_timeout_max: 180_000,
            ..openraft::Config::default()
        };
        let network = Network::new(peers, SHARD, log.terms());
        let raft = Box::pin(Raft::new(LEADER, Arc::new(config), network, log, applier));
        Self { raft: raft.await.unwrap(), _journal: journal, _directory: directory }
    }

    /// Wins the election, and commits enough that further appends are pipelined.
    async fn become_leader(&self) {
        let members = [LEADER, FOLLOWER].map(|id| (id, ReplicaLocation { node: NodeId::new(id) }));
        self.raft.initialize(BTreeMap::from(members)).await.unwrap();
        self.raft.wait(None).applied_index_at_least(Some(1), "elected").await.unwrap();
        self.raft.write_blank().await.unwrap();
    }

    /// Waits until the Raft core has handled all earlier calls.
    async fn settle(&self) {
        self.raft.with_raft_state(|_| ()).await.unwrap();
    }
}

struct Follower {
    link: Arc<Link>,
    requests: BoxStream<'static, proto::Message>,
}

impl Follower {
    fn connect(peers: &Arc<Peers>) -> Self {
        let nowhere = PeerChannel::Function(Arc::new(|_| Box::pin(std::future::pending())));
        let (link, outgoing) = Link::new(nowhere.clone(), nowhere);
        let link = Arc::new(link);
        peers.keep_connected(NodeId::new(FOLLOWER)).unwrap().set_link(Some(Arc::clone(&link)));

        let frames = stream::select(outgoing.frames(), Arc::clone(link.data()).frames());
        Self { link, requests: frames.flat_map(|frame| stream::iter(frame.messages)).boxed() }
    }

    /// Grants votes until an append arrives.
    async fn next_append(&mut self) -> proto::Append {
        loop {
            let body = self.requests.next().await.unwrap().body.unwrap();
            if let Body::Vote(vote) = &body {
                let candidate = wire::from_vote(vote).unwrap().vote;
                let granted = VoteResponse::<TypeConfig>::new(candidate, None, true);
                self.link.dispatch(Body::Voted(wire::to_voted(&granted, vote.request)));
            }
            if let Body::Append(append) = body {
                return append;
            }
        }
    }

    /// Accepts appends until one is to be held, and returns that one.
    async fn accept_until(&mut self, is_held: fn(&proto::Append) -> bool) -> proto::Append {
        loop {
            let append = self.next_append().await;
            if is_held(&append) {
                return append;
            }
            self.accept(append);
        }
    }

    /// Ignores heartbeats, which have their own sessions.
    async fn next_in_session(&mut self, session: u64) -> proto::Append {
        loop {
            let append = self.next_append().await;
            if append.session == session {
                return append;
            }
        }
    }

    fn accept(&self, append: proto::Append) {
        let request = wire::from_append(append.clone()).unwrap();
        let last = request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id);
        self.respond(&append, &Ok(last));
    }

    fn respond(&self, append: &proto::Append, response: &AppendResult<TypeConfig>) {
        let session = append.session;
        let number = append.number;
        let result = Some(wire::to_outcome(response));
        self.link.dispatch(Body::Appended(proto::Appended { session, number, result }));
    }
}

/// Polls a future once.
fn is_pending(future: &mut (impl Future + Unpin)) -> bool {
    unconstrained(future).now_or_never().is_none()
}

async fn read_from_a_deposed_leader(leader: &Leader, follower: &mut Follower) {
    tokio::select! {
        () = Box::pin(leader.become_leader()) => {}
        _ = follower.accept_until(|_| false) => {}
    }

    // The follower stores two entries, but its responses are delayed. Then it joins a later term.
    let mut first_write = Box::pin(leader.raft.write_blank());
    assert!(is_pending(&mut first_write));
    let first = follower.accept_until(|append| !append.entries.is_empty()).await;
    let mut second_write = Box::pin(leader.raft.write_blank());
    assert!(is_pending(&mut second_write));
    let second = follower.accept_until(|append| !append.entries.is_empty()).await;

    let mut read = Box::pin(leader.raft.ensure_linearizable(ReadPolicy::ReadIndex));
    assert!(is_pending(&mut read));
    leader.settle().await;

    // The first response makes the leader send its commit index, before the second one arrives.
    follower.accept(first);
    let commit_only = follower.next_in_session(second.session).await;
    follower.accept(second);
    assert!(second_write.await.is_ok());
    leader.settle().await;
    assert!(is_pending(&mut read), "no request that follows the read has a response");

    let later_term = RaftVote::new(2, FOLLOWER);
    follower.respond(&commit_only, &Err(AppendError::HigherVote(later_term)));
    assert!(read.await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_response_to_an_earlier_request_does_not_confirm_a_read() {
    let peers = peers();
    let mut follower = Follower::connect(&peers);
    let leader = Box::pin(Leader::open(peers)).await;

    let scenario = Box::pin(read_from_a_deposed_leader(&leader, &mut follower));
    tokio::time::timeout(WAIT, scenario).await.expect("the leader sends the expected requests");
    leader.raft.shutdown().await.unwrap();
}
