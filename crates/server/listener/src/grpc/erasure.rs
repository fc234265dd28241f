//! The service `Erase`.

use quipu_broker::topics::YieldBudget;
use quipu_erasure::{ErasureDescription, StartErasure, not_covered};
use quipu_proto::v1;
use quipu_types::erasure::Erasure;
use quipu_types::{NodeId, PartitionId, TimestampMs};

use super::call::{Call, Handled};
use super::methods::Methods;
use super::refusal::Refusal;
use super::validate;

/// The bytes of a key whose hashing counts as one unit of work.
const HASH_BLOCK_BYTES: usize = 64;

pub(super) fn register(methods: &mut Methods) {
    methods.unary(start).unary(describe).unary(list_erased);
}

async fn start(call: Call, request: v1::StartErasureRequest) -> Handled<v1::StartErasureResponse> {
    let v1::StartErasureRequest { keys, topics, ticket, salt, validate_only, .. } = request;
    let salt =
        salt[..].try_into().map_err(|_| Refusal::malformed("salt", "it must have 16 bytes"))?;
    let command = StartErasure { keys, topics, ticket, salt, is_dry_run: validate_only };
    let erasure = call.caller.start_erasure(&command, call.deadline).await?;
    Ok(v1::StartErasureResponse { erasure: Some(receipt(&erasure)), error: None })
}

async fn describe(
    call: Call,
    request: v1::DescribeErasuresRequest,
) -> Handled<v1::DescribeErasuresResponse> {
    let descriptions = call.caller.describe_erasures(request.id, call.deadline).await?;

    let mut erasures = Vec::new();
    for ErasureDescription { erasure, awaited_nodes } in descriptions {
        let mut description =
            if request.id.is_some() { receipt(&erasure) } else { summary(&erasure) };
        description.waiting_for = awaited_nodes
            .into_iter()
            .map(|(node, status)| v1::ErasingNode { node: node.get(), status })
            .collect();
        erasures.push(description);
    }
    Ok(v1::DescribeErasuresResponse { erasures, error: None })
}

async fn list_erased(
    call: Call,
    request: v1::ListErasedRequest,
) -> Handled<v1::ListErasedResponse> {
    let v1::ListErasedRequest { topic, topic_id, records } = request;
    let id = validate::topic_id(&topic_id, || "topic_id".to_owned())?;
    validate::count(records.len(), "records")?;
    let (erasures, trimmed) = call.caller.erasures_of(&topic, id).await?;
    call.caller.admit_key_checks(&topic, records.len())?;

    let mut yield_budget = YieldBudget::default();
    let mut ends: Vec<u64> = Vec::new();
    let mut are_erased = vec![false; records.len()];
    for erasure in &erasures {
        let own_ends = &erasure.topics[&id].ends;
        ends.resize(ends.len().max(own_ends.len()), 0);
        for (end, own_end) in ends.iter_mut().zip(own_ends) {
            *end = own_end.get().max(*end);
        }

        for (record, is_erased) in records.iter().zip(&mut are_erased) {
            yield_budget.consume(1 + record.key.len() / HASH_BLOCK_BYTES).await;
            let end = erasure.end(PartitionId::new(id, validate::partition(record.partition)));
            *is_erased |= record.offset < end.get() && erasure.keys.matches(&record.key);
        }
    }

    let completed_id = erasures.last().filter(|it| it.is_complete()).map(|it| it.id);
    let completed_age_ms = erasures.last().map_or(0, |it| call.caller.completed_age_ms(it));
    Ok(v1::ListErasedResponse {
        completed_id,
        completed_age_ms,
        ends,
        are_erased,
        trimmed,
        error: None,
    })
}

fn summary(erasure: &Erasure) -> v1::ErasureReceipt {
    let mut topics: Vec<_> = erasure.topics.values().map(|it| it.name.to_string()).collect();
    topics.sort();

    v1::ErasureReceipt {
        id: erasure.id,
        requested_by: erasure.requested_by.clone(),
        ticket: erasure.ticket.clone(),
        started_ms: erasure.started.get(),
        completed_ms: erasure.completed.map(TimestampMs::get),
        keys: erasure.keys.count() as u64,
        topics,
        records: erasure.record_count(),
        archived_bytes: erasure.archived_bytes(),
        ..<_>::default()
    }
}

fn receipt(erasure: &Erasure) -> v1::ErasureReceipt {
    let mut replicas = Vec::new();
    for finding in &erasure.findings {
        let Some(topic) = erasure.topics.get(&finding.partition.topic) else { continue };
        replicas.push(v1::ErasedReplica {
            topic: topic.name.to_string(),
            partition: finding.partition.index.get(),
            node: finding.place.node().map(NodeId::get),
            records: finding.records,
            first_offset: finding.range.map(|(first, _)| first.get()),
            last_offset: finding.range.map(|(_, last)| last.get()),
            undecodable_batches: finding.undecodable,
        });
    }
    replicas.sort_by(|a, b| a.topic.cmp(&b.topic));

    v1::ErasureReceipt { replicas, not_covered: not_covered(erasure), ..summary(erasure) }
}
