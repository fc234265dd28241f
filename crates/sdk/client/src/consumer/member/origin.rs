//! Determines where reading starts: at the group's positions, or else at the subscription's start
//! position, as resolved when the subscription began.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quipu_proto::v1;
use quipu_types::{ErrorCode, NodeId, PartitionId, PartitionIndex, Retry, TimestampMs, TopicId};

use super::{LookupResults, NewlyAssigned};
use crate::call::Target;
use crate::cluster_view::Topic;
use crate::consumer::config::{Config, StartAt};
use crate::consumer::letters::{self, Letters};
use crate::consumer::table::Crashes;
use crate::error::NoPosition;
use crate::position::{End, Start};
use crate::reader::bounds::{RequestedRange, Search, approximate_end_at};
use crate::shared::Shared;
use crate::stall::StallWarning;
use crate::{Error, Result, backoff, clock, refresh};

/// How long the coordinator may take to return the group's positions.
const FETCH_OFFSETS_TIMEOUT_MS: u32 = 5_000;

/// The state of the topics when the subscription began.
#[derive(Debug)]
pub(in crate::consumer) struct Origin {
    now: TimestampMs,
    topics: BTreeMap<TopicId, KnownTopic>,
}

/// A topic that existed when the subscription began.
#[derive(Debug, Default)]
struct KnownTopic {
    /// Its number of partitions, excluding those that are new to the group.
    partitions: u32,
    /// The end offset of each partition that `partitions` counts, if the start is `Latest`.
    /// Partitions whose leader did not respond are omitted.
    ends: Option<BTreeMap<u32, u64>>,
}

/// Where a partition starts.
#[derive(Clone, Debug)]
pub(super) struct Beginning {
    pub(super) offset: u64,
    pub(super) committed: Option<u64>,
    /// The crash notes stored with the group's position. They identify events that crash the
    /// process.
    pub(super) crashes: Crashes,
    pub(super) letters: Letters,
}

/// The lookup result for one partition.
pub(super) type LookupResult = Result<Beginning>;

impl Origin {
    /// Looks up the named topics, so that a topic that does not exist is reported to the caller as
    /// an error.
    pub(in crate::consumer) async fn find(client: &Arc<Shared>, config: &Config) -> Result<Self> {
        let mut origin = Self { now: clock::wall(), topics: BTreeMap::new() };
        // For each name, its topic or the topics of its alias.
        let mut named_topics = Vec::new();
        for name in &config.topics {
            let mut topics = Vec::new();
            for name in client.topics_of(name).await?.iter() {
                let topic = client.topic(name).await?;
                origin.note_topic(topic.id, topic.partitions());
                topics.push(topic);
            }
            named_topics.push(topics);
        }

        // With `Earliest`, new partitions need no special treatment.
        if config.start != StartAt::Position(Start::Earliest) {
            origin.note_existing_topics(client, config, &named_topics).await?;
        }

        if config.start == StartAt::Position(Start::Latest) {
            for topic in named_topics.into_iter().flatten() {
                origin.note_ends(client, &topic).await?;
            }
            // Any existing topic may be added to an alias later, and get events before it is
            // assigned. Starting at its end would skip those events. Give every topic an empty
            // `ends`, with which `start_of` starts it at the time of the subscription.
            if config.topics.iter().any(|name| client.view.alias(name).is_some()) {
                for known_topic in origin.topics.values_mut() {
                    known_topic.ends.get_or_insert_default();
                }
            }
        }
        Ok(origin)
    }

    fn note_topic(&mut self, topic: TopicId, partitions: u32) {
        let known_topic = self.topics.entry(topic).or_default();
        known_topic.partitions = known_topic.partitions.max(partitions);
    }

    /// Records the topics that exist now. If the subscription has a pattern, all topics are
    /// recorded, so that a matching topic that is not recorded is known to have been created later.
    async fn note_existing_topics(
        &mut self,
        client: &Shared,
        config: &Config,
        named_topics: &[Vec<Arc<Topic>>],
    ) -> Result<()> {
        let names = named_topics.iter().flatten().map(|topic| topic.name.to_string()).collect();
        let all_topics = !config.patterns.is_empty();
        let request = v1::MetadataRequest { names, all_topics, ..Default::default() };
        let response = client.call("look up topics", request).await?;

        let read_counts =
            partition_counts(fetch_positions(client, config, None, &[]).await?.into_keys());
        for topic in response.topics {
            let Some(id) = TopicId::from_slice(&topic.topic_id) else { continue };
            self.note_topic(id, u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX));
            if let Some(count) = read_counts.get(&id) {
                self.mark_new_from(id, topic.partitions_first.max(*count));
            }
        }

        // While the group had no members, a topic may have been added to an alias, or created with
        // a name that matches a pattern. The group must read that topic from its beginning. So if
        // the group has any position, each topic in which it has none counts as new, unless the
        // subscription names that topic directly.
        let direct_ids: BTreeSet<TopicId> = named_topics
            .iter()
            .flatten()
            .filter(|topic| config.topics.iter().any(|name| **name == *topic.name))
            .map(|topic| topic.id)
            .collect();
        for (id, known_topic) in &mut self.topics {
            if !read_counts.is_empty() && !read_counts.contains_key(id) && !direct_ids.contains(id)
            {
                known_topic.partitions = 0;
            }
        }
        Ok(())
    }

    /// Marks the partitions from index `first` on as new to the group, because they were added
    /// since the group last read the topic.
    fn mark_new_from(&mut self, topic: TopicId, first: u32) {
        if let Some(known_topic) = self.topics.get_mut(&topic) {
            known_topic.partitions = known_topic.partitions.min(first);
        }
    }

    async fn note_ends(&mut self, client: &Arc<Shared>, topic: &Arc<Topic>) -> Result<()> {
        let Some(known_topic) = self.topics.get_mut(&topic.id) else { return Ok(()) };
        let latest = RequestedRange { start: Start::Latest, end: End::Never, now: self.now };
        let ranges = (0..known_topic.partitions).map(|index| (index, latest)).collect();

        let mut ends = BTreeMap::new();
        for (index, bounds) in Search::new(client, topic, ranges).resolve_available().await? {
            ends.insert(index, bounds?.start);
        }
        known_topic.ends = Some(ends);
        Ok(())
    }

    /// The start position of a partition under the subscription's settings. A partition that did
    /// not exist when the subscription began is read from its beginning, regardless of those
    /// settings. Returns `None` if there is no start position.
    fn start_of(&self, id: PartitionId, start: StartAt) -> Option<Start> {
        let index = id.index.get();
        let Some(known_topic) =
            self.topics.get(&id.topic).filter(|known_topic| index < known_topic.partitions)
        else {
            return Some(Start::Earliest);
        };
        let StartAt::Position(start) = start else { return None };

        if start == Start::Latest
            && let Some(ends) = &known_topic.ends
        {
            return match ends.get(&index) {
                Some(end) => Some(Start::Offset(*end)),
                None => Some(approximate_end_at(self.now)),
            };
        }
        Some(start)
    }
}

/// The number of partitions that each topic had when the group last read it. The group has a
/// position in every partition that existed then. Partitions with a higher index are new to the
/// group, and may have been added while it had no members.
fn partition_counts(positions: impl Iterator<Item = PartitionId>) -> BTreeMap<TopicId, u32> {
    let mut read_counts: BTreeMap<TopicId, u32> = BTreeMap::new();
    for partition in positions {
        let count = read_counts.entry(partition.topic).or_default();
        *count = (*count).max(partition.index.get().saturating_add(1));
    }
    read_counts
}

/// Looks up the start positions of partitions of one topic, retrying indefinitely. Returns as soon
/// as some of the positions are known. Partitions that are lost in the meantime are omitted.
pub(super) async fn look_up(
    client: Arc<Shared>,
    config: Arc<Config>,
    origin: Arc<Origin>,
    coordinator: Option<NodeId>,
    mut partitions: Vec<NewlyAssigned>,
) -> LookupResults {
    let started_at = tokio::time::Instant::now();
    let mut stall = StallWarning::default();
    let mut attempts = 0;
    loop {
        attempts += 1;
        partitions.retain(|partition| partition.loss_reason.get().is_none());

        // Send only the first attempt to the known coordinator. Retry on any node, which redirects
        // the request.
        let target = if attempts == 1 { coordinator } else { None };
        match try_look_up(&client, &config, &origin, target, &partitions).await {
            // Also retry errors that did not come from a server, such as a node that is not known
            // yet.
            Err(error)
                if error.retry() != Retry::Never
                    || error.is_not_found()
                    || error.code().is_none() =>
            {
                if stall.claim_warning(started_at.elapsed()) {
                    let group = &config.group;
                    let seconds = started_at.elapsed().as_secs();
                    tracing::warn!(%group, "could not find the start positions for {seconds} s; still retrying: {error}");
                }
                tokio::time::sleep(backoff::pause(attempts, Duration::ZERO)).await;
            }
            Err(error) => {
                return partitions.into_iter().map(|it| (it, Some(Err(error.clone())))).collect();
            }
            Ok(mut starts) => {
                let mut results = Vec::new();
                for partition in partitions {
                    let start = starts.remove(&partition.id);
                    results.push((partition, start));
                }
                return results;
            }
        }
    }
}

/// Makes one attempt to find start positions, and may return only some of them. Partitions in which
/// the group has a position do not wait for any leader, and no partition waits for another
/// partition's leader.
async fn try_look_up(
    client: &Arc<Shared>,
    config: &Config,
    origin: &Origin,
    coordinator: Option<NodeId>,
    partitions: &[NewlyAssigned],
) -> Result<BTreeMap<PartitionId, LookupResult>> {
    let ids: Vec<PartitionId> = partitions.iter().map(|partition| partition.id).collect();
    let mut positions = fetch_positions(client, config, coordinator, &ids).await?;
    // A deliberate defect, which the simulator must detect.
    #[cfg(feature = "sim")]
    if quipu_failpoint::is_planted("plant.client.position-ignored") {
        positions.clear();
    }

    let mut starts = BTreeMap::new();
    let Some(first) = partitions.first() else { return Ok(starts) };
    // Look up the topic even if all positions are stored, because the fetcher finds leaders in the
    // view by the topic's name.
    let topic = look_up_topic(client, first).await?;
    refresh::refresh_aliases_until_listed(client, &config.topics, &topic.name).await;

    let mut ranges_to_search = BTreeMap::new();
    for partition in partitions {
        let id = partition.id;
        if let Some(beginning) = positions.remove(&id) {
            starts.insert(id, Ok(beginning));
        } else if let Some(start) = origin.start_of(id, config.start) {
            ranges_to_search
                .insert(id.index.get(), RequestedRange { start, end: End::Never, now: origin.now });
        } else {
            let error = NoPosition {
                group: config.group.clone(),
                topic: partition.topic.clone(),
                partition: id.index.get(),
            };
            starts.insert(id, Err(Error::NoPosition(Arc::new(error))));
        }
    }
    if !starts.is_empty() {
        return Ok(starts);
    }

    let mut not_found_error = None;
    for (index, bounds) in Search::new(client, &topic, ranges_to_search).resolve_available().await?
    {
        let id = PartitionId::new(topic.id, PartitionIndex::new(index));
        match bounds {
            // The topic may just be too new for the node that was queried.
            Err(error) if error.is_not_found() => not_found_error = Some(error),
            Err(error) => {
                starts.insert(id, Err(error));
            }
            Ok(bounds) => {
                let crashes = Crashes::default();
                let letters = Letters::default();
                let beginning =
                    Beginning { offset: bounds.start, committed: None, crashes, letters };
                starts.insert(id, Ok(beginning));
            }
        }
    }

    if starts.is_empty()
        && let Some(error) = not_found_error
    {
        return Err(error);
    }
    Ok(starts)
}

/// The group's positions and crash notes in these partitions, or in all partitions if the list is
/// empty.
async fn fetch_positions(
    client: &Shared,
    config: &Config,
    coordinator: Option<NodeId>,
    ids: &[PartitionId],
) -> Result<BTreeMap<PartitionId, Beginning>> {
    let action = format!("read the positions of group {:?}", config.group);
    let request = v1::FetchOffsetsRequest {
        group: config.group.to_string(),
        partitions: super::assignment::held_to_proto(ids).partitions,
        timeout_ms: FETCH_OFFSETS_TIMEOUT_MS,
    };
    let target = coordinator.map_or(Target::Any, Target::Node);
    let (response, _) = client.call_on(target, action, request).await?;

    let mut positions = BTreeMap::new();
    for v1::StoredOffset { topic_id, partition, offset, metadata, .. } in response.offsets {
        let Some(topic) = TopicId::from_slice(&topic_id) else { continue };
        let id = PartitionId::new(topic, PartitionIndex::new(partition));
        let crashes = Crashes::parse(&metadata);
        let scope = letters::scope(&client.view.load().cluster_id, topic, offset);
        let letters = Letters::parse(&metadata, &scope);
        positions.insert(id, Beginning { offset, committed: Some(offset), crashes, letters });
    }
    Ok(positions)
}

/// Looks up the topic, which must be in the cached metadata before it can be read. If the name now
/// has a different id, the topic was deleted and recreated.
async fn look_up_topic(client: &Shared, partition: &NewlyAssigned) -> Result<Arc<Topic>> {
    let topic = client.topic(&partition.topic).await?;
    if topic.id == partition.id.topic {
        return Ok(topic);
    }

    client.view.forget_topic(&partition.topic);
    let topic = client.topic(&partition.topic).await?;
    if topic.id != partition.id.topic {
        let text = format!("topic {:?} has another id now", partition.topic);
        return Err(Error::local(ErrorCode::UnknownTopicId, text));
    }
    Ok(topic)
}
