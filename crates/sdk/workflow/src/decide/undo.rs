//! Stops an instance, and then undoes its steps.

use super::{Decision, FIRST_ATTEMPT};
use crate::event::{FlowEvent, Purpose};
use crate::state::FlowState;

impl Decision {
    /// Ends the steps that no worker is running, and starts the undo once that is safe.
    pub(super) fn stop(&mut self, error: String) {
        for (index, task) in self.progress.open_steps() {
            if self.progress.is_stopped(index) && !self.may_be_running(task) {
                self.cancel_step(index);
            }
        }

        let pivot_in_doubt = self.progress.pivots_in_doubt().next();
        if !self.progress.open_steps().is_empty() {
            self.wait_for_tasks(error);
        } else if let Some(index) = pivot_in_doubt
            && !self.progress.is_undo_ordered
        {
            let pivot = self.step_id(index);
            self.pause(format!("{error}; the pivot {pivot} may have had its effect"));
        } else {
            self.start_undo(error);
        }
    }

    /// Obeys `undo`. A stopping instance no longer waits, and counts its open tasks as unknown.
    pub(super) fn order_undo(&mut self) {
        self.emit(FlowEvent::UndoOrdered);
        if self.progress.state != FlowState::Stopping {
            return;
        }
        for (index, task) in self.progress.open_steps() {
            if self.may_be_running(task) {
                self.emit(self.presumed_result(task, "an operator did not wait for the result"));
            }
            self.cancel_step(index);
        }
    }

    pub(super) fn cancel_step(&mut self, index: usize) {
        self.emit(FlowEvent::StepCancelled { step: self.step_id(index) });
    }

    /// Undoes the steps one at a time, the last first.
    pub(super) fn undo_steps(&mut self) {
        if self.progress.state == FlowState::Compensated
            && let Some(index) = self.progress.next_to_undo()
        {
            let error = format!("step {} has a late result", self.step_id(index));
            self.emit(FlowEvent::CompensationStarted { error });
        }
        if self.progress.state != FlowState::Compensating || !self.progress.open_steps().is_empty()
        {
            return;
        }

        let Some(index) = self.progress.next_to_undo() else {
            let key = self.progress.key.clone();
            let result = self.result().unwrap_or_default();
            return self.emit(FlowEvent::FlowCompensated { key, result });
        };
        if self.progress.step_definition(index).undo_policy().is_some() {
            let round = self.progress.steps[index].rounds.len() + 1;
            self.schedule(index, round, FIRST_ATTEMPT, None);
        } else {
            let error = "the step has no compensation: undo it by hand, and skip it".to_owned();
            self.emit(FlowEvent::CompensationFailed { step: self.step_id(index), error });
        }
    }

    /// Whether a worker may have started a task's action by the time this decision is stored.
    fn may_be_running(&self, task: u64) -> bool {
        if task > self.head || !self.progress.tasks[&task].scheduled.purpose.is_action() {
            return false;
        }
        // A retry can become due while this decision is being stored. Its worker then runs it,
        // unless it reads that the instance is stopping.
        let is_stop_stored =
            self.progress.state == FlowState::Stopping && self.progress.state_revision <= self.head;
        self.is_due(task) || !is_stop_stored
    }

    pub(super) fn is_due(&self, task: u64) -> bool {
        self.progress.tasks[&task].scheduled.due.is_none_or(|due| due <= self.now)
    }

    fn wait_for_tasks(&mut self, error: String) {
        if self.progress.state == FlowState::Stopping {
            return;
        }
        self.emit(FlowEvent::FlowStopping { error });
        // Only the next decision can end the retries that are not due.
        if self.progress.open_steps().into_iter().any(|(_, task)| !self.is_due(task)) {
            self.set_timer(Purpose::Wake, None, None);
        }
    }

    fn start_undo(&mut self, error: String) {
        assert!(
            !self.progress.is_past_pivot || self.progress.is_undo_ordered,
            "only an operator undoes an instance past its pivot"
        );
        if self.progress.definition.compensates() {
            return self.emit(FlowEvent::CompensationStarted { error });
        }
        let key = self.progress.key.clone();
        let result = self.result().unwrap_or_default();
        self.emit(FlowEvent::FlowFailed { key, result, error });
    }
}
