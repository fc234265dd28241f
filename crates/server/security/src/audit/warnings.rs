//! What `quipu doctor` reports about the audit log.

use quipu_types::health::{NodeWarning, WarningKind};

use super::recorder::{STALL_WARNING, WhenFull};
use super::tasks::AuditLog;

impl AuditLog {
    /// Returns a warning if this node cannot store its audit records.
    #[must_use]
    pub fn warnings(&self) -> Vec<NodeWarning> {
        let Some(recorder) = self.recorder() else { return Vec::new() };
        let stall = recorder.stall.borrow().clone();
        let stall =
            stall.map(|(since, why)| (self.node.clock.monotonic().saturating_sub(since), why));

        let (problem, advice) = if recorder.status.borrow().is_full {
            let effect = match recorder.config.when_full {
                WhenFull::Continue => "audit records are lost",
                WhenFull::Refuse => "new logins and administration are rejected",
            };
            let why = stall.map(|(_, why)| format!(": {why}")).unwrap_or_default();
            (
                format!("the audit file is full, so {effect}{why}"),
                "see docs/runbooks/AuditLogFull.md",
            )
        } else if let Some((lasted, why)) = stall.filter(|(lasted, _)| *lasted >= STALL_WARNING) {
            let problem =
                format!("__audit has accepted no record for {} s: {why}", lasted.as_secs());
            (problem, "see docs/runbooks/AuditLogStalled.md")
        } else {
            return Vec::new();
        };

        vec![NodeWarning {
            kind: WarningKind::Audit,
            problem,
            advice: advice.to_owned(),
            is_accepted: false,
        }]
    }
}
