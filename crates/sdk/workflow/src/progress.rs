//! The state of an instance: the fold of its events.

mod course;
mod fold;
mod verbs;

use std::collections::BTreeMap;
use std::sync::Arc;

use quipu_client::TimestampMs;
use serde_json::Value;

use crate::definition::{Definition, Policy, Step};
use crate::event::{Known, Purpose, Scheduled};
use crate::request::Request;
use crate::state::FlowState;
use crate::step::{StepProgress, StepState, StepStatus};

pub(crate) use course::Course;

/// A `for_each` step is shown in the first of these states that one of its items has.
const ITEM_STATES: [StepState; 6] = [
    StepState::CompensationFailed,
    StepState::Compensating,
    StepState::CompensationSkipped,
    StepState::Compensated,
    StepState::Running,
    StepState::Failed,
];

#[derive(Clone, Debug)]
pub(crate) struct TaskProgress {
    pub(crate) scheduled: Scheduled,
    /// When it was stored.
    pub(crate) time: TimestampMs,
    pub(crate) known: Known,
}

#[derive(Clone, Debug)]
pub(crate) struct OpenRequest {
    pub(crate) request: Request,
    /// When it was stored.
    pub(crate) time: TimestampMs,
}

#[derive(Clone, Debug)]
struct Signal {
    name: String,
    /// The signal's data, or `None` once a step has consumed the signal.
    data: Option<Value>,
}

#[derive(Clone, Debug)]
pub(crate) struct Progress {
    pub(crate) key: String,
    pub(crate) definition: Arc<Definition>,
    /// The id of the event that stores the definition.
    pub(crate) definition_id: String,
    pub(crate) version: u64,
    pub(crate) revision: u64,
    /// The revision of `FlowStarted`, whose id is part of every effect key.
    pub(crate) start_revision: Option<u64>,
    pub(crate) state: FlowState,
    /// The revision at which the instance entered its state.
    pub(crate) state_revision: u64,
    pub(crate) input: Value,
    pub(crate) result: Option<Value>,
    /// Why the instance does not run its steps.
    pub(crate) error: Option<String>,
    /// The steps in the order of [`Definition::leaves`], and then their items.
    pub(crate) steps: Vec<StepProgress>,
    /// The tasks, by the revision of the event that scheduled each.
    pub(crate) tasks: BTreeMap<u64, TaskProgress>,
    /// The requests without an answer, by revision.
    pub(crate) requests: BTreeMap<u64, OpenRequest>,
    pub(crate) is_past_pivot: bool,
    /// Whether an operator has sent `undo`, which overrides the pivots.
    pub(crate) is_undo_ordered: bool,
    /// Set by a cancel, the deadline or `undo`.
    stop_reason: Option<String>,
    /// The revision from which the instance could no longer complete, or 0.
    abandoned_revision: u64,
    /// The step that had failed at that revision.
    abandoned_step: Option<usize>,
    /// The revision of the deadline's timer, while the deadline applies.
    deadline: Option<u64>,
    /// The signals that the instance has received, in the order of their arrival.
    signals: Vec<Signal>,
}

impl Progress {
    pub(crate) fn new(
        key: &str,
        version: u64,
        definition_id: &str,
        definition: Arc<Definition>,
    ) -> Self {
        Self {
            key: key.to_owned(),
            steps: pending_steps(&definition),
            definition,
            definition_id: definition_id.to_owned(),
            version,
            revision: 0,
            start_revision: None,
            state: FlowState::Pending,
            state_revision: 0,
            input: Value::Null,
            result: None,
            error: None,
            tasks: BTreeMap::new(),
            requests: BTreeMap::new(),
            is_past_pivot: false,
            is_undo_ordered: false,
            stop_reason: None,
            abandoned_revision: 0,
            abandoned_step: None,
            deadline: None,
            signals: Vec::new(),
        }
    }

    /// Whether the definition is known. Otherwise the instance can only be terminated.
    pub(crate) fn is_defined(&self) -> bool {
        !self.steps.is_empty()
    }

    pub(crate) fn step_index(&self, step: Option<&str>) -> Option<usize> {
        let step = step?;
        let position = |id: &str| self.steps.iter().position(|it| it.status.id == id);
        let Some((parent, item)) = step.split_once('[') else { return position(step) };
        let mut items = self.steps[position(parent)?].items.clone();
        items.nth(item.strip_suffix(']')?.parse().ok()?)
    }

    pub(crate) fn step_definition(&self, index: usize) -> &Step {
        let leaf = self.steps[index].leaf;
        self.definition.leaves().nth(leaf).expect("each step has a leaf of the definition")
    }

    /// Whether a step calls an action itself. A `for_each` step leaves that to its items.
    pub(crate) fn calls_action(&self, index: usize) -> bool {
        let step = self.step_definition(index);
        step.action.is_some() && (step.for_each.is_none() || self.steps[index].item.is_some())
    }

    /// The limits of a task, unless it is a timer.
    pub(crate) fn policy(&self, task: u64) -> Option<Policy<'_>> {
        let Scheduled { step, purpose, .. } = &self.tasks.get(&task)?.scheduled;
        let step = self.step_definition(self.step_index(step.as_deref())?);
        if *purpose == Purpose::Undo { step.undo_policy() } else { step.run_policy() }
    }

    /// How long a task may take once it is due.
    pub(crate) fn timeout_ms(&self, task: u64) -> u64 {
        self.policy(task).map_or(0, |it| it.timeout_ms)
    }

    pub(crate) fn find_step(&self, state: StepState) -> Option<usize> {
        self.steps.iter().position(|it| it.status.state == state)
    }

    /// The index of each step that waits for a task, and the revision of that task.
    pub(crate) fn open_steps(&self) -> Vec<(usize, u64)> {
        self.steps.iter().enumerate().filter_map(|(index, it)| Some((index, it.task?))).collect()
    }

    /// The revisions of the tasks that the instance waits for. The deadline's timer is last.
    pub(crate) fn awaited_tasks(&self) -> Vec<u64> {
        self.steps.iter().filter_map(|it| it.task).chain(self.deadline).collect()
    }

    pub(crate) fn outputs(&self) -> impl Iterator<Item = (String, Value)> {
        let steps = self.leaves().filter(|it| !it.is_passed_over);
        steps.filter_map(|it| Some((it.status.id.clone(), it.status.output.clone()?)))
    }

    /// The index of the oldest signal that a step can consume.
    pub(crate) fn signal_for(&self, index: usize) -> Option<usize> {
        let name = self.step_definition(index).signal.as_ref()?;
        self.signals.iter().position(|signal| signal.name == *name && signal.data.is_some())
    }

    /// The steps as people see them, each followed by its started items.
    pub(crate) fn statuses(&self) -> Vec<StepStatus> {
        let status_of = |step: &StepProgress| {
            let items = &self.steps[step.items.clone()];
            let has_item = |state: &StepState| items.iter().any(|it| it.status.state == *state);
            StepStatus {
                state: ITEM_STATES.into_iter().find(has_item).unwrap_or(step.status.state),
                is_in_doubt: step.is_in_doubt() || items.iter().any(StepProgress::is_in_doubt),
                ..step.status.clone()
            }
        };

        let mut statuses = Vec::new();
        for step in self.leaves() {
            statuses.push(status_of(step));
            let items = self.steps[step.items.clone()].iter();
            statuses.extend(items.filter(|it| it.status.started_at.is_some()).map(status_of));
        }
        statuses
    }

    fn leaves(&self) -> impl Iterator<Item = &StepProgress> {
        self.steps.iter().take_while(|it| it.item.is_none())
    }
}

fn pending_steps(definition: &Definition) -> Vec<StepProgress> {
    let mut pivots = definition.pivots();
    let mut steps = Vec::new();
    for outer in &definition.steps {
        for (step, is_pivot) in outer.branches().iter().zip(&mut pivots) {
            let status = StepStatus {
                id: step.id.clone(),
                name: step.name.clone(),
                action: step.action.clone(),
                parent: outer.parallel.is_some().then(|| outer.id.clone()),
                is_pivot,
                ..StepStatus::default()
            };
            steps.push(StepProgress::new(steps.len(), status));
        }
    }
    steps
}
