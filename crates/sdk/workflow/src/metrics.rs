//! The metrics of flows. The process that appends an event counts it.

use std::time::Duration;

use metrics::{counter, describe_counter, describe_histogram, histogram};

use crate::decide::Decision;
use crate::progress::Progress;
use crate::{FlowEvent, FlowState};

const TRANSITIONS: &str = "quipu_workflow_transitions_total";
const STEP_SECONDS: &str = "quipu_workflow_step_seconds";
const COMPENSATIONS: &str = "quipu_workflow_compensations_total";

fn add(name: &'static str, flow: &str, label: &'static str, value: impl ToString, count: u64) {
    counter!(name, "workflow" => flow.to_owned(), label => value.to_string()).increment(count);
}

/// Starts a flow's counters at 0, so that an alert sees their first increase.
pub(crate) fn register(flow: &str) {
    describe();
    for state in FlowState::ALL {
        add(TRANSITIONS, flow, "state", state, 0);
    }
    for result in ["ok", "failed", "skipped"] {
        add(COMPENSATIONS, flow, "result", result, 0);
    }
}

pub(crate) fn count_transition(flow: &str, state: FlowState) {
    add(TRANSITIONS, flow, "state", state, 1);
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the other events end no compensation")]
pub(crate) fn count(flow: &str, before: &Progress, decision: &Decision) {
    // An instance without events is in no state yet.
    let mut state = if before.revision > 0 { Some(before.state) } else { None };
    for stored in &decision.events {
        let result = match stored.event {
            FlowEvent::StepCompensated { .. } => Some("ok"),
            FlowEvent::CompensationFailed { .. } => Some("failed"),
            FlowEvent::CompensationSkipped { .. } => Some("skipped"),
            _ => None,
        };
        if let Some(result) = result {
            add(COMPENSATIONS, flow, "result", result, 1);
        }

        if state != Some(stored.state) {
            count_transition(flow, stored.state);
        }
        state = Some(stored.state);
    }

    // Each item of a `for_each` would be a series of its own. Items follow all other steps.
    let steps = before.steps.iter().take_while(|it| it.item.is_none());
    for (old, new) in steps.zip(&decision.progress.steps) {
        let old = &old.status;
        let new = &new.status;
        if let (Some(start), None, Some(end)) = (old.started_at, old.ended_at, new.ended_at) {
            histogram!(STEP_SECONDS, "workflow" => flow.to_owned(), "step" => new.id.clone())
                .record(Duration::from_millis(end.get().abs_diff(start.get())));
        }
    }
}

/// Registers the description of each metric.
pub fn describe() {
    describe_counter!(TRANSITIONS, "Instances that entered a state, by workflow and state.");
    describe_histogram!(
        STEP_SECONDS,
        "Time from the start of a step to its end, with all waits and retries, by workflow and step."
    );
    describe_counter!(
        COMPENSATIONS,
        "Compensations that ended, by workflow and result: ok, failed or skipped."
    );
}
