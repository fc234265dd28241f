//! The definition of one step.

use quipu_expression::Expression;
use serde::{Deserialize, Serialize};

use super::action::Compensation;
use super::{Millis, Policy, Shift, check_name, check_variables};

const DEFAULT_ATTEMPTS: u32 = 5;
const DEFAULT_TIMEOUT_MS: u64 = 60_000;
/// Maximum number of branches with `for_each` in a parallel step. One append stores their lists.
const LISTS_MAX: usize = 4;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Step {
    pub(crate) id: String,
    pub(crate) name: Option<String>,
    description: Option<String>,
    #[serde(rename = "if")]
    pub(crate) condition: Option<Expression>,
    pub(crate) on_failure: Option<OnFailure>,
    pub(crate) action: Option<String>,
    pub(crate) for_each: Option<Expression>,
    compensation: Option<Compensation>,
    pivot: Option<bool>,
    pub(super) timeout: Option<Millis>,
    attempts: Option<u32>,
    pauses: Option<Vec<Millis>>,
    pub(crate) sleep: Option<Millis>,
    pub(crate) signal: Option<String>,
    pub(crate) until: Option<Expression>,
    pub(crate) offset: Option<Shift>,
    pub(crate) parallel: Option<Vec<Step>>,
}

/// What an instance does when a step gets no further attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum OnFailure {
    Undo,
    Pause,
    Continue,
}

impl Step {
    /// The steps of a parallel step, or else this step.
    pub(crate) fn branches(&self) -> &[Self] {
        self.parallel.as_deref().unwrap_or_else(|| std::slice::from_ref(self))
    }

    pub(crate) fn timeout_ms(&self) -> u64 {
        self.timeout.map_or(DEFAULT_TIMEOUT_MS, |Millis(ms)| ms)
    }

    /// Its action, if it has one.
    pub(crate) fn run_policy(&self) -> Option<Policy<'_>> {
        Some(Policy {
            action: self.action.as_deref()?,
            attempts: self.attempts.unwrap_or(DEFAULT_ATTEMPTS),
            timeout_ms: self.timeout_ms(),
            pauses: self.pauses.as_deref(),
        })
    }

    /// Its compensation, if it has one other than `none`.
    pub(crate) fn undo_policy(&self) -> Option<Policy<'_>> {
        self.compensation.as_ref()?.policy(self.timeout_ms())
    }

    /// Whether the instance goes on after the step has failed. Later steps then assume that it did
    /// not happen, so an effect in doubt must be declared harmless with `compensation: none`.
    pub(crate) fn continues_after_failure(&self, is_in_doubt: bool) -> bool {
        let needs_no_undo = self.compensation.is_some() && self.undo_policy().is_none();
        let is_harmless = needs_no_undo && !self.is_marked_as_pivot();
        self.on_failure == Some(OnFailure::Continue) && (is_harmless || !is_in_doubt)
    }

    pub(super) fn policies(&self) -> impl Iterator<Item = Policy<'_>> {
        self.run_policy().into_iter().chain(self.undo_policy())
    }

    pub(super) fn is_marked_as_pivot(&self) -> bool {
        self.pivot == Some(true)
    }

    /// Whether it has an action, and does not say how that is undone.
    pub(crate) const fn lacks_compensation(&self) -> bool {
        self.action.is_some() && self.compensation.is_none()
    }

    pub(super) fn check(&self) -> Result<(), String> {
        check_name("step", &self.id)?;
        if let Some(signal) = &self.signal {
            check_name("signal", signal)?;
        }
        for expression in [&self.condition, &self.for_each, &self.until].into_iter().flatten() {
            check_variables(expression)?;
        }
        self.check_fields()?;
        self.check_branches()?;
        self.policies().try_for_each(|it| it.check())
    }

    fn check_fields(&self) -> Result<(), &'static str> {
        let is_action = self.action.is_some();
        let is_signal = self.signal.is_some();
        let sleeps_until = self.until.is_some() && !is_signal;
        let kinds =
            [is_action, is_signal, self.sleep.is_some(), sleeps_until, self.parallel.is_some()];
        let has_action_field = self.compensation.is_some()
            || self.attempts.is_some()
            || self.pauses.is_some()
            || self.pivot.is_some()
            || self.for_each.is_some();

        if kinds.into_iter().filter(|is_given| *is_given).count() != 1 {
            Err("give exactly one of action, sleep, until, signal and parallel")
        } else if !is_action && has_action_field {
            Err("compensation, attempts, pauses, pivot and for_each apply only to an action")
        } else if !is_action && !is_signal && self.timeout.is_some() {
            Err("timeout applies only to an action or a signal: remove it")
        } else if is_signal && self.timeout.is_some() == self.until.is_some() {
            Err("a signal needs a timeout, such as 7d, or until, but not both")
        } else if self.offset.is_some() && self.until.is_none() {
            Err("offset applies only to until: remove it")
        } else if self.for_each.is_some() && self.is_marked_as_pivot() {
            Err("a step with for_each cannot be a pivot: mark a step before or after it")
        } else if self.pivot == Some(false) && self.lacks_compensation() {
            Err("a step with pivot: false needs a compensation, which may be none")
        } else {
            Ok(())
        }
    }

    fn check_branches(&self) -> Result<(), &'static str> {
        let Some(branches) = &self.parallel else { return Ok(()) };
        if branches.is_empty() || branches.iter().any(|it| it.parallel.is_some()) {
            Err("parallel needs at least one step, and none of them may be parallel")
        } else if self.on_failure.is_some() {
            Err("on_failure does not apply to a parallel step: give it to its branches")
        } else if branches.iter().filter(|it| it.for_each.is_some()).count() > LISTS_MAX {
            Err("at most 4 branches may have for_each: move the others to a later step")
        } else {
            Ok(())
        }
    }
}
