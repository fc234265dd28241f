//! Starts the steps of an instance that goes forward, and completes it.

use std::ops::Range;
use std::sync::Arc;

use quipu_client::TimestampMs;
use serde_json::Value;

use super::{Decision, FIRST_ATTEMPT, RUN_ROUND};
use crate::definition::Step;
use crate::event::{FlowEvent, Purpose, error_text};
use crate::progress::Course;
use crate::state::FlowState;
use crate::step::StepState;

/// Maximum number of open items of one `for_each`.
const OPEN_ITEMS_MAX: usize = 10;

/// How a step starts.
enum Plan {
    Skip,
    Action,
    Items(Vec<Value>),
    Wait(Purpose, TimestampMs),
}

impl Decision {
    /// Starts the steps in order, until a step waits for a task or has failed.
    pub(super) fn run_steps(&mut self) {
        if self.progress.state != FlowState::Running {
            self.emit(FlowEvent::FlowResumed);
        }
        self.consume_signals();

        let definition = Arc::clone(&self.progress.definition);
        let mut first = 0;
        for outer in &definition.steps {
            let end = first + outer.branches().len();
            self.run_branches(outer, first..end);
            let is_open = self.progress.steps.iter().any(|it| it.leaf < end && it.task.is_some());
            if is_open || self.progress.course() != Some(Course::Forward) {
                return;
            }
            first = end;
        }
        self.complete();
    }

    /// Ends the waits for the signals that have arrived.
    pub(super) fn consume_signals(&mut self) {
        for (index, _) in self.progress.open_steps() {
            if self.progress.signal_for(index).is_some() {
                self.emit(FlowEvent::SignalConsumed { step: self.step_id(index) });
            }
        }
    }

    fn run_branches(&mut self, outer: &Step, branches: Range<usize>) {
        // Evaluate every expression first, so that all branches see the same outputs.
        let startable = branches.clone().filter(|&it| self.progress.steps[it].is_startable());
        let plans = Vec::from_iter(startable.map(|index| (index, self.plan(outer, index))));
        for (index, plan) in plans {
            self.start_step(index, plan);
        }

        for (index, step) in branches.zip(outer.branches()) {
            let is_running = self.progress.steps[index].status.state == StepState::Running;
            if is_running && step.for_each.is_some() {
                self.run_items(index);
            }
        }
    }

    fn plan(&self, outer: &Step, index: usize) -> Result<Plan, String> {
        let step = self.progress.step_definition(index);
        let progress = &self.progress.steps[index];
        if progress.status.started_at.is_none() && !self.conditions_hold(outer, step)? {
            return Ok(Plan::Skip);
        }
        if let Some(for_each) = &step.for_each {
            return self.items(for_each).map(Plan::Items);
        }
        if step.action.is_some() {
            return Ok(Plan::Action);
        }

        let purpose = if step.signal.is_some() { Purpose::Signal } else { Purpose::Sleep };
        let end = progress.wait_end.map_or_else(|| self.wait_end(step), Ok)?;
        Ok(Plan::Wait(purpose, end))
    }

    fn start_step(&mut self, index: usize, plan: Result<Plan, String>) {
        let step = self.step_id(index);
        match plan {
            Err(error) => self.emit(FlowEvent::StepFailed { step, error: error_text(error) }),
            Ok(Plan::Skip) => self.emit(FlowEvent::StepSkipped { step }),
            Ok(Plan::Action) => self.schedule(index, RUN_ROUND, FIRST_ATTEMPT, None),
            Ok(Plan::Items(items)) => self.emit(FlowEvent::ItemsListed { step, items }),
            Ok(Plan::Wait(..)) if self.progress.signal_for(index).is_some() => {
                self.emit(FlowEvent::SignalConsumed { step });
            }
            Ok(Plan::Wait(purpose, end)) => self.set_timer(purpose, Some(step), Some(end)),
        }
    }

    /// Starts the next items of a `for_each`, or ends it after the last.
    fn run_items(&mut self, parent: usize) {
        let mut items = self.progress.steps[parent].items.clone();
        let mut open = items.clone().filter(|&it| self.progress.steps[it].task.is_some()).count();
        for index in items.clone() {
            if open < OPEN_ITEMS_MAX && self.progress.steps[index].is_startable() {
                self.schedule(index, RUN_ROUND, FIRST_ATTEMPT, None);
                open += 1;
            }
        }
        if open > 0 {
            return;
        }

        // The instance goes forward, so a failed item has `on_failure: continue`.
        let step = self.step_id(parent);
        let failed = items.find(|&it| self.progress.steps[it].status.state == StepState::Failed);
        match failed.map(|it| self.progress.describe_failure(it)) {
            Some(error) => self.emit(FlowEvent::StepFailed { step, error }),
            None => self.emit(FlowEvent::ItemsSucceeded { step }),
        }
    }

    /// All the work is done, so a mistake in `result` is reported, but undoes nothing.
    fn complete(&mut self) {
        let key = self.progress.key.clone();
        let (result, error) = match self.result() {
            Ok(result) => (result, None),
            Err(error) => (Value::Null, Some(error)),
        };
        self.emit(FlowEvent::FlowCompleted { key, result, error });
    }
}
