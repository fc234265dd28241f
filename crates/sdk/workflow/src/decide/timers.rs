//! Sleeps, the timeouts of signals, and the deadline. A timer takes effect at its time, however
//! late its task is delivered.

use std::ops::RangeBounds;

use quipu_client::TimestampMs;
use quipu_types::print_duration;
use serde_json::Value;

use super::{Decision, FIRST_ATTEMPT, RUN_ROUND};
use crate::definition::{TIMER, TIMER_MS_MAX};
use crate::event::{FlowEvent, Purpose, Scheduled};

/// The time `ms` after `start`, at most the longest timer.
pub(super) fn after(start: TimestampMs, ms: u64) -> TimestampMs {
    TimestampMs::new(start.get().saturating_add_unsigned(ms.min(TIMER_MS_MAX)))
}

impl Decision {
    pub(super) fn set_timer(
        &mut self,
        purpose: Purpose,
        step: Option<String>,
        due: Option<TimestampMs>,
    ) {
        self.emit(FlowEvent::Task(Scheduled {
            action: TIMER.to_owned(),
            purpose,
            step,
            attempt: FIRST_ATTEMPT,
            round: RUN_ROUND,
            due,
        }));
    }

    /// Fires the timers that are due within `times`, the earliest first.
    pub(super) fn fire_timers(&mut self, times: impl RangeBounds<TimestampMs>) {
        while let Some((due, task)) = self.next_timer()
            && times.contains(&due)
        {
            self.fire(task);
            self.advance();
        }
    }

    fn next_timer(&self) -> Option<(TimestampMs, u64)> {
        let timers = self.progress.awaited_tasks().into_iter().filter_map(|task| {
            let Scheduled { purpose, due, .. } = self.progress.tasks[&task].scheduled;
            if purpose.is_action() { None } else { Some((due?, task)) }
        });
        timers.min()
    }

    /// Ends the wait for an awaited timer.
    pub(super) fn fire(&mut self, task: u64) {
        let mut open_steps = self.progress.open_steps().into_iter();
        let Some((index, _)) = open_steps.find(|(_, it)| *it == task) else {
            return self.emit(FlowEvent::DeadlinePassed);
        };

        let step = self.step_id(index);
        let definition = self.progress.step_definition(index);
        if definition.signal.is_none() {
            return self.emit(FlowEvent::StepSucceeded { step, task, output: Value::Null });
        }
        let limit = match &definition.until {
            Some(until) => format!("by {:.64}", until.as_str()),
            None => format!("within {}", print_duration(definition.timeout_ms())),
        };
        let error = format!("the signal did not arrive {limit}");
        self.emit(FlowEvent::StepFailed { step, error });
    }
}
