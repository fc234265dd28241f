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
use crate::consumer::table::Crashes;
use crate::error::NoPosition;
use crate::position::{End, Start};
use crate::reader::bounds::{RequestedRange, Search, since};
use crate::shared::Shared;
use crate::stall::StallWarning;
use crate::{Error, Result, backoff, clock, refresh};

/// The state of the topics when the subscription began.
#[derive(Debug)]
pub(in crate::consumer) struct Origin {
    now: TimestampMs,
    topics: BTreeMap<TopicId, Known>,
}

/// A topic that existed when the subscription began.
#[derive(Debug, Default)]
struct Known {
    /// Its number of partitions, excluding those that are new to the group.
    partitions: u32,
    /// The end offsets of those partitions, if the start is `Latest`. Partitions whose leader did
    /// not respond are omitted.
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
}

/// The lookup result for one partition.
pub(super) type Found = Result<Beginning>;

impl Origin {
    /// Looks up the named topics, so that a topic that does not exist is reported to the caller as
    /// an error.
    pub(in crate::consumer) async fn find(client: &Arc<Shared>, config: &Config) -> Result<Self> {
        let mut origin = Self { now: clock::wall(), topics: BTreeMap::new() };
        // For each name, its topic or the topics of its alias.
        let mut named = Vec::new();
        for name in &config.topics {
            let mut topics = Vec::new();
            for name in client.topics_of(name).await?.iter() {
                let topic = client.topic(name).await?;
                origin.note(topic.id, topic.partitions());
                topics.push(topic);
            }
            named.push(topics);
        }

        // With `Earliest`, new partitions need no special treatment.
        if config.start != StartAt::Position(Start::Earliest) {
            origin.note_known(client, config, &named).await?;
        }

        if config.start == StartAt::Position(Start::Latest) {
            for topic in named.into_iter().flatten() {
                origin.note_ends(client, &topic).await?;
            }
            // Any topic may be added to an alias later, and be written before it is assigned.
            if config.topics.iter().any(|name| client.view.alias(name).is_some()) {
                for known in origin.topics.values_mut() {
                    known.ends.get_or_insert_default();
                }
            }
        }
        Ok(origin)
    }

    fn note(&mut self, topic: TopicId, partitions: u32) {
        let known = self.topics.entry(topic).or_default();
        known.partitions = known.partitions.max(partitions);
    }

    /// Records the topics that exist now. If the subscription has a pattern, all topics are
    /// recorded, so that a matching topic that is not recorded is known to have been created later.
    async fn note_known(
        &mut self,
        client: &Shared,
        config: &Config,
        named: &[Vec<Arc<Topic>>],
    ) -> Result<()> {
        let names = named.iter().flatten().map(|topic| topic.name.to_string()).collect();
        let all_topics = !config.patterns.is_empty();
        let request = v1::MetadataRequest { names, all_topics, ..Default::default() };
        let response = client.call("look up topics", request).await?;

        let read = read_of(stored(client, config, None, &[]).await?.into_keys());
        for topic in response.topics {
            let Some(id) = TopicId::from_slice(&topic.topic_id) else { continue };
            self.note(id, u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX));
            if let Some(read) = read.get(&id) {
                self.forget_added(id, topic.partitions_first.max(*read));
            }
        }

        // While the group had no members, an alias may have been switched, or a matching topic
        // created. Unless the group is new, a topic without a position is therefore new to it if
        // the subscription does not name that topic itself.
        let is_direct =
            |topic: &&Arc<Topic>| config.topics.iter().any(|name| **name == *topic.name);
        let direct = named.iter().flatten().filter(is_direct);
        let direct: BTreeSet<TopicId> = direct.map(|topic| topic.id).collect();
        for (id, known) in &mut self.topics {
            if !read.is_empty() && !read.contains_key(id) && !direct.contains(id) {
                known.partitions = 0;
            }
        }
        Ok(())
    }

    /// Marks the partitions from index `first` on as new to the group, because they were added
    /// since the group last read the topic.
    fn forget_added(&mut self, topic: TopicId, first: u32) {
        if let Some(known) = self.topics.get_mut(&topic) {
            known.partitions = known.partitions.min(first);
        }
    }

    async fn note_ends(&mut self, client: &Arc<Shared>, topic: &Arc<Topic>) -> Result<()> {
        let Some(known) = self.topics.get_mut(&topic.id) else { return Ok(()) };
        let latest = RequestedRange { start: Start::Latest, end: End::Never, now: self.now };
        let all = (0..known.partitions).map(|index| (index, latest)).collect();
        let found = Search::new(client, topic, all).first().await?.into_iter();
        let ends = found.map(|(index, found)| Ok((index, found?.start)));
        known.ends = Some(ends.collect::<Result<_>>()?);
        Ok(())
    }

    /// The start position of a partition under the subscription's settings. A partition that did
    /// not exist when the subscription began is read from its beginning, regardless of those
    /// settings. Returns `None` if there is no start position.
    fn start_of(&self, id: PartitionId, start: StartAt) -> Option<Start> {
        let known = self.topics.get(&id.topic);
        let known = known.filter(|known| id.index.get() < known.partitions);
        let (Some(known), StartAt::Position(start)) = (known, start) else {
            return known.is_none().then_some(Start::Earliest);
        };

        let Some(ends) = known.ends.as_ref().filter(|_| start == Start::Latest) else {
            return Some(start);
        };
        let end = ends.get(&id.index.get()).copied();
        Some(end.map_or_else(|| since(self.now), Start::Offset))
    }
}

/// The number of partitions that each topic had when the group last read it. The group has a
/// position in every partition that existed then. Partitions with a higher index are new to the
/// group, and may have been added while it had no members.
fn read_of(stored: impl Iterator<Item = PartitionId>) -> BTreeMap<TopicId, u32> {
    let mut read: BTreeMap<TopicId, u32> = BTreeMap::new();
    for partition in stored {
        let count = read.entry(partition.topic).or_default();
        *count = (*count).max(partition.index.get().saturating_add(1));
    }
    read
}

/// Looks up the start positions of partitions of one topic, retrying indefinitely. Returns as soon
/// as some of the positions are known. Partitions that are lost in the meantime are omitted.
pub(super) async fn look_up(
    client: Arc<Shared>,
    config: Arc<Config>,
    origin: Arc<Origin>,
    coordinator: Option<NodeId>,
    mut taken: Vec<NewlyAssigned>,
) -> LookupResults {
    let begun = tokio::time::Instant::now();
    let mut stall = StallWarning::default();
    let mut attempts = 0;
    loop {
        attempts += 1;
        taken.retain(|taken| taken.loss_reason.get().is_none());

        // Send only the first attempt to the known coordinator. Retry on any node, which redirects
        // the request.
        let target = coordinator.filter(|_| attempts == 1);
        match attempt(&client, &config, &origin, target, &taken).await {
            // Also retry errors that did not come from a server, such as a node that is not known
            // yet.
            Err(error)
                if error.retry() != Retry::Never
                    || error.is_not_found()
                    || error.code().is_none() =>
            {
                if stall.is_due(begun.elapsed()) {
                    let group = &config.group;
                    let seconds = begun.elapsed().as_secs();
                    tracing::warn!(%group, "could not find the start positions for {seconds} s; still retrying: {error}");
                }
                tokio::time::sleep(backoff::pause(attempts, Duration::ZERO)).await;
            }
            Err(error) => {
                return taken.into_iter().map(|it| (it, Some(Err(error.clone())))).collect();
            }
            Ok(mut found) => {
                let found = |taken: NewlyAssigned| {
                    let start = found.remove(&taken.id);
                    (taken, start)
                };
                return taken.into_iter().map(found).collect();
            }
        }
    }
}

/// Makes one attempt to find start positions, and may return only some of them. Partitions in which
/// the group has a position do not wait for any leader, and no partition waits for another
/// partition's leader.
async fn attempt(
    client: &Arc<Shared>,
    config: &Config,
    origin: &Origin,
    coordinator: Option<NodeId>,
    taken: &[NewlyAssigned],
) -> Result<BTreeMap<PartitionId, Found>> {
    let ids: Vec<PartitionId> = taken.iter().map(|taken| taken.id).collect();
    let mut stored = stored(client, config, coordinator, &ids).await?;
    #[cfg(feature = "sim")]
    if quipu_failpoint::is_planted("plant.client.position-ignored") {
        stored.clear();
    }

    let mut found = BTreeMap::new();
    let Some(first) = taken.first() else { return Ok(found) };
    // Look up the topic even if all positions are stored, because the fetcher finds leaders in the
    // view by the topic's name.
    let topic = topic(client, first).await?;
    refresh::aliases_until_listed(client, &config.topics, &topic.name).await;

    let mut open = BTreeMap::new();
    for taken in taken {
        let id = taken.id;
        if let Some((offset, crashes)) = stored.remove(&id) {
            found.insert(id, Ok(Beginning { offset, committed: Some(offset), crashes }));
        } else if let Some(start) = origin.start_of(id, config.start) {
            open.insert(id.index.get(), RequestedRange { start, end: End::Never, now: origin.now });
        } else {
            let error = NoPosition {
                group: config.group.clone(),
                topic: taken.topic.clone(),
                partition: id.index.get(),
            };
            found.insert(id, Err(Error::NoPosition(Arc::new(error))));
        }
    }
    if !found.is_empty() {
        return Ok(found);
    }

    let mut gone = None;
    for (index, bounds) in Search::new(client, &topic, open).first().await? {
        let id = PartitionId::new(topic.id, PartitionIndex::new(index));
        match bounds {
            // The topic may just be too new for the node that was queried.
            Err(error) if error.is_not_found() => gone = Some(error),
            Err(error) => drop(found.insert(id, Err(error))),
            Ok(bounds) => {
                let crashes = Crashes::default();
                let beginning = Beginning { offset: bounds.start, committed: None, crashes };
                found.insert(id, Ok(beginning));
            }
        }
    }

    match gone {
        Some(error) if found.is_empty() => Err(error),
        Some(_) | None => Ok(found),
    }
}

/// The group's positions and crash notes in these partitions, or in all partitions if the list is
/// empty.
async fn stored(
    client: &Shared,
    config: &Config,
    coordinator: Option<NodeId>,
    ids: &[PartitionId],
) -> Result<BTreeMap<PartitionId, (u64, Crashes)>> {
    let action = format!("read the positions of group {:?}", config.group);
    let request = v1::FetchOffsetsRequest {
        group: config.group.to_string(),
        partitions: super::assignment::held(ids).partitions,
        timeout_ms: 5_000,
    };
    let asked = client.call_on(coordinator.map_or(Target::Any, Target::Node), action, request);
    let offsets = asked.await?.0.offsets.into_iter();
    let stored = offsets.filter_map(|stored| {
        let topic = TopicId::from_slice(&stored.topic_id)?;
        let id = PartitionId::new(topic, PartitionIndex::new(stored.partition));
        Some((id, (stored.offset, Crashes::parse(&stored.metadata))))
    });
    Ok(stored.collect())
}

/// Looks up the topic, which must be in the cached metadata before it can be read. If the name now
/// has a different id, the topic was deleted and recreated.
async fn topic(client: &Shared, taken: &NewlyAssigned) -> Result<Arc<Topic>> {
    let topic = client.topic(&taken.topic).await?;
    if topic.id == taken.id.topic {
        return Ok(topic);
    }

    client.view.forget_topic(&taken.topic);
    let topic = client.topic(&taken.topic).await?;
    let text = || format!("topic {:?} has another id now", taken.topic);
    if topic.id == taken.id.topic {
        Ok(topic)
    } else {
        Err(Error::local(ErrorCode::UnknownTopicId, text()))
    }
}
