//! A full disk can be freed by following the advice of `quipu doctor`: reduce retention, or trim.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_client::{Client, Codec, ErrorCode, NewRecord, NewTopic, Record, TopicChange};
use quipu_testkit::{Cluster, ClusterOptions, Image, read_all, until};

const TOPIC: &str = "sluices.read";
const DISK_BYTES: u64 = 256 << 20;
const WAIT: Duration = Duration::from_secs(60);
const BLOCK: usize = 64 << 10;

/// Publishes until the disk is full and returns the number of acknowledged records.
async fn fill(client: &Client) -> Result<u64> {
    let wait = Duration::from_secs(10);
    let producer = client.producer().compression(Codec::None).delivery_timeout(wait).build()?;
    let mut acked = 0;
    loop {
        let mut deliveries = Vec::new();
        for _ in 0..16 {
            let record = NewRecord::new(TOPIC, vec![7; BLOCK]).partition(0);
            deliveries.push(producer.enqueue(record).await?);
        }
        let mut is_full = false;
        for delivery in deliveries {
            match delivery.await {
                Ok(_) => acked += 1,
                Err(error) => {
                    ensure!(error.code() == Some(ErrorCode::StorageFull), "{error}");
                    is_full = true;
                }
            }
        }
        if is_full {
            return Ok(acked);
        }
    }
}

/// Reads all records, retrying until retention deletes nothing during the read.
async fn kept_records(client: &Client) -> Result<Vec<Record>> {
    until("a complete read of the retained records", WAIT, || read_all(client, TOPIC)).await
}

async fn is_writable(client: &Client) -> Result<()> {
    until("disk space to be available again", WAIT, async || {
        let once = client.producer().idempotent(false).delivery_timeout(Duration::from_secs(1));
        once.build()?.publish(NewRecord::new(TOPIC, "there is room").partition(0)).await?;
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_gets_free_by_keeping_less_though_nothing_can_be_written_needs_root()
-> Result<()> {
    let dir = tempfile::tempdir()?;
    let disk = Image::create(dir.path().join("image"), dir.path().join("disk"), DISK_BYTES)?;
    let settings = [
        "cluster.shards-per-node=1",
        "storage.journal-bytes-kept=16MiB",
        "storage.checkpoint-interval=500ms",
        "storage.retention-interval=500ms",
        "log.format=text",
    ];
    let settings = settings.map(str::to_owned).into();
    let root = disk.mounted().join("cluster");
    let options = ClusterOptions { nodes: 1, settings, dir: Some(root), ..<_>::default() };
    let mut cluster = Cluster::start_with(options).await?;
    let client = cluster.client().await?;
    // All data is in one active segment.
    let topic = NewTopic::new(TOPIC).partitions(1).set("segment-bytes", "1GiB");
    client.admin().create_topic(topic).await?;

    let acked = fill(&client).await?;
    ensure!(acked > 500, "{acked} were acknowledged");
    client.admin().alter_topic(TopicChange::new(TOPIC).set("retention-bytes", "8MiB")).await?;
    is_writable(&client).await.with_context(|| cluster.tails())?;
    until("the retained size to match the retention setting", WAIT, async || {
        let kept = read_all(&client, TOPIC).await?.len() * BLOCK;
        ensure!((8 << 20..24 << 20).contains(&kept), "{kept} bytes are kept");
        Ok(())
    })
    .await?;

    let unlimited = TopicChange::new(TOPIC).set("retention-bytes", "unlimited");
    client.admin().alter_topic(unlimited).await?;
    fill(&client).await?;
    let end = kept_records(&client).await?.last().context("records")?.offset;
    client.admin().delete_records(TOPIC, 0, Some(end - 100)).await?;
    is_writable(&client).await.with_context(|| cluster.tails())?;
    let left = kept_records(&client).await?;
    ensure!(
        left.first().context("records")?.offset == end - 100,
        "the log must start at the requested offset"
    );
    ensure!(!cluster.node(1).has_died(), "the node must not exit");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_starts_on_a_disk_that_another_program_filled_and_deletes_topics_needs_root()
-> Result<()> {
    let dir = tempfile::tempdir()?;
    let disk = Image::create(dir.path().join("image"), dir.path().join("disk"), DISK_BYTES)?;
    let settings = ["cluster.shards-per-node=1", "storage.checkpoint-interval=1s"];
    let settings = settings.map(str::to_owned).into();
    let root = disk.mounted().join("cluster");
    let options = ClusterOptions { nodes: 1, settings, dir: Some(root), ..<_>::default() };
    let mut cluster = Cluster::start_with(options).await?;
    let client = cluster.client().await?;
    client.admin().create_topic(NewTopic::new(TOPIC).partitions(1)).await?;
    for _ in 0..100 {
        client.publish(NewRecord::new(TOPIC, vec![7; BLOCK])).await?;
    }
    let reserve = cluster.node(1).dir().join("data/reserve");
    until("the node to create its reserve file", WAIT, async || {
        ensure!(reserve.exists(), "the reserve file does not exist");
        Ok(())
    })
    .await?;
    // Another program keeps writing until the node releases its reserve, and then uses that space
    // too.
    let foreign = disk.mounted().join("other.log");
    let file = std::fs::File::create(&foreign)?;
    let fill = || while std::io::Write::write_all(&mut &file, &[1; 4096]).is_ok() {};
    let filled = async {
        while reserve.exists() && !cluster.node(1).has_died() {
            fill();
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(WAIT, filled).await.context("the node did not release its reserve")?;
    fill();
    drop(file);
    // Stop the node whether or not it survived.
    if cluster.node(1).has_died() {
        cluster.node(1).wait_exit(WAIT).await?;
    } else {
        cluster.node(1).kill()?;
    }
    cluster.node(1).start()?;
    until("the topic to be deleted", WAIT, async || {
        match client.admin().delete_topic(TOPIC).await {
            Err(error) if !error.is_not_found() => Err(error.into()),
            _ => Ok(()),
        }
    })
    .await
    .with_context(|| cluster.tails())?;
    std::fs::remove_file(&foreign)?;
    client.admin().create_topic(NewTopic::new(TOPIC).partitions(1)).await?;
    is_writable(&client).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: a minute"]
async fn a_full_journal_disk_refuses_writes_and_the_node_starts_on_it_needs_root() -> Result<()> {
    const JOURNAL_BYTES: u64 = 48 << 20;
    let dir = tempfile::tempdir()?;
    // Only a lack of space causes checkpoints.
    let settings = ["cluster.shards-per-node=1", "storage.checkpoint-interval=10m"];
    let settings = settings.map(str::to_owned).into();
    let mut cluster = Cluster::prepare(ClusterOptions { nodes: 1, settings, ..<_>::default() })?;
    let journal = cluster.node(1).dir().join("data/journal");
    let _disk = Image::create(dir.path().join("image"), journal.clone(), JOURNAL_BYTES)?;
    cluster.start_all()?;
    cluster.wait_healthy().await?;
    let client = cluster.client().await?;
    client.admin().create_topic(NewTopic::new(TOPIC).partitions(1)).await?;

    let producer = client.producer().compression(Codec::None).delivery_timeout(WAIT).build()?;
    let mut acked = 2 * JOURNAL_BYTES / u64::try_from(BLOCK)?;
    for _ in 0..acked {
        let record = NewRecord::new(TOPIC, vec![7; BLOCK]);
        producer.publish(record).await.with_context(|| cluster.tails())?;
    }

    // Another program takes all the space, including whatever the node frees.
    let foreign = journal.join("other.log");
    let file = std::fs::File::create(&foreign)?;
    let take_space = || while std::io::Write::write_all(&mut &file, &[1; 1024]).is_ok() {};
    let keep_taking = async {
        loop {
            take_space();
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let refusal = async {
        until("the node to notice the full disk", WAIT, async || {
            client.admin().describe_cluster().await?.storage_full.context("not yet")
        })
        .await?;
        fill(&client).await
    };
    tokio::select! {
        () = keep_taking => {}
        count = refusal => acked += count?,
    }
    ensure!(!cluster.node(1).has_died(), "the node must not exit");

    cluster.node(1).kill()?;
    take_space();
    drop(file);
    ensure!(journal.join("reserve-start").exists(), "a reserve must be left for the start");
    cluster.node(1).start()?;
    let kept = kept_records(&client).await.with_context(|| cluster.tails())?;
    assert_eq!(u64::try_from(kept.len())?, acked);

    std::fs::remove_file(&foreign)?;
    is_writable(&client).await.with_context(|| cluster.tails())?;
    cluster.node(1).kill()?;
    Ok(())
}
