//! What a worker does before and after an action. No state connects the two halves, so different
//! gateways can run them for a worker in another language.

use std::time::Duration;

use quipu_client::queue::{Locked, Receipt, SettleOutcome};
use quipu_client::{Error, ErrorCode, Record, Result, Retry};
use quipu_worker::{DeadLetterWriter, Failure, Nack};
use serde::de::DeserializeOwned;
use serde::{Serialize, Serializer};
use serde_json::Value;

use crate::decide::{Disposition, Outcome};
use crate::definition::{TIMER, invalid};
use crate::event::{ID_HEADER, Scheduled};
use crate::flow::Flow;
use crate::history::History;
use crate::replay::REPEATED;
use crate::request::{Command, Request};
use crate::{Item, Verb};

/// How long a task waits if a worker cannot read it or its instance.
pub(crate) const UNREAD_PAUSE: Duration = Duration::from_secs(5);

/// One attempt at an action or a compensation. `I` is the type of the flow's input.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Task<I = Value> {
    /// The id of the task's event.
    pub id: String,
    /// The revision of that event, by which [`Flow::report`] finds the task.
    pub revision: u64,
    /// The id of the instance, `NAME/KEY`.
    pub instance: String,
    /// The key of the instance.
    pub key: String,
    /// The version of the definition with which the instance started.
    pub version: u64,
    /// The id of the step.
    pub step: String,
    /// The name of the action or the compensation.
    pub action: String,
    /// The number of the attempt, from 1.
    pub attempt: u32,
    /// How long the attempt may take.
    pub timeout_ms: u64,
    /// The tenant of the instance.
    pub tenant: Option<String>,
    /// The correlation id of the instance's events.
    pub correlation_id: String,
    /// The span that started the instance, in the form of W3C Trace Context.
    pub traceparent: Option<String>,
    /// The vendor data of that trace.
    pub tracestate: Option<String>,
    /// The same in every attempt, and different for every step, item, instance and round of
    /// undoing. Pass it to the target as its idempotency key.
    pub effect_key: String,
    /// The input of the instance.
    pub input: I,
    /// In a step with `for_each`, the item to work on.
    pub item: Option<Item>,
    /// The steps that have succeeded, in their order, with their outputs.
    #[serde(serialize_with = "as_object")]
    pub outputs: Vec<(String, Value)>,
    /// The steps whose output is the data of a signal, which its sender has chosen.
    pub signal_steps: Vec<String>,
    /// In a compensation, what it undoes.
    pub undo: Option<Undo>,
}

/// The step that a compensation undoes. It may never have happened.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Undo {
    /// The key that the step's action got.
    pub effect_key: String,
    /// The step's output, if it succeeded.
    pub output: Option<Value>,
}

/// How a record has reached a worker.
#[derive(Clone, Copy)]
enum Delivery {
    /// With this count of deliveries, from 1.
    Number(u32),
    /// As a copy from a dead letter.
    Redriven,
}

fn as_object<S: Serializer>(pairs: &[(String, Value)], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_map(pairs.iter().map(|(step, output)| (step, output)))
}

impl<I> Task<I> {
    /// The output of a step. Use an `Option` for a step that may be skipped, or that an earlier
    /// version lacks.
    ///
    /// # Errors
    /// If the output is missing or is not a `T`.
    pub fn output<T: DeserializeOwned>(&self, step: &str) -> Result<T> {
        let entry = self.outputs.iter().find(|(id, _)| id == step);
        T::deserialize(entry.map_or(&Value::Null, |(_, output)| output)).map_err(|error| {
            Error::invalid(match entry {
                Some(_) => format!("cannot read the output of step {step}: {error}"),
                None => format!(
                    "no step {step} has succeeded in this instance of version {}",
                    self.version
                ),
            })
        })
    }
}

impl Flow {
    /// Returns the task to run for a record from one of [`Self::queues`], or else settles the record:
    /// it is a timer or a request, is obsolete, or was delivered before. Most programs use
    /// [`Self::worker`].
    ///
    /// # Errors
    /// If the instance cannot be read or changed. The record is then deferred.
    pub async fn prepare(
        &self,
        locked: &Locked,
        writer: &DeadLetterWriter,
    ) -> Result<Option<Task>> {
        let queues = self.client().queues();
        let receipt = &locked.receipt;
        let settle = |settlement| Box::pin(queues.settle_one(settlement));
        let failure = if locked.is_exhausted {
            Failure::lock_expired()
        } else {
            match Box::pin(self.begin(&locked.record, locked.deliveries)).await {
                Ok(Some((history, task))) => {
                    return Ok(Some(self.task(&history, task, history.progress.input.clone())));
                }
                Ok(None) => {
                    settle(receipt.ack()).await?;
                    return Ok(None);
                }
                Err(error) if !is_orphaned(&error) => {
                    settle(receipt.defer(UNREAD_PAUSE)).await?;
                    return Err(error);
                }
                Err(error) => Nack::dead_letter(error).into(),
            }
        };

        if !locked.is_exhausted {
            let outcome = settle(receipt.reject()).await?;
            if outcome != SettleOutcome::Exhausted {
                return Ok(None);
            }
        }
        Box::pin(writer.settle(locked, failure)).await?;
        Ok(None)
    }

    /// Stores the result of a task from [`Self::prepare`] with the tasks that follow, and settles
    /// its record. It is safe to repeat. Call it even if the lock is lost, because a late result
    /// counts.
    ///
    /// # Errors
    /// `UNKNOWN_INSTANCE`; `INVALID_FLOW` if `receipt` is not that of the task with this revision.
    pub async fn report(
        &self,
        key: &str,
        task: u64,
        receipt: &Receipt,
        outcome: Outcome,
    ) -> Result<()> {
        self.report_with_pause(key, task, receipt, outcome, None).await
    }

    /// Like [`Self::report`]. After a failure, `pause` replaces the pause before the next attempt.
    pub async fn report_with_pause(
        &self,
        key: &str,
        task: u64,
        receipt: &Receipt,
        outcome: Outcome,
        pause: Option<Duration>,
    ) -> Result<()> {
        let mut history = self.load_cached(key).await.inspect_err(|error| {
            if is_expired(error) {
                self.log_lost_result(key, task, error);
            }
        })?;

        let is_action =
            history.progress.tasks.get(&task).is_some_and(|it| it.scheduled.action != TIMER);
        // An ack with the receipt of another task would lose that task.
        let position = history.get(task).map(|it| (it.partition, it.offset));
        if !is_action || position != Some((receipt.partition, receipt.offset)) {
            return Err(invalid(format!("{} has no task {task} with this receipt", self.id(key))));
        }

        self.conclude(&mut history, task, &outcome, pause).await?;
        if let Err(error) = Box::pin(self.client().queues().settle_one(receipt.ack())).await {
            tracing::debug!(%error, "the result is stored, and the next receiver acks the task");
        }
        Ok(())
    }

    /// Returns the instance and the revision of the task to run, or `None` if the record can be acked.
    pub(crate) async fn begin(
        &self,
        record: &Record,
        deliveries: u32,
    ) -> Result<Option<(History, u64)>> {
        let delivery =
            if record.is_copy() { Delivery::Redriven } else { Delivery::Number(deliveries) };
        // Any reader can forge a dead letter, so the content of a copy is not trusted.
        let Some(record) = self.call(self.client().streams().original(record)).await? else {
            let text = format!("the copy names no event that {} still has", self.store());
            return Err(Error::local(ErrorCode::HistoryTruncated, text));
        };

        let key = String::from_utf8_lossy(record.key.as_deref().unwrap_or_default());
        match Box::pin(self.deliver(&key, &record, delivery)).await {
            Err(error) if error.code() == Some(ErrorCode::StreamExpired) => {
                self.log_lost_result(&key, record.revision().unwrap_or(0), &error);
                Ok(None)
            }
            Err(error) if is_expired(&error) => Ok(None),
            Err(error) if error.retry() == Retry::Never => {
                let is_ended = Box::pin(self.deliver_at_head(&key, &record)).await?;
                if is_ended { Ok(None) } else { Err(error) }
            }
            result => result,
        }
    }

    async fn deliver(
        &self,
        key: &str,
        record: &Record,
        delivery: Delivery,
    ) -> Result<Option<(History, u64)>> {
        let mut history = self.load_cached(key).await?;
        let Some(task) = history.revision_of(record) else { return Ok(None) };
        let due = history.progress.tasks.get(&task).and_then(|it| it.scheduled.due);
        let deliveries = match delivery {
            Delivery::Number(number) => number,
            // A copy must not shorten a timer or a pause.
            Delivery::Redriven if due > Some(history.now()) => return Ok(None),
            // The original may have run, so a copy is never a first delivery.
            Delivery::Redriven => REPEATED,
        };

        let disposition = self.decide_delivery(&mut history, task, deliveries).await?;
        let step =
            history.progress.tasks.get(&task).and_then(|task| task.scheduled.step.as_deref());
        if disposition == Disposition::Ack || history.progress.step_index(step).is_none() {
            return Ok(None);
        }
        Ok(Some((history, task)))
    }

    /// Handles a record of an instance for which no decision can be made or stored. Returns whether
    /// the instance has ended.
    async fn deliver_at_head(&self, key: &str, record: &Record) -> Result<bool> {
        let command = Request::of(record).and_then(|it| it.command.ok());
        if let Some(Command::Verb(Verb::Terminate { reason })) = command
            && let Some(request) = record.revision()
        {
            self.terminate_at_head(key, reason.as_deref(), request).await?;
            return Ok(true);
        }
        Ok(self.head(key).await?.is_some_and(|(_, label)| !label.phase.is_open()))
    }

    /// Stores the result of a task, with the events that follow from it.
    pub(crate) async fn conclude(
        &self,
        history: &mut History,
        task: u64,
        outcome: &Outcome,
        pause: Option<Duration>,
    ) -> Result<()> {
        let outcome = self.outcome_of_all_runs(history, task, outcome).await?;
        let mut result =
            self.change(history, |_, decision| decision.report(task, outcome.clone(), pause)).await;
        if let Err(error) = &result
            && is_refused(error)
        {
            // Another attempt would repeat the effect, and its result would be refused too.
            let error = format!("the result cannot be stored: {error}");
            let unknown = Outcome::Unknown { error, is_final: true };
            result = self
                .change(history, |_, decision| decision.report(task, unknown.clone(), None))
                .await;
        }

        match result {
            Err(error) if is_expired(&error) => {
                self.log_lost_result(&history.key, task, &error);
                Ok(())
            }
            result => result,
        }
    }

    fn log_lost_result(&self, key: &str, task: u64, error: &Error) {
        tracing::error!(
            instance = self.id(key),
            task,
            %error,
            "a result is too late to be stored: check its effect, and undo it by hand"
        );
    }

    /// Describes a task that [`Self::begin`] has returned.
    pub(crate) fn task<I>(&self, history: &History, revision: u64, input: I) -> Task<I> {
        let progress = &history.progress;
        let Scheduled { action, step, attempt, round, .. } =
            progress.tasks[&revision].scheduled.clone();
        let index = progress.step_index(step.as_deref()).expect("`begin` has checked it");
        let status = &progress.steps[index].status;
        let id = |revision| history.record(revision).header_text(ID_HEADER).unwrap_or_default();
        let start = progress.start_revision.expect("an instance with steps has started");
        // No sender chooses the id of `FlowStarted`, and it differs if the key is used again.
        let step_effect_key = format!("{}:{}", id(start), status.id);
        let steps = progress.definition.leaves();

        Task {
            id: id(revision).to_owned(),
            revision,
            instance: self.id(&history.key),
            key: history.key.clone(),
            version: progress.version,
            step: status.id.clone(),
            action,
            attempt,
            timeout_ms: progress.timeout_ms(revision),
            tenant: history.tenant.clone(),
            correlation_id: history.context.correlation_id().unwrap_or_default().to_owned(),
            traceparent: history.context.span().map(|span| span.to_string()),
            tracestate: history.context.state().map(str::to_owned),
            effect_key: if round == 0 {
                step_effect_key.clone()
            } else {
                format!("{step_effect_key}:undo:{round}")
            },
            input,
            item: progress.steps[index].item.clone(),
            outputs: progress.outputs().collect(),
            signal_steps: steps.filter(|it| it.signal.is_some()).map(|it| it.id.clone()).collect(),
            undo: (round > 0)
                .then(|| Undo { effect_key: step_effect_key, output: status.output.clone() }),
        }
    }
}

/// Whether the definition of a task or the original of a copy is missing, so that no worker can
/// ever run it.
pub(crate) fn is_orphaned(error: &Error) -> bool {
    error.code() == Some(ErrorCode::HistoryTruncated)
}

/// Whether the instance is removed, or soon will be. Only a finished instance can be.
fn is_expired(error: &Error) -> bool {
    use ErrorCode::{StreamDeleted, StreamExpired, UnknownInstance};
    matches!(error.code(), Some(StreamDeleted | StreamExpired | UnknownInstance))
}

/// Whether an append may have failed because of its content, so that a repetition is useless.
fn is_refused(error: &Error) -> bool {
    error.retry() == Retry::Never && !error.is_denied() && !is_expired(error)
}
