//! Drives a node to its failpoint.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use quipu_client::{Client, NewRecord, NewTopic, NodeId, ShardId};
use quipu_testkit::{NodeProcess, failpoints, until};

use crate::storage::crash_points::cases::{Case, Drive, Role, Subject};
use crate::storage::crash_points::field::Field;
use crate::storage::crash_points::load::{Load, Size};
use crate::storage::crash_points::trimmed;

/// Timeout for a node to respond.
const ARM_WAIT: Duration = Duration::from_secs(60);
/// Number of attempts for failpoints that a node reaches only sometimes. Whether it does depends on
/// the state that it finds at startup, or on which node is the leader when it restarts.
const TRIES: usize = 5;
/// Timeout for one such attempt.
const TRY_WAIT: Duration = Duration::from_secs(10);
/// Number of topics created and deleted while a node is down, enough for it to need a snapshot of
/// the metadata.
const TOPICS_MISSED: usize = 24;
/// Interval between two changes.
const PACE: Duration = Duration::from_millis(20);

/// Crashes a node with the given role at the case's failpoint, and returns its id.
pub(crate) async fn crash(
    field: &mut Field,
    case: &Case,
    role: Role,
    topic: &str,
    load: &Load,
) -> Result<u64> {
    if case.drive == Drive::Trim {
        return trimmed::crash(field, case, role).await;
    }
    let target = field.pick(case.subject, role, topic).await?;
    let words = format!("{}=crash", case.point);
    match case.drive {
        Drive::Load(_) | Drive::Trim => arm(field, target, &words).await?,
        Drive::Topics => return while_driven(field, target, &words, topics(field)).await,
        Drive::Lead => return while_driven(field, target, &words, lead(field, topic)).await,
        Drive::Start(_) | Drive::Lag => return tried(field, case, role, topic, load).await,
        Drive::StartTorn => {
            arm(field, target, "journal.flush.before=crash").await?;
            field.dies(target).await?;
            start_armed(field, target, &words)?;
        }
        Drive::StartAhead => return ahead(field, case, topic, load).await,
        Drive::LagBehindTopics => {
            field.cluster.node(target).kill()?;
            let mut missed = 0;
            for number in 0..10 * TOPICS_MISSED {
                // The first request may have gone to the node that is down.
                let name = format!("missed-{number}");
                missed += usize::from(come_and_go(&field.client, &name, Size::Line).await.is_ok());
                if missed == TOPICS_MISSED {
                    break;
                }
            }
            start_armed(field, target, &words)?;
        }
    }
    field.dies(target).await?;
    Ok(target)
}

/// Crashes a node at a failpoint that it reaches only sometimes, retrying as needed.
async fn tried(
    field: &mut Field,
    case: &Case,
    role: Role,
    topic: &str,
    load: &Load,
) -> Result<u64> {
    let words = format!("{}=crash", case.point);
    for _ in 0..TRIES {
        let target = field.pick(case.subject, role, topic).await?;
        if case.drive == Drive::Lag {
            lag(field, target, role, topic, load, &words).await?;
        } else {
            load.goes_on(1).await?;
            field.cluster.node(target).kill()?;
            start_armed(field, target, &words)?;
        }
        let has_died = field.dies_within(target, TRY_WAIT).await?;
        if has_died || disarm(field, target, case.point).await? {
            return Ok(target);
        }
    }
    bail!("the failpoint was not reached in {TRIES} attempts")
}

fn start_armed(field: &mut Field, id: u64, words: &str) -> Result<()> {
    let node = field.cluster.node(id);
    node.arm(words);
    node.start()
}

/// Arms a failpoint on a running node.
async fn arm(field: &Field, id: u64, words: &str) -> Result<()> {
    let mut nodes = field.cluster.nodes().iter();
    let node = nodes.find(|node| node.id() == id).context("the node is not in the cluster")?;
    let address = node.metrics_address();
    until("a node to be armed", ARM_WAIT, || failpoints::arm(address, words)).await
}

/// Disarms a failpoint unless the node reaches it first. Returns whether the node reached it.
async fn disarm(field: &mut Field, id: u64, point: &str) -> Result<bool> {
    let (address, words) = (field.cluster.node(id).metrics_address(), format!("{point}=off"));
    let disarmed = until("a node to be disarmed", ARM_WAIT, || failpoints::arm(address, &words));
    tokio::select! {
        disarmed = disarmed => disarmed?,
        // Longer than the timeout of the other branch.
        died = field.dies_within(id, 2 * ARM_WAIT) => return died,
    }
    // The node may have crashed while handling the request.
    field.dies_within(id, Duration::ZERO).await
}

/// Arms a failpoint on a node and runs `driven` until the node has crashed.
pub(crate) async fn while_driven(
    field: &mut Field,
    id: u64,
    words: &str,
    driven: impl Future<Output = ()> + 'static,
) -> Result<u64> {
    arm(field, id, words).await?;
    tokio::select! {
        died = field.dies(id) => died?,
        () = driven => {}
    }
    Ok(id)
}

/// Repeatedly creates, fills and deletes topics.
fn topics(field: &Field) -> impl Future<Output = ()> + 'static {
    let client = field.client.clone();
    forever(async move |number| {
        let _again = come_and_go(&client, &format!("fleeting-{number}"), Size::Bulk).await;
    })
}

/// Transfers the leadership of the shard with the records from node to node.
fn lead(field: &Field, topic: &str) -> impl Future<Output = ()> + 'static {
    let (client, topic) = (field.client.clone(), topic.to_owned());
    let ids: Vec<u64> = field.cluster.nodes().iter().map(NodeProcess::id).collect();
    forever(async move |number| {
        let admin = client.admin();
        let Ok(described) = admin.describe_topic(&topic).await else { return };
        for partition in described.partitions {
            let to = NodeId::new(ids[number % ids.len()]);
            let _again = admin.transfer_leader(ShardId::new(partition.shard), to).await;
        }
    })
}

pub(crate) async fn forever(mut step: impl AsyncFnMut(usize)) {
    let mut pace = tokio::time::interval(PACE);
    for number in 0.. {
        pace.tick().await;
        step(number).await;
    }
}

async fn come_and_go(client: &Client, topic: &str, size: Size) -> Result<()> {
    client.admin().create_topic(NewTopic::new(topic)).await?;
    if size == Size::Bulk {
        // Write more than a log buffers in memory, so that the partition has a directory that the
        // deletion must remove.
        let producer = client.producer().delivery_timeout(ARM_WAIT).build()?;
        for line in size.lines()? {
            producer.enqueue(NewRecord::new(topic, line)).await?.await?;
        }
        producer.close(ARM_WAIT).await?;
    }
    client.admin().delete_topic(topic).await?;
    Ok(())
}

/// Crashes the leader with entries that no other node has. When the old leader restarts, the new
/// leader has conflicting entries at those indexes.
async fn ahead(field: &mut Field, case: &Case, topic: &str, load: &Load) -> Result<u64> {
    for _ in 0..TRIES {
        let leader = dies_alone(field, topic, load).await?;
        for id in others(field, leader) {
            // Killing the node discards the messages that it has not read yet.
            field.cluster.node(id).kill()?;
            field.cluster.node(id).start()?;
        }
        load.goes_on(1).await?;
        start_armed(field, leader, &format!("{}=crash", case.point))?;
        // The failpoint may not be reached, because the leader's last flush may have been for a
        // checkpoint rather than for an entry.
        let has_died = field.dies_within(leader, TRY_WAIT).await?;
        if has_died || disarm(field, leader, case.point).await? {
            return Ok(leader);
        }
    }
    bail!("none of {TRIES} leaders found conflicting entries after its restart")
}

/// Crashes the leader with entries that only it has flushed. The other nodes are paused and stay
/// paused.
async fn dies_alone(field: &mut Field, topic: &str, load: &Load) -> Result<u64> {
    for _ in 0..TRIES {
        let leader = field.leader(Subject::Records, topic).await?;
        for id in others(field, leader) {
            field.cluster.node(id).pause()?;
        }
        arm(field, leader, "journal.flush.after=1*off->crash").await?;
        let has_died = field.dies_within(leader, TRY_WAIT).await?;
        if has_died || disarm(field, leader, "journal.flush.after").await? {
            return Ok(leader);
        }
        // The leader did not crash, because all unacknowledged entries were already flushed before
        // the failpoint was armed.
        for id in others(field, leader) {
            field.cluster.node(id).resume()?;
        }
        load.goes_on(1).await?;
    }
    bail!("none of {TRIES} leaders flushed an entry while the other nodes were paused")
}

/// All nodes but one.
fn others(field: &Field, id: u64) -> Vec<u64> {
    let ids = field.cluster.nodes().iter().map(NodeProcess::id);
    ids.filter(|other| *other != id).collect()
}

/// Keeps a node down until it needs a snapshot, and arms the failpoint on the snapshot's sender or
/// receiver.
async fn lag(
    field: &mut Field,
    target: u64,
    role: Role,
    topic: &str,
    load: &Load,
    words: &str,
) -> Result<()> {
    match role {
        Role::Follower => {
            field.leave_behind(target, load).await?;
            start_armed(field, target, words)
        }
        Role::Leader => {
            let away = field.pick(Subject::Records, Role::Follower, topic).await?;
            field.leave_behind(away, load).await?;
            arm(field, target, words).await?;
            field.cluster.node(away).start()
        }
    }
}
