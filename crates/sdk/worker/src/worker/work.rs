//! The call of a handler, which is the same in a group and on a queue.

use std::sync::Arc;
use std::time::Duration;

use quipu_client::framework::spawn_owned;
use quipu_client::queue::Receipt;
use quipu_client::{Record, TraceContext};
use tokio::sync::{Notify, watch};
use tokio::time::timeout;
use tracing::Instrument;

use super::attempt::{Attempt, Call, ExplicitLetter};
use super::nack::{Nack, NackAction};
use crate::dead_letters::{DeadLetterWriter, redrives};
use crate::metrics;

/// Timeout for storing positions or verdicts after the handlers have finished or were aborted. The
/// final commit and leaving a group may take another 4 s.
pub(super) const SHUTDOWN_WAIT: Duration = Duration::from_secs(5);
/// How long an aborted handler task may take to exit. A task that blocks its thread does not exit.
const ABORT_WAIT: Duration = Duration::from_secs(5);
/// Minimum pause between attempts, regardless of what the handler requests, to prevent a busy loop.
pub(super) const PAUSE_MIN: Duration = Duration::from_millis(10);
/// Maximum pause between attempts, one year. A longer one might overflow an instant.
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(365 * 24 * 3_600);

/// The state that the handlers of one run share.
pub(super) struct Work<H> {
    pub(super) handler: Arc<H>,
    pub(super) writer: Arc<DeadLetterWriter>,
    /// The group or queue.
    pub(super) reader: Arc<str>,
    /// Topics and aliases that are subscribed by name.
    pub(super) named: Vec<String>,
    /// Set when no further events may be started.
    pub(super) stopping: watch::Sender<bool>,
    pub(super) processing_timeout: Duration,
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
    pub(super) async fn call(
        &self,
        event: &Record,
        number: u32,
        letters: &Arc<str>,
        receipt: Option<&Receipt>,
    ) -> Result<(), Nack> {
        let call = Arc::new(Call {
            progress: Notify::new(),
            writer: Arc::clone(&self.writer),
            reader: Arc::clone(&self.reader),
            letters: Arc::clone(letters),
            receipt: receipt.cloned(),
            letter: None.into(),
        });
        let attempt = Attempt::of_worker(event.clone(), number, Arc::clone(&call));
        let result = self.spawn(attempt, &call.progress).await;

        match call.letter.lock().clone() {
            None => result.inspect(|()| self.count_redriven(event, true)),
            Some(ExplicitLetter::Requested(failure)) => {
                Err(Nack { verdict: NackAction::DeadLetter, failure })
            }
            Some(ExplicitLetter::Stored) => {
                self.count_redriven(event, false);
                Ok(())
            }
        }
    }

    /// Calls the handler in a task of its own.
    async fn spawn(&self, attempt: Attempt, progress: &Notify) -> Result<(), Nack> {
        let handler = Arc::clone(&self.handler);
        let context = TraceContext::of_headers(&attempt.headers);
        let called = context.scope(async move { handler(attempt).await });
        let mut task = spawn_owned(called.in_current_span());

        let mut ended = loop {
            tokio::select! {
                biased;
                () = progress.notified() => {}
                ended = timeout(self.processing_timeout, task.result()) => break ended,
            }
        };
        if ended.is_err() {
            task.abort();
            ended = timeout(ABORT_WAIT, task.result()).await;
        }

        let limit = self.processing_timeout.as_secs_f64();
        let late = format!("the handler did not finish within {limit} s");
        match ended {
            Ok(Ok(result)) => result,
            Ok(Err(error)) => Err(match error.try_into_panic() {
                Ok(payload) => Nack::panicked(&*payload),
                Err(_) => late.into(),
            }),
            Err(_) => Err(Nack::dead_letter(late + ", and blocks its thread")),
        }
    }

    /// Counts the outcome of an event that was redriven from a dead letter.
    pub(super) fn count_redriven(&self, event: &Record, is_done: bool) {
        if redrives(event) > 0 {
            metrics::dead_letter_retries(self.service(), is_done, 1);
        }
    }
}
