//! When a disk fills up, writes are rejected before it is completely full, all other operations
//! continue, and writes resume automatically once space is available.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_client::health::Problem;
use quipu_client::{Client, Codec, NewRecord, NewTopic, Producer};
use quipu_testkit::{Cluster, ClusterOptions, Image, read_all, until};
use quipu_types::{Effect, ErrorCode};

const TOPIC: &str = "permits";
const DISK_BYTES: u64 = 256 << 20;
/// A tenth of the disk must be free.
const REQUIRED: u64 = DISK_BYTES / 10;
const WAIT: Duration = Duration::from_secs(60);
const ROUNDS: usize = 5;

/// A small dedicated disk, mounted until this value is dropped.
struct SmallDisk(Image);

impl SmallDisk {
    fn create(dir: &Path) -> Result<Self> {
        Ok(Self(Image::create(dir.join("image"), dir.join("disk"), DISK_BYTES)?))
    }

    fn free(&self) -> Result<u64> {
        let found = rustix::fs::statvfs(self.0.mounted())?;
        Ok(found.f_bavail * found.f_frsize)
    }

    fn filler(&self) -> PathBuf {
        self.0.mounted().join("filler")
    }

    /// Fills the disk until only `left` bytes are free.
    fn leave(&self, left: u64) -> Result<()> {
        let filler = File::create(self.filler())?;
        let taken = self.free()?.saturating_sub(left);
        rustix::fs::fallocate(&filler, rustix::fs::FallocateFlags::empty(), 0, taken)?;
        Ok(())
    }

    fn give_back(&self) -> Result<()> {
        Ok(std::fs::remove_file(self.filler())?)
    }
}

fn settings() -> Vec<String> {
    let settings = ["cluster.shards-per-node=1", "storage.min-free=1GiB", "log.format=text"];
    settings.map(str::to_owned).into()
}

/// Publishes one record without retries and returns the outcome.
async fn publish(client: &Client, text: &str) -> Result<Result<(), (ErrorCode, Effect)>> {
    let once = client.producer().idempotent(false).delivery_timeout(Duration::from_millis(900));
    let producer: Producer = once.build()?;
    let record = NewRecord::new(TOPIC, text.to_owned()).partition(0);
    Ok(match producer.publish(record).await {
        Ok(_) => Ok(()),
        Err(error) => Err((error.code().context(error.to_string())?, error.effect())),
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_refuses_writes_alone_and_comes_back_by_itself_needs_root() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let disk = SmallDisk::create(dir.path())?;
    let root = disk.0.mounted().join("cluster");
    let options =
        ClusterOptions { nodes: 1, settings: settings(), dir: Some(root), ..<_>::default() };
    let mut cluster = Cluster::start_with(options).await?;
    let pid = cluster.node(1).pid();
    let client = cluster.client().await?;
    client.admin().create_topic(NewTopic::new(TOPIC).partitions(1)).await?;
    let mut written = Vec::new();
    for round in 0..ROUNDS {
        let before = format!("before {round}");
        let record = NewRecord::new(TOPIC, before.clone()).partition(0);
        client.publish(record).await.context("there is room")?;
        written.push(before);
        disk.leave(REQUIRED / 2)?;
        until("a write to be rejected", WAIT, async || {
            let refused = publish(&client, "refused").await?;
            ensure!(refused == Err((ErrorCode::StorageFull, Effect::None)), "{refused:?}");
            Ok(())
        })
        .await?;
        let read = read_all(&client, TOPIC).await?.len();
        ensure!(
            read >= written.len(),
            "only {read} of {} records are readable while the disk is full",
            written.len()
        );
        let health = client.admin().describe_cluster().await?;
        let is_full = |it: &Problem| matches!(it, Problem::DiskFull { .. });
        ensure!(health.problems.iter().any(is_full), "{:?}", health.problems);
        disk.give_back()?;
        let after = format!("after {round}");
        until("the free space to be noticed", WAIT, async || {
            let taken = publish(&client, &after).await?;
            ensure!(taken == Ok(()), "{taken:?}");
            Ok(())
        })
        .await?;
        written.push(after);
    }
    ensure!(
        cluster.node(1).pid() == pid && !cluster.node(1).has_died(),
        "the node must not exit or restart"
    );
    let records = read_all(&client, TOPIC).await?;
    let values = records.iter().filter_map(|record| record.value.clone());
    let values: Vec<String> =
        values.map(|value| String::from_utf8_lossy(&value).into_owned()).collect();
    for text in &written {
        ensure!(values.contains(text), "{text:?} was acknowledged but is missing from {values:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_full_disk_leads_nothing_and_catches_up_needs_root() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let disk = SmallDisk::create(dir.path())?;
    let options = ClusterOptions { nodes: 3, settings: settings(), ..<_>::default() };
    let mut cluster = Cluster::prepare(options)?;
    cluster.node(1).set_dir(disk.0.mounted().join("node-1"));
    cluster.start_all()?;
    cluster.wait_healthy().await?;
    let pid = cluster.node(1).pid();
    let client = cluster.client().await?;
    let nodes = &cluster;
    client.admin().create_topic(NewTopic::new(TOPIC).partitions(6)).await?;
    let producer = client.producer().compression(Codec::None).delivery_timeout(WAIT).build()?;
    for left in [REQUIRED / 2, REQUIRED / 8] {
        disk.leave(left)?;
        until("leaderships to move off the node", WAIT, async || {
            let cluster = client.admin().describe_cluster().await?;
            let led = cluster.shards.iter().find(|shard| shard.leader == Some(1));
            ensure!(led.is_none(), "{led:?}");
            Ok(())
        })
        .await
        .with_context(|| nodes.tails())?;
        for number in 0..200 {
            producer.publish(NewRecord::new(TOPIC, format!("{left} {number}"))).await?;
        }
        disk.give_back()?;
        until("a leadership to move back to the node", WAIT, async || {
            let cluster = client.admin().describe_cluster().await?;
            ensure!(
                cluster.shards.iter().any(|shard| shard.leader == Some(1)),
                "the node leads no shard yet"
            );
            Ok(())
        })
        .await?;
    }
    ensure!(
        cluster.node(1).pid() == pid && !cluster.node(1).has_died(),
        "the node must not exit or restart"
    );
    ensure!(read_all(&client, TOPIC).await?.len() == 400, "each record must be stored once");
    quipu_testkit::replicas::are_identical(&cluster, TOPIC, 6).await
}

/// Size of the records that fill the disk.
const BLOCK: usize = 64 << 10;

fn block(number: usize) -> Vec<u8> {
    format!("{number:016}").into_bytes().into_iter().cycle().take(BLOCK).collect()
}

/// Publishes until the disk is full. Returns the offset and number of each acknowledged record.
async fn fill(client: &Client, from: usize) -> Result<Vec<(u64, usize)>> {
    // The timeout is long enough that only a full disk fails a record.
    let producer = client
        .producer()
        .compression(Codec::None)
        .delivery_timeout(Duration::from_secs(10))
        .build()?;
    let mut acked = Vec::new();
    for first in (from..).step_by(16) {
        let mut deliveries = Vec::new();
        for number in first..first + 16 {
            let record = NewRecord::new(TOPIC, block(number)).partition(0);
            deliveries.push((number, producer.enqueue(record).await?));
        }
        let mut is_full = false;
        for (number, delivery) in deliveries {
            match delivery.await {
                Ok(receipt) => {
                    acked.push((receipt.offset.context("the receipt has no offset")?, number))
                }
                Err(error) => {
                    ensure!(error.code() == Some(ErrorCode::StorageFull), "{error}");
                    is_full = true;
                }
            }
        }
        if is_full {
            break;
        }
    }
    Ok(acked)
}

/// How many times the load fills the disk. Set `QUIPU_FILLS` for more.
fn fills() -> usize {
    std::env::var("QUIPU_FILLS").ok().and_then(|count| count.parse().ok()).unwrap_or(2)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: half a minute"]
async fn load_fills_the_disk_again_and_again_and_nothing_acknowledged_is_lost_needs_root()
-> Result<()> {
    let dir = tempfile::tempdir()?;
    let disk = SmallDisk::create(dir.path())?;
    let root = disk.0.mounted().join("cluster");
    let mut settings = settings();
    settings.push("storage.checkpoint-interval=300ms".to_owned());
    let options = ClusterOptions { nodes: 1, settings, dir: Some(root), ..<_>::default() };
    let mut cluster = Cluster::start_with(options).await?;
    let pid = cluster.node(1).pid();
    let client = cluster.client().await?;
    let topic = NewTopic::new(TOPIC).partitions(1).set("segment-bytes", "8MiB");
    client.admin().create_topic(topic).await?;
    let mut number = 0;
    for round in 0..fills() {
        let acked = fill(&client, number).await?;
        ensure!(acked.len() > 500, "round {round}: {} were acknowledged", acked.len());
        ensure!(disk.free()? > REQUIRED / 4, "the disk reserve must remain free");
        // The records acknowledged in this round must be readable while the disk is full.
        let read = read_all(&client, TOPIC).await?;
        let mut records = read.iter().map(|record| (record.offset, record.value.clone()));
        for (offset, number) in &acked {
            let found = records
                .find(|(at, _)| at == offset)
                .context("an acknowledged record is missing")?
                .1;
            ensure!(
                found.as_deref() == Some(&block(*number)[..]),
                "offset {offset} holds a different record"
            );
        }
        number = acked.last().map_or(number, |(_, last)| last + 16);
        let end = read.last().context("records")?.offset;
        client.admin().delete_records(TOPIC, 0, Some(end)).await?;
        until("the free space to be noticed", WAIT, async || {
            let taken = publish(&client, "there is room").await?;
            ensure!(taken == Ok(()), "{taken:?}");
            Ok(())
        })
        .await?;
    }
    ensure!(
        cluster.node(1).pid() == pid && !cluster.node(1).has_died(),
        "the node must not exit or restart"
    );
    cluster.wait_healthy().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: a minute"]
async fn a_node_that_missed_more_than_its_disk_holds_catches_up_with_what_is_kept_needs_root()
-> Result<()> {
    let dir = tempfile::tempdir()?;
    let disk = SmallDisk::create(dir.path())?;
    let mut settings = settings();
    settings.push("storage.checkpoint-interval=300ms".to_owned());
    settings.push("storage.journal-entries-kept=10".to_owned());
    let options = ClusterOptions { nodes: 3, settings, ..<_>::default() };
    let mut cluster = Cluster::prepare(options)?;
    cluster.node(1).set_dir(disk.0.mounted().join("node-1"));
    cluster.start_all()?;
    cluster.wait_healthy().await?;
    let client = cluster.client().await?;
    let topic = NewTopic::new(TOPIC).partitions(1).set("segment-bytes", "8MiB");
    client.admin().create_topic(topic).await?;
    cluster.node(1).kill()?;
    let producer = client.producer().compression(Codec::None).delivery_timeout(WAIT).build()?;
    let mut last = None;
    let all = usize::try_from(DISK_BYTES * 3 / 4)? / BLOCK;
    for number in 0..all {
        let record = NewRecord::new(TOPIC, block(number)).partition(0);
        last = Some(producer.enqueue(record).await?);
    }
    let end = last.context("records")?.await?.offset.context("the receipt has no offset")?;
    cluster.node(1).start()?;
    let pid = cluster.node(1).pid();
    let nodes = &cluster;
    until("a snapshot to be abandoned for lack of disk space", WAIT, async || {
        ensure!(nodes.nodes()[0].log().contains("abandoning a snapshot"), "not yet");
        Ok(())
    })
    .await
    .with_context(|| nodes.tails())?;
    ensure!(disk.free()? > REQUIRED / 4, "the disk reserve must remain free");
    client.admin().delete_records(TOPIC, 0, Some(end * 7 / 8)).await?;
    quipu_testkit::replicas::are_identical(&cluster, TOPIC, 1).await?;
    ensure!(
        cluster.node(1).pid() == pid && !cluster.node(1).has_died(),
        "the node must not exit or restart"
    );
    ensure!(!read_all(&client, TOPIC).await?.is_empty(), "the remaining records must be readable");
    Ok(())
}
