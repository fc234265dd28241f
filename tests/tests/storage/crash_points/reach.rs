//! Drives a node to its failpoint.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use quipu_client::{Client, NewRecord, NewTopic, NodeId, ShardId};
use quipu_testkit::{NodeProcess, failpoints, until};

use crate::storage::crash_points::cases::{Case, Drive, Role, Subject};
use crate::storage::crash_points::rig::Rig;
use crate::storage::crash_points::trimmed;
use crate::storage::crash_points::workload::{Size, Workload};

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
    rig: &mut Rig,
    case: &Case,
    role: Role,
    topic: &str,
    load: &Workload,
) -> Result<u64> {
    if case.drive == Drive::Trim {
        return trimmed::crash(rig, case, role).await;
    }
    let target = rig.pick(case.subject, role, topic).await?;
    let spec = format!("{}=crash", case.point);
    match case.drive {
        Drive::Load(_) | Drive::Trim => arm(rig, target, &spec).await?,
        Drive::Topics => return while_driven(rig, target, &spec, topics(rig)).await,
        Drive::Lead => return while_driven(rig, target, &spec, lead(rig, topic)).await,
        Drive::Start(_) | Drive::Lag => return tried(rig, case, role, topic, load).await,
        Drive::StartTorn => {
            arm(rig, target, "journal.flush.before=crash").await?;
            rig.dies(target).await?;
            start_armed(rig, target, &spec)?;
        }
        Drive::StartAhead => return ahead(rig, case, topic, load).await,
        Drive::LagBehindTopics => {
            rig.cluster.node(target).kill()?;
            let mut missed = 0;
            for number in 0..10 * TOPICS_MISSED {
                // The first request may have gone to the node that is down.
                let name = format!("missed-{number}");
                missed += usize::from(come_and_go(&rig.client, &name, Size::Line).await.is_ok());
                if missed == TOPICS_MISSED {
                    break;
                }
            }
            start_armed(rig, target, &spec)?;
        }
    }
    rig.dies(target).await?;
    Ok(target)
}

/// Crashes a node at a failpoint that it reaches only sometimes, retrying as needed.
async fn tried(
    rig: &mut Rig,
    case: &Case,
    role: Role,
    topic: &str,
    load: &Workload,
) -> Result<u64> {
    let spec = format!("{}=crash", case.point);
    for _ in 0..TRIES {
        let target = rig.pick(case.subject, role, topic).await?;
        if case.drive == Drive::Lag {
            lag(rig, target, role, load, &spec).await?;
        } else {
            load.goes_on(1).await?;
            rig.cluster.node(target).kill()?;
            start_armed(rig, target, &spec)?;
        }
        let has_died = rig.dies_within(target, TRY_WAIT).await?;
        if has_died || disarm(rig, target, case.point).await? {
            return Ok(target);
        }
    }
    bail!("the failpoint was not reached in {TRIES} attempts")
}

fn start_armed(rig: &mut Rig, id: u64, spec: &str) -> Result<()> {
    let node = rig.cluster.node(id);
    node.arm(spec);
    node.start()
}

/// Arms a failpoint on a running node.
async fn arm(rig: &Rig, id: u64, spec: &str) -> Result<()> {
    let mut nodes = rig.cluster.nodes().iter();
    let node = nodes.find(|node| node.id() == id).context("the node is not in the cluster")?;
    let address = node.metrics_address();
    until("a node to be armed", ARM_WAIT, || failpoints::arm(address, spec)).await
}

/// Disarms a failpoint unless the node reaches it first. Returns whether the node reached it.
async fn disarm(rig: &mut Rig, id: u64, point: &str) -> Result<bool> {
    let (address, spec) = (rig.cluster.node(id).metrics_address(), format!("{point}=off"));
    let disarmed = until("a node to be disarmed", ARM_WAIT, || failpoints::arm(address, &spec));
    tokio::select! {
        disarmed = disarmed => disarmed?,
        // Longer than the timeout of the other branch.
        died = rig.dies_within(id, 2 * ARM_WAIT) => return died,
    }
    // The node may have crashed while handling the request.
    rig.dies_within(id, Duration::ZERO).await
}

/// Arms a failpoint on a node and runs `driven` until the node has crashed.
pub(crate) async fn while_driven(
    rig: &mut Rig,
    id: u64,
    spec: &str,
    driven: impl Future<Output = ()> + 'static,
) -> Result<u64> {
    arm(rig, id, spec).await?;
    tokio::select! {
        died = rig.dies(id) => died?,
        () = driven => {}
    }
    Ok(id)
}

/// Repeatedly creates, fills and deletes topics.
fn topics(rig: &Rig) -> impl Future<Output = ()> + 'static {
    let client = rig.client.clone();
    forever(async move |number| {
        let _again = come_and_go(&client, &format!("fleeting-{number}"), Size::Bulk).await;
    })
}

/// Transfers the leadership of the shard with the records from node to node.
fn lead(rig: &Rig, topic: &str) -> impl Future<Output = ()> + 'static {
    let (client, topic) = (rig.client.clone(), topic.to_owned());
    let ids: Vec<u64> = rig.cluster.nodes().iter().map(NodeProcess::id).collect();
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
    for number in 0..usize::MAX {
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
async fn ahead(rig: &mut Rig, case: &Case, topic: &str, load: &Workload) -> Result<u64> {
    for _ in 0..TRIES {
        let leader = dies_alone(rig, topic, load).await?;
        for id in rig.others(leader) {
            // Killing the node discards the messages that it has not read yet.
            rig.cluster.node(id).kill()?;
            rig.cluster.node(id).start()?;
        }
        load.goes_on(1).await?;
        start_armed(rig, leader, &format!("{}=crash", case.point))?;
        // The failpoint may not be reached, because the leader's last flush may have been for a
        // checkpoint rather than for an entry.
        let has_died = rig.dies_within(leader, TRY_WAIT).await?;
        if has_died || disarm(rig, leader, case.point).await? {
            return Ok(leader);
        }
    }
    bail!("none of {TRIES} leaders found conflicting entries after its restart")
}

/// Crashes the leader with entries that only it has flushed. The other nodes are paused and stay
/// paused.
async fn dies_alone(rig: &mut Rig, topic: &str, load: &Workload) -> Result<u64> {
    for _ in 0..TRIES {
        let leader = rig.leader(Subject::Records, topic).await?;
        for id in rig.others(leader) {
            rig.cluster.node(id).pause()?;
        }
        arm(rig, leader, "journal.flush.after=1*off->crash").await?;
        let has_died = rig.dies_within(leader, TRY_WAIT).await?;
        if has_died || disarm(rig, leader, "journal.flush.after").await? {
            return Ok(leader);
        }
        // The leader did not crash, because all unacknowledged entries were already flushed before
        // the failpoint was armed.
        for id in rig.others(leader) {
            rig.cluster.node(id).resume()?;
        }
        load.goes_on(1).await?;
    }
    bail!("none of {TRIES} leaders flushed an entry while the other nodes were paused")
}

/// Keeps a node down until it needs a snapshot, and arms the failpoint on the snapshot's sender or
/// receiver.
async fn lag(rig: &mut Rig, target: u64, role: Role, load: &Workload, spec: &str) -> Result<()> {
    match role {
        Role::Follower => {
            rig.leave_behind(target, load).await?;
            start_armed(rig, target, spec)
        }
        Role::Leader => {
            // The leader may have changed, so a second lookup could name `target` as a follower.
            let away = rig.others(target)[0];
            rig.leave_behind(away, load).await?;
            arm(rig, target, spec).await?;
            rig.cluster.node(away).start()
        }
    }
}
