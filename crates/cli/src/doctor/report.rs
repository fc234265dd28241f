//! Prints findings in human-readable form or for scripts.

use serde::Serialize;

use super::finding::{Finding, Severity};
use crate::args::{Format, Global};
use crate::output;

#[derive(Serialize)]
struct Report<'a> {
    is_healthy: bool,
    findings: &'a [Finding],
}

pub(super) fn print(global: &Global, findings: &[Finding]) -> anyhow::Result<()> {
    let is_healthy = findings.iter().all(|finding| finding.severity == Severity::Note);
    match global.output {
        Format::Json => output::json(&Report { is_healthy, findings }),
        Format::Raw => findings.iter().try_for_each(|finding| output::line(finding.kind)),
        Format::Table => {
            for line in lines(findings) {
                output::line(&line)?;
            }
            if is_healthy {
                output::line("healthy")?;
            }
            Ok(())
        }
    }
}

/// One line per finding, followed by the advice. Consecutive findings with the same advice share
/// one advice line.
fn lines(findings: &[Finding]) -> Vec<String> {
    let mut lines = Vec::new();
    for alike in findings.chunk_by(|one, next| one.advice == next.advice) {
        let wrong = |finding: &Finding| {
            let Finding { severity, place, what, .. } = finding;
            format!("{:<8} {place}: {what}", severity.word())
        };
        lines.extend(alike.iter().map(wrong));
        lines.push(format!("         -> {}", alike[0].advice));
    }
    lines
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::doctor::groups::{self, GroupSample};

    #[test]
    fn a_finding_shows_severity_place_problem_and_advice() {
        let finding =
            Finding::new(Severity::Error, "node-down", "node 3", "does not respond", "start it");
        assert_eq!(
            lines(&[finding]),
            ["error    node 3: does not respond", "         -> start it"]
        );
    }

    #[test]
    fn groups_without_members_take_a_line_each() {
        let rests = GroupSample { members: 0, lag: 9, committed: 1, ..Default::default() };
        let groups: BTreeMap<_, _> =
            (1..=60).map(|n| (format!("sms-{n}"), rests.clone())).collect();
        let lines = lines(&groups::findings(&groups, &groups));
        assert_eq!(lines.len(), 61, "the advice is printed once");
        assert_eq!(lines[0], "note     group sms-1: has no members: 9 records are unread");
        assert!(lines[60].ends_with("quipu group delete GROUP"), "{}", lines[60]);
    }
}
