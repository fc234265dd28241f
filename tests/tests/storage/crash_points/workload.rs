//! The load that runs while a node crashes: appends and offset commits, with every acknowledgement
//! recorded.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures::StreamExt;
use quipu_client::{Client, Codec, TopicPartition};
use quipu_testkit::{Ledger, dataset, until};

use crate::load::{Load, Paced};

/// The group whose offsets are committed.
pub(crate) const GROUP: &str = "coroner";
/// Maximum number of unacknowledged records.
const OUTSTANDING_MAX: usize = 16;
/// Longer than a crash and an election together.
const DELIVERY_WAIT: Duration = Duration::from_secs(180);
/// Interval between two records, and between two commits.
const PACE: Duration = Duration::from_millis(4);

/// How large records are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Size {
    /// A line of text.
    Line,
    /// Large enough that a few dozen fill a segment and a few more fill a journal file.
    Bulk,
}

impl Size {
    /// The payloads for records of this size.
    pub(crate) fn lines(self) -> Result<Vec<Bytes>> {
        match self {
            Self::Line => dataset::lines(64),
            Self::Bulk => Ok((0..4_u8).map(|kind| Bytes::from(vec![kind; 96 << 10])).collect()),
        }
    }
}

/// A producer and an offset committer that work on a topic with one partition.
pub(crate) struct Workload {
    topic: String,
    load: Load,
    commits: Arc<Commits>,
    committer: Paced<()>,
}

/// The last offset that was sent in a commit, and the last that was acknowledged.
#[derive(Debug, Default)]
struct Commits {
    sent: AtomicU64,
    acked: AtomicU64,
}

impl Workload {
    pub(crate) fn start(client: &Client, topic: &str, size: Size) -> Result<Self> {
        let producer =
            client.producer().compression(Codec::None).delivery_timeout(DELIVERY_WAIT).build()?;
        let ledger = Ledger::new(topic, size.lines()?);
        let load = Load::start_bounded(producer, ledger, PACE, OUTSTANDING_MAX);

        let commits = Arc::default();
        let committer =
            keep_committing(client, topic, Arc::clone(&load.ledger), Arc::clone(&commits));
        Ok(Self { topic: topic.to_owned(), load, commits, committer })
    }

    /// Waits until more records and another commit have been acknowledged.
    pub(crate) async fn goes_on(&self, records: usize) -> Result<()> {
        let before = self.load.ledger.acked();
        let commits = self.commits.acked.load(Ordering::Acquire);
        until("the load to make progress", DELIVERY_WAIT, async || {
            let acked = self.load.ledger.acked();
            ensure!(acked >= before + records, "{acked} records after {before}");
            ensure!(self.commits.acked.load(Ordering::Acquire) > commits, "no commits");
            Ok(())
        })
        .await
    }

    /// Stops the load and waits until everything sent has been acknowledged or rejected.
    pub(crate) async fn end(&mut self) -> Result<()> {
        tokio::try_join!(self.load.end(), self.committer.end())?;
        Ok(())
    }

    /// Checks that all acknowledged records and commits are present.
    pub(crate) async fn verify(&self, client: &Client) -> Result<()> {
        self.load.verify(client).await?;
        self.verify_commits(client).await
    }

    /// Checks that the coordinator has the last acknowledged commit.
    pub(crate) async fn verify_commits(&self, client: &Client) -> Result<()> {
        let stored = until("positions to be read", DELIVERY_WAIT, async || {
            Ok(client.admin().fetch_offsets(GROUP).await?)
        })
        .await?;
        let place = TopicPartition::new(self.topic.as_str(), 0);
        let found = stored.get(&place).context("no position is stored")?.offset;
        let (acked, sent) = (&self.commits.acked, &self.commits.sent);
        let (acked, sent) = (acked.load(Ordering::Acquire), sent.load(Ordering::Acquire));
        ensure!(
            acked > 0 && (acked..=sent).contains(&found),
            "the committed offset is {found}, expected {acked} to {sent}"
        );
        Ok(())
    }
}

fn keep_committing(
    client: &Client,
    topic: &str,
    ledger: Arc<Ledger>,
    commits: Arc<Commits>,
) -> Paced<()> {
    let admin = client.admin();
    let topic = topic.to_owned();

    Paced::start(PACE, |mut ticks| async move {
        while ticks.next().await.is_some() {
            // An offset above the end of the partition would be rejected.
            let position = u64::try_from(ledger.acked())?;
            commits.sent.store(position, Ordering::Release);
            // A commit with an unknown outcome is accounted for by `sent`.
            let place = [(topic.as_str(), 0, position)];
            if admin.commit_offsets(GROUP, place).await.is_ok() {
                commits.acked.store(position, Ordering::Release);
            }
        }
        Ok(())
    })
}
