//! The audit records of a completed erasure.

use quipu_audit::{Kind, Outcome, Record};
use quipu_types::erasure::Erasure;

use super::tasks::AuditLog;

const FINDINGS_PER_RECORD_MAX: usize = 20;

impl AuditLog {
    /// Writes this node's part of the receipt to its audit log.
    pub fn record_erasure(&self, erasure: &Erasure) {
        let Erasure { id, requested_by, ticket, topics, findings, .. } = erasure;
        let Some(recorder) = self.recorder() else { return };

        let mut lines = Vec::new();
        for finding in findings.iter().filter(|finding| finding.node == self.node.id) {
            let Some(topic) = topics.get(&finding.partition.topic) else { continue };
            let range = match finding.range {
                Some((first, last)) => format!(" offsets={first}-{last}"),
                None => String::new(),
            };
            lines.push(format!(
                "{}/{} records={}{range} undecodable={}",
                topic.name, finding.partition.index, finding.records, finding.undecodable
            ));
        }
        if lines.is_empty() {
            lines.push("nothing found".to_owned());
        }

        for part in lines.chunks(FINDINGS_PER_RECORD_MAX) {
            recorder.add(Record {
                operation: Some("CompleteErasure".to_owned()),
                detail: Some(format!("erasure {id} of {requested_by}: {}", part.join("; "))),
                ticket: ticket.clone(),
                ..recorder.new_record(None, Kind::Admin, Outcome::Ok)
            });
        }
    }
}
