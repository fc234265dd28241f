//! ListTransactions, DescribeTransactions and DescribeProducers (KIP-664), with which Flink and
//! `kafka-transactions.sh` find open transactions.

use std::collections::{BTreeMap, BTreeSet};

use quipu_groups::transactions::{IdFilter, TransactionState as State, TransactionalId};
use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::{
    DescribeProducersPartitionResponse, DescribeProducersRequest, DescribeProducersResponse,
    DescribeProducersTopicResponse, DescribeTransactionsRequest, DescribeTransactionsResponse,
    DescribedTransaction, DescribedTransactionTopic, ListTransactionsRequest,
    ListTransactionsResponse, ProducerState, TransactionState,
};
use quipu_runtime::Deadline;
use quipu_types::transaction::TransactionResult::{Abort, Commit};
use quipu_types::{ErrorCode, PartitionId, TopicId};

use crate::kafka::call::{
    Call, NO_OFFSET, merge_partitions, partition_index, run_concurrently, wire_offset,
};

const NO_START_TIME: i64 = -1;

/// Kafka's names of the states. Quipu has no equivalent of the last two.
const STATE_NAMES: [&str; 8] = [
    "Empty",
    "Ongoing",
    "PrepareCommit",
    "PrepareAbort",
    "CompleteCommit",
    "CompleteAbort",
    "PrepareEpochFence",
    "Dead",
];

fn state_name(id: &TransactionalId) -> &'static str {
    let Some(latest) = &id.latest else { return "Empty" };
    match latest.state {
        State::Open => "Ongoing",
        State::Ending(Commit) => "PrepareCommit",
        State::Ending(Abort) => "PrepareAbort",
        State::Ended(Commit) => "CompleteCommit",
        State::Ended(Abort) => "CompleteAbort",
    }
}

pub(in crate::kafka) fn list_transactions(
    call: &Call<'_>,
    request: ListTransactionsRequest,
) -> ListTransactionsResponse {
    if call.caller.is_listing_incomplete() {
        let error_code = call.record_code(ErrorCode::PartitionNotReady);
        return ListTransactionsResponse { error_code, ..Default::default() };
    }

    let states = BTreeSet::from_iter(request.state_filters);
    let producers = BTreeSet::from_iter(request.producer_id_filters);
    let now_ms = call.caller.broker().cluster_time().get();
    let older_than_ms = request.duration_filter;
    let (mut ids, _) = match call.caller.list_transactions(IdFilter::All) {
        Ok(listed) => listed,
        Err(error) => {
            let error_code = call.record_error(&error);
            return ListTransactionsResponse { error_code, ..Default::default() };
        }
    };
    ids.retain(|(_, id)| {
        let is_old_enough = id
            .latest
            .as_ref()
            .is_some_and(|latest| now_ms.saturating_sub(latest.began_at.get()) > older_than_ms);
        // An empty list and a negative duration disable their filters.
        (states.is_empty() || states.contains(state_name(id)))
            && (producers.is_empty() || producers.contains(&id.producer.get()))
            && (older_than_ms < 0 || is_old_enough)
    });

    let transactions = ids.into_iter().map(|(name, id)| TransactionState {
        transactional_id: name.into(),
        producer_id: id.producer.get(),
        transaction_state: state_name(&id).to_owned(),
    });
    let unknown_states = states.into_iter().filter(|name| !STATE_NAMES.contains(&name.as_str()));
    ListTransactionsResponse {
        unknown_state_filters: unknown_states.collect(),
        transaction_states: transactions.collect(),
        ..Default::default()
    }
}

/// Handles DescribeTransactions. An id that is named twice is described once, so that a small
/// request cannot cause a huge response.
pub(in crate::kafka) async fn describe_transactions(
    call: &Call<'_>,
    request: DescribeTransactionsRequest,
) -> DescribeTransactionsResponse {
    let ids = BTreeSet::from_iter(request.transactional_ids);
    let futures = ids.into_iter().map(|id| describe_id(call, id));
    let transaction_states = run_concurrently(futures).await;
    DescribeTransactionsResponse { transaction_states, ..Default::default() }
}

async fn describe_id(call: &Call<'_>, transactional_id: String) -> DescribedTransaction {
    let result = call.caller.describe_transaction(&transactional_id).await;
    let error_code = match result {
        Ok(Some(row)) => return encode_id(call, transactional_id, &row),
        Ok(None) => KafkaError::TransactionalIdNotFound,
        Err(error) => call.record_error(&error),
    };
    DescribedTransaction { error_code, transactional_id, ..Default::default() }
}

fn encode_id(
    call: &Call<'_>,
    transactional_id: String,
    row: &TransactionalId,
) -> DescribedTransaction {
    let unfinished = row.unfinished();

    let mut by_topic: BTreeMap<String, Vec<i32>> = BTreeMap::new();
    for partition in unfinished.into_iter().flat_map(|it| &it.partitions) {
        let Some(topic) = call.caller.broker().topic_name(&partition.topic) else { continue };
        let Ok(index) = i32::try_from(partition.index.get()) else { continue };
        by_topic.entry(topic.to_string()).or_default().push(index);
    }
    let topics = by_topic
        .into_iter()
        .map(|(topic, partitions)| DescribedTransactionTopic { topic, partitions });

    DescribedTransaction {
        error_code: KafkaError::None,
        transactional_id,
        transaction_state: state_name(row).to_owned(),
        transaction_timeout_ms: i32::try_from(row.timeout_ms).unwrap_or(i32::MAX),
        transaction_start_time_ms: unfinished.map_or(NO_START_TIME, |it| it.began_at.get()),
        producer_id: row.producer.get(),
        producer_epoch: row.epoch.get(),
        topics: topics.collect(),
    }
}

/// Handles DescribeProducers, and lists only the producers with an open transaction. A partition
/// that is named twice is described once, so that a small request cannot cause a huge response.
pub(in crate::kafka) async fn describe_producers(
    call: &Call<'_>,
    request: DescribeProducersRequest,
) -> DescribeProducersResponse {
    let deadline = call.default_deadline();
    let requested = merge_partitions(
        request.topics.into_iter().map(|topic| (topic.name, topic.partition_indexes)),
    );
    let names = requested.keys().map(String::as_str).collect();
    let lookups = call.caller.topics_named(names, deadline).await;

    let mut topics = Vec::new();
    for ((name, indexes), topic) in requested.into_iter().zip(lookups) {
        let topic = topic.map(|topic| topic.id).map_err(|error| call.record_error(&error));
        let futures =
            indexes.into_iter().map(|index| describe_partition(call, topic, index, deadline));
        let partitions = run_concurrently(futures).await;
        topics.push(DescribeProducersTopicResponse { name, partitions });
    }
    DescribeProducersResponse { topics, ..Default::default() }
}

async fn describe_partition(
    call: &Call<'_>,
    topic: Result<TopicId, KafkaError>,
    index: i32,
    deadline: Deadline,
) -> DescribeProducersPartitionResponse {
    let result = match topic {
        Ok(topic) => {
            let partition = PartitionId::new(topic, partition_index(index));
            call.caller
                .open_transactions(partition, deadline)
                .await
                .map_err(|error| call.record_error(&error))
        }
        Err(error_code) => Err(error_code),
    };
    let (open_transactions, error_code) = match result {
        Ok(transactions) => (transactions, KafkaError::None),
        Err(error_code) => (Vec::new(), error_code),
    };

    let producers = open_transactions.iter().map(|transaction| ProducerState {
        producer_id: transaction.enlistment.key.producer.get(),
        producer_epoch: transaction.enlistment.epoch.get().into(),
        // Tools compute the age of the transaction from this field.
        last_timestamp: transaction.enlistment.key.began_at().get(),
        current_txn_start_offset: transaction.first_offset.map_or(NO_OFFSET, wire_offset),
        ..Default::default()
    });
    DescribeProducersPartitionResponse {
        partition_index: index,
        active_producers: producers.collect(),
        error_code,
        error_message: None,
    }
}
