//! Dead letters: events that a service failed to process. They are kept with the reason until they
//! are settled, by redriving or discarding them.
//!
//! A dead letter is an ordinary record in a topic. It has the event's own key, value and headers,
//! plus headers that describe its origin and the error ([`letter`]). One consumer group records
//! which dead letters are settled ([`quipu_types::dead_letters`]).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use quipu_client::framework::leaders;
use quipu_client::{
    Admin, Client, Codec, Delivery, End, Error, GroupOffset, NewRecord, OutOfRange, Producer,
    Reader, Record, Result, Start, TopicPartition, framework,
};
use quipu_types::ErrorCode;
use quipu_types::dead_letters::{GROUP, Settled, TOPIC_SUFFIX};
use quipu_types::limits::OFFSET_METADATA_BYTES_MAX;
use serde::Serialize;

mod failure;
mod letter;
mod readers;
mod writer;

pub use failure::Failure;
pub use letter::{DeadLetter, REDRIVE_GROUP, REDRIVE_ORIGIN, is_for_others, is_letter};
pub(crate) use letter::{placeholder, redrives};
pub use readers::{Readers, Unread};
pub use writer::{DeadLetterWriter, topic_of};
pub(crate) use writer::{FailureDetails, RENEWALS_PER_LOCK};

/// Number of open dead letters that are copied to the end of their partition at a time.
const MOVED_AT_ONCE: usize = 1_000;

/// Lists, redrives and discards dead letters. Create one with [`DeadLetters::new`].
///
/// Settled dead letters are no longer open, but stay in their topic until retention removes them.
/// Two clients that concurrently settle dead letters of one partition may undo each other's work.
/// In that case a settled dead letter becomes open again, but no dead letter is lost.
///
/// The settled state is stored as a committed offset and a limited number of settled ranges above
/// it. If more ranges would be needed, the open dead letters between the ranges are copied to the
/// end of their partition and get new offsets.
///
/// ```no_run
/// # async fn example(client: quipu_client::Client) -> quipu_client::Result<()> {
/// let dead_letters = quipu_worker::DeadLetters::new(&client);
/// let mut open = dead_letters.open("fees.dlq").await?;
/// while let Some(letter) = open.next().await {
///     let letter = letter?;
///     println!("{:?}: {}", letter.record.offset, letter.error.as_deref().unwrap_or("?"));
///     dead_letters.redrive(&[letter], None).await?;
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct DeadLetters {
    client: Client,
    sources: BTreeSet<String>,
}

/// A dead-letter topic. Field names are those of the CLI's JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct DeadLetterTopic {
    /// Its name.
    pub topic: String,
    /// Number of dead letters that are not settled.
    pub open: u64,
    /// Number of dead letters in the topic, including settled dead letters.
    pub kept: u64,
}

/// The group or queue that is to handle a redriven event. Other readers of the topic see the event
/// too: only [`crate::Worker`]s and queues skip events that are meant for others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Audience<'a> {
    /// The group that dead-lettered the event.
    #[default]
    OwnGroup,
    /// The given group, for example because the service has been renamed.
    Group(&'a str),
    /// All groups that read the topic.
    AllGroups,
    /// All groups that read the given topic. The event is sent there instead of to its original
    /// topic.
    Topic(&'a str),
}

/// Not all dead letters were redriven.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{error}")]
pub struct RedriveError {
    /// Number of dead letters that were redriven and settled.
    pub settled: usize,
    /// The error of the first dead letter that failed.
    pub error: Error,
}

/// The open dead letters of a topic, up to the topic's end at the time it was opened.
#[derive(Debug)]
pub struct OpenLetters {
    reader: Reader,
    settled: BTreeMap<u32, Settled>,
}

impl DeadLetters {
    /// Creates a handle to the dead letters of the client's cluster. Dead letters are events that
    /// services failed to process.
    #[must_use]
    pub fn new(client: &Client) -> Self {
        Self { client: client.clone(), sources: BTreeSet::new() }
    }

    /// Allows redriving the dead letters that name one of these topics as their source. Any writer of
    /// a dead-letter topic can forge that name, so by default only `T` is accepted in `T.dlq`, and
    /// no source in a topic with another name. Every consumer of `T` can write to `T.dlq`, so if the
    /// cluster enforces access rules, `T` must by default also still have the same event.
    #[must_use]
    pub fn sources(self, topics: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self { sources: topics.into_iter().map(Into::into).collect(), ..self }
    }

    /// All topics that have or had dead letters.
    ///
    /// # Errors
    /// If no node responds. `LEADER_UNKNOWN` if a count would be incomplete, because the leader
    /// of a partition is unknown or does not respond.
    pub async fn topics(&self) -> Result<Vec<DeadLetterTopic>> {
        let admin = self.client.admin();
        let mut topics: BTreeMap<Arc<str>, BTreeMap<u32, Settled>> = BTreeMap::new();
        for (name, stored) in stored(&admin).await? {
            topics.entry(name.topic).or_default().insert(name.partition, settled_by(&stored));
        }

        let mut found = Vec::new();
        for (topic, settled) in topics {
            let partitions = match Box::pin(bounds(&admin, &topic)).await {
                // The topic was just deleted.
                Err(error) if error.is_not_found() => continue,
                partitions => partitions?,
            };

            let mut open = 0;
            let mut kept = 0;
            for (index, Range { start, end }) in partitions {
                let settled = settled.get(&index).cloned().unwrap_or_default();
                open += settled.count_open(start, end);
                kept += end.saturating_sub(start);
            }
            found.push(DeadLetterTopic { topic: topic.to_string(), open, kept });
        }
        Ok(found)
    }

    /// The unsettled dead letters of a topic, oldest first within each partition.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`.
    pub async fn open(&self, topic: &str) -> Result<OpenLetters> {
        let settled = self.settled(topic).await?;
        let reader = self.client.replay(topic).open().await?;
        Ok(OpenLetters { reader, settled })
    }

    /// Republishes dead letters as their original events, and settles them once the events are
    /// stored. By default each event is sent to its original topic, for the group that
    /// dead-lettered it. If `to` is given, the events are sent to that topic, for all of its
    /// consumers.
    ///
    /// # Errors
    /// As [`Self::redrive_for`].
    pub async fn redrive(&self, letters: &[DeadLetter], to: Option<&str>) -> Result<()> {
        let audience = to.map_or(Audience::OwnGroup, Audience::Topic);
        self.redrive_for(letters, audience).await.map_err(|failed| failed.error)
    }

    /// Republishes dead letters as their original events, and settles them once the events are
    /// stored.
    ///
    /// The redriven events get the current time as their timestamp, so that retention keeps them
    /// until they are read. [`Record::happened_at`] returns their original time. They may exceed
    /// their topic's `max-batch-bytes` by the size of the added headers.
    ///
    /// # Errors
    /// Before anything is sent: `UNKNOWN_GROUP` if the group does not exist or does not read the
    /// topic, because the events would not be handled. [`Error::Invalid`] for a dead letter whose
    /// source topic is unknown or compacted, or is not accepted (see [`Self::sources`]), unless
    /// `audience` names a topic. `DENIED` if the caller may not settle dead letters, or read their source
    /// to compare them.
    ///
    /// A dead letter that could not be sent stays open, and the dead letters that were sent are
    /// settled. If settling fails, some dead letters may have been sent but still be open.
    /// Redriving those again duplicates their events.
    pub async fn redrive_for(
        &self,
        letters: &[DeadLetter],
        audience: Audience<'_>,
    ) -> Result<(), RedriveError> {
        let none = |error| RedriveError { settled: 0, error };
        letters.iter().try_for_each(|letter| letter.target(audience).map(drop)).map_err(none)?;
        self.check_readers(letters, audience).await.map_err(none)?;
        self.check_compacted(letters, audience).await.map_err(none)?;
        self.check_may_settle().await.map_err(none)?;
        self.with_settled(&letters.iter().collect::<Vec<_>>()).await.map_err(none)?;

        let (sent, failed) = self.send(letters, audience).await.map_err(none)?;
        self.settle(&sent).await.map_err(none)?;
        failed.map_or(Ok(()), |error| Err(RedriveError { settled: sent.len(), error }))
    }

    /// Whether the source that a dead letter names may be read and written on its behalf. Any writer
    /// of a dead-letter topic chooses that name, and must not reach another topic with it.
    fn trusts(&self, letter: &DeadLetter) -> bool {
        letter.topic.as_deref().is_none_or(|source| {
            letter.record.topic.strip_suffix(TOPIC_SUFFIX) == Some(source)
                || self.sources.contains(source)
        })
    }

    /// Publishes the events of dead letters. Returns the dead letters whose events are stored, and
    /// the first failure.
    async fn send<'a>(
        &self,
        letters: &'a [DeadLetter],
        audience: Audience<'_>,
    ) -> Result<(Vec<&'a DeadLetter>, Option<Error>)> {
        // A redriven event may exceed its topic's limit only in an uncompressed batch.
        let producer = self.client.producer().compression(Codec::None).build()?;
        let mut deliveries: Vec<(&DeadLetter, Delivery)> = Vec::new();
        let mut failed = None;
        for letter in letters {
            match Box::pin(self.enqueue(&producer, letter, audience)).await {
                Ok(delivery) => deliveries.push((letter, delivery)),
                Err(error) => {
                    failed = Some(error);
                    break;
                }
            }
        }

        let mut sent = Vec::new();
        for (letter, delivery) in deliveries {
            match delivery.await {
                Ok(_) => sent.push(letter),
                Err(error) => failed = Some(failed.unwrap_or(error)),
            }
        }
        Ok((sent, failed))
    }

    async fn enqueue(
        &self,
        producer: &Producer,
        letter: &DeadLetter,
        audience: Audience<'_>,
    ) -> Result<Delivery> {
        let Record { topic, partition, offset, .. } = &letter.record;
        let event = if letter.has_event() {
            letter.event(audience)?
        } else if let Some(whole) = self.with_event(letter).await? {
            whole.event(audience)?
        } else {
            return Err(Error::invalid(format!(
                "{topic}/{partition}@{offset} has only the location of its event, which was too \
                 large for a dead letter, and the event is no longer there: discard it"
            )));
        };

        let enqueued = producer.enqueue(event).await;
        if let Err(Error::TooLarge(error)) = &enqueued {
            let text = format!(
                "the event of {topic}/{partition}@{offset} has {} bytes with the headers of a \
                 redrive, and topic {:?} accepts {}: raise its max-batch-bytes, up to 8MiB",
                error.actual, error.topic, error.limit
            );
            return Err(Error::local(ErrorCode::RecordTooLarge, text));
        }
        enqueued
    }

    /// Whether a redrive would find the dead letter's event. An event that was too large for its
    /// dead letter is looked up in its topic, if that is an accepted [source](Self::sources).
    /// Cancel-safe.
    ///
    /// # Errors
    /// If that topic cannot be read.
    pub async fn finds_event(&self, letter: &DeadLetter) -> Result<bool> {
        let is_looked_up = !letter.has_event() && self.trusts(letter);
        Ok(letter.can_be_redriven()
            && (!is_looked_up || Box::pin(self.with_event(letter)).await?.is_some()))
    }

    /// Reads the event of a dead letter that has only its location. Returns `None` if the event is
    /// no longer there.
    async fn with_event(&self, letter: &DeadLetter) -> Result<Option<DeadLetter>> {
        Ok(self.original(letter).await?.and_then(|event| letter.with_event(&event)))
    }

    /// The record at the location that a dead letter names, if there is one.
    async fn original(&self, letter: &DeadLetter) -> Result<Option<Record>> {
        let (Some(topic), Some(partition), Some(offset)) =
            (&letter.topic, letter.partition, letter.offset)
        else {
            return Ok(None);
        };

        let event = async {
            if partition >= framework::topic(&self.client, topic).await?.partitions() {
                return Ok(None);
            }
            let replay = self.client.replay(topic).partitions([partition]).fetch_bytes(1);
            // With an offset as its end, the reader would wait in a topic that was created again.
            let mut reader = replay.from(Start::Offset(offset)).buffer_bytes(1).open().await?;
            let first = reader.next().await.transpose();
            first.map(|record| record.filter(|it| it.offset == offset))
        };
        match event.await {
            Err(Error::OffsetOutOfRange(_) | Error::Undecodable(_)) => Ok(None),
            Err(error) if error.is_not_found() => Ok(None),
            event => event,
        }
    }

    /// Settles dead letters without sending them.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the records are not from a dead-letter topic. Nothing is settled in
    /// that case.
    pub async fn discard(&self, letters: &[DeadLetter]) -> Result<()> {
        self.settle(&letters.iter().collect::<Vec<_>>()).await
    }

    /// Settles the erased dead letters of these topics and the offsets that a restore has skipped,
    /// which would otherwise count as open. Other topics than dead-letter topics are ignored.
    ///
    /// # Errors
    /// As [`Self::open`] and [`Self::discard`].
    pub async fn settle_erased(&self, topics: &[String]) -> Result<()> {
        let admin = self.client.admin();
        let known: BTreeSet<_> = stored(&admin).await?.into_keys().map(|it| it.topic).collect();
        for topic in topics.iter().filter(|it| known.contains(it.as_str())) {
            let before = self.settled(topic).await?;
            for (index, Range { start, end }) in Box::pin(bounds(&admin, topic)).await? {
                let place = TopicPartition::new(Arc::<str>::from(topic.as_str()), index);
                let from = before.get(&index).map_or(0, Settled::first_open).max(start);
                let gaps =
                    if from < end { self.gaps(&place, from, end).await? } else { Vec::new() };
                if gaps.is_empty() {
                    continue;
                }

                let settled = self.settled(topic).await?.remove(&index);
                let settled = with_gaps(&settled.unwrap_or_default(), &gaps);
                Box::pin(self.store(BTreeMap::from([(place, settled)]))).await?;
            }
        }
        Ok(())
    }

    /// The offsets from `next` on that have no record, up to the first record at or after `last`, the
    /// first undecodable batch, or the end.
    async fn gaps(
        &self,
        place: &TopicPartition,
        mut next: u64,
        last: u64,
    ) -> Result<Vec<Range<u64>>> {
        let mut gaps = Vec::new();
        if next > last {
            return Ok(gaps);
        }

        let replay = self.client.replay(&place.topic).partitions([place.partition]);
        let replay = replay.from(Start::Offset(next)).fetch_bytes(64 << 10).buffer_bytes(1);
        let mut reader = Box::pin(replay.open()).await?;
        let end = reader.ends().into_values().flatten().next().unwrap_or(0);

        while next < end && next <= last {
            let offset = match reader.next().await {
                Some(Err(Error::Undecodable(_))) => break,
                Some(record) => record?.offset,
                None => end,
            };
            if next < offset {
                gaps.push(next..offset);
            }
            next = offset + 1;
        }
        Ok(gaps)
    }

    /// Returns a checker that determines whether the event of a dead letter would be handled if it
    /// were redriven.
    #[must_use]
    pub fn readers<'a>(&self, audience: Audience<'a>) -> Readers<'a> {
        Readers::new(self.clone(), audience)
    }

    /// Rejects a redrive to a compacted topic, where the old event would replace the newest event
    /// with the same key. Naming the topic explicitly overrides this check.
    async fn check_compacted(&self, letters: &[DeadLetter], audience: Audience<'_>) -> Result<()> {
        if let Audience::Topic(_) = audience {
            return Ok(());
        }

        let topics: BTreeSet<&Arc<str>> =
            letters.iter().filter_map(|letter| letter.topic.as_ref()).collect();
        for topic in topics {
            if framework::topic(&self.client, topic).await?.requires_keys {
                return Err(Error::invalid(format!(
                    "topic {topic:?} is compacted: an event that is sent again would replace the \
                     newest one of its key. Send it to another topic, or name this topic \
                     explicitly to send it anyway"
                )));
            }
        }
        Ok(())
    }

    /// Commits no position. A caller that could send events but not settle them would duplicate them.
    async fn check_may_settle(&self) -> Result<()> {
        self.client.admin().commit_offsets(GROUP, Vec::<(String, u32, u64)>::new()).await
    }

    /// Checks that each dead letter has an accepted source, and a group that will read its event.
    async fn check_readers(&self, letters: &[DeadLetter], audience: Audience<'_>) -> Result<()> {
        let mut readers = self.readers(audience);
        for letter in letters {
            match readers.why_unread(letter).await? {
                Some(unread @ (Unread::OtherSource { .. } | Unread::NotInSource { .. })) => {
                    return Err(Error::invalid(format!(
                        "{unread}: check the event, and then accept its source or discard it"
                    )));
                }
                Some(unread @ Unread::NoGroup { .. }) => {
                    let text = format!(
                        "{unread}: no consumer would handle these events, so their dead letters \
                         stay open; specify another group, or all groups"
                    );
                    return Err(Error::local(ErrorCode::UnknownGroup, text));
                }
                // A group without members is accepted, because it reads the events later.
                Some(Unread::NoMembers { .. }) | None => {}
            }
        }
        Ok(())
    }

    async fn settle(&self, letters: &[&DeadLetter]) -> Result<()> {
        let mut partitions = self.with_settled(letters).await?;
        // The markers and aborted records around the dead letters would otherwise count as open.
        for (place, settled) in &mut partitions {
            let records = letters.iter().map(|it| &it.record);
            let own =
                records.filter(|it| it.topic == place.topic && it.partition == place.partition);
            let offsets = own.map(|it| it.offset);
            let first = offsets.clone().min().unwrap_or(0);
            let after = offsets.max().unwrap_or(0).saturating_add(1);

            let open = settled.first_open();
            let mut spans = Vec::new();
            if open < first {
                spans.push((open, open));
            }
            spans.push((first, after));

            for (from, last) in spans {
                // A failure must not leave redriven dead letters open.
                let gaps = Box::pin(self.gaps(place, from, last)).await.unwrap_or_default();
                *settled = with_gaps(settled, &gaps);
            }
        }

        self.store(partitions).await
    }

    async fn store(&self, partitions: BTreeMap<TopicPartition, Settled>) -> Result<()> {
        let mut positions = Vec::new();
        for (place, mut settled) in partitions {
            if settled.text().len() > OFFSET_METADATA_BYTES_MAX {
                settled = self.move_open(&place, settled).await?;
            }
            positions.push((place, settled.first_open(), settled.text()));
        }
        framework::store_offsets(&self.client, GROUP, positions).await
    }

    /// The settled state of each partition after these dead letters are settled too.
    ///
    /// # Errors
    /// [`Error::Invalid`] for records that are not from a dead-letter topic.
    async fn with_settled(
        &self,
        letters: &[&DeadLetter],
    ) -> Result<BTreeMap<TopicPartition, Settled>> {
        let stored = stored(&self.client.admin()).await?;
        // Dead letters from other systems are in topics that are not registered as dead-letter
        // topics. Accept such a topic if any of the records names its source topic.
        let are_letters = letters.iter().any(|letter| letter.topic.is_some());

        let mut settled = BTreeMap::new();
        for DeadLetter { record, .. } in letters {
            let topic = &record.topic;
            if !are_letters && stored.keys().all(|known| known.topic != *topic) {
                return Err(Error::invalid(format!("{topic} is not a dead-letter topic")));
            }
            let place = TopicPartition::new(Arc::clone(topic), record.partition);
            let known = || stored.get(&place).map(settled_by).unwrap_or_default();
            settled.entry(place.clone()).or_insert_with(known).settle(record.offset);
        }
        Ok(settled)
    }

    /// Copies the open dead letters that are between settled ranges to the end of their partition.
    /// Everything up to the last settled dead letter then counts as settled.
    async fn move_open(&self, place: &TopicPartition, settled: Settled) -> Result<Settled> {
        let partition = place.partition;
        let end = settled.end();
        let between = self.client.replay(&place.topic).partitions([partition]);
        let between = between.from(Start::Offset(settled.first_open())).until(End::Offset(end));
        // Retention may have removed the first of these dead letters.
        let reader = between.on_out_of_range(OutOfRange::Earliest).open().await?;
        let mut open = OpenLetters { reader, settled: BTreeMap::from([(partition, settled)]) };

        let producer = producer(&self.client)?;
        loop {
            let mut moved = Vec::new();
            while moved.len() < MOVED_AT_ONCE
                && let Some(letter) = open.next().await
            {
                let Record { topic, timestamp, key, value, headers, .. } = letter?.record;
                let partition = Some(partition);
                let timestamp = Some(timestamp);
                let letter = NewRecord { topic, partition, key, value, headers, timestamp };
                moved.push(producer.enqueue(letter).await?);
            }
            if moved.is_empty() {
                return Ok(Settled::new(end, ""));
            }
            futures::future::try_join_all(moved).await?;
        }
    }

    async fn settled(&self, topic: &str) -> Result<BTreeMap<u32, Settled>> {
        let stored = stored(&self.client.admin()).await?.into_iter();
        let of_topic = stored.filter(|(name, _)| &*name.topic == topic);
        Ok(of_topic.map(|(name, stored)| (name.partition, settled_by(&stored))).collect())
    }
}

impl OpenLetters {
    /// Returns the next dead letter, or `None` after the last. Cancel-safe: dropping the future
    /// loses nothing.
    pub async fn next(&mut self) -> Option<Result<DeadLetter>> {
        loop {
            let record = match self.reader.next().await? {
                Ok(record) => record,
                Err(error) => return Some(Err(error)),
            };
            let settled = self.settled.get(&record.partition);
            if !settled.is_some_and(|settled| settled.is_settled(record.offset)) {
                return Some(Ok(DeadLetter::read(record)));
            }
        }
    }
}

/// The stored settled state of all dead-letter topics.
async fn stored(admin: &Admin) -> Result<BTreeMap<TopicPartition, GroupOffset>> {
    match admin.fetch_offsets(GROUP).await {
        Err(error) if error.is_not_found() => Ok(BTreeMap::new()),
        stored => stored,
    }
}

/// The offsets that each partition of a topic retains.
async fn bounds(admin: &Admin, topic: &str) -> Result<BTreeMap<u32, Range<u64>>> {
    let mut topics = [admin.describe_topic(topic).await?];
    leaders::complete_topics(admin, &mut topics).await;

    let mut bounds = BTreeMap::new();
    for it in &topics[0].partitions {
        let (Some(start), Some(end)) = (it.log_start, it.high_watermark) else {
            // A leader has no figures for a topic that was deleted meanwhile. Report that instead.
            admin.describe_topic(topic).await?;
            let text = format!(
                "cannot count the dead letters of {topic}/{}, because no leader responds: run \
                 `quipu doctor`",
                it.index
            );
            return Err(Error::local(ErrorCode::LeaderUnknown, text));
        };
        bounds.insert(it.index, start..end);
    }
    Ok(bounds)
}

/// Settles whole ranges, because the gap after a restore can have billions of offsets.
fn with_gaps(settled: &Settled, gaps: &[Range<u64>]) -> Settled {
    let gaps = gaps.iter().map(|gap| format!("{}-{}", gap.start, gap.end - 1));
    Settled::new(settled.first_open(), &Vec::from_iter(gaps.chain([settled.text()])).join(","))
}

fn settled_by(stored: &GroupOffset) -> Settled {
    Settled::new(stored.offset, &stored.metadata)
}

/// A producer with a buffer of its own.
fn producer(client: &Client) -> Result<Producer> {
    client.producer().build()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_of_any_length_is_settled_at_once() {
        let settled = with_gaps(&Settled::new(1, "3"), &[1..2, 5..4_000_000_000]);
        assert_eq!((settled.first_open(), settled.text().as_str()), (2, "3,5-3999999999"));
    }
}
