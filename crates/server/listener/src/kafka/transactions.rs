//! The requests in a transaction: AddPartitionsToTxn, AddOffsetsToTxn, TxnOffsetCommit and EndTxn.
//! The protocol itself is in [`quipu_groups::transactions`].

mod describe;

use quipu_access::{Action, Permission};
use quipu_broker::OperationError;
use quipu_groups::transactions::{ConnectionId, Sender};
use quipu_groups::{GroupError, Refusal};
use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::{
    AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, AddPartitionsToTxnPartitionResult,
    AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, AddPartitionsToTxnTopic,
    AddPartitionsToTxnTopicResult, EndTxnRequest, EndTxnResponse, TxnOffsetCommitRequest,
    TxnOffsetCommitResponse,
};
use quipu_types::transaction::TransactionResult;
use quipu_types::{ErrorCode, PartitionId, ProducerEpoch, ProducerId};

use super::call::Call;
use super::groups;

pub(super) use describe::{describe_producers, describe_transactions, list_transactions};

/// The codes in the response to AddPartitionsToTxn.
enum AddOutcome {
    /// All partitions get this code.
    Common(KafkaError),
    /// Some partitions are invalid, so none was added. One check per partition, in request order.
    Invalid(Vec<Result<PartitionId, KafkaError>>),
}

impl AddOutcome {
    /// The code of the partition at `position` in the request, counted across all topics.
    fn code_at(&self, position: usize) -> KafkaError {
        match self {
            Self::Common(code) => *code,
            Self::Invalid(checks) => {
                checks[position].err().unwrap_or(KafkaError::OperationNotAttempted)
            }
        }
    }
}

/// Adds all partitions or none.
pub(super) async fn add_partitions(
    call: &Call<'_>,
    request: AddPartitionsToTxnRequest,
    connection: ConnectionId,
) -> AddPartitionsToTxnResponse {
    let AddPartitionsToTxnRequest { transactional_id, producer_id, producer_epoch, topics } =
        request;
    let sender = sender(transactional_id, producer_id, producer_epoch, connection);
    let outcome = add_if_valid(call, &sender, &topics).await;

    let mut position = 0;
    let mut results_by_topic = Vec::with_capacity(topics.len());
    for AddPartitionsToTxnTopic { name, partitions } in topics {
        let mut results_by_partition = Vec::with_capacity(partitions.len());
        for partition_index in partitions {
            results_by_partition.push(AddPartitionsToTxnPartitionResult {
                partition_index,
                partition_error_code: outcome.code_at(position),
            });
            position += 1;
        }
        results_by_topic.push(AddPartitionsToTxnTopicResult { name, results_by_partition });
    }
    AddPartitionsToTxnResponse { results_by_topic, ..Default::default() }
}

async fn add_if_valid(
    call: &Call<'_>,
    sender: &Sender,
    topics: &[AddPartitionsToTxnTopic],
) -> AddOutcome {
    let checks = match check_partitions(call, topics).await {
        Ok(checks) => checks,
        Err(code) => return AddOutcome::Common(code),
    };
    if checks.iter().any(Result::is_err) {
        // An error of the transactional id takes precedence, as in Kafka.
        return match call.caller.find_transaction_coordinator(&sender.id).await {
            Ok(_) => AddOutcome::Invalid(checks),
            Err(error) => AddOutcome::Common(error_code(call, &sender.id, &error)),
        };
    }

    let partitions: Vec<_> = checks.into_iter().flatten().collect();
    let result =
        call.caller.add_to_transaction(sender, &partitions, None, call.default_deadline()).await;
    AddOutcome::Common(result_code(call, &sender.id, result))
}

/// Each partition of a request, or the reason why it cannot be added.
async fn check_partitions(
    call: &Call<'_>,
    topics: &[AddPartitionsToTxnTopic],
) -> Result<Vec<Result<PartitionId, KafkaError>>, KafkaError> {
    let deadline = call.default_deadline();
    let names = topics.iter().map(|topic| topic.name.as_str()).collect();
    let lookups = groups::look_up_topics(call, names, deadline).await?;

    let mut partitions = Vec::new();
    for (topic, lookup) in topics.iter().zip(lookups) {
        for &index in &topic.partitions {
            partitions.push(groups::existing_partition(call, lookup, index));
        }
    }

    let existing_partitions: Vec<_> = partitions.iter().flatten().copied().collect();
    let checks = call.caller.check_participants(&existing_partitions, deadline).await;
    for (partition, check) in partitions.iter_mut().filter(|result| result.is_ok()).zip(checks) {
        if let Err(error) = check {
            *partition = Err(groups::error_code(call, &error));
        }
    }
    Ok(partitions)
}

pub(super) async fn add_offsets(
    call: &Call<'_>,
    request: AddOffsetsToTxnRequest,
    connection: ConnectionId,
) -> AddOffsetsToTxnResponse {
    let AddOffsetsToTxnRequest { transactional_id, producer_id, producer_epoch, group_id } =
        request;
    let sender = sender(transactional_id, producer_id, producer_epoch, connection);
    let result = call
        .caller
        .add_to_transaction(&sender, &[], Some(&group_id), call.default_deadline())
        .await;
    let error_code = result_code(call, &sender.id, result);
    AddOffsetsToTxnResponse { error_code, ..Default::default() }
}

/// Handles TxnOffsetCommit. Clients send it to the coordinator of the group, and all other requests
/// of a transaction to the coordinator of the transactional id.
pub(super) async fn stage_offsets(
    call: &Call<'_>,
    mut request: TxnOffsetCommitRequest,
    connection: ConnectionId,
) -> TxnOffsetCommitResponse {
    let id = std::mem::take(&mut request.transactional_id);
    let sender = sender(id, request.producer_id, request.producer_epoch, connection);
    let topics = groups::commit_with(call, request.into(), async |commit, deadline| {
        call.caller
            .stage_classic(&sender, commit, deadline)
            .await
            .map_err(|error| error_code(call, &sender.id, &error))
    });
    TxnOffsetCommitResponse { topics: topics.await, ..Default::default() }
}

pub(super) async fn end(
    call: &Call<'_>,
    request: EndTxnRequest,
    connection: ConnectionId,
) -> EndTxnResponse {
    let EndTxnRequest { transactional_id, producer_id, producer_epoch, committed } = request;
    let sender = sender(transactional_id, producer_id, producer_epoch, connection);
    let decision = if committed { TransactionResult::Commit } else { TransactionResult::Abort };
    let result =
        call.caller.end_transaction(&sender, None, decision, call.default_deadline()).await;
    EndTxnResponse { error_code: result_code(call, &sender.id, result), ..Default::default() }
}

fn sender(id: String, producer: i64, epoch: i16, connection: ConnectionId) -> Sender {
    let producer = ProducerId::new(producer);
    let epoch = ProducerEpoch::new(epoch);
    Sender { id, producer, epoch, connection: Some(connection) }
}

/// The wire code of an error of the transactional id `id`. Kafka has different codes for a denied
/// id and a denied group. Both need the action `join`, so only the name in the denied permission
/// tells them apart.
pub(super) fn error_code(call: &Call<'_>, id: &str, error: &GroupError) -> KafkaError {
    let general_code = groups::error_code(call, error);
    // After this code, a client aborts and requests the next epoch. `ProducerFenced` is fatal.
    if matches!(error, GroupError::Refused(Refusal::EpochExpired { .. })) {
        return KafkaError::UnknownProducerId;
    }

    let denial_of_id =
        ("permission", Permission { action: Action::Join, name: id.into() }.to_string());
    if error.code() == ErrorCode::Denied && error.fields().contains(&denial_of_id) {
        return KafkaError::TransactionalIdAuthorizationFailed;
    }
    general_code
}

fn result_code<T>(call: &Call<'_>, id: &str, result: Result<T, GroupError>) -> KafkaError {
    match result {
        Ok(_) => KafkaError::None,
        Err(error) => error_code(call, id, &error),
    }
}
