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

fn summary(erasure: &Erasure) -> v1::ErasureReceipt {
    let mut topics: Vec<_> = erasure.topics.values().map(|it| it.name.to_string()).collect();
    topics.sort();

    // Every replica of a partition reports the records that it found. Take the maximum per
    // partition, so that a record is not counted once per replica.
    let records = erasure
        .findings
        .chunk_by(|a, b| a.partition == b.partition)
        .filter_map(|findings| findings.iter().map(|finding| finding.records).max())
        .sum();

    v1::ErasureReceipt {
        id: erasure.id,
        requested_by: erasure.requested_by.clone(),
        ticket: erasure.ticket.clone(),
        started_ms: erasure.started.get(),
        completed_ms: erasure.completed.map(TimestampMs::get),
        keys: erasure.keys.count() as u64,
        topics,
        records,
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
            node: finding.node.get(),
            records: finding.records,
            first_offset: finding.range.map(|(first, _)| first.get()),
            last_offset: finding.range.map(|(_, last)| last.get()),
            undecodable_batches: finding.undecodable,
        });
    }
    replicas.sort_by(|a, b| a.topic.cmp(&b.topic));

    v1::ErasureReceipt {
        replicas,
        not_covered: NOT_COVERED.map(str::to_owned).into(),
        ..summary(erasure)
    }
}
