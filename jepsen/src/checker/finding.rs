//! Detected anomalies and their evidence.

use std::collections::BTreeMap;

use serde::Serialize;

use super::Anomaly;

/// Number of findings kept per anomaly. Further findings are only counted.
const KEPT: usize = 20;

/// One anomaly and its evidence.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// The kind of anomaly.
    pub anomaly: Anomaly,
    /// The partition, group or topic.
    pub subject: String,
    /// The affected offsets.
    pub offsets: Vec<u64>,
    /// The lines of the history that show the anomaly.
    pub lines: Vec<u64>,
    /// What happened, in one sentence.
    pub why: String,
}

/// Collects findings, a bounded number of each kind.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    kept: Vec<Finding>,
    counts: BTreeMap<Anomaly, u64>,
    notes: BTreeMap<&'static str, u64>,
}

impl Findings {
    /// Records an anomaly. A 0 in `lines` means "no line" and is ignored.
    pub(crate) fn report(
        &mut self,
        anomaly: Anomaly,
        subject: &impl ToString,
        offsets: &[u64],
        lines: &[u64],
        why: impl FnOnce() -> String,
    ) {
        let count = self.counts.entry(anomaly).or_default();
        *count += 1;
        if *count > KEPT as u64 {
            return;
        }
        let mut lines: Vec<u64> = lines.iter().copied().filter(|line| *line > 0).collect();
        lines.sort_unstable();
        lines.dedup();
        let finding = Finding {
            anomaly,
            subject: subject.to_string(),
            offsets: offsets.to_vec(),
            lines,
            why: why(),
        };
        self.kept.push(finding);
    }

    /// Adds `more` to the counter `name`. Such counters record events that are tolerated.
    pub(crate) fn note(&mut self, name: &'static str, more: u64) {
        *self.notes.entry(name).or_default() += more;
    }

    /// Records the maximum value seen under a name.
    pub(crate) fn note_max(&mut self, name: &'static str, figure: u64) {
        let kept = self.notes.entry(name).or_default();
        *kept = figure.max(*kept);
    }

    pub(crate) fn into_parts(
        mut self,
    ) -> (Vec<Finding>, BTreeMap<Anomaly, u64>, BTreeMap<&'static str, u64>) {
        self.kept.sort_by_key(|finding| (finding.anomaly, finding.lines.first().copied()));
        (self.kept, self.counts, self.notes)
    }
}
