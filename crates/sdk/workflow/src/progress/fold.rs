//! How each event changes the state of an instance.

use quipu_client::{Record, Result, TimestampMs};
use serde_json::Value;

use super::{OpenRequest, Progress, Signal, TaskProgress};
use crate::event::{FlowEvent, Known, Purpose, Scheduled, Stored, decode};
use crate::request::Request;
use crate::state::FlowState;
use crate::step::{Item, StepState};

impl Progress {
    /// Folds the next record of the stream.
    pub(crate) fn read(&mut self, record: &Record) -> Result<()> {
        match Request::of(record) {
            Some(request) => self.receive(request, record.timestamp),
            None => self.apply(&decode(record)?, record.timestamp),
        }
        Ok(())
    }

    pub(crate) fn receive(&mut self, request: Request, time: TimestampMs) {
        self.revision += 1;
        self.requests.insert(self.revision, OpenRequest { request, time });
    }

    pub(crate) fn apply(&mut self, stored: &Stored, time: TimestampMs) {
        if let Some(request) = stored.request {
            self.requests.remove(&request);
        }
        self.apply_event(&stored.event, time);
    }

    pub(crate) fn apply_event(&mut self, event: &FlowEvent, time: TimestampMs) {
        self.revision += 1;
        self.apply_to_instance(event, time);
        let Some(index) = self.step_index(event.step()) else { return };

        if let Some((task, known)) = event.result() {
            self.apply_result(index, task, known);
        }
        self.apply_to_step(index, event, time);
        self.pass_over_if_allowed(index);

        if matches!(self.state, FlowState::Compensating | FlowState::CompensationFailed) {
            self.enter(match self.find_step(StepState::CompensationFailed) {
                Some(_) => FlowState::CompensationFailed,
                None => FlowState::Compensating,
            });
        }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the other events are about a step")]
    fn apply_to_instance(&mut self, event: &FlowEvent, time: TimestampMs) {
        match event {
            FlowEvent::RequestRejected { error, .. } if self.state == FlowState::Pending => {
                self.enter_with(FlowState::Rejected, Some(error.clone()));
            }
            FlowEvent::FlowStarted { input, .. } => {
                self.input = input.clone();
                self.start_revision = Some(self.revision);
                self.enter(FlowState::Running);
            }
            FlowEvent::Task(task) => self.add_task(task.clone(), time),
            FlowEvent::SignalReceived { name, data } => {
                self.signals.push(Signal { name: name.clone(), data: Some(data.clone()) });
            }

            FlowEvent::FlowCancelled { reason: None } => self.ask_to_stop("cancelled".to_owned()),
            FlowEvent::FlowCancelled { reason: Some(reason) } => {
                self.ask_to_stop(format!("cancelled: {reason}"));
            }
            FlowEvent::DeadlinePassed => self.ask_to_stop("the deadline has passed".to_owned()),
            FlowEvent::UndoOrdered => {
                self.is_undo_ordered = true;
                self.ask_to_stop(self.error.clone().unwrap_or_default());
            }

            FlowEvent::FlowStopping { error } => {
                self.enter_with(FlowState::Stopping, Some(error.clone()))
            }
            FlowEvent::FlowPaused { error } => {
                self.enter_with(FlowState::Paused, Some(error.clone()))
            }
            FlowEvent::FlowResumed => self.enter_with(FlowState::Running, None),
            FlowEvent::CompensationStarted { error } => {
                self.abandon(FlowState::Compensating, error, time)
            }

            FlowEvent::FlowTerminated { reason, .. } => {
                self.abandon(
                    FlowState::Terminated,
                    reason.as_deref().unwrap_or("terminated"),
                    time,
                );
            }
            FlowEvent::FlowFailed { result, error, .. } => {
                self.result = Some(result.clone());
                self.abandon(FlowState::Failed, error, time);
            }
            FlowEvent::FlowCompleted { result, error, .. } => {
                self.result = Some(result.clone());
                self.enter_with(FlowState::Completed, error.clone());
            }
            FlowEvent::FlowCompensated { result, .. } => {
                self.result = Some(result.clone());
                self.enter(FlowState::Compensated);
            }
            _ => {}
        }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the other events have no step")]
    fn apply_to_step(&mut self, index: usize, event: &FlowEvent, time: TimestampMs) {
        let step = &mut self.steps[index];
        match event {
            FlowEvent::Task(task) => step.wait_for(self.revision, task, time),
            FlowEvent::AttemptFailed { error, .. } | FlowEvent::AttemptUnknown { error, .. }
                if step.task == event.task() =>
            {
                step.status.error = Some(error.clone());
            }
            FlowEvent::StepSucceeded { output, .. } => step.succeed(output.clone(), time),
            FlowEvent::StepSkipped { .. } => step.end(StepState::Skipped, time),
            FlowEvent::StepFailed { error, .. } => {
                step.status.error = Some(error.clone());
                step.end(StepState::Failed, time);
            }
            FlowEvent::StepRetried { .. } => {
                step.status.state = StepState::Pending;
                step.wait_end = None;
                step.overrides_stop = step.is_pivot_in_doubt() && self.stop_reason.is_some();
            }
            FlowEvent::StepCancelled { .. } => self.cancel_step(index, time),
            FlowEvent::StepResolved { output, .. } => self.resolve_step(index, output, time),
            FlowEvent::StepRuledOut { .. } => step.rule_out_all_effects(),
            FlowEvent::SignalConsumed { .. } => self.consume_signal(index, time),
            FlowEvent::ItemsListed { items, .. } => self.add_items(index, items, time),
            FlowEvent::ItemsSucceeded { .. } => self.collect_items(index, time),

            FlowEvent::StepCompensated { task, .. } => {
                step.compensate(self.tasks.get(task).map_or(0, |it| it.scheduled.round), time);
            }
            FlowEvent::CompensationFailed { error, .. } => {
                step.status.error = Some(error.clone());
                step.end(StepState::CompensationFailed, time);
            }
            FlowEvent::CompensationRetried { .. } => step.status.state = StepState::Compensating,
            FlowEvent::CompensationSkipped { .. } => step.skip_compensation(self.revision, time),
            _ => {}
        }
    }

    /// Applies `on_failure: continue` when a step fails, or when its doubt ends.
    fn pass_over_if_allowed(&mut self, index: usize) {
        let step = &self.steps[index];
        if step.status.state == StepState::Failed
            && self.step_definition(index).continues_after_failure(step.is_in_doubt())
        {
            self.steps[index].is_passed_over = true;
        }
    }

    fn add_task(&mut self, scheduled: Scheduled, time: TimestampMs) {
        if scheduled.purpose == Purpose::Deadline {
            self.deadline = Some(self.revision);
        }
        self.tasks.insert(self.revision, TaskProgress { scheduled, time, known: Known::Nothing });
    }

    fn apply_result(&mut self, index: usize, task: u64, known: Known) {
        let Some(progress) = self.tasks.get_mut(&task) else { return };
        progress.known = known;
        if progress.scheduled.purpose != Purpose::Run {
            return;
        }

        if known == Known::Failed {
            self.steps[index].rule_out_effect(task);
        } else {
            self.record_effect(index, task, known);
        }
    }

    fn record_effect(&mut self, index: usize, task: u64, known: Known) {
        let can_be_undone = self.step_definition(index).undo_policy().is_some();
        let step = &mut self.steps[index];
        // Any attempt may have taken effect after an undo, so each result causes another one.
        // Without a compensation that is an operator's work, which only news justify.
        if can_be_undone || step.is_news(known) {
            step.effect_revision = self.revision;
        }
        step.add_effect(task);

        if step.status.is_pivot && known == Known::Succeeded {
            self.is_past_pivot = true;
            self.deadline = None;
        }
    }

    /// Ends a step. If its task has no result, then no worker has run that task.
    fn cancel_step(&mut self, index: usize, time: TimestampMs) {
        if let Some(task) = self.steps[index].task
            && self.tasks[&task].known == Known::Nothing
        {
            self.apply_result(index, task, Known::Failed);
        }
        self.steps[index].end(StepState::Cancelled, time);
    }

    /// Counts a step as done, and so as having had its effect.
    fn resolve_step(&mut self, index: usize, output: &Value, time: TimestampMs) {
        if self.calls_action(index) {
            self.record_effect(index, self.revision, Known::Succeeded);
        }
        self.steps[index].succeed(output.clone(), time);
    }

    fn consume_signal(&mut self, index: usize, time: TimestampMs) {
        let data = self.signal_for(index).and_then(|it| self.signals[it].data.take());
        self.steps[index].succeed(data.unwrap_or_default(), time);
    }

    fn add_items(&mut self, parent: usize, values: &[Value], time: TimestampMs) {
        let first = self.steps.len();
        for (index, value) in values.iter().cloned().enumerate() {
            let step = self.steps[parent].for_item(Item { index, value });
            self.steps.push(step);
        }
        self.steps[parent].items = first..first + values.len();
        self.steps[parent].start(time);
    }

    fn collect_items(&mut self, parent: usize, time: TimestampMs) {
        let items = &self.steps[self.steps[parent].items.clone()];
        let outputs = items.iter().map(|it| it.status.output.clone().unwrap_or_default()).collect();
        self.steps[parent].succeed(Value::Array(outputs), time);
    }

    fn ask_to_stop(&mut self, reason: String) {
        self.stop_reason.get_or_insert(reason);
        self.deadline = None;
    }

    /// Enters a state from which the instance cannot complete. The first cause is kept.
    fn abandon(&mut self, state: FlowState, error: &str, time: TimestampMs) {
        if self.abandoned_revision == 0 {
            self.abandoned_step = self.failed_step();
            self.abandoned_revision = self.revision;
            self.error = Some(error.to_owned());
        }

        // Only `terminate` leaves tasks open. A worker may be running them.
        for (index, task) in self.open_steps() {
            self.apply_result(index, task, Known::Presumed);
        }
        for step in &mut self.steps {
            if matches!(step.status.state, StepState::Running | StepState::Compensating) {
                step.end(StepState::Cancelled, time);
            }
        }
        self.enter(state);
    }

    fn enter_with(&mut self, state: FlowState, error: Option<String>) {
        self.error = error;
        self.enter(state);
    }

    fn enter(&mut self, state: FlowState) {
        if self.state != state {
            self.state = state;
            self.state_revision = self.revision;
        }
        if !state.can_complete() {
            self.deadline = None;
        }
    }
}
