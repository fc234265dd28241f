//! The state of an instance: the fold of its events.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use quipu_client::TimestampMs;
use serde::Serialize;
use serde_json::Value;

use crate::definition::{Definition, Step, UndoFailed};
use crate::event::{FlowEvent, FlowState, Known, Purpose, Scheduled};

/// The state of a step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum StepState {
    /// It has not started.
    #[default]
    Pending,
    /// It has an open task.
    Running,
    /// An attempt succeeded, its sleep ended, or its signal arrived.
    Succeeded,
    /// Its condition was false.
    Skipped,
    /// It gets no further attempt.
    Failed,
    /// The instance was cancelled or terminated while the step had an open task.
    Cancelled,
    /// Its compensation has an open task.
    Compensating,
    /// Its compensation succeeded.
    Compensated,
    /// Its compensation has no attempts left.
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
    /// Its id.
    pub id: String,
    /// Its title.
    pub name: Option<String>,
    /// The id of the parallel step to which it belongs.
    pub parent: Option<String>,
    /// Its action, unless it sleeps or waits for a signal.
    pub action: Option<String>,
    /// Its state.
    pub state: StepState,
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

#[derive(Clone, Debug, Default)]
pub(crate) struct StepProgress {
    pub(crate) status: StepStatus,
    /// The revision of the task that the step waits for.
    pub(crate) task: Option<u64>,
    /// The revision at which each round of undoing started.
    pub(crate) rounds: Vec<u64>,
    /// The revision of the last event that reports an effect to undo, or 0.
    effect_revision: u64,
    /// The effects that were reported before this revision are undone.
    undone_revision: u64,
}

#[derive(Clone, Debug)]
pub(crate) struct TaskProgress {
    pub(crate) scheduled: Scheduled,
    pub(crate) known: Known,
}

#[derive(Clone, Debug)]
pub(crate) struct Signal {
    name: String,
    /// The signal's data, or `None` once a step has consumed the signal.
    data: Option<Value>,
}

#[derive(Clone, Debug)]
pub(crate) struct Progress {
    pub(crate) definition: Arc<Definition>,
    pub(crate) version: u64,
    pub(crate) revision: u64,
    pub(crate) state: FlowState,
    pub(crate) input: Value,
    /// Why the instance stopped running its steps.
    pub(crate) error: Option<String>,
    pub(crate) failed_step: Option<usize>,
    /// The progress of each step, in the order of [`Definition::leaves`].
    pub(crate) steps: Vec<StepProgress>,
    /// The tasks, by the revision of the event that scheduled each.
    pub(crate) tasks: BTreeMap<u64, TaskProgress>,
    /// The revision of the timer task for the deadline or the reminder, if the state has one.
    timer: Option<u64>,
    /// The signals that the instance has received, in the order of their arrival.
    pub(crate) signals: Vec<Signal>,
}

impl Progress {
    pub(crate) fn new(version: u64, definition: Arc<Definition>) -> Self {
        let mut steps = Vec::new();
        for outer in &definition.steps {
            for step in outer.branches() {
                let id = step.id.clone();
                let name = step.name.clone();
                let action = step.action.clone();
                let parent = outer.parallel.is_some().then(|| outer.id.clone());
                let status = StepStatus { id, name, action, parent, ..StepStatus::default() };
                steps.push(StepProgress { status, ..StepProgress::default() });
            }
        }

        Self {
            definition,
            version,
            revision: 0,
            state: FlowState::Running,
            input: Value::Null,
            error: None,
            failed_step: None,
            steps,
            tasks: BTreeMap::new(),
            timer: None,
            signals: Vec::new(),
        }
    }

    pub(crate) fn step_index(&self, step: Option<&str>) -> Option<usize> {
        self.steps.iter().position(|it| Some(&*it.status.id) == step)
    }

    pub(crate) fn step_definition(&self, index: usize) -> &Step {
        self.definition.leaves().nth(index).expect("each step is a leaf of the definition")
    }

    pub(crate) fn find_step(&self, state: StepState) -> Option<usize> {
        self.steps.iter().position(|it| it.status.state == state)
    }

    /// The revisions of the tasks that the instance waits for. The timer of the instance is last.
    pub(crate) fn awaited_tasks(&self) -> Vec<u64> {
        self.steps.iter().filter_map(|it| it.task).chain(self.timer).collect()
    }

    pub(crate) fn outputs(&self) -> impl Iterator<Item = (String, Value)> {
        self.steps.iter().filter_map(|it| Some((it.status.id.clone(), it.status.output.clone()?)))
    }

    /// The index of the oldest signal that a step can consume.
    pub(crate) fn signal_for(&self, index: usize) -> Option<usize> {
        let name = self.step_definition(index).signal.as_ref()?;
        self.signals.iter().position(|signal| signal.name == *name && signal.data.is_some())
    }

    /// The last step with an effect that is not undone.
    pub(crate) fn next_to_undo(&self) -> Option<usize> {
        (0..self.steps.len()).rfind(|&index| {
            let step = &self.steps[index];
            step.effect_revision > step.undone_revision
                && self.step_definition(index).compensation.is_some()
        })
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the other events are about a step")]
    pub(crate) fn apply(&mut self, event: &FlowEvent, time: TimestampMs) {
        self.revision += 1;
        match event {
            FlowEvent::FlowStarted { input, .. } => self.input = input.clone(),
            FlowEvent::Task(task) => {
                self.tasks.insert(
                    self.revision,
                    TaskProgress { scheduled: task.clone(), known: Known::Nothing },
                );
                if task.step.is_none() {
                    self.timer = Some(self.revision);
                }
            }
            FlowEvent::SignalReceived { name, data } => {
                self.signals.push(Signal { name: name.clone(), data: Some(data.clone()) });
            }
            FlowEvent::CompensationStarted { error } => {
                self.stop(FlowState::Compensating, error, time);
            }
            FlowEvent::FlowFailed { error } => self.stop(FlowState::Failed, error, time),
            FlowEvent::FlowTerminated { reason } => {
                self.stop(FlowState::Terminated, reason.as_deref().unwrap_or("terminated"), time);
            }
            FlowEvent::FlowCompleted => self.enter(FlowState::Completed),
            FlowEvent::FlowCompensated => self.enter(FlowState::Compensated),
            _ => {}
        }

        if let Some(index) = self.step_index(event.step()) {
            self.apply_to_step(index, event, time);
            let is_stuck = self.find_step(StepState::CompensationFailed).is_some();
            match self.state {
                FlowState::Compensating if is_stuck => self.enter(FlowState::CompensationFailed),
                FlowState::CompensationFailed if !is_stuck => self.enter(FlowState::Compensating),
                _ => {}
            }
        }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the other events have no step")]
    fn apply_to_step(&mut self, index: usize, event: &FlowEvent, time: TimestampMs) {
        let signal = self.signal_for(index);
        let mut round = 0;
        if let Some((revision, known)) = event.result()
            && let Some(task) = self.tasks.get_mut(&revision)
        {
            task.known = known;
            round = task.scheduled.round;
            if task.scheduled.purpose == Purpose::Run {
                self.record_effect(index, known);
            }
        }

        let step = &mut self.steps[index];
        match event {
            FlowEvent::Task(task) => step.wait_for(self.revision, task, time),
            FlowEvent::AttemptFailed { error, .. } | FlowEvent::AttemptUnknown { error, .. }
                if step.task == event.task() =>
            {
                step.status.error = Some(error.clone())
            }
            FlowEvent::StepSucceeded { output, .. } => step.succeed(output.clone(), time),
            FlowEvent::SignalConsumed { .. } => {
                let data = match signal {
                    Some(signal) => self.signals[signal].data.take(),
                    None => None,
                };
                step.succeed(data.unwrap_or_default(), time);
            }
            FlowEvent::StepFailed { error, .. } => {
                step.status.error = Some(error.clone());
                step.end(StepState::Failed, time);
            }
            FlowEvent::StepSkipped { .. } => step.end(StepState::Skipped, time),
            // Only a result of the current round of undoing counts. The step may have had another
            // effect since an earlier round, which a late result of that round has not undone.
            FlowEvent::StepCompensated { .. } if round == step.rounds.len() => {
                step.undone_revision =
                    step.undone_revision.max(step.rounds.last().copied().unwrap_or(0));
                // A step without output has failed, and keeps its error.
                if step.status.output.is_some() {
                    step.status.error = None;
                }
                step.end(StepState::Compensated, time);
            }
            FlowEvent::CompensationFailed { .. } => step.end(StepState::CompensationFailed, time),
            FlowEvent::CompensationRetried { .. } => step.status.state = StepState::Compensating,
            FlowEvent::CompensationSkipped { .. } => {
                step.undone_revision = self.revision;
                step.end(StepState::CompensationSkipped, time);
            }
            _ => {}
        }
    }

    /// Marks a step for undoing, if the flow's policy counts this result as an effect.
    fn record_effect(&mut self, index: usize, known: Known) {
        let policy = self.definition.compensate_failed_step;
        let step = &mut self.steps[index];
        let needs_undo = match known {
            Known::Succeeded => true,
            Known::Failed => policy == Some(UndoFailed::True),
            Known::Nothing | Known::Presumed | Known::Unknown => {
                policy != Some(UndoFailed::False) || step.status.output.is_some()
            }
        };
        if needs_undo {
            step.effect_revision = self.revision;
        }
    }

    /// Enters `state`, and cancels the steps that have an open task. A worker may be running those
    /// tasks, so each step may still have an effect.
    fn stop(&mut self, state: FlowState, error: &str, time: TimestampMs) {
        self.error.get_or_insert_with(|| error.to_owned());
        self.failed_step = self.failed_step.or_else(|| self.find_step(StepState::Failed));
        while let Some(index) = self.steps.iter().position(|it| it.task.is_some()) {
            self.record_effect(index, Known::Nothing);
            self.steps[index].end(StepState::Cancelled, time);
        }
        self.enter(state);
    }

    const fn enter(&mut self, state: FlowState) {
        self.state = state;
        self.timer = None;
    }
}

impl StepProgress {
    fn wait_for(&mut self, revision: u64, task: &Scheduled, time: TimestampMs) {
        self.task = Some(revision);
        self.status.started_at.get_or_insert(time);
        if task.purpose == Purpose::Undo {
            self.status.state = StepState::Compensating;
            self.status.undo_attempts += 1;
            if task.round > self.rounds.len() {
                self.rounds.push(revision);
            }
        } else {
            self.status.state = StepState::Running;
            self.status.attempts = task.attempt;
        }
    }

    /// Records a successful attempt. If several attempts succeed, the first output is kept, because
    /// later steps may have used it.
    fn succeed(&mut self, output: Value, time: TimestampMs) {
        self.status.output.get_or_insert(output);
        if self.rounds.is_empty() {
            self.status.error = None;
            self.end(StepState::Succeeded, time);
        }
    }

    fn end(&mut self, state: StepState, time: TimestampMs) {
        self.status.state = state;
        self.task = None;
        self.status.ended_at.get_or_insert(time);
    }
}
