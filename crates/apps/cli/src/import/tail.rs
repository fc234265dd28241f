//! Finds the records that were in flight when an import stopped, and that the topic has stored.
//!
//! A record counts only if a producer of this import wrote it, and all earlier ones of its partition
//! were found before it. Sending the others again therefore keeps the order.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use quipu_client::{Client, Error, NewRecord, OutOfRange, Record, TimestampMs, partition_for_key};
use quipu_insight::extent::hidden_offsets;
use quipu_types::ProducerId;
use quipu_types::record::RecordHeader;

use super::order::hash;
use super::progress::ProgressFile;
use super::target::Target;
use crate::output;

/// Records whose order in the topic is known.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Sequence {
    Partition(u32),
    /// The records with this content for which the producer chooses any partition.
    Content(u64),
}

struct Expected {
    line: u64,
    content: u64,
    /// `None` if the producer or the leader sets it.
    timestamp: Option<TimestampMs>,
}

#[derive(Default)]
pub(super) struct Tail {
    expected: BTreeMap<Sequence, VecDeque<Expected>>,
    /// The partition and the offset of each line that is stored.
    pub(super) found: BTreeMap<u64, (u32, u64)>,
    /// How many of the other lines may be stored too.
    pub(super) repeated_max: u64,
    /// Whether records in flight may be stored after the search, because they could not be fenced.
    may_grow: bool,
}

impl Tail {
    /// Adds the next record that was in flight.
    pub(super) fn push(&mut self, line: u64, record: &NewRecord, target: &Target) {
        let content = content_hash(record.key.as_ref(), record.value.as_ref(), &record.headers);
        let sequence = match (record.partition, &record.key) {
            (Some(index), _) => Sequence::Partition(index),
            (None, Some(key)) => Sequence::Partition(partition_for_key(key, target.partitions)),
            (None, None) if target.partitions == 1 => Sequence::Partition(0),
            (None, None) => Sequence::Content(content),
        };
        let timestamp = record.timestamp.filter(|_| target.keeps_times);
        self.expected.entry(sequence).or_default().push_back(Expected { line, content, timestamp });
        self.repeated_max += 1;
    }

    /// Fences the producer of the last run, so that none of its records is stored after the search.
    /// That run has dealt with the one before it.
    pub(super) async fn fence(
        &mut self,
        client: &Client,
        target: &Target,
        progress: &ProgressFile,
    ) -> Result<(), Error> {
        self.may_grow = true;
        let Some(&id) = progress.producers.last() else { return Ok(()) };

        match Box::pin(client.producer().fence(ProducerId::new(id), &target.name)).await {
            Ok(()) => self.may_grow = false,
            Err(error) if error.is_denied() => output::note(&format!(
                "note: only the user of the last run can stop its records in flight: {error}"
            )),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Reads the tails of the partitions.
    pub(super) async fn search(
        &mut self,
        client: &Client,
        target: &Target,
        progress: &ProgressFile,
    ) -> Result<(), Error> {
        if self.expected.is_empty() || progress.tail_starts.is_empty() {
            return Ok(());
        }
        match Box::pin(self.read(client, target, progress)).await {
            Err(error) if error.is_denied() => {
                output::note(&format!("note: cannot check which records are stored: {error}"));
                Ok(())
            }
            result => result,
        }
    }

    async fn read(
        &mut self,
        client: &Client,
        target: &Target,
        progress: &ProgressFile,
    ) -> Result<(), Error> {
        let topic = target.name.as_str();
        let starts = &progress.tail_starts;
        let is_hidden = Box::pin(hidden_offsets(client, topic, &[])).await? > 0;
        if is_hidden {
            output::note("note: an open transaction hides the end of the topic until it ends");
        }

        let replay = client.replay(topic).partitions(starts.keys().copied());
        let replay = replay.start_offsets(starts.clone()).on_out_of_range(OutOfRange::Earliest);
        let mut reader = replay.open().await?;

        let mut out_of_order = 0;
        while let Some(record) = reader.next().await {
            let record = match record {
                // An import writes no such batch.
                Err(Error::Undecodable(_)) => continue,
                record => record?,
            };
            let is_own =
                reader.last_producer().is_some_and(|id| progress.producers.contains(&id.get()));
            if is_own && (record.offset < starts[&record.partition] || !self.take(&record)) {
                out_of_order += 1;
            }
        }

        if !is_hidden && !self.may_grow && starts.len() == target.partitions as usize {
            self.repeated_max = self.repeated_max.min(out_of_order);
        }
        Ok(())
    }

    /// Returns whether the record was the next of a sequence.
    fn take(&mut self, record: &Record) -> bool {
        let content = content_hash(record.key.as_ref(), record.value.as_ref(), &record.headers);
        for sequence in [Sequence::Partition(record.partition), Sequence::Content(content)] {
            let Some(queue) = self.expected.get_mut(&sequence) else { continue };
            let Some(next) = queue.front() else { continue };
            if next.content == content && next.timestamp.is_none_or(|it| it == record.timestamp) {
                self.found.insert(next.line, (record.partition, record.offset));
                self.repeated_max -= 1;
                queue.pop_front();
                return true;
            }
        }
        false
    }
}

fn content_hash(key: Option<&Bytes>, value: Option<&Bytes>, headers: &[RecordHeader]) -> u64 {
    headers.iter().fold(hash((key, value)), |sum, it| hash((sum, it.key(), it.value())))
}
