//! DeleteGroups and OffsetDelete.

use std::collections::BTreeSet;

use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::{
    DeletableGroupResult, DeleteGroupsRequest, DeleteGroupsResponse, OffsetDeleteRequest,
    OffsetDeleteResponse, OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};

use super::offsets::{existing_partition, look_up_topics};
use super::{error_code, result_code};
use crate::kafka::call::{Call, run_concurrently};

/// Handles DeleteGroups. A group that is named twice has one result, as in Kafka.
pub(in crate::kafka) async fn delete_groups(
    call: &Call<'_>,
    request: DeleteGroupsRequest,
) -> DeleteGroupsResponse {
    let deadline = call.default_deadline();
    let deletions = BTreeSet::from_iter(request.groups_names).into_iter().map(async |group_id| {
        let result = call.caller.delete_group(&group_id, deadline).await;
        DeletableGroupResult { group_id, error_code: result_code(call, result) }
    });
    DeleteGroupsResponse { results: run_concurrently(deletions).await, ..Default::default() }
}

pub(in crate::kafka) async fn offset_delete(
    call: &Call<'_>,
    request: OffsetDeleteRequest,
) -> OffsetDeleteResponse {
    match delete_offsets(call, request).await {
        Ok(topics) => OffsetDeleteResponse { topics, ..Default::default() },
        Err(error_code) => OffsetDeleteResponse { error_code, ..Default::default() },
    }
}

async fn delete_offsets(
    call: &Call<'_>,
    request: OffsetDeleteRequest,
) -> Result<Vec<OffsetDeleteResponseTopic>, KafkaError> {
    let deadline = call.default_deadline();
    let names = request.topics.iter().map(|topic| topic.name.as_str()).collect();
    let ids = look_up_topics(call, names, deadline).await?;

    // An existing partition gets `KafkaError::None` until the coordinator has returned its result.
    let mut topics = Vec::new();
    let mut existing_partitions = Vec::new();
    for (topic, id) in request.topics.into_iter().zip(ids) {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for requested in topic.partitions {
            let partition_index = requested.partition_index;
            let error_code = match existing_partition(call, id, partition_index) {
                Ok(partition) => {
                    existing_partitions.push(partition);
                    KafkaError::None
                }
                Err(code) => code,
            };
            partitions.push(OffsetDeleteResponsePartition { partition_index, error_code });
        }
        topics.push(OffsetDeleteResponseTopic { name: topic.name, partitions });
    }

    let results = call
        .caller
        .delete_offsets(&request.group_id, &existing_partitions, deadline)
        .await
        .map_err(|error| error_code(call, &error))?;

    let pending_partitions = topics
        .iter_mut()
        .flat_map(|topic| &mut topic.partitions)
        .filter(|partition| partition.error_code == KafkaError::None);
    for (partition, result) in pending_partitions.zip(results) {
        partition.error_code = result_code(call, result);
    }
    Ok(topics)
}
