//! DeleteGroups and OffsetDelete.

use std::collections::BTreeSet;

use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::{
    DeletableGroupResult, DeleteGroupsRequest, DeleteGroupsResponse, OffsetDeleteRequest,
    OffsetDeleteResponse, OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};

use super::offsets::{existing_partition, topic_ids};
use super::{error_code, result_code};
use crate::kafka::call::{Call, in_order};

/// A group that is named twice has one result, as in Kafka.
pub(in crate::kafka) async fn delete_groups(
    call: &Call<'_>,
    request: DeleteGroupsRequest,
) -> DeleteGroupsResponse {
    let deadline = call.deadline(0);
    let results = BTreeSet::from_iter(request.groups_names).into_iter().map(async |group_id| {
        let deleted = call.caller.delete_group(&group_id, deadline).await;
        DeletableGroupResult { group_id, error_code: result_code(call, deleted) }
    });
    DeleteGroupsResponse { results: in_order(results).await, ..Default::default() }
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
    let deadline = call.deadline(0);
    let names = request.topics.iter().map(|topic| topic.name.as_str()).collect();
    let ids = topic_ids(call, names, deadline).await?;

    // A partition that is passed to the coordinator has no error yet.
    let mut topics = Vec::new();
    let mut passed = Vec::new();
    for (topic, id) in request.topics.into_iter().zip(ids) {
        let partitions = topic.partitions.into_iter().map(|given| {
            let partition = existing_partition(call, id, given.partition_index);
            passed.extend(partition.ok());
            let error_code = partition.err().unwrap_or_default();
            OffsetDeleteResponsePartition { partition_index: given.partition_index, error_code }
        });
        let partitions = partitions.collect();
        topics.push(OffsetDeleteResponseTopic { name: topic.name, partitions });
    }

    let results = call.caller.delete_offsets(&request.group_id, &passed, deadline).await;
    let results = results.map_err(|error| error_code(call, &error))?;

    let partitions = topics.iter_mut().flat_map(|topic| &mut topic.partitions);
    let passed = partitions.filter(|partition| partition.error_code == KafkaError::None);
    for (partition, result) in passed.zip(results) {
        partition.error_code = result_code(call, result);
    }
    Ok(topics)
}
