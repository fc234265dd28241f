//! Unknown nodes are rejected, and both sides know the reason.

use std::sync::Arc;

use quipu_consensus::{Config, Hello, HelloPolicy, PeerIdentity, PeerRequest, Rejection};
use quipu_types::{ClusterId, NodeId};

use crate::cluster::{Cluster, until};
use crate::node::Node;

fn rejected(node: &Node, of: NodeId) -> Option<Rejection> {
    let statuses = node.consensus.peers();
    statuses.into_iter().find(|status| status.node == of)?.rejected_by
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_of_another_cluster_is_rejected() {
    let mut cluster = Cluster::plan(Config::default());
    cluster.plan_of(2).cluster = ClusterId::from_bytes([2; 16]);
    let one = Node::start(cluster.plan_of(1).clone()).await;
    let two = Node::start(cluster.plan_of(2).clone()).await;
    two.consensus.connect_peer(one.id());
    let why = until("a rejection", || rejected(&two, one.id())).await;
    assert!(matches!(why, Rejection::WrongCluster { .. }), "{why}");
    assert!(!two.consensus.is_alive(one.id()));
    assert!(!one.consensus.is_alive(two.id()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_at_anothers_address_is_not_taken_for_it() {
    let mut cluster = Cluster::plan(Config::default());
    let one = Node::start(cluster.plan_of(1).clone()).await;
    let two = Node::start(cluster.plan_of(2).clone()).await;
    let plan = cluster.plan_of(1).clone();
    let address = quipu_consensus::AddressBook::addresses(plan.addresses.as_ref(), two.id());
    plan.addresses.set(NodeId::new(3), address[0].parse().unwrap());
    one.consensus.connect_peer(NodeId::new(3));
    let why = until("a rejection", || rejected(&one, NodeId::new(3))).await;
    assert_eq!(why, Rejection::WrongReceiver { expected: NodeId::new(3), found: two.id() });
    assert!(!one.consensus.is_alive(NodeId::new(3)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_name_does_not_resolve_is_dialed_at_the_address_it_came_from() {
    let mut cluster = Cluster::plan(Config::default());
    let one = Node::start(cluster.plan_of(1).clone()).await;
    // Node 2 gets an address book of its own, so that node 1 knows only the advertised name.
    let mut plan = cluster.plan_of(2).clone();
    let shared = std::mem::take(&mut plan.addresses);
    plan.addresses.set(one.id(), shared.get(one.id()).unwrap());
    drop(Node::start(plan.clone()).await.kill());
    plan.advertised = format!("no such name:{}", plan.addresses.get(plan.node).unwrap().port());
    let two = Node::start(plan).await;
    two.connect(one.id()).await;
    one.connect(two.id()).await;
}

struct Open;

impl HelloPolicy for Open {
    fn is_known(&self, _: NodeId) -> bool {
        true
    }

    fn check_request(&self, _: &PeerIdentity, _: PeerRequest<'_>) -> Result<(), Rejection> {
        Ok(())
    }

    fn check(&self, _: &PeerIdentity, _: &Hello) -> Result<(), Rejection> {
        Ok(())
    }
}

/// A node that does not belong to a cluster yet is accepted only if the policy allows it.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_cluster_waits_for_a_policy_that_takes_it() {
    let mut cluster = Cluster::plan(Config::default());
    cluster.plan_of(2).cluster = ClusterId::from_bytes([0; 16]);
    let one = Node::start(cluster.plan_of(1).clone()).await;
    let two = Node::start(cluster.plan_of(2).clone()).await;
    two.consensus.connect_peer(one.id());
    let why = until("a rejection", || rejected(&two, one.id())).await;
    assert!(matches!(why, Rejection::NoCluster { .. }), "{why}");
    one.consensus.set_hello_policy(Arc::new(Open));
    two.consensus.set_hello_policy(Arc::new(Open));
    until("the nodes to connect", || two.consensus.is_alive(one.id()).then_some(())).await;
    until("the rejection to be cleared", || rejected(&two, one.id()).is_none().then_some(())).await;
    two.consensus.adopt_cluster(ClusterId::from_bytes([1; 16]));
    assert_eq!(two.consensus.identity().cluster, ClusterId::from_bytes([1; 16]));
}
