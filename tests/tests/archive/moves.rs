//! A partition that moves to another shard keeps its archive, and copies only the rest.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use quipu_client::stream::Expected;
use quipu_client::{NewRecord, NewTopic, ShardId};
use quipu_testkit::{metrics, until};

use super::history::TOPIC;
use super::rig::{Rig, VALUE_BYTES, WAIT, archived};

const MOVED_BYTES: &str = "quipu_node_partition_moved_bytes_total";

async fn other_shard(rig: &Rig) -> Result<u32> {
    let excluded = [ShardId::METADATA.get(), rig.only_partition().await?.shard];
    let shards = rig.client.admin().describe_cluster().await?.shards;
    let other = shards.iter().find(|it| !excluded.contains(&it.shard));
    Ok(other.context("there is no other shard")?.shard)
}

async fn start_move(rig: &Rig, shard: u32) -> Result<()> {
    let targets = BTreeMap::from([(0, ShardId::new(shard))]);
    rig.client.admin().move_partitions(TOPIC, &targets).await?;
    Ok(())
}

async fn wait_arrived(rig: &Rig, shard: u32) -> Result<()> {
    until("the partition to arrive", WAIT, async || {
        let partition = rig.only_partition().await?;
        ensure!(partition.shard == shard && partition.moving_to.is_none(), "{partition:?}");
        ensure!(partition.high_watermark.is_some(), "it is sealed");
        Ok(())
    })
    .await
}

async fn move_away(rig: &Rig) -> Result<()> {
    let away = other_shard(rig).await?;
    start_move(rig, away).await?;
    wait_arrived(rig, away).await
}

async fn arm_all(rig: &Rig, spec: &str) -> Result<()> {
    for node in rig.cluster.nodes() {
        rig.arm_node(node.id(), spec).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_move_that_is_cancelled_at_its_last_step_and_repeated_keeps_every_object() -> Result<()> {
    let rig = Rig::with_topic(3, &["archive.check-interval=200ms"]).await?;
    rig.extend(0..4).await?;
    let home = rig.only_partition().await?.shard;

    arm_all(&rig, "broker.move.finish.before=pause").await?;
    start_move(&rig, other_shard(&rig).await?).await?;
    until("the partition to be sealed", WAIT, async || {
        ensure!(rig.only_partition().await?.high_watermark.is_none(), "it is open");
        Ok(())
    })
    .await?;
    start_move(&rig, home).await?;
    arm_all(&rig, "broker.move.finish.before=off").await?;
    wait_arrived(&rig, home).await?;

    // The cancelled copy does not name these objects.
    rig.extend(4..8).await?;
    move_away(&rig).await?;
    rig.extend(8..12).await?;

    rig.client.admin().delete_records(TOPIC, 0, Some(4)).await?;
    rig.wait_swept(4..12).await?;
    rig.check_history(4..12).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: two moves and a restart"]
async fn a_move_copies_only_the_tail_and_survives_a_release_that_overtakes_it() -> Result<()> {
    let mut rig = Rig::with_topic(3, &[]).await?;
    rig.extend(0..400).await?;
    rig.configure("archive", "off").await?;
    rig.fill(TOPIC, 400..410).await?;

    move_away(&rig).await?;
    let bytes = metrics::sum(&rig.cluster, MOVED_BYTES, &[]).await?;
    let records = bytes / VALUE_BYTES as f64;
    ensure!((10.0..11.0).contains(&records), "the move copied {records:.1} records");

    // The target has copied up to offset 410, and the source then releases more than that.
    let away = other_shard(&rig).await?;
    arm_all(&rig, "broker.move.seal.before=pause").await?;
    start_move(&rig, away).await?;
    metrics::wait_for(&rig.cluster, MOVED_BYTES, &[], WAIT, |total| total >= 2.0 * bytes).await?;
    rig.configure("archive", "on").await?;
    rig.fill(TOPIC, 410..700).await?;
    rig.wait_released_below(TOPIC, 0, 500).await?;
    arm_all(&rig, "broker.move.seal.before=off").await?;
    wait_arrived(&rig, away).await?;

    rig.cluster.kill_all()?;
    rig.cluster.start_all()?;
    rig.cluster.wait_healthy().await?;
    rig.extend(700..704).await?;
    rig.check_history(0..704).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: waits for segment-time"]
async fn a_moved_store_rejects_a_stale_revision_of_an_archived_stream() -> Result<()> {
    let rig = Rig::start(&[]).await?;
    rig.client.admin().create_topic(archived(NewTopic::store(TOPIC).partitions(1))).await?;
    let streams = rig.client.streams();
    let append = async |stream: &str, expected: Expected, id: &str| {
        let event = NewRecord::new(TOPIC, id.to_owned()).header("ce_id", id.to_owned());
        streams.append(TOPIC, stream, expected, vec![event]).await
    };

    append("old", Expected::Revision(0), "opened").await?;
    append("old", Expected::Revision(1), "paid").await?;
    rig.wait_released(TOPIC).await?;
    append("recent", Expected::Revision(0), "tail").await?;
    move_away(&rig).await?;

    for stale in [0, 1] {
        let result = append("old", Expected::Revision(stale), "stale").await;
        let refused = result.expect_err("the stream has two events");
        ensure!(refused.actual_revision() == Some(2), "{refused}");
    }
    append("old", Expected::Revision(2), "closed").await?;

    let events = streams.read_all(TOPIC, "old", 1).await?.events;
    let ids = Vec::from_iter(events.iter().filter_map(|event| event.header_text("ce_id")));
    ensure!(ids == ["opened", "paid", "closed"], "{ids:?}");
    Ok(())
}
