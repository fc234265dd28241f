//! Partitions that move between shards under load.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail, ensure};
use quipu_client::{Admin, NewRecord, NewTopic, PartitionDescription, ShardId, TopicDescription};
use quipu_testkit::{failpoints, metrics, until};
use quipu_types::{Effect, ErrorCode};

use crate::cluster::elasticity::field::{Field, MOVE_WAIT, PARTITIONS, TOPIC, TRIES};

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
const FROM_STEPS: &[&str] = &["shard.move.seal.after", "shard.partition.close.after"];

fn shards(topic: &TopicDescription) -> Vec<u32> {
    topic.partitions.iter().map(|partition| partition.shard).collect()
}

fn all_to(shards: &[u32]) -> BTreeMap<u32, ShardId> {
    (0..).zip(shards).map(|(index, shard)| (index, ShardId::new(*shard))).collect()
}

/// Returns each partition's current shard and the next shard after it.
async fn plan(field: &Field) -> Result<(Vec<u32>, Vec<u32>)> {
    let home = shards(&field.admin().describe_topic(TOPIC).await?);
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
    let mut field = Field::start(3).await?;
    let (home, away) = plan(&field).await?;
    for to in [&away, &home, &away] {
        let moving = field.admin().move_partitions(TOPIC, &all_to(to)).await?;
        ensure!(moving.partitions.iter().all(|it| it.moving_to.is_some()), "{moving:?}");
        field.partitions_are_there(|topic| shards(topic) == *to).await?;
    }
    what_was_emptied_moves_too(&field, (home[0], away[0])).await?;
    let code = |refused: quipu_client::Result<TopicDescription>| {
        refused.err().map(|error| (error.code(), error.effect()))
    };
    let cases = [(PARTITIONS, 1, ErrorCode::UnknownPartition), (0, 999, ErrorCode::UnknownShard)];
    for (index, shard, expected) in cases {
        let to = BTreeMap::from([(index, ShardId::new(shard))]);
        let refused = code(field.admin().move_partitions(TOPIC, &to).await);
        ensure!(refused == Some((Some(expected), Effect::None)), "{refused:?}");
    }
    // The leftovers of the moves must be deleted, so that each node has one copy of each partition.
    for node in 1..=3 {
        let dir = field.cluster.node(node).dir().join("data/partitions");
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
    field.end().await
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
    let mut field = Field::start_heavy(3).await?;
    let (home, away) = plan(&field).await?;
    let (mut now, mut next) = (home[0], away[0]);
    // The partition's files are handed over. They are copied only while a replica is lagging.
    let (mut handed, mut copied) = (0, 0);
    while handed < 2 {
        let size = grows_large(&field).await?;
        let before = moved_bytes(&field).await?;
        field.admin().move_partitions(TOPIC, &all_to(&[next])).await?;
        field.partitions_are_there(|topic| topic.partitions[0].shard == next).await?;
        let bytes = moved_bytes(&field).await? - before;
        if bytes < size / 2 {
            handed += 1;
        } else {
            copied += 1;
        }
        ensure!(copied < 4, "{copied} moves copied data; the last copied {bytes} of {size} bytes");
        std::mem::swap(&mut now, &mut next);
    }
    for &(point, is_target) in FILE_STEPS {
        let ran = dies_on_the_way(&mut field, point, is_target, now, next).await;
        ran.with_context(|| format!("{point}, from {now} to {next}"))?;
        std::mem::swap(&mut now, &mut next);
    }
    field.end().await
}

async fn grows_large(field: &Field) -> Result<u64> {
    until("a large partition", MOVE_WAIT, async || {
        let size = field.admin().describe_topic(TOPIC).await?.partitions[0].size_bytes;
        size.filter(|size| *size >= LARGE).with_context(|| format!("it has {size:?} bytes"))
    })
    .await
}

/// The bytes copied for partition moves, summed over all nodes.
async fn moved_bytes(field: &Field) -> Result<u64> {
    let all = metrics::sum(&field.cluster, "quipu_node_partition_moved_bytes_total", &[]).await?;
    Ok(format!("{all:.0}").parse()?)
}

/// Moves an emptied partition: there is nothing to copy, and its offsets continue.
async fn what_was_emptied_moves_too(field: &Field, shards: (u32, u32)) -> Result<()> {
    const EMPTIED: &str = "emptied";
    let admin = field.admin();
    let topic = admin.create_topic(NewTopic::new(EMPTIED)).await?;
    for number in 0..5 {
        field.client.publish(NewRecord::new(EMPTIED, format!("{number}"))).await?;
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
    let published = field.client.publish(NewRecord::new(EMPTIED, "5")).await?;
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
    let mut field = Field::start(3).await?;
    let admin = field.admin();
    let refused = admin.set_replication(TOPIC, 5).await.err().and_then(|error| error.code());
    ensure!(refused == Some(ErrorCode::InvalidReplication), "{refused:?}");
    for _ in 0..2 {
        field.add_node().await?;
    }
    for replicas in [5_u32, 1, 3] {
        let preview = admin.preview_set_replication(TOPIC, replicas).await?;
        ensure!(preview.replication == replicas, "{preview:?}");
        let now = admin.describe_topic(TOPIC).await?;
        ensure!(now.replication != replicas, "a dry run must not change the replication factor");
        admin.set_replication(TOPIC, replicas).await?;
        let wanted = usize::try_from(replicas)?;
        let has = |it: &PartitionDescription| it.replicas.len() == wanted;
        field.partitions_are_there(|topic| topic.partitions.iter().all(has)).await?;
    }
    field.end().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: a minute"]
async fn a_partition_move_survives_a_crash_at_every_step() -> Result<()> {
    let mut field = Field::start(3).await?;
    let (home, away) = plan(&field).await?;
    let (mut now, mut next) = (home[0], away[0]);
    let cases = TO_STEPS.iter().map(|step| (*step, true));
    for (point, is_target) in cases.chain(FROM_STEPS.iter().map(|step| (*step, false))) {
        let ran = dies_on_the_way(&mut field, point, is_target, now, next).await;
        ran.with_context(|| format!("{point}, from {now} to {next}"))?;
        std::mem::swap(&mut now, &mut next);
    }
    field.end().await
}

/// Moves the first partition while the leader of the source or target shard crashes during the
/// move.
async fn dies_on_the_way(
    field: &mut Field,
    point: &str,
    is_target: bool,
    from: u32,
    to: u32,
) -> Result<()> {
    let dies = ShardId::new(if is_target { to } else { from });
    for _ in 0..TRIES {
        let node = field.leader_of(dies).await?;
        let words = format!("{point}=crash");
        if field.dies(node, &words, Box::pin(move_first(field.admin(), to))).await? {
            field.partitions_are_there(|topic| topic.partitions[0].shard == to).await?;
            return field.cluster.wait_healthy().await;
        }
        move_first(field.admin(), from).await?;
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
    let mut field = Field::start(3).await?;
    let (home, away) = plan(&field).await?;
    let (away, home) = (ShardId::new(away[0]), ShardId::new(home[0]));
    for (point, dies) in [("broker.move.adopt.before", false), ("broker.move.finish.before", true)]
    {
        // Pause this step on all nodes, so that the partition stays sealed on the source shard
        // regardless of which node runs the move.
        arm_all(&field, &format!("{point}=pause")).await?;
        field.admin().move_partitions(TOPIC, &BTreeMap::from([(0, away)])).await?;
        shows(&field, "the partition to be sealed", false).await?;
        // The node that unseals the partition may crash while doing so.
        let leader = field.leader_of(home).await?;
        if dies {
            let address = field.cluster.node(leader).metrics_address();
            failpoints::arm(address, "shard.move.unseal.after=crash").await?;
        }
        let topic = field.admin().move_partitions(TOPIC, &BTreeMap::from([(0, home)])).await?;
        ensure!(topic.partitions[0].moving_to.is_none(), "{topic:?}");
        if dies {
            field.cluster.node(leader).wait_exit(MOVE_WAIT).await?;
            field.cluster.node(leader).start()?;
            field.cluster.wait_healthy().await?;
        }
        arm_all(&field, &format!("{point}=off")).await?;
        field.partitions_are_there(|topic| topic.partitions[0].shard == home.get()).await?;
        shows(&field, "the partition to be visible again", true).await?;
    }
    field.end().await
}

async fn arm_all(field: &Field, words: &str) -> Result<()> {
    for node in field.cluster.nodes() {
        failpoints::arm(node.metrics_address(), words).await?;
    }
    Ok(())
}

/// Waits until the first partition is visible on the responding node or, if `is_shown` is false,
/// until it is hidden.
async fn shows(field: &Field, what: &str, is_shown: bool) -> Result<()> {
    until(what, MOVE_WAIT, async || {
        let topic = field.admin().describe_topic(TOPIC).await?;
        ensure!(topic.partitions[0].high_watermark.is_some() == is_shown, "{topic:?}");
        Ok(())
    })
    .await
}
