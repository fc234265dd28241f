//! Consume, transform and produce, with one transaction per step.
//!
//! Each event is processed once, because of these rules:
//! - Positions are stored only by the transaction that has the output of the events below them.
//! - The group accepts them only from the member that has owned the partition since it read the
//!   stored position. A partition's next owner waits for a position that is staged.
//! - After a step that did not finish, the pipe trusts nothing in its memory. It raises its epoch,
//!   which ends the transaction one way or the other, and then reads the stored positions.

use std::sync::Arc;
use std::time::Duration;

use quipu_types::ErrorCode;
use tokio::sync::oneshot;

use super::member::{Command, held_to_proto};
use super::{Consumer, ConsumerState, Handle, Message};
use crate::error::{AckError, StepError};
use crate::producer::PipeOutput;
use crate::record::Record;
use crate::transactor::Transactor;
use crate::{Error, Result};

/// How long a step waits for its first event. Without an event, the step still stores the positions
/// that have advanced over transaction markers and aborted records.
const FIRST_EVENT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a step waits for more events after its first one.
const LINGER: Duration = Duration::from_millis(10);

type HandlerResult = Result<(), Box<dyn std::error::Error + Send + Sync>>;

/// A member of a group that writes its output and its positions in transactions, so that each event
/// takes effect exactly once. [`ConsumerBuilder::transactional`](super::ConsumerBuilder::transactional)
/// creates it.
///
/// It stores positions only in [`Self::step`], never when a partition is revoked or the pipe is shut
/// down or dropped.
///
/// ```no_run
/// # async fn example(client: quipu_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// use quipu_client::NewRecord;
///
/// let mut pipe = client.subscribe(["fees"]).group("billing").transactional("billing-0").await?;
/// loop {
///     pipe.step(500, async |records, out| {
///         for record in records {
///             out.enqueue(NewRecord::new("invoices", record.value.unwrap_or_default())).await?;
///         }
///         Ok(())
///     })
///     .await?;
/// }
/// # }
/// ```
#[derive(Debug)]
pub struct Pipe {
    consumer: Consumer,
    transactor: Transactor,
    /// Whether the next step must recover, because an earlier one has failed or is not known to have
    /// committed what it had taken.
    is_in_doubt: bool,
    /// The error that closed the pipe. Every further step returns it.
    closed_by: Option<Error>,
}

impl Pipe {
    pub(super) fn new(consumer: Consumer, transactor: Transactor) -> Self {
        Self { consumer, transactor, is_in_doubt: false, closed_by: None }
    }

    /// Passes up to `max` events to `handler`, in order within each partition. It then writes the
    /// handler's output and the group's positions in one transaction, and returns the number of
    /// events. If no event arrives within a second, it returns 0 without calling the handler.
    ///
    /// The future may be dropped at any time, with the same effect as a failure. A transaction that it
    /// leaves open delays readers until the next step, [`Self::shutdown`] or its timeout.
    ///
    /// # Errors
    /// See [`StepError`]. The transaction has taken effect completely or not at all, and the next step
    /// continues at the stored positions. The handler may therefore see an event again: only what it
    /// passes to `out` takes effect once.
    pub async fn step(
        &mut self,
        max: usize,
        handler: impl AsyncFnOnce(Vec<Record>, &mut PipeOutput) -> HandlerResult,
    ) -> Result<usize, StepError> {
        if let Some(error) = &self.closed_by {
            return Err(StepError::Closed(error.clone()));
        }

        let messages = match Box::pin(self.take_messages(max)).await {
            Ok(messages) => messages,
            Err(error) => return Err(self.close_if_final(error).await),
        };

        let (handles, records): (Vec<_>, Vec<_>) = messages
            .into_iter()
            .map(|message| (message.handle.clone(), message.into_record()))
            .unzip();
        let mut output = self.transactor.output();
        let handler_result =
            if records.is_empty() { Ok(()) } else { handler(records, &mut output).await };
        let failure = match handler_result {
            Ok(()) => match Box::pin(self.commit(&handles, output)).await {
                Ok(()) => return Ok(handles.len()),
                Err(error) => StepError::Failed(self.explain_commit_error(error)),
            },
            Err(error) => StepError::Handler(error),
        };

        // Recover now, because the open transaction delays readers. If the recovery fails, the next
        // step repeats it.
        match Box::pin(self.recover()).await {
            Err(error) if is_fenced(&error) => Err(self.close_if_final(error).await),
            Ok(()) | Err(_) => Err(failure),
        }
    }

    /// Aborts the transaction of an unfinished step, and leaves the group.
    ///
    /// # Errors
    /// If that transaction could not be ended. It is then aborted at its timeout, or when the next pipe
    /// with this id starts.
    pub async fn shutdown(mut self) -> Result<()> {
        let is_open = self.is_in_doubt && self.closed_by.is_none();
        let abort_result = if is_open { Box::pin(self.transactor.restart()).await } else { Ok(()) };
        let leave_result = self.consumer.close(Duration::ZERO).await;
        match abort_result {
            Err(error) if !is_fenced(&error) => Err(error),
            // If another producer has fenced this one, that has also ended the transaction.
            Ok(()) | Err(_) => leave_result,
        }
    }

    /// The messages of the next step.
    async fn take_messages(&mut self, max: usize) -> Result<Vec<Message>> {
        if max == 0 {
            return Err(Error::invalid("a step must take at least 1 event, not 0"));
        }

        self.recover().await?;
        let first_batch = self.consumer.next_batch(1, FIRST_EVENT_TIMEOUT).await;
        if first_batch.is_err() {
            // Make the next step recover, because only that restarts a partition that has failed.
            self.is_in_doubt = true;
        }
        let mut messages = first_batch?.messages;
        if messages.is_empty() {
            return if self.consumer.has_ended { Err(Error::Closed) } else { Ok(messages) };
        }

        self.is_in_doubt = true;
        match self.consumer.next_batch(max - 1, LINGER).await {
            Ok(more) => messages.extend(more),
            Err(error) => self.consumer.pending_error = Some(error),
        }
        Ok(messages)
    }

    async fn commit(&mut self, handles: &[Arc<Handle>], output: PipeOutput) -> Result<()> {
        // Acknowledge the messages, which advances the positions. That does not release a revoked
        // partition yet, because the member keeps it while its position is not stored.
        for handle in handles {
            handle.ack_later();
        }

        let (request, commits) = self.request(Command::Positions).await?;
        for handle in handles {
            let is_covered = commits
                .binary_search_by_key(&handle.id, |commit| commit.id)
                .is_ok_and(|index| commits[index].covers(&handle.loss_reason, handle.offset));
            if !is_covered {
                return Err(AckError::AssignmentLost.into());
            }
        }

        if !commits.is_empty() {
            self.is_in_doubt = true;
            let partitions = held_to_proto(&output.partitions()).partitions;
            self.transactor.commit(partitions, output, request).await?;
            for commit in &commits {
                self.consumer.table.record_commit(commit);
            }
            self.consumer.table.wake_member.notify_one();
            self.is_in_doubt = false;
        }
        Ok(())
    }

    async fn recover(&mut self) -> Result<()> {
        if self.is_in_doubt {
            self.transactor.restart().await?;
            // If the membership has ended, the consumer reports why.
            let _ = self.request(Command::Rewind).await;
            self.is_in_doubt = false;
        }
        Ok(())
    }

    /// Sends a command to the membership task, and waits for its result.
    async fn request<T>(&mut self, command: fn(oneshot::Sender<T>) -> Command) -> Result<T> {
        let (sender, result) = oneshot::channel();
        self.consumer.commands.send(command(sender)).await.map_err(|_| Error::Closed)?;
        result.await.map_err(|_| Error::Closed)
    }

    /// Rewords `PRODUCER_FENCED` from a commit. A timeout and an operator's abort also raise the
    /// producer epoch, and only the recovery shows whether another producer has the id.
    fn explain_commit_error(&self, error: Error) -> Error {
        if !is_fenced(&error) {
            return error;
        }
        let id = &self.transactor.id;
        let text = format!("the transaction of {id:?} has timed out, or an operator aborted it");
        Error::local(ErrorCode::NotInTransaction, text)
    }

    /// Closes the pipe if an error of reading or recovering is final.
    async fn close_if_final(&mut self, mut error: Error) -> StepError {
        if is_fenced(&error) {
            let text = format!(
                "another producer has started with the transactional id {:?}, so this one is fenced: \
                 give each running instance its own id",
                self.transactor.id
            );
            error = Error::local(ErrorCode::ProducerFenced, text);
        } else if *self.consumer.state.borrow() != ConsumerState::Closed {
            return StepError::Failed(error);
        }

        self.closed_by = Some(error.clone());
        // Ignore a failure to leave: the group removes the member when its session expires.
        let _ = self.consumer.close(Duration::ZERO).await;
        StepError::Closed(error)
    }
}

fn is_fenced(error: &Error) -> bool {
    error.code() == Some(ErrorCode::ProducerFenced)
}
