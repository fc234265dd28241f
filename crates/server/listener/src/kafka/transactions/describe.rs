//! ListTransactions and DescribeProducers (KIP-664), with which Flink finds the transactions that
//! an earlier run has left open.

use std::collections::{BTreeMap, BTreeSet};

use quipu_groups::transactions::{TransactionState as State, TransactionalId};
use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::{
    DescribeProducersPartitionResponse, DescribeProducersRequest, DescribeProducersResponse,
    DescribeProducersTopicResponse, ListTransactionsRequest, ListTransactionsResponse,
    ProducerState, TransactionState,
};
use quipu_runtime::Deadline;
use quipu_types::transaction::TransactionResult::{Abort, Commit};
use quipu_types::{ErrorCode, PartitionId, TopicId};

use crate::kafka::call::{Call, in_order, partition_index, wire_offset};

/// Kafka's names of the states. Quipu has no equivalent of the last two.
const STATES: [(&str, Option<State>); 8] = [
    ("Empty", None),
    ("Ongoing", Some(State::Open)),
    ("PrepareCommit", Some(State::Ending(Commit))),
    ("PrepareAbort", Some(State::Ending(Abort))),
    ("CompleteCommit", Some(State::Ended(Commit))),
    ("CompleteAbort", Some(State::Ended(Abort))),
    ("PrepareEpochFence", None),
    ("Dead", None),
];

fn state_name(id: &TransactionalId) -> &'static str {
    let state = id.latest.as_ref().map(|latest| latest.state);
    STATES.iter().find(|it| it.1 == state).expect("every state has a name").0
}

pub(in crate::kafka) fn list_transactions(
    call: &Call<'_>,
    request: ListTransactionsRequest,
) -> ListTransactionsResponse {
    if call.caller.is_loading_groups() {
        let error_code = call.fail_with(ErrorCode::PartitionNotReady);
        return ListTransactionsResponse { error_code, ..Default::default() };
    }

    let mut states = BTreeSet::from_iter(request.state_filters);
    let producers = BTreeSet::from_iter(request.producer_id_filters);
    let now = call.caller.broker().cluster_time().get();
    let age_ms = request.duration_filter;
    let (mut ids, _) = call.caller.list_transactions(false);
    ids.retain(|(_, id)| {
        let age = id.latest.as_ref().map(|latest| now.saturating_sub(latest.began_at.get()));
        (states.is_empty() || states.contains(state_name(id)))
            && (producers.is_empty() || producers.contains(&id.producer.get()))
            && (age_ms < 0 || age > Some(age_ms))
    });

    let listed = ids.into_iter().map(|(name, id)| TransactionState {
        transactional_id: name.into(),
        producer_id: id.producer.get(),
        transaction_state: state_name(&id).to_owned(),
    });
    states.retain(|name| STATES.iter().all(|known| known.0 != name));
    ListTransactionsResponse {
        unknown_state_filters: Vec::from_iter(states),
        transaction_states: listed.collect(),
        ..Default::default()
    }
}

/// Lists only the producers with an open transaction. A partition that is named twice is described
/// once, so that a small request cannot multiply them.
pub(in crate::kafka) async fn describe_producers(
    call: &Call<'_>,
    request: DescribeProducersRequest,
) -> DescribeProducersResponse {
    let deadline = call.deadline(0);
    let mut requested = BTreeMap::<_, BTreeSet<i32>>::new();
    for topic in request.topics {
        requested.entry(topic.name).or_default().extend(topic.partition_indexes);
    }
    let names = requested.keys().map(String::as_str).collect();
    let found = call.caller.topics_named(names, deadline).await;

    let mut topics = Vec::new();
    for ((name, indexes), topic) in requested.into_iter().zip(found) {
        let topic = topic.map(|topic| topic.id).map_err(|error| call.fail(&error));
        let partitions = indexes.into_iter().map(|index| partition(call, topic, index, deadline));
        let partitions = in_order(partitions).await;
        topics.push(DescribeProducersTopicResponse { name, partitions });
    }
    DescribeProducersResponse { topics, ..Default::default() }
}

async fn partition(
    call: &Call<'_>,
    topic: Result<TopicId, KafkaError>,
    index: i32,
    deadline: Deadline,
) -> DescribeProducersPartitionResponse {
    let open = async {
        let partition = PartitionId::new(topic?, partition_index(index));
        call.caller.open_transactions(partition, deadline).await.map_err(|it| call.fail(&it))
    };
    let open = open.await;

    let producers = open.iter().flatten().map(|transaction| ProducerState {
        producer_id: transaction.enlistment.key.producer.get(),
        producer_epoch: transaction.enlistment.epoch.get().into(),
        current_txn_start_offset: transaction.first_offset.map_or(-1, wire_offset),
        ..Default::default()
    });
    DescribeProducersPartitionResponse {
        partition_index: index,
        active_producers: producers.collect(),
        error_code: open.err().unwrap_or_default(),
        error_message: None,
    }
}
