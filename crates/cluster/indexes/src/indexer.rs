//! The task that keeps every local index current, also on followers and during a move, so that a new
//! leader has little left to index.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quipu_metadata::{CONFIRM_INDEXED, Image};
use quipu_node::error::RouteError;
use quipu_node::{Node, Payload};
use quipu_partition::PartitionHandle;
use quipu_runtime::{Deadline, LogLimiter, OnExit, grid, run_blocking};
use quipu_shard::Shard;
use quipu_types::health::Problem;
use quipu_types::{PartitionId, ShardId};

use crate::error::IndexError;
use crate::index::Role;
use crate::indexes::Indexes;
use crate::kind::{IndexId, Kind};
use crate::{handover, metrics};

/// The pause after a pass that left nothing to do. It lets a follower index many appends at once.
const PAUSE: Duration = Duration::from_millis(250);
/// Interval between flushes of the index. After a crash, the records since the last flush are
/// indexed again.
const FLUSH_INTERVAL: Duration = Duration::from_secs(10);
/// How often the rows of partitions that left the node are deleted.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(60);

type Copies = BTreeMap<PartitionId, (Shard, PartitionHandle)>;

impl Indexes {
    /// Starts indexing. The database is opened only if a local partition can have rows.
    pub fn start(self: &Arc<Self>) {
        let node = &self.node;

        let weak = Arc::downgrade(self);
        let confirm = move |payload| {
            let shard = Payload::decode(payload).ok_or("the payload is not a shard")?;
            if !weak.upgrade().is_some_and(|indexes| indexes.is_indexed(shard)) {
                return Err("the node is still indexing".to_owned());
            }
            Ok(Bytes::new())
        };
        node.on_call(CONFIRM_INDEXED, move |_, payload| std::future::ready(confirm(payload)));

        let indexer = Indexer {
            indexes: Arc::clone(self),
            flush_at: Deadline::after(&node.clock, FLUSH_INTERVAL),
            cleanup_at: Deadline::after(&node.clock, CLEANUP_INTERVAL),
            log: LogLimiter::default(),
        };
        node.tasks.spawn("indexer", OnExit::StopNode, indexer.run());
        node.tasks.spawn("index-handover", OnExit::StopNode, handover::run(Arc::clone(self)));
    }

    fn is_indexed(&self, shard: ShardId) -> bool {
        let image = self.node.image();
        let health = self.health.lock();
        image.partitions_of(shard).all(|(partition, topic)| {
            Kind::of(topic).all(|kind| health.get(&(kind, partition)).is_some_and(Result::is_ok))
        })
    }

    /// Reports an index that this node could not use now.
    #[must_use]
    pub fn problem(&self) -> Option<Problem> {
        let image = self.node.image();
        self.health.lock().iter().find_map(|((kind, partition), health)| {
            let reason = health.as_ref().err()?.to_string();
            let topic = image.topic_by_id(&partition.topic)?.name.clone();
            Some(kind.problem(topic, partition.index, reason))
        })
    }
}

struct Indexer {
    indexes: Arc<Indexes>,
    flush_at: Deadline,
    cleanup_at: Deadline,
    log: LogLimiter,
}

impl Indexer {
    async fn run(mut self) {
        let mut images = self.indexes.node.metadata.watch();
        loop {
            let has_indexes = !self.indexes.health.lock().is_empty();
            let needs_indexes = |image: &Arc<Image>| {
                has_indexes || image.topics.values().any(|topic| Kind::of(topic).next().is_some())
            };
            // Otherwise, a pass still runs after the timeout, to delete old rows.
            let _ = tokio::time::timeout(CLEANUP_INTERVAL, images.wait_for(needs_indexes)).await;
            let Ok((has_more, indexer)) = run_blocking(move || (self.run_pass(), self)).await
            else {
                return;
            };
            self = indexer;
            if !has_more {
                let loaded = self.indexes.cold_steps.succeeded.notified();
                let _ = tokio::time::timeout(grid::round(PAUSE), loaded).await;
            }
        }
    }

    /// Takes one step in each index, and returns whether work remains.
    fn run_pass(&mut self) -> bool {
        let mut has_more = false;
        let mut has_copies = false;
        for kind in Kind::ALL {
            let copies = local_copies(&self.indexes, kind);
            has_copies |= !copies.is_empty();
            has_more |= self.step_each(kind, &copies);
        }

        if let Err(error) = self.maintain(has_copies) {
            self.warn(&error);
        }
        has_more
    }

    fn step_each(&self, kind: Kind, copies: &Copies) -> bool {
        let Indexes { node, database, health, .. } = &*self.indexes;

        let mut has_more = false;
        let mut total_lag = 0;
        for (&id, (shard, handle)) in copies {
            if node.is_stopping() {
                break;
            }
            if kind.start(handle).is_none() {
                health.lock().insert((kind, id), Ok(()));
                continue;
            }

            let mut known_lag = 0;
            let result = database.with(kind, id, |index| {
                let step_result = index.step(handle, role_of(shard, handle));
                // The lag counts even if the step has failed.
                known_lag = index.lag();
                let lag = step_result?;
                if lag > 0 {
                    has_more = true;
                } else {
                    has_more |= index.prune(handle)?;
                }

                let needs_archive = index.end() < handle.released_end();
                let lag_max = if needs_archive { 0 } else { kind.lag_max() };
                if lag > lag_max { Err(IndexError::Indexing { lag }) } else { Ok(()) }
            });
            let result = result.map_err(|error| self.load_if_cold((kind, id), error, known_lag));
            total_lag += known_lag;

            match &result {
                // The partition was just closed or trimmed, which the next pass sees.
                Err(IndexError::Route(_)) => continue,
                Ok(()) | Err(IndexError::Indexing { .. }) => {}
                Err(error) => {
                    self.indexes.repair_if_damaged(id, error);
                    self.warn(error);
                }
            }
            health.lock().insert((kind, id), result);
        }

        health.lock().retain(|(other, id), _| *other != kind || copies.contains_key(id));
        metrics::set_lag(kind, total_lag);
        has_more
    }

    /// Continues a step that needs the archive in the background. Returns the error to report.
    fn load_if_cold(&self, id: IndexId, error: IndexError, lag: u64) -> IndexError {
        if matches!(error, IndexError::Cold { .. }) {
            self.indexes.start_cold_step(id, move |indexes| step_current_copy(indexes, id));
        }

        let error = self.indexes.explain(id, error);
        if matches!(error, IndexError::Cold { .. }) { IndexError::Indexing { lag } } else { error }
    }

    fn maintain(&mut self, has_copies: bool) -> Result<(), IndexError> {
        let Indexes { node, database, partition_threads, .. } = &*self.indexes;
        database.restore()?;

        if self.cleanup_at.is_past(&node.clock) {
            self.cleanup_at = Deadline::after(&node.clock, CLEANUP_INTERVAL);
            let mut in_use = indexes_in_use(&self.indexes);
            // A call can need an index that this task does not keep, as in a topic without queues.
            partition_threads.lock().retain(|id, threads| {
                in_use.insert(*id);
                Arc::strong_count(threads) > 1
            });

            if in_use.is_empty() {
                return database.delete();
            }
            database.retain(|kind, id| in_use.contains(&(kind, id)))?;
        }

        // Opening takes ten flushes in a row, so it starts before the first row is needed.
        if !database.is_open() && !indexes_in_use(&self.indexes).is_empty() {
            database.open()?;
        }

        if has_copies && self.flush_at.is_past(&node.clock) {
            let result = database.flush();
            // The interval starts after the flush, or a slow disk would leave no time for indexing.
            self.flush_at = Deadline::after(&node.clock, FLUSH_INTERVAL);
            result?;
        }
        Ok(())
    }

    fn warn(&self, error: &IndexError) {
        metrics::count_failure();
        if let Some(suppressed) = self.log.admit(&self.indexes.node.clock) {
            tracing::warn!(%error, suppressed, "cannot update an index; retrying");
        }
    }
}

/// The copy may have been replaced during a load, and an outdated one would discard the rows.
fn step_current_copy(indexes: &Indexes, (kind, id): IndexId) -> Result<(), IndexError> {
    let node = &indexes.node;
    let (shard, handle) = local_copy(node, &node.image(), id).ok_or(RouteError::NotReady)?;
    indexes.database.with(kind, id, |index| index.step(&handle, role_of(&shard, &handle)))?;
    Ok(())
}

/// A copy that its shard does not serve, such as one that is still arriving, counts as a follower.
pub(crate) fn role_of(shard: &Shard, copy: &PartitionHandle) -> Role {
    let is_leader = shard.is_ready_leader()
        && shard
            .partition(copy.id())
            .is_some_and(|served| served.watch().same_channel(&copy.watch()));
    if is_leader { Role::Leader } else { Role::Follower }
}

/// The indexes of the partitions that are on this node, or that the image assigns to it. The image
/// also has the partitions of shards that are not open yet.
fn indexes_in_use(indexes: &Indexes) -> BTreeSet<IndexId> {
    let node = &indexes.node;
    let image = node.image();
    let mut in_use = BTreeSet::new();
    for kind in Kind::ALL {
        in_use.extend(local_copies(indexes, kind).into_keys().map(|partition| (kind, partition)));
    }
    for (shard, _) in image.shards_on(node.id) {
        for (partition, topic) in image.partitions_of(shard) {
            in_use.extend(Kind::of(topic).map(|kind| (kind, partition)));
        }
    }
    in_use
}

/// The partitions on this node that can have rows of a kind.
fn local_copies(indexes: &Indexes, kind: Kind) -> Copies {
    // The census of a topic without queues requests an index, which is kept from then on.
    let mut used: BTreeSet<IndexId> = indexes.health.lock().keys().copied().collect();
    used.extend(indexes.partition_threads.lock().keys().copied());
    let used_topics: BTreeSet<_> =
        used.iter().filter(|(other, _)| *other == kind).map(|(_, id)| id.topic).collect();

    let node = &indexes.node;
    let image = node.image();
    let mut copies = BTreeMap::new();
    for topic in image.topics.values() {
        if !kind.applies_to(topic) && !used_topics.contains(&topic.id) {
            continue;
        }
        for (id, _) in topic.placed() {
            if let Some((shard, handle)) = local_copy(node, &image, id)
                && (kind.applies_to(topic) || kind.start(&handle).is_some())
            {
                copies.insert(id, (shard, handle));
            }
        }
    }
    copies
}

/// Of the two copies of a moving partition, it prefers an open one, and then the longer one.
fn local_copy(node: &Node, image: &Image, id: PartitionId) -> Option<(Shard, PartitionHandle)> {
    let target_shard = image.move_of(id).map(|moving| moving.to);
    let (copy, shard) = [target_shard, image.shard_of(id)]
        .into_iter()
        .flatten()
        .filter_map(|shard_id| node.shards.get(shard_id))
        .filter_map(|shard| Some((shard.hosted_partition(id)?, shard)))
        .max_by_key(|(copy, _)| {
            (copy.ownership.is_open(), copy.handle.progress().high_watermark())
        })?;
    Some((shard, copy.handle))
}
