//! DescribeLogDirs: the sizes of the partitions on this node.

use quipu_kafka_wire::api::{
    DescribeLogDirsPartition, DescribeLogDirsRequest, DescribeLogDirsResponse,
    DescribeLogDirsResult, DescribeLogDirsTopic,
};

use super::call::{Call, merge_partitions};

/// Handles a request. Partitions that this node does not host are omitted, as in Kafka.
pub(super) async fn handle(
    call: &Call<'_>,
    request: DescribeLogDirsRequest,
) -> DescribeLogDirsResponse {
    if let Err(error) = call.caller.require_inspect().await {
        return DescribeLogDirsResponse {
            error_code: call.record_error(&error),
            ..Default::default()
        };
    }

    let requested = request.topics.map(|topics| {
        merge_partitions(topics.into_iter().map(|entry| (entry.topic, entry.partitions)))
    });
    let descriptions = match call.caller.describe_all_topics(call.default_deadline()).await {
        Ok(descriptions) => descriptions,
        Err(error) => {
            let error_code = call.record_error(&error);
            return DescribeLogDirsResponse { error_code, ..Default::default() };
        }
    };

    let mut topics = Vec::new();
    for description in descriptions {
        let name = description.topic.name.to_string();
        let mut partitions = Vec::new();
        for (partition_index, partition) in (0..).zip(&description.partitions) {
            let is_requested = match &requested {
                Some(requested) => {
                    requested.get(&name).is_some_and(|indexes| indexes.contains(&partition_index))
                }
                None => true,
            };
            if is_requested && let Some(size_bytes) = partition.size_bytes {
                partitions.push(DescribeLogDirsPartition {
                    partition_index,
                    partition_size: i64::try_from(size_bytes).unwrap_or(i64::MAX),
                    ..Default::default()
                });
            }
        }
        if !partitions.is_empty() {
            topics.push(DescribeLogDirsTopic { name, partitions });
        }
    }

    let log_dir = call.config.data_dir.clone();
    let result = DescribeLogDirsResult { log_dir, topics, ..Default::default() };
    DescribeLogDirsResponse { results: vec![result], ..Default::default() }
}
