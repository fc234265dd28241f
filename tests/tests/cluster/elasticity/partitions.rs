//! Partitions that move between shards under load.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail, ensure};
use quipu_client::{Admin, NewRecord, NewTopic, PartitionDescription, ShardId, TopicDescription};
use quipu_testkit::{failpoints, metrics, until};
use quipu_types::{Effect, ErrorCode};

use crate::cluster::elasticity::rig::{MOVE_WAIT, PARTITIONS, Rig, TOPIC, TRIES};

/// The steps that the leader of the target shard performs.
const TO_STEPS: &[&str] = &[
    "broker.move.receive.before",
    "shard.move.receive.after",
    "broker.move.import.before",
    "shard.move.import.after",
    "broker.move.seal.before",
    "broker.move.seal.after",
    "broker.move.adopt.before",
    "shard.move.adopt.after",
    "broker.move.finish.before",
    "broker.move.finish.after",
];

/// The steps that the leader of the source shard performs.
const FROM_STEPS: &[&str] = &["shard.move.seal.after", CLOSE];
const CLOSE: &str = "shard.partition.close.after";

fn shards(topic: &TopicDescription) -> Vec<u32> {
    topic.partitions.iter().map(|partition| partition.shard).collect()
}

fn all_to(shards: &[u32]) -> BTreeMap<u32, ShardId> {
    (0..).zip(shards).map(|(index, shard)| (index, ShardId::new(*shard))).collect()
}

/// Returns each partition's current shard and the next shard after it.
async fn plan(rig: &Rig) -> Result<(Vec<u32>, Vec<u32>)> {
    let home = shards(&rig.admin().describe_topic(TOPIC).await?);
    let mut all = home.clone();
    all.sort_unstable();
    all.dedup();
    let next = |shard: &u32| {
        let at = all.iter().position(|known| known == shard).expect("the shard is in the list");
        all[(at + 1) % all.len()]
    };
    let away = home.iter().map(next).collect();
    Ok((home, away))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitions_move_between_shards_and_back() -> Result<()> {
    let mut rig = Rig::start(3).await?;
    let (home, away) = plan(&rig).await?;
    for to in [&away, &home, &away] {
        let moving = rig.admin().move_partitions(TOPIC, &all_to(to)).await?;
        ensure!(moving.partitions.iter().all(|it| it.moving_to.is_some()), "{moving:?}");
        rig.partitions_are_there(|topic| shards(topic) == *to).await?;
    }
    what_was_emptied_moves_too(&rig, (home[0], away[0])).await?;
    let code = |refused: quipu_client::Result<TopicDescription>| {
        refused.err().map(|error| (error.code(), error.effect()))
    };
    let cases = [(PARTITIONS, 1, ErrorCode::UnknownPartition), (0, 999, ErrorCode::UnknownShard)];
    for (index, shard, expected) in cases {
        let to = BTreeMap::from([(index, ShardId::new(shard))]);
        let refused = code(rig.admin().move_partitions(TOPIC, &to).await);
        ensure!(refused == Some((Some(expected), Effect::None)), "{refused:?}");
    }
    old_copies_are_deleted(&mut rig).await?;
    rig.end().await
}

/// Waits until each node has one copy of each partition.
async fn old_copies_are_deleted(rig: &mut Rig) -> Result<()> {
    for node in 1..=3 {
        let dir = rig.cluster.node(node).dir().join("data/partitions");
        until("old copies to be deleted", MOVE_WAIT, async || {
            let copies = copies(&dir)?;
            ensure!(
                copies == usize::try_from(PARTITIONS)?,
                "node {node} has {copies} partition directories"
            );
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// The size above which a partition's files are handed over instead of copied.
const LARGE: u64 = 4 << 20;

/// The steps of a file handover, each with whether it runs on the target side.
const FILE_STEPS: &[(&str, bool)] = &[
    ("segment.handover.linked", true),
    ("broker.move.take-over.before", true),
    ("shard.move.take-over.after", true),
    ("segment.handover.linked", false),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: a minute or two"]
async fn a_large_partition_moves_without_being_copied() -> Result<()> {
    let mut rig = Rig::start_heavy(3).await?;
    let (home, away) = plan(&rig).await?;
    let (mut now, mut next) = (home[0], away[0]);
    // The partition's files are handed over. They are copied only while a replica is lagging.
    let (mut handed, mut copied) = (0, 0);
    while handed < 2 {
        let size = grows_large(&rig).await?;
        let before = moved_bytes(&rig).await?;
        rig.admin().move_partitions(TOPIC, &all_to(&[next])).await?;
        rig.partitions_are_there(|topic| topic.partitions[0].shard == next).await?;
        let bytes = moved_bytes(&rig).await? - before;
        if bytes < size / 2 {
            handed += 1;
        } else {
            copied += 1;
        }
        ensure!(copied < 4, "{copied} moves copied data; the last copied {bytes} of {size} bytes");
        std::mem::swap(&mut now, &mut next);
    }
    for &(point, is_target) in FILE_STEPS {
        let ran = crash_at_step(&mut rig, point, is_target, now, next).await;
        ran.with_context(|| format!("{point}, from {now} to {next}"))?;
        std::mem::swap(&mut now, &mut next);
    }
    rig.end().await
}

async fn grows_large(rig: &Rig) -> Result<u64> {
    until("a large partition", MOVE_WAIT, async || {
        let size = rig.admin().describe_topic(TOPIC).await?.partitions[0].size_bytes;
        size.filter(|size| *size >= LARGE).with_context(|| format!("it has {size:?} bytes"))
    })
    .await
}

/// The bytes copied for partition moves, summed over all nodes.
async fn moved_bytes(rig: &Rig) -> Result<u64> {
    let all = metrics::sum(&rig.cluster, "quipu_node_partition_moved_bytes_total", &[]).await?;
    Ok(format!("{all:.0}").parse()?)
}

/// Moves an emptied partition: there is nothing to copy, and its offsets continue.
async fn what_was_emptied_moves_too(rig: &Rig, shards: (u32, u32)) -> Result<()> {
    const EMPTIED: &str = "emptied";
    let admin = rig.admin();
    let topic = admin.create_topic(NewTopic::new(EMPTIED)).await?;
    for number in 0..5 {
        rig.client.publish(NewRecord::new(EMPTIED, format!("{number}"))).await?;
    }
    ensure!(admin.delete_records(EMPTIED, 0, None).await? == 5, "all records must be deleted");
    let to = if topic.partitions[0].shard == shards.0 { shards.1 } else { shards.0 };
    admin.move_partitions(EMPTIED, &BTreeMap::from([(0, ShardId::new(to))])).await?;
    until("the partition to arrive", MOVE_WAIT, async || {
        let topic = admin.describe_topic(EMPTIED).await?;
        ensure!(topic.partitions[0].shard == to, "{topic:?}");
        Ok(())
    })
    .await?;
    let published = rig.client.publish(NewRecord::new(EMPTIED, "5")).await?;
    ensure!(published.offset == Some(5), "{published:?}");
    admin.delete_topic(EMPTIED).await?;
    Ok(())
}

/// Counts the partition directories at any depth.
fn copies(dir: &std::path::Path) -> Result<usize> {
    let mut found = 0;
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        let is_group = entry.file_name().to_string_lossy().starts_with("generation-");
        found += if is_group { copies(&entry.path())? } else { usize::from(entry.path().is_dir()) };
    }
    Ok(found)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_gets_more_replicas_and_fewer() -> Result<()> {
    let mut rig = Rig::start(3).await?;
    let admin = rig.admin();
    let refused = admin.set_replication(TOPIC, 5).await.err().and_then(|error| error.code());
    ensure!(refused == Some(ErrorCode::InvalidReplication), "{refused:?}");
    for _ in 0..2 {
        rig.add_node().await?;
    }
    for replicas in [5_u32, 1, 3] {
        let preview = admin.preview_set_replication(TOPIC, replicas).await?;
        ensure!(preview.replication == replicas, "{preview:?}");
        let now = admin.describe_topic(TOPIC).await?;
        ensure!(now.replication != replicas, "a dry run must not change the replication factor");
        admin.set_replication(TOPIC, replicas).await?;
        let wanted = usize::try_from(replicas)?;
        let has = |it: &PartitionDescription| it.replicas.len() == wanted;
        rig.partitions_are_there(|topic| topic.partitions.iter().all(has)).await?;
    }
    rig.end().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: a minute"]
async fn a_partition_move_survives_a_crash_at_every_step() -> Result<()> {
    let mut rig = Rig::start(3).await?;
    let (home, away) = plan(&rig).await?;
    let (mut now, mut next) = (home[0], away[0]);
    let cases = TO_STEPS.iter().map(|step| (*step, true));
    for (point, is_target) in cases.chain(FROM_STEPS.iter().map(|step| (*step, false))) {
        let ran = crash_at_step(&mut rig, point, is_target, now, next).await;
        ran.with_context(|| format!("{point}, from {now} to {next}"))?;
        std::mem::swap(&mut now, &mut next);
    }
    rig.end().await
}

/// Moves the first partition while the leader of the source or target shard crashes during the
/// move.
async fn crash_at_step(
    rig: &mut Rig,
    point: &str,
    is_target: bool,
    from: u32,
    to: u32,
) -> Result<()> {
    let dies = ShardId::new(if is_target { to } else { from });
    for _ in 0..TRIES {
        if point == CLOSE {
            // Otherwise the end of the previous move could crash the node before this one begins.
            old_copies_are_deleted(rig).await?;
        }
        let node = rig.leader_of(dies).await?;
        let spec = format!("{point}=crash");
        if rig.dies(node, &spec, Box::pin(move_first(rig.admin(), to))).await? {
            rig.partitions_are_there(|topic| topic.partitions[0].shard == to).await?;
            return rig.cluster.wait_healthy().await;
        }
        move_first(rig.admin(), from).await?;
    }
    bail!("the armed node did not reach the failpoint in {TRIES} moves")
}

/// Moves the first partition and resolves once the move is complete.
async fn move_first(admin: Admin, to: u32) -> Result<()> {
    admin.move_partitions(TOPIC, &all_to(&[to])).await?;
    until("the first partition to arrive", MOVE_WAIT, async || {
        let topic = admin.describe_topic(TOPIC).await?;
        let first = &topic.partitions[0];
        ensure!(first.shard == to && first.moving_to.is_none(), "{first:?}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_move_that_is_called_off_at_its_last_step_leaves_the_partition_where_it_was() -> Result<()>
{
    let mut rig = Rig::start(3).await?;
    let (home, away) = plan(&rig).await?;
    let (away, home) = (ShardId::new(away[0]), ShardId::new(home[0]));
    for (point, dies) in [("broker.move.adopt.before", false), ("broker.move.finish.before", true)]
    {
        // Pause this step on all nodes, so that the partition stays sealed on the source shard
        // regardless of which node runs the move.
        arm_all(&rig, &format!("{point}=pause")).await?;
        rig.admin().move_partitions(TOPIC, &BTreeMap::from([(0, away)])).await?;
        shows(&rig, "the partition to be sealed", false).await?;
        // The node that unseals the partition may crash while doing so.
        let leader = rig.leader_of(home).await?;
        if dies {
            let address = rig.cluster.node(leader).metrics_address();
            failpoints::arm(address, "shard.move.unseal.after=crash").await?;
        }
        let topic = rig.admin().move_partitions(TOPIC, &BTreeMap::from([(0, home)])).await?;
        ensure!(topic.partitions[0].moving_to.is_none(), "{topic:?}");
        if dies {
            rig.cluster.node(leader).wait_exit(MOVE_WAIT).await?;
            rig.cluster.node(leader).start()?;
            rig.cluster.wait_healthy().await?;
        }
        arm_all(&rig, &format!("{point}=off")).await?;
        rig.partitions_are_there(|topic| topic.partitions[0].shard == home.get()).await?;
        shows(&rig, "the partition to be visible again", true).await?;
    }
    rig.end().await
}

async fn arm_all(rig: &Rig, spec: &str) -> Result<()> {
    for node in rig.cluster.nodes() {
        failpoints::arm(node.metrics_address(), spec).await?;
    }
    Ok(())
}

/// Waits until the first partition is visible on the responding node or, if `is_shown` is false,
/// until it is hidden.
async fn shows(rig: &Rig, what: &str, is_shown: bool) -> Result<()> {
    until(what, MOVE_WAIT, async || {
        let topic = rig.admin().describe_topic(TOPIC).await?;
        ensure!(topic.partitions[0].high_watermark.is_some() == is_shown, "{topic:?}");
        Ok(())
    })
    .await
}
