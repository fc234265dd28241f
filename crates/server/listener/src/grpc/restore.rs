//! The service `Restore`.

use bytes::Bytes;
use quipu_proto::v1;
use quipu_proto::v1::restore_request::Step;
use quipu_restore::{RestoreId, RestorePartition, RestoreTopic, RestoringTopic};
use quipu_types::{LeaderEpoch, Offset, PartitionId};

use super::call::{Call, Handled};
use super::refusal::Refusal;
use super::{groups, validate};

/// Maximum length of a backup's name, in bytes. Each topic stores the name in the metadata while it
/// is being restored.
const BACKUP_NAME_BYTES_MAX: usize = 256;
/// A gap of this size takes 4,657 empty batches.
const OFFSET_GAP_MAX: usize = 10_000_000_000_000;

pub(super) async fn handle(
    call: Call,
    request: v1::RestoreRequest,
) -> Handled<v1::RestoreResponse> {
    let caller = &call.caller;
    let deadline = call.deadline;
    let backup = request.backup.as_str();
    validate::at_most(backup.len(), BACKUP_NAME_BYTES_MAX, "backup")?;
    let restore_id = RestoreId { backup, losses: request.losses };

    let mut response = v1::RestoreResponse::default();
    match request.step.ok_or_else(|| Refusal::malformed("step", "it must be set"))? {
        Step::Status(_) => {
            let topics = caller.restoring_topics(deadline).await?;
            response.topics = topics.into_iter().map(encode_topic).collect();
        }
        Step::Topic(v1::RestoreTopic { record, name, is_whole_cluster, config, ends }) => {
            let is_validate_only = request.validate_only;
            let command = RestoreTopic {
                record,
                name,
                is_whole_cluster,
                config,
                ends,
                losses: restore_id.losses,
                is_validate_only,
            };
            if let Some(topic) = caller.restore_topic(backup, command, deadline).await? {
                response.topics.push(encode_topic(topic));
            }
        }
        _ if request.validate_only => {
            return Err(Refusal::malformed("validate_only", "only the step `topic` has it").into());
        }
        Step::Settings(step) => {
            let tokens = step.valid_tokens.into_iter().collect();
            response.kept = caller.restore_settings(backup, &step.part, &tokens, deadline).await?;
        }
        Step::Partition(step) => {
            let topic = validate::topic_id(&step.topic_id, || "partition.topic_id".to_owned())?;
            let gap = usize::try_from(step.offset_gap).unwrap_or(usize::MAX);
            validate::at_most(gap, OFFSET_GAP_MAX, "partition.offset_gap")?;
            let piece = RestorePartition {
                partition: PartitionId::new(topic, validate::partition(step.partition)),
                log_start: Offset::new(step.log_start),
                batches: step.batches,
                checkpoint: step.checkpoint,
                leader_epoch: LeaderEpoch::new(step.leader_epoch),
                offset_gap: step.offset_gap,
                is_pipelined: step.is_pipelined,
            };
            let restored = caller.restore_partition(restore_id, piece, deadline).await?;
            response.end = restored.end.get();
            response.is_complete = restored.is_complete;
        }
        Step::Positions(step) => {
            let positions = groups::parse_positions(&step.offsets)?;
            caller.restore_positions(restore_id, &step.group, &positions, deadline).await?;
        }
        Step::Finish(step) => {
            let topics = step
                .topic_ids
                .into_iter()
                .map(|id| validate::topic_id(&id, || "finish.topic_ids".to_owned()))
                .collect::<Result<_, _>>()?;
            caller.finish_restore(restore_id, topics, deadline).await?;
        }
    }

    Ok(response)
}

fn encode_topic(topic: RestoringTopic) -> v1::RestoringTopic {
    v1::RestoringTopic {
        name: topic.name.to_string(),
        topic_id: Bytes::copy_from_slice(&topic.id.to_bytes()),
        backup: topic.mark.backup,
        is_whole_cluster: topic.mark.is_whole_cluster,
        losses: topic.mark.losses,
        replication: topic.replication.into(),
        retention_ms: topic.retention_ms,
        lacks_archive: topic.lacks_archive,
    }
}
