//! DescribeLogDirs: the sizes of the partitions on this node.

use quipu_kafka_wire::api::{
    DescribeLogDirsPartition, DescribeLogDirsRequest, DescribeLogDirsResponse,
    DescribeLogDirsResult, DescribeLogDirsTopic,
};

use super::call::{Call, listed};

/// Handles a request. Partitions that this node does not host are omitted, as in Kafka.
pub(super) async fn handle(
    call: &Call<'_>,
    request: DescribeLogDirsRequest,
) -> DescribeLogDirsResponse {
    if let Err(error) = call.caller.require_inspect().await {
        return DescribeLogDirsResponse { error_code: call.fail(&error), ..Default::default() };
    }

    let requested =
        request.topics.map(|all| listed(all.into_iter().map(|it| (it.topic, it.partitions))));
    let mut topics = Vec::new();
    for (name, topic) in call.caller.describe_topics(&[], call.deadline(0)).await {
        let Ok(topic) = topic else { continue };
        let listed = requested.as_ref().map(|requested| requested.get(&name));
        let partitions = (0..).zip(&topic.partitions).filter_map(|(partition_index, partition)| {
            let is_requested =
                listed.is_none_or(|listed| listed.is_some_and(|it| it.contains(&partition_index)));
            let size = partition.size_bytes.filter(|_| is_requested)?;
            let partition_size = i64::try_from(size).unwrap_or(i64::MAX);
            Some(DescribeLogDirsPartition { partition_index, partition_size, ..Default::default() })
        });
        let partitions: Vec<_> = partitions.collect();
        if !partitions.is_empty() {
            topics.push(DescribeLogDirsTopic { name, partitions });
        }
    }

    let log_dir = call.config.data_dir.clone();
    let result = DescribeLogDirsResult { log_dir, topics, ..Default::default() };
    DescribeLogDirsResponse { results: vec![result], ..Default::default() }
}
