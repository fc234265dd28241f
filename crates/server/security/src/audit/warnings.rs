//! What `quipu doctor` reports about the audit log.

use quipu_types::health::{NodeWarning, WarningKind};

use super::recorder::{STALL_WARNING, Stall, WhenFull};
use super::tasks::AuditLog;

impl AuditLog {
    /// Returns a warning if this node cannot store its audit records.
    #[must_use]
    pub fn warnings(&self) -> Vec<NodeWarning> {
        let Some(recorder) = self.recorder() else { return Vec::new() };
        let stall = recorder.stall.borrow().clone();

        if recorder.status.borrow().is_full {
            let effect = match recorder.config.when_full {
                WhenFull::Continue => "audit records are lost",
                WhenFull::Refuse => "new logins and administration are rejected",
            };
            let why = stall.map(|stall| format!(": {}", stall.why)).unwrap_or_default();
            let problem = format!("the audit file is full, so {effect}{why}");
            return vec![warning(problem, "see docs/runbooks/AuditLogFull.md")];
        }

        let Some(Stall { since, why }) = stall else { return Vec::new() };
        let stalled_for = self.node.clock.monotonic().saturating_sub(since);
        if stalled_for < STALL_WARNING {
            return Vec::new();
        }
        let problem =
            format!("__audit has accepted no record for {} s: {why}", stalled_for.as_secs());
        vec![warning(problem, "see docs/runbooks/AuditLogStalled.md")]
    }
}

fn warning(problem: String, advice: &str) -> NodeWarning {
    NodeWarning { kind: WarningKind::Audit, problem, advice: advice.to_owned(), is_accepted: false }
}
