//! CreatePartitions: raises the partition count of topics.

use quipu_broker::topics::AddPartitions;
use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreatePartitionsTopic,
    CreatePartitionsTopicResult,
};
use quipu_runtime::Deadline;
use quipu_types::ErrorCode;

use super::call::{Call, Failure, duplicates, run_concurrently};
use super::topics::{LISTED_TWICE, check_deadline};

/// Handles a request. The response lists each topic, in request order.
pub(super) async fn handle(
    call: &Call<'_>,
    request: CreatePartitionsRequest,
) -> CreatePartitionsResponse {
    let CreatePartitionsRequest { topics, timeout_ms, validate_only } = request;
    let deadline = call.deadline(timeout_ms);
    call.caller.refresh_metadata(deadline).await;

    let duplicate_names = &duplicates(topics.iter().map(|topic| topic.name.clone()));
    let additions = topics.into_iter().map(|topic| async move {
        let result = if duplicate_names.contains(&topic.name) {
            Err(call.reject(ErrorCode::Malformed, LISTED_TWICE))
        } else {
            add(call, &topic, validate_only, deadline).await
        };
        let (error_code, error_message) = match result {
            Ok(()) => (KafkaError::None, None),
            Err(Failure { code, message }) => (code, Some(message)),
        };
        CreatePartitionsTopicResult { name: topic.name, error_code, error_message }
    });

    let results = run_concurrently(additions).await;
    CreatePartitionsResponse { results, ..Default::default() }
}

async fn add(
    call: &Call<'_>,
    topic: &CreatePartitionsTopic,
    is_validate_only: bool,
    deadline: Deadline,
) -> Result<(), Failure> {
    check_deadline(call, deadline)?;
    let CreatePartitionsTopic { name, count, assignments } = topic;
    let lookup = call.caller.topics_named(vec![name.as_str()], deadline).await.swap_remove(0);
    let record = lookup.map_err(|error| call.record_failure(&error))?;

    let existing = record.partitions.len();
    let replication = usize::from(record.replication);
    let added = usize::try_from(*count).unwrap_or(0).saturating_sub(existing);
    if added == 0 {
        let message =
            format!("topic {name} has {existing} partitions: specify a higher count, not {count}");
        return Err(call.reject(ErrorCode::InvalidPartitions, message));
    }

    // Quipu places replicas itself, so an assignment only has to agree with the counts.
    let assignments = assignments.as_deref().unwrap_or_default();
    let matches_counts = assignments.len() == added
        && assignments.iter().all(|assignment| assignment.broker_ids.len() == replication);
    if !assignments.is_empty() && !matches_counts {
        let message = format!(
            "the replica assignment must list {added} new partitions with {replication} replicas \
             each"
        );
        return Err(call.reject(ErrorCode::InvalidPlacement, message));
    }

    let request =
        AddPartitions { name: name.clone(), total: count.cast_unsigned(), is_validate_only };
    // The result may report no change if the command was retried, so that is not an error.
    call.caller
        .add_partitions(&request, deadline)
        .await
        .map_err(|error| call.record_failure(&error))?;
    Ok(())
}
