//! Copies the matching records of an extent to another topic, in steps. At least once: a step that
//! failed may have stored some of its copies.

use quipu_client::{Client, Error, NewRecord, Producer, Record, Result, framework};
use quipu_types::dead_letters::origin;
use quipu_types::queue::{DUE_HEADER, TICKET_HEADER};
use quipu_types::stream::{DELETED_HEADER, STORE_HEADERS};
use tokio::time::Instant;

use crate::decode::Decoder;
use crate::extent::Extent;
use crate::filter::{Content, Filter};
use crate::scan::STEP_TIME;

/// The header with the position of a copy's original, such as `fees/3@17`.
pub const HEADER: &str = "quipu-replay";
/// Maximum number of copies in a step.
const STEP_RECORDS: usize = 500;
/// With a filter, a read takes this many more records than are wanted, because some will not match.
const READ_AHEAD_RECORDS: usize = 4 * STEP_RECORDS;

/// A replay in progress.
#[derive(Clone)]
pub struct Replay {
    /// What remains. After a step has failed, continue with the starts from before that step.
    pub extent: Extent,
    /// Whether delayed records are copied, although they may be cancelled. Otherwise a step fails.
    pub allows_delayed: bool,
    filter: Filter,
    decoder: Decoder,
    target: std::sync::Arc<framework::Topic>,
}

impl Replay {
    /// Fails if the target is missing, the source, or a store.
    pub async fn new(
        client: &Client,
        decoder: Decoder,
        extent: Extent,
        filter: Filter,
        target: &str,
    ) -> Result<Self> {
        let target = framework::current_topic(client, target).await?;
        if target.name == extent.topic {
            return Err(Error::invalid(format!(
                "topic {:?} is both source and target: choose another target, or reset a group to make it read the events again",
                target.name
            )));
        }
        if target.is_store {
            return Err(Error::invalid(format!(
                "topic {:?} is a store, whose streams must not get copies: choose a plain topic",
                target.name
            )));
        }

        Ok(Self { extent, allows_delayed: false, filter, decoder, target })
    }

    /// Passes over the next records, and returns how many of them would be copied.
    pub async fn count(&mut self) -> Result<u64> {
        let started_at = Instant::now();
        let mut count = 0;
        while !self.extent.is_empty() && started_at.elapsed() < STEP_TIME {
            let records = self.take_matches(usize::MAX, started_at).await?;
            self.check_delays(&records)?;
            count += records.len() as u64;
        }
        Ok(count)
    }

    /// Copies the next records, and returns their number once they are stored.
    pub async fn copy(&mut self, producer: &Producer) -> Result<u64> {
        let started_at = Instant::now();
        let mut deliveries = Vec::new();
        while !self.extent.is_empty()
            && deliveries.len() < STEP_RECORDS
            && started_at.elapsed() < STEP_TIME
        {
            let before = self.extent.clone();
            let records = self.take_matches(STEP_RECORDS - deliveries.len(), started_at).await?;
            if let Err(error) = self.check_delays(&records) {
                if deliveries.is_empty() {
                    return Err(error);
                }
                // Let the next step fail, so that resuming repeats no copy.
                self.extent = before;
                break;
            }

            for record in records {
                deliveries.push(producer.enqueue(self.copy_of(record)).await?);
            }
        }
        Ok(futures::future::try_join_all(deliveries).await?.len() as u64)
    }

    fn check_delays(&self, records: &[Record]) -> Result<()> {
        match records.iter().find(|it| it.header_text(DUE_HEADER).is_some()) {
            Some(record) if !self.allows_delayed => Err(Error::invalid(format!(
                "{} is a delayed event, and the queues of {} would deliver its copy even if it is \
                 cancelled: to accept that, add --delayed, or tick the box in the console",
                origin(&record.topic, record.partition, record.offset),
                self.target.name
            ))),
            _ => Ok(()),
        }
    }

    async fn take_matches(&mut self, count: usize, started_at: Instant) -> Result<Vec<Record>> {
        if self.filter.is_empty() {
            return self.extent.take(count).await;
        }

        let records = self.extent.take(count.saturating_add(READ_AHEAD_RECORDS)).await?;
        let schemas = self.decoder.resolve(&records).await;

        let mut matches = Vec::new();
        for record in records {
            let partition = record.partition;
            let next_offset = record.offset + 1;
            if self.filter.selects(&Content::new(&record, &schemas))? {
                matches.push(record);
            }
            if matches.len() == count || started_at.elapsed() >= 2 * STEP_TIME {
                // Return the records that were not examined to the extent.
                if let Some(range) = self.extent.ranges.get_mut(&partition) {
                    range.start = next_offset;
                }
                break;
            }
            tokio::task::coop::consume_budget().await;
        }
        Ok(matches)
    }

    /// A copy gets the current time, so that retention keeps it until it is read.
    fn copy_of(&self, record: Record) -> NewRecord {
        let Record { topic, partition, offset, key, value, mut headers, .. } = record;
        let origin = origin(&topic, partition, offset);
        headers.retain(|header| ![HEADER, DELETED_HEADER].contains(&header.key()));
        headers.retain(|header| !STORE_HEADERS.contains(&header.key()));
        // Records without a key keep their order only if they stay together. A delayed record has
        // no order, and must be where its ticket cancels it.
        let is_hashed = key.is_some() || headers.iter().any(|it| it.key() == TICKET_HEADER);
        let partition = if is_hashed { None } else { Some(partition % self.target.partitions()) };
        let topic = self.target.name.clone();
        NewRecord { topic, partition, key, value, headers, timestamp: None }.header(HEADER, origin)
    }
}
