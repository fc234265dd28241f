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
    Waiting {
        append: AppendFuture,
        sent: Option<SentBatch>,
        /// The comparison with the stored batch, after the append has found a duplicate.
        confirming: Option<Pending<Result<Appended, ProduceError>>>,
        counted: Appending,
        is_expired: bool,
        audit: Option<Box<Publishing>>,
    },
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
        sent: Option<SentBatch>,
        counted: Appending,
        is_expired: bool,
    ) -> Self {
        Self(State::Waiting { append, sent, confirming: None, counted, is_expired, audit: None })
    }

    /// Records the batch in the audit log if it was submitted to its shard.
    pub(crate) fn audit_with(&mut self, publishing: impl FnOnce() -> Publishing) {
        if let State::Waiting { audit, .. } = &mut self.0 {
            *audit = Some(Box::new(publishing()));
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
        matches!(self.0, State::Waiting { is_expired: true, .. })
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
            State::Waiting { append, sent, confirming, counted, audit, .. } => {
                let answer = loop {
                    if let Some(Pending(confirming)) = confirming {
                        break ready!(confirming.as_mut().poll(context));
                    }
                    match (ready!(Pin::new(&mut *append).poll(context)), sent.take()) {
                        (Ok(appended), Some(sent)) if appended.is_duplicate => {
                            *confirming = Some(Pending(Box::pin(sent.confirm(appended))));
                        }
                        (answer, _) => break answer.map_err(ProduceError::Append),
                    }
                };

                if let Ok(appended) = &answer {
                    counted.done(appended.is_duplicate);
                }
                if let Some(mut publishing) = audit.take() {
                    match &answer {
                        Ok(appended) => publishing.base = appended.base_offset,
                        Err(error) if error.effect() == Effect::None => publishing.count = 0,
                        Err(_) => {}
                    }
                }
                Poll::Ready(answer)
            }
        }
    }
}
