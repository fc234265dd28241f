//! Why an instance waits.

use std::fmt;

use futures::future::join_all;
use quipu_client::queue::{DUE_HEADER, Handling, QueueDescription, QueueEntryState};
use quipu_client::{Record, Result, TimestampMs};
use serde::Serialize;

use crate::definition::{REQUEST, TIMER};
use crate::event::{Purpose, Scheduled};
use crate::flow::Flow;
use crate::history::History;
use crate::progress::Progress;
use crate::state::FlowState;

/// The milliseconds without a poll after which a queue counts as having no worker, unless a worker
/// holds a lock.
const IDLE_MS_MAX: u64 = 2_000;

/// A task, a request or an operator that an instance waits for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Wait {
    /// Its step, unless it is a timer of the whole instance.
    pub step: Option<String>,
    /// Its action.
    pub action: String,
    /// Why it has no result yet.
    pub reason: WaitReason,
    /// Its due time, if that is in the future.
    pub until: Option<TimestampMs>,
    /// The reason for people, and what to do.
    pub message: String,
}

/// Why a task has no result yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum WaitReason {
    /// No worker polls its queue.
    NoWorker,
    /// Its workers are running tasks.
    WorkersBusy,
    /// A worker is about to receive it.
    Ready,
    /// A worker has received it.
    Locked,
    /// A worker has returned it without a result.
    Deferred,
    /// It is a timer or a retry whose time has not come.
    NotDue,
    /// Its step waits for a signal.
    Signal,
    /// A step or a compensation has failed.
    Operator,
    /// Its queue has reached the limit of waiting records.
    QueueFull,
    /// Its queue no longer has it.
    Lost,
    /// Its queue cannot be described.
    Unknown,
}

impl fmt::Display for WaitReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

impl Flow {
    pub(crate) async fn waits(&self, history: &History) -> Vec<Wait> {
        let progress = &history.progress;
        if progress.state.is_finished() {
            return Vec::new();
        }

        let mut waits = Vec::from_iter(wait_for_operator(progress));
        // A worker answers all open requests together, so the oldest explains the others.
        if let Some(&request) = progress.requests.keys().next() {
            let (reason, message) = self.explain(REQUEST, history.record(request)).await;
            let action = REQUEST.to_owned();
            waits.push(Wait { step: None, action, reason, until: None, message });
        }
        let tasks = progress.awaited_tasks();
        waits.extend(join_all(tasks.into_iter().map(|it| self.wait(history, it))).await);
        waits
    }

    async fn explain(&self, action: &str, task: &Record) -> (WaitReason, String) {
        match Box::pin(self.find_in_queue(action, task)).await {
            Ok(explanation) => explanation,
            Err(error) => (WaitReason::Unknown, format!("cannot check the task: {error}")),
        }
    }

    async fn wait(&self, history: &History, task: u64) -> Wait {
        let progress = &history.progress;
        let Scheduled { action, purpose, step, attempt, due, .. } =
            progress.tasks[&task].scheduled.clone();
        let until = due.filter(|due| *due > history.now());
        let (reason, message) = match purpose {
            _ if until.is_none() => self.explain(&action, history.record(task)).await,
            Purpose::Run | Purpose::Undo | Purpose::Wake => {
                (WaitReason::NotDue, format!("attempt {attempt} of {action} is not due yet"))
            }
            Purpose::Sleep => (WaitReason::NotDue, "the step sleeps".to_owned()),
            Purpose::Deadline => (WaitReason::NotDue, "the deadline has not passed".to_owned()),
            Purpose::Signal => {
                let index = progress.step_index(step.as_deref());
                let name = index.and_then(|it| progress.step_definition(it).signal.as_deref());
                let text = format!("the signal {} has not arrived", name.unwrap_or_default());
                (WaitReason::Signal, text)
            }
        };
        Wait { step, action, reason, until, message }
    }

    /// Whether the caller may not describe `queue`. Asking avoids a denial in the audit log.
    async fn is_queue_hidden(&self, queue: &str) -> Result<bool> {
        let queues = self.client().queues().list(Some(self.store()), Some(queue)).await?;
        if let Some(listed) = queues.first() {
            return Ok(listed.is_state_hidden);
        }
        // The queue was deleted, or the caller may not even list it.
        Ok(!Box::pin(self.may_list_queue(queue)).await?)
    }

    async fn find_in_queue(&self, action: &str, task: &Record) -> Result<(WaitReason, String)> {
        let queues = self.client().queues();
        let store = self.store();
        let name = self.queue(action);
        if self.is_queue_hidden(&name).await? {
            let text =
                format!("{action} has no result yet; seeing why needs the permission inspect");
            return Ok((WaitReason::Unknown, text));
        }

        let description = match queues.describe(Some(store), Some(&name)).await {
            // The queue was deleted. A worker that starts creates it again, so report a missing
            // worker.
            Err(error) if error.is_not_found() => return Ok(self.explain_no_worker(action).await),
            Err(error) => return Err(error),
            Ok(mut descriptions) => descriptions.remove(0),
        };
        if description.unavailable.contains(&task.partition) {
            let text = format!("the leader of {store}/{} does not respond", task.partition);
            return Ok((WaitReason::Unknown, text));
        }

        if queues.handling(&description.queue, task.partition, task.offset).await?
            != Handling::Pending
        {
            let text = "the task has left its queue without a result: once the instance is \
                        overdue, schedule it again with `quipu flow retry`";
            return Ok((WaitReason::Lost, text.to_owned()));
        }

        match explain_unsettled(&description, action, task) {
            Some(explanation) => Ok(explanation),
            None => Ok(self.explain_no_worker(action).await),
        }
    }

    async fn explain_no_worker(&self, action: &str) -> (WaitReason, String) {
        // The definition only refines the advice, so a failure to read it is ignored.
        let text = match self.definition().await {
            Ok((version, latest)) if !latest.actions().contains(action) => format!(
                "no worker polls for {action}, which version {version} no longer has, but this \
                 instance keeps its version: add the action to a worker again"
            ),
            _ if action == TIMER || action == REQUEST => {
                format!("a {action} is due, but no worker polls: start any worker of the flow")
            }
            _ => format!("no worker polls for {action}: start one that has this action"),
        };
        (WaitReason::NoWorker, text)
    }
}

/// What an operator must do, if the instance is stuck.
fn wait_for_operator(progress: &Progress) -> Option<Wait> {
    let index = progress.failed_step().filter(|_| progress.state.is_stuck())?;
    let step = &progress.steps[index];
    let definition = progress.step_definition(index);
    let is_paused = progress.state == FlowState::Paused;
    let policy = if is_paused { definition.run_policy() } else { definition.undo_policy() };

    let message = if is_paused && step.is_in_doubt() {
        "the step may have had its effect: retry it, or check its target, and then skip or undo"
    } else if is_paused {
        "the step has failed: fix the cause and retry, do the step by hand and skip, or undo"
    } else if policy.is_some() {
        "a compensation has failed: fix the cause and retry, or undo the step by hand and skip"
    } else {
        "the step has a late result and no compensation: undo it by hand and skip"
    };
    Some(Wait {
        step: Some(step.status.id.clone()),
        action: policy.map_or("", |it| it.action).to_owned(),
        reason: WaitReason::Operator,
        until: None,
        message: message.to_owned(),
    })
}

/// Why an unsettled task waits, unless its queue has no worker.
fn explain_unsettled(
    queue: &QueueDescription,
    action: &str,
    task: &Record,
) -> Option<(WaitReason, String)> {
    let partition = queue.partitions.iter().find(|it| it.partition == task.partition)?;
    let entry = partition.oldest.iter().find(|it| it.offset == task.offset);
    // The cursor passes a delayed task without admitting it.
    let has_no_delay = task.header(DUE_HEADER).is_none();
    let is_admitted = entry.is_some() || (has_no_delay && task.offset < partition.cursor);
    // A description lists only the oldest entries. The state of a task that is not among them is
    // still known if the counts of all other states are 0.
    let has_state = |state: QueueEntryState, count_in_other_states: u64| match entry {
        Some(entry) => entry.state() == state,
        None => is_admitted && count_in_other_states == 0,
    };

    let is_polled = queue.partitions.iter().any(|it| it.idle_ms.is_some_and(|ms| ms < IDLE_MS_MAX));
    let locked = queue.sum(|it| it.locked);
    let waiting = queue.sum(|it| it.ready + it.retrying);

    Some(if has_state(QueueEntryState::Locked, partition.ready + partition.retrying) {
        let holder = entry.and_then(|it| it.holder.as_deref()).unwrap_or("a worker");
        let text = format!(
            "{holder} is running {action}; if that worker has stopped, the task is delivered again \
             when its lock expires"
        );
        (WaitReason::Locked, text)
    } else if has_state(QueueEntryState::Retrying, partition.ready + partition.locked) {
        (WaitReason::Deferred, format!("a worker has deferred {action}: see its log"))
    } else if partition.is_full && !is_admitted {
        let name = &queue.queue.name;
        (WaitReason::QueueFull, format!("queue {name} is full until earlier tasks end"))
    } else if locked > 0 {
        let text =
            format!("the workers of {action} are busy with {locked} task(s), and {waiting} wait");
        (WaitReason::WorkersBusy, text)
    } else if is_polled {
        (WaitReason::Ready, format!("a worker is about to receive {action}"))
    } else {
        return None;
    })
}

#[cfg(test)]
mod tests {
    use quipu_events::Bus;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_timer_that_is_not_admitted_is_not_reported_as_locked() -> anyhow::Result<()> {
        let flow = Flow::new(&Bus::memory("test"), "f");
        flow.apply("flow: f\nsteps: [{id: a, sleep: 1d}]").await?;
        flow.start(&()).key("1").await?;
        let history = flow.load("1").await?;
        let timer = history.records.iter().find(|it| it.header(DUE_HEADER).is_some()).unwrap();

        let queues = flow.client().queues();
        let queue = queues.describe(Some(flow.store()), Some(&flow.queue(TIMER))).await?.remove(0);
        assert_eq!(explain_unsettled(&queue, TIMER, timer), None);
        Ok(())
    }
}
