//! The requests in a transaction: AddPartitionsToTxn, AddOffsetsToTxn, TxnOffsetCommit and EndTxn.
//! The protocol itself is in [`quipu_groups::transactions`].

mod describe;

use quipu_access::{Action, Permission};
use quipu_broker::OperationError;
use quipu_groups::GroupError;
use quipu_groups::transactions::{ConnectionId, Sender};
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

pub(super) use describe::{describe_producers, list_transactions};

/// Adds all partitions or none.
pub(super) async fn add_partitions(
    call: &Call<'_>,
    request: AddPartitionsToTxnRequest,
    connection: ConnectionId,
) -> AddPartitionsToTxnResponse {
    let AddPartitionsToTxnRequest { transactional_id, producer_id, producer_epoch, topics } =
        request;
    let sender = sender(transactional_id, producer_id, producer_epoch, connection);
    let (own, common) = match check(call, &topics).await {
        Ok(checked) if checked.iter().all(Result::is_ok) => {
            let partitions: Vec<_> = checked.into_iter().flatten().collect();
            let added =
                call.caller.add_to_transaction(&sender, &partitions, None, call.deadline(0));
            (Vec::new(), result_code(call, &sender.id, added.await))
        }
        // An error of the transactional id takes precedence, as in Kafka.
        Ok(checked) => match call.caller.find_transaction_coordinator(&sender.id).await {
            Ok(_) => (checked, KafkaError::OperationNotAttempted),
            Err(error) => (Vec::new(), error_code(call, &sender.id, &error)),
        },
        Err(code) => (Vec::new(), code),
    };

    let mut own = own.into_iter();
    let topics = topics.into_iter().map(|AddPartitionsToTxnTopic { name, partitions }| {
        let results = partitions.into_iter().map(|partition_index| {
            let partition_error_code = own.next().and_then(Result::err).unwrap_or(common);
            AddPartitionsToTxnPartitionResult { partition_index, partition_error_code }
        });
        AddPartitionsToTxnTopicResult { name, results_by_partition: results.collect() }
    });
    AddPartitionsToTxnResponse { results_by_topic: topics.collect(), ..Default::default() }
}

/// Each partition of a request, or the reason why it cannot be added.
async fn check(
    call: &Call<'_>,
    topics: &[AddPartitionsToTxnTopic],
) -> Result<Vec<Result<PartitionId, KafkaError>>, KafkaError> {
    let deadline = call.deadline(0);
    let names = topics.iter().map(|topic| topic.name.as_str()).collect();
    let mut found = Vec::new();
    for (topic, id) in topics.iter().zip(groups::topic_ids(call, names, deadline).await?) {
        found.extend(topic.partitions.iter().map(|it| groups::existing_partition(call, id, *it)));
    }

    let named: Vec<_> = found.iter().flatten().copied().collect();
    let checks = call.caller.check_participants(&named, deadline).await;
    for (partition, check) in found.iter_mut().filter(|it| it.is_ok()).zip(checks) {
        if let Err(error) = check {
            *partition = Err(groups::error_code(call, &error));
        }
    }
    Ok(found)
}

pub(super) async fn add_offsets(
    call: &Call<'_>,
    request: AddOffsetsToTxnRequest,
    connection: ConnectionId,
) -> AddOffsetsToTxnResponse {
    let AddOffsetsToTxnRequest { transactional_id, producer_id, producer_epoch, group_id } =
        request;
    let sender = sender(transactional_id, producer_id, producer_epoch, connection);
    let added = call.caller.add_to_transaction(&sender, &[], Some(&group_id), call.deadline(0));
    let error_code = result_code(call, &sender.id, added.await);
    AddOffsetsToTxnResponse { error_code, ..Default::default() }
}

/// Unlike the other requests, this one is sent to the coordinator of the group.
pub(super) async fn stage_offsets(
    call: &Call<'_>,
    mut request: TxnOffsetCommitRequest,
    connection: ConnectionId,
) -> TxnOffsetCommitResponse {
    let id = std::mem::take(&mut request.transactional_id);
    let sender = sender(id, request.producer_id, request.producer_epoch, connection);
    let topics = groups::commit_with(call, request.into(), async |commit, deadline| {
        let staged = call.caller.stage_classic(&sender, commit, deadline).await;
        staged.map_err(|error| error_code(call, &sender.id, &error))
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
    let result = if committed { TransactionResult::Commit } else { TransactionResult::Abort };
    let ended = call.caller.end_transaction(&sender, None, result, call.deadline(0)).await;
    EndTxnResponse { error_code: result_code(call, &sender.id, ended), ..Default::default() }
}

fn sender(id: String, producer: i64, epoch: i16, connection: ConnectionId) -> Sender {
    let producer = ProducerId::new(producer);
    let epoch = ProducerEpoch::new(epoch);
    Sender { id, producer, epoch, connection: Some(connection) }
}

/// The wire code of an error of the transactional id `id`. An id and a group need the same action,
/// so only the name shows which of them was denied.
pub(super) fn error_code(call: &Call<'_>, id: &str, error: &GroupError) -> KafkaError {
    let general = groups::error_code(call, error);
    let on_id = ("permission", Permission { action: Action::Join, name: id.into() }.to_string());
    if error.code() == ErrorCode::Denied && error.fields().contains(&on_id) {
        return KafkaError::TransactionalIdAuthorizationFailed;
    }
    general
}

fn result_code<T>(call: &Call<'_>, id: &str, result: Result<T, GroupError>) -> KafkaError {
    result.map_or_else(|error| error_code(call, id, &error), |_| KafkaError::None)
}
