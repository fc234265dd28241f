//! Flushes that take longer than an election timeout.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use quipu_consensus::{Config, ReadIndexError};
use quipu_runtime::{Clock, Deadline};
use quipu_types::ReplicaId;
use tokio::time::Instant;

use crate::cluster::{Cluster, TIMEOUT, steady, until};
use crate::gate::{Gate, GatedDisk};

const SLOW_FLUSH: Duration = Duration::from_secs(3);

/// Starts three nodes, without initializing their shard.
async fn start(config: Config) -> (Cluster, [Arc<Gate>; 3]) {
    let mut cluster = Cluster::plan(config);
    let gates = [Gate::open(), Gate::open(), Gate::open()];
    for (number, gate) in (1..=3).zip(&gates) {
        cluster.plan_of(number).disk = Arc::new(GatedDisk::new(Arc::clone(gate)));
        cluster.start_node(number).await;
    }
    (cluster, gates)
}

#[tokio::test(flavor = "multi_thread")]
async fn followers_that_are_flushing_confirm_a_read_but_not_the_entry() {
    let (cluster, gates) = start(steady()).await;
    cluster.form(3).await;
    let before = cluster.write("before").await;
    assert_eq!(cluster.leader().await, 1);
    let leader = cluster.group(1);

    gates[1..].iter().for_each(|gate| gate.hold());
    let command = Bytes::from_static(b"held");
    let mut write = Box::pin(leader.propose(leader.leadership().unwrap(), command, None));
    // A follower that has not finished its first flush may not be sent the entry.
    let has_entry = |number: usize| cluster.group(number).positions().last > Some(before.id);
    until("the entry to arrive", || (2..=3).any(has_entry).then_some(())).await;

    let read = leader.ensure_linearizable(Deadline::after(&Clock::system(), TIMEOUT)).await;
    let early = (&mut write).now_or_never();
    // A node cannot stop while its disk is blocked, so release it before any assertion.
    gates.iter().for_each(|gate| gate.release());
    read.unwrap();
    assert!(early.is_none(), "only the leader has flushed the entry: {early:?}");
    write.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: three elections with flushes of 3 s"]
async fn slow_disks_elect_keep_transfer_and_replace_a_leader() {
    let (mut cluster, gates) = start(Config::default()).await;
    gates.iter().for_each(|gate| gate.delay_flushes(SLOW_FLUSH));
    cluster.form(3).await;
    assert_eq!(cluster.leader().await, 1);

    let leader = cluster.group(1);
    let leadership = leader.leadership().unwrap();
    cluster.write("first").await;
    leader.checkpoint().await.unwrap();
    assert_eq!(cluster.write("second").await.id.term, leadership.term());

    // The successor has not flushed this entry when the transfer starts.
    drop(leader.propose(leadership, Bytes::from_static(b"third"), None));
    leader.transfer_leadership(ReplicaId::new(2)).await.unwrap();
    assert_eq!(cluster.leader().await, 2);

    cluster.kill(2);
    cluster.leader().await;
    cluster.write("fourth").await;
    let expected = ["first", "second", "third", "fourth"];
    cluster.agree_on(&expected.map(|it| Bytes::from_static(it.as_bytes()))).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a disk counts as hung after 30 s"]
async fn followers_whose_disks_hang_stop_confirming_reads() {
    let (cluster, gates) = start(steady()).await;
    cluster.form(3).await;
    cluster.write("before").await;
    let leader = cluster.group(1);
    let has_all = |number: usize| cluster.group(number).positions().last == leader.positions().last;
    until("the followers to catch up", || (2..=3).all(has_all).then_some(())).await;

    gates[1..].iter().for_each(|gate| gate.hold());
    drop(leader.propose(leader.leadership().unwrap(), Bytes::from_static(b"held"), None));
    let held_at = Instant::now();
    let deadline = Deadline::after(&Clock::system(), TIMEOUT * 2);
    let refusal = loop {
        if let Err(error) = leader.ensure_linearizable(deadline).await {
            break error;
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    };
    let refused_after = held_at.elapsed();
    gates.iter().for_each(|gate| gate.release());
    assert!(matches!(refusal, ReadIndexError::NoQuorum), "{refusal:?}");
    assert!(
        refused_after >= Duration::from_secs(30),
        "the disks were only slow: {refused_after:?}"
    );
    cluster.write("after").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a disk counts as hung after 30 s"]
async fn a_leader_whose_disk_hangs_hands_over() {
    let (cluster, gates) = start(steady()).await;
    cluster.form(3).await;
    cluster.write("before").await;
    let leader = cluster.group(1);
    let leadership = leader.leadership().unwrap();

    gates[0].hold();
    drop(leader.propose(leadership, Bytes::from_static(b"held"), None));
    let mut status = leader.status();
    let deposition = status.wait_for(|status| status.term > leadership.term());
    let is_deposed = tokio::time::timeout(TIMEOUT * 2, deposition).await.is_ok();
    let late = leader.propose(leadership, Bytes::from_static(b"late"), None);
    let late = tokio::time::timeout(TIMEOUT, late).await;
    gates[0].release();
    assert!(is_deposed);
    assert!(matches!(late, Ok(Err(_))), "a proposal must not wait for the disk: {late:?}");

    assert_ne!(cluster.leader().await, 1);
    cluster.agree_on(&[Bytes::from_static(b"before"), Bytes::from_static(b"held")]).await;
}
