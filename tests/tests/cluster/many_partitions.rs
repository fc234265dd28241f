//! Ten thousand partitions with three replicas each are cheap: a partition uses files and memory
//! only once it is written to.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_client::{Client, End, NewRecord, NewTopic};
use quipu_testkit::{Cluster, until};

const TOPICS: [&str; 2] = ["meters.north", "meters.south"];
const PARTITIONS: u32 = 5_000;
/// Number of partitions that are written to.
const WRITTEN: u32 = 1_000;
/// Maximum number of files that a node has open, regardless of the number of partitions: its log,
/// its tables, its connections and a bounded number of segments.
const FILES_MAX: usize = 1_200;
/// Maximum memory per replica that is not written to.
const IDLE_BYTES_MAX: u64 = 4 << 10;
const WAIT: Duration = Duration::from_secs(60);

fn of_process(cluster: &Cluster, at: usize, file: &str) -> Result<std::path::PathBuf> {
    let pid = cluster.nodes()[at].pid().context("the node is not running")?;
    Ok(Path::new("/proc").join(pid.to_string()).join(file))
}

/// Bytes of anonymous memory of a node.
fn memory(cluster: &Cluster, at: usize) -> Result<u64> {
    let status = std::fs::read_to_string(of_process(cluster, at, "status")?)?;
    let line = status.lines().find(|line| line.starts_with("RssAnon:")).context("RssAnon")?;
    let kib: u64 = line.split_whitespace().nth(1).context("RssAnon has no value")?.parse()?;
    Ok(kib << 10)
}

fn open_files(cluster: &Cluster, at: usize) -> Result<usize> {
    Ok(std::fs::read_dir(of_process(cluster, at, "fd")?)?.count())
}

fn files_are_bounded(cluster: &Cluster) -> Result<()> {
    for at in 0..cluster.nodes().len() {
        let open = open_files(cluster, at)?;
        ensure!(open <= FILES_MAX, "node {} has {open} files open", at + 1);
    }
    Ok(())
}

/// Waits until every partition has a leader.
async fn are_led(client: &Client) -> Result<()> {
    for topic in TOPICS {
        until("a leader for every partition", WAIT, async || {
            let found = client.admin().describe_topic(topic).await?;
            let led = found.partitions.iter().filter(|it| it.leader.is_some()).count();
            ensure!(led == PARTITIONS as usize, "{led} of {PARTITIONS} partitions have a leader");
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// Writes one record to each of the first `WRITTEN` partitions.
async fn write(client: &Client, value: &'static str) -> Result<()> {
    let producer = client.producer().delivery_timeout(WAIT).build()?;
    let mut deliveries = Vec::new();
    for partition in 0..WRITTEN {
        let record = NewRecord::new(TOPICS[0], value).partition(partition);
        deliveries.push(producer.enqueue(record).await?);
    }
    for delivery in deliveries {
        delivery.await?;
    }
    producer.close(WAIT).await?;
    Ok(())
}

async fn count(client: &Client) -> Result<usize> {
    let mut reader = client.replay(TOPICS[0]).until(End::Latest).open().await?;
    let mut count = 0;
    while let Some(record) = reader.next().await {
        record?;
        count += 1;
    }
    Ok(count)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: 20 s"]
async fn unwritten_partitions_cost_no_files_and_little_memory() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let client = Client::builder(&cluster.url()).service("test").request_timeout(2 * WAIT);
    let client = client.connect().await?;
    let before: Vec<u64> = (0..3).map(|at| memory(&cluster, at)).collect::<Result<_>>()?;
    for topic in TOPICS {
        let topic = NewTopic { timeout: WAIT, ..NewTopic::new(topic) };
        client.admin().create_topic(topic.partitions(PARTITIONS)).await?;
    }
    are_led(&client).await?;
    let replicas = u64::try_from(TOPICS.len())? * u64::from(PARTITIONS);
    // The allocator releases the memory used to create the partitions within seconds, not
    // immediately.
    until("memory of idle replicas", WAIT, async || {
        for (at, before) in before.iter().enumerate() {
            let each = memory(&cluster, at)?.saturating_sub(*before) / replicas;
            ensure!(each <= IDLE_BYTES_MAX, "node {}: {each} bytes for each replica", at + 1);
        }
        Ok(())
    })
    .await?;
    files_are_bounded(&cluster)?;

    write(&client, "first").await?;
    files_are_bounded(&cluster)?;
    cluster.kill_all()?;
    cluster.start_all()?;
    cluster.wait_healthy().await?;
    are_led(&client).await?;
    write(&client, "second").await?;
    let read = count(&client).await?;
    ensure!(read == 2 * WRITTEN as usize, "{read} records");
    files_are_bounded(&cluster)
}
