//! The service `Erase`.

use quipu_erasure::{ErasureDescription, NOT_COVERED, StartErasure};
use quipu_proto::v1;
use quipu_types::TimestampMs;
use quipu_types::erasure::Erasure;

use super::call::{Call, Handled};
use super::methods::Methods;
use super::refusal::Refusal;

pub(super) fn register(methods: &mut Methods) {
    methods.unary(start).unary(describe);
}

async fn start(call: Call, it: v1::StartErasureRequest) -> Handled<v1::StartErasureResponse> {
    let v1::StartErasureRequest { keys, topics, ticket, salt, validate_only, .. } = it;
    let salt =
        salt[..].try_into().map_err(|_| Refusal::malformed("salt", "it must have 16 bytes"))?;
    let request = StartErasure { keys, topics, ticket, salt, is_dry_run: validate_only };
    let erasure = call.caller.start_erasure(&request, call.deadline).await?;
    Ok(v1::StartErasureResponse { erasure: Some(receipt(&erasure)), error: None })
}

async fn describe(
    call: Call,
    it: v1::DescribeErasuresRequest,
) -> Handled<v1::DescribeErasuresResponse> {
    let convert = if it.id.is_some() { receipt } else { summary };
    let described = call.caller.describe_erasures(it.id, call.deadline).await?;
    let erasures = described.into_iter().map(|ErasureDescription { erasure, awaited_nodes }| {
        let nodes = awaited_nodes
            .into_iter()
            .map(|(node, status)| v1::ErasingNode { node: node.get(), status });
        v1::ErasureReceipt { waiting_for: nodes.collect(), ..convert(&erasure) }
    });
    Ok(v1::DescribeErasuresResponse { erasures: erasures.collect(), error: None })
}

fn summary(erasure: &Erasure) -> v1::ErasureReceipt {
    let mut topics: Vec<_> = erasure.topics.values().map(|it| it.name.to_string()).collect();
    topics.sort();
    let partitions = erasure.findings.chunk_by(|a, b| a.partition == b.partition);
    v1::ErasureReceipt {
        id: erasure.id,
        requested_by: erasure.requested_by.clone(),
        ticket: erasure.ticket.clone(),
        started_ms: erasure.started.get(),
        completed_ms: erasure.completed.map(TimestampMs::get),
        keys: erasure.keys.count() as u64,
        topics,
        records: partitions.filter_map(|found| found.iter().map(|it| it.records).max()).sum(),
        ..<_>::default()
    }
}

fn receipt(erasure: &Erasure) -> v1::ErasureReceipt {
    let replicas = erasure.findings.iter().filter_map(|it| {
        Some(v1::ErasedReplica {
            topic: erasure.topics.get(&it.partition.topic)?.name.to_string(),
            partition: it.partition.index.get(),
            node: it.node.get(),
            records: it.records,
            first_offset: it.range.map(|(first, _)| first.get()),
            last_offset: it.range.map(|(_, last)| last.get()),
            undecodable_batches: it.undecodable,
        })
    });
    let mut replicas: Vec<_> = replicas.collect();
    replicas.sort_by(|a, b| a.topic.cmp(&b.topic));

    v1::ErasureReceipt {
        replicas,
        not_covered: NOT_COVERED.map(str::to_owned).into(),
        ..summary(erasure)
    }
}
