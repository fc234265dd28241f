//! Which verbs an instance accepts.

use super::Progress;
use crate::event::Rejection;
use crate::request::Verb;
use crate::state::FlowState;
use crate::step::StepState;

/// Maximum number of signals per instance. It bounds the history, which is read at every step.
const SIGNALS_MAX: usize = 100;
const VERBS: [&str; 6] = ["signal", "cancel", "retry", "skip", "undo", "terminate"];

impl Progress {
    pub(crate) fn verbs(&self, is_overdue: bool) -> Vec<&'static str> {
        VERBS.into_iter().filter(|verb| self.check_state(verb, is_overdue).is_ok()).collect()
    }

    /// The signal of each step that can still consume one. A failed step can after a retry.
    pub(crate) fn awaited_signals(&self) -> Vec<String> {
        use StepState::{Failed, Pending, Running};
        let steps = self.definition.leaves().zip(&self.steps).filter(|(_, step)| {
            self.state.verbs().contains(&"signal")
                && !step.is_passed_over
                && matches!(step.status.state, Pending | Running | Failed)
        });
        steps.filter_map(|(definition, _)| definition.signal.clone()).collect()
    }

    pub(crate) fn check_verb(
        &self,
        verb: &Verb,
        is_overdue: bool,
    ) -> Result<(), (Rejection, String)> {
        let reject = |cause: Rejection, why: String| {
            (cause, format!("cannot {} {}/{}: {why}", verb.name(), self.definition.flow, self.key))
        };
        self.check_state(verb.name(), is_overdue)
            .map_err(|it| reject(Rejection::WrongState, it))?;
        self.check_arguments(verb).map_err(|it| reject(Rejection::Invalid, it))?;

        if let Verb::Signal { name, .. } = verb
            && self.has_gone_on_without(name)
        {
            let why = format!("the time for the signal {name} has passed");
            return Err(reject(Rejection::WrongState, why));
        }
        Ok(())
    }

    fn check_state(&self, verb: &str, is_overdue: bool) -> Result<(), String> {
        let state = self.state;
        let is_allowed = state.verbs().contains(&verb) || (verb == "retry" && is_overdue);
        if !is_allowed {
            let states = FlowState::ALL.into_iter().filter(|it| it.verbs().contains(&verb));
            let allowed = Vec::from_iter(states.map(|it| it.to_string())).join(" or ");
            let overdue = if verb == "retry" { " or overdue" } else { "" };
            return Err(format!("it is {state}, and must be {allowed}{overdue}"));
        }

        let problem = match verb {
            "terminate" => return Ok(()),
            _ if !self.is_defined() => "its definition or its history cannot be read: terminate it",
            "cancel" if self.is_past_pivot => "it is too late, because a pivot has succeeded",
            "cancel" if self.stop_reason.is_some() => {
                "it is cancelled or past its deadline already"
            }
            "retry" if self.is_stuck_without_compensation() => {
                "the step has no compensation: undo it by hand, and skip it"
            }
            _ => return Ok(()),
        };
        Err(problem.to_owned())
    }

    fn is_stuck_without_compensation(&self) -> bool {
        self.state == FlowState::CompensationFailed
            && self.failed_step().is_some_and(|it| self.step_definition(it).undo_policy().is_none())
    }

    fn check_arguments(&self, verb: &Verb) -> Result<(), String> {
        verb.check()?;
        if matches!(verb, Verb::Skip { output: Some(_) }) && self.state != FlowState::Paused {
            return Err("a compensation has no output: omit it".to_owned());
        }
        let Verb::Signal { name, .. } = verb else { return Ok(()) };

        let names = Vec::from_iter(self.definition.leaves().filter_map(|it| it.signal.as_deref()));
        if !names.contains(&name.as_str()) {
            let version = self.version;
            return Err(format!("its version {version} has no signal \"{name}\", but {names:?}"));
        }

        // A step's own signal always fits, so that senders of other signals cannot lock it out.
        let steps = names.iter().filter(|it| **it == name.as_str()).count();
        let received = self.signals.iter().filter(|it| it.name == *name).count();
        if self.signals.len() >= SIGNALS_MAX && received >= steps {
            return Err(format!("it has reached the limit of {SIGNALS_MAX} signals"));
        }
        Ok(())
    }

    /// Whether the steps for a signal have timed out or ended, so that it would be lost unnoticed.
    fn has_gone_on_without(&self, signal: &str) -> bool {
        let steps = self.definition.leaves().zip(&self.steps);
        let steps = steps.filter(|(definition, _)| definition.signal.as_deref() == Some(signal));
        let steps = Vec::from_iter(steps.map(|(_, step)| step));
        steps.last().is_some_and(|it| it.is_passed_over) && steps.iter().all(|it| it.task.is_none())
    }
}
