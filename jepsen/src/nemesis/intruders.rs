//! Sends messages from nonexistent nodes to the peer ports: undecodable commands, votes with
//! impossibly high terms, and hundreds of made-up node ids. Any damage that they leave in the log
//! shows only at the next start, so all nodes are restarted afterwards.

use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use quipu_peer_proto as proto;
use quipu_peer_proto::message::Body;
use quipu_peer_proto::peer_client::PeerClient;
use tonic::transport::{Channel, Endpoint};

use super::flood::restart_all;
use super::membership::admin;
use super::{Fault, Hit, World};

/// How long an intruder waits for a response.
const WAIT: Duration = Duration::from_secs(2);
/// The version of the protocol.
const VERSION: u32 = 4;
/// Ids of nonexistent nodes.
const INVENTED: std::ops::Range<u64> = 1_000..1_200;
/// The targeted shards, and the targeted replica ids in each.
const SHARDS: std::ops::Range<u32> = 0..4;
const REPLICAS: std::ops::Range<u64> = 1..8;
/// The terms used in votes: the highest possible term, and a term that is valid but higher than any
/// real election reaches.
const TERMS: [u64; 2] = [u64::MAX, 1_000_000];
/// Commands that no state machine can decode.
const COMMANDS: [&[u8]; 3] = [b"", b"junk", &[1; 64]];

/// Attacks on every peer port.
#[derive(Debug)]
pub(super) struct Intruders;

impl Fault for Intruders {
    fn start<'a>(&'a mut self, world: &'a mut World<'_>) -> BoxFuture<'a, Result<Hit>> {
        async move {
            let nodes = world.all();
            let mut responses = 0;
            let mut known = None;
            for node in &nodes {
                let address = world.cluster.node(*node)?.ports().peer;
                let endpoint = Endpoint::from_shared(format!("http://{address}"))?;
                let endpoint = endpoint.local_address(Some(world.cluster.hostile_address()));
                let channel = endpoint.timeout(WAIT).connect_lazy();
                let mut intruder = Intruder { client: PeerClient::new(channel), receiver: *node };
                let leader = tokio::time::timeout(WAIT, metadata_leader(world)).await;
                responses += intruder.attack(known.as_ref(), leader.ok().flatten()).await;
                // A welcome message contains enough to impersonate the node that sent it.
                known = intruder.meet(unknown_node(INVENTED.start)).await.ok().or(known);
            }
            let summary = format!("{responses} messages from intruders got a response");
            Ok(Hit::hindered(&nodes, responses > 0, summary))
        }
        .boxed()
    }

    fn heal<'a>(&'a mut self, world: &'a mut World<'_>) -> BoxFuture<'a, Result<()>> {
        restart_all(world).boxed()
    }
}

/// The ballot of the metadata's leader, unless another fault hides it. A vote that names it
/// overrides the lease. In the metadata shard, a replica has the id of its node.
async fn metadata_leader(world: &World<'_>) -> Option<proto::Ballot> {
    let cluster = admin(world).await.ok()?.describe_cluster().await.ok()?;
    let shard = cluster.shards.iter().find(|shard| shard.shard == 0)?;
    Some(proto::Ballot { term: shard.term, replica: shard.leader?, is_committed: true })
}

/// An attacker on the peer port of one node.
#[derive(Debug)]
struct Intruder {
    client: PeerClient<Channel>,
    receiver: u64,
}

impl Intruder {
    /// Runs all attacks. Returns the number of messages that got a response, including rejections.
    async fn attack(
        &mut self,
        known: Option<&proto::Identity>,
        leader: Option<proto::Ballot>,
    ) -> u64 {
        let mut responses = 0;
        let other_cluster =
            proto::Identity { cluster: Bytes::from_static(&[7; 16]), ..unknown_node(1) };
        let senders = [Some(unknown_node(999)), Some(other_cluster), known.cloned()];
        for sender in senders.into_iter().flatten() {
            for shard in SHARDS {
                for command in COMMANDS {
                    responses += u64::from(self.forward(sender.clone(), shard, command).await);
                }
            }
        }
        for term in TERMS {
            for shard in SHARDS {
                let votes = REPLICAS.map(|replica| vote(shard, replica, term, leader)).collect();
                responses += u64::from(self.exchange(unknown_node(999), votes).await.is_ok());
            }
        }
        for node in INVENTED {
            responses += u64::from(self.meet(unknown_node(node)).await.is_ok());
        }
        responses
    }

    fn hello(&self, sender: proto::Identity) -> proto::Hello {
        proto::Hello { version: VERSION, sender: Some(sender), receiver: self.receiver }
    }

    /// Proposes a command.
    async fn forward(&mut self, sender: proto::Identity, shard: u32, command: &[u8]) -> bool {
        let (hello, command) = (Some(self.hello(sender)), Bytes::copy_from_slice(command));
        let request = proto::ForwardRequest { hello, shard, command, timeout_ms: 500, fence: None };
        match self.client.forward(request).await {
            Ok(_) => true,
            Err(refused) => refused.code() == tonic::Code::FailedPrecondition,
        }
    }

    /// Performs the handshake and returns the identity of the responding node.
    async fn meet(&mut self, sender: proto::Identity) -> Result<proto::Identity> {
        match self.exchange(sender, Vec::new()).await? {
            Body::Welcome(identity) => Ok(identity),
            other => anyhow::bail!("{other:?}"),
        }
    }

    /// Sends a hello followed by `bodies`. Returns the last response, which must arrive within the
    /// timeout.
    async fn exchange(&mut self, sender: proto::Identity, bodies: Vec<Body>) -> Result<Body> {
        let answers_wanted = 1 + usize::from(!bodies.is_empty());
        let bodies = std::iter::once(Body::Hello(self.hello(sender))).chain(bodies);
        let frame = |body| proto::Frame { messages: vec![proto::Message { body: Some(body) }] };
        let frames: Vec<proto::Frame> = bodies.map(frame).collect();
        let open = futures::stream::iter(frames).chain(futures::stream::pending());
        let talk = async {
            let mut answers = self.client.exchange(open).await?.into_inner();
            let mut last = None;
            for _ in 0..answers_wanted {
                let frame = answers.message().await?.context("the stream ended")?;
                last = frame.messages.into_iter().next_back().and_then(|message| message.body);
            }
            last.context("the frame is empty")
        };
        tokio::time::timeout(WAIT, talk).await?
    }
}

/// The identity of a node that the cluster does not know.
fn unknown_node(node: u64) -> proto::Identity {
    proto::Identity {
        node,
        cluster: Bytes::from_static(&[0; 16]),
        directory: Bytes::from_static(b"an invented one."),
        incarnation: 1,
        starts: vec![Bytes::from_static(b"an invented too.")],
        starts_since: 1,
        address: String::new(),
    }
}

fn vote(shard: u32, replica: u64, term: u64, leader: Option<proto::Ballot>) -> Body {
    Body::Vote(proto::Vote {
        request: replica,
        target: Some(proto::Target { shard, replica }),
        candidate: Some(proto::Ballot { term, replica: 999, is_committed: false }),
        last: Some(proto::EntryId { term, index: u64::MAX }),
        is_pre_vote: false,
        transfer_from: leader,
    })
}
