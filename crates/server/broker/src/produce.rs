//! Produce: turns the batches of one request into appends to shards.

mod check;
mod compress;
mod delays;
mod duplicate;
mod erased;
mod error;
mod future;
mod inspect;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use quipu_metadata::{Image, TopicRecord, Validation};
use quipu_node::{Known, Route};
use quipu_registry::{InvalidRecord, Unvalidated};
use quipu_runtime::Deadline;
use quipu_shard::{AppendError, AppendRequest, Permit, SlotCheck};
use quipu_types::record::ValidatedBatch;
use quipu_types::stream::StreamError;
use quipu_types::{Acks, MoveId, PartitionId, PartitionIndex, ShardId, TimestampMs, TopicId};

use crate::Broker;
use crate::error::RouteError;

pub(crate) use compress::Sampler;
use duplicate::SentBatch;
pub use error::ProduceError;
pub use future::{ProduceFuture, Produced};
use inspect::Inspected;

/// The timeout for a request that does not specify one.
pub const TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);

/// How long the controller may take to confirm a partition that is unknown to this node, if the
/// request also has valid batches. It is short, because their response waits for the result.
const UNKNOWN_PARTITION_TIMEOUT: Duration = Duration::from_millis(250);

/// How long a batch waits for current metadata before its topic counts as not approved.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);

/// Age in milliseconds below which events are not checked against their topic's retention time.
const EXPIRY_CHECK_AGE_MS_MIN: i64 = 10_000;

/// Batches to append, in this order.
#[derive(Clone, Debug)]
pub struct ProduceCommand {
    /// When each batch is acknowledged.
    pub acks: Acks,
    /// Limits the wait for the acknowledgement. It does not cancel the append.
    pub deadline: Deadline,
    /// When the request arrived, on the broker's monotonic clock.
    pub begun: Duration,
    /// The batches and their partitions.
    pub entries: Vec<ProduceEntry>,
}

/// One batch and its partition.
#[derive(Clone, Debug)]
pub struct ProduceEntry {
    pub topic: TopicId,
    /// The partition's index.
    pub partition: PartitionIndex,
    /// The validated batch.
    pub batch: ValidatedBatch,
    /// If a record's timestamp exceeds the batch's `max_timestamp`, raise that field instead of
    /// rejecting the batch. Kafka does so, and some of its producers rely on it.
    pub corrects_max_timestamp: bool,
}

/// A command for which capacity has been reserved in the queues of its shards.
pub(crate) struct Admitted {
    command: ProduceCommand,
    known: Known,
    /// The inspection result of each batch.
    inspected: Vec<Inspected>,
    permits: BTreeMap<ShardId, Permit>,
    /// Whether a node wrote the batches, which may then be for an internal topic.
    is_written_by_node: bool,
    /// For an append to a stream, the condition that apply checks: that no conflicting write was
    /// applied since the leader checked the stream.
    check: Option<SlotCheck>,
}

impl Admitted {
    pub(crate) fn written_by_node(self) -> Self {
        Self { is_written_by_node: true, ..self }
    }

    pub(crate) fn only_if(self, check: SlotCheck) -> Self {
        Self { check: Some(check), ..self }
    }

    pub(crate) fn entries(&self) -> &[ProduceEntry] {
        &self.command.entries
    }

    /// The reports about the records that failed schema validation.
    pub(crate) fn invalid_records(&mut self) -> impl Iterator<Item = &mut InvalidRecord> {
        self.inspected
            .iter_mut()
            .filter_map(|inspected| {
                let Err(ProduceError::InvalidRecords(records)) = inspected else { return None };
                Some(records)
            })
            .flatten()
    }
}

/// The parameters that all batches of a command share.
#[derive(Clone, Copy)]
struct ProduceParams {
    acks: Acks,
    deadline: Deadline,
    begun: Duration,
    check: Option<SlotCheck>,
    is_written_by_node: bool,
}

/// A batch that passed all checks that precede its submission to the shard.
struct Checked {
    topic: Arc<TopicRecord>,
    partition: PartitionId,
    shard: ShardId,
    arrived_by: Option<MoveId>,
    batch: ValidatedBatch,
    /// The size of the batch before the leader compressed it.
    sent_bytes: usize,
    is_expired: bool,
}

/// A batch for a partition that is being moved.
struct MovingBatch {
    /// The position in its command.
    index: usize,
    shard: ShardId,
    partition: PartitionId,
    bytes: usize,
}

impl Broker {
    /// Inspects every batch and validates its schemas, then waits until the queues of all affected
    /// shards have capacity. This is where back-pressure reaches the socket.
    ///
    /// Capacity is reserved in shard order, in one step per shard, so that two requests never
    /// deadlock. The call does not wait for a partition that is unknown to this node. The batch for
    /// such a partition gets its response later, after the controller has been queried. Dropping
    /// the future reserves nothing and appends nothing.
    ///
    /// # Errors
    /// `Overloaded`: the command's deadline passed first; nothing was appended.
    pub(crate) async fn admit(&self, command: ProduceCommand) -> Result<Admitted, ProduceError> {
        let deadline = command.deadline;
        let known = Known { image: self.image(), is_confirmed: false };
        let mut inspected = self.inspect(&command.entries, &known, deadline).await?;

        let mut bytes_by_shard: BTreeMap<ShardId, usize> = BTreeMap::new();
        let mut unvalidated = VecDeque::new();
        let mut moving = Vec::new();
        let mut newer_known: Option<Known> = None;
        for (index, entry) in command.entries.iter().enumerate() {
            let Ok(Route { topic, partition, shard, .. }) =
                known.route(entry.topic, entry.partition)
            else {
                continue;
            };
            if topic.awaits_approval() {
                // The topic may have been approved a moment ago through another node, so refresh
                // the image, once per request.
                if newer_known.is_none() {
                    let confirm_by =
                        deadline.earlier(Deadline::after(self.clock(), CONFIRM_TIMEOUT));
                    newer_known = Some(Box::pin(self.clone().newer_image(confirm_by)).await);
                }
                let current_topic =
                    newer_known.as_ref().and_then(|newer| newer.image.topic_by_id(&topic.id));
                if current_topic.is_none_or(|topic| topic.awaits_approval()) {
                    let is_confirmed = newer_known.as_ref().is_some_and(|newer| newer.is_confirmed);
                    inspected[index] = if !is_confirmed && self.node.can_retry_confirm() {
                        Err(RouteError::NotReady.into())
                    } else {
                        Err(ProduceError::NotApproved(topic.name.clone()))
                    };
                    continue;
                }
            }

            let bytes = entry.batch.bytes().len();
            if topic.moves.contains_key(&partition.index) && inspected[index].is_ok() {
                moving.push(MovingBatch { index, shard, partition, bytes });
            }

            *bytes_by_shard.entry(shard).or_default() += bytes;
            if topic.config.validation != Validation::Off && inspected[index].is_ok() {
                // Only the leader validates. A follower rejects the batch now, because it could
                // become the leader before the append, and would then store an unvalidated batch.
                match self.node.led_shard(shard) {
                    Ok(_) => {
                        let batch = entry.batch.clone();
                        unvalidated.push_back(Unvalidated { index, topic, batch });
                    }
                    Err(error) => inspected[index] = Err(error.into()),
                }
            }
        }

        if !moving.is_empty() {
            for batch in Box::pin(self.pace(&moving, deadline)).await {
                inspected[batch.index] = Err(ProduceError::Append(AppendError::Overloaded));
            }
        }

        if !unvalidated.is_empty() {
            // Boxed, so that it does not enlarge the future of every request.
            let validation =
                Box::pin(self.schemas().validate(unvalidated, Arc::clone(&known.image), deadline));
            for (index, error) in validation.await? {
                inspected[index] = Err(error.into());
            }
        }

        let permits = self.reserve_queues(bytes_by_shard, deadline).await?;
        Ok(Admitted { command, known, inspected, permits, is_written_by_node: false, check: None })
    }

    /// Waits until the moves admit these batches, but leaves half of the time for the command's
    /// appends. Returns the first batch that was not admitted and all after it, to keep their order.
    async fn pace<'a>(&self, batches: &'a [MovingBatch], deadline: Deadline) -> &'a [MovingBatch] {
        let clock = self.clock();
        let admit_by = Deadline::after(clock, deadline.remaining(clock) / 2);
        for (admitted, batch) in batches.iter().enumerate() {
            let pacing = self.inner.hosting.pace_append(batch.shard, batch.partition, batch.bytes);
            if admit_by.timeout(clock, pacing).await.is_err() {
                return &batches[admitted..];
            }
        }
        &[]
    }

    /// Waits for capacity in the queue of each shard that has a replica here, in shard order.
    async fn reserve_queues(
        &self,
        bytes_by_shard: BTreeMap<ShardId, usize>,
        deadline: Deadline,
    ) -> Result<BTreeMap<ShardId, Permit>, ProduceError> {
        let mut permits = BTreeMap::new();
        for (id, bytes) in bytes_by_shard {
            let Some(shard) = self.node.shards.get(id) else { continue };
            let Ok(permit) = deadline.timeout(&self.node.clock, shard.admit(bytes)).await else {
                return Err(ProduceError::Append(AppendError::Overloaded));
            };
            permits.insert(id, permit);
        }
        Ok(permits)
    }

    /// Appends the batches. When this returns, all of them are in their queues, in order. Returns
    /// one future per batch, in the same order.
    ///
    /// Dropping a future does not cancel its append.
    ///
    /// # Errors
    /// The futures return [`ProduceError`].
    #[must_use = "the futures carry the acknowledgements"]
    pub(crate) fn produce(&self, admitted: Admitted) -> Vec<ProduceFuture> {
        let Admitted { command, known, inspected, mut permits, is_written_by_node, check } =
            admitted;
        let ProduceCommand { acks, deadline, begun, entries } = command;
        let params = ProduceParams { acks, deadline, begun, check, is_written_by_node };

        let mut results = Vec::with_capacity(entries.len());
        let mut last_index_by_shard = BTreeMap::new();
        for (index, (entry, inspected)) in entries.into_iter().zip(inspected).enumerate() {
            let partition = PartitionId::new(entry.topic, entry.partition);
            let result = self.check_entry(&known, entry, inspected, params);
            if let Ok(checked) = &result {
                last_index_by_shard.insert(checked.shard, index);
            }
            results.push((partition, result));
        }

        // All batches for unknown partitions share one request to the controller.
        let mut newer_image = None;
        let mut futures = Vec::with_capacity(results.len());
        for (index, (partition, result)) in results.into_iter().enumerate() {
            let future = match result {
                Ok(checked) => {
                    // The last batch of each shard holds the permit for all of that shard's
                    // batches, because it completes last.
                    let is_last = last_index_by_shard.get(&checked.shard) == Some(&index);
                    let permit = if is_last { permits.remove(&checked.shard) } else { None };
                    self.append(checked, params, permit)
                }
                Err(ProduceError::Route(RouteError::MetadataUnavailable)) => {
                    let shared_request = newer_image.get_or_insert_with(|| {
                        let delays_other_batches = !last_index_by_shard.is_empty();
                        let confirm_by = if delays_other_batches {
                            deadline.earlier(Deadline::after(
                                &self.node.clock,
                                UNKNOWN_PARTITION_TIMEOUT,
                            ))
                        } else {
                            deadline
                        };
                        self.clone().newer_image(confirm_by).boxed().shared()
                    });
                    ProduceFuture::unknown(unknown_partition_error(
                        shared_request.clone(),
                        partition,
                    ))
                }
                Err(error) => ProduceFuture::refused(error),
            };
            futures.push(future);
        }
        futures
    }

    /// An image with every change made before the call, if the controller responds in time.
    async fn newer_image(self, deadline: Deadline) -> Known {
        let is_confirmed = self.node.confirm_image(deadline).await;
        Known { image: self.image(), is_confirmed }
    }

    fn check_entry(
        &self,
        known: &Known,
        entry: ProduceEntry,
        inspected: Inspected,
        ProduceParams { acks, check, is_written_by_node, .. }: ProduceParams,
    ) -> Result<Checked, ProduceError> {
        let route = known.route(entry.topic, entry.partition)?;
        if route.topic.config.is_store
            && check.is_none()
            && inspected.as_ref().is_ok_and(|findings| !findings.is_redrive)
        {
            return Err(StreamError::StreamsOnly { topic: route.topic.name.to_string() }.into());
        }

        if let Err(full) = self.admit_to_disks(&route, entry.batch.bytes().len()) {
            // If this node is not the leader, redirect instead of reporting a full disk. The leader
            // may have space.
            self.node.led_shard(route.shard)?;
            return Err(full);
        }

        // Use the time that a majority of the nodes agrees on. If the local clock is slow, a record
        // with its timestamp would be deleted too early.
        let now = self.node.cluster_time();
        let sent_bytes = entry.batch.bytes().len();
        let has_erased = inspected.as_ref().is_ok_and(|it| it.without_erased.is_some());
        let batch = check::batch(entry.batch, inspected, &route.topic.config, acks, now)?;
        let is_expired = self.report_if_expired(&known.image, &route, &batch, now);

        let Route { topic, partition, shard, arrived_by } = route;
        if topic.name.is_internal() && !is_written_by_node {
            return Err(ProduceError::Protected(topic.name.clone()));
        }
        if has_erased {
            tracing::info!(
                topic = %topic.name, partition = %partition.index,
                "dropping dead letters or redrives of erased records"
            );
        }
        Ok(Checked { topic, partition, shard, arrived_by, batch, sent_bytes, is_expired })
    }

    fn admit_to_disks(&self, route: &Route, bytes: usize) -> Result<(), ProduceError> {
        self.node.check_backlog(route)?;
        self.node.consensus.disk().admit(bytes).map_err(ProduceError::StorageFull)
    }

    /// Counts and logs a batch that is already past its topic's retention time, and returns whether
    /// it is, for the acknowledgement. This happens when old events are imported, or when the
    /// producer's clock is far behind. Such events are acknowledged and then deleted almost
    /// immediately.
    fn report_if_expired(
        &self,
        image: &Image,
        route: &Route,
        batch: &ValidatedBatch,
        now: TimestampMs,
    ) -> bool {
        let topic = &route.topic;
        let newest = batch.header().max_timestamp;
        if now.get().saturating_sub(newest.get()) < EXPIRY_CHECK_AGE_MS_MIN
            || !check::is_expired(batch, &image.effective(topic), now)
        {
            return false;
        }

        let metrics = self.node.metrics.topic(topic);
        let is_warning_due =
            metrics.count_expired(batch.record_count(), self.node.clock.monotonic());
        if is_warning_due {
            tracing::warn!(
                topic = %topic.name, partition = %route.partition.index, timestamp = %newest,
                "received events that are older than this topic's retention time: the next \
                 retention pass deletes them. Check the clocks of the producer and of the nodes. \
                 Before importing old events, raise retention-time, or set timestamp-type=log-append"
            );
        }
        true
    }

    /// The number of replicas that must have a batch. While a topic's replication factor is being
    /// raised, some of its partitions are still on shards with fewer replicas. For those, the
    /// topic's `min_insync` is lowered by the number of missing replicas, so that as many replicas
    /// may be down as before.
    pub(crate) fn min_insync(&self, topic: &TopicRecord, shard: ShardId) -> u8 {
        let image = self.image();
        let shard_replicas =
            image.shards.get(&shard).map_or(topic.replication, |record| record.replication_factor);
        let missing_replicas = topic.replication.saturating_sub(shard_replicas);
        topic.config.min_insync.saturating_sub(missing_replicas).max(1)
    }

    fn append(
        &self,
        checked: Checked,
        ProduceParams { acks, deadline, begun, check, .. }: ProduceParams,
        permit: Option<Permit>,
    ) -> ProduceFuture {
        let Checked { topic, partition, shard, arrived_by, batch, sent_bytes, is_expired } =
            checked;
        let Some(shard) = self.node.shards.get(shard) else {
            let leader = self.node.leader_elsewhere(shard);
            return ProduceFuture::refused(RouteError::NotLeader { leader }.into());
        };
        if shard.ownership(partition).is_some_and(|ownership| ownership.arrived_by != arrived_by) {
            return ProduceFuture::refused(RouteError::NotReady.into());
        }

        let metrics = self.node.metrics.topic(&topic).appending(&batch, sent_bytes);
        let min_insync = self.min_insync(&topic, shard.id());
        // A moving partition is about to be sealed, and a batch that only the leader has might then
        // be lost. Wait for a quorum instead.
        let is_moving = topic.moves.contains_key(&partition.index);
        let (acks, min_insync) =
            if is_moving && acks == Acks::Leader { (Acks::Quorum, 1) } else { (acks, min_insync) };

        let sent_batch = if batch.header().is_idempotent() {
            Some(SentBatch {
                broker: self.clone(),
                shard: shard.id(),
                partition,
                batch: batch.clone(),
                deadline,
            })
        } else {
            None
        };

        let request = AppendRequest { partition, batch, acks, min_insync, deadline, begun, check };
        ProduceFuture::waiting(
            shard.append_admitted(request, permit),
            sent_batch,
            metrics,
            is_expired,
        )
    }
}

/// The error for a batch whose partition was unknown to this node when the batch arrived.
async fn unknown_partition_error(
    newer_image: Shared<BoxFuture<'static, Known>>,
    partition: PartitionId,
) -> ProduceError {
    let known = newer_image.await;
    match known.route(partition.topic, partition.index) {
        // The partition was created recently, and the client must resend the batch.
        Ok(_) => RouteError::NotReady.into(),
        Err(error) => error.into(),
    }
}
