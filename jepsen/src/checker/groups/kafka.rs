//! Counts what the members on the Kafka port did. A commit proves the most, because the other checks
//! require that its member owned the partition and that its records were delivered.

use std::collections::HashMap;

use super::super::family::{Completed, Family};
use super::super::finding::Findings;
use super::super::run::Run;
use super::GroupPartition;
use crate::history::{Call, Outcome};

/// For each partition, whether a Kafka member made its last commit.
#[derive(Debug, Default)]
pub(crate) struct KafkaMembers(HashMap<GroupPartition, bool>);

impl Family for KafkaMembers {
    fn completed(&mut self, op: &Completed<'_>, run: &mut Run, out: &mut Findings) {
        match (&op.open.call, op.answer.ok()) {
            (Call::Poll { by: Some(by), .. }, Some(Outcome::Polled { partitions }))
                if by.is_kafka() =>
            {
                let batches = partitions.iter().flat_map(|it| &it.batches);
                out.note("kafka_records", batches.map(|it| it.values.len() as u64).sum());
            }
            (Call::Ack { by, partition, .. }, Some(_)) => {
                let is_kafka = by.is_kafka();
                if is_kafka {
                    run.kafka_commits += 1;
                    out.note("kafka_commits", 1);
                }
                let before = self.0.insert((by.group.clone(), partition.clone()), is_kafka);
                if before == Some(!is_kafka) {
                    out.note("kafka_handovers", 1);
                }
            }
            _ => {}
        }
    }
}
