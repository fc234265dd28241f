//! The attempts of actions and compensations: their tasks, deliveries and results.

use std::time::Duration;

use quipu_client::TimestampMs;
use serde_json::Value;

use super::timers::after;
use super::{Decision, Disposition, Outcome, RUN_ROUND};
use crate::event::{FlowEvent, Known, Purpose, Scheduled, check_data, error_text};
use crate::progress::TaskProgress;

/// The bytes that the outputs of a `for_each` share equally. Every later task carries them all.
const ITEM_OUTPUTS_BYTES_MAX: usize = 1 << 20;

/// Whether another attempt may follow a result.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Finality {
    Final,
    Retryable,
}

impl Decision {
    /// Handles the delivery of a task. Only its first delivery runs an action.
    pub(crate) fn deliver(&mut self, task: u64, deliveries: u32) -> Disposition {
        if self.is_partial {
            return Disposition::Ack;
        }
        let Some(TaskProgress { scheduled, known: Known::Nothing, .. }) =
            self.progress.tasks.get(&task)
        else {
            return Disposition::Ack;
        };
        let is_action = scheduled.purpose.is_action();

        if is_action && deliveries > 1 {
            let error = "a worker received the task, but reported no result";
            self.record_result(self.presumed_result(task, error), Finality::Retryable, None);
        } else if !self.progress.awaited_tasks().contains(&task) {
            return Disposition::Ack;
        } else if !is_action {
            self.fire(task);
        } else if let Some(index) = self.stopped_step(task) {
            self.cancel_step(index);
        } else if !self.is_due(task) {
            // An operator has ended the pause. Store that, or a stop counts the task as not run.
            let scheduled = self.progress.tasks[&task].scheduled.clone();
            self.emit(FlowEvent::Task(Scheduled { due: None, ..scheduled }));
        } else {
            return Disposition::RunAction;
        }

        self.catch_up();
        Disposition::Ack
    }

    /// The step that waits for `task`, if a first delivery would end it as not run.
    pub(crate) fn stopped_step(&self, task: u64) -> Option<usize> {
        let index = self.progress.steps.iter().position(|it| it.task == Some(task))?;
        self.progress.is_stopped(index).then_some(index)
    }

    /// Handles the result of an action. `pause` replaces the pause before the next attempt.
    pub(crate) fn report(&mut self, task: u64, outcome: Outcome, pause: Option<Duration>) {
        if self.is_partial || self.progress.policy(task).is_none() {
            return;
        }
        let scheduled = &self.progress.tasks[&task].scheduled;
        let step = scheduled.step.clone().unwrap_or_default();
        let unknown =
            |step, error| FlowEvent::AttemptUnknown { step, task, error, is_presumed: false };

        let (event, is_final) = match outcome {
            Outcome::Succeeded(_) if scheduled.purpose == Purpose::Undo => {
                (FlowEvent::StepCompensated { step, task }, true)
            }
            Outcome::Succeeded(output) => match self.check_output(&step, &output) {
                Ok(()) => (FlowEvent::StepSucceeded { step, task, output }, true),
                // The output cannot be stored, but the action had its effect.
                Err(error) => (unknown(step, error), true),
            },
            Outcome::Failed { error, is_final } => {
                (FlowEvent::AttemptFailed { step, task, error: error_text(error) }, is_final)
            }
            Outcome::Unknown { error, is_final } => (unknown(step, error_text(error)), is_final),
        };

        let finality = if is_final { Finality::Final } else { Finality::Retryable };
        self.record_result(event, finality, pause);
        self.catch_up();
    }

    /// Schedules a step's action in [`RUN_ROUND`], and otherwise its compensation.
    pub(super) fn schedule(
        &mut self,
        index: usize,
        round: usize,
        attempt: u32,
        due: Option<TimestampMs>,
    ) {
        let definition = self.progress.step_definition(index);
        let (purpose, policy) = if round == RUN_ROUND {
            (Purpose::Run, definition.run_policy())
        } else {
            (Purpose::Undo, definition.undo_policy())
        };
        let action = policy.expect("the step has this action").action.to_owned();
        let step = Some(self.step_id(index));
        self.emit(FlowEvent::Task(Scheduled { action, purpose, step, attempt, round, due }));
    }

    /// The result of a task that may have run, although no worker has reported that.
    pub(super) fn presumed_result(&self, task: u64, error: &str) -> FlowEvent {
        let step = self.progress.tasks[&task].scheduled.step.clone().unwrap_or_default();
        FlowEvent::AttemptUnknown { step, task, error: error.to_owned(), is_presumed: true }
    }

    fn check_output(&self, step: &str, output: &Value) -> Result<(), String> {
        check_data("the output", output)?;

        let steps = &self.progress.steps;
        let index = self.progress.step_index(Some(step));
        let items = index.map_or(0, |it| steps[steps[it].leaf].items.len());
        if let Some(limit) = ITEM_OUTPUTS_BYTES_MAX.checked_div(items)
            && output.to_string().len() > limit
        {
            return Err(format!(
                "the output exceeds {limit} bytes, the limit for each of {items} items: store it \
                 elsewhere and pass a reference"
            ));
        }
        Ok(())
    }

    /// Stores the result of a task if it is new, and retries a failed task that is still awaited.
    fn record_result(&mut self, event: FlowEvent, finality: Finality, pause: Option<Duration>) {
        let Some((task, known)) = event.result() else { return };
        let Some(index) = self.progress.step_index(event.step()) else { return };
        if known <= self.progress.tasks[&task].known {
            return;
        }

        self.emit(event);
        if self.progress.steps[index].task != Some(task) {
            // The step has ended, or waits for a later task.
            return;
        }

        let Scheduled { purpose, round, attempt, .. } = self.progress.tasks[&task].scheduled;
        let policy = self.progress.policy(task).filter(|it| attempt < it.attempts);
        let (Some(policy), Finality::Retryable) = (policy, finality) else {
            return self.fail_step(index, purpose);
        };
        let pause_ms = match pause {
            Some(pause) => u64::try_from(pause.as_millis()).unwrap_or(u64::MAX),
            None => self.with_jitter(policy.pause_ms(attempt)),
        };

        if self.progress.is_stopped(index) {
            self.cancel_step(index);
        } else {
            self.schedule(index, round, attempt + 1, Some(after(self.now, pause_ms)));
        }
    }

    /// Multiplies by 0.8 to 1.2. A decision draws no random number, so the time gives the factor.
    fn with_jitter(&self, ms: u64) -> u64 {
        let factor_per_mille = 800 + self.now.get().unsigned_abs() % 401;
        ms * factor_per_mille / 1_000
    }

    /// Fails a step or its compensation, which gets no further attempt.
    fn fail_step(&mut self, index: usize, purpose: Purpose) {
        let step = self.step_id(index);
        let error = self.progress.steps[index].status.error.clone().unwrap_or_default();
        if purpose == Purpose::Undo {
            self.emit(FlowEvent::CompensationFailed { step, error });
        } else {
            self.emit(FlowEvent::StepFailed { step, error });
        }
    }
}
