//! With the archive, the disks need not hold the history: neither for writes nor for a restore.

use std::ops::Range;

use anyhow::{Context, Result, ensure};
use quipu_client::{Codec, NewRecord, NewTopic, OffsetAt};
use quipu_testkit::{Cluster, ClusterOptions, Image, until};
use tempfile::TempDir;

use super::history::TOPIC;
use super::rig::{Bucket, Rig, VALUE_BYTES, WAIT, value};

const DISK_BYTES: u64 = 256 << 20;
const RECORDS_PER_DISK: u64 = DISK_BYTES / VALUE_BYTES as u64;

/// By default, the journal alone is larger than these disks. All intervals keep their defaults.
const SMALL_JOURNAL: [&str; 2] =
    ["storage.journal-bytes-kept=16MiB", "storage.checkpoint-bytes=16MiB"];

/// Three nodes, each on its own disk. The fields are dropped in this order.
struct Site {
    rig: Rig,
    _disks: Vec<Image>,
    _images: TempDir,
}

impl Site {
    async fn start() -> Result<Self> {
        let bucket = Bucket::new()?;
        let mut options = ClusterOptions::default();
        options.settings.push(format!("archive.url={}", bucket.path().display()));
        options.settings.extend(SMALL_JOURNAL.map(str::to_owned));
        let mut cluster = Cluster::prepare(options)?;

        let images = tempfile::tempdir()?;
        let mut disks = Vec::new();
        for node in 1..=3 {
            let mounted = images.path().join(format!("disk-{node}"));
            let disk = Image::create(mounted.with_extension("image"), mounted, DISK_BYTES)?;
            cluster.node(node).set_dir(disk.mounted().join("node"));
            disks.push(disk);
        }

        cluster.start_all()?;
        cluster.wait_healthy().await?;
        Ok(Self { rig: Rig::of(cluster, bucket).await?, _disks: disks, _images: images })
    }

    /// Publishes as fast as the cluster accepts, with current timestamps.
    async fn publish(&self, numbers: Range<u64>) -> Result<()> {
        let builder = self.rig.client.producer().compression(Codec::None);
        let producer = builder.delivery_timeout(WAIT).build()?;
        for number in numbers {
            drop(producer.enqueue(NewRecord::new(TOPIC, value(number))).await?);

            // A cluster that stays full must fail the test after one timeout.
            if number % 1_024 == 0 {
                producer.flush().await.with_context(|| format!("at record {number}"))?;
            }
        }
        producer.flush().await?;
        Ok(())
    }

    async fn check_and_stop(mut self, end: u64) -> Result<()> {
        self.rig.check_history(0..end).await?;
        self.rig.cluster.wait_healthy().await
    }

    /// The term of each shard, once all have their preferred leaders.
    async fn terms(&self) -> Result<Vec<u64>> {
        until("the preferred leaders", WAIT, async || {
            let mut terms = Vec::new();
            for shard in self.rig.client.admin().describe_cluster().await?.shards {
                // The metadata group has no preferred leader.
                let is_settled =
                    shard.shard == 0 || shard.leader == shard.replicas.first().copied();
                ensure!(is_settled, "{shard:?}");
                terms.push(shard.term);
            }
            Ok(terms)
        })
        .await
    }

    /// Back-pressure must start before a disk is low, so that no leadership moves.
    async fn check_stable(&self, terms_before: &[u64]) -> Result<()> {
        for node in self.rig.cluster.nodes() {
            ensure!(!node.log().contains("disk is low"), "node {} had a low disk", node.id());
        }

        let terms = self.terms().await?;
        ensure!(terms == terms_before, "the terms rose from {terms_before:?} to {terms:?}");
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: writes and reads 4 GiB"]
async fn a_cluster_takes_ten_times_its_disks_and_restores_five_times_needs_root() -> Result<()> {
    let backups = tempfile::tempdir()?;
    let location = backups.path().display();
    let half = 5 * RECORDS_PER_DISK;

    let old = Box::pin(Site::start()).await?;
    old.rig.client.admin().create_topic(NewTopic::new(TOPIC).set("archive", "on")).await?;
    let terms = old.terms().await?;
    old.publish(0..half).await?;

    // The backup takes longer than the disks last, so it must not block releases.
    let backup = format!("backup create {location}");
    tokio::try_join!(old.rig.operate(&backup), old.publish(half..2 * half))?;
    old.check_stable(&terms).await?;
    Box::pin(old.check_and_stop(2 * half)).await?;

    let new = Box::pin(Site::start()).await?;
    let terms = new.terms().await?;
    new.rig.operate(&format!("backup restore {location} --yes --offset-gap 0")).await?;
    new.check_stable(&terms).await?;

    let ends = new.rig.client.admin().list_offsets(TOPIC, &[], OffsetAt::Latest).await?;
    let end = ends.into_iter().find_map(|(_, end)| end).context("the topic has no end")?.offset;
    ensure!(end >= half, "only {end} of {half} records are restored");
    Box::pin(new.check_and_stop(end)).await
}
