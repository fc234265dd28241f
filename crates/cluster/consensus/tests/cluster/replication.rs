//! Tests that commands are committed in order on all replicas, and tests of log positions and
//! reads.

use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use quipu_consensus::{
    ChangeMembersError, Config, FormerVoters, ProposeError, ReadIndexError, Role,
};
use quipu_runtime::{Clock, Deadline};
use quipu_types::{NodeId, ReplicaId};

use crate::cluster::{Cluster, SHARD, TIMEOUT, commands, steady, until, until_async};

/// Proposals are ordered by their calls, although no future is polled until all calls have been
/// made.
#[tokio::test(flavor = "multi_thread")]
async fn a_thousand_proposals_keep_the_order_of_their_calls() {
    let cluster = Cluster::start(steady()).await;
    let leader = cluster.group(cluster.leader().await);
    let leadership = leader.leadership().unwrap();
    let all = commands(0..1_000);
    let proposals: Vec<_> =
        all.iter().map(|command| leader.propose(leadership, command.clone(), None)).collect();
    let proposed: Vec<_> = join_all(proposals).await.into_iter().map(Result::unwrap).collect();
    assert!(proposed.is_sorted_by_key(|proposed| proposed.id.index));
    cluster.agree_on(&all).await;
}

/// Dropping the future does not cancel the proposal.
#[tokio::test(flavor = "multi_thread")]
async fn a_dropped_proposal_is_committed_all_the_same() {
    let cluster = Cluster::start(steady()).await;
    let leader = cluster.group(cluster.leader().await);
    let leadership = leader.leadership().unwrap();
    drop(leader.propose(leadership, Bytes::from_static(b"dropped"), None));
    cluster.agree_on(&[Bytes::from_static(b"dropped")]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_knows_its_leader_and_refuses_without_effect() {
    let cluster = Cluster::start(steady()).await;
    let number = cluster.leader().await;
    let leader = NodeId::new(u64::try_from(number).unwrap());
    let leadership = cluster.group(number).leadership().unwrap();
    let other = number % 3 + 1;
    let follower = cluster.group(other);
    until("the follower to know the leader", || {
        follower.status().borrow().leader.filter(|(_, node)| *node == leader)
    })
    .await;
    assert_eq!(follower.leadership(), None);
    let refused = follower.propose(leadership, Bytes::from_static(b"x"), None).await;
    assert_eq!(refused, Err(ProposeError::NotLeader { leader: Some(leader) }));
    let deadline = Deadline::after(&Clock::system(), TIMEOUT);
    let unread = follower.ensure_linearizable(deadline).await;
    assert_eq!(unread, Err(ReadIndexError::NotLeader { leader: Some(leader) }));
    // The same command succeeds when it is forwarded.
    let consensus = &cluster.node(other).consensus;
    let reply = consensus.forward(leader, SHARD, Bytes::from_static(b"y"), deadline).await;
    assert!(reply.is_ok(), "{reply:?}");
    cluster.agree_on(&[Bytes::from_static(b"y")]).await;
    // The follower's leader hint names the leader.
    let hint = consensus.leader_hint(SHARD);
    assert_eq!(hint.map(|hint| hint.node), Some(leader));
}

/// `acks=leader` depends on the flush hook, and `min-insync` on the replication progress.
#[tokio::test(flavor = "multi_thread")]
async fn positions_follow_the_commits() {
    let cluster = Cluster::start(steady()).await;
    let leader = cluster.group(cluster.leader().await);
    let leadership = leader.leadership().unwrap();
    let (flushed, hook) = tokio::sync::oneshot::channel();
    let on_flushed = Box::new(move || flushed.send(()).expect("awaited"));
    let proposed = leader.propose(leadership, Bytes::from_static(b"x"), Some(on_flushed)).await;
    let index = proposed.unwrap().id.index;
    tokio::time::timeout(TIMEOUT, hook).await.expect("the hook is called in time").expect("fired");
    let deadline = Deadline::after(&Clock::system(), TIMEOUT);
    leader.ensure_linearizable(deadline).await.unwrap();
    assert!(leader.positions().applied.unwrap().index >= index);
    until("all replicas to flush the entry", || {
        let flushed = leader.replication();
        (flushed.len() == 3 && flushed.iter().all(|it| it.matched >= Some(index))).then_some(())
    })
    .await;
    assert_eq!(leader.members().iter().filter(|member| member.is_voter).count(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn too_large_a_command_is_refused_before_it_is_proposed() {
    let cluster = Cluster::start(steady()).await;
    let leader = cluster.group(cluster.leader().await);
    let command = Bytes::from(vec![0; quipu_consensus::COMMAND_BYTES_MAX + 1]);
    let refused = leader.propose(leader.leadership().unwrap(), command, None).await;
    assert!(matches!(refused, Err(ProposeError::TooLarge { .. })), "{refused:?}");
    // A command of the maximum size fits into the frames between nodes and into the journals.
    let command = Bytes::from(vec![7; quipu_consensus::COMMAND_BYTES_MAX]);
    let proposed = leader.propose(leader.leadership().unwrap(), command.clone(), None).await;
    assert!(proposed.is_ok(), "{proposed:?}");
    cluster.agree_on(&[command]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_reach_their_handler_and_carry_refusals_back() {
    let cluster = Cluster::start(steady()).await;
    let consensus = &cluster.node(2).consensus;
    consensus.on_call(
        7,
        std::sync::Arc::new(|from: NodeId, payload: Bytes| async move {
            if payload.is_empty() {
                return Err(format!("nothing from {from}"));
            }
            Ok(payload)
        }),
    );
    let caller = &cluster.node(1).consensus;
    caller.connect_peer(NodeId::new(2));
    until("a connection", || caller.is_alive(NodeId::new(2)).then_some(())).await;
    let deadline = Deadline::after(&Clock::system(), TIMEOUT);
    let node = NodeId::new(2);
    let echoed = caller.call(node, 7, Bytes::from_static(b"abc"), deadline).await;
    assert_eq!(echoed, Ok(Bytes::from_static(b"abc")));
    let refused = caller.call(node, 7, Bytes::new(), deadline).await;
    assert_eq!(refused, Err(quipu_consensus::CallError::Refused("nothing from 1".to_owned())));
    let unknown = caller.call(node, 8, Bytes::new(), deadline).await;
    assert_eq!(unknown, Err(quipu_consensus::CallError::NoHandler { node, kind: 8 }));
}

/// The panic would recur at every start, so the replica stops with the panic message and its node
/// keeps running.
#[tokio::test(flavor = "multi_thread")]
async fn a_panic_in_apply_ends_the_replica_and_not_the_node() {
    let mut cluster = Cluster::start(steady()).await;
    let number = cluster.leader().await;
    let leader = cluster.group(number);
    let leadership = leader.leadership().unwrap();
    let lost = leader.propose(leadership, Bytes::from_static(b"panic"), None);
    let lost = tokio::time::timeout(TIMEOUT, lost).await.expect("the proposal completes in time");
    assert_eq!(lost, Err(ProposeError::LeadershipLost));
    until("the Raft group to stop", || {
        (leader.status().borrow().role == Role::Stopped).then_some(())
    })
    .await;
    let stopped = leader.stopped_at().expect("the replica reports where it stopped").clone();
    assert!(!stopped.is_undecodable && stopped.why.contains("asked to"), "{stopped}");
    let mut fatal = cluster.node(number).fatal.clone();
    let ended = tokio::time::timeout(Duration::from_millis(10), fatal.wait()).await;
    assert!(ended.is_err(), "the node must keep running: {ended:?}");
    cluster.kill(number);
}

/// A learner joins, catches up and is promoted to voter.
#[tokio::test(flavor = "multi_thread")]
async fn a_learner_joins_and_becomes_a_voter() {
    let mut cluster = Cluster::plan(steady());
    for number in 1..=3 {
        cluster.start_node(number).await;
    }
    cluster.form(2).await;
    let all = commands(0..20);
    let leader = cluster.group(cluster.leader().await);
    for command in &all {
        leader.propose(leader.leadership().unwrap(), command.clone(), None).await.unwrap();
    }
    let leadership = leader.leadership().unwrap();
    leader.add_learner(leadership, ReplicaId::new(3), NodeId::new(3)).await.unwrap();
    cluster.agree_on(&all).await;
    assert_eq!(cluster.group(3).status().borrow().role, Role::Learner);
    let voters = [1, 2, 3].map(ReplicaId::new).to_vec();
    leader.change_voters(leadership, voters, FormerVoters::Remove).await.unwrap();
    until("the learner to become a voter", || {
        (cluster.group(3).status().borrow().role == Role::Follower).then_some(())
    })
    .await;
    let voters = [2, 3].map(ReplicaId::new).to_vec();
    leader.change_voters(leadership, voters, FormerVoters::Remove).await.unwrap();
    let voters = |group: &quipu_consensus::RaftGroup| group.members().len();
    until("the first replica to be removed", || (voters(&cluster.group(3)) == 2).then_some(()))
        .await;
}

/// A replica that regains leadership must not act on its earlier decisions. There may have been
/// other leaders in between, so the state on which it based those decisions may be stale.
#[tokio::test(flavor = "multi_thread")]
async fn members_change_only_in_the_term_in_which_it_was_decided() {
    let mut cluster = Cluster::plan(Config::default());
    for number in 1..=3 {
        cluster.start_node(number).await;
    }
    cluster.form(2).await;
    let first = cluster.leader().await;
    let (leader, other) = (cluster.group(first), cluster.group(3 - first));
    let decided = leader.leadership().unwrap();
    for (from, to) in [(&leader, &other), (&other, &leader)] {
        until_async("a successor", async || {
            // The transfer is rejected while the target is behind.
            drop(from.transfer_leadership(to.replica()).await);
            to.leadership()
        })
        .await;
    }
    let (third, node) = (ReplicaId::new(3), NodeId::new(3));
    // A replica that received repeated transfer requests may take over late. In that case, transfer
    // leadership back.
    let leads = async || {
        if leader.leadership().is_none() {
            drop(other.transfer_leadership(leader.replica()).await);
        }
        leader.leadership().filter(|again| again.term() > decided.term())
    };
    let is_lost = |result: Result<(), ChangeMembersError>| {
        assert!(result.is_err(), "members changed in a later term");
        (result == Err(ChangeMembersError::LeadershipLost)).then_some(())
    };
    until_async("adding a learner to be refused", async || {
        leads().await?;
        is_lost(leader.add_learner(decided, third, node).await)
    })
    .await;
    until_async("changing the voters to be refused", async || {
        leads().await?;
        is_lost(leader.change_voters(decided, vec![leader.replica()], FormerVoters::Demote).await)
    })
    .await;
    assert_eq!(leader.members().len(), 2);
    until_async("a learner to be added", async || {
        leader.add_learner(leads().await?, third, node).await.ok()
    })
    .await;
    until_async("a removal to be refused", async || {
        leads().await?;
        is_lost(leader.remove_learners(decided, vec![third]).await)
    })
    .await;
    assert_eq!(leader.members().len(), 3);
}

/// The only replica of a Raft group becomes its leader immediately, including after a restart,
/// because there is no other candidate.
#[tokio::test(flavor = "multi_thread")]
async fn a_group_of_one_leads_itself() {
    let mut cluster = Cluster::plan(Config::default());
    cluster.start_node(1).await;
    cluster.form(1).await;
    cluster.write("one").await;
    cluster.kill(1);
    let clock = Clock::system();
    let started = clock.monotonic();
    cluster.start_node(1).await;
    cluster.write("two").await;
    let took = clock.monotonic().saturating_sub(started);
    println!("a single-replica Raft group committed a write {took:?} after its restart");
    cluster.agree_on(&["one", "two"].map(|it| Bytes::from_static(it.as_bytes()))).await;
}

/// Prints the throughput for information.
#[tokio::test(flavor = "multi_thread")]
async fn throughput_is_printed() {
    let cluster = Cluster::start(steady()).await;
    let leader = cluster.group(cluster.leader().await);
    let leadership = leader.leadership().unwrap();
    let clock = Clock::system();
    let command = Bytes::from(vec![0; 1_024]);
    let (count, in_flight) = (4_000, 64);
    let started = clock.monotonic();
    let mut pending = futures::stream::FuturesUnordered::new();
    let mut proposed = 0;
    let mut done = 0;
    while done < count {
        while proposed < count && pending.len() < in_flight {
            pending.push(leader.propose(leadership, command.clone(), None));
            proposed += 1;
        }
        let next = futures::StreamExt::next(&mut pending);
        tokio::time::timeout(TIMEOUT, next)
            .await
            .expect("the proposal completes in time")
            .unwrap()
            .unwrap();
        done += 1;
    }
    let took = clock.monotonic().saturating_sub(started).max(Duration::from_millis(1));
    let rate = f64::from(count) / took.as_secs_f64();
    println!("{count} entries of 1 KiB, {in_flight} in flight: {rate:.0}/s");
}

/// The leader remembers the epoch that the follower reached by giving up on a command.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_can_forward_after_a_timeout_and_after_a_restart() {
    let mut cluster = Cluster::start(steady()).await;
    cluster.write("first").await;
    let number = cluster.leader().await;
    let (leader, other) = (cluster.node(number).id(), number % 3 + 1);
    let forward = async |cluster: &Cluster, wait| {
        let deadline = Deadline::after(&Clock::system(), wait);
        cluster
            .node(other)
            .consensus
            .forward(leader, SHARD, Bytes::from_static(b"y"), deadline)
            .await
    };
    let timed_out = async || {
        let result = forward(&cluster, Duration::ZERO).await;
        (result == Err(ProposeError::Deadline)).then_some(())
    };
    until_async("a command to time out", || timed_out()).await;
    forward(&cluster, TIMEOUT).await.unwrap();
    cluster.kill(other);
    cluster.start_node(other).await;
    let is_connected = || cluster.node(other).consensus.is_alive(leader).then_some(());
    until("the connection to the leader", is_connected).await;
    forward(&cluster, TIMEOUT).await.unwrap();
}
