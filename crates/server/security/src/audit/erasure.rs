//! The audit records of a completed erasure.

use quipu_audit::{Kind, Outcome, Record};
use quipu_types::erasure::Erasure;

use super::tasks::AuditLog;

/// Findings per audit record.
const AUDITED_MAX: usize = 20;

impl AuditLog {
    /// Writes this node's part of the receipt to its audit log.
    pub fn record_erasure(&self, erasure: &Erasure) {
        let Erasure { id, requested_by, ticket, topics, findings, .. } = erasure;
        let Some(recorder) = self.recorder() else { return };

        let own = findings.iter().filter(|it| it.node == self.node.id).filter_map(|it| {
            let name = &topics.get(&it.partition.topic)?.name;
            let index = it.partition.index;
            let range = it
                .range
                .map(|(first, last)| format!(" offsets={first}-{last}"))
                .unwrap_or_default();
            Some(format!(
                "{name}/{index} records={}{range} undecodable={}",
                it.records, it.undecodable
            ))
        });

        let mut lines: Vec<_> = own.collect();
        if lines.is_empty() {
            lines.push("nothing found".to_owned());
        }
        for part in lines.chunks(AUDITED_MAX) {
            recorder.add(Record {
                operation: Some("CompleteErasure".to_owned()),
                detail: Some(format!("erasure {id} of {requested_by}: {}", part.join("; "))),
                ticket: ticket.clone(),
                ..recorder.describe(None, Kind::Admin, Outcome::Ok)
            });
        }
    }
}
