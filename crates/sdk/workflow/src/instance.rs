//! An instance as programs and people see it.

use std::time::Duration;

use quipu_client::queue::Handling;
use quipu_client::{Error, Receipt, Record, Result, TimestampMs, framework};
use serde::Serialize;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::definition::{DAY_MS, REQUEST, TIMER_MS_MAX};
use crate::event::{FlowEvent, ID_HEADER, Stored, decode};
use crate::flow::Flow;
use crate::history::{History, MissingDefinition, is_unreadable};
use crate::progress::Progress;
use crate::request::Command;
use crate::state::FlowState;
use crate::step::StepStatus;
use crate::wait::{Wait, WaitReason};

/// How long an instance may go without an event before [`Flow::finished`] reports it as stalled. It
/// exceeds the longest timer, so no sleep or timeout can explain the wait.
const STALLED_AFTER: Duration = Duration::from_millis(TIMER_MS_MAX + DAY_MS);

/// The state and the history of an instance.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Instance {
    /// `NAME/KEY`.
    pub id: String,
    /// The name of its flow.
    pub flow: String,
    /// The name of its stream.
    pub key: String,
    /// The version of the definition with which it started.
    pub version: u64,
    /// Its state.
    pub state: FlowState,
    /// Its tenant.
    pub tenant: Option<String>,
    /// The correlation id of its events.
    pub correlation_id: String,
    /// The time of its first event.
    pub started_at: TimestampMs,
    /// The time of its last event.
    pub updated_at: TimestampMs,
    /// The cluster's time when it was read.
    pub now: TimestampMs,
    /// Its input.
    pub input: Value,
    /// The flow's `result`, once it has ended by itself.
    pub result: Option<Value>,
    /// Whether a pivot has succeeded, so that a cancel is too late.
    pub is_past_pivot: bool,
    /// Whether its next event is at least five minutes late.
    pub is_overdue: bool,
    /// Why it has stopped or paused, or why it has completed without a result.
    pub error: Option<String>,
    /// The step whose compensation has failed, or else the step that failed.
    pub failed_step: Option<String>,
    /// The verbs that it accepts now.
    pub verbs: Vec<&'static str>,
    /// The signals for which its steps wait, now or later, in their order.
    #[serde(skip)]
    pub signals: Vec<String>,
    /// Its steps, with a parallel step replaced by its branches. Started items follow their step.
    pub steps: Vec<StepStatus>,
    /// What it waits for.
    pub waits: Vec<Wait>,
    /// Its events.
    pub history: Vec<Entry>,
}

impl Instance {
    /// Why the compensation of `failed_step` has failed. `error` is why the undo started.
    #[must_use]
    pub fn compensation_error(&self) -> Option<&str> {
        let step = self.steps.iter().find(|it| Some(&it.id) == self.failed_step.as_ref())?;
        step.error.as_deref().filter(|_| self.state == FlowState::CompensationFailed)
    }
}

/// An event in the history of an instance.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Entry {
    /// Its revision, from 1.
    pub revision: u64,
    /// Its id.
    pub id: String,
    /// Its offset.
    pub offset: u64,
    /// When it was stored.
    pub time: TimestampMs,
    /// The principal that stored it.
    pub author: Option<String>,
    /// The revision of the request that it answers.
    pub request: Option<u64>,
    /// The state of the instance after it.
    pub state: FlowState,
    /// What happened.
    #[serde(flatten)]
    pub event: FlowEvent,
}

impl Flow {
    /// Reads an instance, and finds out why it waits.
    ///
    /// # Errors
    /// `UNKNOWN_FLOW`, `UNKNOWN_INSTANCE`.
    pub async fn get(&self, id: &str) -> Result<Instance> {
        let mut history = self.load(self.key(id)).await?;
        loop {
            let waits = self.waits(&history).await;
            // A task that got its result after the history was read has left its queue, and only
            // seems lost. Read the history again, and trust `Lost` only if it has not changed.
            if waits.iter().any(|it| it.reason == WaitReason::Lost) {
                let revision = history.progress.revision;
                history = self.load(&history.key).await?;
                if history.progress.revision != revision {
                    continue;
                }
            }
            return Ok(self.instance(history, waits));
        }
    }

    /// Like [`Self::get`], but also returns an instance whose definition was deleted, or that has
    /// an unreadable event. Its `error` says why, and it can only be terminated.
    #[doc(hidden)]
    pub async fn get_even_if_undefined(&self, id: &str) -> Result<Instance> {
        let result = Box::pin(self.get(id)).await;
        if !result.as_ref().is_err_and(is_unreadable) {
            return result;
        }

        let history = Box::pin(self.load_with(self.key(id), MissingDefinition::Accept)).await?;
        let mut instance = self.instance(history, Vec::new());
        instance.error = result.err().map(|it| it.to_string());
        instance.verbs.retain(|verb| *verb == "terminate");
        Ok(instance)
    }

    /// The [`Instance::compensation_error`], or else the [`Instance::error`]. Unlike [`Self::get`],
    /// it examines no queue.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub async fn last_error(&self, id: &str) -> Result<Option<String>> {
        let history = Box::pin(self.load_cached(self.key(id))).await?;
        let instance = self.instance(history, Vec::new());
        let of_compensation = instance.compensation_error().map(str::to_owned);
        Ok(of_compensation.or(instance.error))
    }

    /// Waits until an instance is finished or needs an operator, also through an outage. Cancel-safe.
    ///
    /// # Errors
    /// As [`Self::get`]; the error of a worker that this handle [started](crate::FlowWorker::start);
    /// the reason why the instance has waited for more than a year, which in a test with paused time
    /// reports a missing action immediately.
    pub async fn finished(&self, id: &str) -> Result<Instance> {
        let mut failure = self.0.failure.subscribe();
        let mut revision = 0;
        let mut changed_at = Instant::now();
        // Set once the task's queue can no longer report progress, so that the history is polled.
        let mut is_polling = false;

        loop {
            let history = match self.load_cached(self.key(id)).await {
                Err(error) if error.is_unavailable() => {
                    self.pause_before_retry("read an instance", &error).await?;
                    continue;
                }
                Err(error) => return Err(error),
                Ok(history) => history,
            };
            if revision != history.progress.revision {
                revision = history.progress.revision;
                changed_at = Instant::now();
                is_polling = false;
            }

            let Some((task, action)) = next_work(&history) else {
                let waits = self.waits(&history).await;
                return Ok(self.instance(history, waits));
            };
            if changed_at.elapsed() > STALLED_AFTER {
                let reasons =
                    Vec::from_iter(self.waits(&history).await.into_iter().map(|it| it.message));
                return Err(Error::invalid(format!("{id} is stalled: {}", reasons.join("; "))));
            }

            // A verb such as `terminate` can end the instance without settling its task. Limit the
            // wait for the task, so that the history is read again.
            let wait_max = framework::long_poll(self.client()) / 6;
            let pause = changed_at.elapsed().clamp(Duration::from_secs(1), wait_max);
            let settling = Box::pin(self.wait_settled(&history, task, action, wait_max));
            tokio::select! {
                // The error of a missing queue is not reported, because polling works without it.
                handling = settling, if !is_polling => {
                    is_polling = !matches!(handling, Ok(Handling::Pending));
                }
                () = sleep(pause), if is_polling => {}
                _ = failure.wait_for(Option::is_some) => {}
            }

            let worker_error = self.0.failure.borrow().clone();
            if let Some(error) = worker_error {
                return Err(error);
            }
        }
    }

    /// Waits up to `timeout` for a task to leave its queue.
    async fn wait_settled(
        &self,
        history: &History,
        task: u64,
        action: &str,
        timeout: Duration,
    ) -> Result<Handling> {
        let Record { topic, partition, offset, timestamp, .. } = history.record(task).clone();
        let receipt =
            Receipt { topic, partition, offset: Some(offset), timestamp, is_duplicate: false };
        let queues = self.client().queues();
        let queue = self.find_queue(action).await?;
        Ok(queues.wait_settled(&queue, &receipt, timeout).await)
    }

    fn instance(&self, history: History, waits: Vec<Wait>) -> Instance {
        let History { key, tenant, context, records, progress, read_time, .. } = history;
        let history = entries(&records);
        let is_overdue = progress.is_overdue(read_time);
        Instance {
            id: self.id(&key),
            flow: self.name().to_owned(),
            key,
            version: progress.version,
            state: progress.state,
            tenant,
            correlation_id: context.correlation_id().unwrap_or_default().to_owned(),
            started_at: records[0].timestamp,
            updated_at: records[records.len() - 1].timestamp,
            now: read_time,
            failed_step: progress.failed_step().map(|it| progress.steps[it].status.id.clone()),
            verbs: progress.verbs(is_overdue),
            signals: progress.awaited_signals(),
            steps: progress.statuses(),
            is_past_pivot: progress.is_past_pivot,
            is_overdue,
            input: requested_input(&progress).unwrap_or(progress.input),
            result: progress.result,
            error: progress.error,
            waits,
            history,
        }
    }
}

/// The input of a start that no worker has answered yet.
fn requested_input(progress: &Progress) -> Option<Value> {
    let Ok(Command::Start(input)) = &progress.requests.get(&1)?.request.command else {
        return None;
    };
    Some(input.clone())
}

/// The revision and the action of a record that a worker must handle before the instance is
/// finished or needs an operator.
fn next_work(history: &History) -> Option<(u64, &str)> {
    let progress = &history.progress;
    if progress.state.is_finished() {
        return None;
    }
    if let Some(&request) = progress.requests.keys().next() {
        return Some((request, REQUEST));
    }
    if progress.state.is_stuck() {
        return None;
    }

    let tasks = progress.steps.iter().filter_map(|it| it.task);
    let task = tasks.min_by_key(|task| progress.tasks[task].scheduled.due)?;
    Some((task, progress.tasks[&task].scheduled.action.as_str()))
}

/// The readable events. Loading the history has already failed, unless it accepts other events.
fn entries(records: &[Record]) -> Vec<Entry> {
    let mut entries = Vec::new();
    let mut state = FlowState::Pending;
    for (revision, record) in (1..).zip(records) {
        let (event, request) = if let Some(subject) = record.request_subject() {
            (FlowEvent::Request { subject: subject.to_owned() }, None)
        } else if let Ok(stored) = decode::<Stored>(record) {
            state = stored.state;
            (stored.event, stored.request)
        } else {
            continue;
        };

        entries.push(Entry {
            revision,
            id: record.header_text(ID_HEADER).unwrap_or_default().to_owned(),
            offset: record.offset,
            time: record.timestamp,
            author: record.author().map(str::to_owned),
            request,
            state,
            event,
        });
    }
    entries
}
