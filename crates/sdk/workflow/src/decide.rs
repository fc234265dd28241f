//! The events that follow from a request, a delivery, a result or the passing of time.
//!
//! Each cause only records a fact. `Decision::advance` then derives what follows from the state
//! alone, so no combination of causes needs a rule of its own.
//! `docs/adr/2027-01-02-safe-failure-and-requests.md` has the reasons.

mod attempts;
mod expressions;
mod forward;
mod requests;
mod timers;
mod undo;

use quipu_client::TimestampMs;
use quipu_types::stream::Label;
use serde_json::Value;

use crate::event::{FlowEvent, Stored, error_text};
use crate::label::LabelText;
use crate::progress::{Course, Progress};
use crate::state::FlowState;

/// The round of a step's action and of a timer. The rounds of undoing count from 1.
const RUN_ROUND: usize = 0;
const FIRST_ATTEMPT: u32 = 1;

/// The result of a task.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    /// The action had its effect, and returned this output.
    Succeeded(Value),
    /// The action certainly had no effect.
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
        /// Whether the action must not run again.
        is_final: bool,
    },
}

/// What a worker does with a task that it has received, once the decision's events are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Disposition {
    RunAction,
    Ack,
}

/// The events of one append, and the state after them.
pub(crate) struct Decision {
    pub(crate) progress: Progress,
    pub(crate) events: Vec<Stored>,
    pub(crate) now: TimestampMs,
    /// Whether the answers to open requests fill the append. The decision then ignores all calls,
    /// and the caller must store its events and decide again.
    pub(crate) is_partial: bool,
    /// The last stored revision. No worker has seen a later event.
    head: u64,
    /// The label at `head`.
    stored_label: Label,
}

impl Decision {
    /// Starts a decision with all that precedes its cause: open requests, and timers that are due.
    pub(crate) fn new(progress: &Progress, now: TimestampMs) -> Self {
        let mut decision = Self {
            progress: progress.clone(),
            events: Vec::new(),
            now,
            is_partial: false,
            head: progress.revision,
            stored_label: progress.label(),
        };
        decision.answer_requests();
        if !decision.is_partial {
            decision.catch_up();
        }
        decision
    }

    /// Continues up to the present.
    fn catch_up(&mut self) {
        self.advance();
        self.fire_timers(..=self.now);
    }

    /// Continues until the instance waits for a task or an operator, or is finished.
    fn advance(&mut self) {
        if !self.progress.is_defined() {
            return;
        }
        if self.progress.course() == Some(Course::Forward) {
            self.run_steps();
        }

        // A step may have failed as it started, which changes the course.
        match self.progress.course() {
            Some(Course::Pause(error)) => {
                self.consume_signals();
                self.pause(error);
            }
            Some(Course::Undo(error)) => self.stop(error),
            Some(Course::Forward) | None => {}
        }
        self.undo_steps();
    }

    fn pause(&mut self, error: String) {
        let is_paused = self.progress.state == FlowState::Paused;
        if !is_paused || self.progress.error.as_ref() != Some(&error) {
            self.emit(FlowEvent::FlowPaused { error });
        }
    }

    fn step_id(&self, index: usize) -> String {
        self.progress.steps[index].status.id.clone()
    }

    fn emit(&mut self, event: FlowEvent) {
        self.progress.apply_event(&event, self.now);
        let Progress { state, version, .. } = self.progress;
        self.events.push(Stored { event, state, version, request: None });
    }
}

/// The event and the label that end an instance, whatever its history holds.
pub(crate) fn termination(
    key: &str,
    version: u64,
    reason: Option<String>,
    request: Option<u64>,
) -> (Stored, Label) {
    let state = FlowState::Terminated;
    let event = FlowEvent::FlowTerminated { key: key.to_owned(), reason: reason.map(error_text) };
    let label = LabelText { state, version, steps: Vec::new() }.label(None);
    (Stored { event, state, version, request }, label)
}

#[cfg(test)]
mod tests;
