//! A range of offsets in each partition of a topic, and its bounds as tokens. A caller that keeps the
//! tokens can continue at any node.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quipu_client::framework::leaders::high_watermarks;
use quipu_client::{
    Client, Copies, Corrupt, End, Error, ErrorCode, OffsetAt, OffsetGaps, Record, Result, Start,
    TopicId, framework,
};

/// Maximum number of partitions of an extent, so that a token fits into a URL or a header.
pub const PARTITIONS_MAX: usize = 256;
/// How much one read may hold, beyond its last record.
pub const READ_BYTES_MAX: usize = 4 << 20;
/// How long a read waits for a partition's leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// A fetch requests this much for each wanted record, up to `FETCH_RECORDS_MAX` records.
const FETCH_BYTES_PER_RECORD: usize = 1 << 10;
const FETCH_RECORDS_MAX: usize = 1 << 10;
/// The length of a topic's id in a cursor.
const TOPIC_ID_DIGITS: usize = 32;
/// 2^64 divided by the golden ratio, for Fibonacci hashing.
const HASH_MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

/// An offset in each of some partitions. As text: `TOPIC_ID.PARTITION_OFFSET.…`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cursor {
    pub topic: TopicId,
    pub offsets: BTreeMap<u32, u64>,
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.topic.to_bytes()))?;
        for (partition, offset) in &self.offsets {
            write!(f, ".{partition}_{offset}")?;
        }
        Ok(())
    }
}

impl FromStr for Cursor {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        parse_cursor(text).ok_or("it is not a token: pass one from an earlier response, unchanged")
    }
}

fn parse_cursor(text: &str) -> Option<Cursor> {
    let (id, positions) = text.split_once('.')?;
    if id.len() != TOPIC_ID_DIGITS {
        return None;
    }
    let topic = TopicId::from_bytes(u128::from_str_radix(id, 16).ok()?.to_be_bytes());

    let mut offsets = BTreeMap::new();
    // With too many partitions, the last part contains a dot and is rejected.
    for position in positions.splitn(PARTITIONS_MAX, '.') {
        let (partition, offset) = position.split_once('_')?;
        // No offset is above `i64::MAX`.
        let offset = u64::try_from(offset.parse::<i64>().ok()?).ok()?;
        offsets.insert(partition.parse().ok()?, offset);
    }
    Some(Cursor { topic, offsets })
}

/// The offsets that remain to be read. A range may be empty, but its start is never above its end.
#[derive(Clone, Debug)]
pub struct Extent {
    client: Client,
    pub topic: Arc<str>,
    pub id: TopicId,
    pub ranges: BTreeMap<u32, Range<u64>>,
    gaps: BTreeMap<u32, OffsetGaps>,
    pub copies: Copies,
    /// The first undecodable batch that [`Self::take`] or a forward search has met in each partition.
    pub undecodable: BTreeMap<u32, Arc<Corrupt>>,
}

/// The result of one read of a partition.
pub(crate) struct Portion {
    pub(crate) records: Vec<Record>,
    pub(crate) next_offset: u64,
    pub(crate) first_undecodable: Option<Arc<Corrupt>>,
}

impl Extent {
    /// What these partitions hold now. An empty list means all of them.
    pub async fn of(client: &Client, topic: &str, partitions: &[u32]) -> Result<Self> {
        let metadata = framework::current_topic(client, topic).await?;
        let count =
            if partitions.is_empty() { metadata.partitions() as usize } else { partitions.len() };
        if count > PARTITIONS_MAX {
            return Err(Error::invalid(format!(
                "{count} partitions of topic {topic:?} are selected: select at most {PARTITIONS_MAX}"
            )));
        }

        let admin = client.admin();
        let at_end = client.reader(topic).partitions(partitions.to_vec()).from(Start::Latest);
        let ends = Box::pin(at_end.find_starts());
        let starts = Box::pin(admin.log_starts_and_gaps(topic, partitions));
        let (ends, starts) = futures::try_join!(ends, starts)?;

        let mut ranges = BTreeMap::new();
        let mut gaps = BTreeMap::new();
        for ((index, (start, partition_gaps)), end) in starts.into_iter().zip(ends.into_values()) {
            ranges.insert(index, start..end.max(start));
            gaps.insert(index, partition_gaps);
        }
        Ok(Self {
            client: client.clone(),
            topic: metadata.name.clone(),
            id: metadata.id,
            ranges,
            gaps,
            copies: Copies::None,
            undecodable: BTreeMap::new(),
        })
    }

    /// Also reads these redriven copies, if the topic is a store.
    #[must_use]
    pub fn with_copies(self, copies: Copies) -> Self {
        Self { copies, ..self }
    }

    pub fn starts(&self) -> Cursor {
        self.cursor(|_, range| range.start)
    }

    pub fn ends(&self) -> Cursor {
        self.cursor(|_, range| range.end)
    }

    fn cursor(&self, offset: impl Fn(u32, &Range<u64>) -> u64) -> Cursor {
        let offsets = self.ranges.iter().map(|(index, range)| (*index, offset(*index, range)));
        Cursor { topic: self.id, offsets: offsets.collect() }
    }

    /// The offsets of a partition that restores have left unused.
    pub fn gaps(&self, partition: u32) -> OffsetGaps {
        self.gaps.get(&partition).cloned().unwrap_or_default()
    }

    /// The number of used offsets, which exceeds the number of records after compaction.
    pub fn len(&self) -> u64 {
        self.ranges.iter().map(|(index, range)| self.gaps(*index).count(range.clone())).sum()
    }

    /// The number of used offsets from 0 up to a cursor.
    pub fn count_before(&self, cursor: &Cursor) -> u64 {
        cursor.offsets.iter().map(|(index, offset)| self.gaps(*index).count(0..*offset)).sum()
    }

    /// Whether no offset remains, not even in a gap.
    pub fn is_empty(&self) -> bool {
        self.ranges.values().all(|range| range.start == range.end)
    }

    /// Describes the batches of `undecodable` that are before the extent.
    pub fn skipped(&self) -> Vec<String> {
        let passed = self.undecodable.values().filter(|batch| {
            self.ranges.get(&batch.partition).is_some_and(|range| batch.offset < range.start)
        });
        passed.map(ToString::to_string).collect()
    }

    /// The offsets of a position. They may be outside the extent.
    pub async fn find(&self, at: Start) -> Result<Cursor> {
        if let Some(time) = at.timestamp(framework::wall()) {
            let admin = self.client.admin();
            let partitions = Vec::from_iter(self.ranges.keys().copied());
            let first_records =
                admin.list_offsets(&self.topic, &partitions, OffsetAt::Timestamp(time)).await?;
            return Ok(self.cursor(|index, range| match first_records.get(&index) {
                Some(Some(first)) => first.offset.clamp(range.start, range.end),
                _ => range.end,
            }));
        }

        Ok(self.cursor(|index, range| match at {
            Start::Offset(offset) => offset,
            Start::Last(count) => self.gaps(index).start_of_last(count, range.end).max(range.start),
            Start::Latest => range.end,
            Start::Earliest | Start::Timestamp(_) | Start::Ago(_) => range.start,
        }))
    }

    /// Keeps only what is between two positions.
    pub async fn narrow(&mut self, from: Start, until: End) -> Result<()> {
        let until = match until {
            End::Never | End::Latest => Start::Latest,
            End::Offset(offset) => Start::Offset(offset),
            End::Timestamp(time) => Start::Timestamp(time),
            End::Ago(age) => Start::Ago(age),
        };

        let from = self.find(from).await?;
        let until = self.find(until).await?;
        self.start_at(&from)?;
        self.end_at(&until)
    }

    /// Removes what is before the cursor, and returns how many offsets the cursor is below the extent.
    /// A partition that the cursor lacks was added later, and is kept whole.
    pub fn start_at(&mut self, cursor: &Cursor) -> Result<u64> {
        self.check_topic(cursor)?;
        let mut missed_count = 0;
        for (index, range) in &mut self.ranges {
            let offset = cursor.offsets.get(index).copied().unwrap_or(range.start);
            missed_count += self.gaps.get(index).map_or(0, |it| it.count(offset..range.start));
            range.start = offset.clamp(range.start, range.end);
        }
        Ok(missed_count)
    }

    /// A range ends at the first open transaction, so a valid cursor may be above its end. Such a
    /// range becomes an empty one at the cursor, unless the cursor is above the high watermark too.
    pub async fn pass_open_transactions(&mut self, cursor: &Cursor) -> Result<()> {
        let is_above_an_end = self.ranges.iter().any(|(index, range)| {
            cursor.offsets.get(index).is_some_and(|offset| *offset > range.end)
        });
        if !is_above_an_end {
            return Ok(());
        }

        let watermarks = high_watermarks(&self.client.admin(), &self.topic).await?;
        for (index, range) in &mut self.ranges {
            if let Some(&offset) = cursor.offsets.get(index)
                && let Some(&high_watermark) = watermarks.get(index)
                && offset > range.end
                && offset <= high_watermark
            {
                *range = offset..offset;
            }
        }
        Ok(())
    }

    /// Removes what is at or after the cursor, and the partitions that were added later.
    pub fn end_at(&mut self, cursor: &Cursor) -> Result<()> {
        self.check_topic(cursor)?;
        for (index, range) in &mut self.ranges {
            range.end = match cursor.offsets.get(index) {
                Some(&offset) => range.end.min(offset).max(range.start),
                None => range.start,
            };
        }
        Ok(())
    }

    fn check_topic(&self, cursor: &Cursor) -> Result<()> {
        if cursor.topic == self.id {
            return Ok(());
        }
        let text = format!(
            "the token is from another topic, or topic {:?} was restored or created again: start without it",
            self.topic
        );
        Err(Error::local(ErrorCode::UnknownTopicId, text))
    }

    /// Takes up to `count` records from the start of one partition. Returns no records if the
    /// offsets were compacted or the extent is empty.
    ///
    /// The partition depends on the offsets, so that the same cursor gives the same records, and a
    /// busy partition cannot starve the others.
    pub async fn take(&mut self, count: usize) -> Result<Vec<Record>> {
        let unread =
            Vec::from_iter(self.ranges.clone().into_iter().filter(|(_, range)| !range.is_empty()));
        if unread.is_empty() {
            return Ok(Vec::new());
        }

        let sum = unread.iter().fold(0, |sum: u64, (_, range)| sum.wrapping_add(range.start));
        let hash = (sum.wrapping_mul(HASH_MULTIPLIER) >> 48) as usize;
        let (partition, range) = &unread[hash % unread.len()];

        let portion = self.portion(*partition, range.clone(), count).await?;
        self.ranges.insert(*partition, portion.next_offset..range.end);
        if let Some(batch) = portion.first_undecodable {
            self.undecodable.entry(*partition).or_insert(batch);
        }
        Ok(portion.records)
    }

    /// Reads up to `count` records or [`READ_BYTES_MAX`]. Also returns the next offset to read.
    pub async fn read(
        &self,
        partition: u32,
        range: Range<u64>,
        count: usize,
    ) -> Result<(Vec<Record>, u64)> {
        let portion = self.portion(partition, range, count).await?;
        Ok((portion.records, portion.next_offset))
    }

    pub(crate) async fn portion(
        &self,
        partition: u32,
        range: Range<u64>,
        count: usize,
    ) -> Result<Portion> {
        let wanted_count = usize::try_from(range.end - range.start).unwrap_or(count).min(count);
        let builder = self
            .client
            .reader(&self.topic)
            .partitions([partition])
            .copies(self.copies.clone())
            .give_up_after(LEADER_TIMEOUT)
            .from(Start::Offset(range.start))
            .until(End::Offset(range.end))
            .buffer_bytes(1)
            .fetch_bytes(wanted_count.clamp(1, FETCH_RECORDS_MAX) * FETCH_BYTES_PER_RECORD);
        let mut reader = builder.open().await?;
        framework::check_topic(&self.client, &self.topic, self.id).await?;

        let mut records = Vec::new();
        let mut first_undecodable: Option<Arc<Corrupt>> = None;
        let mut bytes = 0;
        while let Some(record) = reader.next().await {
            let record = match record {
                // The reader has logged and counted the records that it skips.
                Err(Error::Undecodable(batch)) => {
                    first_undecodable.get_or_insert(batch);
                    continue;
                }
                record => record?,
            };
            bytes += size(&record);
            let next_offset = record.offset + 1;
            records.push(record);
            if records.len() >= count || bytes >= READ_BYTES_MAX {
                return Ok(Portion { records, next_offset, first_undecodable });
            }
        }
        Ok(Portion { records, next_offset: range.end, first_undecodable })
    }
}

/// The number of offsets in these partitions that cannot be read until an open transaction ends.
/// An empty list means all partitions. It needs no permission on the transaction.
pub async fn hidden_offsets(client: &Client, topic: &str, partitions: &[u32]) -> Result<u64> {
    let admin = client.admin();
    let list = |at| Box::pin(admin.list_offsets(topic, partitions, at));

    // Read the high watermarks before the readable ends. In the other order, a record that is
    // appended in between would count as hidden.
    let watermarks = list(OffsetAt::HighWatermark).await?;
    let ends = list(OffsetAt::Latest).await?;

    let counts = ends.into_iter().filter_map(|(index, end)| {
        let watermark = watermarks.get(&index)?.as_ref()?;
        watermark.offset.checked_sub(end?.offset)
    });
    Ok(counts.sum())
}

/// The memory of a record, in bytes.
pub fn size(record: &Record) -> usize {
    let key_bytes = record.key.as_ref().map_or(0, Bytes::len);
    let value_bytes = record.value.as_ref().map_or(0, Bytes::len);
    let header_bytes: usize = record
        .headers
        .iter()
        .map(|header| {
            size_of_val(header) + header.key().len() + header.value().map_or(0, Bytes::len)
        })
        .sum();
    size_of::<Record>() + key_bytes + value_bytes + header_bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_is_read_back_and_a_malformed_one_is_rejected() {
        let offsets = (0..256).map(|partition| (partition, 7)).collect();
        let cursor = Cursor { topic: TopicId::from_bytes([1; 16]), offsets };
        assert_eq!(cursor.to_string().parse().as_ref(), Ok(&cursor));
        let id = "01".repeat(16);
        for text in
            [format!("{cursor}.256_7"), format!("{id}.0_-1"), format!("{id}.0"), "1.0_1".into(), id]
        {
            assert!(text.parse::<Cursor>().is_err(), "{text}");
        }
    }
}
