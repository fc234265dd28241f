//! The steps and checks for [`TOPIC`]: one partition, in which record N has offset N.

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use quipu_client::health::sentences;
use quipu_client::{
    Client, End, NewTopic, NodeId, PartitionArchive, PartitionDescription, ShardId, TopicChange,
};
use quipu_testkit::{Cluster, ClusterOptions, NodeProcess, failpoints, replicas, until};

use super::rig::{Bucket, Rig, WAIT, archived, value};
use crate::backup::expect;
use crate::cli::operator::{Ended, Operator};

pub(super) const TOPIC: &str = "fees";
/// An upload reaches it after it has read its batches.
pub(super) const BEFORE_PUT: &str = "archive.upload.put.before";
/// A node logs this directly before [`BEFORE_PUT`].
const UPLOADING: &str = "uploading an object";
/// More objects than a partition lists without a catalog.
pub(super) const CATALOG_OBJECTS: u64 = 36;

impl Rig {
    /// Starts a cluster, and creates the topic.
    pub(super) async fn with_topic(nodes: u64, settings: &[&str]) -> Result<Self> {
        let bucket = Bucket::new()?;
        let mut options = ClusterOptions { nodes, ..bucket.cluster_options() };
        options.settings.push("log.filter=info,quipu_archive=debug,openraft=error".to_owned());
        options.settings.extend(settings.iter().map(ToString::to_string));

        let rig = Self::of(Cluster::start_with(options).await?, bucket).await?;
        rig.client.admin().create_topic(archived(NewTopic::new(TOPIC).partitions(1))).await?;
        Ok(rig)
    }

    /// Runs a command that must succeed.
    pub(super) async fn operate(&self, line: &str) -> Result<Ended> {
        self.expect_exit(line, 0, "").await
    }

    pub(super) async fn expect_exit(&self, line: &str, code: i32, text: &str) -> Result<Ended> {
        expect(&Operator::of(&self.cluster)?, line, code, text).await
    }

    /// Changes a setting of the topic, and waits until every node has it.
    pub(super) async fn configure(&self, key: &str, value: &str) -> Result<()> {
        let admin = self.client.admin();
        let altered = admin.alter_topic(TopicChange::new(TOPIC).set(key, value)).await?;
        until("every node to have the setting", WAIT, async || {
            for node in self.cluster.nodes() {
                let topic = admin.describe_topic_at(NodeId::new(node.id()), TOPIC).await?;
                ensure!(topic.config == altered.config, "node {} lags", node.id());
            }
            Ok(())
        })
        .await
    }

    /// Publishes records, and waits until only the archive has them.
    pub(super) async fn extend(&self, numbers: Range<u64>) -> Result<()> {
        self.fill(TOPIC, numbers).await?;
        self.wait_released(TOPIC).await
    }

    /// Like [`Self::extend`], with one object for each record from 0 to [`CATALOG_OBJECTS`].
    pub(super) async fn fill_catalog(&self) -> Result<()> {
        let leader = self.steady_leader().await?;
        for number in 0..CATALOG_OBJECTS {
            self.fill(TOPIC, number..number + 1).await?;
            self.wait_for_replica(leader, |archive| archive.end > number).await?;
        }

        let files = self.bucket.files()?;
        let mut extensions = files.iter().filter_map(|file| file.extension());
        ensure!(extensions.any(|it| it == "catalog"), "there is no catalog: {files:?}");
        self.wait_released(TOPIC).await
    }

    /// Checks that the topic has exactly these records, and that all its objects are intact.
    pub(super) async fn check_history(&self, numbers: impl Iterator<Item = u64>) -> Result<()> {
        let mut replay = self.client.replay(TOPIC).until(End::Latest).open().await?;
        for number in numbers {
            let next = tokio::time::timeout(WAIT, replay.next()).await;
            let next = next.with_context(|| format!("the read stalls at record {number}"))?;
            let record = next.with_context(|| format!("the topic ends before {number}"))??;

            ensure!(record.offset == number, "offset {} in place of {number}", record.offset);
            ensure!(record.value == Some(value(number).into()), "record {number} differs");
        }

        let extra = tokio::time::timeout(WAIT, replay.next()).await?.transpose()?;
        ensure!(extra.is_none(), "an extra record at {:?}", extra.map(|record| record.offset));

        // The replay may have used a cache.
        self.operate(&format!("archive verify {TOPIC} --thorough")).await?;
        Ok(())
    }

    /// Waits until each of these offsets is in one object, and the topic has no other object.
    pub(super) async fn wait_swept(&self, offsets: Range<u64>) -> Result<()> {
        until("a sweep", WAIT, async || {
            let mut next = offsets.start;
            for object in self.objects(TOPIC).await? {
                let stored = offsets_of(&object)?;
                let is_next = stored.start.max(offsets.start) == next && stored.end > next;
                ensure!(is_next, "{} does not continue at {next}", object.display());
                next = stored.end;
            }
            ensure!(next == offsets.end, "the objects end at {next}");
            Ok(())
        })
        .await
    }

    pub(super) async fn check_not_stored(&self, number: u64) -> Result<()> {
        for object in self.objects(TOPIC).await? {
            let is_stored = String::from_utf8_lossy(&fs::read(&object)?).contains(&value(number));
            ensure!(!is_stored, "{} has record {number}", object.display());
        }
        Ok(())
    }

    pub(super) async fn only_partition(&self) -> Result<PartitionDescription> {
        let mut topic = self.client.admin().describe_topic(TOPIC).await?;
        Ok(topic.partitions.remove(0))
    }

    /// Waits until a node's view of the archive meets a condition, and returns it.
    pub(super) async fn wait_for_replica(
        &self,
        node: u64,
        is_expected: impl Fn(&PartitionArchive) -> bool,
    ) -> Result<PartitionArchive> {
        until(&format!("the replica on node {node}"), WAIT, async || {
            let topic = self.client.admin().describe_topic_at(NodeId::new(node), TOPIC).await?;
            let partition = &topic.partitions[0];
            partition.archive.filter(&is_expected).with_context(|| format!("{partition:?}"))
        })
        .await
    }

    /// Waits until a node reports a problem with this text.
    pub(super) async fn wait_reported(&self, node: u64, text: &str) -> Result<()> {
        wait_for_problem(&self.client, node, text).await
    }

    pub(super) async fn steady_leader(&self) -> Result<u64> {
        let find = || replicas::preferred_leader(&self.client, TOPIC);
        until("the preferred leader", WAIT, find).await
    }

    /// Makes a replica the preferred leader, and waits until it leads.
    pub(super) async fn make_leader(&self, node: u64) -> Result<()> {
        let shard = ShardId::new(self.only_partition().await?.shard);
        self.client.admin().transfer_leader(shard, NodeId::new(node)).await?;

        until(&format!("node {node} to lead"), WAIT, async || {
            let leader = replicas::preferred_leader(&self.client, TOPIC).await?;
            ensure!(leader == node, "node {leader} leads");
            Ok(())
        })
        .await
    }

    pub(super) fn process(&self, node: u64) -> &NodeProcess {
        let found = self.cluster.nodes().iter().find(|process| process.id() == node);
        found.expect("the node belongs to the cluster")
    }

    pub(super) async fn arm_node(&self, node: u64, spec: &str) -> Result<()> {
        failpoints::arm(self.process(node).metrics_address(), spec).await
    }

    /// Pauses the upload that `publishing` causes at [`BEFORE_PUT`]. No sweep of the partition can
    /// start on that node before the upload has ended.
    pub(super) async fn hold_upload(
        &self,
        leader: u64,
        publishing: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        let count_uploads = || self.process(leader).log().matches(UPLOADING).count();
        let earlier = count_uploads();
        self.arm_node(leader, &format!("{BEFORE_PUT}=pause")).await?;
        publishing.await?;

        until("an upload", WAIT, async || {
            ensure!(count_uploads() > earlier, "node {leader} has started none");
            Ok(())
        })
        .await
    }

    /// Waits until a node has crashed at a failpoint, and starts it.
    pub(super) async fn restart_crashed(&mut self, node: u64) -> Result<()> {
        let status = self.cluster.node(node).wait_exit(WAIT).await?;
        ensure!(status.code().is_none(), "node {node} has exited by itself: {status}");
        self.cluster.node(node).start()
    }
}

pub(super) async fn wait_for_problem(client: &Client, node: u64, text: &str) -> Result<()> {
    until(text, WAIT, async || {
        let cluster = client.admin().describe_cluster_at(NodeId::new(node)).await?;
        let problems = sentences(&cluster.problems);
        ensure!(problems.iter().any(|problem| problem.contains(text)), "{problems:?}");
        Ok(())
    })
    .await
}

/// Parses `START-END-VERSION-RANDOM.log`.
pub(super) fn offsets_of(object: &Path) -> Result<Range<u64>> {
    let name = object.file_name().context("the path has no name")?.to_string_lossy();
    let parts: Vec<&str> = name.split('-').collect();
    Ok(parts[0].parse()?..parts[1].parse()?)
}

pub(super) async fn wait_deleted(files: &[PathBuf]) -> Result<()> {
    ensure!(!files.is_empty(), "there is nothing to delete");
    until("files to be deleted", WAIT, async || {
        for file in files {
            ensure!(!file.exists(), "{} exists", file.display());
        }
        Ok(())
    })
    .await
}
