//! The flows of a cluster, as their queues show them. That needs no right to read instances.

use std::collections::BTreeMap;

use quipu_client::{Client, Result};
use quipu_events::Bus;
use quipu_workflow::{Flow, FlowState, Instance, Verb, Wait, WaitReason};
use serde::Serialize;

use crate::queues::{self, State};

/// A flow with the sum of its queues. Field names are those of `-o json`.
#[derive(Debug, Serialize)]
pub struct Status {
    pub flow: String,
    /// The open tasks and timers, if all are known.
    pub tasks: Option<u64>,
    /// Whether further tasks may wait in the log, which the queues have not counted yet.
    pub has_more: bool,
    /// The state of the most urgent queue.
    pub state: State,
}

impl Status {
    /// Sums the queues of a flow.
    fn new(flow: &str, queues: &[&queues::Status]) -> Self {
        let is_known =
            !queues.is_empty() && queues.iter().all(|queue| queue.unavailable.is_empty());
        let tasks = if is_known {
            // Exclude the backlog. All queues of a flow read one topic, so a queue's backlog also
            // counts the records of other actions.
            Some(queues.iter().map(|queue| queue.total.unsettled - queue.total.backlog).sum())
        } else {
            None
        };

        let has_more = queues
            .iter()
            .map(|queue| queue.total)
            .any(|it| it.is_counting || (it.backlog > 0 && (it.ready > 0 || it.is_full)));
        let state = queues.iter().map(|queue| queue.state).min().unwrap_or(State::Unknown);
        Self { flow: flow.to_owned(), tasks, has_more, state }
    }

    /// The number of tasks, for people.
    pub fn tasks(&self, number: fn(u64) -> String) -> Option<String> {
        Some(number(self.tasks?) + if self.has_more { "+" } else { "" })
    }
}

/// The flow to which a topic belongs.
pub fn of_topic(topic: &str) -> Option<&str> {
    match topic.strip_prefix("flow.")?.split_once('.')? {
        (name, "events" | "definition") => Some(name),
        _ => None,
    }
}

/// The flow whose tasks a queue delivers.
pub fn of_queue<'t>(topic: &'t str, queue: &str) -> Option<&'t str> {
    of_topic(topic).filter(|flow| queue.starts_with(&format!("flow.{flow}.")))
}

/// What deleting records of a topic does to its flow, if it has one.
pub fn topic_warning(topic: &str) -> Option<String> {
    let flow = of_topic(topic)?;
    Some(format!(
        "the sagas of flow {flow} need this topic: an instance whose definition or events are \
         deleted can neither continue nor be undone"
    ))
}

/// What deleting a queue, or removing records from it, does to its flow, if it has one.
pub fn queue_warning(topic: &str, queue: &str) -> Option<String> {
    let flow = of_queue(topic, queue)?;
    Some(format!(
        "the sagas of flow {flow} that lose a task of this queue stall: once they are overdue, \
         run `quipu flow retry {flow} --overdue`"
    ))
}

/// All flows that the caller may see, by name.
pub async fn list(client: &Client, queues: &[queues::Status]) -> Result<Vec<Status>> {
    let names = Flow::names(&Bus::new(client.clone())).await?;

    let mut by_flow: BTreeMap<&str, Vec<&queues::Status>> = BTreeMap::new();
    for queue in queues {
        if let Some(flow) = of_queue(&queue.topic, &queue.queue) {
            by_flow.entry(flow).or_default().push(queue);
        }
    }

    let mut flows = Vec::new();
    for name in &names {
        let flow_queues = by_flow.get(name.as_str()).map(Vec::as_slice).unwrap_or_default();
        flows.push(Status::new(name, flow_queues));
    }
    Ok(flows)
}

/// The step that a wait is about, unless it is about the whole instance.
pub fn waiting_step<'i>(instance: &'i Instance, wait: &'i Wait) -> Option<&'i str> {
    let step = if wait.reason == WaitReason::Operator { &instance.failed_step } else { &wait.step };
    step.as_deref()
}

/// As [`effect`], and more exact if the state of the instance is known.
pub const fn effect_in(state: Option<FlowState>, verb: &Verb) -> &'static str {
    if matches!((state, verb), (Some(FlowState::CompensationFailed), Verb::Skip { .. })) {
        "skips the compensation and continues to undo the other steps: the effect of this step \
         stays, unless you undo it by hand"
    } else {
        effect(verb)
    }
}

/// What a verb does to an instance, worded to follow "this" in a confirmation.
pub const fn effect(verb: &Verb) -> &'static str {
    match verb {
        Verb::Signal { .. } => {
            "completes the step that waits for the signal, now or when it starts"
        }
        Verb::Cancel { .. } => "waits for running actions, and undoes the steps in reverse order",
        Verb::Retry => "runs what has failed or is overdue again, with the same effect key",
        Verb::Skip { .. } => {
            "counts the failed step or compensation as done without running it, and continues; \
             without an output, a step with `on_failure: continue` counts as having had no effect"
        }
        Verb::Undo => {
            "undoes the steps now, even past the pivot or while an action runs; without a \
             compensation, a step in doubt keeps its effect, and a successful pivot stops the undo \
             until you have undone it by hand"
        }
        Verb::Terminate { .. } => "ends the instance, and leaves the effects of its steps in place",
    }
}
