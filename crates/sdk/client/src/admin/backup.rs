//! The calls of `quipu backup create`.
//!
//! A *view* is the part of a backup point that one node keeps until the backup ends.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quipu_proto::{Rpc, v1};
use quipu_types::{ErrorCode, NodeId, Retry, abridged, glob};
use tokio::time::Instant;

use super::Admin;
use crate::channels::Class;
use crate::shared::Shared;
use crate::{Error, Result, backoff};

const ATTEMPTS_MIN: u32 = 5;
/// Attempts to take a backup point continue for this long, to outlast an election on slow disks.
const RETRY_TIMEOUT: Duration = Duration::from_secs(40);
const RETRY_PAUSE_FIRST: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(8);
/// For how many milliseconds writes stay paused if a node stops responding, in the first attempt to
/// take a backup point. Each retry doubles this limit, up to `HOLD_MS_MAX`.
const HOLD_MS_FIRST: u32 = 250;
const HOLD_MS_MAX: u32 = 4_000;
/// A view counts as lost if its node does not respond for this long.
const SILENCE_MAX: Duration = Duration::from_secs(3);
/// How long a call is retried while its node rejects it as too busy.
const BUSY_MAX: Duration = Duration::from_secs(120);
/// Timeout of [`BackupPoint::abandon`]. It can be short, because a view that is not dropped expires
/// on its node.
const ABANDON_TIMEOUT: Duration = Duration::from_secs(3);

/// The state of a cluster at one instant. End it with [`Self::finish`] or [`Self::abandon`].
///
/// After `BACKUP_POINT_LOST`, abandon it and begin again.
#[derive(Debug)]
pub struct BackupPoint {
    pub cluster_id: String,
    pub format_level: u32,
    pub taken_at_ms: i64,
    /// The longest time for which a shard paused its writes.
    pub pause: Duration,
    /// Parts of the cluster's settings, which only nodes interpret.
    pub settings: Vec<String>,
    /// The ids of the API tokens.
    pub valid_tokens: Vec<String>,
    /// The cluster's erasures, each as JSON, oldest first.
    pub erasures: Vec<String>,
    /// The topics, sorted by name.
    pub topics: Vec<v1::BackupTopic>,
    pub schemas: Vec<v1::BackupSchema>,
    /// Every partition of `topics`, in order. One that was never opened has an empty checkpoint.
    pub partitions: Vec<v1::BackupPartition>,
    /// The positions of the consumer groups. A position that a transaction has staged is included
    /// only if that transaction is in `committed`.
    pub positions: Vec<v1::BackupPosition>,
    /// The transactions whose commit is decided, but may not have reached all partitions.
    pub committed: Vec<v1::BackupTransaction>,
    /// The shards without a leader. Their entries in `partitions` are empty.
    pub missing_shards: Vec<u32>,
    /// Those of them whose groups and transactions `positions` and `committed` lack.
    pub missing_coordinators: Vec<u32>,
    id: u64,
    nodes: Vec<u64>,
    shared: Arc<Shared>,
}

impl Admin {
    /// Takes a backup point. `on_retry` gets the reason for each retry.
    ///
    /// It waits for the leaders of all topics that match no pattern in `exclude`. The last attempt
    /// accepts a point without them: see [`BackupPoint::missing_shards`].
    #[doc(hidden)]
    pub async fn begin_backup(
        &self,
        exclude: &[String],
        mut on_retry: impl FnMut(&Error),
    ) -> Result<BackupPoint> {
        let started_at = Instant::now();
        let mut hold_ms = HOLD_MS_FIRST;
        let mut pause = RETRY_PAUSE_FIRST;
        let mut attempts = 0;
        loop {
            attempts += 1;
            let may_retry = attempts < ATTEMPTS_MIN || started_at.elapsed() < RETRY_TIMEOUT;
            match self.attempt_backup(hold_ms).await {
                Err(error) if may_retry && is_transient(&error) => on_retry(&error),
                Ok(point) if may_retry => {
                    let Err(error) = point.check_leaders(exclude) else { return Ok(point) };
                    on_retry(&error);
                    point.abandon().await;
                }
                result => return result,
            }

            // Add jitter, so that two backups that began together do not retry together.
            let jitter = backoff::pause(ATTEMPTS_MIN, Duration::ZERO);
            tokio::time::sleep(pause + jitter).await;
            hold_ms = HOLD_MS_MAX.min(hold_ms * 2);
            pause = RETRY_PAUSE_MAX.min(pause * 2);
        }
    }

    async fn attempt_backup(&self, hold_ms: u32) -> Result<BackupPoint> {
        let request = v1::BeginBackupRequest { hold_ms, timeout_ms: 0 };
        let response = self.shared.call("begin a backup", request).await?;

        let mut point = BackupPoint {
            cluster_id: response.cluster_id,
            format_level: response.format_level,
            taken_at_ms: response.taken_at_ms,
            pause: Duration::from_micros(response.pause_us),
            settings: Vec::new(),
            valid_tokens: Vec::new(),
            erasures: Vec::new(),
            topics: Vec::new(),
            schemas: Vec::new(),
            partitions: Vec::new(),
            positions: Vec::new(),
            committed: Vec::new(),
            missing_shards: response.missing_shards,
            missing_coordinators: response.missing_coordinators,
            id: response.point,
            nodes: response.nodes,
            shared: Arc::clone(&self.shared),
        };

        if let Err(error) = point.load_contents().await {
            point.abandon().await;
            return Err(error);
        }
        Ok(point)
    }
}

impl BackupPoint {
    fn check_leaders(&self, exclude: &[String]) -> Result<()> {
        let mut included = Vec::from_iter(&self.topics);
        included.retain(|topic| !exclude.iter().any(|pattern| glob::matches(pattern, &topic.name)));
        if !included.is_empty()
            && let Some(shard) = self.missing_coordinators.first()
        {
            let text = format!("shard {shard} has no leader, and stores groups and transactions");
            return Err(Error::local(ErrorCode::BackupPointFailed, text));
        }

        let names: Vec<_> = included
            .iter()
            .filter(|topic| topic.shards.iter().any(|shard| self.missing_shards.contains(shard)))
            .map(|topic| topic.name.as_str())
            .collect();
        if names.is_empty() {
            return Ok(());
        }
        let text = format!("partitions of {} have no leader", abridged(names));
        Err(Error::local(ErrorCode::BackupPointFailed, text))
    }

    /// Fills in the contents of the backup point from the views of all its nodes.
    async fn load_contents(&mut self) -> Result<()> {
        let mut partitions_in_views = BTreeMap::new();
        for &node in &self.nodes {
            let mut next_page = Some(0);
            while let Some(from) = next_page {
                let page = self
                    .call_node(node, v1::DescribeBackupRequest { point: self.id, from })
                    .await?;
                next_page = page.next;
                self.settings.extend(page.settings);
                self.valid_tokens.extend(page.valid_tokens);
                self.erasures.extend(page.erasures);
                self.topics.extend(page.topics);
                self.schemas.extend(page.schemas);
                self.positions.extend(page.positions);
                self.committed.extend(page.committed);
                for partition in page.partitions {
                    let key = (partition.topic_id.clone(), partition.partition, partition.shard);
                    partitions_in_views.insert(key, partition);
                }
            }
        }

        for topic in &self.topics {
            // A partition that is being moved appears in the views of both its old and its new
            // shard. Use the copy of the shard that `topic.shards` names as the owner.
            for (partition, &shard) in (0..).zip(&topic.shards) {
                let topic_id = topic.topic_id.clone();
                match partitions_in_views.remove(&(topic_id.clone(), partition, shard)) {
                    Some(description) => self.partitions.push(description),
                    None => self.partitions.push(v1::BackupPartition {
                        topic_id,
                        partition,
                        shard,
                        ..<_>::default()
                    }),
                }
            }
        }

        let topic_ids = BTreeSet::from_iter(self.topics.iter().map(|it| &it.topic_id));
        self.positions.retain(|it| topic_ids.contains(&it.topic_id));
        self.positions = resolve_staged_positions(
            std::mem::take(&mut self.positions),
            &self.committed,
            self.taken_at_ms,
        );
        Ok(())
    }

    /// Reads whole stored batches of a partition, starting with the batch that contains the offset
    /// `from`. The result is empty at the end of the partition.
    pub async fn read(
        &self,
        partition: &v1::BackupPartition,
        from: u64,
        max_bytes: u32,
    ) -> Result<Vec<Bytes>> {
        if from == partition.high_watermark {
            return Ok(Vec::new());
        }

        let request = v1::ReadBackupRequest {
            point: self.id,
            topic_id: partition.topic_id.clone(),
            partition: partition.partition,
            shard: partition.shard,
            from,
            max_bytes,
            timeout_ms: 0,
        };
        Ok(self.call_node(partition.node, request).await?.batches)
    }

    /// Keeps the views for 5 more minutes. If one view is lost, the others are still renewed.
    pub async fn renew(&self) -> Result<()> {
        // Describing a view also renews it. Request a page beyond the end, so that the response is
        // empty.
        let request = v1::DescribeBackupRequest { point: self.id, from: u64::MAX };
        let mut result = Ok(());
        for &node in &self.nodes {
            let renewal = self.call_node(node, request).await.map(drop);
            result = result.and(renewal);
        }
        result
    }

    /// Drops the views, and records that the backup is complete.
    pub async fn finish(&self) -> Result<()> {
        self.end(Some(self.taken_at_ms)).await
    }

    /// Drops the views, if the cluster responds.
    pub async fn abandon(&self) {
        // After a failure, the views expire on their nodes.
        let _ = tokio::time::timeout(ABANDON_TIMEOUT, self.end(None)).await;
    }

    async fn end(&self, taken_at_ms: Option<i64>) -> Result<()> {
        let request = v1::FinishBackupRequest { point: self.id, taken_at_ms, timeout_ms: 0 };
        self.shared.call("finish the backup", request).await.map(drop)
    }

    /// Calls the node that has a view. No other node can respond in its place.
    async fn call_node<Q: Rpc>(&self, node: u64, request: Q) -> Result<Q::Response> {
        let started_at = Instant::now();
        let mut attempts = 0;
        loop {
            attempts += 1;
            let attempt = self.shared.once_on(Class::Fetch, NodeId::new(node), request.clone());
            let error = match Box::pin(attempt).await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };

            let pause = match (error.code(), error.retry()) {
                (None, _) if attempts > 1 && started_at.elapsed() > SILENCE_MAX => {
                    let text = format!(
                        "node {node} has a part of the backup point, and does not respond: {error}"
                    );
                    return Err(Error::local(ErrorCode::BackupPointLost, text));
                }
                (None, _) => Duration::ZERO,
                (Some(_), Retry::After(pause)) if started_at.elapsed() < BUSY_MAX => pause,
                (Some(_), _) => return Err(error),
            };
            tokio::time::sleep(backoff::pause(attempts, pause)).await;
        }
    }
}

/// Whether another attempt to take a backup point may succeed.
fn is_transient(error: &Error) -> bool {
    matches!(error.code(), Some(ErrorCode::BackupPointFailed | ErrorCode::BackupPointLost))
}

/// A position that a committed transaction has staged replaces the stored position, and every other
/// staged position is dropped. This relies on a group's node listing its stored positions first.
fn resolve_staged_positions(
    positions: Vec<v1::BackupPosition>,
    committed: &[v1::BackupTransaction],
    now_ms: i64,
) -> Vec<v1::BackupPosition> {
    let mut by_partition = BTreeMap::new();
    for mut position in positions {
        match position.staged_by.take() {
            Some(transaction) if !committed.contains(&transaction) => continue,
            Some(_) => position.committed_at_ms = now_ms,
            None => {}
        }
        by_partition.insert(
            (position.group.clone(), position.topic_id.clone(), position.partition),
            position,
        );
    }
    by_partition.into_values().collect()
}
