//! Whether an instance goes forward, waits for an operator or turns back, and what it undoes.

use super::Progress;
use crate::definition::OnFailure;
use crate::state::FlowState;
use crate::step::StepState;

/// Where an instance is heading, and why.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Course {
    Forward,
    Pause(String),
    /// The undo starts only when no task is open and no pivot is in doubt. Until then, a result can
    /// change the course.
    Undo(String),
}

impl Progress {
    /// Returns `None` unless the instance can still complete.
    pub(crate) fn course(&self) -> Option<Course> {
        if !self.state.can_complete() {
            return None;
        }
        if let Some(reason) = &self.stop_reason
            && (!self.is_past_pivot || self.is_undo_ordered)
        {
            return Some(Course::Undo(reason.clone()));
        }
        if let Some(index) = self.failures().find(|&it| self.failure_undoes(it)) {
            return Some(Course::Undo(self.describe_failure(index)));
        }
        Some(match self.failures().next() {
            Some(index) => Course::Pause(self.describe_failure(index)),
            None => Course::Forward,
        })
    }

    /// Whether a step must not start another attempt.
    pub(crate) fn is_stopped(&self, index: usize) -> bool {
        let is_exempt = self.steps[index].overrides_stop && !self.is_undo_ordered;
        !is_exempt && matches!(self.course(), Some(Course::Undo(_)))
    }

    /// The pivots that may have had their effect, and have no attempt that could settle it.
    pub(crate) fn pivots_in_doubt(&self) -> impl Iterator<Item = usize> {
        let steps = self.steps.iter().enumerate();
        steps.filter(|(_, it)| it.is_pivot_in_doubt() && it.task.is_none()).map(|(index, _)| index)
    }

    /// The steps for which a paused instance waits.
    pub(crate) fn steps_to_repair(&self) -> Vec<usize> {
        let is_undoing = matches!(self.course(), Some(Course::Undo(_)));
        // One pivot is enough, because its success ends the undo.
        let pivot = if is_undoing { self.pivots_in_doubt().next() } else { None };
        pivot.into_iter().chain(self.failures().filter(|&it| Some(it) != pivot)).collect()
    }

    /// The step that needs an operator, or else the one that made the instance fail.
    pub(crate) fn failed_step(&self) -> Option<usize> {
        if self.state == FlowState::Paused {
            self.steps_to_repair().first().copied()
        } else if self.state.can_complete() {
            self.failures().next()
        } else {
            self.find_step(StepState::CompensationFailed).or(self.abandoned_step)
        }
    }

    /// The last step with an effect that is not undone. A pivot without a compensation counts if
    /// it has succeeded, or if its effect became known after the undo had started.
    pub(crate) fn next_to_undo(&self) -> Option<usize> {
        let needs_undo = |&index: &usize| {
            let step = &self.steps[index];
            let definition = self.step_definition(index);
            let is_late = step.effect_revision > self.abandoned_revision;
            let would_remain = definition.lacks_compensation() && !step.is_in_doubt();
            let needs_operator = step.status.is_pivot && (is_late || would_remain);
            step.has_effect() && (needs_operator || definition.undo_policy().is_some())
        };
        (0..self.steps.len()).filter(needs_undo).max_by_key(|&it| (self.steps[it].leaf, it))
    }

    pub(crate) fn describe_failure(&self, index: usize) -> String {
        let status = &self.steps[index].status;
        format!("step {} failed: {}", status.id, status.error.as_deref().unwrap_or_default())
    }

    /// The failed steps that keep the instance from going forward.
    fn failures(&self) -> impl Iterator<Item = usize> {
        (0..self.steps.len()).filter(move |&index| {
            let step = &self.steps[index];
            step.status.state == StepState::Failed && !step.is_passed_over
        })
    }

    fn failure_undoes(&self, index: usize) -> bool {
        if self.is_past_pivot || self.steps[index].is_pivot_in_doubt() {
            return false;
        }
        match self.step_definition(index).on_failure {
            Some(choice) => choice == OnFailure::Undo,
            None => self.definition.compensates(),
        }
    }
}
