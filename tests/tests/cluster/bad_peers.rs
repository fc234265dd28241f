//! Any client that can reach the peer port can send arbitrary messages. The cluster must keep
//! serving, including after a restart.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use quipu_client::{NewRecord, NewTopic, NodeId};
use quipu_peer_proto as proto;
use quipu_peer_proto::forward_failure::Reason;
use quipu_peer_proto::message::Body;
use quipu_peer_proto::peer_client::PeerClient;
use quipu_testkit::{Cluster, metrics, read_all, until};
use tonic::Code;
use tonic::transport::Channel;

use crate::security::secured::Secured;
use crate::security::tls::peer_port::caller;

const TOPIC: &str = "permits";
const WAIT: Duration = Duration::from_secs(60);
/// Ids of nonexistent nodes.
const INVENTED: std::ops::Range<u64> = 1_000..1_200;
/// The call kind of a leadership transfer, which only nodes of the cluster may request.
const TRANSFER_LEADER: u32 = 2;

/// A connection to the peer port of one node.
struct Intruder {
    client: PeerClient<Channel>,
    receiver: u64,
}

fn unknown_node(node: u64) -> proto::Identity {
    proto::Identity {
        cluster: Bytes::from_static(&[0; 16]),
        node,
        directory: Bytes::from_static(b"an invented one."),
        incarnation: 1,
        starts: vec![Bytes::from_static(b"an invented too.")],
        starts_since: 1,
        ..<_>::default()
    }
}

fn frame(body: Body) -> proto::Frame {
    proto::Frame { messages: vec![proto::Message { body: Some(body) }] }
}

impl Intruder {
    async fn reach(receiver: u64, address: SocketAddr) -> Result<Self> {
        let client = PeerClient::connect(format!("http://{address}")).await?;
        Ok(Self { client, receiver })
    }

    fn hello(&self, sender: proto::Identity) -> proto::Hello {
        proto::Hello { version: 4, sender: Some(sender), receiver: self.receiver }
    }

    async fn forward(
        &mut self,
        sender: proto::Identity,
        shard: u32,
        command: &'static [u8],
    ) -> Result<proto::ForwardReply, tonic::Status> {
        let (hello, command) = (Some(self.hello(sender)), Bytes::from_static(command));
        let request =
            proto::ForwardRequest { hello, shard, command, timeout_ms: 3_000, fence: None };
        self.client.forward(request).await.map(tonic::Response::into_inner)
    }

    /// Opens a peer stream. Returns the identity of the responding node and the response to one
    /// message.
    async fn exchange(
        &mut self,
        sender: proto::Identity,
        body: Option<Body>,
    ) -> Result<(proto::Identity, Option<Body>)> {
        let frames = std::iter::once(Body::Hello(self.hello(sender))).chain(body.clone());
        let frames: Vec<proto::Frame> = frames.map(frame).collect();
        let frames = futures::stream::iter(frames);
        let open = futures::StreamExt::chain(frames, futures::stream::pending());
        let mut answers = self.client.exchange(open).await?.into_inner();
        let mut next = async || {
            let frame = answers.message().await?.context("the stream ended")?;
            frame.messages.into_iter().next().and_then(|it| it.body).context("an empty frame")
        };
        let Body::Welcome(identity) = next().await? else { bail!("no welcome") };
        let answer = if body.is_some() { Some(next().await?) } else { None };
        Ok((identity, answer))
    }

    /// Requests a vote with the highest possible term.
    async fn last_term(&mut self, sender: proto::Identity, replica: u64) -> Result<proto::Voted> {
        let vote = proto::Vote {
            request: 1,
            target: Some(proto::Target { shard: 0, replica: self.receiver }),
            candidate: Some(proto::Ballot { term: u64::MAX, replica, is_committed: false }),
            last: Some(proto::EntryId { term: u64::MAX, index: u64::MAX }),
            is_pre_vote: false,
            transfer_from: None,
        };
        match self.exchange(sender, Some(Body::Vote(vote))).await?.1 {
            Some(Body::Voted(voted)) => Ok(voted),
            other => bail!("{other:?}"),
        }
    }
}

/// Checks that an unknown node can do nothing except join.
async fn is_refused(intruder: &mut Intruder) -> Result<()> {
    for shard in [0, 1, 2] {
        for command in [b"".as_slice(), b"junk", &[1; 64]] {
            let refused = intruder.forward(unknown_node(999), shard, command).await;
            let refused = refused.err().context("a command from an unknown node was accepted")?;
            ensure!(refused.code() == Code::FailedPrecondition, "{refused}");
            ensure!(refused.message().starts_with("NOT_ALLOWED"), "{refused}");
        }
    }
    let hello = Some(intruder.hello(unknown_node(999)));
    let request = proto::CallRequest { hello, kind: TRANSFER_LEADER, payload: Bytes::new() };
    let refused = intruder
        .client
        .call(request)
        .await
        .err()
        .context("a call from an unknown node was accepted")?;
    ensure!(refused.message().starts_with("NOT_ALLOWED"), "{refused}");
    let voted = intruder.last_term(unknown_node(999), 999).await?;
    ensure!(voted.unavailable.contains("refused term"), "{voted:?}");
    for node in INVENTED {
        intruder.exchange(unknown_node(node), None).await?;
    }
    Ok(())
}

/// Checks that messages from a known node are validated too. That node may have a bug or be
/// impersonated.
async fn is_validated(intruder: &mut Intruder, known: &proto::Identity) -> Result<()> {
    for shard in [0, 1, 2] {
        for command in [b"".as_slice(), b"junk", &[1; 64]] {
            let reply = intruder.forward(known.clone(), shard, command).await?;
            let Some(proto::forward_reply::Result::Failure(failure)) = reply.result else {
                bail!("shard {shard} applied {command:?}: {reply:?}");
            };
            let is_expected =
                matches!(failure.reason(), Reason::InvalidCommand | Reason::NotLeader);
            ensure!(is_expected, "shard {shard}: {failure:?}");
        }
    }
    let voted = intruder.last_term(known.clone(), known.node).await?;
    ensure!(voted.unavailable.contains("refused term"), "{voted:?}");
    Ok(())
}

async fn publish(cluster: &Cluster, count: usize) -> Result<()> {
    let client = cluster.client().await?;
    let producer = client.producer().build()?;
    for number in 0..count {
        producer.publish(NewRecord::new(TOPIC, format!("permit {number}"))).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unknown_clients_on_the_peer_port_end_no_node_and_leave_nothing_behind() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let admin = cluster.client().await?.admin();
    admin.create_topic(NewTopic::new(TOPIC).partitions(6)).await?;
    publish(&cluster, 20).await?;
    let mut intruders = Vec::new();
    for peer in cluster.peers() {
        let (id, address) = peer.split_once('@').context("id@host:port")?;
        intruders.push(Intruder::reach(id.parse()?, address.parse()?).await?);
    }
    for intruder in &mut intruders {
        is_refused(intruder).await?;
    }
    // A welcome message contains enough to impersonate the node that sent it.
    let (first, _) = intruders[0].exchange(unknown_node(999), None).await?;
    let (second, _) = intruders[1].exchange(unknown_node(999), None).await?;
    is_validated(&mut intruders[0], &second).await?;
    for intruder in &mut intruders[1..] {
        is_validated(intruder, &first).await?;
    }
    drop(intruders);
    for node in cluster.nodes() {
        let page = metrics::scrape(node.metrics_address()).await?;
        let series = page.lines().filter(|line| line.starts_with("quipu_peer_connected{"));
        ensure!(series.count() == cluster.nodes().len() - 1, "invented nodes are kept:\n{page}");
    }
    publish(&cluster, 20).await?;

    cluster.kill_all()?;
    cluster.start_all()?;
    cluster.wait_healthy().await?;
    publish(&cluster, 20).await?;
    let client = cluster.client().await?;
    until("every record", WAIT, async || {
        let read = read_all(&client, TOPIC).await?.len();
        ensure!(read == 60, "{read} of 60 records");
        Ok(())
    })
    .await?;
    cluster.end();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_certificate_of_a_node_without_replicas_harms_no_shard() -> Result<()> {
    let mut secured = Secured::start(3, &[]).await?;
    let client = secured.admin_client().await?;
    client.admin().create_topic(NewTopic::new(TOPIC).partitions(6)).await?;
    secured.operator.run(&["cert", "node", "4"]).await?.good()?;
    secured.cluster.add_node()?;
    secured.cluster.node(4).kill()?;
    secured.configure_tls(4);
    secured.cluster.node(4).start()?;
    until("node 4 to register", WAIT, async || {
        for node in (1..=3).map(NodeId::new) {
            let listed = client.admin().describe_cluster_at(node).await?.nodes;
            ensure!(listed.len() == 4, "node {node} does not list it");
        }
        Ok(())
    })
    .await?;
    let reach = |secured: &Secured, at: usize, bundle| {
        let node = &secured.cluster.nodes()[at];
        anyhow::Ok(Intruder {
            client: caller(secured, node.peer_address(), bundle)?,
            receiver: node.id(),
        })
    };
    secured.operator.run(&["cert", "node", "999"]).await?.good()?;
    // A node sends its identity only once it has received the metadata.
    let greet = async |at| reach(&secured, at, "node-999")?.exchange(unknown_node(999), None).await;
    let (fourth, _) = until("the identity of node 4", WAIT, || greet(3)).await?;
    let (first, _) = greet(0).await?;
    secured.cluster.node(4).kill()?;

    for at in 0..3 {
        let mut intruder = reach(&secured, at, "node-4")?;
        is_validated(&mut intruder, &fourth).await?;
        let posing = intruder.forward(first.clone(), 0, b"junk").await;
        let refused = posing.err().context("node 4 was accepted as node 1")?;
        ensure!(refused.message().starts_with("WRONG_NODE"), "{refused}");
    }
    for partition in 0..6 {
        client.publish(NewRecord::new(TOPIC, "a permit").partition(partition)).await?;
    }
    ensure!((1..=3).all(|node| !secured.cluster.node(node).has_died()), "a node has stopped");
    secured.cluster.end();
    Ok(())
}
