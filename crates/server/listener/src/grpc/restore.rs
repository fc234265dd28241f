//! The service `Restore`.

use bytes::Bytes;
use quipu_proto::v1;
use quipu_proto::v1::restore_request::Step;
use quipu_restore::{RestorePartition, RestoreTopic, RestoringTopic};
use quipu_types::{LeaderEpoch, Offset, PartitionId};

use super::call::{Call, Handled};
use super::refusal::Refusal;
use super::{groups, validate};

/// Every marked topic stores the name of its backup.
const BACKUP_BYTES_MAX: usize = 256;

pub(super) async fn handle(
    call: Call,
    request: v1::RestoreRequest,
) -> Handled<v1::RestoreResponse> {
    let caller = &call.caller;
    let deadline = call.deadline;
    let backup = request.backup.as_str();
    validate::at_most(backup.len(), BACKUP_BYTES_MAX, "backup")?;

    let mut response = v1::RestoreResponse::default();
    match request.step.ok_or_else(|| Refusal::malformed("step", "it must be set"))? {
        Step::Status(_) => {
            response.topics.extend(caller.restoring_topics(deadline).await?.into_iter().map(topic));
        }
        Step::Topic(v1::RestoreTopic { record, name, is_whole_cluster, config, ends }) => {
            let is_validate_only = request.validate_only;
            let new =
                RestoreTopic { record, name, is_whole_cluster, config, ends, is_validate_only };
            response.topics.extend(caller.restore_topic(backup, new, deadline).await?.map(topic));
        }
        _ if request.validate_only => {
            return Err(Refusal::malformed("validate_only", "only the step `topic` has it").into());
        }
        Step::Settings(it) => {
            let tokens = it.valid_tokens.into_iter().collect();
            response.kept = caller.restore_settings(backup, &it.part, &tokens, deadline).await?;
        }
        Step::Partition(it) => {
            let topic = validate::topic_id(&it.topic_id, || "partition.topic_id".to_owned())?;
            validate::at_most(it.offset_gap as usize, i32::MAX as usize, "partition.offset_gap")?;
            let piece = RestorePartition {
                partition: PartitionId::new(topic, validate::partition(it.partition)),
                log_start: Offset::new(it.log_start),
                batches: it.batches,
                checkpoint: it.checkpoint,
                leader_epoch: LeaderEpoch::new(it.leader_epoch),
                offset_gap: it.offset_gap,
            };
            let restored = caller.restore_partition(backup, piece, deadline).await?;
            response.end = restored.end.get();
            response.is_complete = restored.is_complete;
        }
        Step::Positions(it) => {
            let positions = groups::positions(&it.offsets)?;
            caller.restore_positions(backup, &it.group, &positions, deadline).await?;
        }
        Step::Finish(it) => {
            let id = |id: Bytes| validate::topic_id(&id, || "finish.topic_ids".to_owned());
            let topics = it.topic_ids.into_iter().map(id).collect::<Result<_, _>>()?;
            caller.finish_restore(backup, topics, deadline).await?;
        }
    }

    Ok(response)
}

fn topic(it: RestoringTopic) -> v1::RestoringTopic {
    v1::RestoringTopic {
        name: it.name.to_string(),
        topic_id: Bytes::copy_from_slice(&it.id.to_bytes()),
        backup: it.mark.backup,
        is_whole_cluster: it.mark.is_whole_cluster,
        replication: it.replication.into(),
        retention_ms: it.retention_ms,
    }
}
