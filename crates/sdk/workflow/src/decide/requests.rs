//! Answers starts, signals and the verbs of operators.

use quipu_client::TimestampMs;
use quipu_types::stream::Phase;
use serde_json::{Value, json};

use super::timers::after;
use super::{Decision, FIRST_ATTEMPT, RUN_ROUND};
use crate::definition::{Millis, OnFailure};
use crate::event::{FlowEvent, Purpose, Rejection, check_data, error_text};
use crate::progress::OpenRequest;
use crate::request::{Command, Verb};
use crate::state::FlowState;

/// The events and the bytes after which a decision answers no further request. An append holds
/// 1,000 events and by default 1 MiB. The rest is for headers, and for what one answer can cause:
/// its own data, the lists and tasks of one parallel step, and the flow's result.
const FULL_EVENTS: usize = 100;
const FULL_BYTES: usize = 128 << 10;

type Answer = Result<(), (Rejection, String)>;

impl Decision {
    /// Starts the instance without a stored request. The caller has checked the key and the input.
    pub(crate) fn start(&mut self, input: Value) {
        assert_eq!(self.progress.state, FlowState::Pending, "an instance starts once");
        self.start_at(input, self.now);
        self.catch_up();
    }

    /// Answers the open requests in their order, each after the timers that were due before it.
    pub(super) fn answer_requests(&mut self) {
        let mut bytes = 0;
        while let Some((revision, open)) = self.progress.requests.pop_first() {
            let first = self.events.len();
            self.fire_timers(..open.time);
            self.answer(revision, open);

            for stored in &self.events[first..] {
                bytes += json!(stored).to_string().len();
            }
            if self.events.len() >= FULL_EVENTS || bytes >= FULL_BYTES {
                self.is_partial = true;
                return;
            }
        }
    }

    fn answer(&mut self, revision: u64, OpenRequest { request, time }: OpenRequest) {
        let first = self.events.len();
        let answer = match request.command {
            Ok(Command::Start(input)) => self.answer_start(input, time),
            Ok(Command::Verb(_)) if self.progress.state == FlowState::Pending => {
                Err((Rejection::WrongState, "the instance has no start".to_owned()))
            }
            Ok(Command::Verb(verb)) => self.obey(verb, time),
            Err(why) => Err((Rejection::Invalid, why)),
        };
        if let Err((cause, why)) = answer {
            self.emit(FlowEvent::RequestRejected { cause, error: error_text(why) });
        }

        self.events.get_mut(first).expect("every request gets an answer").request = Some(revision);
        self.advance();
    }

    fn answer_start(&mut self, input: Value, time: TimestampMs) -> Answer {
        if self.progress.state != FlowState::Pending {
            return Err((Rejection::WrongState, "the instance has another start".to_owned()));
        }
        self.check_start(&input).map_err(|why| (Rejection::Invalid, why))?;
        self.start_at(input, time);
        Ok(())
    }

    fn check_start(&self, input: &Value) -> Result<(), String> {
        let prefix = format!("{}/", self.progress.definition.flow);
        if self.progress.key.starts_with(&prefix) {
            return Err(format!("a key must not start with {prefix}, because an id does"));
        }
        if !self.progress.is_defined() {
            return Err("the flow has no definition: apply one, and use another key".to_owned());
        }
        check_data("the input", input)
    }

    /// The deadline counts from `time`, when the start was requested.
    fn start_at(&mut self, input: Value, time: TimestampMs) {
        let definition = self.progress.definition_id.clone();
        self.emit(FlowEvent::FlowStarted { definition, input });
        self.advance();
        if let Some(Millis(ms)) = self.progress.definition.deadline
            && self.progress.state.can_complete()
        {
            self.set_timer(Purpose::Deadline, None, Some(after(time, ms)));
        }
    }

    /// Records a verb that was sent at `time`. A rejected verb emits nothing.
    fn obey(&mut self, verb: Verb, time: TimestampMs) -> Answer {
        // The sender saw the stored label. This decision may have fired a lost timer since.
        let is_overdue =
            self.stored_label.phase == Phase::Open && self.stored_label.is_overdue(time);
        self.progress.check_verb(&verb, is_overdue)?;

        match verb {
            Verb::Signal { name, data } => self.emit(FlowEvent::SignalReceived { name, data }),
            Verb::Cancel { reason } => {
                self.emit(FlowEvent::FlowCancelled { reason: reason.map(error_text) });
            }
            Verb::Retry if is_overdue => self.replace_tasks(),
            Verb::Retry => self.retry(self.stuck_step()?),
            Verb::Skip { output } => self.skip(self.stuck_step()?, output),
            Verb::Undo => self.order_undo(),
            Verb::Terminate { reason } => {
                let key = self.progress.key.clone();
                self.emit(FlowEvent::FlowTerminated { key, reason: reason.map(error_text) });
            }
        }
        Ok(())
    }

    /// A stuck instance has a failed step, unless another program wrote its history.
    fn stuck_step(&self) -> Result<usize, (Rejection, String)> {
        let step = self.progress.failed_step();
        step.ok_or_else(|| (Rejection::WrongState, "no step has failed".to_owned()))
    }

    /// Every retry stays in its round, which keeps the effect key. An earlier attempt may have had
    /// its effect, and the target recognizes a repetition by that key.
    fn retry(&mut self, stuck: usize) {
        if self.progress.state == FlowState::CompensationFailed {
            self.emit(FlowEvent::CompensationRetried { step: self.step_id(stuck) });
            let round = self.progress.steps[stuck].rounds.len();
            return self.schedule(stuck, round, FIRST_ATTEMPT, None);
        }

        for index in self.progress.steps_to_repair() {
            self.emit(FlowEvent::StepRetried { step: self.step_id(index) });
            // The others start when the instance goes forward, which may depend on this pivot.
            if self.progress.steps[index].is_pivot_in_doubt() {
                self.schedule(index, RUN_ROUND, FIRST_ATTEMPT, None);
            }
        }
    }

    fn skip(&mut self, stuck: usize, output: Option<Value>) {
        let step = self.step_id(stuck);
        let on_failure = self.progress.step_definition(stuck).on_failure;
        if self.progress.state == FlowState::CompensationFailed {
            self.emit(FlowEvent::CompensationSkipped { step });
        } else if output.is_none() && on_failure == Some(OnFailure::Continue) {
            self.emit(FlowEvent::StepRuledOut { step });
        } else {
            self.emit(FlowEvent::StepResolved { step, output: output.unwrap_or_default() });
        }
    }

    /// Schedules the stored tasks of an overdue instance again, because any of them may be lost.
    fn replace_tasks(&mut self) {
        self.emit(FlowEvent::FlowRetried);
        for task in self.progress.awaited_tasks() {
            if task > self.head {
                continue;
            }
            let mut scheduled = self.progress.tasks[&task].scheduled.clone();
            if scheduled.purpose.is_action() {
                self.emit(self.presumed_result(task, "the instance was overdue, and was retried"));
                scheduled.due = scheduled.due.filter(|due| *due > self.now);
            }
            self.emit(FlowEvent::Task(scheduled));
        }
    }
}
