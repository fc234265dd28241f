//! Reliable event processing, with retries, back-off and dead letters.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use quipu_client::framework::{self, Handle, SkipReason, skipped, spawn_owned, wall, with_jitter};
use quipu_client::{
    ConsumerBuilder, ConsumerState, Corrupt, Error, IntoName, Message, Record, Result, RunError,
    TraceContext, stop_signal,
};
use quipu_types::dead_letters::TOPIC_SUFFIX;
use quipu_types::{Retry, TimestampMs};
use tokio::sync::{SemaphorePermit, watch};
use tokio::time::{Instant, timeout};
use tracing::Instrument;

use crate::dead_letters::{
    FailureDetails, Writer, is_for_others, is_letter, place, redrives, topic_of,
};
use crate::metrics;

mod attempt;
mod nack;
mod retries;

pub use attempt::Attempt;
pub(crate) use nack::Failure;
use nack::NackAction;
pub use nack::{Nack, retry_errors};
pub use retries::Retries;

/// Default time for which running handlers may continue after a stop. This time plus the shutdown
/// steps that follow is less than Kubernetes' grace period of 30 s.
const HANDLERS_WAIT: Duration = Duration::from_secs(20);
/// Timeout for committing positions after the handlers have finished or were aborted. The final
/// commit and leaving the group may take another 4 s.
const SHUTDOWN_WAIT: Duration = Duration::from_secs(5);
/// How long an aborted handler task may take to exit. A task that blocks its thread does not exit.
const ABORT_WAIT: Duration = Duration::from_secs(5);
/// Pause before retrying a dead letter that could not be stored.
const LETTER_PAUSE: Duration = Duration::from_secs(1);
/// Minimum pause between attempts, regardless of what the handler requests, to prevent a busy loop.
const PAUSE_MIN: Duration = Duration::from_millis(10);
/// Maximum pause between attempts, one year. A longer one might overflow an instant.
const PAUSE_MAX: Duration = Duration::from_secs(365 * 24 * 3_600);
/// Interval for checking whether a waiting event still belongs to this member.
const OWNERSHIP_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Calls a handler for every event of a subscription. It retries when the handler fails, and stores
/// a dead letter when no attempt succeeds. Create one with [`Worker::new`].
///
/// - An event counts as processed once its handler has returned `Ok`, or once its dead letter is on
///   the disks of a quorum. Until then the position of its partition does not advance past it. If
///   the service dies, nothing is lost and the event is handled again.
/// - While an event waits for its next attempt, later events with the same key wait too; events
///   without a key wait for earlier keyless events of their partition. Other events continue, up to
///   [`ConsumerBuilder::concurrency`] at a time, and up to 16 times that many events may wait for a
///   retry. The processing timeout does not run while an event waits.
/// - Each call of the handler runs in its own task. A call fails if it panics. It also fails, and
///   is aborted, if it does not finish within the processing timeout, which
///   [`Attempt::report_progress`] restarts.
/// - A handler that blocks its thread takes that thread from the runtime and cannot be aborted, so
///   use [`tokio::task::spawn_blocking`] for blocking work. If it still blocks 5 s after the
///   processing timeout, it is not retried and its event becomes a dead letter. If it blocks all
///   threads, the member stays in its group until the processing timeout. Losing the membership
///   after that counts as a crash.
/// - An event that crashes the whole process at every start also becomes a dead letter. After two
///   such crashes in a row, the worker isolates the cause by handling the events of that partition
///   one at a time. It does so for at least a minute, and until all events started in that minute
///   are settled. A crash while an event is handled in isolation counts as a failed attempt, and
///   the count is stored with the group's position. Failures that a handler returns are counted
///   only in memory.
/// - An open [`crate::Breaker`] makes events wait, as [`Nack::defer`] does, because an outage of a
///   dependency is no reason to dead-letter events.
/// - A dead letter never produces another dead letter. If it cannot be handled, it stays open.
/// - A dead letter is skipped if the subscription matches its topic only through a pattern.
///   Otherwise a group would handle events that it and other groups have dead-lettered. To handle
///   such dead letters, subscribe to their topic by name.
///
/// ```no_run
/// # async fn send_text(_: &[u8]) -> std::io::Result<()> { Ok(()) }
/// # async fn example(client: quipu_client::Client) -> quipu_client::Result<()> {
/// use quipu_worker::{Attempt, Breaker, Retries, Worker};
///
/// let sms = Breaker::builder(&client, "sms").build();
/// let on_fee = move |fee: Attempt| {
///     let sms = sms.clone();
///     async move {
///         sms.call(send_text(fee.value.as_deref().unwrap_or_default())).await?;
///         Ok(())
///     }
/// };
/// let fees = client.subscribe(["fees"]).group("sms-service").concurrency(16);
/// Worker::new(fees).retries(Retries::new(5)).run(on_fee).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use = "call run()"]
pub struct Worker {
    builder: ConsumerBuilder,
    retries: Retries,
    letters: Arc<str>,
    handlers_wait: Duration,
}

/// The state that the handlers of one run share.
struct Work<'a, H> {
    handler: Arc<H>,
    retries: Retries,
    letters: &'a str,
    writer: Writer,
    service: &'a str,
    group: Arc<str>,
    /// Topics and aliases that are subscribed by name.
    named: Vec<String>,
    /// Set when no further events may be started.
    stopping: watch::Sender<bool>,
    processing_timeout: Duration,
}

/// The failure history of an event.
#[derive(Default)]
struct FailureHistory {
    failures: u32,
    first_failed_at: Option<TimestampMs>,
}

impl Worker {
    /// Creates a worker, which processes events with retries and dead letters.
    pub fn new(builder: ConsumerBuilder) -> Self {
        let letters = format!("{{topic}}{TOPIC_SUFFIX}").as_str().into();
        let (retries, handlers_wait) = (Retries::default(), HANDLERS_WAIT);
        Self { builder, retries, letters, handlers_wait }
    }

    /// Sets the number of attempts per event and the pauses between them. See [`Retries`] for the
    /// defaults.
    pub fn retries(self, retries: Retries) -> Self {
        Self { retries, ..self }
    }

    /// Sets the name template of the dead-letter topic. `{topic}` is the event's topic, `{1}` is
    /// the first dot-separated part of its name, and `{2}` the second. For
    /// `healthtech.patient.events`, `{1}.dlq.{2}` gives `healthtech.dlq.patient`. Default:
    /// `{topic}.dlq`. The topic is created when it is first needed.
    pub fn dead_letters(self, topic: impl IntoName) -> Self {
        Self { letters: topic.into_name(), ..self }
    }

    /// How long running handlers may continue after [`Self::run_until`] is stopped. Default: 20 s.
    pub fn shutdown_timeout(self, timeout: Duration) -> Self {
        Self { handlers_wait: timeout, ..self }
    }

    /// Runs the worker until the process receives Ctrl-C or SIGTERM: [`Self::run_until`] with
    /// [`stop_signal`]. For a handler with another error type, see [`retry_errors`].
    ///
    /// # Errors
    /// As [`Self::run_until`].
    pub async fn run<F>(self, handler: impl Fn(Attempt) -> F + Send + Sync + 'static) -> Result<()>
    where
        F: Future<Output = std::result::Result<(), Nack>> + Send + 'static,
    {
        self.run_until(handler, stop_signal()).await
    }

    /// Joins the group and calls `handler` for each event until `stop` resolves. After that no
    /// further event is started, and running handlers get up to [`Self::shutdown_timeout`] to
    /// finish before they are aborted. Committing positions and leaving the group then takes at
    /// most 9 seconds. Events that are still unprocessed are handled by other members, or by this
    /// service after its next start.
    ///
    /// Dropping the future aborts the running handlers. Their events are handled again.
    ///
    /// Dropping a runtime waits for blocked threads, including those of
    /// [`tokio::task::spawn_blocking`]. If such work may take long, call [`std::process::exit`]
    /// after this returns.
    ///
    /// # Errors
    /// The same as for [`ConsumerBuilder::join`] and the items of a [`quipu_client::Consumer`], and
    /// any error that makes it impossible to store a dead letter. The next member handles the
    /// unprocessed events again.
    pub async fn run_until<F, T>(
        self,
        handler: impl Fn(Attempt) -> F + Send + Sync + 'static,
        stop: impl Future<Output = T>,
    ) -> Result<()>
    where
        F: Future<Output = std::result::Result<(), Nack>> + Send + 'static,
    {
        self.run_observed(handler, stop, watch::Sender::new(false), drop).await
    }

    /// [`Self::run_until`] for `quipu-events`. Sets `stopping` when no further event is started,
    /// and passes the state of the membership to `joined`.
    #[doc(hidden)]
    pub async fn run_observed<F: Future<Output = Result<(), Nack>> + Send + 'static>(
        self,
        handler: impl Fn(Attempt) -> F + Send + Sync + 'static,
        stop: impl Future,
        stopping: watch::Sender<bool>,
        joined: impl FnOnce(watch::Receiver<ConsumerState>),
    ) -> Result<()> {
        let Self { builder, retries, letters, handlers_wait } = self;
        let client = builder.client();
        metrics::describe();
        for topic in builder.topics() {
            // Report an invalid template before anything is read.
            topic_of(&letters, topic)?;
            metrics::dead_letters(client.service(), topic, 0);
        }
        for is_done in [true, false] {
            metrics::dead_letter_retries(client.service(), is_done, 0);
        }
        let named = builder.topics().to_vec();
        let mut consumer = Box::pin(builder.for_worker().join()).await?;
        joined(consumer.state());
        let work = Work {
            handler: Arc::new(handler),
            retries,
            letters: &letters,
            writer: Writer::new(client.clone())?,
            service: client.service(),
            group: consumer.group().into(),
            named,
            stopping,
            processing_timeout: consumer.processing_timeout(),
        };
        let is_ending = || {
            work.stopping.send_replace(true);
        };
        let process = |message| work.process(message);
        let worked = consumer.work_until(process, stop, handlers_wait, is_ending).await;
        let ended = worked.map_err(|error| match error {
            RunError::Consumer(error) | RunError::Handler { error, .. } => error,
        });
        let left = consumer.shutdown(SHUTDOWN_WAIT).await;
        ended.and(left)
    }
}

impl<H, F> Work<'_, H>
where
    H: Fn(Attempt) -> F + Send + Sync + 'static,
    F: Future<Output = std::result::Result<(), Nack>> + Send + 'static,
{
    /// Calls the handler until the event is processed, dead-lettered, or left for the next start.
    async fn process(&self, message: Message) -> Result<(), RunError<Error>> {
        let handle = Arc::clone(&message.handle);
        let undecodable = message.undecodable.clone();
        let event = message.into_record();
        if let Some(undecodable) = undecodable {
            let event = place(event, &undecodable);
            let nack = Nack::dead_letter(Corrupt::clone(&undecodable.corrupt));
            let given_up =
                self.store_dead_letter(&handle, &event, &nack, &FailureHistory::default()).await;
            return given_up.map_err(RunError::Consumer);
        }
        if let Some(reason) = self.skip_reason(&event) {
            skipped(self.service, &event.topic, reason, 1);
            handle.ack_later();
            return Ok(());
        }
        let times = handle.crash_count();
        let mut history =
            FailureHistory { failures: times, first_failed_at: (times > 0).then(wall) };
        loop {
            let is_alone = handle.is_suspect();
            let Some(turn) = self.turn(&handle, is_alone).await else { return Ok(()) };
            if !handle.begin(is_alone).await {
                // The partition's new owner handles the event.
                return Ok(());
            }
            let pause = self.attempt(&handle, &event, &mut history, turn, is_alone).await;
            let Some(pause) = pause.map_err(RunError::Consumer)? else { return Ok(()) };
            if !self.wait_for_retry(pause, &handle).await {
                return Ok(());
            }
        }
    }

    /// Waits for a permit to handle the event. Returns `None` if the worker is stopping.
    async fn turn<'a>(&self, handle: &'a Handle, is_alone: bool) -> Option<SemaphorePermit<'a>> {
        let mut stopping = self.stopping.subscribe();
        tokio::select! {
            biased;
            _ = stopping.wait_for(|is_stopping| *is_stopping) => None,
            turn = handle.turn(is_alone) => Some(turn),
        }
    }

    /// Calls the handler once, unless the event has already crashed too many processes. Returns the
    /// pause before the next attempt, or `None` if the event is settled.
    async fn attempt(
        &self,
        handle: &Handle,
        event: &Record,
        history: &mut FailureHistory,
        turn: SemaphorePermit<'_>,
        is_alone: bool,
    ) -> Result<Option<Duration>> {
        let called = if self.retries.pause(history.failures).is_some() {
            let attempt = Attempt::numbered(event.clone(), history.failures + 1);
            handle.measure(self.call(attempt)).await
        } else {
            let times = history.failures;
            // Subtract one, because `judge` counts the `Nack` below as a further failure.
            history.failures -= 1;
            Err(Nack::dead_letter(format!(
                "the process exited, or lost its membership, {times} times while it handled this \
                 event in isolation"
            )))
        };
        // If the event is handled in isolation, keep its permits until its outcome is stored,
        // because the next event may crash the process.
        let alone = is_alone.then_some(turn);
        let pause = match called {
            Ok(()) => {
                self.settled(event, true);
                handle.ack_later();
                None
            }
            Err(nack) => {
                if nack.is_failure() {
                    handle.count_error();
                }
                let pause = self.judge(event, &nack, history);
                if pause.is_none() {
                    self.store_dead_letter(handle, event, &nack, history).await?;
                }
                pause
            }
        };
        if alone.is_some() {
            handle.end().await;
        }
        Ok(pause)
    }

    /// Calls the handler in a task of its own.
    async fn call(&self, attempt: Attempt) -> std::result::Result<(), Nack> {
        let handler = Arc::clone(&self.handler);
        let context = TraceContext::of_headers(&attempt.headers);
        let progress = Arc::clone(&attempt.progress);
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

    /// The reason to skip an event without calling the handler, if there is one.
    fn skip_reason(&self, event: &Record) -> Option<SkipReason> {
        if is_for_others(event, &self.group) {
            return Some(SkipReason::Redriven);
        }
        let is_named = |name: &Arc<str>| self.named.iter().any(|named| **named == **name);
        let aliases = || framework::aliases_of(&self.writer.client, &event.topic);
        (is_letter(event) && !is_named(&event.topic) && !aliases().iter().any(is_named))
            .then_some(SkipReason::DeadLetter)
    }

    /// Counts the failure, unless the event is only deferred, and returns the pause before the next
    /// attempt. `None` means that the event must be dead-lettered.
    fn judge(&self, event: &Record, nack: &Nack, history: &mut FailureHistory) -> Option<Duration> {
        let Record { topic, partition, offset, .. } = event;
        if let NackAction::Defer(pause) = nack.verdict {
            tracing::debug!(%topic, partition, offset, why = %nack, ?pause, "deferring an event");
            return Some(pause);
        }
        history.failures += 1;
        history.first_failed_at.get_or_insert_with(wall);
        let due = self.retries.pause(history.failures);
        let pause = match nack.verdict {
            NackAction::Retry(wanted) => due.map(|due| wanted.unwrap_or(due)),
            NackAction::DeadLetter | NackAction::Defer(_) => None,
        };
        let attempt = history.failures;
        tracing::warn!(%topic, partition, offset, attempt, error = %nack, ?pause, "cannot handle an event");
        pause
    }

    /// Stores the dead letter. Only then does the event count as processed.
    async fn store_dead_letter(
        &self,
        handle: &Handle,
        event: &Record,
        nack: &Nack,
        history: &FailureHistory,
    ) -> Result<()> {
        self.settled(event, false);
        // Do not create a dead letter for an event that is already a dead letter.
        if is_letter(event) {
            handle.ack_later();
            return Ok(());
        }
        let letters = topic_of(self.letters, &event.topic)?;
        let failed_at = wall();
        let given = FailureDetails {
            group: &self.group,
            service: self.service,
            attempts: history.failures,
            failure: &nack.failure,
            first_failed_at: history.first_failed_at.unwrap_or(failed_at),
            failed_at,
        };
        while let Err(error) = self.writer.write(event, &given, &letters).await {
            let Record { topic, partition, offset, .. } = event;
            tracing::error!(%topic, partition, offset, %letters, %error, "cannot store the dead letter; the event stays unprocessed");
            if error.retry() == Retry::Never {
                return Err(error);
            }
            if !self.wait_for_retry(with_jitter(LETTER_PAUSE), handle).await {
                return Ok(());
            }
        }
        metrics::dead_letters(self.service, &event.topic, 1);
        handle.ack_later();
        Ok(())
    }

    /// Counts the outcome of an event that was redriven from a dead letter.
    fn settled(&self, event: &Record, is_done: bool) {
        if redrives(event) > 0 {
            metrics::dead_letter_retries(self.service, is_done, 1);
        }
    }

    /// Waits for `pause`. Returns whether the event still belongs to this member and the worker is
    /// not stopping.
    async fn wait_for_retry(&self, pause: Duration, handle: &Handle) -> bool {
        let until = Instant::now() + pause.clamp(PAUSE_MIN, PAUSE_MAX);
        let mut stopping = self.stopping.subscribe();
        loop {
            let next_check = until.min(Instant::now() + OWNERSHIP_POLL_INTERVAL);
            let stopped = stopping.wait_for(|is_stopping| *is_stopping);
            if tokio::time::timeout_at(next_check, stopped).await.is_ok() || handle.is_leaving() {
                return false;
            }
            if next_check == until {
                return true;
            }
        }
    }
}
