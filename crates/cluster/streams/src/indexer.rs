//! The task that indexes every local partition of a store, also on followers and during a move, so
//! that a new leader has little left to index.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quipu_kv::IndexLocation;
use quipu_metadata::{CONFIRM_INDEXED, Image};
use quipu_node::{Node, Payload};
use quipu_partition::PartitionHandle;
use quipu_runtime::{Deadline, LogLimiter, OnExit, run_blocking};
use quipu_shard::Shard;
use quipu_types::health::Problem;
use quipu_types::{PartitionId, PartitionIndex, ShardId};

use crate::error::StreamsError;
use crate::metrics;
use crate::streams::Streams;

/// The pause after a pass that left nothing to do. It lets a follower index many appends at once.
const PAUSE: Duration = Duration::from_millis(250);
/// A restart indexes the records of this long again.
const FLUSH_INTERVAL: Duration = Duration::from_secs(10);
/// How often the rows of partitions that left the node are deleted.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(60);
/// The largest lag that does not count as indexing. A call catches up in a fraction of a second.
const LAG_MAX: u64 = 20_000;

impl Streams {
    /// Starts indexing. The database is opened only if the node hosts a store.
    #[must_use]
    pub fn start(node: &Arc<Node>, location: IndexLocation) -> Arc<Self> {
        let streams = Arc::new(Self::new(Arc::clone(node), location));

        let weak = Arc::downgrade(&streams);
        let confirm = move |payload| {
            let shard = Payload::decode(payload).ok_or("the payload is not a shard")?;
            let is_indexed = weak.upgrade().is_some_and(|it| it.is_indexed(shard));
            Ok(is_indexed.then(Bytes::new).ok_or("the node is still indexing streams")?)
        };
        node.on_call(CONFIRM_INDEXED, move |_, payload| std::future::ready(confirm(payload)));

        let indexer = Indexer {
            streams: Arc::clone(&streams),
            flush_at: Deadline::after(&node.clock, FLUSH_INTERVAL),
            cleanup_at: Deadline::after(&node.clock, CLEANUP_INTERVAL),
            log: LogLimiter::default(),
        };
        node.tasks.spawn("stream-index", OnExit::StopNode, indexer.run());
        streams
    }

    fn is_indexed(&self, shard: ShardId) -> bool {
        let image = self.node.image();
        let health = self.health.lock();
        let mut stores = image.partitions_of(shard).filter(|(_, topic)| topic.config.is_store);
        stores.all(|(partition, _)| health.get(&partition).is_some_and(Result::is_ok))
    }

    /// Reports a partition whose streams this node could not serve now.
    #[must_use]
    pub fn problem(&self) -> Option<Problem> {
        let image = self.node.image();
        self.health.lock().iter().find_map(|(PartitionId { topic, index }, health)| {
            let reason = health.as_ref().err()?.to_string();
            let topic = image.topic_by_id(topic)?.name.clone();
            Some(Problem::StreamsUnavailable { topic, partition: *index, reason })
        })
    }
}

struct Indexer {
    streams: Arc<Streams>,
    flush_at: Deadline,
    cleanup_at: Deadline,
    log: LogLimiter,
}

impl Indexer {
    async fn run(mut self) {
        let mut images = self.streams.node.metadata.watch();
        loop {
            let has_stores = |it: &Arc<Image>| it.topics.values().any(|it| it.config.is_store);
            let _ = tokio::time::timeout(CLEANUP_INTERVAL, images.wait_for(has_stores)).await;
            let Ok((has_more, own)) = run_blocking(move || (self.pass(), self)).await else {
                return;
            };
            self = own;
            if !has_more {
                tokio::time::sleep(PAUSE).await;
            }
        }
    }

    /// Takes one step in each partition, and returns whether work remains.
    fn pass(&mut self) -> bool {
        let Streams { node, database, health, .. } = &*self.streams;
        let copies = local_copies(node);

        let mut has_more = false;
        let mut total_lag = 0;
        for (&id, (shard, handle)) in copies.iter().take_while(|_| !node.is_stopping()) {
            let stepped = database.with(id, |index| {
                let is_open = || {
                    shard.partition(id).is_some_and(|it| it.watch().same_channel(&handle.watch()))
                };
                let lag = index.step(handle, shard.is_ready_leader() && is_open());
                total_lag += index.lag();
                let lag = lag?;
                has_more |= lag > 0 || index.prune()?;
                if lag > LAG_MAX { Err(StreamsError::Indexing { lag }) } else { Ok(()) }
            });

            match &stepped {
                Err(StreamsError::Route(_)) => continue,
                Ok(()) | Err(StreamsError::Indexing { .. }) => {}
                Err(error) => {
                    self.streams.note_damage(id, error);
                    self.warn(error);
                }
            }
            health.lock().insert(id, stepped);
        }

        health.lock().retain(|id, _| copies.contains_key(id));
        metrics::index_lag(total_lag);
        if let Err(error) = self.maintain(!copies.is_empty()) {
            self.warn(&error);
        }
        has_more
    }

    fn maintain(&mut self, has_copies: bool) -> Result<(), StreamsError> {
        let Streams { node, database, callers, .. } = &*self.streams;
        database.restore()?;

        if self.cleanup_at.is_past(&node.clock) {
            self.cleanup_at = Deadline::after(&node.clock, CLEANUP_INTERVAL);
            // The image also has the partitions of shards that are not open yet.
            let image = node.image();
            let mut kept = local_copies(node).into_keys().collect::<BTreeSet<_>>();
            let shards = image.shards.iter().filter(|(_, it)| it.replica_on(node.id).is_some());
            let assigned = shards.flat_map(|(shard, _)| image.partitions_of(*shard));
            kept.extend(assigned.filter(|(_, topic)| topic.config.is_store).map(|(id, _)| id));

            callers.lock().retain(|id, _| kept.contains(id));
            if kept.is_empty() {
                return database.delete();
            }
            database.retain(|id| kept.contains(&id))?;
        }

        if has_copies && self.flush_at.is_past(&node.clock) {
            self.flush_at = Deadline::after(&node.clock, FLUSH_INTERVAL);
            database.flush()?;
        }
        Ok(())
    }

    fn warn(&self, error: &StreamsError) {
        if let Some(suppressed) = self.log.admit(&self.streams.node.clock) {
            tracing::warn!(%error, suppressed, "cannot index streams; retrying");
        }
    }
}

/// The partitions of stores on this node. Of the two copies of a moving partition, it prefers an
/// open one, and then the longer one.
fn local_copies(node: &Node) -> BTreeMap<PartitionId, (Shard, PartitionHandle)> {
    let image = node.image();
    let mut copies = BTreeMap::new();
    for topic in image.topics.values().filter(|topic| topic.config.is_store) {
        for (index, shard) in (0..).map(PartitionIndex::new).zip(&topic.partitions) {
            let id = PartitionId::new(topic.id, index);
            let shards = topic.moves.get(&index).map(|it| it.to).into_iter().chain([*shard]);
            let hosted = shards
                .filter_map(|it| node.shards.get(it))
                .filter_map(|it| Some((it.hosted_partition(id)?, it)));
            let best = hosted.max_by_key(|(it, _)| {
                (it.ownership.is_open(), it.handle.progress().high_watermark())
            });
            if let Some((copy, shard)) = best {
                copies.insert(id, (shard, copy.handle));
            }
        }
    }
    copies
}
