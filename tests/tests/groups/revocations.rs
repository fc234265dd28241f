//! Partitions that are revoked from a member: cooperatively, by force, or before the member ever
//! took them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::StreamExt;
use futures::future::join_all;
use quipu_client::{AckError, Client, Message};
use quipu_proto::v1;
use quipu_proto::v1::groups_client::GroupsClient;
use quipu_testkit::{SharedCluster, until};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use crate::groups::harness::{
    Log, Member, WAIT, committed, coordinator, handles_all, is_drained, next, owners, publish,
    shared, spread, value,
};

const PARTITIONS: usize = 4;
/// Records of each partition in each half.
const EACH: usize = 10;

/// Records that were delivered before the revocation are processed and committed, and the next
/// member continues directly after them. Covers the Jepsen checker's anomalies G6 and G7.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn handlers_that_run_while_partitions_are_revoked_finish_and_commit() -> Result<()> {
    let (cluster, client) = shared(u32::try_from(PARTITIONS)?).await?;
    let (topic, group) = (cluster.topic(), cluster.group());
    let mut first = client.subscribe([topic]).group(group).join().await?;
    spread(&client, topic, 0..PARTITIONS * EACH, PARTITIONS).await?;
    let mut running = Vec::new();
    while running.len() < PARTITIONS * EACH {
        running.push(next(&mut first).await?);
    }
    let log = Log::default();
    let second = Member::start("second", client.subscribe([topic]).group(group), &log).await?;
    let revoked = until("two partitions to be revoked", WAIT, || async {
        let group = client.admin().describe_group(group).await?;
        let found = group.members.into_iter().find(|it| it.member_id == first.member_id());
        let revoked = found.context("the first member is gone")?.revoking;
        ensure!(revoked.len() == PARTITIONS / 2, "{revoked:?}");
        Ok(revoked)
    })
    .await?;
    // The member commits its initial positions after one commit interval, which may have passed.
    ensure!(
        committed(&client, group).await?.values().all(|position| *position == 0),
        "no position may advance before an acknowledgement"
    );
    for acked in join_all(running.iter().map(Message::ack)).await {
        acked.context("a handler that finishes in time must be able to commit")?;
    }
    let owned = owners(&client, group, 2).await?;
    ensure!(
        revoked.iter().all(|name| owned.get(name) == Some(&second.id)),
        "{revoked:?} are not owned by {}: {owned:?}",
        second.id
    );
    let all: BTreeMap<u32, u64> = (0..4).map(|partition| (partition, 10)).collect();
    ensure!(committed(&client, group).await? == all, "not all offsets were committed");

    let numbers = PARTITIONS * EACH..2 * PARTITIONS * EACH;
    spread(&client, topic, numbers.clone(), PARTITIONS).await?;
    let is_given = |number: &usize| revoked.contains(&format!("{topic}/{}", number % PARTITIONS));
    let given: BTreeSet<String> = numbers.filter(is_given).map(|it| value(topic, it)).collect();
    handles_all(&log, &given).await?;
    for _ in 0..PARTITIONS * EACH / 2 {
        let message = next(&mut first).await?;
        let name = format!("{topic}/{}", message.partition);
        ensure!(!revoked.contains(&name) && message.offset >= 10, "{name}@{}", message.offset);
        message.ack_later();
    }
    is_drained(&client, group).await?;
    ensure!(
        log.values() == given,
        "the second member handled records that were not assigned to it"
    );
    ensure!(log.all().len() == given.len(), "a record was handled twice");
    first.shutdown(WAIT).await?;
    second.leave().await
}

/// A fenced member loses its partitions, its stale commits have no effect, and it reacquires the
/// partitions at the group's committed offsets. Covers the Jepsen checker's anomaly G3.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fenced_member_loses_what_it_holds_and_takes_it_again() -> Result<()> {
    let (cluster, client) = shared(1).await?;
    let (topic, group) = (cluster.topic(), cluster.group());
    let mut consumer = client.subscribe([topic]).group(group).join().await?;
    publish(&client, topic, 0..20).await?;
    let mut held = Vec::new();
    while held.len() < 10 {
        held.push(next(&mut consumer).await?);
    }
    client.admin().fence_and_reset_offsets(group, [(topic, 0, 4)]).await?;
    for acked in join_all(held.iter().map(Message::ack)).await {
        ensure!(matches!(acked, Err(AckError::AssignmentLost)), "{acked:?}");
    }
    ensure!(
        committed(&client, group).await? == BTreeMap::from([(0, 4)]),
        "a stale commit took effect"
    );
    for offset in 4..20 {
        let message = next(&mut consumer).await?;
        ensure!(message.offset == offset, "{} instead of {offset}", message.offset);
        message.ack().await.with_context(|| format!("offset {offset}"))?;
    }
    ensure!(
        committed(&client, group).await? == BTreeMap::from([(0, 20)]),
        "not all offsets were committed"
    );
    consumer.shutdown(WAIT).await?;
    Ok(())
}

/// Partitions may be revoked from a member before it has taken them. Such a member holds nothing,
/// so it has no change to report. Its next heartbeat must still free the partitions.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitions_that_a_member_never_took_are_given_on() -> Result<()> {
    let (cluster, client) = shared(u32::try_from(PARTITIONS)?).await?;
    let (topic, group) = (cluster.topic(), cluster.group());
    let idle = idle_member(&cluster, &client, false).await?;
    let before = owners(&client, group, 1).await?;
    ensure!(before.len() == PARTITIONS, "{before:?}");
    let log = Log::default();
    let worker = Member::start("worker", client.subscribe([topic]).group(group), &log).await?;
    let owned = owners(&client, group, 2).await?;
    let share = owned.values().filter(|owner| **owner == worker.id).count();
    ensure!(share == PARTITIONS / 2, "{owned:?}");
    ensure!(!idle.is_finished(), "the idle member was removed from the group");
    idle.abort();
    worker.leave().await
}

/// A member that sends heartbeats but never releases revoked partitions does not block the other
/// members indefinitely. It is removed after its processing timeout.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_does_not_release_its_partitions_is_removed() -> Result<()> {
    let (cluster, client) = shared(u32::try_from(PARTITIONS)?).await?;
    let (topic, group) = (cluster.topic(), cluster.group());
    let greedy = idle_member(&cluster, &client, true).await?;
    owners(&client, group, 1).await?;
    let log = Log::default();
    let worker = Member::start("worker", client.subscribe([topic]).group(group), &log).await?;
    let expected = publish(&client, topic, 0..100).await?;
    handles_all(&log, &expected).await?;
    let owned = owners(&client, group, 1).await?;
    ensure!(owned.values().all(|owner| *owner == worker.id), "{owned:?}");
    // The member was notified that it has been removed.
    tokio::time::timeout(WAIT, greedy).await??;
    worker.leave().await
}

/// Starts a member that sends heartbeats with the epochs that it receives. It either takes no
/// partitions or keeps all of them permanently. Its session and processing timeouts are the minimum
/// allowed.
async fn idle_member(
    cluster: &SharedCluster,
    client: &Client,
    takes_all: bool,
) -> Result<JoinHandle<()>> {
    const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);
    let (topic, group) = (cluster.topic(), cluster.group());
    // Create the group first, so that its coordinator can be looked up.
    client.admin().commit_offsets(group, [(topic, 0, 0)]).await?;
    let id = coordinator(client, group).await?;
    let node = cluster.nodes().iter().find(|node| node.id() == id);
    let address = node.context("the coordinator is not in the cluster")?.client_address();

    let mut groups = GroupsClient::connect(format!("http://{address}")).await?;
    let (requests, mut waiting) = mpsc::channel(4);
    let subscription = v1::Subscription {
        topics: vec![topic.to_owned()],
        session_timeout_ms: 6_000,
        processing_timeout_ms: 1_000,
        ..Default::default()
    };
    let first = v1::JoinRequest {
        group: group.to_owned(),
        member_id: "idle".to_owned(),
        subscription: Some(subscription),
        ..v1::JoinRequest::default()
    };
    requests.send(first).await?;
    let stream = futures::stream::poll_fn(move |context| waiting.poll_recv(context));
    let mut answers = groups.join(stream).await?.into_inner();
    let joined = answers.next().await.context("no response to the join request")??;
    ensure!(joined.error.is_none(), "{:?}", joined.error);
    let mut epoch = joined.epoch;
    let assigned = joined.assignment.context("no assignment")?.assigned;
    let held = takes_all.then_some(v1::HeldPartitions { partitions: assigned });
    Ok(tokio::spawn(async move {
        let mut pace = tokio::time::interval(HEARTBEAT_INTERVAL);
        loop {
            tokio::select! {
                answer = answers.next() => match answer {
                    Some(Ok(answer)) if answer.error.is_none() => epoch = answer.epoch,
                    Some(_) | None => return,
                },
                _ = pace.tick() => {
                    let held = held.clone();
                    let beat = v1::JoinRequest { epoch, held, ..v1::JoinRequest::default() };
                    if requests.send(beat).await.is_err() {
                        return;
                    }
                }
            }
        }
    }))
}
