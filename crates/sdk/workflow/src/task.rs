//! What a worker does before and after an action. No state connects the two halves, so different
//! gateways can run them for a worker in another language.

use std::time::Duration;

use quipu_client::queue::{Locked, Receipt, SettleOutcome};
use quipu_client::{Error, ErrorCode, Record, Result};
use quipu_worker::{DeadLetterWriter, Failure, Nack};
use serde::de::DeserializeOwned;
use serde::{Serialize, Serializer};
use serde_json::Value;

use crate::decide::{Disposition, Outcome};
use crate::definition::{TIMER, invalid};
use crate::event::{ID_HEADER, Scheduled};
use crate::flow::Flow;
use crate::history::History;

/// How long a task waits if a worker cannot read it or its instance.
pub(crate) const UNREAD_PAUSE: Duration = Duration::from_secs(5);

/// One attempt at an action or a compensation. `I` is the type of the flow's input.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Task<I = Value> {
    /// The id of the task's event.
    pub id: String,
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
    /// The same in every attempt, and different for every step, instance and round of undoing.
    /// Pass it to the target as its idempotency key.
    pub effect_key: String,
    /// The input of the instance.
    pub input: I,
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
    /// it is a timer, is obsolete, or was delivered before. Most programs use [`Self::worker`].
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
    /// `UNKNOWN_INSTANCE`; `INVALID_FLOW` if the instance has no such task.
    pub async fn report(
        &self,
        key: &str,
        task_id: &str,
        receipt: &Receipt,
        outcome: Outcome,
    ) -> Result<()> {
        let mut history = self.load(key).await?;
        let tasks = &history.progress.tasks;
        let task = history
            .revision_of(task_id)
            .filter(|revision| {
                tasks.get(revision).is_some_and(|task| task.scheduled.action != TIMER)
            })
            .ok_or_else(|| invalid(format!("{} has no task \"{task_id:.64}\"", self.id(key))))?;

        let Record { partition, offset, .. } = *history.record(task);
        self.conclude(&mut history, task, &outcome, None).await?;

        // Ack only if `receipt` is for the task's own record. Otherwise it is for a redriven copy,
        // or the caller has passed the receipt of another task, which an ack would lose. Nack that
        // record, so that its next receiver decides from the history.
        let is_task_record = (partition, offset) == (receipt.partition, receipt.offset);
        let settlement = if is_task_record { receipt.ack() } else { receipt.nack() };
        if let Err(error) = Box::pin(self.client().queues().settle_one(settlement)).await {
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
        let key = String::from_utf8_lossy(record.key.as_deref().unwrap_or_default());
        let mut history = match self.load(&key).await {
            Err(error) if error.code() == Some(ErrorCode::StreamDeleted) => return Ok(None),
            Err(error) => return Err(error),
            Ok(history) => history,
        };

        let task = record
            .header_text(ID_HEADER)
            .and_then(|id| history.revision_of(id))
            .ok_or_else(|| {
                let text = format!("the task is not in the history of {}", self.id(&key));
                Error::local(ErrorCode::HistoryTruncated, text)
            })?;

        let disposition = self
            .change(&mut history, None, |_, decision| Ok(decision.deliver(task, deliveries)))
            .await?;
        let step =
            history.progress.tasks.get(&task).and_then(|task| task.scheduled.step.as_deref());
        if disposition == Disposition::Ack || history.progress.step_index(step).is_none() {
            return Ok(None);
        }
        Ok(Some((history, task)))
    }

    /// Stores the result of a task, with the events that follow from it.
    pub(crate) async fn conclude(
        &self,
        history: &mut History,
        task: u64,
        outcome: &Outcome,
        pause: Option<Duration>,
    ) -> Result<()> {
        self.change(history, None, |_, decision| {
            decision.report(task, outcome.clone(), pause);
            Ok(())
        })
        .await
    }

    /// Describes a task that [`Self::begin`] has returned.
    pub(crate) fn task<I>(&self, history: &History, revision: u64, input: I) -> Task<I> {
        let progress = &history.progress;
        let Scheduled { action, step, attempt, round, .. } =
            progress.tasks[&revision].scheduled.clone();
        let index = progress.step_index(step.as_deref()).expect("`begin` has checked it");
        let status = &progress.steps[index].status;
        let id = |revision| history.record(revision).header_text(ID_HEADER).unwrap_or_default();
        // The id of the first event is unique to this instance, even if its key is used again.
        let step_effect_key = format!("{}:{}", id(1), status.id);
        let steps = (0..progress.steps.len()).map(|it| progress.step_definition(it));

        Task {
            id: id(revision).to_owned(),
            instance: self.id(&history.key),
            key: history.key.clone(),
            version: progress.version,
            step: status.id.clone(),
            action,
            attempt,
            timeout_ms: progress.step_definition(index).timeout_ms(),
            tenant: history.tenant.clone(),
            correlation_id: history.context.correlation_id().unwrap_or_default().to_owned(),
            effect_key: if round == 0 {
                step_effect_key.clone()
            } else {
                format!("{step_effect_key}:undo:{round}")
            },
            input,
            outputs: progress.outputs().collect(),
            signal_steps: steps.filter(|it| it.signal.is_some()).map(|it| it.id.clone()).collect(),
            undo: (round > 0)
                .then(|| Undo { effect_key: step_effect_key, output: status.output.clone() }),
        }
    }
}

/// Whether the history of a task is missing, so that no worker can ever run it.
pub(crate) fn is_orphaned(error: &Error) -> bool {
    use ErrorCode::{HistoryTruncated, InvalidStream, UnknownInstance};
    matches!(error.code(), Some(HistoryTruncated | UnknownInstance | InvalidStream))
}
