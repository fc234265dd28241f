//! The call of a handler, which is the same in a group and on a queue.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use quipu_client::framework::{Task, spawn_owned};
use quipu_client::queue::Receipt;
use quipu_client::{Record, TraceContext};
use tokio::sync::{Notify, watch};
use tokio::time::timeout;
use tracing::Instrument;

use super::attempt::{Attempt, Call, ExplicitLetter};
use super::nack::{Nack, NackAction};
use crate::dead_letters::{DeadLetterWriter, redrives};
use crate::metrics::{self, RedriveOutcome};

/// Timeout for storing positions or verdicts after the handlers have finished or were aborted. The
/// final commit and leaving a group may take another 4 s, or longer if commits are slow.
pub(super) const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an aborted handler task may take to exit. A task that blocks its thread does not exit.
const ABORT_TIMEOUT: Duration = Duration::from_secs(5);
/// The same at a stop. It is short, because the verdict must follow within [`SHUTDOWN_TIMEOUT`].
const INTERRUPT_TIMEOUT: Duration = Duration::from_millis(500);
/// Minimum pause between attempts, regardless of what the handler requests, to prevent a busy loop.
pub(super) const PAUSE_MIN: Duration = Duration::from_millis(10);
/// Maximum pause between attempts, one year. A longer one might overflow an instant.
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(365 * 24 * 3_600);

/// The state that the handlers of one run share.
pub(super) struct Work<H> {
    pub(super) handler: Arc<H>,
    pub(super) writer: Arc<DeadLetterWriter>,
    /// The name of the group or queue.
    pub(super) reader: Arc<str>,
    /// Topics and aliases that are subscribed by name.
    pub(super) named_topics: Vec<String>,
    /// Set when no further events may be started.
    pub(super) stopping: watch::Sender<bool>,
    pub(super) processing_timeout: Duration,
    /// See [`super::Worker::for_flow`].
    pub(super) is_flow: bool,
}

impl<H, F> Work<H>
where
    H: Fn(Attempt) -> F + Send + Sync + 'static,
    F: Future<Output = Result<(), Nack>> + Send + 'static,
{
    pub(super) fn service(&self) -> &str {
        self.writer.client.service()
    }

    /// Makes one attempt. `Ok` means that the event can be acknowledged: its handler succeeded, or
    /// stored its dead letter. Dropping the future aborts the handler.
    ///
    /// `interruption` resolves when a stop ends the attempt, to the pause that the event needs if
    /// its handler keeps running.
    pub(super) async fn call(
        &self,
        event: &Record,
        number: u32,
        letter_template: &Arc<str>,
        receipt: Option<&Receipt>,
        interruption: impl Future<Output = Duration>,
    ) -> Result<(), Nack> {
        let call = Arc::new(Call {
            progress: Notify::new(),
            writer: Arc::clone(&self.writer),
            reader: Arc::clone(&self.reader),
            letter_template: Arc::clone(letter_template),
            receipt: receipt.cloned(),
            explicit_letter: None.into(),
        });
        let attempt = Attempt::of_worker(event.clone(), number, Arc::clone(&call));
        let result = self.run_handler(attempt, &call.progress, interruption).await;

        match call.explicit_letter.lock().clone() {
            None => {
                if result.is_ok() {
                    self.count_redriven(event, RedriveOutcome::Handled);
                }
                result
            }
            Some(ExplicitLetter::Requested(failure)) => {
                Err(Nack { action: NackAction::DeadLetter, failure })
            }
            Some(ExplicitLetter::Stored) => {
                self.count_redriven(event, RedriveOutcome::DeadLettered);
                Ok(())
            }
        }
    }

    /// Calls the handler in a task of its own.
    async fn run_handler(
        &self,
        attempt: Attempt,
        progress: &Notify,
        interruption: impl Future<Output = Duration>,
    ) -> Result<(), Nack> {
        let handler = Arc::clone(&self.handler);
        let context = TraceContext::of_headers(&attempt.headers);
        let handling = context.scope(async move { handler(attempt).await });
        let mut task = spawn_owned(handling.in_current_span());

        let mut interruption = pin!(interruption);
        let mut exit = loop {
            tokio::select! {
                biased;
                pause = &mut interruption => return self.interrupt(task, pause).await,
                () = progress.notified() => {}
                exit = timeout(self.processing_timeout, task.result()) => break exit,
            }
        };
        if exit.is_err() {
            task.abort();
            exit = timeout(ABORT_TIMEOUT, task.result()).await;
        }

        let limit_seconds = self.processing_timeout.as_secs_f64();
        let timeout_message = format!("the handler did not finish within {limit_seconds} s");
        let Ok(task_result) = exit else {
            return Err(Nack::dead_letter(timeout_message + ", and blocks its thread"));
        };
        match task_result {
            Ok(handler_result) => handler_result,
            Err(error) => match error.try_into_panic() {
                Ok(payload) => Err(Nack::panicked(&*payload)),
                Err(_aborted) => Err(timeout_message.into()),
            },
        }
    }

    /// Aborts a handler because of a stop. The event waits for `pause` if the handler does not exit.
    async fn interrupt(
        &self,
        mut task: Task<Result<(), Nack>>,
        pause: Duration,
    ) -> Result<(), Nack> {
        task.abort();
        let pause = match timeout(INTERRUPT_TIMEOUT, task.result()).await {
            Ok(Ok(handler_result)) => return handler_result,
            Ok(Err(_aborted)) => Duration::ZERO,
            Err(_elapsed) => pause,
        };

        let why = "the worker stopped before the handler finished";
        if self.is_flow {
            return Err(Nack::retry_after(pause, why).with_error_type("aborted"));
        }
        tracing::warn!(queue = %self.reader, "{why}; its event returns to the queue");
        Err(Nack::defer(pause, why))
    }

    /// Counts the outcome of an event that was redriven from a dead letter.
    pub(super) fn count_redriven(&self, event: &Record, outcome: RedriveOutcome) {
        if redrives(event) > 0 {
            metrics::count_redrives(self.service(), outcome, 1);
        }
    }
}
