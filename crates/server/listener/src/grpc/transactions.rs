//! `quipu.v1.Transactions`.

use quipu_groups::CommitCommand;
use quipu_groups::transactions::{IdFilter, Init, Sender, TransactionState};
use quipu_proto::v1;
use quipu_types::transaction::TransactionResult;
use quipu_types::{ProducerEpoch, ProducerId, ShardId, TopicId, limits};

use super::call::{Call, Handled};
use super::groups::{by_topic, parse_partitions, parse_positions};
use super::methods::Methods;
use super::refusal::Refusal;

/// Adds the handlers of this file.
pub(super) fn register(methods: &mut Methods) {
    methods.unary(init).unary(add).unary(stage).unary(end).unary(list).unary(abort);
}

async fn init(
    call: Call,
    request: v1::InitTransactionsRequest,
) -> Handled<v1::InitTransactionsResponse> {
    let init = Init {
        id: request.transactional_id,
        timeout_ms: request.transaction_timeout_ms.into(),
        current: request.current.map(|it| parse_producer(Some(it), "current")).transpose()?,
        connection: None,
    };
    let (id, epoch) = call.caller.init_transactions(init, call.deadline).await?;
    let producer = Some(v1::TransactionalProducer { id: id.get(), epoch: epoch.get().into() });
    Ok(v1::InitTransactionsResponse { producer, error: None })
}

async fn add(
    call: Call,
    request: v1::AddToTransactionRequest,
) -> Handled<v1::AddToTransactionResponse> {
    let sender = parse_sender(request.transactional_id, request.producer)?;
    let partitions =
        parse_partitions(&request.partitions, "partitions", limits::TRANSACTION_PARTICIPANTS_MAX)?;
    let group = if request.group.is_empty() { None } else { Some(request.group.as_str()) };
    let number = call.caller.add_to_transaction(&sender, &partitions, group, call.deadline).await?;
    Ok(v1::AddToTransactionResponse { number, error: None })
}

async fn stage(call: Call, request: v1::StageOffsetsRequest) -> Handled<v1::StageOffsetsResponse> {
    let sender = parse_sender(request.transactional_id, request.producer)?;
    let member = if request.member_id.is_empty() {
        None
    } else {
        Some((request.member_id, request.member_epoch))
    };
    let command = CommitCommand {
        group: request.group,
        member,
        // 0 disables the check of the order of commits.
        sequence: 0,
        positions: parse_positions(&request.offsets)?,
        only_forward: false,
    };
    call.caller.stage_offsets(&sender, request.number, command, call.deadline).await?;
    Ok(v1::StageOffsetsResponse::default())
}

async fn end(
    call: Call,
    request: v1::EndTransactionRequest,
) -> Handled<v1::EndTransactionResponse> {
    let sender = parse_sender(request.transactional_id, request.producer)?;
    let result = if request.commit { TransactionResult::Commit } else { TransactionResult::Abort };
    call.caller.end_transaction(&sender, Some(request.number), result, call.deadline).await?;
    Ok(v1::EndTransactionResponse::default())
}

async fn list(call: Call, _: v1::ListTransactionsRequest) -> Handled<v1::ListTransactionsResponse> {
    let (ids, shards) = call.caller.list_transactions(IdFilter::Unfinished)?;
    let now_ms = call.caller.clock().cluster_ms();
    let topic_name = |id: &TopicId| {
        call.caller.broker().topic_name(id).map_or_else(|| id.to_string(), |it| it.to_string())
    };

    let mut transactions = Vec::new();
    for (id, row) in ids {
        let Some(latest) = row.latest else { continue };
        let state = match latest.state {
            TransactionState::Open => v1::TransactionState::Open,
            TransactionState::Ending(TransactionResult::Commit) => v1::TransactionState::Committing,
            TransactionState::Ending(TransactionResult::Abort) => v1::TransactionState::Aborting,
            TransactionState::Ended(_) => continue,
        };

        let topics = by_topic(&Vec::from_iter(latest.partitions), topic_name)
            .into_iter()
            .map(|entry| v1::TransactionTopic { topic: entry.topic, partitions: entry.partitions });
        transactions.push(v1::TransactionSummary {
            id: id.as_str().to_owned(),
            state: state.into(),
            began_at_ms: latest.began_at.get(),
            age_ms: u64::try_from(now_ms.saturating_sub(latest.began_at.get())).unwrap_or(0),
            timeout_ms: row.timeout_ms,
            topics: topics.collect(),
            groups: latest.groups.iter().map(|group| group.as_str().to_owned()).collect(),
            producer_id: latest.key.producer.get(),
            producer_epoch: latest.epoch.get().into(),
            number: latest.key.number,
        });
    }

    Ok(v1::ListTransactionsResponse {
        transactions,
        coordinator_shards: call.caller.coordinator_shards().map(ShardId::get).collect(),
        shards: shards.into_iter().map(ShardId::get).collect(),
        error: None,
    })
}

async fn abort(
    call: Call,
    request: v1::AbortTransactionRequest,
) -> Handled<v1::AbortTransactionResponse> {
    call.caller.abort_transaction(&request.transactional_id, call.deadline).await?;
    Ok(v1::AbortTransactionResponse::default())
}

/// Parses the sender of a transactional request. `connection` is `None`, because a gRPC request has
/// the number of its transaction. Only Kafka's requests, which lack that number, are tied to a
/// connection.
fn parse_sender(
    id: String,
    producer: Option<v1::TransactionalProducer>,
) -> Result<Sender, Refusal> {
    let (producer, epoch) = parse_producer(producer, "producer")?;
    Ok(Sender { id, producer, epoch, connection: None })
}

fn parse_producer(
    producer: Option<v1::TransactionalProducer>,
    field: &str,
) -> Result<(ProducerId, ProducerEpoch), Refusal> {
    if let Some(v1::TransactionalProducer { id, epoch }) = producer
        && id >= 0
        && epoch >= 0
        && let Ok(epoch) = i16::try_from(epoch)
    {
        return Ok((ProducerId::new(id), ProducerEpoch::new(epoch)));
    }
    Err(Refusal::malformed(field, "send the id and the epoch that Init returned"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_producer_that_init_cannot_have_returned_is_refused() {
        let given =
            |id, epoch| parse_producer(Some(v1::TransactionalProducer { id, epoch }), "producer");
        assert_eq!(given(7, 3), Ok((ProducerId::new(7), ProducerEpoch::new(3))));
        for refused in
            [parse_producer(None, "producer"), given(-1, 0), given(7, -1), given(7, 65_539)]
        {
            assert!(refused.expect_err("invalid").to_string().starts_with("producer: "));
        }
    }
}
