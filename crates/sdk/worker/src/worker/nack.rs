//! The negative acknowledgement that a handler returns for an event that it did not process.

use std::any::{Any, type_name};
use std::error::Error as StdError;
use std::fmt;
use std::time::Duration;

use futures::TryFutureExt;
use futures::future::ErrInto;
use quipu_client::Record;
use quipu_client::framework::ArchiveOutage;
use tracing::field::debug;

use super::attempt::Attempt;
use crate::breaker::Wait;
use crate::dead_letters::Failure;

/// How long an event waits after its handler could not read the archive.
const OUTAGE_PAUSE: Duration = Duration::from_secs(5);

type BoxError = Box<dyn StdError + Send + Sync>;

/// The reason why an event was not processed, and what to do with the event. `?` converts any error
/// into a `Nack`.
///
/// ```
/// use std::time::Duration;
///
/// use quipu_worker::{Attempt, Nack};
///
/// async fn on_fee(fee: Attempt) -> Result<(), Nack> {
///     let amount: u32 = std::str::from_utf8(fee.value.as_deref().unwrap_or_default())?.parse()?;
///     match amount {
///         0 => Err(Nack::dead_letter("the amount is zero")),
///         1_000_000.. => Err(Nack::defer(Duration::from_secs(600), "the supervisor is at lunch")),
///         _ => Ok(()),
///     }
/// }
/// ```
#[derive(Debug)]
pub struct Nack {
    pub(super) action: NackAction,
    pub(super) failure: Failure,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NackAction {
    /// Retry after the given pause, or after the scheduled one.
    Retry(Option<Duration>),
    /// Do not retry.
    DeadLetter,
    /// Retry later, without counting this attempt.
    Defer(Duration),
    /// Like `Defer`, because the archive is unavailable. The handler may have had an effect.
    Outage(Duration),
    /// Like `Defer`, because a breaker is open. A worker on a queue receives nothing meanwhile.
    Suspend(Duration),
}

impl Nack {
    /// Reports that the event can never be handled. It becomes a dead letter immediately.
    #[must_use]
    pub fn dead_letter<E: Into<BoxError>>(why: E) -> Self {
        Self { action: NackAction::DeadLetter, failure: Diagnosis::of(why).failure }
    }

    /// Retries the event after `pause`, if it has attempts left.
    #[must_use]
    pub fn retry_after<E: Into<BoxError>>(pause: Duration, why: E) -> Self {
        Self { action: NackAction::Retry(Some(pause)), failure: Diagnosis::of(why).failure }
    }

    /// Reports that the event is valid but cannot be handled yet. It is passed to the handler again
    /// after `pause`, and this attempt does not count.
    #[must_use]
    pub fn defer<E: Into<BoxError>>(pause: Duration, why: E) -> Self {
        Self { action: NackAction::Defer(pause), failure: Diagnosis::of(why).failure }
    }

    /// Replaces the error type that is stored in the dead letter.
    #[doc(hidden)]
    #[must_use]
    pub fn with_error_type(mut self, name: &str) -> Self {
        name.clone_into(&mut self.failure.kind);
        self
    }

    /// Creates the `Nack` for a handler that panicked.
    #[doc(hidden)]
    #[must_use]
    pub fn panicked(payload: &(dyn Any + Send)) -> Self {
        let text = payload
            .downcast_ref::<&str>()
            .map(|text| (*text).to_owned())
            .or_else(|| payload.downcast_ref::<String>().cloned())
            .unwrap_or_else(|| "no message".to_owned());
        let failure = Failure::new("panic", text);
        Self { action: NackAction::Retry(None), failure }
    }

    pub(super) fn log(&self, event: &Record, attempt: u32, pause: Option<Duration>) {
        let Record { topic, partition, offset, .. } = event;
        let pause = pause.map(debug);
        if self.is_failure() {
            tracing::warn!(%topic, partition, offset, attempt, error = %self, pause, "cannot handle an event");
        } else {
            tracing::debug!(%topic, partition, offset, why = %self, pause, "deferring an event");
        }
    }

    /// Whether the attempt counts as a failure. A deferral does not.
    #[doc(hidden)]
    #[must_use]
    pub const fn is_failure(&self) -> bool {
        matches!(self.action, NackAction::Retry(_) | NackAction::DeadLetter)
    }

    /// Whether the handler has ruled out further attempts.
    #[doc(hidden)]
    #[must_use]
    pub const fn is_final(&self) -> bool {
        matches!(self.action, NackAction::DeadLetter)
    }

    /// Whether the handler has called [`Self::defer`].
    #[doc(hidden)]
    #[must_use]
    pub const fn is_deferral(&self) -> bool {
        matches!(self.action, NackAction::Defer(_))
    }

    /// The pause that was passed to [`Self::retry_after`], or that an open breaker or an outage needs.
    #[doc(hidden)]
    #[must_use]
    pub const fn retry_pause(&self) -> Option<Duration> {
        match self.action {
            NackAction::Retry(pause) => pause,
            NackAction::Outage(pause) | NackAction::Suspend(pause) => Some(pause),
            NackAction::DeadLetter | NackAction::Defer(_) => None,
        }
    }
}

impl<E: Into<BoxError>> From<E> for Nack {
    /// Retries the event. If the cause is an open circuit breaker, defers the event until the
    /// breaker allows calls again. An outage of the archive defers it too.
    fn from(error: E) -> Self {
        let Diagnosis { failure, wait } = Diagnosis::of(error);
        let action = wait.unwrap_or(NackAction::Retry(None));
        Self { action, failure }
    }
}

/// Adapts a handler that has its own error type, such as `anyhow::Error`, to a [`crate::Worker`].
/// Its errors are converted as by `?`.
///
/// ```no_run
/// # async fn example(worker: quipu_worker::Worker) -> quipu_client::Result<()> {
/// async fn on_fee(fee: quipu_worker::Attempt) -> anyhow::Result<()> {
///     anyhow::ensure!(fee.value.is_some(), "the fee has no value");
///     Ok(())
/// }
/// worker.run(quipu_worker::retry_errors(on_fee)).await
/// # }
/// ```
pub fn retry_errors<F, E>(handler: impl Fn(Attempt) -> F) -> impl Fn(Attempt) -> ErrInto<F, Nack>
where
    F: Future<Output = Result<(), E>>,
    E: Into<Nack>,
{
    move |attempt| handler(attempt).err_into()
}

impl From<Nack> for Failure {
    fn from(nack: Nack) -> Self {
        nack.failure
    }
}

impl fmt::Display for Nack {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.failure.text)
    }
}

/// What an error and its causes mean for an event.
struct Diagnosis {
    failure: Failure,
    /// Set if an open circuit breaker or an outage of the archive is among the causes.
    wait: Option<NackAction>,
}

impl Diagnosis {
    fn of<E: Into<BoxError>>(error: E) -> Self {
        let error = error.into();
        let mut text = error.to_string();
        let mut wait = None;
        let mut cause: Option<&(dyn StdError + 'static)> = Some(&*error);
        while let Some(error) = cause {
            let message = error.to_string();
            // Many errors already include their cause's message.
            if !text.ends_with(&message) {
                text = format!("{text}: {message}");
            }
            wait = wait.or_else(|| wait_for(error));
            cause = error.source();
        }

        // The names of these types would not describe the error.
        let untyped = [type_name::<&str>(), type_name::<String>(), type_name::<BoxError>()];
        let name = type_name::<E>();
        let error_type = if untyped.contains(&name) { "failed" } else { name };
        Self { failure: Failure::new(error_type, text), wait }
    }
}

/// How an event waits for a cause that is not its fault.
fn wait_for(cause: &(dyn StdError + 'static)) -> Option<NackAction> {
    if let Some(Wait(pause)) = cause.downcast_ref::<Wait>() {
        return Some(NackAction::Suspend(*pause));
    }
    cause.is::<ArchiveOutage>().then_some(NackAction::Outage(OUTAGE_PAUSE))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use quipu_client::{Effect, Error, ErrorCode, Retry, ServerError, TimeoutError};

    use super::*;
    use crate::breaker::{BreakerOpen, CallError};

    #[derive(Debug, thiserror::Error)]
    #[error("send the text")]
    struct NotSent(#[source] std::io::Error);

    #[test]
    fn an_error_is_retried_and_reported_with_its_causes() {
        let nack = Nack::from(NotSent(std::io::Error::other("no route")));
        assert_eq!(
            (nack.action, nack.to_string()),
            (NackAction::Retry(None), "send the text: no route".into())
        );
        assert!(nack.failure.kind.ends_with("::NotSent"), "{nack:?}");
        let text = "out of paper";
        for nack in [Nack::from(text), text.to_owned().into(), BoxError::from(text).into()] {
            assert_eq!(nack.failure, Failure::new("failed", text));
        }
    }

    #[test]
    fn an_outage_of_the_archive_uses_no_attempt_but_damage_does() {
        for (code, is_failure) in
            [(ErrorCode::ArchiveUnavailable, false), (ErrorCode::DataCorrupt, true)]
        {
            let rejection = Error::Server(Arc::new(ServerError {
                code: Some(code),
                code_text: String::new(),
                name: String::new(),
                message: String::new(),
                effect: Effect::None,
                retry: Retry::After(Duration::ZERO),
                fields: BTreeMap::new(),
                address: String::new(),
            }));
            let timeout = Error::Timeout(Arc::new(TimeoutError {
                action: "read".to_owned(),
                waited: Duration::ZERO,
                attempts: 1,
                effect: Effect::None,
                last: Some(rejection.clone()),
            }));

            for error in [rejection, timeout] {
                let nack = Nack::from(anyhow::Error::from(error));
                assert_eq!(nack.is_failure(), is_failure, "{nack}");
                assert!(!nack.is_deferral(), "a flow would conclude that there was no effect");
            }
        }
    }

    #[test]
    fn an_open_breaker_makes_an_event_wait_wherever_it_is_in_the_chain() {
        let retry_after = Duration::from_secs(7);
        let open = || BreakerOpen::new("sms".into(), retry_after);
        let called: CallError<std::io::Error> = CallError::Open(open());
        let hidden = anyhow::Error::from(open()).context("send the text");
        for nack in [
            Nack::from(open()),
            Nack::from(called),
            Nack::from(anyhow::Error::from(open())),
            Nack::from(hidden),
        ] {
            assert_eq!(nack.action, NackAction::Suspend(retry_after), "{nack}");
        }
        let text = "circuit breaker \"sms\" is open; it lets a call through in 7.0 s";
        assert_eq!(Nack::from(open()).to_string(), text);
    }
}
