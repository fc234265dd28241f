//! The future for one batch's acknowledgement.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures::future::BoxFuture;
use quipu_node::metrics::Appending;
use quipu_security::audit::Publishing;
use quipu_shard::{AppendFuture, Appended};
use quipu_types::{Effect, OperationError, TopicName};

use super::{ProduceError, SentBatch};

/// The content of an acknowledgement.
pub type Produced = Appended;

/// Resolves when the batch is acknowledged at the requested `acks` level, or has failed.
///
/// Dropping it does not cancel the append.
#[derive(Debug)]
pub struct ProduceFuture(State);

#[derive(Debug)]
enum State {
    Refused(Option<ProduceError>),
    /// The partition is unknown to this node. The error is determined once the controller has been
    /// queried.
    Unknown(Pending<ProduceError>),
    Waiting(Waiting),
}

/// A batch that was submitted to its shard.
#[derive(Debug)]
struct Waiting {
    append: AppendFuture,
    sent_batch: Option<SentBatch>,
    /// The comparison with the stored batch, after the append has found a duplicate.
    confirming: Option<Pending<Result<Appended, ProduceError>>>,
    metrics: Appending,
    is_expired: bool,
    /// A guard whose drop records the batch in the audit log. `None` if the audit log is off.
    audit: Option<Box<Publishing>>,
}

impl Waiting {
    /// Waits for the append and, if the batch is a duplicate, for the comparison.
    fn poll_result(&mut self, context: &mut Context<'_>) -> Poll<Result<Appended, ProduceError>> {
        if let Some(Pending(confirming)) = &mut self.confirming {
            return confirming.as_mut().poll(context);
        }

        let result = ready!(Pin::new(&mut self.append).poll(context));
        match (result, self.sent_batch.take()) {
            (Ok(appended), Some(sent_batch)) if appended.is_duplicate => {
                self.confirming = Some(Pending(Box::pin(sent_batch.confirm(appended))));
                self.poll_result(context)
            }
            (result, _) => Poll::Ready(result.map_err(ProduceError::Append)),
        }
    }

    /// Updates the metrics and the audit log.
    fn record_result(&mut self, result: &Result<Appended, ProduceError>) {
        if let Ok(appended) = result {
            self.metrics.done(appended.is_duplicate);
        }

        let Some(mut publishing) = self.audit.take() else { return };
        match result {
            Ok(appended) => publishing.base = appended.base_offset,
            Err(error) if error.effect() == Effect::None => publishing.count = 0,
            // The events may be stored, so they are recorded without their offsets.
            Err(_) => {}
        }
    }
}

struct Pending<T>(BoxFuture<'static, T>);

impl<T> std::fmt::Debug for Pending<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pending").finish_non_exhaustive()
    }
}

impl ProduceFuture {
    /// A future that fails immediately.
    pub(crate) fn refused(error: ProduceError) -> Self {
        Self(State::Refused(Some(error)))
    }

    /// A future that fails once the reason for the rejection is known.
    pub(super) fn unknown(reason: impl Future<Output = ProduceError> + Send + 'static) -> Self {
        Self(State::Unknown(Pending(Box::pin(reason))))
    }

    /// A future that waits for the shard's append.
    pub(super) fn waiting(
        append: AppendFuture,
        sent_batch: Option<SentBatch>,
        metrics: Appending,
        is_expired: bool,
    ) -> Self {
        Self(State::Waiting(Waiting {
            append,
            sent_batch,
            confirming: None,
            metrics,
            is_expired,
            audit: None,
        }))
    }

    /// Records the batch in the audit log if it was submitted to its shard.
    pub(crate) fn audit_with(&mut self, publishing: impl FnOnce() -> Publishing) {
        if let State::Waiting(waiting) = &mut self.0 {
            waiting.audit = Some(Box::new(publishing()));
        }
    }

    /// The internal topic for which the batch was rejected, if that is the reason.
    pub(crate) fn protected_topic(&self) -> Option<&TopicName> {
        let State::Refused(Some(ProduceError::Protected(name))) = &self.0 else { return None };
        Some(name)
    }

    /// Whether all events of the batch are older than the topic's retention time, so that retention
    /// deletes them soon.
    #[must_use]
    pub fn is_expired(&self) -> bool {
        matches!(self.0, State::Waiting(Waiting { is_expired: true, .. }))
    }
}

impl Future for ProduceFuture {
    type Output = Result<Produced, ProduceError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match &mut self.0 {
            State::Refused(error) => {
                Poll::Ready(Err(error.take().expect("a future is not polled after it was ready")))
            }
            State::Unknown(Pending(reason)) => reason.as_mut().poll(context).map(Err),
            State::Waiting(waiting) => {
                let result = ready!(waiting.poll_result(context));
                waiting.record_result(&result);
                Poll::Ready(result)
            }
        }
    }
}
