//! A node that is restarted repeatedly. In a crash loop, nothing may grow except the data that is
//! written.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_client::{Client, NewRecord, NewTopic};
use quipu_testkit::{Cluster, ClusterOptions, read_all, until};

const TOPIC: &str = "doors.opened";
const WAIT: Duration = Duration::from_secs(60);
/// Number of starts after which all files that are created only once exist.
const SETTLED: usize = 5;
const STARTS: usize = 40;
/// Size of one journal file with the default settings.
const JOURNAL_FILE: u64 = 64 << 20;

/// The resources that a node uses.
#[derive(Clone, Copy, Debug)]
struct Taken {
    /// The allocated size of its files, in bytes.
    disk: u64,
    descriptors: usize,
}

fn disk_use(dir: &Path) -> Result<u64> {
    let mut bytes = 0;
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        // The node is still running, so a file may have been deleted in the meantime.
        let Ok(found) = entry.metadata() else { continue };
        bytes += if found.is_dir() { disk_use(&entry.path())? } else { found.blocks() * 512 };
    }
    Ok(bytes)
}

fn taken(cluster: &Cluster) -> Result<Taken> {
    let node = cluster.nodes().first().context("the cluster has no node")?;
    let pid = node.pid().context("the node is not running")?;
    let descriptors = std::fs::read_dir(format!("/proc/{pid}/fd"))?.count();
    Ok(Taken { disk: disk_use(&node.dir().join("data"))?, descriptors })
}

async fn publish(client: &Client, number: usize) -> Result<()> {
    client.publish(NewRecord::new(TOPIC, format!("{number}"))).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: a minute"]
async fn forty_short_lives_take_no_more_disk_and_descriptors_than_five() -> Result<()> {
    // Override as few settings as possible, because the defaults are what is being tested.
    let options =
        ClusterOptions { nodes: 1, settings: Vec::new(), dir: None, has_small_journal: false };
    let mut cluster = Cluster::start_with(options).await?;
    let client = cluster.client().await?;
    client.admin().create_topic(NewTopic::new(TOPIC).partitions(1)).await?;
    let mut settled = None;
    for number in 1..=STARTS {
        publish(&client, number).await.with_context(|| cluster.tails())?;
        cluster.node(1).kill()?;
        cluster.node(1).start()?;
        if number == SETTLED {
            publish(&client, 0).await?;
            settled = Some(taken(&cluster)?);
        }
    }
    let settled = settled.context("there were too few starts")?;
    until("resource use to return to its level after the first starts", WAIT, async || {
        publish(&client, 0).await?;
        let last = taken(&cluster)?;
        ensure!(last.disk <= settled.disk + JOURNAL_FILE, "{last:?} after {settled:?}");
        ensure!(last.descriptors <= settled.descriptors + 20, "{last:?} after {settled:?}");
        Ok(())
    })
    .await?;
    let found: Vec<_> = read_all(&client, TOPIC).await?.into_iter().map(|it| it.value).collect();
    for number in 1..=STARTS {
        let text = number.to_string();
        let count = found.iter().flatten().filter(|it| ***it == *text.as_bytes()).count();
        ensure!(count == 1, "{text} was acknowledged, and is stored {count} times");
    }
    Ok(())
}
