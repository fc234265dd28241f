//! Failover from a dead leader, and leadership transfer.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use quipu_consensus::{Config, ProposeError, Role, TransferError};
use quipu_runtime::Clock;
use quipu_types::{NodeId, ReplicaId};

use crate::cluster::{Cluster, TIMEOUT, commands, steady, until, until_async};

/// With two of three nodes, committed entries survive and writes continue. Prints the time without
/// a leader.
#[tokio::test(flavor = "multi_thread")]
async fn a_dead_leader_is_replaced_and_nothing_is_lost() {
    let mut cluster = Cluster::start(Config::default()).await;
    let clock = Clock::system();
    cluster.write("before").await;
    for round in 0..3 {
        let dead = cluster.leader().await;
        until("all nodes to be connected", || {
            let see_each_other = cluster.alive().all(|node| {
                let others = cluster.alive().map(|other| other.id());
                others.into_iter().all(|other| node.consensus.is_alive(other))
            });
            see_each_other.then_some(())
        })
        .await;
        let started = clock.monotonic();
        cluster.kill(dead);
        cluster.leader().await;
        let took = clock.monotonic().saturating_sub(started);
        println!("round {round}: node {dead} died, a new leader was ready after {took:?}");
        cluster.write("after").await;
        cluster.start_node(dead).await;
    }
    let expected = ["before", "after", "after", "after"];
    cluster.agree_on(&expected.map(|it| Bytes::from_static(it.as_bytes()))).await;
}

/// Raft's election timeouts replace the leader if its death is not detected.
#[tokio::test(flavor = "multi_thread")]
async fn timers_alone_replace_a_dead_leader() {
    let config = Config { is_failover_fast: false, ..Config::default() };
    let mut cluster = Cluster::start(config).await;
    let clock = Clock::system();
    cluster.write("before").await;
    let dead = cluster.leader().await;
    let started = clock.monotonic();
    cluster.kill(dead);
    cluster.leader().await;
    let took = clock.monotonic().saturating_sub(started);
    println!("with election timeouts only, a new leader was ready after {took:?}");
    cluster.write("after").await;
    cluster.agree_on(&["before", "after"].map(|it| Bytes::from_static(it.as_bytes()))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_is_handed_over_on_request() {
    let cluster = Cluster::start(Config::default()).await;
    let from = cluster.leader().await;
    let to = from % 3 + 1;
    cluster.write("before").await;
    let leader = cluster.group(from);
    let replica = ReplicaId::new(u64::try_from(to).unwrap());
    until("the successor to catch up", || {
        let last = leader.positions().last?.index;
        let member = leader.replication().into_iter().find(|it| it.replica == replica)?;
        (member.matched == Some(last)).then_some(())
    })
    .await;
    leader.transfer_leadership(replica).await.unwrap();
    until("the successor to be ready", || {
        let role = cluster.group(to).status().borrow().role;
        (role == Role::Leader { is_ready: true }).then_some(())
    })
    .await;
    assert_eq!(leader.leadership(), None);
    cluster.write("after").await;
    cluster.agree_on(&["before", "after"].map(|it| Bytes::from_static(it.as_bytes()))).await;
    let to_unknown = cluster.group(to).transfer_leadership(ReplicaId::new(99)).await;
    assert!(to_unknown.is_err());
}

/// The leader's own connections keep working, so its followers' election timers never expire.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_accepts_no_connections_is_replaced() {
    let config = Config { silence_max: Config::default().silence_max, ..steady() };
    let mut cluster = Cluster::start(config).await;
    cluster.write("before").await;
    let blocked = cluster.leader().await;
    let (id, closed) = (cluster.node(blocked).id(), SocketAddr::from(([127, 0, 0, 1], 1)));
    cluster.plan_of(blocked).addresses.set(id, closed);
    let others = [blocked % 3 + 1, (blocked + 1) % 3 + 1];
    // A restart ends the connection that a follower already has.
    for other in others {
        cluster.kill(other);
        cluster.start_node(other).await;
    }
    until("another leader", || {
        let is_replaced = others.iter().any(|other| cluster.group(*other).leadership().is_some());
        (is_replaced && cluster.group(blocked).leadership().is_none()).then_some(())
    })
    .await;
    cluster.write("after").await;
}

/// A transfer cannot be taken back, so it would block writes until the next election.
#[tokio::test(flavor = "multi_thread")]
async fn leadership_is_not_handed_to_a_node_that_cannot_open_connections() {
    let mut cluster = Cluster::plan(steady());
    cluster.plan_of(3).addresses = Arc::default();
    for number in 1..=3 {
        cluster.start_node(number).await;
    }
    let address = cluster.plan_of(3).addresses.get(NodeId::new(3)).unwrap();
    cluster.plan_of(1).addresses.set(NodeId::new(3), address);
    cluster.form(3).await;
    cluster.write("before").await;
    cluster.agree_on(&[Bytes::from_static(b"before")]).await;
    let (leader, successor) = (cluster.group(cluster.leader().await), ReplicaId::new(3));
    let refused = leader.transfer_leadership(successor).await;
    assert_eq!(refused, Err(TransferError::NotAlive(successor)));
    assert!(leader.leadership().is_some());
}

/// A leader that reaches only a minority commits nothing.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_without_a_quorum_commits_nothing() {
    let mut cluster = Cluster::start(Config::default()).await;
    let leader = cluster.leader().await;
    cluster.write("before").await;
    cluster.agree_on(&[Bytes::from_static(b"before")]).await;
    let others: Vec<usize> = (1..=3).filter(|number| *number != leader).collect();
    others.iter().for_each(|number| cluster.kill(*number));
    let group = cluster.group(leader);
    if let Some(leadership) = group.leadership() {
        let proposed = group.propose(leadership, commands(0..1)[0].clone(), None);
        let wait = std::time::Duration::from_secs(3);
        let proposed = tokio::time::timeout(wait, proposed).await;
        assert!(!matches!(proposed, Ok(Ok(_))), "{proposed:?}");
    }
    assert_eq!(cluster.node(leader).commands(crate::cluster::SHARD).len(), 1);
}

/// A paused leader keeps its sockets open, so it is detected by its silence. When it resumes, it
/// learns that it is no longer the leader and acknowledges none of the proposals made in the
/// meantime.
#[tokio::test(flavor = "multi_thread")]
async fn a_paused_leader_is_replaced_and_acknowledges_nothing_when_it_wakes() {
    let cluster = Cluster::start(Config::default()).await;
    cluster.write("before").await;
    let paused = cluster.leader().await;
    let group = cluster.group(paused);
    let stale = group.leadership().unwrap();
    let clock = Clock::system();
    let started = clock.monotonic();
    let pause = cluster.node(paused).pause().await;
    let others = [paused % 3 + 1, (paused + 1) % 3 + 1];
    // Retry after errors that had no effect, because on a busy machine one election may follow
    // another.
    until_async("another leader to commit", || async {
        let leaders = others.into_iter().filter_map(|other| {
            let group = cluster.group(other);
            Some((group.leadership()?, group))
        });
        let (leadership, leader) = leaders.max_by_key(|(leadership, _)| leadership.term())?;
        match leader.propose(leadership, Bytes::from_static(b"after"), None).await {
            Err(ProposeError::NotLeader { .. }) => None,
            proposed => Some(proposed.unwrap()),
        }
    })
    .await;
    let took = clock.monotonic().saturating_sub(started);
    println!("node {paused} paused, a new leader committed after {took:?}");
    // This proposal is submitted to the old leader before that leader can know that it was
    // replaced.
    let doubtful = group.propose(stale, Bytes::from_static(b"doubtful"), None);
    drop(pause);
    let doubtful =
        tokio::time::timeout(TIMEOUT, doubtful).await.expect("the proposal completes in time");
    assert!(
        matches!(doubtful, Err(ProposeError::NotLeader { .. } | ProposeError::LeadershipLost)),
        "{doubtful:?}"
    );
    cluster.agree_on(&["before", "after"].map(|it| Bytes::from_static(it.as_bytes()))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_learns_from_a_peer_that_the_leader_behind_a_broken_link_runs() {
    let mut cluster = Cluster::plan(steady());
    for number in 1..=3 {
        cluster.plan_of(number).addresses = Arc::default();
        cluster.start_node(number).await;
    }
    let link = async |cluster: &mut Cluster, from: usize, to: usize| {
        let id = cluster.node(to).id();
        let address = cluster.plan_of(to).addresses.get(id).unwrap();
        cluster.plan_of(from).addresses.set(id, address);
        cluster.node(from).connect(id).await;
    };
    link(&mut cluster, 1, 2).await;
    link(&mut cluster, 2, 1).await;
    cluster.form(2).await;
    let leader = cluster.leader().await;
    let (id, shard) = (cluster.node(leader).id(), cluster.group(leader).shard());
    for (from, to) in [(3, 3 - leader), (3 - leader, 3)] {
        link(&mut cluster, from, to).await;
    }
    let third = Arc::clone(&cluster.node(3).consensus);
    until("the relayed leader", || third.leader_hint(shard).filter(|it| it.node == id)).await;
    assert!(third.is_up(id) && !third.is_heard(id));
    cluster.kill(leader);
    until("the relayed death", || (!third.is_up(id)).then_some(())).await;
}
