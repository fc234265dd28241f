//! The audit records of a completed erasure.

use quipu_audit::{Kind, Outcome, Record};
use quipu_types::erasure::{Erasure, Place};

use super::tasks::AuditLog;

const FINDINGS_PER_RECORD_MAX: usize = 20;

impl AuditLog {
    /// Writes this node's part of the receipt, and that of the archive, to its audit log.
    pub fn record_erasure(&self, erasure: &Erasure) {
        let Erasure { id, requested_by, ticket, topics, findings, .. } = erasure;
        let Some(recorder) = self.recorder() else { return };

        let mut lines = Vec::new();
        for finding in findings {
            let place = match finding.place {
                Place::Node(node) if node == self.node.id => "",
                Place::Node(_) => continue,
                Place::Archive { .. } => " archive",
            };
            let Some(topic) = topics.get(&finding.partition.topic) else { continue };
            let range = match finding.range {
                Some((first, last)) => format!(" offsets={first}-{last}"),
                None => String::new(),
            };
            lines.push(format!(
                "{}/{}{place} records={}{range} undecodable={}",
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
