//! The requests of a restore, and the step that serves each.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use quipu_consensus::{COMMAND_BYTES_MAX, Full};
use quipu_groups::{CommitPosition, Coordinator, GroupError, OnMembers};
use quipu_metadata::lineage::Lineage;
use quipu_metadata::restore::{self, Entry, RestoreChange, RestoreId, RestoreRefusal, Restoring};
use quipu_metadata::{Image, InvalidConfig, MetadataError, TopicRecord, parse_settings};
use quipu_node::error::{RETRY_LATER, RouteError};
use quipu_node::name_rule::{RuleError, check_name};
use quipu_node::{BacklogError, Known, Node, Payload, Route, calls};
use quipu_partition::PartitionCheckpoint;
use quipu_runtime::Deadline;
use quipu_shard::{ControlError, Outcome, PartitionControl, Shard};
use quipu_types::health::{NodeWarning, WarningKind};
use quipu_types::record::{BatchBuilder, BatchHeader, HEADER_BYTES, Record, ValidatedBatch};
use quipu_types::{
    InvalidTopicName, LeaderEpoch, MoveId, Offset, OperationError, PartitionId, ShardId,
    TimestampMs, TopicId, TopicName,
};

use crate::queued::QueuedPieces;

/// The largest batch that fits into an entry with its headers.
const IMPORT_BYTES_MAX: usize = COMMAND_BYTES_MAX - 1_024;
/// How many partitions are checked concurrently.
const CHECKS_MAX: usize = 128;

/// A topic to create from its record in a backup.
#[derive(Clone, Debug)]
pub struct RestoreTopic {
    pub record: Bytes,
    /// The name of the restored topic. If it is empty, the topic keeps its name from the backup.
    pub name: String,
    pub is_whole_cluster: bool,
    /// Settings that replace the settings in the record.
    pub config: BTreeMap<String, String>,
    /// The end offset of each partition in the backup.
    pub ends: Vec<u64>,
    /// See [`Restoring::losses`].
    pub losses: Option<u64>,
    pub is_validate_only: bool,
}

/// A topic that is being restored.
#[derive(Clone, Debug)]
pub struct RestoringTopic {
    pub name: TopicName,
    pub id: TopicId,
    pub mark: Restoring,
    pub replication: u8,
    /// The effective `retention-time`, if records are deleted by age.
    pub retention_ms: Option<u64>,
    /// Whether the topic is archived, but a node has no `archive.url`.
    pub lacks_archive: bool,
}

/// The next piece of a partition.
#[derive(Clone, Debug)]
pub struct RestorePartition {
    pub partition: PartitionId,
    pub log_start: Offset,
    /// Whole stored batches.
    pub batches: Bytes,
    /// The partition's encoded `PartitionCheckpoint`. Only the last piece has it, and so completes
    /// the partition. The bytes are empty for a partition without any state.
    pub checkpoint: Option<Bytes>,
    pub leader_epoch: LeaderEpoch,
    /// The number of offsets to skip between the checkpoint's high watermark and the first new
    /// record.
    pub offset_gap: u64,
    /// Whether the preceding piece may still be in flight.
    pub is_pipelined: bool,
}

/// How far a partition is restored.
#[derive(Clone, Copy, Debug)]
pub struct Restored {
    pub end: Offset,
    pub is_complete: bool,
}

/// A step of a restore failed.
#[derive(Clone, Debug, thiserror::Error, OperationError)]
pub enum RestoreError {
    #[error(transparent)]
    Refused(#[from] RestoreRefusal),
    #[error(transparent)]
    Name(#[from] InvalidTopicName),
    #[error(transparent)]
    Rule(#[from] RuleError),
    #[error(transparent)]
    Config(#[from] InvalidConfig),
    #[error(transparent)]
    Metadata(#[from] MetadataError),
    #[error(transparent)]
    Route(#[from] RouteError),
    #[error(transparent)]
    Control(#[from] ControlError),
    #[error(transparent)]
    Group(#[from] GroupError),
    #[error("{0}: add disk space, and run the restore again to continue")]
    #[op(StorageFull, effect = None, retry = RETRY_LATER, free = _0.free, required = _0.required)]
    StorageFull(Full),
    #[error(transparent)]
    Backlog(#[from] BacklogError),
}

impl RestoringTopic {
    fn of(image: &Image, topic: &TopicRecord) -> Option<Self> {
        let mark = Restoring::clone(topic.restoring.as_ref()?);
        let config = image.effective(topic);
        let retention_ms = if config.cleanup.is_deleted() { config.retention_ms } else { None };
        let has_archive = image.hosts().all(|(_, node)| node.has_archive);
        Some(Self {
            name: topic.name.clone(),
            id: topic.id,
            mark,
            replication: topic.replication,
            retention_ms,
            lacks_archive: topic.config.is_archived && !has_archive,
        })
    }
}

/// A partition of a topic that is being restored from the backup of the request.
struct Target {
    route: Route,
    /// A restored partition arrives in its shard as if by this move.
    move_id: MoveId,
    is_whole_cluster: bool,
}

impl Target {
    fn find(known: &Known, id: RestoreId<'_>, partition: PartitionId) -> Result<Self, RouteError> {
        let route = known.locate(partition.topic, partition.index)?;
        let topic = route.topic.name.clone();
        let Some(mark) = &route.topic.restoring else {
            return Err(RestoreRefusal::Finished(topic).into());
        };
        match route.arrived_by {
            Some(move_id) if mark.admits(id) => {
                Ok(Self { is_whole_cluster: mark.is_whole_cluster, route, move_id })
            }
            _ => Err(RestoreRefusal::OtherRestore { topic, backup: mark.backup.clone() }.into()),
        }
    }

    fn invalid(&self, why: impl std::fmt::Display) -> RestoreRefusal {
        let Route { topic, partition, .. } = &self.route;
        RestoreRefusal::Invalid(format!("partition {}/{}: {why}", topic.name, partition.index))
    }

    fn adopt_command(&self, epoch_after: LeaderEpoch, state: Bytes) -> PartitionControl {
        PartitionControl::Adopt {
            partition: self.route.partition,
            by: self.move_id,
            epoch_after,
            state,
        }
    }

    fn progress(&self, shard: &Shard) -> Option<Restored> {
        let hosted = shard.hosted_partition(self.route.partition)?;
        let end = hosted.handle.progress().high_watermark();
        Some(Restored { end, is_complete: hosted.ownership.is_open() })
    }

    fn parse_batches(&self, mut bytes: Bytes) -> Result<Vec<ValidatedBatch>, RestoreRefusal> {
        let mut batches = Vec::new();
        while !bytes.is_empty() {
            let batch =
                ValidatedBatch::split_first(&mut bytes).map_err(|error| self.invalid(error))?;

            let end = batch.header().end_offset();
            let size = batch.bytes().len();
            if size > IMPORT_BYTES_MAX || i64::try_from(end.get()).is_err() {
                return Err(self.invalid(format!("a batch of {size} bytes ends at offset {end}")));
            }
            batches.push(batch);
        }
        Ok(batches)
    }

    fn decode_checkpoint(&self, saved: &Bytes) -> Result<PartitionCheckpoint, RestoreRefusal> {
        if saved.is_empty() {
            return Ok(PartitionCheckpoint::default());
        }

        let mut state = PartitionCheckpoint::decode(saved).map_err(|error| self.invalid(error))?;
        // Reject open transactions. The state of their coordinators is not restored, so they would
        // never end.
        if !state.open_transactions().is_empty() {
            return Err(self.invalid("its checkpoint has open transactions"));
        }

        // The objects belong to the original topic. This one uploads its own.
        state.forget_archive();
        state.restore_queues(|old| restore::queue_id(old, self.route.partition.topic));
        // A single topic is restored into a cluster whose producers keep running. They start the
        // new topic at sequence 0, which the saved sequences would make look like a retry.
        if !self.is_whole_cluster {
            state.forget_producers();
        }
        Ok(state)
    }
}

/// A batch without records for as much of `from..until` as one batch can cover, if any.
fn empty_batch(
    from: Offset,
    until: Offset,
    leader_epoch: LeaderEpoch,
    now: TimestampMs,
) -> Option<ValidatedBatch> {
    let count = i64::try_from(until.get()).ok()?.checked_sub_unsigned(from.get())?;
    let record_count = i32::try_from(count.min(i32::MAX.into())).ok().filter(|count| *count > 0)?;

    // The header is taken from a batch whose only record was removed, as by compaction.
    let mut builder = BatchBuilder::new(now);
    builder.push(&Record { timestamp: now, ..Record::default() }).ok()?;
    let template = builder.finish_plain();
    let Ok(Some(emptied)) = template.with_gaps(&template.section(), |_, _| false) else {
        return None;
    };
    let empty_header = *emptied.header();

    let last_offset_delta = record_count - 1;
    let mut bytes = vec![0; HEADER_BYTES];
    let header = BatchHeader {
        base_offset: from,
        leader_epoch,
        record_count,
        last_offset_delta,
        ..empty_header
    };
    _ = header.seal(&mut bytes);
    ValidatedBatch::parse(bytes.into()).ok()
}

fn empty_batches(
    mut from: Offset,
    until: Offset,
    leader_epoch: LeaderEpoch,
    now: TimestampMs,
) -> Vec<ValidatedBatch> {
    let mut batches = Vec::new();
    while let Some(batch) = empty_batch(from, until, leader_epoch, now) {
        from = batch.header().end_offset();
        batches.push(batch);
    }
    batches
}

/// Whether this node has a complete replica of a partition.
fn is_complete_on(node: &Node, shard: ShardId, partition: PartitionId) -> bool {
    let ownership = node.shards.get(shard).and_then(|shard| shard.ownership(partition));
    ownership.is_some_and(|ownership| ownership.is_open())
}

fn serve_restored(node: &Node, payload: Bytes) -> Result<Bytes, String> {
    let (shard, partition): (ShardId, PartitionId) =
        Payload::decode(payload).ok_or("the payload is not a partition")?;
    Ok(is_complete_on(node, shard, partition).encode())
}

/// The warning about the topics that are being restored, if there are any.
fn unfinished_warning(
    topics: &[TopicName],
    sees_topic: &dyn Fn(&str) -> bool,
) -> Option<NodeWarning> {
    let problem = match topics {
        [] => return None,
        [topic] if sees_topic(topic.as_str()) => {
            format!("topic {topic} is not served until its restore finishes")
        }
        [_] => "1 topic is not served until its restore finishes".to_owned(),
        _ => format!("{} topics are not served until their restore finishes", topics.len()),
    };
    let advice = "if `quipu backup restore` was interrupted, run it again to continue".to_owned();
    Some(NodeWarning { kind: WarningKind::Restore, problem, advice, is_accepted: false })
}

/// Runs the steps of a restore on a node. Dropping a future does not cancel its step.
pub struct Restorer {
    node: Arc<Node>,
    groups: Arc<Coordinator>,
    queued: QueuedPieces,
}

impl Restorer {
    /// `groups` receives the restored positions.
    #[must_use]
    pub fn new(node: &Arc<Node>, groups: &Arc<Coordinator>) -> Self {
        node.on_call(calls::PARTITION_RESTORED, |node, payload| {
            std::future::ready(serve_restored(&node, payload))
        });
        Self { node: Arc::clone(node), groups: Arc::clone(groups), queued: QueuedPieces::default() }
    }

    /// Reports an unfinished restore. Only the controller does, so that it is listed once.
    #[must_use]
    pub fn warnings(&self, sees_topic: &dyn Fn(&str) -> bool) -> Vec<NodeWarning> {
        if self.node.metadata.controller() != Some(self.node.id) {
            return Vec::new();
        }

        let image = self.node.image();
        let restoring = image.topics.values().filter(|topic| topic.restoring.is_some());
        let names: Vec<TopicName> = restoring.map(|topic| topic.name.clone()).collect();
        Vec::from_iter(unfinished_warning(&names, sees_topic))
    }

    /// The topics that are being restored.
    pub async fn restoring_topics(
        &self,
        deadline: Deadline,
    ) -> Result<Vec<RestoringTopic>, RestoreError> {
        let image = self.confirmed_image(deadline).await?.image;
        Ok(image.topics.values().filter_map(|topic| RestoringTopic::of(&image, topic)).collect())
    }

    async fn confirmed_image(&self, deadline: Deadline) -> Result<Known, RestoreError> {
        if !self.node.confirm_image_unpaced(deadline).await {
            return Err(MetadataError::ControllerUnavailable.into());
        }
        Ok(Known { image: self.node.image(), is_confirmed: true })
    }

    /// Creates a topic that is marked as restoring, unless an earlier attempt has.
    pub async fn restore_topic(
        &self,
        backup: &str,
        request: RestoreTopic,
        deadline: Deadline,
    ) -> Result<Option<RestoringTopic>, RestoreError> {
        let RestoreTopic { name, is_whole_cluster, ends, losses, .. } = request;
        let mut record: Box<TopicRecord> = restore::decode(&request.record)?;
        let partitions = record.partitions.len();
        let given = ends.len();
        if partitions != given {
            let why = format!("topic {} has {partitions} partitions, not {given}", record.name);
            return Err(RestoreRefusal::Invalid(why).into());
        }

        let image = self.confirmed_image(deadline).await?.image;
        if !name.is_empty() && name != record.name.as_str() {
            record.name = TopicName::new(&name)?;
            if let Some(rule) = &image.names.rule {
                check_name(&name, rule).await?;
            }
            record.queues.clear();
            record.deleted_queues.clear();
        }

        let source = record.id;
        record.id = TopicId::new(uuid::Uuid::new_v4());
        let mark = Restoring { backup: backup.to_owned(), source, is_whole_cluster, losses };
        let lineage = Lineage::new(self.node.cluster_time(), record.lineage.as_deref(), ends);
        record.restoring = Some(Arc::new(mark));
        record.lineage = Some(Arc::new(lineage));

        let set = parse_settings(&request.config)?;
        let change = RestoreChange::Topic { record, set, down: self.node.metadata.down_nodes() };
        let outcome = if request.is_validate_only {
            self.node.metadata.preview_restore(change)?
        } else {
            self.node.metadata.restore(change, deadline).await?
        };
        Ok(RestoringTopic::of(&image, &TopicRecord::try_from(outcome)?))
    }

    /// Restores one part of the backup's settings, without the tokens that `valid_tokens` lacks.
    /// Returns descriptions of the entries that were skipped because the cluster has a different
    /// entry with the same name.
    pub async fn restore_settings(
        &self,
        backup: &str,
        part: &[u8],
        valid_tokens: &BTreeSet<String>,
        deadline: Deadline,
    ) -> Result<Vec<String>, RestoreError> {
        let mut entries: Vec<Entry> = restore::decode(part)?;
        entries.retain(|entry| {
            let Entry::Token(id, _) = entry else { return true };
            valid_tokens.contains(&id.to_string())
        });

        let change = RestoreChange::Settings { backup: backup.to_owned(), entries };
        let outcome = self.node.metadata.restore(change, deadline).await?;
        Ok(Vec::try_from(outcome)?)
    }

    /// Stores the next piece of a partition that this node leads.
    pub async fn restore_partition(
        &self,
        restore_id: RestoreId<'_>,
        request: RestorePartition,
        deadline: Deadline,
    ) -> Result<Restored, RestoreError> {
        let RestorePartition {
            partition, log_start, leader_epoch, offset_gap, is_pipelined, ..
        } = request;
        let bytes = request.batches.len();
        let known = self.node.image_with_partitions(std::iter::once(partition), deadline).await;
        let target = Target::find(&known, restore_id, partition)?;
        let shard = self.node.led_shard(target.route.shard)?;

        let mut batches = target.parse_batches(request.batches)?;
        let state = request.checkpoint.map(|saved| target.decode_checkpoint(&saved)).transpose()?;
        let stored_end = match target.progress(&shard) {
            Some(restored) if restored.is_complete => return Ok(restored),
            Some(restored) => restored.end,
            None => {
                let config =
                    quipu_hosting::partition_config(&known.image.effective(&target.route.topic));
                let receive = PartitionControl::Receive {
                    partition,
                    by: target.move_id,
                    is_restart: false,
                    config,
                };
                shard.control_as_leader(receive, deadline).await?;
                Offset::ZERO
            }
        };

        // A retry does not replicate again what an earlier attempt has stored.
        batches.retain(|batch| batch.header().end_offset() > stored_end);
        if is_pipelined && let Some(first) = batches.first() {
            self.wait_for_preceding(&target, first.header().base_offset, deadline).await?;
        }

        self.node.check_backlog(&target.route)?;
        self.node.consensus.disk().admit(bytes).map_err(RestoreError::StorageFull)?;
        let _permit = deadline
            .timeout(&self.node.clock, shard.admit(bytes))
            .await
            .map_err(|_| ControlError::Overloaded)?;

        let imported =
            self.import_batches(&target, &shard, batches, log_start, stored_end, deadline).await;
        if is_pipelined && matches!(imported, Err(RestoreError::Refused(_))) {
            // The preceding piece was lost after it was queued. The client sends both again.
            return Err(RouteError::NotReady.into());
        }
        let end = imported?;
        let Some(mut state) = state else { return Ok(Restored { end, is_complete: false }) };

        // An earlier attempt may have stored a part of the gap.
        let gap_start = end.max(state.progress().high_watermark());
        state.leave_gap(offset_gap);
        let gap_end = state.progress().high_watermark();
        // The gap is queued before the adoption, so both can share a flush. If batches are missing,
        // it has no effect, and the adoption fails.
        let gap = empty_batches(gap_start, gap_end, leader_epoch, self.node.cluster_time());
        let gap_imports: Vec<_> = gap
            .into_iter()
            .map(|batch| shard.import(partition, target.move_id, log_start, batch, deadline))
            .collect();
        let adopt = target.adopt_command(leader_epoch, state.encode());
        let adoption = shard.control_as_leader(adopt, deadline).await;
        for import in gap_imports {
            import.await?;
        }

        let bounds = state.progress();
        let Outcome::Opened { .. } = adoption? else {
            let start = bounds.log_start();
            let expected = bounds.high_watermark();
            let why = format!(
                "its batches end at offset {end}, but it had the offsets {start} to {expected}"
            );
            return Err(target.invalid(why).into());
        };
        Ok(Restored { end: bounds.high_watermark(), is_complete: true })
    }

    /// Waits until the batches below `base` are stored or queued.
    async fn wait_for_preceding(
        &self,
        target: &Target,
        base: Offset,
        deadline: Deadline,
    ) -> Result<(), RouteError> {
        let stored_end = || -> Result<Offset, RouteError> {
            let shard = self.node.led_shard(target.route.shard)?;
            Ok(target.progress(&shard).map_or(Offset::ZERO, |stored| stored.end))
        };
        let turn = self.queued.wait_for_turn(target.route.partition, base, stored_end);
        deadline.timeout(&self.node.clock, turn).await.map_err(|_| RouteError::NotReady)?
    }

    /// Appends batches to a partition that ends at `end`, and returns its new end.
    async fn import_batches(
        &self,
        target: &Target,
        shard: &Shard,
        batches: Vec<ValidatedBatch>,
        log_start: Offset,
        mut end: Offset,
        deadline: Deadline,
    ) -> Result<Offset, RestoreError> {
        let partition = target.route.partition;
        let piece_end = batches.last().map_or(end, |batch| batch.header().end_offset());
        let mut imports = Vec::new();
        for batch in batches {
            let base = batch.header().base_offset;
            let import = shard.import(partition, target.move_id, log_start, batch, deadline);
            imports.push((base, import));
        }
        let _queued = self.queued.insert(partition, piece_end);

        for (base, import) in imports {
            if let Outcome::Imported(progress) = import.await? {
                end = progress.high_watermark();
            } else if self.is_restored(target, deadline).await? {
                // An earlier attempt has just completed the partition, which a retry reports.
                return Err(RouteError::NotReady.into());
            } else {
                let why = format!("a batch begins at offset {base}, not at {end}");
                return Err(target.invalid(why).into());
            }
        }
        Ok(end)
    }

    async fn is_restored(&self, target: &Target, deadline: Deadline) -> Result<bool, RestoreError> {
        let Route { shard, partition, .. } = target.route;
        if is_complete_on(&self.node, shard, partition) {
            return Ok(true);
        }

        // Asking the leader needs no commit. Only a positive response is certain.
        if let Some(leader) = self.node.leader_of(shard) {
            let request = (shard, partition).encode();
            let call =
                self.node.consensus.call(leader, calls::PARTITION_RESTORED, request, deadline);
            if Box::pin(call).await.ok().and_then(bool::decode) == Some(true) {
                return Ok(true);
            }
        }

        // An adoption without a state changes nothing. It succeeds only if the partition is already
        // adopted, because the shard then treats it as a retry.
        let probe = target.adopt_command(LeaderEpoch::new(0), Bytes::new());
        let outcome = self.node.control(shard, probe, deadline).await?;
        Ok(matches!(outcome, Outcome::Opened { .. }))
    }

    /// Sets a group's positions in topics that are being restored.
    pub async fn restore_positions(
        &self,
        restore_id: RestoreId<'_>,
        group: &str,
        positions: &[CommitPosition],
        deadline: Deadline,
    ) -> Result<(), RestoreError> {
        let known = self.confirmed_image(deadline).await?;
        for position in positions {
            Target::find(&known, restore_id, position.partition)?;
        }
        Ok(self.groups.set_offsets(group, positions, OnMembers::Fence, deadline).await?)
    }

    /// Opens these topics to clients, if all their partitions are complete.
    pub async fn finish(
        &self,
        restore_id: RestoreId<'_>,
        topics: BTreeSet<TopicId>,
        deadline: Deadline,
    ) -> Result<(), RestoreError> {
        let known = self.confirmed_image(deadline).await?;

        let mut targets = Vec::new();
        for id in &topics {
            let topic =
                known.image.topic_by_id(id).ok_or_else(|| known.missing_topic_error(*id))?;
            if topic.restoring.is_none() {
                // An earlier attempt may have finished this topic.
                continue;
            }
            for (partition, _) in topic.placed() {
                targets.push(Target::find(&known, restore_id, partition)?);
            }
        }

        stream::iter(targets)
            .map(Ok)
            .try_for_each_concurrent(CHECKS_MAX, |target| self.check_restored(target, deadline))
            .await?;

        let change = RestoreChange::Finish(topics.into_iter().collect());
        self.node.metadata.restore(change, deadline).await?;
        tracing::info!(backup = restore_id.backup, "finished a restore");
        Ok(())
    }

    async fn check_restored(&self, target: Target, deadline: Deadline) -> Result<(), RestoreError> {
        if !self.is_restored(&target, deadline).await? {
            return Err(target.invalid("it is incomplete").into());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unfinished_restore_names_its_topic_only_to_a_caller_that_may_see_it() {
        let topics = [TopicName::new("secret").unwrap()];

        let named = unfinished_warning(&topics, &|name| name == "secret").unwrap();
        assert_eq!(named.problem, "topic secret is not served until its restore finishes");

        let hidden = unfinished_warning(&topics, &|name| name != "secret").unwrap();
        assert_eq!(hidden.problem, "1 topic is not served until its restore finishes");
    }
}
