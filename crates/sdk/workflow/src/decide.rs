//! The events that follow from a start, a delivery, a result or a verb.

use std::sync::Arc;
use std::time::Duration;

use quipu_client::{Error, ErrorCode, Result, TimestampMs};
use quipu_types::print_duration;
use serde_json::Value;

use crate::definition::{DAY_MS, Step, TIMER, TIMER_MS_MAX, invalid};
use crate::event::{
    FlowEvent, FlowState, Known, Purpose, Scheduled, Stored, check_data, shortened,
};
use crate::progress::{Progress, StepState};

/// These bound the history, which is read at every step.
const SIGNALS_MAX: usize = 100;
const ERROR_BYTES_MAX: usize = 2_048;

/// The result of a task.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    /// The action had its effect, and returned this output.
    Succeeded(Value),
    /// The action had no effect.
    Failed {
        /// Why.
        error: String,
        /// Whether further attempts are useless.
        is_final: bool,
    },
    /// The action may have had its effect.
    Unknown {
        /// Why that is not known.
        error: String,
    },
}

/// A request to an instance.
#[derive(Clone, Debug, PartialEq)]
pub enum Verb {
    /// Ends the step that waits for this signal, now or when the instance reaches it.
    Signal {
        /// The value of `signal` in the step.
        name: String,
        /// The step's output.
        data: Value,
    },
    /// Stops a running instance, and undoes its steps.
    Cancel {
        /// For the history.
        reason: Option<String>,
    },
    /// Gives a failed compensation new attempts.
    Retry,
    /// Continues without a failed compensation.
    Skip,
    /// Ends the instance without undoing its steps.
    Terminate {
        /// For the history.
        reason: Option<String>,
    },
}

impl Verb {
    /// The verb's name and its event. `step` is the one whose compensation has failed.
    pub(crate) fn event(self, step: &str) -> (&'static str, FlowEvent) {
        let step = step.to_owned();
        let short = |it| shortened(it, ERROR_BYTES_MAX);
        match self {
            Self::Signal { name, data } => ("signal", FlowEvent::SignalReceived { name, data }),
            Self::Cancel { reason } => {
                ("cancel", FlowEvent::FlowCancelled { reason: reason.map(short) })
            }
            Self::Retry => ("retry", FlowEvent::CompensationRetried { step }),
            Self::Skip => ("skip", FlowEvent::CompensationSkipped { step }),
            Self::Terminate { reason } => {
                ("terminate", FlowEvent::FlowTerminated { reason: reason.map(short) })
            }
        }
    }
}

/// Events to append, and the state after them.
pub(crate) struct Decision {
    pub(crate) progress: Progress,
    pub(crate) events: Vec<Stored>,
    pub(crate) now: TimestampMs,
}

impl Decision {
    pub(crate) fn new(progress: &Progress, now: TimestampMs) -> Self {
        Self { progress: progress.clone(), events: Vec::new(), now }
    }

    /// `definition` is the id of the definition's event.
    pub(crate) fn start(&mut self, definition: String, input: Value) {
        self.emit(FlowEvent::FlowStarted { definition, input });
        self.advance();
        if let Some(deadline) = self.progress.definition.deadline
            && self.progress.state == FlowState::Running
        {
            self.set_timer(Purpose::Deadline, None, deadline.0);
        }
    }

    /// Handles the delivery of a task, and returns whether its action must run. If not, the task
    /// may be acked once the events are stored.
    pub(crate) fn deliver(&mut self, task: u64, deliveries: u32) -> bool {
        let Some((scheduled, Known::Nothing)) = self.progress.tasks.get(&task).cloned() else {
            return false;
        };

        let is_wanted = self.progress.wanted().contains(&task);
        let step = scheduled.step.unwrap_or_default();
        match scheduled.purpose {
            Purpose::Run | Purpose::Undo if deliveries <= 1 => {
                self.advance();
                return self.progress.wanted().contains(&task);
            }
            Purpose::Run | Purpose::Undo => {
                let error = "a worker received the task, but reported no result".to_owned();
                let event = FlowEvent::AttemptUnknown { step, task, error, is_presumed: true };
                self.conclude(event, false, None);
            }
            _ if !is_wanted => return false,
            Purpose::Sleep => {
                self.emit(FlowEvent::StepSucceeded { step, task, output: Value::Null })
            }
            Purpose::Signal | Purpose::Deadline => self.expire(self.progress.index(Some(&step))),
            Purpose::Reminder => {
                let Some(index) = self.progress.find(StepState::CompensationFailed) else {
                    return false;
                };
                self.abandon(index, Purpose::Undo);
            }
        }

        self.advance();
        false
    }

    /// Handles the result of an action. `pause` replaces the pause before the next attempt.
    pub(crate) fn report(&mut self, task: u64, outcome: Outcome, pause: Option<Duration>) {
        let Some((scheduled, _)) = self.progress.tasks.get(&task) else { return };
        let step = scheduled.step.clone().unwrap_or_default();
        let unknown =
            |step, error| FlowEvent::AttemptUnknown { step, task, error, is_presumed: false };
        let (event, is_final) = match outcome {
            Outcome::Succeeded(_) if scheduled.purpose == Purpose::Undo => {
                (FlowEvent::StepCompensated { step, task }, true)
            }
            Outcome::Succeeded(output) => match check_data("the output", &output) {
                Ok(()) => (FlowEvent::StepSucceeded { step, task, output }, true),
                // The action had its effect, so the step must be undone.
                Err(error) => (unknown(step, error), true),
            },
            Outcome::Failed { error, is_final } => {
                let error = shortened(error, ERROR_BYTES_MAX);
                (FlowEvent::AttemptFailed { step, task, error }, is_final)
            }
            Outcome::Unknown { error } => (unknown(step, shortened(error, ERROR_BYTES_MAX)), false),
        };

        self.conclude(event, is_final, pause);
        self.advance();
    }

    /// `id` names the instance in errors.
    pub(crate) fn obey(&mut self, id: &str, verb: &Verb) -> Result<()> {
        let state = self.progress.state;
        let stuck = self.progress.find(StepState::CompensationFailed);
        let (name, event) =
            verb.clone().event(stuck.map_or("", |it| &self.progress.defined(it).id));
        if !state.verbs().contains(&name) {
            let allowed = FlowState::ALL.into_iter().filter(|it| it.verbs().contains(&name));
            let allowed = Vec::from_iter(allowed.map(|it| it.to_string())).join(" or ");
            let text = format!("cannot {name} {id}: it is {state}, and must be {allowed}");
            return Err(Error::local(ErrorCode::WrongFlowState, text));
        }

        if let Verb::Signal { name, data } = verb {
            self.check_signal(name, data)
                .map_err(|why| invalid(format!("cannot signal {id}: {why}")))?;
            let is_awaited = |index| self.progress.defined(index).signal.as_ref() == Some(name);
            if let Some(step) = self.overdue().into_iter().find(|it| it.is_none_or(is_awaited)) {
                let limit = if step.is_some() { "the signal's timeout" } else { "its deadline" };
                let text =
                    format!("cannot signal {id}: {limit} has passed; run a worker to end it");
                return Err(Error::local(ErrorCode::WrongFlowState, text));
            }
        }

        self.emit(event.clone());
        if let FlowEvent::FlowCancelled { reason } = event {
            let error =
                reason.map_or_else(|| "cancelled".to_owned(), |it| format!("cancelled: {it}"));
            self.fail(error);
        } else if let (Verb::Retry, Some(index)) = (verb, stuck) {
            // The round and its key stay, because an earlier attempt may have had its effect.
            self.schedule(index, self.progress.steps[index].rounds.len(), 1, None);
        }
        self.advance();
        Ok(())
    }

    fn check_signal(&self, name: &str, data: &Value) -> Result<(), String> {
        let Progress { definition, version, signals, .. } = &self.progress;
        let names = Vec::from_iter(definition.leaves().filter_map(|it| it.signal.as_deref()));
        if !names.contains(&name) {
            return Err(format!(
                "its version {version} has no signal \"{name:.64}\", but {names:?}"
            ));
        }
        if signals.len() >= SIGNALS_MAX {
            return Err(format!("it has reached the limit of {SIGNALS_MAX} signals"));
        }
        check_data("the signal", data)
    }

    /// Stores the result of a task if it is new, and retries a failed task that is still wanted.
    fn conclude(&mut self, event: FlowEvent, is_final: bool, pause: Option<Duration>) {
        let Some(((task, known), index)) = event.result().zip(self.progress.index(event.step()))
        else {
            return;
        };

        let (Scheduled { purpose, round, attempt, .. }, before) = self.progress.tasks[&task];
        if known <= before {
            return;
        }

        self.emit(event);
        if self.progress.steps[index].task != Some(task) {
            return;
        }
        if is_final || attempt >= self.progress.defined(index).attempts() {
            return self.abandon(index, purpose);
        }

        // The pauses of `Retries`. The time stands in for the random factor of 0.8 to 1.2.
        let seconds = 2_u64.saturating_pow(attempt.saturating_sub(1)).min(60);
        let usual_ms = seconds * (800 + self.now.get().unsigned_abs() % 401);
        let pause_ms = pause.map_or(usual_ms, |it| it.as_millis().try_into().unwrap_or(u64::MAX));
        self.schedule(index, round, attempt + 1, Some(self.after(pause_ms)));
    }

    fn abandon(&mut self, index: usize, purpose: Purpose) {
        let status = &self.progress.steps[index].status;
        let step = status.id.clone();
        let error = status.error.clone().unwrap_or_default();
        if purpose == Purpose::Undo {
            self.emit(FlowEvent::CompensationFailed { step, error });
            self.set_timer(Purpose::Reminder, None, DAY_MS);
        } else {
            self.emit(FlowEvent::StepFailed { step, error });
        }
    }

    /// The time limits that have passed, the earliest first: the index of a step that waits for a
    /// signal, or `None` for the deadline. Their timers may be delivered much later.
    fn overdue(&self) -> Vec<Option<usize>> {
        let mut timers = Vec::from_iter(
            self.progress.wanted().into_iter().map(|it| &self.progress.tasks[&it].0),
        );
        timers.retain(|it| {
            matches!(it.purpose, Purpose::Signal | Purpose::Deadline) && it.due <= Some(self.now)
        });
        timers.sort_by_key(|it| it.due);
        timers.into_iter().map(|it| self.progress.index(it.step.as_deref())).collect()
    }

    /// Fails the step that waits for a signal, or without one the instance.
    fn expire(&mut self, step: Option<usize>) {
        let Some(index) = step else { return self.fail("the deadline has passed".to_owned()) };
        let defined = self.progress.defined(index);
        let step = defined.id.clone();
        let timeout = print_duration(defined.timeout_ms());
        let error = format!("the signal did not arrive within {timeout}");
        self.emit(FlowEvent::StepFailed { step, error });
    }

    /// Continues until the instance waits for a task or is finished.
    fn advance(&mut self) {
        for step in self.overdue() {
            if self.progress.state == FlowState::Running {
                self.expire(step);
            }
        }
        if self.progress.state == FlowState::Running {
            self.run_steps();
        }

        let next = self.progress.next_to_undo();
        if self.progress.state == FlowState::Compensated
            && let Some(index) = next
        {
            self.fail(format!("step {} has a late result", self.progress.defined(index).id));
        }
        if self.progress.state == FlowState::Compensating && self.progress.wanted().is_empty() {
            match next {
                Some(it) => self.schedule(it, self.progress.steps[it].rounds.len() + 1, 1, None),
                None => self.emit(FlowEvent::FlowCompensated),
            }
        }
    }

    fn run_steps(&mut self) {
        let definition = Arc::clone(&self.progress.definition);
        let mut first = 0;
        for outer in &definition.steps {
            let range = first..first + outer.branches().len();
            let first_step = self.progress.steps.get(first);
            if first_step.is_some_and(|it| it.status.state == StepState::Pending) {
                // All branches see the same outputs.
                let holds = Vec::from_iter(outer.branches().iter().map(|it| self.holds(outer, it)));
                for (index, holds) in range.clone().zip(holds) {
                    self.begin(index, holds);
                }
            }

            for (index, step) in range.clone().zip(outer.branches()) {
                let state = self.progress.steps[index].status.state;
                let is_open = matches!(state, StepState::Pending | StepState::Running);
                if is_open && self.progress.signal_for(index).is_some() {
                    self.emit(FlowEvent::SignalConsumed { step: step.id.clone() });
                } else if state == StepState::Pending {
                    self.set_timer(Purpose::Signal, Some(step.id.clone()), step.timeout_ms());
                }
            }

            first = range.end;
            let steps = &self.progress.steps[range];
            if steps.iter().any(|it| it.task.is_some()) {
                return;
            }
            if let Some(it) = steps.iter().find(|it| it.status.state == StepState::Failed) {
                let error = it.status.error.as_deref().unwrap_or_default();
                return self.fail(format!("step {} failed: {error}", it.status.id));
            }
        }
        self.emit(FlowEvent::FlowCompleted);
    }

    /// Evaluates the conditions of a step and of its parallel step.
    fn holds(&self, outer: &Step, step: &Step) -> Result<bool, String> {
        let of_outer = outer.condition.iter().filter(|_| outer.parallel.is_some());
        for condition in of_outer.chain(&step.condition) {
            let outputs = Value::from_iter(self.progress.outputs());
            let holds =
                condition.evaluate(&[("input", &self.progress.input), ("outputs", &outputs)]);
            if !holds.map_err(|it| shortened(it.to_string(), ERROR_BYTES_MAX))? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Starts a step. One that waits for a signal stays pending.
    fn begin(&mut self, index: usize, holds: Result<bool, String>) {
        let defined = self.progress.defined(index);
        let step = defined.id.clone();
        match (holds, defined.sleep) {
            (Err(error), _) => self.emit(FlowEvent::StepFailed { step, error }),
            (Ok(false), _) => self.emit(FlowEvent::StepSkipped { step }),
            (Ok(true), Some(time)) => self.set_timer(Purpose::Sleep, Some(step), time.0),
            (Ok(true), None) => self.schedule(index, 0, 1, None),
        }
    }

    fn fail(&mut self, error: String) {
        self.emit(match self.progress.definition.compensation {
            Some(false) => FlowEvent::FlowFailed { error },
            Some(true) | None => FlowEvent::CompensationStarted { error },
        });
    }

    /// Schedules a step's action in round 0, and otherwise its compensation, if it has one.
    fn schedule(&mut self, index: usize, round: usize, attempt: u32, due: Option<TimestampMs>) {
        let Step { id, action, compensation, .. } = self.progress.defined(index);
        let (purpose, action) =
            if round == 0 { (Purpose::Run, action) } else { (Purpose::Undo, compensation) };
        if let Some(action) = action.clone() {
            let step = Some(id.clone());
            self.emit(FlowEvent::Task(Scheduled { action, purpose, step, attempt, round, due }));
        }
    }

    fn set_timer(&mut self, purpose: Purpose, step: Option<String>, ms: u64) {
        let action = TIMER.to_owned();
        let due = Some(self.after(ms));
        self.emit(FlowEvent::Task(Scheduled { action, purpose, step, attempt: 1, round: 0, due }));
    }

    fn after(&self, ms: u64) -> TimestampMs {
        TimestampMs::new(self.now.get().saturating_add_unsigned(ms.min(TIMER_MS_MAX)))
    }

    fn emit(&mut self, event: FlowEvent) {
        self.progress.apply(&event, self.now);
        let Progress { state, version, .. } = self.progress;
        self.events.push(Stored { event, state, version });
    }
}
