//! Counts the records that a change would delete, and finds the readers that still need them.

use std::collections::BTreeMap;
use std::ops::Range;

use futures::StreamExt;
use quipu_client::framework::{self, leaders};
use quipu_client::{
    Client, Error, ErrorCode, OffsetAt, OffsetGaps, Result, TimestampMs, TopicDescription,
    TopicPartition,
};
use quipu_types::{dead_letters, parse_duration_ms};

use crate::queues;
use crate::retention::{Limits, setting};
use crate::summary::Summary;

/// Number of groups whose positions are fetched concurrently.
const GROUPS_IN_FLIGHT: usize = 16;

/// The first offset that is kept, by partition. Other partitions lose nothing.
pub type Cuts = BTreeMap<u32, u64>;

/// A rule by which a topic deletes records. Ages are in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    Age(u64),
    /// The oldest records beyond this many bytes of a partition.
    Size(u64),
    /// The records above this age whose key has a newer record.
    Superseded(u64),
    /// The tombstones above this age.
    Tombstones(u64),
}

impl Rule {
    /// The rules in effect that depend on the setting `key`.
    pub fn of_setting(topic: &TopicDescription, key: &str) -> Vec<Self> {
        let Limits { lifetime, bytes, is_compacted } = Limits::of(topic);
        let compaction_ms =
            |key: &str| setting(topic, key).filter(|_| is_compacted).and_then(parse_duration_ms);
        let age = lifetime.retention_ms.map(Self::Age);
        let size = bytes.map(Self::Size);
        let lag_ms = compaction_ms("compaction-lag-min").unwrap_or(0);
        let superseded = is_compacted.then_some(Self::Superseded(lag_ms));

        let rules = match key {
            "retention-time" | "timestamp-ahead-max" => vec![age],
            "retention-bytes" => vec![size],
            "retention-waits" | "delay-max" => vec![lifetime.held_ms().map(Self::Age)],
            "compaction-lag-min" => vec![superseded],
            "tombstone-retention" => vec![compaction_ms(key).map(Self::Tombstones)],
            _ => vec![age, size, superseded],
        };
        rules.into_iter().flatten().collect()
    }
}

/// What is below some cuts. The counts are of offsets, which compaction and transactions leave
/// without records.
#[derive(Default)]
pub struct Loss {
    pub records: u64,
    /// The records of the whole topic.
    pub total: u64,
    /// How many of the records each group has not read, the most first.
    pub unread: Vec<(String, u64)>,
    /// How many of them each queue may not have settled.
    pub unsettled: Vec<(String, u64)>,
    /// Whether a group or a queue could not be checked.
    pub has_unknown_readers: bool,
}

struct Log {
    offsets: Range<u64>,
    gaps: OffsetGaps,
    bytes: u64,
}

impl Log {
    fn count(&self, range: Range<u64>) -> u64 {
        self.gaps.count(range.start.max(self.offsets.start)..range.end.min(self.offsets.end))
    }

    /// Assumes that all records have the same size.
    fn start_of_last_bytes(&self, bytes: u64) -> u64 {
        let records = u128::from(self.count(self.offsets.clone()));
        let kept = (records * u128::from(bytes)).div_ceil(u128::from(self.bytes.max(1)));
        self.gaps.start_of_last(u64::try_from(kept).unwrap_or(u64::MAX), self.offsets.end)
    }
}

/// The partitions of a topic, as their leaders report them.
pub struct Logs<'c> {
    client: &'c Client,
    topic: String,
    logs: BTreeMap<u32, Log>,
}

impl<'c> Logs<'c> {
    /// Fails unless every leader responds, so that no count is too low.
    pub async fn of(client: &'c Client, mut topic: TopicDescription) -> Result<Self> {
        // A follower may be behind. Without a size, the partition's leader is queried.
        for partition in &mut topic.partitions {
            partition.size_bytes = None;
        }
        leaders::complete_topics(&client.admin(), std::slice::from_mut(&mut topic)).await;

        let mut logs = BTreeMap::new();
        for it in topic.partitions {
            let (Some(start), Some(end), Some(bytes)) =
                (it.log_start, it.high_watermark, it.size_bytes)
            else {
                let why =
                    format!("no leader has reported {}/{}: retry later", topic.name, it.index);
                return Err(Error::local(ErrorCode::DeadlineExceeded, why));
            };
            logs.insert(it.index, Log { offsets: start..end, gaps: it.gaps, bytes });
        }
        Ok(Self { client, topic: topic.name, logs })
    }

    /// Where the records end to which a rule applies now.
    pub async fn cuts(&self, rule: Rule) -> Result<Cuts> {
        let logs = self.logs.iter();
        let age_ms = match rule {
            Rule::Age(ms) | Rule::Superseded(ms) | Rule::Tombstones(ms) => ms,
            Rule::Size(bytes) => {
                return Ok(logs
                    .map(|(index, log)| (*index, log.start_of_last_bytes(bytes)))
                    .collect());
            }
        };

        let time_ms = framework::wall().get().saturating_sub_unsigned(age_ms).max(0);
        let at = OffsetAt::Timestamp(TimestampMs::new(time_ms));
        let partitions = Vec::from_iter(self.logs.keys().copied());
        let first_kept = self.client.admin().list_offsets(&self.topic, &partitions, at).await?;
        let cuts = logs.map(|(index, log)| match first_kept.get(index) {
            Some(Some(first)) => (*index, first.offset),
            _ => (*index, log.offsets.end),
        });
        Ok(cuts.collect())
    }

    pub async fn loss(&self, cuts: &Cuts) -> Loss {
        let total = self.logs.values().map(|log| log.count(log.offsets.clone())).sum();
        let mut loss = Loss { records: self.count(cuts, |_| 0), total, ..Loss::default() };
        if loss.records > 0 {
            let groups = Box::pin(self.add_groups(cuts, &mut loss)).await;
            let queues = Box::pin(self.add_queues(cuts, &mut loss)).await;
            loss.has_unknown_readers |= groups.is_err() || queues.is_err();
        }
        for readers in [&mut loss.unread, &mut loss.unsettled] {
            readers.retain(|(_, count)| *count > 0);
            readers.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
        }
        loss
    }

    /// The records from a position in each partition up to its cut.
    fn count(&self, cuts: &Cuts, position: impl Fn(u32) -> u64) -> u64 {
        cuts.iter()
            .filter_map(|(index, cut)| Some(self.logs.get(index)?.count(position(*index)..*cut)))
            .sum()
    }

    async fn add_groups(&self, cuts: &Cuts, loss: &mut Loss) -> Result<()> {
        let summary = Summary::named(self.client, std::slice::from_ref(&self.topic), &[]).await?;
        loss.has_unknown_readers |= !summary.has_all_groups;
        let mut groups = Vec::from_iter(summary.groups.into_keys());
        if summary.topics.values().any(|it| it.dead_letters.is_some()) {
            groups.push(dead_letters::GROUP.to_owned());
        }

        let admin = &self.client.admin();
        let mut responses = futures::stream::iter(groups)
            .map(|group| async move {
                let positions = admin.fetch_offsets(&group).await;
                (group, positions)
            })
            .buffered(GROUPS_IN_FLIGHT);
        while let Some((group, positions)) = responses.next().await {
            let Ok(positions) = positions else {
                loss.has_unknown_readers = true;
                continue;
            };
            let count = self.count(cuts, |index| {
                let partition = TopicPartition::new(self.topic.as_str(), index);
                positions.get(&partition).map_or(0, |it| it.offset)
            });
            loss.unread.push((group, count));
        }
        Ok(())
    }

    async fn add_queues(&self, cuts: &Cuts, loss: &mut Loss) -> Result<()> {
        for queue in queues::list(&self.client.queues(), Some(&self.topic)).await? {
            let floors =
                BTreeMap::from_iter(queue.partitions.iter().map(|it| (it.partition, it.floor)));
            let count = self.count(cuts, |index| floors.get(&index).copied().unwrap_or(0));
            loss.unsettled.push((queue.queue, count));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_limit_keeps_its_share_of_the_records() {
        let log = Log { offsets: 100..200, gaps: OffsetGaps::NONE, bytes: 1_000 };
        for (bytes, lost) in [(250, 75), (999, 0), (u64::MAX, 0)] {
            assert_eq!(log.count(0..log.start_of_last_bytes(bytes)), lost);
        }
    }
}
