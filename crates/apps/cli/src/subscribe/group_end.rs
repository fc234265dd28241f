//! Decides when `quipu sub --group --until` ends.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quipu_client::{Client, Consumer, End, Record, Start, TopicId, TopicPartition, framework};
use tokio::time::{Instant, timeout};

/// How often the first offsets, and the positions of the group's other members, are requested.
const REQUEST_INTERVAL: Duration = Duration::from_millis(500);
/// How long a request for the first offsets may delay the printing of events.
const STARTS_TIMEOUT: Duration = Duration::from_secs(2);

/// The offsets that a group is to reach.
pub(super) struct GroupEnd {
    client: Client,
    topics: Vec<(Arc<str>, TopicId)>,
    ends: BTreeMap<TopicPartition, u64>,
    /// The log start of each partition. If retention has deleted unread events, the group's
    /// position stays below the log start although nothing is left to read there.
    starts: BTreeMap<TopicPartition, u64>,
    /// The positions that the group had stored at the latest request.
    stored_positions: BTreeMap<TopicPartition, u64>,
    next_request: Instant,
}

impl GroupEnd {
    /// Resolves `end` in each partition of a topic or an alias. Returns `None` for [`End::Never`].
    pub(super) async fn find(
        client: &Client,
        name: &str,
        end: End,
    ) -> anyhow::Result<Option<Self>> {
        let (at, fixed_offset) = match end {
            End::Never => return Ok(None),
            End::Latest => (Start::Latest, None),
            End::Offset(offset) => (Start::Latest, Some(offset)),
            End::Timestamp(time) => (Start::Timestamp(time), None),
            End::Ago(age) => (Start::Ago(age), None),
        };
        if name.contains('*') {
            return Err(crate::exit::Failure::usage("--until needs a topic, not a pattern"));
        }

        let mut topics = Vec::new();
        for name in framework::topics_of(client, name).await?.iter() {
            topics.push((name.clone(), framework::topic(client, name).await?.id));
        }

        let mut ends = find_offsets(client, &topics, at).await?;
        if let Some(fixed_offset) = fixed_offset {
            for end in ends.values_mut() {
                *end = fixed_offset;
            }
        }
        let starts = find_offsets(client, &topics, Start::Earliest).await?;
        let stored_positions = BTreeMap::new();
        Ok(Some(Self {
            client: client.clone(),
            topics,
            ends,
            starts,
            stored_positions,
            next_request: Instant::now(),
        }))
    }

    /// Fails if a topic was deleted and created again. The group then reads the new topic, to which
    /// the offsets in `ends` do not apply.
    pub(super) async fn check_topics(&self) -> quipu_client::Result<()> {
        for (name, id) in &self.topics {
            framework::check_topic(&self.client, name, *id).await?;
        }
        Ok(())
    }

    /// Whether a record is at or after the end of its partition. A partition that was added after
    /// the ends were resolved is excluded entirely.
    pub(super) fn excludes(&self, record: &Record) -> bool {
        let partition = TopicPartition::new(record.topic.clone(), record.partition);
        self.ends.get(&partition).is_none_or(|end| record.offset >= *end)
    }

    /// Returns whether the group has reached the end in every partition, and queries the cluster if
    /// needed. A partition that this member does not hold counts too, because it may still get it.
    pub(super) async fn check_reached(&mut self, consumer: &Consumer) -> anyhow::Result<bool> {
        let own_positions = consumer.positions();
        if !self.is_reached_with(&own_positions) && Instant::now() >= self.next_request {
            let holds_all = self.ends.keys().all(|partition| own_positions.contains_key(partition));
            let group = if holds_all { None } else { Some(consumer.group()) };
            let outcome = self.refresh(group).await;
            // An unavailable cluster is queried again after the interval.
            if let Err(error) = outcome
                && !error.is_unavailable()
            {
                return Err(error.into());
            }
            self.next_request = Instant::now() + REQUEST_INTERVAL;
        }
        self.check_topics().await?;
        Ok(self.is_reached_with(&own_positions))
    }

    /// Requests the first offsets, and the stored positions of `group`.
    async fn refresh(&mut self, group: Option<&str>) -> quipu_client::Result<()> {
        if let Some(group) = group {
            let stored_positions = self.client.admin().fetch_offsets(group).await?;
            self.stored_positions = stored_positions
                .into_iter()
                .map(|(partition, it)| (partition, it.offset))
                .collect();
        }
        let starts = find_offsets(&self.client, &self.topics, Start::Earliest);
        // After a timeout, the earlier first offsets remain, which can only delay the end.
        if let Ok(starts) = timeout(STARTS_TIMEOUT, starts).await {
            self.starts = starts?;
        }
        Ok(())
    }

    fn is_reached_with(&self, own_positions: &BTreeMap<TopicPartition, u64>) -> bool {
        self.ends.iter().all(|(partition, end)| {
            let position =
                own_positions.get(partition).or_else(|| self.stored_positions.get(partition));
            let start = self.starts.get(partition).copied().unwrap_or(0);
            position.is_some_and(|position| start.max(*position) >= *end)
        })
    }
}

/// Resolves `at` in each partition of the topics.
async fn find_offsets(
    client: &Client,
    topics: &[(Arc<str>, TopicId)],
    at: Start,
) -> quipu_client::Result<BTreeMap<TopicPartition, u64>> {
    let mut offsets = BTreeMap::new();
    for (topic, _) in topics {
        for (index, offset) in client.reader(topic).from(at).find_starts().await? {
            offsets.insert(TopicPartition::new(topic.clone(), index), offset);
        }
    }
    Ok(offsets)
}
