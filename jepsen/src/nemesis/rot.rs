//! Corrupts a file of a stopped node by flipping bits, truncating it or swapping chunks. The
//! corruption must be detected and never served; the node may refuse to start. Healing restores the
//! original bytes unless the node has overwritten the damage.

mod damage;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures::FutureExt;
use futures::future::BoxFuture;
use quipu_client::{Admin, ErrorCode, NodeId, TopicDescription};
use quipu_testkit::until;
use quipu_types::TopicName;

use super::kill::{kill_at_once, start_again};
use super::{Fault, Hit, World};
use damage::Damage;

/// How long a node may take to check its files.
const STARTUP_CHECK_WAIT: Duration = Duration::from_secs(5);

/// Timeout for a node to read a partition.
const READ_WAIT: Duration = Duration::from_secs(4);

/// Timeout for damage to be detected or overwritten. It is longer than the checkpoint interval.
const NOTICE_WAIT: Duration = Duration::from_secs(20);

/// The kind of file to corrupt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    Journal,
    Segment,
    Index,
    Table,
}

/// Damage in one file of one node.
#[derive(Debug)]
pub(super) struct Rot {
    target: Target,
    hit: Option<u64>,
    damage: Option<Damage>,
}

impl Rot {
    pub(super) const fn of(target: Target) -> Self {
        Self { target, hit: None, damage: None }
    }
}

impl Rot {
    /// Returns the errors that a running node reports when it reads the damaged data. If the node
    /// reads a damaged segment without an error, it would also serve that segment, which is
    /// recorded as a failure. No error is required if the node found the damage at startup and
    /// rewrote the data.
    async fn notice(&self, node: u64, world: &mut World<'_>) -> Vec<String> {
        let Some(damage) = &self.damage else { return Vec::new() };
        let is_segment = self.target == Target::Segment;
        // While other faults are active there may be no response at all, which is inconclusive.
        let is_read_over = AtomicBool::new(false);
        let noticed = until("the damage to be noticed", NOTICE_WAIT, || async {
            let reported = probe(node, world).await?;
            let silent = is_segment && reported.is_empty() && damage.is_there();
            is_read_over.store(silent, Ordering::Relaxed);
            ensure!(!silent, "not yet");
            Ok(reported)
        });
        noticed.await.unwrap_or_else(|error| {
            if is_read_over.load(Ordering::Relaxed) {
                world
                    .remarks
                    .deaths
                    .push(format!("node {node} reported no error when it read {damage}"));
            }
            vec![format!("{error:#}")]
        })
    }
}

impl Target {
    fn draw(self, node: u64, world: &mut World<'_>) -> Result<Damage> {
        let mut found = files(&world.cluster.node(node)?.data())?;
        // Files that were quarantined when the node was rebuilt are never read.
        found.retain(|path| self.is(path) && !is_below(path, "quarantine"));
        while !found.is_empty() {
            let place = usize::try_from(world.rng.below(u64::try_from(found.len())?))?;
            if let Some(damage) = Damage::draw(&found.swap_remove(place), &mut world.rng)? {
                return Ok(damage);
            }
        }
        bail!("node {node} has no non-empty file of this kind")
    }

    fn is(self, path: &Path) -> bool {
        let ends = |ends: &[&str]| {
            path.extension().is_some_and(|found| ends.iter().any(|end| found == *end))
        };
        match self {
            Self::Journal => ends(&["journal"]),
            Self::Segment => ends(&["log"]) && is_below(path, "partitions"),
            Self::Index => ends(&["index", "timeindex"]),
            Self::Table => ends(&["sst"]),
        }
    }
}

impl Fault for Rot {
    fn start<'a>(&'a mut self, world: &'a mut World<'_>) -> BoxFuture<'a, Result<Hit>> {
        async move {
            let node = world.any()?;
            kill_at_once(&[node], world).await?;
            self.hit = Some(node);
            let damage = self.target.draw(node, world)?;
            damage.inflict()?;
            let summary = format!("{damage} on node {node}");
            self.damage = Some(damage);
            let process = world.cluster.node(node)?;
            let before = process.log_length();
            process.start()?;
            if process.ends_within(STARTUP_CHECK_WAIT).await {
                world.note_end(node)?;
            } else {
                let mut reported = world.cluster.node(node)?.complaints(before);
                reported.extend(self.notice(node, world).await);
                let reported = if reported.is_empty() {
                    "nothing reported".to_owned()
                } else {
                    reported.join(" | ")
                };
                world.remarks.notes.push(format!("node {node} runs with {summary}: {reported}"));
            }
            Ok(Hit::out(&[node], true, summary))
        }
        .boxed()
    }

    fn heal<'a>(&'a mut self, world: &'a mut World<'_>) -> BoxFuture<'a, Result<()>> {
        async move {
            let Some(node) = self.hit else { return Ok(()) };
            let process = world.cluster.node(node)?;
            if process.runs() {
                process.kill()?;
            }
            if let Some(damage) = &self.damage
                && !damage.repair()?
            {
                let summary = format!("node {node} overwrote {damage}");
                world.remarks.notes.push(summary);
            }
            start_again(&[node], world)
        }
        .boxed()
    }
}

/// Makes a running node read all its partitions, and returns the errors for the partitions that it
/// cannot read. A node that reports no error for a damaged segment would serve that segment.
async fn probe(node: u64, world: &World<'_>) -> Result<Vec<String>> {
    let client = world.cluster.operator().connect().await?;
    let (admin, id, mut reported) = (client.admin(), NodeId::new(node), Vec::new());
    for topic in all_topics(&admin).await? {
        for partition in topic.partitions.iter().filter(|it| it.replicas.contains(&node)) {
            let answer = until("a partition to be read", READ_WAIT, || async {
                match admin.partition_checksum(id, &topic.name, partition.index).await {
                    Err(error) if error.code() == Some(ErrorCode::DataCorrupt) => {
                        Ok(Some(error.to_string()))
                    }
                    answer => Ok(answer.map(|_| None)?),
                }
            });
            reported.extend(answer.await.unwrap_or_else(|error| Some(format!("{error:#}"))));
        }
    }
    Ok(reported)
}

/// The listed topics and the audit topic, which only a secure cluster has.
async fn all_topics(admin: &Admin) -> Result<Vec<TopicDescription>> {
    let mut topics = admin.list_topics().await?;
    match admin.describe_topic(TopicName::AUDIT).await {
        Err(error) if error.code() == Some(ErrorCode::UnknownTopic) => {}
        audit => topics.push(audit?),
    }
    Ok(topics)
}

fn is_below(path: &Path, folder: &str) -> bool {
    path.components().any(|it| it.as_os_str() == folder)
}

/// All files below a directory, in order of their names.
fn files(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in dir.read_dir().with_context(|| dir.display().to_string())? {
        let path = entry?.path();
        if path.is_dir() {
            found.extend(files(&path)?);
        } else {
            found.push(path);
        }
    }
    found.sort();
    Ok(found)
}
