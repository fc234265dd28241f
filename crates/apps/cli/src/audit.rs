//! `quipu audit`: show, verify and export the audit log. The format and the checks are in the crate
//! `quipu-audit`.

use crate::args::{AuditVerb, Global};

mod acts;
mod export;
mod file;
mod log;
mod period;
mod tail;
mod verify;

/// Runs `quipu audit …`.
pub fn run(global: &Global, verb: AuditVerb) -> anyhow::Result<()> {
    match verb {
        AuditVerb::Tail(args) => tail::run(global, &args),
        AuditVerb::Verify(args) => verify::run(global, &args),
        AuditVerb::Export(args) => export::run(global, &args),
    }
}
