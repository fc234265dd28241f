//! The state of nodes after a restart, and how they catch up.

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use quipu_consensus::{Config, OpenRaftGroupError, Role};
use quipu_runtime::{Clock, Deadline};
use quipu_types::LogIndex;

use crate::cluster::{Cluster, SHARD, TIMEOUT, commands, steady, until};
use crate::gate::{Gate, GatedDisk};

#[tokio::test(flavor = "multi_thread")]
async fn all_nodes_come_back_with_everything() {
    let mut cluster = Cluster::start(steady()).await;
    let leader = cluster.group(cluster.leader().await);
    let all = commands(0..100);
    for command in &all {
        leader.propose(leader.leadership().unwrap(), command.clone(), None).await.unwrap();
    }
    cluster.agree_on(&all).await;
    cluster.group(2).checkpoint().await.unwrap();
    (1..=3).for_each(|number| cluster.kill(number));
    for number in 1..=3 {
        // Use the default timeouts, so that a leader is elected soon.
        cluster.plan_of(number).config = Config::default();
        cluster.start_node(number).await;
    }
    assert!(cluster.group(1).is_initialized());
    cluster.write("after").await;
    let expected: Vec<Bytes> = all.into_iter().chain([Bytes::from_static(b"after")]).collect();
    cluster.agree_on(&expected).await;
    // A Raft group can be initialized only once.
    let again = cluster.group(1).initialize(Vec::new()).await;
    assert!(again.is_err());
}

/// A follower that was down while the others purged their journals gets a snapshot.
#[tokio::test(flavor = "multi_thread")]
async fn a_follower_behind_the_purge_point_gets_a_snapshot_and_confirms_reads_meanwhile() {
    let config = Config { entries_kept: 10, ..steady() };
    let mut cluster = Cluster::start(config).await;
    let number = cluster.leader().await;
    cluster.write("before").await;
    let away = number % 3 + 1;
    cluster.kill(away);
    let leader = cluster.group(number);
    let all = commands(0..200);
    for command in &all {
        leader.propose(leader.leadership().unwrap(), command.clone(), None).await.unwrap();
    }
    let covered = leader.checkpoint().await.unwrap().unwrap();
    assert!(covered >= LogIndex::new(200));
    until("the journal to be purged", || {
        let purged = leader.positions().purged?;
        (purged.index >= LogIndex::new(covered.get() - 10)).then_some(())
    })
    .await;

    let gate = Arc::clone(&cluster.plan_of(away).install_gate);
    gate.hold();
    cluster.start_node(away).await;
    until("the installation to begin", || gate.is_asked().then_some(())).await;
    // The leader now has a quorum only with the follower that is installing.
    let other = away % 3 + 1;
    cluster.kill(other);
    let read = leader.ensure_linearizable(Deadline::after(&Clock::system(), TIMEOUT)).await;
    gate.release();
    read.unwrap();
    cluster.start_node(other).await;

    let mut expected = vec![Bytes::from_static(b"before")];
    expected.extend(all);
    cluster.agree_on(&expected).await;
    // The state came from the snapshot and not from entries: shortly after the state is installed,
    // the follower's journal starts after the snapshot.
    until("the follower's journal to start after the snapshot", || {
        let purged = cluster.group(away).positions().purged?;
        (purged.index.get() + 10 >= covered.get()).then_some(())
    })
    .await;
    // The state survives a restart.
    cluster.kill(away);
    cluster.start_node(away).await;
    cluster.write("after").await;
    expected.push(Bytes::from_static(b"after"));
    cluster.agree_on(&expected).await;
}

/// All Raft groups share the journal's files, so a Raft group that writes little must not pin files
/// that other Raft groups have filled.
#[tokio::test(flavor = "multi_thread")]
async fn a_quiet_group_releases_old_files_and_keeps_working_with_an_empty_log() {
    let mut cluster = Cluster::start(Config { journal_bytes_kept: 16 << 20, ..steady() }).await;
    let leader = cluster.group(cluster.leader().await);
    let mut all = commands(0..5);
    for command in all.clone() {
        leader.propose(leader.leadership().unwrap(), command, None).await.unwrap();
    }
    cluster.agree_on(&all).await;
    let covered = leader.checkpoint().await.unwrap().unwrap();
    assert!(!leader.pins_journal_files());
    for number in 1..=3 {
        cluster.node(number).fill_journal_files(20).await;
        let group = cluster.group(number);
        assert!(group.pins_journal_files());
        assert_eq!(group.checkpoint().await.unwrap(), Some(covered));
        until("all entries to be purged", || {
            (group.positions().purged?.index == covered).then_some(())
        })
        .await;
        assert!(!group.pins_journal_files());
    }
    (1..=3).for_each(|number| cluster.kill(number));
    for number in 1..=3 {
        cluster.plan_of(number).config = Config::default();
        cluster.start_node(number).await;
    }
    cluster.write("after").await;
    all.push(Bytes::from_static(b"after"));
    cluster.agree_on(&all).await;
    for number in 1..=3 {
        // A snapshot would have advanced the purge point.
        let purged = cluster.group(number).positions().purged;
        assert_eq!(purged.map(|id| id.index), Some(covered), "node {number}");
    }
}

/// A leader whose own journal lags behind those of its followers loses its unflushed tail and
/// restarts immediately. If it resumed its term, it would reuse the index of an acknowledged entry.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_lost_its_tail_does_not_resume_its_term() {
    // No election starts before the leader is back.
    let config = Config { is_failover_fast: false, ..Config::default() };
    let mut cluster = Cluster::plan(config);
    let gate = Gate::open();
    cluster.plan_of(1).disk = Arc::new(GatedDisk::new(Arc::clone(&gate)));
    for number in 1..=3 {
        cluster.start_node(number).await;
    }
    cluster.form(3).await;
    assert_eq!(cluster.leader().await, 1);
    cluster.write("X").await;
    cluster.agree_on(&[Bytes::from_static(b"X")]).await;

    gate.hold();
    let acknowledged = cluster.write("A").await;
    let two: Vec<Bytes> = ["X", "A"].map(|it| Bytes::from_static(it.as_bytes())).to_vec();
    cluster.agree_on(&two).await;
    gate.lose();
    cluster.kill(1);
    cluster.plan_of(1).disk = quipu_disk::real();
    cluster.start_node(1).await;

    let next = cluster.write("B").await;
    assert!(next.id.index > acknowledged.id.index, "{next:?} reused the index of {acknowledged:?}");
    assert!(next.id.term > acknowledged.id.term, "the term was resumed");
    let three: Vec<Bytes> = ["X", "A", "B"].map(|it| Bytes::from_static(it.as_bytes())).to_vec();
    cluster.agree_on(&three).await;
}

/// A caller that closes a Raft group may then delete its data, so closing waits for a checkpoint in
/// progress.
#[tokio::test(flavor = "multi_thread")]
async fn a_closed_group_stores_nothing_any_more() {
    let mut cluster = Cluster::plan(steady());
    let gate = Gate::open();
    cluster.plan_of(3).disk = Arc::new(GatedDisk::new(Arc::clone(&gate)));
    for number in 1..=3 {
        cluster.start_node(number).await;
    }
    cluster.form(3).await;
    cluster.write("X").await;
    cluster.agree_on(&[Bytes::from_static(b"X")]).await;

    gate.hold();
    cluster.write("Y").await;
    until("a blocked write", || gate.is_asked().then_some(())).await;
    let (group, consensus) = (cluster.group(3), Arc::clone(&cluster.node(3).consensus));
    let file = cluster.plan_of(3).directory.join(format!("checkpoint-{SHARD}"));
    let (made, stored) = futures::join!(group.checkpoint(), async {
        let is_in_progress = || group.checkpointed().now_or_never().is_none().then_some(());
        until("the checkpoint to wait for the journal", is_in_progress).await;
        let releasing = async {
            let mut status = group.status();
            status.wait_for(|status| status.role == Role::Stopped).await.unwrap();
            gate.release();
        };
        futures::join!(consensus.close_group(SHARD), releasing);
        let stored = std::fs::read(&file).ok();
        assert!(group.checkpoint().await.is_err(), "the Raft group is closed");
        stored
    });
    // The checkpoint was either made before the Raft group was closed, or not made at all.
    assert_eq!(
        std::fs::read(&file).ok(),
        stored,
        "{made:?}: the checkpoint continued after the close"
    );
}

/// Without its journal, a replica no longer knows its votes and acknowledgements.
#[tokio::test(flavor = "multi_thread")]
async fn a_replica_whose_journal_was_wiped_is_refused() {
    let mut cluster = Cluster::start(Config::default()).await;
    cluster.write("X").await;
    cluster.agree_on(&[Bytes::from_static(b"X")]).await;
    cluster.group(3).checkpoint().await.unwrap();
    cluster.kill(3);
    let plan = cluster.plan_of(3).clone();
    std::fs::remove_dir_all(plan.directory.join("journal")).unwrap();
    let node = crate::node::Node::start(plan).await;
    let refused = node.open(SHARD).await;
    assert!(matches!(refused, Err(OpenRaftGroupError::Recovery(_))), "{refused:?}");
}
