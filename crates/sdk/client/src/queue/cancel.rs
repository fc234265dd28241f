//! Cancels delayed records, by ticket or by position.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use quipu_proto::v1;
use quipu_types::ErrorCode;

use super::calls::Queues;
use super::ticket::Ticket;
use crate::cluster_view::Topic;
use crate::{Error, Result, refresh};

impl Queues {
    /// Withdraws all copies of a delayed record from every queue of its topic, including queues
    /// that are created later. It does not check that the record exists, because the record may
    /// still be in flight. It is safe to repeat.
    ///
    /// # Errors
    /// `TOO_LATE` if it is due: it may be delivered, or has been, unless it was cancelled before.
    /// `INVALID_ALIAS` if the ticket names an alias: it is cancelled in the alias's current topics,
    /// but not in a topic that the alias had before or gains later.
    /// After any other error, some copies may not be cancelled.
    pub async fn cancel(&self, ticket: &Ticket) -> Result<()> {
        if let Some(topic) = self.shared.view.topic(&ticket.topic) {
            match Box::pin(self.cancel_in_topic(&topic, ticket)).await {
                // The name may now belong to a restored topic, or to an alias.
                Err(error) if error.code() == Some(ErrorCode::UnknownTopicId) => {}
                result => return result,
            }
        }

        // The last topic of an alias is the most likely to have the record.
        let names = Box::pin(self.current_topics(&ticket.topic)).await?;
        for (done, name) in names.iter().rev().enumerate() {
            let cancelling = async {
                let topic = self.shared.topic(name).await?;
                self.cancel_in_topic(&topic, ticket).await
            };
            Box::pin(cancelling).await.map_err(|error| after_progress(error, done > 0))?;
        }

        let is_alias = !names.contains(&ticket.topic);
        if is_alias { Err(not_final(&ticket.topic, &names)) } else { Ok(()) }
    }

    /// The topics that a name stands for. The cache could lack the newest topic of an alias.
    async fn current_topics(&self, name: &str) -> Result<Arc<[Arc<str>]>> {
        // Unlike the lookup below, this one is retried during an outage.
        self.shared.topics_of(name).await?;
        match refresh::lookup(&self.shared, name).await {
            Ok(topic) => Ok(Arc::from([Arc::clone(&topic.name)])),
            Err(error) if error.is_unavailable() => Err(error),
            Err(error) => self.shared.view.alias(name).ok_or(error),
        }
    }

    /// Cancels under each partition count that the topic has had.
    async fn cancel_in_topic(&self, topic: &Topic, ticket: &Ticket) -> Result<()> {
        let first = ticket.partition(topic.partitions());
        let counts = self.cancel_in_partition(topic, first, ticket).await?;
        if counts.last().is_some_and(|count| *count > topic.partitions()) {
            // The cache lacks the leaders of the new partitions.
            self.shared.current_topic(&topic.name).await.map_err(Error::with_unknown_effect)?;
        }

        let mut others = BTreeSet::from_iter(counts.iter().map(|count| ticket.partition(*count)));
        others.remove(&first);
        for partition in others {
            let cancelling = self.cancel_in_partition(topic, partition, ticket);
            cancelling.await.map_err(Error::with_unknown_effect)?;
        }
        Ok(())
    }

    /// Returns the partition counts that the topic has had.
    async fn cancel_in_partition(
        &self,
        topic: &Topic,
        partition: u32,
        ticket: &Ticket,
    ) -> Result<Vec<u32>> {
        let request = v1::CancelDelayedRequest {
            topic_id: topic.id.to_bytes().to_vec().into(),
            partition,
            secret: ticket.secret.as_bytes().to_vec().into(),
            due_ms: ticket.due().get(),
            timeout_ms: 0,
        };
        let call =
            self.shared.call_leader("cancel a record of", (topic.name(), partition), request);
        Ok(Box::pin(call).await?.partition_counts)
    }

    /// Withdraws the delayed records at `offsets` that are not due from every queue of the topic,
    /// and returns their number. It needs the permission `delete`, and is safe to repeat.
    ///
    /// # Errors
    /// `MALFORMED` if the range is empty or reversed. For a single offset: `TOO_LATE` if the record
    /// is due, `INVALID_DELAY` if it has no due time, and `OFFSET_OUT_OF_RANGE`.
    pub async fn cancel_range(
        &self,
        topic: &str,
        partition: u32,
        offsets: Range<u64>,
    ) -> Result<u64> {
        let metadata = Box::pin(self.shared.current_topic(topic)).await?;
        metadata.select_partitions(&[partition])?;

        let mut cancelled = 0;
        let mut next_offset = Some(offsets.start);
        while let Some(start_offset) = next_offset {
            let request = v1::CancelRangeRequest {
                topic_id: metadata.id.to_bytes().to_vec().into(),
                partition,
                start_offset,
                end_offset: offsets.end,
                timeout_ms: 0,
            };
            let call = self.shared.call_leader("cancel records of", (topic, partition), request);
            let response = match Box::pin(call).await {
                Ok(response) => response,
                // The rest of the range is a single record, which is skipped like the others.
                Err(error) if start_offset > offsets.start && is_not_pending(&error) => break,
                Err(error) => return Err(after_progress(error, cancelled > 0)),
            };
            cancelled += response.cancelled;
            next_offset = response.next_offset.filter(|offset| *offset < offsets.end);
        }
        Ok(cancelled)
    }
}

/// The error for a ticket that names an alias. See `docs/adr/2027-01-03-tickets-name-topics.md`.
fn not_final(alias: &str, topics: &[Arc<str>]) -> Error {
    let topics = topics.join(", ");
    let text = format!(
        "the ticket names the alias {alias}, so the event is cancelled only in {topics}, and may \
         still be delivered from a topic that the alias had before or gains later: name a topic in \
         the events that you may cancel"
    );
    Error::local(ErrorCode::InvalidAlias, text).with_unknown_effect()
}

fn is_not_pending(error: &Error) -> bool {
    use ErrorCode::{InvalidDelay, OffsetOutOfRange, TooLate};
    matches!(error.code(), Some(TooLate | InvalidDelay | OffsetOutOfRange))
}

/// An operation has had an effect if one of its earlier calls has.
fn after_progress(error: Error, has_progress: bool) -> Error {
    if has_progress { error.with_unknown_effect() } else { error }
}
