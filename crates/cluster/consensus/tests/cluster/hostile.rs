//! Messages that no replica of the Raft group can have sent. openraft would store them permanently
//! or crash the node.

use bytes::Bytes;
use quipu_consensus::{AddressBook, Role};
use quipu_peer_proto as proto;
use quipu_peer_proto::message::Body;
use quipu_peer_proto::peer_client::PeerClient;
use quipu_peer_proto::snapshot_part::Part;
use tonic::transport::Channel;

use crate::cluster::{Cluster, SHARD, steady, until};
use crate::ledger;

/// Impersonates a node that is not running.
struct Impostor {
    client: PeerClient<Channel>,
    hello: proto::Hello,
    target: proto::Target,
}

const NODE: u64 = 9;

impl Impostor {
    async fn meet(cluster: &mut Cluster, number: usize) -> Self {
        let plan = cluster.plan_of(number);
        let address = plan.addresses.addresses(plan.node).remove(0);
        let sender = proto::Identity {
            cluster: Bytes::copy_from_slice(&plan.cluster.to_bytes()),
            node: NODE,
            directory: Bytes::from_static(&[9; 16]),
            incarnation: 1,
            ..<_>::default()
        };
        let receiver = plan.node.get();
        let hello = proto::Hello { version: 4, sender: Some(sender), receiver };
        let client = PeerClient::connect(format!("http://{address}")).await.unwrap();
        let target = proto::Target { shard: SHARD.get(), replica: receiver };
        Self { client, hello, target }
    }

    async fn ask(&mut self, body: Body) -> Body {
        let message = |body| proto::Message { body: Some(body) };
        let frame = |body| proto::Frame { messages: vec![message(body)] };
        let frames = [frame(Body::Hello(self.hello.clone())), frame(body)];
        let open = futures::StreamExt::chain(
            futures::stream::iter(frames),
            futures::stream::pending::<proto::Frame>(),
        );
        let mut answers = self.client.exchange(open).await.unwrap().into_inner();
        answers.message().await.unwrap().expect("a welcome");
        let answer = answers.message().await.unwrap().expect("a response");
        answer.messages.into_iter().next().unwrap().body.unwrap()
    }

    /// Claims that `leader` has asked for the election, so that its lease does not block the vote.
    async fn vote(&mut self, term: u64, is_pre_vote: bool, leader: proto::Ballot) -> proto::Voted {
        let vote = proto::Vote {
            request: 1,
            target: Some(self.target),
            candidate: Some(proto::Ballot { term, replica: NODE, is_committed: false }),
            last: Some(proto::EntryId { term, index: u64::MAX }),
            is_pre_vote,
            transfer_from: Some(leader),
        };
        let answer = self.ask(Body::Vote(vote)).await;
        let Body::Voted(voted) = answer else { panic!("{answer:?}") };
        voted
    }

    async fn append(&mut self, term: u64) -> proto::Appended {
        let append = proto::Append {
            session: 1,
            number: 1,
            target: Some(self.target),
            leader: Some(proto::Ballot { term, replica: NODE, is_committed: true }),
            ..<_>::default()
        };
        let answer = self.ask(Body::Append(append)).await;
        let Body::Appended(appended) = answer else { panic!("{answer:?}") };
        appended
    }

    /// Sends a snapshot of state that the replica already has.
    async fn snapshot(&mut self, leader: u64, last: proto::EntryId) -> tonic::Status {
        let manifest = ledger::manifest(1);
        let begin = proto::SnapshotBegin {
            hello: Some(self.hello.clone()),
            target: Some(self.target),
            leader: Some(proto::Ballot { term: leader, replica: NODE, is_committed: true }),
            last: Some(last),
            membership: Bytes::new(),
            manifest_bytes: u64::try_from(manifest.len()).unwrap(),
        };
        let pieces: Vec<Bytes> = manifest.chunks(1 << 20).map(Bytes::copy_from_slice).collect();
        let parts = std::iter::once(Part::Begin(begin))
            .chain(pieces.into_iter().map(Part::Manifest))
            .chain([Part::End(proto::SnapshotEnd {})])
            .map(|part| proto::SnapshotPart { part: Some(part) });
        let parts: Vec<proto::SnapshotPart> = parts.collect();
        let mut answers = match self.client.install_snapshot(futures::stream::iter(parts)).await {
            Ok(answers) => answers.into_inner(),
            Err(refused) => return refused,
        };
        loop {
            match answers.message().await {
                Ok(Some(_)) => {}
                Ok(None) => panic!("the snapshot was installed"),
                Err(refused) => return refused,
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn implausible_terms_and_snapshots_that_contradict_the_log_are_refused() {
    let mut cluster = Cluster::start(steady()).await;
    cluster.write("before").await;
    cluster.agree_on(&[Bytes::from_static(b"before")]).await;
    let leader = cluster.leader().await;
    let term = cluster.group(leader).status().borrow().term.get();
    let replica = cluster.node(leader).id().get();
    let ballot = proto::Ballot { term, replica, is_committed: true };
    for number in 1..=3 {
        let mut impostor = Impostor::meet(&mut cluster, number).await;
        for far in [u64::MAX, term + (1 << 24) + 1] {
            for is_pre_vote in [true, false] {
                let voted = impostor.vote(far, is_pre_vote, ballot).await;
                assert!(voted.unavailable.contains("refused term"), "{voted:?}");
            }
            let appended = impostor.append(far).await;
            let refused = format!("{:?}", appended.result);
            assert!(refused.contains("refused term"), "{refused}");
        }
        let group = cluster.group(number);
        let committed = until("a commit", || group.positions().committed).await.index.get();
        let later = proto::EntryId { term: term + 2, index: committed + 100 };
        let refused = impostor.snapshot(term + 1, later).await;
        assert!(refused.message().contains("later than"), "{refused}");
        let contradiction = proto::EntryId { term: term + 1, index: committed };
        let refused = impostor.snapshot(term + 1, contradiction).await;
        assert!(refused.message().contains("is committed here"), "{refused}");
    }
    for number in 1..=3 {
        let status = cluster.group(number).status().borrow().clone();
        assert_eq!(status.term.get(), term, "node {number}");
        assert_ne!(status.role, Role::Stopped, "node {number}");
    }
    cluster.write("after").await;
    cluster.agree_on(&[Bytes::from_static(b"before"), Bytes::from_static(b"after")]).await;
}
