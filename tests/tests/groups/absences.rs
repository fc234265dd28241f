//! Members that are absent for longer than their session timeout without noticing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Result, ensure};
use quipu_client::{Client, NewTopic};
use quipu_testkit::{Cluster, ClusterOptions, Network, signal};

use crate::groups::harness::{
    Handled, Log, Member, committed, handles_all, is_drained, owners, publish,
};
use crate::groups::process::{Process, Role};
use crate::groups::watch::Watch;
use crate::groups::windows::Windows;

const PARTITIONS: u32 = 4;
const PART: usize = 200;
/// Short, but long enough not to expire accidentally on a busy machine.
const SESSION: Duration = Duration::from_secs(15);
/// The default session timeout.
const LONG_SESSION: Duration = Duration::from_secs(45);

/// The fault that separates a process from its group.
#[derive(Clone, Copy)]
enum Fault<'a> {
    Pause,
    Cut(&'a Network),
}

impl Fault<'_> {
    fn begin(self, process: u32) -> Result<()> {
        match self {
            Self::Pause => signal::pause(process),
            Self::Cut(network) => {
                network.cut(process);
                Ok(())
            }
        }
    }

    fn end(self, process: u32) -> Result<()> {
        match self {
            Self::Pause => signal::resume(process),
            Self::Cut(network) => {
                network.heal();
                Ok(())
            }
        }
    }
}

/// Pauses a process for longer than its session timeout, with a short and a long timeout. Covers
/// the Jepsen checker's anomalies G1, G3, G6, G7 and G9.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: it waits for the timers of sessions"]
async fn a_paused_member_is_replaced_and_what_it_acks_after_waking_is_refused() -> Result<()> {
    let cluster = Cluster::start().await?;
    let client = cluster.client().await?;
    let servers = cluster.url();
    let role =
        |topic, session| Role { servers: &servers, topic, group: topic, session, instance: "" };
    tokio::try_join!(
        Box::pin(is_away(&client, role("naps", SESSION), Fault::Pause)),
        Box::pin(is_away(&client, role("sleeps", LONG_SESSION), Fault::Pause)),
    )?;
    Ok(())
}

/// The same for a process that keeps running but cannot reach any node. The requests that it sent
/// in the meantime arrive late.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_is_cut_off_is_replaced_and_comes_back() -> Result<()> {
    let mut cluster = Cluster::prepare(ClusterOptions::default())?;
    let network = Network::before(&mut cluster).await?;
    cluster.start_all()?;
    cluster.wait_healthy().await?;
    let client = cluster.client().await?;
    let servers = network.url();
    let topic = "islands";
    let role = Role { servers: &servers, topic, group: topic, session: SESSION, instance: "" };
    Box::pin(is_away(&client, role, Fault::Cut(&network))).await
}

/// Runs two members. One withholds its acknowledgements, is absent for longer than its session
/// timeout, acknowledges too late, and rejoins.
async fn is_away(client: &Client, role: Role<'_>, fault: Fault<'_>) -> Result<()> {
    let topic = role.topic;
    client.admin().create_topic(NewTopic::new(topic).partitions(PARTITIONS)).await?;
    let log = Log::default();
    let mut away = Process::start("away", role, &log).await?;
    let stays = Member::start("stays", client.subscribe([topic]).group(topic), &log).await?;
    owners(client, topic, 2).await?;
    let watch = Watch::start(client, topic);
    let mut expected = publish(client, topic, 0..PART).await?;
    handles_all(&log, &expected).await?;
    is_drained(client, topic).await?;
    away.keep().await?;
    expected.extend(publish(client, topic, PART..2 * PART).await?);
    handles_all(&log, &expected).await?;

    let process = away.pid()?;
    fault.begin(process)?;
    let committed = committed(client, topic).await?;
    let handled = log.of("away");
    let mut windows = Windows::default();
    windows.note(&committed, &handled);
    away.ack().await?;
    expected.extend(publish(client, topic, 2 * PART..3 * PART).await?);
    handles_all(&log, &expected).await?;
    is_drained(client, topic).await?;
    let owners_then = owners(client, topic, 1).await?;
    ensure!(owners_then.len() == usize::try_from(PARTITIONS)?, "{owners_then:?}");
    ensure!(owners_then.values().all(|owner| *owner == stays.id), "{owners_then:?}");
    took_over(&handled, &committed, &log.of("stays"))?;

    fault.end(process)?;
    let acked = away.acked().await?;
    ensure!(!acked.is_empty(), "the absent member withheld no acknowledgement");
    ensure!(acked.iter().all(|ack| ack == "lost" || ack == "expired"), "{acked:?}");
    let owners_now = owners(client, topic, 2).await?;
    ensure!(owners_now.values().any(|owner| *owner == away.id), "{owners_now:?}");
    expected.extend(publish(client, topic, 3 * PART..4 * PART).await?);
    handles_all(&log, &expected).await?;
    is_drained(client, topic).await?;
    watch.end().await?;
    windows.verify(&log.all())?;
    ensure!(stays.is_running(), "the member that stayed saw an error");
    away.leave().await?;
    stays.leave().await
}

/// Checks that the second member reprocessed the records that the absent member had processed but
/// not committed.
fn took_over(handled: &[Handled], committed: &BTreeMap<u32, u64>, again: &[Handled]) -> Result<()> {
    let place = |handled: &Handled| (handled.partition, handled.offset);
    let is_open = |(partition, offset): &(u32, u64)| {
        *offset >= committed.get(partition).copied().unwrap_or(0)
    };
    let open: BTreeSet<(u32, u64)> = handled.iter().map(place).filter(is_open).collect();
    ensure!(!open.is_empty(), "all records were committed, so the test proves nothing");
    let again: BTreeSet<(u32, u64)> = again.iter().map(place).collect();
    let missed = open.difference(&again).next();
    ensure!(missed.is_none(), "{missed:?} was not handled again");
    Ok(())
}
