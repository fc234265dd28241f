//! Commands that no replica can apply are rejected. If one does enter the log, it stops only its
//! shard.

use std::time::Duration;

use bytes::Bytes;
use quipu_consensus::{OpenRaftGroupError, ProposeError, Role, StoppedAt};
use quipu_runtime::{Clock, Deadline};
use quipu_types::{Effect, ReplicaId, ShardId};

use crate::cluster::{Cluster, SHARD, TIMEOUT, steady, until, until_async};
use crate::ledger::UNDECODABLE;

#[tokio::test(flavor = "multi_thread")]
async fn a_forwarded_command_that_cannot_be_decoded_is_refused_and_not_proposed() {
    let cluster = Cluster::start(steady()).await;
    cluster.write("first").await;
    let leader = cluster.leader().await;
    let (there, last) = (cluster.node(leader).id(), cluster.group(leader).positions().last);
    for from in [leader, leader % 3 + 1] {
        let deadline = Deadline::after(&Clock::system(), TIMEOUT);
        let consensus = &cluster.node(from).consensus;
        let command = Bytes::from_static(UNDECODABLE);
        let refused = consensus.forward(there, SHARD, command, deadline).await.unwrap_err();
        assert_eq!(refused, ProposeError::Invalid { why: "no command".to_owned() }, "from {from}");
        assert_eq!(refused.effect(), Effect::None);
    }
    assert_eq!(cluster.group(leader).positions().last, last, "nothing was proposed");
    cluster.write("second").await;
}

/// The entry at which a node's replica stopped.
async fn stopped(cluster: &Cluster, number: usize) -> StoppedAt {
    let group = cluster.group(number);
    let stopped = until("the shard to stop", || group.stopped_at().cloned()).await;
    until("the role to become Stopped", || {
        (group.status().borrow().role == Role::Stopped).then_some(())
    })
    .await;
    stopped
}

#[tokio::test(flavor = "multi_thread")]
async fn an_entry_that_cannot_be_decoded_ends_its_shard_alone_until_it_is_skipped() {
    let mut cluster = Cluster::start(steady()).await;
    let other = ShardId::new(2);
    cluster.write("before").await;
    let number = cluster.leader().await;
    let id = cluster.node(number).id();
    cluster.node(number).open(other).await.unwrap();
    let alone = [(ReplicaId::new(id.get()), id)];
    cluster.node(number).group(other).initialize(alone.into()).await.unwrap();
    let leader = cluster.group(number);
    let leadership = leader.leadership().unwrap();
    let lost = leader.propose(leadership, Bytes::from_static(UNDECODABLE), None).await;
    assert_eq!(lost, Err(ProposeError::LeadershipLost));
    // Followers may not learn of the commit, because the leader stops immediately.
    let first = stopped(&cluster, number).await;
    let advice = first.problem().advice().expect("a stop has a remedy");
    assert!(first.is_undecodable && advice.contains("--skip-entry 1:"), "{first}");

    let still = cluster.node(number).group(other);
    until("the other shard to have a leader", || still.leadership()).await;
    let witness = still.leadership().unwrap();
    still.propose(witness, Bytes::from_static(b"served"), None).await.unwrap();
    let mut fatal = cluster.node(number).fatal.clone();
    let ended = tokio::time::timeout(Duration::from_millis(10), fatal.wait()).await;
    assert!(ended.is_err(), "the node must keep running: {ended:?}");

    cluster.kill(number);
    let plan = cluster.plan_of(number).clone();
    let node = crate::node::Node::start(plan).await;
    match node.open(SHARD).await {
        // The journal may or may not have recorded the entry as committed.
        Err(OpenRaftGroupError::StoppedAt(again)) => assert_eq!(again, first),
        Ok(_) => {}
        Err(error) => panic!("{error}"),
    }
    drop(node.kill());
    for other in (1..=3).filter(|other| *other != number) {
        cluster.kill(other);
    }
    for number in 1..=3 {
        cluster.plan_of(number).config.skipped_entries = [(SHARD, first.entry.index)].into();
        cluster.start_node(number).await;
    }
    cluster.write("after").await;
    cluster.agree_on(&[Bytes::from_static(b"before"), Bytes::from_static(b"after")]).await;
    for number in 1..=3 {
        let group = cluster.group(number);
        let look = || async { group.checkpointed().await.filter(|at| *at >= first.entry.index) };
        until_async("a checkpoint that covers the skipped entry", look).await;
    }
}
