//! Turns the archive on, records what the replicas release, and verifies the objects.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_client::{Admin, Client, NodeId, TopicChange, TopicDescription, TopicPartition};
use quipu_testkit::until;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::place::{SETTINGS, WorkloadPartition};
use crate::history::{ArchiveSeen, Event, Session};

/// Every segment is released as soon as it is archived.
const ARCHIVE_SETTINGS: [(&str, &str); 2] = [("archive", "on"), ("local-retention-bytes", "0")];
/// The pause between two queries of a node.
const PACE: Duration = Duration::from_millis(500);
/// Timeout of one query.
const QUERY_WAIT: Duration = Duration::from_secs(2);
/// Timeout for a healthy replica to release a record. It allows for several segment times.
const RELEASE_WAIT: Duration = Duration::from_secs(60);

/// Archives the topics of all workloads.
pub(crate) async fn archive_topics(client: &Client) -> Result<()> {
    let admin = client.admin();
    for topic in admin.list_topics().await?.into_iter().filter(can_be_archived) {
        let mut change = TopicChange::new(topic.name);
        for (key, value) in SETTINGS.into_iter().chain(ARCHIVE_SETTINGS) {
            change = change.set(key, value);
        }
        admin.alter_topic(change).await?;
    }
    Ok(())
}

fn can_be_archived(topic: &TopicDescription) -> bool {
    let is_internal = topic.name.starts_with("__");
    let cleanup = topic.config.iter().find(|entry| entry.key == "cleanup-policy");
    let is_compacted = cleanup.is_some_and(|entry| entry.value.contains("compact"));
    !is_internal && !is_compacted
}

/// Records the changes of the archive ends and local starts of one node.
#[derive(Debug)]
pub(super) struct ReleaseObserver {
    pub(super) session: Session,
    pub(super) client: Client,
    pub(super) node: NodeId,
    pub(super) has_released_early: Arc<AtomicBool>,
}

impl ReleaseObserver {
    /// Polls until it is stopped.
    pub(super) async fn run(self, mut stop: watch::Receiver<bool>) -> Result<()> {
        let mut known = HashSet::new();
        loop {
            tokio::select! {
                biased;
                _ = stop.changed() => return Ok(()),
                () = sleep(PACE) => {}
            }
            let Some(replicas) = self.confirmed_replicas().await else { continue };

            for replica in replicas.difference(&known) {
                self.session.observe(Event::Archive(replica.clone()));
                self.has_released_early.fetch_or(replica.is_released_early(), Ordering::Relaxed);
            }
            known = replicas;
        }
    }

    /// A description is not atomic, so a concurrent trim can look like an early release, once.
    async fn confirmed_replicas(&self) -> Option<HashSet<ArchiveSeen>> {
        let first = self.replicas().await?;
        if !first.iter().any(ArchiveSeen::is_released_early) {
            return Some(first);
        }

        let second = self.replicas().await?;
        Some(&first & &second)
    }

    /// `None` if the node does not respond.
    async fn replicas(&self) -> Option<HashSet<ArchiveSeen>> {
        let admin = self.client.admin();
        let response = timeout(QUERY_WAIT, admin.list_topics_at(self.node)).await.ok()?;

        let mut replicas = HashSet::new();
        for topic in response.ok()? {
            for partition in topic.partitions {
                let Some(archive) = partition.archive else { continue };
                let Some(log_start) = partition.log_start else { continue };
                replicas.insert(ArchiveSeen {
                    partition: WorkloadPartition::new(&topic.name, partition.index).name(),
                    log_start,
                    local_start: archive.local_start,
                    archive_end: archive.end,
                });
            }
        }
        Some(replicas)
    }
}

/// Waits until every replica has released the records that it has now, and verifies all objects.
/// A backup may prevent the releases for the time `hold`.
pub(super) async fn release_and_verify(
    client: &Client,
    nodes: &[u64],
    hold: Duration,
) -> Result<()> {
    let admin = client.admin();
    let mut replicas = Vec::new();
    for node in nodes.iter().copied().map(NodeId::new) {
        for topic in admin.list_topics_at(node).await? {
            for partition in topic.partitions.iter().filter(|it| it.archive.is_some()) {
                let name = TopicPartition::new(topic.name.as_str(), partition.index);
                replicas.push((node, name, partition.high_watermark.unwrap_or_default()));
            }
        }
    }

    let mut partitions = HashSet::new();
    let wait = hold + RELEASE_WAIT;
    for (node, name, end) in replicas {
        until("a release", wait, || check_released(&admin, node, &name, end)).await?;
        partitions.insert(name);
    }

    for name in partitions {
        verify(&admin, &name).await?;
    }
    Ok(())
}

async fn check_released(
    admin: &Admin,
    node: NodeId,
    name: &TopicPartition,
    end: u64,
) -> Result<()> {
    let topics = admin.list_topics_at(node).await?;
    let topic = topics.iter().find(|it| *it.name == *name.topic).context("the topic is missing")?;
    let partition = &topic.partitions[usize::try_from(name.partition)?];

    // A replica that has moved to another node is not described.
    if let Some(archive) = &partition.archive {
        ensure!(archive.local_start >= end, "node {node} keeps {name} below {end}: {archive:?}");
    }
    Ok(())
}

async fn verify(admin: &Admin, name: &TopicPartition) -> Result<()> {
    let mut next = Some(0);
    while let Some(from) = next {
        let verified = admin.verify_archive(name, from, true).await?;
        ensure!(verified.damaged.is_empty(), "{name} has damaged objects: {verified:?}");
        next = verified.next_offset;
    }
    Ok(())
}
