//! A cluster whose archive is a shared directory, and that uploads and releases within seconds.

use std::fs;
use std::io::ErrorKind;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_client::{Client, Codec, NewRecord, NewTopic, OffsetAt, TimestampMs};
use quipu_runtime::Clock;
use quipu_testkit::{Cluster, ClusterOptions, NodeProcess, until};
use quipu_types::NodeId;
use tempfile::TempDir;

pub(crate) const WAIT: Duration = Duration::from_secs(60);
pub(crate) const VALUE_BYTES: usize = 16 << 10;

/// The indexes are flushed every 10 s.
const INDEX_FLUSH_WAIT: Duration = Duration::from_secs(15);

const SETTINGS: [&str; 3] = [
    "archive.check-interval=500ms",
    "storage.retention-interval=200ms",
    "storage.checkpoint-interval=1s",
];

/// With these, a topic keeps no sealed segment on the disks.
pub(crate) const ARCHIVED: [(&str, &str); 4] = [
    ("archive", "on"),
    ("local-retention-bytes", "0"),
    ("segment-bytes", "1MiB"),
    ("segment-time", "10s"),
];

pub(crate) fn archived(topic: NewTopic) -> NewTopic {
    ARCHIVED.into_iter().fold(topic, |topic, (key, value)| topic.set(key, value))
}

/// A segment whose records have this timestamp is sealed without waiting for `segment-time`.
pub(crate) fn an_hour_ago() -> TimestampMs {
    TimestampMs::new(Clock::system().wall_ms() - 3_600_000)
}

/// `value-N`, padded with dots.
pub(crate) fn value(number: u64) -> String {
    let start = format!("value-{number}");
    let padding = ".".repeat(VALUE_BYTES - start.len());
    start + &padding
}

/// The directory of an archive.
pub(crate) struct Bucket {
    mount: TempDir,
}

impl Bucket {
    pub(crate) fn new() -> Result<Self> {
        let bucket = Self { mount: tempfile::tempdir()? };
        fs::create_dir(bucket.path())?;
        Ok(bucket)
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.mount.path().join("archive")
    }

    /// The options of three nodes that use this bucket.
    pub(crate) fn cluster_options(&self) -> ClusterOptions {
        let mut options = ClusterOptions::default();
        options.settings.push(format!("archive.url={}", self.path().display()));
        options.settings.extend(SETTINGS.map(str::to_owned));
        options
    }

    /// Makes every request fail, as an unmounted volume does. The nodes keep their caches.
    pub(crate) fn start_outage(&self) -> Result<()> {
        fs::rename(self.path(), self.hidden_path())?;
        Ok(())
    }

    pub(crate) fn end_outage(&self) -> Result<()> {
        fs::rename(self.hidden_path(), self.path())?;
        Ok(())
    }

    fn hidden_path(&self) -> PathBuf {
        self.mount.path().join("unmounted")
    }

    /// All files, sorted: objects, catalogs, owner tokens and unfinished writes.
    pub(crate) fn files(&self) -> Result<Vec<PathBuf>> {
        files_below(&self.path())
    }
}

pub(crate) struct Rig {
    pub(crate) cluster: Cluster,
    pub(crate) client: Client,
    pub(crate) bucket: Bucket,
}

impl Rig {
    /// Starts three nodes with HTTP ports. `settings` override those of the rig.
    pub(crate) async fn start(settings: &[&str]) -> Result<Self> {
        let bucket = Bucket::new()?;
        let mut options = bucket.cluster_options();
        options.settings.extend(settings.iter().map(ToString::to_string));
        Self::of(Cluster::start_with_http(options).await?, bucket).await
    }

    /// For a cluster that the test has started with [`Bucket::cluster_options`].
    pub(crate) async fn of(cluster: Cluster, bucket: Bucket) -> Result<Self> {
        let client = cluster.client().await?;
        Ok(Self { cluster, client, bucket })
    }

    /// Publishes [`value`] with the key `key-N` for each number, uncompressed and an hour old.
    pub(crate) async fn fill(&self, topic: &str, numbers: Range<u64>) -> Result<()> {
        let producer = self.client.producer().compression(Codec::None).build()?;
        for number in numbers {
            let record = NewRecord::new(topic, value(number)).key(format!("key-{number}"));
            drop(producer.enqueue(record.timestamp(an_hour_ago())).await?);
        }
        producer.flush().await?;
        Ok(())
    }

    /// Waits until no running replica has a segment with a record that the topic has now.
    pub(crate) async fn wait_released(&self, topic: &str) -> Result<()> {
        let ends = self.client.admin().list_offsets(topic, &[], OffsetAt::Latest).await?;
        for (partition, end) in ends {
            let end = end.context("the partition has no end")?.offset;
            self.wait_released_below(topic, partition, end).await?;
        }
        Ok(())
    }

    pub(crate) async fn wait_released_below(
        &self,
        topic: &str,
        partition: u32,
        end: u64,
    ) -> Result<()> {
        for node in self.cluster.nodes().iter().filter(|node| node.pid().is_some()) {
            let what = format!("node {} to release {topic}/{partition} below {end}", node.id());
            until(&what, WAIT, || self.check_released(node, topic, partition, end)).await?;
        }
        Ok(())
    }

    async fn check_released(
        &self,
        node: &NodeProcess,
        topic: &str,
        index: u32,
        end: u64,
    ) -> Result<()> {
        let topic = self.client.admin().describe_topic_at(NodeId::new(node.id()), topic).await?;
        let partition = &topic.partitions[usize::try_from(index)?];
        if !partition.replicas.contains(&node.id()) {
            return Ok(());
        }

        let local_start = partition.archive.as_ref().map_or(0, |archive| archive.local_start);
        ensure!(local_start >= end, "{partition:?}");

        let folder = node.dir().join(format!("data/partitions/{}-{index}", topic.topic_id));
        let first_kept = folder.join(format!("{end:020}.log"));
        for file in files_below(&folder)? {
            ensure!(!has_batches(&file) || file >= first_kept, "{} exists", file.display());
        }
        Ok(())
    }

    /// Kills all nodes and starts them without the bucket, so that nothing is cached.
    pub(crate) async fn restart_in_outage(&mut self) -> Result<()> {
        // Nothing shows when the indexes are flushed.
        tokio::time::sleep(INDEX_FLUSH_WAIT).await;
        self.cluster.kill_all()?;
        self.bucket.start_outage()?;
        self.cluster.start_all()
    }

    /// The objects with a topic's batches, by partition and offset.
    pub(crate) async fn objects(&self, topic: &str) -> Result<Vec<PathBuf>> {
        let id = self.client.admin().describe_topic(topic).await?.topic_id;
        let mut files = self.bucket.files()?;
        files.retain(|file| has_batches(file) && file.to_string_lossy().contains(&id));
        Ok(files)
    }
}

/// Gives a stopped node a location that it does not check, as if its mount had changed.
pub(crate) fn force_location(node: &mut NodeProcess, url: &str) -> Result<()> {
    fs::write(node.dir().join("data/archive-url"), url)?;
    node.set_flag(&format!("archive.url={url}"));
    Ok(())
}

fn has_batches(file: &Path) -> bool {
    file.extension().is_some_and(|extension| extension == "log")
}

/// A missing folder has no files, because nodes delete folders at any time.
fn files_below(folder: &Path) -> Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };

    let mut files = Vec::new();
    for entry in entries {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            files.extend(files_below(&entry.path())?);
        } else {
            files.push(entry.path());
        }
    }
    files.sort();
    Ok(files)
}
