//! Observations from a run that are not part of its history.

use std::time::Duration;

use crate::cluster::Node;

/// Node behaviour that clients did not see.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Remarks {
    /// Behaviour that no fault explains: a node exited on its own, or kept running when it should
    /// have exited.
    pub(crate) deaths: Vec<String>,
    /// Noteworthy behaviour that a fault explains: how nodes exited or refused to start.
    pub(crate) notes: Vec<String>,
    /// What a soak run has measured.
    pub(crate) measurements: Vec<String>,
}

impl Remarks {
    /// Records an exit that a fault has caused. A fault excuses an error, but not a crash.
    pub(super) fn note_exit(&mut self, process: &Node, summary: String) {
        if process.has_crashed() {
            self.deaths.push(format!("{summary}\n{}", process.log_tail()));
        } else {
            self.notes.push(summary);
        }
    }

    /// Checks that a process that was started on an unusable data directory exits on its own with
    /// an error.
    pub(super) async fn must_refuse(&mut self, process: &mut Node, what: &str, wait: Duration) {
        let has_ended = process.ends_within(wait).await;
        let has_failed = has_ended && process.ended.is_some_and(|status| !status.success());
        let (node, end) = (process.id(), process.end());
        if has_failed {
            self.note_exit(process, format!("node {node} refused to run on {what}: {end}"));
        } else {
            let how = if has_ended { "exited successfully on" } else { "keeps running on" };
            self.deaths.push(format!("node {node} {how} {what}: {end}"));
        }
    }
}
