//! The label of an instance, from which the nodes list, count and retain it.

use std::collections::BTreeSet;
use std::fmt;

use quipu_client::TimestampMs;
use quipu_types::limits::LABEL_TEXT_BYTES_MAX;
use quipu_types::stream::{Label, Phase};

use crate::progress::Progress;
use crate::state::FlowState;

/// The text of a label, such as `RUNNING v=3 step=a step=b`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LabelText {
    pub(crate) state: FlowState,
    pub(crate) version: u64,
    /// The current steps. The text has as many as fit.
    pub(crate) steps: Vec<String>,
}

/// The word by which a list selects the instances at a step.
pub(crate) fn step_word(step: &str) -> String {
    format!("step={step}")
}

impl LabelText {
    /// Returns `None` if no flow wrote the text. That of an unanswered start has no version.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        if text == Label::PENDING {
            return Some(Self { state: FlowState::Pending, version: 0, steps: Vec::new() });
        }

        let mut words = text.split(' ');
        let state = words.next()?.parse().ok()?;
        let version = words.next()?.strip_prefix("v=")?.parse().ok()?;
        let steps = words.filter_map(|it| it.strip_prefix("step=")).map(str::to_owned).collect();
        Some(Self { state, version, steps })
    }

    pub(crate) fn label(&self, due: Option<TimestampMs>) -> Label {
        let text = self.to_string();
        if self.state.is_finished() {
            return Label { phase: Phase::Closed, due: None, text };
        }
        let phase = if self.state.is_stuck() { Phase::Stuck } else { Phase::Open };
        Label { phase, due, text }
    }
}

impl fmt::Display for LabelText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = format!("{} v={}", self.state, self.version);
        for word in self.steps.iter().map(|it| step_word(it)) {
            if text.len() + 1 + word.len() <= LABEL_TEXT_BYTES_MAX {
                text.push(' ');
                text.push_str(&word);
            }
        }
        f.write_str(&text)
    }
}

impl Progress {
    pub(crate) fn label(&self) -> Label {
        let leaves = self.current_leaves().into_iter();
        let steps = leaves.map(|it| self.steps[it].status.id.clone()).collect();
        LabelText { state: self.state, version: self.version, steps }.label(self.next_event_due())
    }

    pub(crate) fn is_overdue(&self, now: TimestampMs) -> bool {
        self.label().is_overdue(now)
    }

    /// The steps that run, or else the one that has failed. An item counts as its `for_each`.
    fn current_leaves(&self) -> BTreeSet<usize> {
        if self.state.is_stuck() || self.state.is_finished() {
            return BTreeSet::from_iter(self.failed_step().map(|it| self.steps[it].leaf));
        }
        self.steps.iter().filter(|it| it.task.is_some()).map(|it| it.leaf).collect()
    }

    fn next_event_due(&self) -> Option<TimestampMs> {
        let results = self.awaited_tasks().into_iter().map(|revision| {
            let task = &self.tasks[&revision];
            let start = task.scheduled.due.unwrap_or(task.time);
            TimestampMs::new(start.get().saturating_add_unsigned(self.timeout_ms(revision)))
        });
        results.chain(self.requests.values().map(|it| it.time)).min()
    }
}
