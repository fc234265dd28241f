//! Decides when `quipu sub --group --until` ends.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quipu_client::{Client, Consumer, End, Record, Start, TopicId, TopicPartition, framework};
use tokio::time::{Instant, timeout};

/// How often the first offsets, and the positions of the group's other members, are requested.
const REQUEST_INTERVAL: Duration = Duration::from_millis(500);
/// How long a request for the first offsets may delay the printing of events.
const STARTS_WAIT: Duration = Duration::from_secs(2);

/// The offsets that a group is to reach.
pub(super) struct GroupEnd {
    client: Client,
    topics: Vec<(Arc<str>, TopicId)>,
    ends: BTreeMap<TopicPartition, u64>,
    /// The first offsets. A position stays below them if its events were deleted unread.
    starts: BTreeMap<TopicPartition, u64>,
    /// The positions that the group had stored at the latest request.
    stored: BTreeMap<TopicPartition, u64>,
    next_request: Instant,
}

impl GroupEnd {
    /// Resolves `end` in each partition of a topic or an alias. Returns `None` for [`End::Never`].
    pub(super) async fn find(
        client: &Client,
        name: &str,
        end: End,
    ) -> anyhow::Result<Option<Self>> {
        let (at, fixed) = match end {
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

        let mut ends = offsets(client, &topics, at).await?;
        if let Some(fixed) = fixed {
            for end in ends.values_mut() {
                *end = fixed;
            }
        }
        let starts = offsets(client, &topics, Start::Earliest).await?;
        let stored = BTreeMap::new();
        Ok(Some(Self {
            client: client.clone(),
            topics,
            ends,
            starts,
            stored,
            next_request: Instant::now(),
        }))
    }

    /// Fails if a topic was created again. The group reads the new one, which has no such end.
    pub(super) async fn check_topics(&self) -> quipu_client::Result<()> {
        for (name, id) in &self.topics {
            framework::check_topic(&self.client, name, *id).await?;
        }
        Ok(())
    }

    /// Whether a record is at or after the end. So are all records of a partition that was added.
    pub(super) fn excludes(&self, record: &Record) -> bool {
        let partition = TopicPartition::new(record.topic.clone(), record.partition);
        self.ends.get(&partition).is_none_or(|end| record.offset >= *end)
    }

    /// Whether the group has reached the end in every partition. A partition that this member does
    /// not hold counts too, because it may still be assigned to it.
    pub(super) async fn is_reached(&mut self, consumer: &Consumer) -> anyhow::Result<bool> {
        let own = consumer.positions();
        if !self.is_reached_with(&own) && Instant::now() >= self.next_request {
            let is_shared = self.ends.keys().any(|at| !own.contains_key(at));
            match self.refresh(is_shared.then(|| consumer.group())).await {
                Err(error) if !error.is_unavailable() => return Err(error.into()),
                _ => self.next_request = Instant::now() + REQUEST_INTERVAL,
            }
        }
        self.check_topics().await?;
        Ok(self.is_reached_with(&own))
    }

    /// Requests the first offsets, and the stored positions of `group`.
    async fn refresh(&mut self, group: Option<&str>) -> quipu_client::Result<()> {
        if let Some(group) = group {
            let stored = self.client.admin().fetch_offsets(group).await?;
            self.stored = stored.into_iter().map(|(at, it)| (at, it.offset)).collect();
        }
        let starts = offsets(&self.client, &self.topics, Start::Earliest);
        if let Ok(starts) = timeout(STARTS_WAIT, starts).await {
            self.starts = starts?;
        }
        Ok(())
    }

    fn is_reached_with(&self, own: &BTreeMap<TopicPartition, u64>) -> bool {
        let position = |at: &TopicPartition| own.get(at).or_else(|| self.stored.get(at)).copied();
        let next = |at| position(at).map(|it| it.max(self.starts.get(at).copied().unwrap_or(0)));
        self.ends.iter().all(|(at, end)| next(at).is_some_and(|next| next >= *end))
    }
}

/// Resolves `at` in each partition of the topics.
async fn offsets(
    client: &Client,
    topics: &[(Arc<str>, TopicId)],
    at: Start,
) -> quipu_client::Result<BTreeMap<TopicPartition, u64>> {
    let mut offsets = BTreeMap::new();
    for (topic, _) in topics {
        for (index, found) in client.reader(topic).from(at).find_starts().await? {
            offsets.insert(TopicPartition::new(topic.clone(), index), found);
        }
    }
    Ok(offsets)
}
