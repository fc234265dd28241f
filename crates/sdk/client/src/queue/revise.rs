//! Lists the unsettled records of a queue, and drops, dead-letters or runs them.

use std::sync::Arc;

use bytes::Bytes;
use quipu_proto::v1::{self, Queue, UnsettledRecord};
use quipu_types::queue::{EntryState, QueueSettings, ReviseOutcome, Verb};

use super::calls::{Queues, millis, reference, rejected};
use super::locking::{self, Locked};
use super::span::Span;
use crate::{Error, Result};

/// Restricts [`Queues::unsettled`]. The default selects every record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    /// Only the records with this key.
    pub key: Option<Bytes>,
    /// Only the records in this state.
    pub state: Option<EntryState>,
}

/// The change that [`Queues::revise`] makes to each record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Revision {
    /// What to do with the record.
    pub verb: Verb,
    /// Whether to drop or dead-letter it although a receiver holds its lock.
    pub includes_locked: bool,
}

/// The result of [`Queues::revise`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Revised {
    /// One for each of the first offsets, and at least one. Pass the other offsets again.
    pub outcomes: Vec<ReviseOutcome>,
    /// The records that [`Verb::DeadLetter`] has locked. Store their dead letters and ack them, as
    /// `DeadLetterWriter::settle` does. Otherwise a receiver does so after their locks have ended.
    pub locked: Vec<Locked>,
}

impl Queues {
    /// Scans the start of `span`, returns its unsettled records, and removes the scanned offsets
    /// from `span`. Repeat the call until `span.offsets` is empty, even if it returns no record.
    /// Records that are published after the first call are not included.
    ///
    /// # Errors
    /// `UNKNOWN_QUEUE`, `UNKNOWN_PARTITION`; `MALFORMED` for a reversed range.
    pub async fn unsettled(
        &self,
        queue: &Queue,
        span: &mut Span,
        filter: &Filter,
    ) -> Result<Vec<UnsettledRecord>> {
        let request = v1::ListUnsettledRequest {
            queue: Some(reference(queue)),
            partition: span.partition,
            start_offset: span.offsets.start,
            end_offset: Some(span.offsets.end),
            key: filter.key.clone(),
            state: filter.state.map(v1::QueueEntryState::encode),
            timeout_ms: 0,
        };
        let target = (queue.topic.as_str(), span.partition);
        let response = self.shared.call_leader("list records of", target, request).await?;
        span.offsets = response.next_offset..response.end_offset;
        Ok(response.records)
    }

    /// Changes up to 1,000 records of a partition, whose `offsets` must ascend. It is safe to repeat.
    /// With [`Self::validate_only`], the result is empty.
    ///
    /// # Errors
    /// `UNKNOWN_QUEUE`, `UNKNOWN_PARTITION`, `OFFSET_OUT_OF_RANGE`, `MALFORMED`; `QUEUE_FULL` if the
    /// queue cannot track another record until receivers have settled some.
    pub async fn revise(
        &self,
        queue: &Queue,
        partition: u32,
        offsets: &[u64],
        revision: Revision,
    ) -> Result<Revised> {
        const ACTION: &str = "revise records of";
        let settings = lock_settings(queue)?;
        let request = v1::ReviseQueueRequest {
            queue: Some(reference(queue)),
            partition,
            verb: v1::revise_queue_request::Verb::encode(revision.verb),
            offsets: offsets.to_vec(),
            includes_locked: revision.includes_locked,
            validate_only: self.validate_only,
            timeout_ms: 0,
        };
        let topic = queue.topic.as_str();
        let response = self.shared.call_leader(ACTION, (topic, partition), request).await?;
        if self.validate_only {
            return Ok(Revised::default());
        }

        let outcomes: Option<Vec<_>> =
            response.outcomes.into_iter().map(v1::revise_queue_response::Outcome::decode).collect();
        let outcomes = outcomes
            .filter(|outcomes| (1..=offsets.len()).contains(&outcomes.len()))
            .ok_or_else(|| Error::stream_ended(ACTION, topic, "the response lacks an outcome"))?;

        let received = v1::ReceiveResponse {
            records: response.records,
            lock_ms: millis(settings.lock).try_into().unwrap_or(u32::MAX),
            dead_letters: settings.dead_letters,
            is_store: self.shared.view.topic(topic).is_some_and(|it| it.is_store),
            ..v1::ReceiveResponse::default()
        };
        let topic: Arc<str> = topic.into();
        let name: Arc<str> = queue.name.as_str().into();
        let locked = locking::decode(&topic, &name, queue.queue_id, partition, received);
        Ok(Revised { outcomes, locked })
    }
}

/// The settings that a locked record carries. The others are not parsed, because a newer node may
/// have some that this client rejects.
fn lock_settings(queue: &Queue) -> Result<QueueSettings> {
    let mut texts = queue.settings.clone();
    texts.retain(|key, _| key == "lock" || key == "dead-letters");
    QueueSettings::parse(&texts).map_err(rejected)
}
