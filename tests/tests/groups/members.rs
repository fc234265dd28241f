//! Members that crash, pause, return, or use another member's identity.

use std::collections::BTreeSet;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use quipu_client::{Client, GroupState};
use quipu_testkit::{SharedCluster, until};
use quipu_types::ErrorCode;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};

use crate::groups::harness::{Log, Member, WAIT, handles_all, is_drained, owners, publish, shared};

/// The default session timeout, which is the same as in Kafka.
const SESSION_DEFAULT: Duration = Duration::from_secs(45);

/// `quipu sub --group`, with the test's own topic and group.
fn command(cluster: &SharedCluster) -> Result<Command> {
    let url = cluster.url();
    let servers = url.trim_start_matches("quipu://");
    let mut command = Command::new(quipu_testkit::quipu_binary()?);
    command
        .args(["sub", cluster.topic(), "--group", cluster.group()])
        .args(["-o", "json", "--servers", servers])
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .kill_on_drop(true);
    Ok(command)
}

/// Starts a member in its own process and waits until it has processed a record.
async fn process(cluster: &SharedCluster) -> Result<Child> {
    let mut child = command(cluster)?.spawn().context("start quipu sub")?;
    let out = child.stdout.take().context("stdout is not piped")?;
    let mut lines = BufReader::new(out).lines();
    let first = tokio::time::timeout(WAIT, lines.next_line()).await?;
    ensure!(first?.is_some(), "the process printed nothing");
    // Keep reading, so that the process never blocks on its output.
    tokio::spawn(async move { while let Ok(Some(_)) = lines.next_line().await {} });
    Ok(child)
}

async fn members(client: &Client, group: &str) -> Result<BTreeSet<String>> {
    let group = client.admin().describe_group(group).await?;
    Ok(group.members.into_iter().map(|member| member.member_id).collect())
}

/// `quipu sub | head -1` ends when `head` does, not with the next event.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_whose_reader_left_ends_without_another_event() -> Result<()> {
    let (cluster, client) = shared(1).await?;
    let (topic, group) = (cluster.topic(), cluster.group());
    publish(&client, topic, 0..1).await?;
    let servers = cluster.url().trim_start_matches("quipu://").to_owned();
    for args in [&["--group", group][..], &["--from", "start"]] {
        let mut child = Command::new(quipu_testkit::quipu_binary()?)
            .args(["sub", topic, "--servers", &servers])
            .args(args)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let mut lines = BufReader::new(child.stdout.take().context("stdout is not piped")?).lines();
        ensure!(tokio::time::timeout(WAIT, lines.next_line()).await??.is_some(), "{args:?}");
        drop(lines);
        let status = tokio::time::timeout(WAIT, child.wait()).await;
        ensure!(status.with_context(|| format!("{args:?} kept running"))??.success(), "{args:?}");
    }
    Ok(())
}

/// A member is killed with SIGKILL repeatedly, like a service in a crash loop. Its partitions move
/// to the other members as soon as the node sees the connection close, long before the 45 s session
/// timeout. Covers the Jepsen checker's anomaly G9.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitions_of_killed_members_move_before_their_sessions_expire() -> Result<()> {
    let (cluster, client) = shared(4).await?;
    let (topic, group) = (cluster.topic(), cluster.group());
    let log = Log::default();
    let mut expected = publish(&client, topic, 0..500).await?;
    let mut child = process(&cluster).await?;
    let survivor = Member::start("survivor", client.subscribe([topic]).group(group), &log).await?;
    owners(&client, group, 2).await?;
    is_drained(&client, group).await?;
    child.kill().await?;
    let killed = Instant::now();
    let known = members(&client, group).await?;
    let mut second = command(&cluster)?.spawn().context("start quipu sub")?;
    until("another member", WAIT, || async {
        ensure!(!members(&client, group).await?.is_subset(&known), "the member has not joined");
        Ok(())
    })
    .await?;
    second.kill().await?;
    let more = publish(&client, topic, 500..1_000).await?;
    handles_all(&log, &more).await?;
    expected.extend(more);
    let owners = owners(&client, group, 1).await?;
    ensure!(killed.elapsed() < SESSION_DEFAULT, "the takeover took {:?}", killed.elapsed());
    ensure!(owners.values().all(|owner| *owner == survivor.id), "{owners:?}");
    is_drained(&client, group).await?;
    survivor.leave().await
}

/// A static member that restarts within its session timeout gets its partitions back, and the other
/// member's assignment does not change. Covers the Jepsen checker's anomaly G9.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_static_member_keeps_its_partitions_over_a_restart() -> Result<()> {
    let (cluster, client) = shared(6).await?;
    let (topic, group) = (cluster.topic(), cluster.group());
    let log = Log::default();
    let member = |name: &str| client.subscribe([topic]).group(group).instance(name);
    let a = Member::start("a", member("a"), &log).await?;
    let b = Member::start("b", member("b"), &log).await?;
    let before = owners(&client, group, 2).await?;
    let (old_a, old_b) = (a.id.clone(), b.id.clone());
    a.leave().await?;
    let a = Member::start("a again", member("a"), &log).await?;
    ensure!(a.id != old_a, "the restarted member must have a new member id");
    let after = owners(&client, group, 2).await?;
    for (partition, owner) in &before {
        let expected = if *owner == old_a { &a.id } else { &old_b };
        ensure!(after.get(partition) == Some(expected), "{partition}: {before:?} {after:?}");
    }
    let expected = publish(&client, topic, 0..200).await?;
    handles_all(&log, &expected).await?;
    a.leave().await?;
    b.leave().await
}

/// Two live processes with the same instance id are a misconfiguration, and the second one gets an
/// error.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_live_holder_of_an_instance_is_refused() -> Result<()> {
    let (cluster, client) = shared(2).await?;
    let (topic, group) = (cluster.topic(), cluster.group());
    let log = Log::default();
    let member = || client.subscribe([topic]).group(group).instance("the-one");
    let first = Member::start("first", member(), &log).await?;
    let refused = member().join().await.err().context("the second member was accepted")?;
    ensure!(refused.code() == Some(ErrorCode::InstanceInUse), "{refused}");
    ensure!(refused.to_string().contains("the-one"), "{refused}");
    let expected = publish(&client, topic, 0..100).await?;
    handles_all(&log, &expected).await?;
    first.leave().await
}

/// Members that join at the same time are batched into one group update. If the update rejects some
/// of them, only those members get an error.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_member_does_not_hold_up_those_that_join_with_it() -> Result<()> {
    const CROWD: usize = 24;
    let is_impostor = |number: usize| number % 8 == 3;
    let (cluster, client) = shared(4).await?;
    let (topic, group) = (cluster.topic(), cluster.group());
    let member = || client.subscribe([topic]).group(group);
    let _holder = member().instance("the-one").join().await?;
    let joins = (0..CROWD).map(|number| {
        let instance = if is_impostor(number) { "the-one" } else { "" };
        Box::pin(member().instance(instance).join())
    });
    let joined = futures::future::join_all(joins).await;
    for (number, joined) in joined.iter().enumerate() {
        let code = joined.as_ref().err().map(quipu_client::Error::code);
        let expected = is_impostor(number).then_some(Some(ErrorCode::InstanceInUse));
        ensure!(code == expected, "member {number}: {joined:?}");
    }
    let members = client.admin().describe_group(group).await?.members.len();
    let welcome = (0..CROWD).filter(|number| !is_impostor(*number)).count();
    ensure!(members == 1 + welcome, "{members} members");
    Ok(())
}

/// As members join, partitions are spread among them as evenly as possible, and all members process
/// records.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitions_are_spread_evenly_as_members_join() -> Result<()> {
    let (cluster, client) = shared(8).await?;
    let (topic, group) = (cluster.topic(), cluster.group());
    let log = Log::default();
    let mut members = Vec::new();
    for count in 1..=4_usize {
        let consumer = client.subscribe([topic]).group(group);
        members.push(Member::start(&format!("m{count}"), consumer, &log).await?);
        let owners = owners(&client, group, count).await?;
        for member in &members {
            let share = owners.values().filter(|owner| **owner == member.id).count();
            let even = [8 / count, 8_usize.div_ceil(count)];
            ensure!(even.contains(&share), "{count} members: {owners:?}");
        }
    }
    let expected = publish(&client, topic, 0..2_000).await?;
    handles_all(&log, &expected).await?;
    let mut busy: Vec<String> = log.all().into_iter().map(|handled| handled.member).collect();
    busy.sort();
    busy.dedup();
    ensure!(busy.len() == 4, "only {busy:?} had work");
    for member in members {
        member.leave().await?;
    }
    until("an empty group", WAIT, || async {
        let state = client.admin().describe_group(group).await?.summary.state();
        ensure!(state == GroupState::Empty, "{state}");
        Ok(())
    })
    .await
}
