//! The state of one step of an instance. Each item of a `for_each` is a step of its own.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;

use quipu_client::TimestampMs;
use serde::Serialize;
use serde_json::Value;

use crate::event::{Known, Purpose, Scheduled};

/// The state of a step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum StepState {
    /// It has not started.
    #[default]
    Pending,
    /// It has an open task.
    Running,
    /// An attempt succeeded, its sleep ended, its signal arrived, or an operator counted it as done.
    Succeeded,
    /// Its condition was false.
    Skipped,
    /// It gets no further attempt.
    Failed,
    /// The instance stopped before the step ended.
    Cancelled,
    /// Its compensation has an open task.
    Compensating,
    /// Its compensation succeeded.
    Compensated,
    /// Its compensation has no attempts left, or it has a late effect and no compensation.
    CompensationFailed,
    /// An operator skipped its compensation.
    CompensationSkipped,
}

impl fmt::Display for StepState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// One step of an instance.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct StepStatus {
    /// Its id. That of an item is `STEP[INDEX]`.
    pub id: String,
    /// Its title.
    pub name: Option<String>,
    /// The id of the `parallel` or `for_each` step to which it belongs.
    pub parent: Option<String>,
    /// Its action, unless it sleeps or waits for a signal.
    pub action: Option<String>,
    /// Its state.
    pub state: StepState,
    /// Whether the instance only goes forward once this step has succeeded.
    pub is_pivot: bool,
    /// Whether it may have had an effect, which is neither confirmed nor undone.
    pub is_in_doubt: bool,
    /// The number of attempts that were scheduled, without those of its compensation.
    pub attempts: u32,
    /// The number of attempts that were scheduled for its compensation.
    pub undo_attempts: u32,
    /// The result of its action, or the data of its signal.
    pub output: Option<Value>,
    /// The last error of the step or of its compensation, unless a later attempt has succeeded.
    pub error: Option<String>,
    /// When its first task was scheduled.
    pub started_at: Option<TimestampMs>,
    /// When it stopped running. Its compensation does not count.
    pub ended_at: Option<TimestampMs>,
}

/// An element of the list of a `for_each`.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Item {
    /// Its position, from 0.
    pub index: usize,
    /// The element.
    pub value: Value,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct StepProgress {
    pub(crate) status: StepStatus,
    /// The index of its definition among the leaves. For an item, that is also its parent's index.
    pub(crate) leaf: usize,
    pub(crate) item: Option<Item>,
    /// The indexes of the steps that are its items.
    pub(crate) items: Range<usize>,
    /// The revision of the task that the step waits for.
    pub(crate) task: Option<u64>,
    /// The end of its sleep or of its wait for a signal, which an interruption does not move.
    pub(crate) wait_end: Option<TimestampMs>,
    /// Whether the instance has continued after its failure. Later steps never see its output.
    pub(crate) is_passed_over: bool,
    /// Whether it is a pivot in doubt that an operator has retried after a cancel or the deadline.
    /// It then gets its attempts although the instance is stopping.
    pub(crate) overrides_stop: bool,
    /// The revision at which each round of undoing started.
    pub(crate) rounds: Vec<u64>,
    /// The tasks that had an effect, or may have had one.
    effects: BTreeSet<u64>,
    /// The revision of the last event that reports an effect to undo, or 0.
    pub(crate) effect_revision: u64,
    /// The effects that were reported before this revision are undone.
    undone_revision: u64,
}

impl StepProgress {
    pub(crate) fn new(leaf: usize, status: StepStatus) -> Self {
        Self { status, leaf, ..Self::default() }
    }

    /// The step that runs this step's action for one item.
    pub(crate) fn for_item(&self, item: Item) -> Self {
        let status = StepStatus {
            id: format!("{}[{}]", self.status.id, item.index),
            parent: Some(self.status.id.clone()),
            action: self.status.action.clone(),
            is_pivot: self.status.is_pivot,
            ..StepStatus::default()
        };
        Self { item: Some(item), ..Self::new(self.leaf, status) }
    }

    /// Whether it has not started, or must start again after an interruption.
    pub(crate) const fn is_startable(&self) -> bool {
        matches!(self.status.state, StepState::Pending | StepState::Cancelled)
    }

    /// Whether it has or may have an effect that is not undone.
    pub(crate) fn has_effect(&self) -> bool {
        !self.effects.is_empty() && self.effect_revision > self.undone_revision
    }

    pub(crate) fn is_in_doubt(&self) -> bool {
        self.has_effect() && self.status.output.is_none()
    }

    pub(crate) fn is_pivot_in_doubt(&self) -> bool {
        self.status.is_pivot && self.is_in_doubt()
    }

    /// Whether this result tells more about the step's effect than the earlier ones.
    pub(crate) fn is_news(&self, known: Known) -> bool {
        !self.has_effect() || (known == Known::Succeeded && self.status.output.is_none())
    }

    pub(crate) fn add_effect(&mut self, task: u64) {
        self.effects.insert(task);
    }

    /// Records that a task had no effect. That says nothing about the step's other attempts.
    pub(crate) fn rule_out_effect(&mut self, task: u64) {
        self.effects.remove(&task);
    }

    /// Records an operator's word that no attempt had an effect. A late result still counts.
    pub(crate) fn rule_out_all_effects(&mut self) {
        self.effects.clear();
    }

    pub(crate) fn wait_for(&mut self, revision: u64, task: &Scheduled, time: TimestampMs) {
        self.task = Some(revision);
        if task.purpose == Purpose::Undo {
            self.status.state = StepState::Compensating;
            self.status.undo_attempts += 1;
            if task.round > self.rounds.len() {
                self.rounds.push(revision);
            }
            return;
        }

        self.start(time);
        self.status.attempts += 1;
        if !task.purpose.is_action() {
            self.wait_end = task.due;
        }
    }

    pub(crate) fn start(&mut self, time: TimestampMs) {
        self.status.state = StepState::Running;
        self.status.started_at.get_or_insert(time);
        self.status.ended_at = None;
    }

    /// Records that the compensation has succeeded in `round`. Only the current round counts,
    /// because the step may have had another effect since an earlier one.
    pub(crate) fn compensate(&mut self, round: usize, time: TimestampMs) {
        if round != self.rounds.len() {
            return;
        }
        self.undone_revision = self.undone_revision.max(self.rounds.last().copied().unwrap_or(0));
        // A step without output has failed, and keeps its error.
        if self.status.output.is_some() {
            self.status.error = None;
        }
        self.end(StepState::Compensated, time);
    }

    pub(crate) fn skip_compensation(&mut self, revision: u64, time: TimestampMs) {
        self.undone_revision = revision;
        self.end(StepState::CompensationSkipped, time);
    }

    /// Records a successful attempt. If several attempts succeed, the first output is kept, because
    /// later steps may have used it.
    pub(crate) fn succeed(&mut self, output: Value, time: TimestampMs) {
        self.status.output.get_or_insert(output);
        if self.rounds.is_empty() {
            self.status.error = None;
            self.end(StepState::Succeeded, time);
        }
    }

    pub(crate) fn end(&mut self, state: StepState, time: TimestampMs) {
        self.status.state = state;
        self.task = None;
        self.status.ended_at.get_or_insert(time);
    }
}
