//! The events that follow from a start, a delivery, a result or a verb.

use std::sync::Arc;
use std::time::Duration;

use quipu_client::{Error, ErrorCode, Result, TimestampMs};
use quipu_types::print_duration;
use serde_json::Value;

use crate::definition::{DAY_MS, Millis, Step, TIMER, TIMER_MS_MAX, invalid};
use crate::event::{
    FlowEvent, FlowState, Known, Purpose, Scheduled, Stored, check_data, shortened,
};
use crate::progress::{Progress, StepState, TaskProgress};

/// Maximum number of signals per instance. It bounds the history, which is read at every step.
const SIGNALS_MAX: usize = 100;
/// Maximum length in bytes of an error text in the history. A longer one is shortened.
const ERROR_BYTES_MAX: usize = 2_048;
/// The longest default pause between attempts.
const PAUSE_SECONDS_MAX: u64 = 60;
/// The round of a step's action and of a timer. The rounds of undoing count from 1.
const RUN_ROUND: usize = 0;
const FIRST_ATTEMPT: u32 = 1;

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
        /// Why the instance is cancelled. It is recorded in the history.
        reason: Option<String>,
    },
    /// Gives a failed compensation new attempts.
    Retry,
    /// Continues without a failed compensation.
    Skip,
    /// Ends the instance without undoing its steps.
    Terminate {
        /// Why the instance is terminated. It is recorded in the history.
        reason: Option<String>,
    },
}

impl Verb {
    const fn name(&self) -> &'static str {
        match self {
            Self::Signal { .. } => "signal",
            Self::Cancel { .. } => "cancel",
            Self::Retry => "retry",
            Self::Skip => "skip",
            Self::Terminate { .. } => "terminate",
        }
    }

    /// The event that records the verb. Only `Retry` and `Skip` need `stuck_step`, the step whose
    /// compensation has failed.
    pub(crate) fn into_event(self, stuck_step: Option<&str>) -> FlowEvent {
        let step = stuck_step.unwrap_or_default().to_owned();
        let shorten = |reason| shortened(reason, ERROR_BYTES_MAX);
        match self {
            Self::Signal { name, data } => FlowEvent::SignalReceived { name, data },
            Self::Cancel { reason } => FlowEvent::FlowCancelled { reason: reason.map(shorten) },
            Self::Retry => FlowEvent::CompensationRetried { step },
            Self::Skip => FlowEvent::CompensationSkipped { step },
            Self::Terminate { reason } => FlowEvent::FlowTerminated { reason: reason.map(shorten) },
        }
    }
}

/// What a worker does with a task that it has received.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Disposition {
    RunAction,
    /// Ack the task once the events of the decision are stored.
    Ack,
}

/// Whether another attempt may follow a result.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Finality {
    Final,
    Retryable,
}

/// A time limit of a running instance.
#[derive(Clone, Copy)]
enum TimeLimit {
    Deadline,
    /// The timeout of the step with this index, which waits for a signal.
    Signal(usize),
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

    /// Starts the instance: emits `FlowStarted`, schedules the first steps, and sets the timer for
    /// the deadline. `definition` is the id of the event that stores the flow's definition.
    pub(crate) fn start(&mut self, definition: String, input: Value) {
        self.emit(FlowEvent::FlowStarted { definition, input });
        self.advance();
        if let Some(Millis(deadline_ms)) = self.progress.definition.deadline
            && self.progress.state == FlowState::Running
        {
            self.set_timer(Purpose::Deadline, None, deadline_ms);
        }
    }

    /// Handles the delivery of a task.
    pub(crate) fn deliver(&mut self, task: u64, deliveries: u32) -> Disposition {
        let Some(TaskProgress { scheduled, known: Known::Nothing }) =
            self.progress.tasks.get(&task).cloned()
        else {
            return Disposition::Ack;
        };

        let is_awaited = self.progress.awaited_tasks().contains(&task);
        let step = scheduled.step.unwrap_or_default();
        match scheduled.purpose {
            Purpose::Run | Purpose::Undo if deliveries <= 1 => {
                // A time limit may have passed, which abandons the task.
                self.advance();
                let is_still_awaited = self.progress.awaited_tasks().contains(&task);
                return if is_still_awaited { Disposition::RunAction } else { Disposition::Ack };
            }
            Purpose::Run | Purpose::Undo => {
                let error = "a worker received the task, but reported no result".to_owned();
                let event = FlowEvent::AttemptUnknown { step, task, error, is_presumed: true };
                self.record_result(event, Finality::Retryable, None);
            }
            _ if !is_awaited => return Disposition::Ack,
            Purpose::Sleep => {
                self.emit(FlowEvent::StepSucceeded { step, task, output: Value::Null })
            }
            Purpose::Signal | Purpose::Deadline => self.expire(self.time_limit_of(Some(&step))),
            Purpose::Reminder => {
                let Some(index) = self.progress.find_step(StepState::CompensationFailed) else {
                    return Disposition::Ack;
                };
                self.abandon(index, Purpose::Undo);
            }
        }

        self.advance();
        Disposition::Ack
    }

    /// Handles the result of an action. `pause` replaces the pause before the next attempt.
    pub(crate) fn report(&mut self, task: u64, outcome: Outcome, pause: Option<Duration>) {
        let Some(TaskProgress { scheduled, .. }) = self.progress.tasks.get(&task) else { return };
        let step = scheduled.step.clone().unwrap_or_default();
        let unknown =
            |step, error| FlowEvent::AttemptUnknown { step, task, error, is_presumed: false };
        let (event, finality) = match outcome {
            Outcome::Succeeded(_) if scheduled.purpose == Purpose::Undo => {
                (FlowEvent::StepCompensated { step, task }, Finality::Final)
            }
            Outcome::Succeeded(output) => match check_data("the output", &output) {
                Ok(()) => (FlowEvent::StepSucceeded { step, task, output }, Finality::Final),
                // The output cannot be stored, but the action had its effect. Record the outcome as
                // unknown instead of failed, so that the step is undone.
                Err(error) => (unknown(step, error), Finality::Final),
            },
            Outcome::Failed { error, is_final } => {
                let error = shortened(error, ERROR_BYTES_MAX);
                let finality = if is_final { Finality::Final } else { Finality::Retryable };
                (FlowEvent::AttemptFailed { step, task, error }, finality)
            }
            Outcome::Unknown { error } => {
                (unknown(step, shortened(error, ERROR_BYTES_MAX)), Finality::Retryable)
            }
        };

        self.record_result(event, finality, pause);
        self.advance();
    }

    /// Applies a verb, if the state allows it. `id` names the instance in errors.
    pub(crate) fn apply_verb(&mut self, id: &str, verb: &Verb) -> Result<()> {
        self.check_verb(id, verb)?;

        let stuck_index = self.progress.find_step(StepState::CompensationFailed);
        let stuck_step = stuck_index.map(|index| self.progress.step_definition(index).id.as_str());
        let event = verb.clone().into_event(stuck_step);
        self.emit(event.clone());

        if let FlowEvent::FlowCancelled { reason } = event {
            self.fail(match reason {
                Some(reason) => format!("cancelled: {reason}"),
                None => "cancelled".to_owned(),
            });
        } else if let (Verb::Retry, Some(index)) = (verb, stuck_index) {
            // Retry in the current round, which keeps the effect key. An earlier attempt may have
            // had its effect, and the target recognizes a repetition by that key.
            let round = self.progress.steps[index].rounds.len();
            self.schedule(index, round, FIRST_ATTEMPT, None);
        }
        self.advance();
        Ok(())
    }

    fn check_verb(&self, id: &str, verb: &Verb) -> Result<()> {
        let state = self.progress.state;
        let name = verb.name();
        if !state.verbs().contains(&name) {
            let allowed_states = FlowState::ALL.into_iter().filter(|it| it.verbs().contains(&name));
            let allowed = Vec::from_iter(allowed_states.map(|it| it.to_string())).join(" or ");
            let text = format!("cannot {name} {id}: it is {state}, and must be {allowed}");
            return Err(Error::local(ErrorCode::WrongFlowState, text));
        }

        if let Verb::Signal { name, data } = verb {
            self.check_signal(name, data)
                .map_err(|why| invalid(format!("cannot signal {id}: {why}")))?;
            if let Some(limit) = self.limit_missed_by(name) {
                let limit = match limit {
                    TimeLimit::Signal(_) => "the signal's timeout",
                    TimeLimit::Deadline => "its deadline",
                };
                let text =
                    format!("cannot signal {id}: {limit} has passed; run a worker to end it");
                return Err(Error::local(ErrorCode::WrongFlowState, text));
            }
        }
        Ok(())
    }

    /// The earliest time limit for which a signal of this name is too late.
    fn limit_missed_by(&self, signal: &str) -> Option<TimeLimit> {
        self.overdue_limits().into_iter().find(|limit| match *limit {
            TimeLimit::Deadline => true,
            TimeLimit::Signal(index) => {
                self.progress.step_definition(index).signal.as_deref() == Some(signal)
            }
        })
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

    /// Stores the result of a task if it is new, and retries a failed task that is still awaited.
    fn record_result(&mut self, event: FlowEvent, finality: Finality, pause: Option<Duration>) {
        let Some((task, known)) = event.result() else { return };
        let Some(index) = self.progress.step_index(event.step()) else { return };

        let task_before = &self.progress.tasks[&task];
        let Scheduled { purpose, round, attempt, .. } = task_before.scheduled;
        if known <= task_before.known {
            return;
        }

        self.emit(event);
        if self.progress.steps[index].task != Some(task) {
            // The step has ended, or waits for a later task.
            return;
        }
        if finality == Finality::Final || attempt >= self.progress.step_definition(index).attempts()
        {
            return self.abandon(index, purpose);
        }

        let pause_ms = match pause {
            Some(pause) => u64::try_from(pause.as_millis()).unwrap_or(u64::MAX),
            None => self.default_pause_ms(attempt),
        };
        self.schedule(index, round, attempt + 1, Some(self.due_in(pause_ms)));
    }

    /// The pause after `attempt` in milliseconds, as with the default `Retries`. A decision is a
    /// pure function and draws no random number, so the jitter factor of 0.8 to 1.2 is derived from
    /// the time.
    fn default_pause_ms(&self, attempt: u32) -> u64 {
        let seconds = 2_u64.saturating_pow(attempt.saturating_sub(1)).min(PAUSE_SECONDS_MAX);
        let factor_per_mille = 800 + self.now.get().unsigned_abs() % 401;
        seconds * factor_per_mille
    }

    /// Fails a step or its compensation, which gets no further attempt.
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

    /// The time limits that have passed, the earliest first. Their timers may be delivered much
    /// later.
    fn overdue_limits(&self) -> Vec<TimeLimit> {
        let mut timers = Vec::new();
        for task in self.progress.awaited_tasks() {
            let scheduled = &self.progress.tasks[&task].scheduled;
            let is_limit = matches!(scheduled.purpose, Purpose::Signal | Purpose::Deadline);
            if is_limit && scheduled.due <= Some(self.now) {
                timers.push(scheduled);
            }
        }

        timers.sort_by_key(|timer| timer.due);
        timers.into_iter().map(|timer| self.time_limit_of(timer.step.as_deref())).collect()
    }

    /// The limit that a timer with this step enforces. The timer of the deadline has no step.
    fn time_limit_of(&self, step: Option<&str>) -> TimeLimit {
        self.progress.step_index(step).map_or(TimeLimit::Deadline, TimeLimit::Signal)
    }

    /// Fails the instance at its deadline, or a step at the timeout of its signal.
    fn expire(&mut self, limit: TimeLimit) {
        let TimeLimit::Signal(index) = limit else {
            return self.fail("the deadline has passed".to_owned());
        };
        let definition = self.progress.step_definition(index);
        let step = definition.id.clone();
        let timeout = print_duration(definition.timeout_ms());
        let error = format!("the signal did not arrive within {timeout}");
        self.emit(FlowEvent::StepFailed { step, error });
    }

    /// Continues until the instance waits for a task or is finished.
    fn advance(&mut self) {
        for limit in self.overdue_limits() {
            if self.progress.state == FlowState::Running {
                self.expire(limit);
            }
        }
        if self.progress.state == FlowState::Running {
            self.run_steps();
        }

        let next_to_undo = self.progress.next_to_undo();
        if self.progress.state == FlowState::Compensated
            && let Some(index) = next_to_undo
        {
            self.fail(format!(
                "step {} has a late result",
                self.progress.step_definition(index).id
            ));
        }
        if self.progress.state == FlowState::Compensating
            && self.progress.awaited_tasks().is_empty()
        {
            match next_to_undo {
                Some(index) => {
                    let round = self.progress.steps[index].rounds.len() + 1;
                    self.schedule(index, round, FIRST_ATTEMPT, None);
                }
                None => self.emit(FlowEvent::FlowCompensated),
            }
        }
    }

    /// Starts the steps in order, until a step waits for a task or has failed.
    fn run_steps(&mut self) {
        let definition = Arc::clone(&self.progress.definition);
        let mut first = 0;
        for outer in &definition.steps {
            let range = first..first + outer.branches().len();
            let first_step = self.progress.steps.get(first);
            if first_step.is_some_and(|it| it.status.state == StepState::Pending) {
                // Evaluate every condition first, so that all branches see the same outputs.
                let conditions: Vec<_> =
                    outer.branches().iter().map(|step| self.conditions_hold(outer, step)).collect();
                for (index, condition) in range.clone().zip(conditions) {
                    self.start_step(index, condition);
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
            if let Some(step) = steps.iter().find(|step| step.status.state == StepState::Failed) {
                let error = step.status.error.as_deref().unwrap_or_default();
                return self.fail(format!("step {} failed: {error}", step.status.id));
            }
        }
        self.emit(FlowEvent::FlowCompleted);
    }

    /// Evaluates the conditions of a step and of its parallel step.
    fn conditions_hold(&self, outer: &Step, step: &Step) -> Result<bool, String> {
        // Unless `outer` is parallel, it is `step` itself.
        let outer_condition =
            if outer.parallel.is_some() { outer.condition.as_ref() } else { None };
        for condition in outer_condition.into_iter().chain(&step.condition) {
            let outputs = Value::from_iter(self.progress.outputs());
            let holds = condition
                .evaluate(&[("input", &self.progress.input), ("outputs", &outputs)])
                .map_err(|error| shortened(error.to_string(), ERROR_BYTES_MAX))?;
            if !holds {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Starts a step if its condition holds. A step that waits for a signal stays pending.
    fn start_step(&mut self, index: usize, condition: Result<bool, String>) {
        let definition = self.progress.step_definition(index);
        let step = definition.id.clone();
        match (condition, definition.sleep) {
            (Err(error), _) => self.emit(FlowEvent::StepFailed { step, error }),
            (Ok(false), _) => self.emit(FlowEvent::StepSkipped { step }),
            (Ok(true), Some(Millis(ms))) => self.set_timer(Purpose::Sleep, Some(step), ms),
            (Ok(true), None) => self.schedule(index, RUN_ROUND, FIRST_ATTEMPT, None),
        }
    }

    fn fail(&mut self, error: String) {
        let compensates = self.progress.definition.compensation.unwrap_or(true);
        if compensates {
            self.emit(FlowEvent::CompensationStarted { error });
        } else {
            self.emit(FlowEvent::FlowFailed { error });
        }
    }

    /// Schedules a step's action in [`RUN_ROUND`], and otherwise its compensation, if it has one.
    fn schedule(&mut self, index: usize, round: usize, attempt: u32, due: Option<TimestampMs>) {
        let Step { id, action, compensation, .. } = self.progress.step_definition(index);
        let (purpose, action) =
            if round == RUN_ROUND { (Purpose::Run, action) } else { (Purpose::Undo, compensation) };
        if let Some(action) = action.clone() {
            let step = Some(id.clone());
            self.emit(FlowEvent::Task(Scheduled { action, purpose, step, attempt, round, due }));
        }
    }

    fn set_timer(&mut self, purpose: Purpose, step: Option<String>, ms: u64) {
        let action = TIMER.to_owned();
        let due = Some(self.due_in(ms));
        self.emit(FlowEvent::Task(Scheduled {
            action,
            purpose,
            step,
            attempt: FIRST_ATTEMPT,
            round: RUN_ROUND,
            due,
        }));
    }

    fn due_in(&self, ms: u64) -> TimestampMs {
        TimestampMs::new(self.now.get().saturating_add_unsigned(ms.min(TIMER_MS_MAX)))
    }

    fn emit(&mut self, event: FlowEvent) {
        self.progress.apply(&event, self.now);
        let Progress { state, version, .. } = self.progress;
        self.events.push(Stored { event, state, version });
    }
}
