//! Prints findings in human-readable form or for scripts.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::args::{Format, Global};
use crate::output;
use quipu_insight::doctor::finding::{Finding, Place, Severity};
use quipu_insight::doctor::{groups, queues};

/// How many groups or queues with the same kind of finding are listed individually.
const GROUPS_LISTED_MAX: usize = 3;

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
            for line in lines(&summarized(findings)) {
                output::line(&line)?;
            }
            if is_healthy {
                output::line("healthy")?;
            }
            Ok(())
        }
    }
}

/// Replaces all but the first findings of each kind about groups with one line, so that hundreds of
/// groups do not push the errors off the screen.
fn summarized(findings: &[Finding]) -> Vec<Finding> {
    let key = |finding: &Finding| (finding.severity, finding.kind);
    let mut shown = Vec::new();
    let mut counts = BTreeMap::new();
    for finding in findings {
        let count = counts.entry(key(finding)).or_insert(0);
        *count += 1;
        let is_queue = queues::KINDS.contains(&finding.kind);
        if *count <= GROUPS_LISTED_MAX || !(is_queue || groups::KINDS.contains(&finding.kind)) {
            shown.push(finding.clone());
        } else if *count == GROUPS_LISTED_MAX + 1 {
            let total = findings.iter().filter(|other| key(other) == key(finding)).count();
            let noun = if is_queue { "more queue" } else { "more group" };
            let place = Place::Other(output::counted(total - GROUPS_LISTED_MAX, noun));
            let what = "the same finding; -o json lists all of them".to_owned();
            shown.push(Finding { place, what, ..finding.clone() });
        }
    }
    shown
}

/// One line per finding, followed by the advice. Consecutive findings with the same advice share
/// one advice line.
fn lines(findings: &[Finding]) -> Vec<String> {
    let mut lines = Vec::new();
    for alike in findings.chunk_by(|one, next| one.advice == next.advice) {
        for Finding { severity, place, what, .. } in alike {
            lines.push(format!("{:<8} {place}: {what}", severity.label()));
        }
        lines.push(format!("         -> {}", alike[0].advice));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use quipu_insight::doctor::groups::GroupSample;

    #[test]
    fn a_finding_shows_severity_place_problem_and_advice() {
        let finding = Finding::new(
            Severity::Error,
            "node-down",
            Place::Node(3),
            "does not respond",
            "start it",
        );
        assert_eq!(
            lines(&[finding]),
            ["error    node 3: does not respond", "         -> start it"]
        );
    }

    #[test]
    fn many_groups_with_the_same_finding_are_summarized() {
        let rests = GroupSample { members: 0, lag: 9, committed: 1, ..Default::default() };
        let groups: BTreeMap<_, _> =
            (1..=60).map(|n| (format!("sms-{n}"), rests.clone())).collect();
        let lines = lines(&summarized(&groups::findings(&groups, &groups)));
        assert_eq!(lines.len(), 5, "{lines:?}");
        assert!(lines[3].starts_with("note     57 more groups: "), "{}", lines[3]);
        assert_eq!(lines[0], "note     group sms-1: has no members: 9 records are unread");
        assert!(lines[4].ends_with("quipu group delete GROUP"), "{}", lines[4]);
    }
}
