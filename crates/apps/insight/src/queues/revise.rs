//! Drops, dead-letters or runs records of a queue, for an operator.
//!
//! A record is acked only after its dead letter is stored. Until then it stays exhausted in its
//! queue, for a receiver or for the next attempt.

use futures::future::join_all;
use quipu_client::queue::{
    Locked, Queue, QueueEntryState, QueueSettings, Queues, ReviseOutcome, Revision,
    UnsettledRecord, Verb,
};
use quipu_client::{Client, Error, Result};
use quipu_types::dead_letters::topic_of;
use quipu_types::limits::QUEUE_CALL_ITEMS_MAX;
use quipu_worker::{DeadLetterWriter, Failure};

/// The error message of the dead letters, unless the operator gives one.
pub const DEFAULT_REASON: &str = "an operator removed the event from its queue";
/// The error type in the dead letters.
const ERROR_TYPE: &str = "operator";

/// What an operator does with each record.
pub struct Reviser {
    pub revision: Revision,
    dead_letters: Option<DeadLetters>,
}

/// A batch has failed. It is safe to repeat.
#[derive(Debug)]
pub struct Stopped {
    /// What the error means for the records, if it arose with their dead letters.
    pub consequence: Option<&'static str>,
    pub error: Error,
}

impl Reviser {
    pub fn dropping(includes_locked: bool) -> Self {
        Self { revision: Revision { verb: Verb::Drop, includes_locked }, dead_letters: None }
    }

    pub fn dead_lettering(client: &Client, includes_locked: bool, reason: String) -> Result<Self> {
        let revision = Revision { verb: Verb::DeadLetter, includes_locked };
        Ok(Self { revision, dead_letters: Some(DeadLetters::new(client, reason)?) })
    }

    pub fn running() -> Self {
        Self { revision: Revision { verb: Verb::Run, includes_locked: false }, dead_letters: None }
    }

    /// Predicts that the leader would leave a record unchanged, so that the confirmation omits it.
    pub fn reason_to_skip(&self, record: &UnsettledRecord) -> Option<ReviseOutcome> {
        let state = record.state();
        let is_waiting = matches!(state, QueueEntryState::Delayed | QueueEntryState::Retrying);
        let is_held = state == QueueEntryState::Locked && !self.revision.includes_locked;
        match self.revision.verb {
            Verb::Run if !is_waiting => Some(ReviseOutcome::NotWaiting),
            Verb::Drop if is_held => Some(ReviseOutcome::Locked),
            // An interrupted command leaves exhausted locks.
            Verb::DeadLetter if is_held && !record.is_exhausted => Some(ReviseOutcome::Locked),
            Verb::Run | Verb::Drop | Verb::DeadLetter => None,
        }
    }

    /// Changes some of the first `offsets`, which ascend, and returns at least one outcome.
    /// `is_first` means that no record has been changed yet.
    pub async fn revise(
        &self,
        queues: &Queues,
        queue: &Queue,
        partition: u32,
        offsets: &[u64],
        is_first: bool,
    ) -> Result<Vec<ReviseOutcome>, Stopped> {
        // The first dead letter goes alone. It creates the topic, and if it cannot be stored, only
        // one record has become exhausted.
        let is_trial = self.dead_letters.is_some() && is_first;
        let count = offsets.len().min(if is_trial { 1 } else { QUEUE_CALL_ITEMS_MAX });
        let revised = queues.revise(queue, partition, &offsets[..count], self.revision).await;
        let revised = revised.map_err(|error| Stopped { consequence: None, error })?;
        if let Some(dead_letters) = &self.dead_letters {
            dead_letters.settle(&revised.locked).await?;
        }
        Ok(revised.outcomes)
    }

    /// The topic that gets the dead letters, if there are any.
    pub fn destination(&self, queue: &Queue) -> Result<Option<String>> {
        if self.dead_letters.is_none() {
            return Ok(None);
        }
        let default = QueueSettings::default().dead_letters;
        let template = queue.settings.get("dead-letters").unwrap_or(&default);
        topic_of(template, &queue.topic).map(Some).map_err(Error::invalid)
    }

    /// Worded to follow "this" in a confirmation. `records` is a text such as `3 records`.
    pub fn effect(&self, records: &str, destination: Option<&str>) -> String {
        match self.revision.verb {
            Verb::Drop => format!("drops {records}, which this queue then never delivers"),
            Verb::DeadLetter => {
                let topic = destination.expect("dead letters have a destination");
                format!("moves {records} to the topic {topic}, with your right to publish")
            }
            Verb::Run => format!("ends the delay or pause of {records}"),
        }
    }

    pub fn summary(&self, records: &str) -> String {
        match self.revision.verb {
            Verb::Drop => format!("dropped {records}"),
            Verb::DeadLetter => format!("dead-lettered {records}"),
            Verb::Run => format!("ended the delay or pause of {records}"),
        }
    }
}

struct DeadLetters {
    queues: Queues,
    writer: DeadLetterWriter,
    failure: Failure,
}

impl DeadLetters {
    fn new(client: &Client, reason: String) -> Result<Self> {
        let writer = DeadLetterWriter::new(client)?;
        Ok(Self { queues: client.queues(), writer, failure: Failure::new(ERROR_TYPE, reason) })
    }

    /// Stores the dead letter of each record, and acks the records for which that succeeded.
    async fn settle(&self, records: &[Locked]) -> Result<(), Stopped> {
        let Some(first) = records.first() else { return Ok(()) };
        let renewals = Vec::from_iter(records.iter().map(|it| it.receipt.renew()));
        let renewing = async {
            loop {
                tokio::time::sleep(first.lock_time / 3).await;
                // If a lock is lost, a receiver at worst stores a second dead letter.
                self.queues.settle(&renewals).await;
            }
        };
        let results = tokio::select! {
            results = join_all(records.iter().map(|it| self.store(it))) => results,
            never = renewing => never,
        };

        let stored = records.iter().zip(&results).filter(|(_, result)| result.is_ok());
        let acks = Vec::from_iter(stored.map(|(locked, _)| locked.receipt.ack()));
        let outcomes = self.queues.settle(&acks).await;

        for result in results {
            let consequence = Some("cannot store a dead letter, so its record stays in the queue");
            result.map_err(|error| Stopped { consequence, error })?;
        }
        for outcome in outcomes {
            let consequence = Some("cannot ack a record, so its dead letter may be stored again");
            outcome.map_err(|error| Stopped { consequence, error })?;
        }
        Ok(())
    }

    async fn store(&self, locked: &Locked) -> Result<()> {
        let Locked { record, receipt, deliveries, dead_letters, .. } = locked;
        let queue = Some(&*receipt.queue);
        self.writer.store(record, queue, *deliveries, &self.failure, dead_letters).await
    }
}
