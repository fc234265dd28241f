//! Replays old records with the client library. During an outage of the bucket, the library must
//! wait at its position: it may neither skip the records nor report the end of the partition.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result};
use quipu_client::{Client, Reader, Record, Start};
use quipu_runtime::Rng;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::payload;
use super::place::{EVENTS, WorkloadPartition};
use super::refusal::of_client;
use crate::history::{Batch, Call, Outcome, Polled, Session};

/// The pause before each replay, and the longest duration of a poll.
const PACE: Duration = Duration::from_millis(500);
/// The most records that one replay reads.
const RECORDS_MAX: u64 = 10;

#[derive(Debug)]
pub(super) struct Replayer {
    pub(super) session: Session,
    pub(super) client: Client,
    pub(super) rng: Rng,
    /// The end of each partition at its last replay.
    pub(super) ends: BTreeMap<u32, u64>,
}

impl Replayer {
    /// Replays until it is stopped.
    pub(super) async fn run(mut self, mut stop: watch::Receiver<bool>) -> Result<()> {
        loop {
            tokio::select! {
                biased;
                _ = stop.changed() => return Ok(()),
                result = Box::pin(self.replay()) => result?,
            }
        }
    }

    /// Reads from a random offset of a random partition.
    async fn replay(&mut self) -> Result<()> {
        sleep(PACE).await;
        let index = u32::try_from(self.rng.below(EVENTS.partitions.into()))?;
        let known_end = self.ends.get(&index).copied().unwrap_or_default();
        let from = self.rng.below(known_end + 1);

        let replay = self.client.replay(EVENTS.name).partitions([index]).from(Start::Offset(from));
        let Ok(mut reader) = replay.open().await else { return Ok(()) };
        let Some(end) = reader.ends().remove(&index).flatten() else { return Ok(()) };
        self.ends.insert(index, end);

        let place = WorkloadPartition::new(EVENTS.name, index);
        let mut position = Some(from);
        while let Some(offset) = position
            && offset < end.min(from + RECORDS_MAX)
        {
            position = self.poll(&mut reader, &place, offset).await?;
        }
        Ok(())
    }

    /// Waits briefly for the record at `offset`. Returns the next position, unless the reader failed.
    async fn poll(
        &self,
        reader: &mut Reader,
        place: &WorkloadPartition,
        offset: u64,
    ) -> Result<Option<u64>> {
        let id = self.session.invoke(Call::Poll { by: None, reads: vec![(place.name(), offset)] });
        let Ok(next) = timeout(PACE, reader.next()).await else {
            self.session.ok(id, Outcome::Polled { partitions: Vec::new() });
            return Ok(Some(offset));
        };

        match next.with_context(|| format!("a replay of {place:?} ended early, at {offset}"))? {
            Ok(record) => {
                self.session.ok(id, Outcome::Polled { partitions: vec![polled(place, &record)] });
                Ok(Some(record.offset + 1))
            }
            Err(error) => {
                self.session.failed(id, of_client(&error));
                Ok(None)
            }
        }
    }
}

fn polled(place: &WorkloadPartition, record: &Record) -> Polled {
    let value = payload::read(&record.key, &record.value, &record.headers, record.timestamp.get());
    let batch = Batch { offset: record.offset, producer: None, values: vec![value] };
    Polled { partition: place.name(), log_start: None, high_watermark: None, batches: vec![batch] }
}
