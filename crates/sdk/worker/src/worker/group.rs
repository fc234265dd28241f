//! The work in a group. The worker itself counts the attempts at an event and waits between them.

use std::sync::Arc;
use std::time::Duration;

use quipu_client::framework::{self, Handle, SkipReason, skipped, wall, with_jitter};
use quipu_client::{Consumer, Corrupt, Error, Message, Record, RecordHeader, Result, RunError};
use quipu_types::{Retry, TimestampMs};
use tokio::sync::SemaphorePermit;
use tokio::time::Instant;

use super::attempt::Attempt;
use super::nack::{Nack, NackAction};
use super::recheck::Recheck;
use super::retries::Retries;
use super::work::{PAUSE_MAX, PAUSE_MIN, SHUTDOWN_TIMEOUT, Work};
use crate::dead_letters::{FailureDetails, is_for_others, is_letter, placeholder};
use crate::metrics::RedriveOutcome;

/// Pause before retrying a dead letter that could not be stored.
const LETTER_PAUSE: Duration = Duration::from_secs(1);
/// Interval for checking whether a waiting event still belongs to this member.
const OWNERSHIP_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The state that the events of one run share.
pub(super) struct GroupWork<H> {
    pub(super) work: Work<H>,
    pub(super) retries: Retries,
    pub(super) recheck: Recheck,
    /// The template for the dead-letter topic.
    pub(super) letter_template: Arc<str>,
}

/// The failure history of an event.
#[derive(Default)]
struct FailureHistory {
    failures: u32,
    first_failed_at: Option<TimestampMs>,
}

/// What follows an attempt at an event.
enum AttemptOutcome {
    /// The event needs no further attempt.
    Finished,
    /// The next attempt follows after this pause.
    RetryAfter(Duration),
}

/// How the wait for a retry has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RetryWait {
    Elapsed,
    /// The worker is stopping, or the event's partition is leaving this member.
    Interrupted,
}

impl<H, F> GroupWork<H>
where
    H: Fn(Attempt) -> F + Send + Sync + 'static,
    F: Future<Output = std::result::Result<(), Nack>> + Send + 'static,
{
    /// Handles events until `stop` resolves or an error occurs, and then leaves the group.
    pub(super) async fn run(
        &self,
        mut consumer: Consumer,
        stop: impl Future,
        handlers_timeout: Duration,
    ) -> Result<()> {
        let set_stopping = || {
            self.work.stopping.send_replace(true);
        };
        let work_result = consumer
            .work_until(|message| self.process(message), stop, handlers_timeout, set_stopping)
            .await
            .map_err(|error| match error {
                RunError::Consumer(error) | RunError::Handler { error, .. } => error,
            });

        let shutdown_result = consumer.shutdown(SHUTDOWN_TIMEOUT).await;
        work_result.and(shutdown_result)
    }

    /// Calls the handler until the event is processed, dead-lettered, or left for the next start.
    async fn process(&self, message: Message) -> Result<(), RunError<Error>> {
        let handle = Arc::clone(&message.handle);
        if handle.has_dead_letter() {
            handle.ack_later();
            return Ok(());
        }

        let undecodable = message.undecodable.clone();
        let mut event = message.into_record();
        if let Some(undecodable) = undecodable {
            let event = placeholder(event, &undecodable);
            let nack = Nack::dead_letter(Corrupt::clone(&undecodable.corrupt));
            return self
                .store_dead_letter(&handle, &event, &nack, &FailureHistory::default())
                .await
                .map_err(RunError::Consumer);
        }

        if let Some(reason) = self.skip_reason(&event) {
            skipped(self.work.service(), &event.topic, reason, 1);
            handle.ack_later();
            return Ok(());
        }

        let crashes = handle.crash_count();
        let mut history =
            FailureHistory { failures: crashes, first_failed_at: (crashes > 0).then(wall) };
        let mut is_retry = false;
        loop {
            let is_alone = handle.is_suspect();
            let Some(turn) = self.wait_for_turn(&handle, is_alone).await else { return Ok(()) };
            let skipping = self.recheck.skip(&event, &handle, is_retry);
            if skipping.await.map_err(RunError::Consumer)? {
                return Ok(());
            }

            let has_begun = handle.begin(is_alone).await;
            if !has_begun {
                // The partition's new owner handles the event.
                return Ok(());
            }

            let outcome = self
                .attempt(&handle, &event, &mut history, turn, is_alone)
                .await
                .map_err(RunError::Consumer)?;
            let AttemptOutcome::RetryAfter(pause) = outcome else { return Ok(()) };
            if !is_retry {
                detach(&mut event);
            }
            if self.wait_for_retry(pause, &handle).await == RetryWait::Interrupted {
                return Ok(());
            }
            is_retry = true;
        }
    }

    /// Waits for a permit to handle the event. Returns `None` if the worker is stopping.
    async fn wait_for_turn<'a>(
        &self,
        handle: &'a Handle,
        is_alone: bool,
    ) -> Option<SemaphorePermit<'a>> {
        let mut stopping = self.work.stopping.subscribe();
        tokio::select! {
            biased;
            _ = stopping.wait_for(|is_stopping| *is_stopping) => None,
            turn = handle.turn(is_alone) => Some(turn),
        }
    }

    /// Calls the handler once, unless the event has already crashed too many processes.
    async fn attempt(
        &self,
        handle: &Handle,
        event: &Record,
        history: &mut FailureHistory,
        turn: SemaphorePermit<'_>,
        is_alone: bool,
    ) -> Result<AttemptOutcome> {
        let has_attempts_left = self.retries.pause(history.failures).is_some();
        let result = if has_attempts_left {
            handle
                .measure(self.work.call(
                    event,
                    history.failures + 1,
                    &self.letter_template,
                    None,
                    std::future::pending(),
                ))
                .await
        } else {
            let crashes = history.failures;
            // Subtract one, because `record_nack` counts the `Nack` below as a further failure.
            history.failures -= 1;
            Err(Nack::dead_letter(format!(
                "the process exited, or lost its membership, {crashes} times while it handled this \
                 event in isolation"
            )))
        };

        // If the event is handled in isolation, keep its permits until its outcome is stored,
        // because the next event may crash the process. Otherwise release them now.
        let _held_turn = is_alone.then_some(turn);
        let outcome = match result {
            Ok(()) => {
                handle.ack_later();
                AttemptOutcome::Finished
            }
            Err(nack) => {
                if nack.is_failure() {
                    handle.count_error();
                }
                if let Some(pause) = self.record_nack(event, &nack, history) {
                    AttemptOutcome::RetryAfter(pause)
                } else {
                    self.store_dead_letter(handle, event, &nack, history).await?;
                    AttemptOutcome::Finished
                }
            }
        };

        if is_alone {
            handle.end().await;
        }
        Ok(outcome)
    }

    /// The reason to skip an event without calling the handler, if there is one.
    fn skip_reason(&self, event: &Record) -> Option<SkipReason> {
        if is_for_others(event, &self.work.reader) {
            return Some(SkipReason::Redriven);
        }
        if is_letter(event) && !self.is_subscribed_by_name(&event.topic) {
            return Some(SkipReason::DeadLetter);
        }
        None
    }

    /// Whether the subscription names this topic or one of its aliases, and not only a pattern.
    fn is_subscribed_by_name(&self, topic: &str) -> bool {
        let is_named = |name: &str| self.work.named_topics.iter().any(|it| it == name);
        is_named(topic)
            || framework::aliases_of(&self.work.writer.client, topic)
                .iter()
                .any(|alias| is_named(alias))
    }

    /// Counts the failure, unless the event is only deferred, and returns the pause before the next
    /// attempt. `None` means that the event must be dead-lettered.
    fn record_nack(
        &self,
        event: &Record,
        nack: &Nack,
        history: &mut FailureHistory,
    ) -> Option<Duration> {
        if let NackAction::Defer(pause) | NackAction::Outage(pause) | NackAction::Suspend(pause) =
            nack.action
        {
            nack.log(event, history.failures + 1, Some(pause));
            return Some(pause);
        }

        history.failures += 1;
        history.first_failed_at.get_or_insert_with(wall);
        let scheduled_pause = self.retries.pause(history.failures);
        let pause = match nack.action {
            NackAction::Retry(requested_pause) => {
                scheduled_pause.map(|pause| requested_pause.unwrap_or(pause))
            }
            NackAction::DeadLetter
            | NackAction::Defer(_)
            | NackAction::Outage(_)
            | NackAction::Suspend(_) => None,
        };
        nack.log(event, history.failures, pause);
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
        self.work.count_redriven(event, RedriveOutcome::DeadLettered);
        let failed_at = wall();
        let details = FailureDetails {
            reader: Some(&self.work.reader),
            service: self.work.service(),
            attempts: history.failures,
            failure: &nack.failure,
            first_failed_at: history.first_failed_at.or(Some(failed_at)),
            failed_at,
        };

        while let Err(error) = self.work.writer.write(event, &details, &self.letter_template).await
        {
            let Record { topic, partition, offset, .. } = event;
            tracing::error!(%topic, partition, offset, letters = %self.letter_template, %error, "cannot store the dead letter; the event stays unprocessed");
            if error.retry() == Retry::Never {
                return Err(error);
            }
            let pause = with_jitter(LETTER_PAUSE);
            if self.wait_for_retry(pause, handle).await == RetryWait::Interrupted {
                return Ok(());
            }
        }

        handle.note_dead_letter();
        handle.ack_later();
        Ok(())
    }

    async fn wait_for_retry(&self, pause: Duration, handle: &Handle) -> RetryWait {
        let until = Instant::now() + pause.clamp(PAUSE_MIN, PAUSE_MAX);
        let mut stopping = self.work.stopping.subscribe();
        loop {
            let next_check = until.min(Instant::now() + OWNERSHIP_POLL_INTERVAL);
            let stopped = stopping.wait_for(|is_stopping| *is_stopping);
            let is_stopping = tokio::time::timeout_at(next_check, stopped).await.is_ok();
            if is_stopping || handle.is_leaving() {
                return RetryWait::Interrupted;
            }
            if next_check == until {
                return RetryWait::Elapsed;
            }
        }
    }
}

/// Copies an event's content, so that it does not keep the whole response of its fetch in memory.
fn detach(event: &mut Record) {
    for part in event.key.iter_mut().chain(&mut event.value) {
        *part = part.to_vec().into();
    }
    for header in &mut event.headers {
        *header = RecordHeader::new(header.key(), header.value().map(|it| it.to_vec().into()));
    }
}
