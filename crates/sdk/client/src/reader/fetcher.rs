//! The fetch task, which tracks positions, leaders and streams.
//!
//! A partition is in at most one in-flight request at a time. Partitions that are in no request are
//! grouped by leader, so that after each response a single request per leader covers all of them.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use quipu_proto::v1;
use quipu_types::{ErrorCode, NodeId, PartitionId, PartitionIndex};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use super::bounds::Bounds;
use super::output::Output;
use super::plan::{Plan, PlannedPartition};
use super::{Config, OutOfRange};
use crate::error::OffsetOutOfRange;
use crate::link::{Fetch, LinkEvent, NodeLink};
use crate::shared::Shared;
use crate::stall::StallWarning;
use crate::{Error, Result};

mod answer;
mod partition;

use partition::Partition;

const EVENTS_MAX: usize = 64;
/// Maximum number of in-flight requests per node. More than one request is in flight only after
/// leadership has moved.
const REQUESTS_MAX: usize = 4;
/// Interval between checks for expired deadlines and unresponsive servers.
const TICK: Duration = Duration::from_millis(200);
/// A server that has not responded for `max_wait` plus this long may have lost its leadership
/// without noticing.
const UNRESPONSIVE_AFTER: Duration = Duration::from_secs(2);
/// A stream without a response for `max_wait` plus this long is abandoned.
const STREAM_TIMEOUT: Duration = Duration::from_secs(15);

/// Receives the information in fetch responses other than the records.
pub(crate) trait Observer: Send + Sync {
    /// Reports the current high watermark of a partition.
    fn at_end(&self, id: PartitionId, generation: u64, high_watermark: u64);
    /// Reports that a position was out of range and that reading continues at another offset.
    fn skipped(&self, reason: &OffsetOutOfRange);
}

pub(crate) struct Fetcher {
    client: Arc<Shared>,
    plan: Arc<Plan>,
    /// Version of the plan that is currently applied.
    version: u64,
    config: Config,
    observer: Option<Arc<dyn Observer>>,
    /// If set, all partitions of this topic are read, including those added later.
    grows_with: Option<Arc<str>>,
    begun: Instant,
    partitions: BTreeMap<PartitionId, Partition>,
    nodes: HashMap<NodeId, Node>,
    next_tick: Duration,
    stall: StallWarning,
    events: mpsc::Receiver<LinkEvent<v1::FetchResponse>>,
    event_sender: mpsc::Sender<LinkEvent<v1::FetchResponse>>,
    view_changes: watch::Receiver<u64>,
}

/// A node and the stream to it.
#[derive(Debug, Default)]
struct Node {
    link: NodeLink<Fetch>,
    next_request: u64,
    /// In-flight requests by id, each with its send time and its partitions and their generations.
    unanswered: BTreeMap<u64, (Duration, Vec<RequestedPartition>)>,
}

/// A partition and the generation in which it was requested.
type RequestedPartition = (PartitionId, u64);

impl Fetcher {
    pub(crate) fn new(client: Arc<Shared>, plan: Arc<Plan>, config: Config) -> Self {
        let (event_sender, events) = mpsc::channel(EVENTS_MAX);
        Self {
            view_changes: client.view.changes(),
            partitions: BTreeMap::new(),
            client,
            plan,
            version: 0,
            config,
            observer: None,
            grows_with: None,
            begun: Instant::now(),
            nodes: HashMap::new(),
            next_tick: Duration::ZERO,
            stall: StallWarning::default(),
            events,
            event_sender,
        }
    }

    pub(crate) fn observed_by(self, observer: Arc<dyn Observer>) -> Self {
        Self { observer: Some(observer), ..self }
    }

    /// Also reads the partitions that are later added to the topic, from their beginning.
    pub(crate) fn growing_with(self, topic: Arc<str>) -> Self {
        Self { grows_with: Some(topic), ..self }
    }

    /// Fetches until every partition of a fixed plan has reached its end, or until one cannot be
    /// read.
    pub(crate) async fn run(mut self, output: Arc<Output>) {
        let end = self.fetch(&output).await;
        output.end(end);
    }

    async fn fetch(&mut self, output: &Arc<Output>) -> Result<()> {
        loop {
            self.follow();
            let now = self.begun.elapsed();
            if now >= self.next_tick {
                self.next_tick = now + TICK;
                self.check_unresponsive(now);
                self.on_view();
                self.warn();
                self.give_up(now)?;
                self.client.channels.check_not_replaced()?;
            }

            if self.plan.is_fixed() && self.partitions.values().all(Partition::is_done) {
                return Ok(());
            }
            let next = self.request(now, output)?;
            self.wait(next, output).await?;
        }
    }

    /// Applies the current version of the plan.
    fn follow(&mut self) {
        let version = self.plan.version();
        if self.version == version {
            return;
        }
        self.version = version;

        let now = self.begun.elapsed();
        let mut known = std::mem::take(&mut self.partitions);
        for (id, wanted) in self.plan.read() {
            let kept = known.remove(&id).filter(|it| it.generation == wanted.generation);
            let partition = kept.unwrap_or_else(|| {
                let mut partition = Partition::new(wanted);
                if !partition.has_bounds {
                    let text = "its offsets are not known: no leader has responded".to_owned();
                    partition.record_failure(now, Error::local(ErrorCode::LeaderUnknown, text));
                }
                partition
            });
            self.partitions.insert(id, partition);
        }
    }

    /// Adds the topic's new partitions to the plan.
    fn grow(&mut self) {
        let Some(topic) = self.grows_with.as_ref().and_then(|name| self.client.view.topic(name))
        else {
            return;
        };

        let ids = self.partitions.keys().filter(|id| id.topic == topic.id);
        let Some(last) = ids.map(|id| id.index.get()).max() else { return };
        for index in last + 1..topic.partitions() {
            let id = PartitionId::new(topic.id, PartitionIndex::new(index));
            let bounds = Some(Bounds { start: 0, end: None });
            self.plan
                .set(id, PlannedPartition { topic: topic.name.clone(), generation: 0, bounds });
        }
    }

    async fn wait(&mut self, until: Duration, output: &Arc<Output>) -> Result<()> {
        let until = self.begun + until.min(self.next_tick);
        tokio::select! {
            biased;
            Some(event) = self.events.recv() => return self.on_event(event, output),
            Ok(()) = self.view_changes.changed() => self.on_view(),
            () = self.plan.changed() => {}
            () = output.freed() => {}
            () = tokio::time::sleep_until(until) => {}
        }
        Ok(())
    }

    /// Sends requests for the partitions that have none in flight. Returns the time of the next
    /// check.
    fn request(&mut self, now: Duration, output: &Output) -> Result<Duration> {
        let mut check_at = self.next_tick;
        if output.buffered() >= self.config.buffer_bytes {
            return Ok(check_at);
        }

        // Half of the buffer is divided among the partitions, so that backlogs cannot fill it.
        let half = self.config.buffer_bytes.div_ceil(2);
        let share =
            (output.buffered() >= half).then(|| half.div_ceil(self.partitions.len().max(1)));
        let allowance = |id| share.map(|share| share.saturating_sub(output.buffered_of(id)));

        let mut by_node: BTreeMap<NodeId, Vec<PartitionId>> = BTreeMap::new();
        let idle: Vec<PartitionId> = self
            .partitions
            .iter()
            .filter(|(_, it)| it.has_bounds && !it.is_in_flight && !it.is_done())
            .filter(|(id, _)| allowance(**id) != Some(0))
            .map(|(id, _)| *id)
            .collect();
        for id in idle {
            match self.leader(id, now)? {
                Ok(leader) => by_node.entry(leader).or_default().push(id),
                Err(at) => check_at = check_at.min(at),
            }
        }

        for (node, ids) in by_node {
            if let Err(at) = self.ask(node, ids, allowance, now) {
                check_at = check_at.min(at);
            }
        }
        Ok(check_at)
    }

    /// The node to fetch a partition from, or the time of the next check.
    fn leader(&mut self, id: PartitionId, now: Duration) -> Result<Result<NodeId, Duration>> {
        let partition = self.partitions.get_mut(&id).expect("the id is one of the keys");
        let topic = partition.topic.clone();
        if now < partition.not_before {
            return Ok(Err(partition.not_before));
        }

        // The topic was known when reading started, so if it is missing it has been deleted.
        let known = self.client.view.topic(&topic).filter(|known| known.id == id.topic);
        let Some(known) = known else {
            let text = format!("topic {topic:?} was deleted");
            let error = Error::local(ErrorCode::UnknownTopicId, text);
            if self.plan.is_fixed() {
                return Err(error);
            }
            partition.failed(now, Duration::ZERO, error);
            return Ok(Err(partition.not_before));
        };

        let index = id.index.get();
        let leader = self.config.node.or(partition.leader).or_else(|| known.leader(index));
        partition.leader = leader;
        Ok(leader.ok_or_else(|| {
            let text = format!("no leader of {topic}/{index} is known");
            let error = Error::local(ErrorCode::LeaderUnknown, text);
            partition.failed(now, Duration::ZERO, error);
            self.client.want_refresh();
            partition.not_before
        }))
    }

    /// `allowance` returns how many bytes a partition may fetch, if it has a limit of its own.
    fn ask(
        &mut self,
        to: NodeId,
        mut ids: Vec<PartitionId>,
        allowance: impl Fn(PartitionId) -> Option<usize>,
        now: Duration,
    ) -> Result<(), Duration> {
        let node = self.nodes.entry(to).or_default();
        node.link.open(&self.client, to, &self.event_sender, now)?;
        if node.unanswered.len() >= REQUESTS_MAX {
            return Ok(());
        }

        node.next_request += 1;
        // The server fills a response starting at the index derived from the request id. Put the
        // partition that has waited longest at that index.
        ids.sort_by_key(|id| self.partitions.get(id).map(|partition| partition.last_records_at));
        let first = usize::try_from(node.next_request).unwrap_or(0) % ids.len();
        ids.rotate_right(first);

        let mut asked = Vec::with_capacity(ids.len());
        let mut positions = Vec::with_capacity(ids.len());
        for id in ids {
            let partition = self.partitions.get_mut(&id).expect("the id is one of the keys");
            partition.is_in_flight = true;
            asked.push((id, partition.generation));
            let bytes = allowance(id).map_or(0, |bytes| bytes.min(self.config.fetch_bytes));
            positions.push(v1::FetchPosition {
                topic_id: id.topic.to_bytes().to_vec().into(),
                partition: id.index.get(),
                offset: partition.position,
                max_bytes: u32::try_from(bytes).expect("validated"),
                wants_previous_checksum: partition.checked_on != node.link.id(),
            });
        }

        let request = v1::FetchRequest {
            request_id: node.next_request,
            max_wait_ms: u32::try_from(self.config.max_wait.as_millis()).unwrap_or(u32::MAX),
            min_bytes: 1,
            max_bytes: u32::try_from(self.config.fetch_bytes).expect("validated"),
            positions,
        };
        node.unanswered.insert(node.next_request, (now, asked));
        node.link.send(request);
        Ok(())
    }

    /// Warns about the partition that has been unreadable for the longest time.
    fn warn(&mut self) {
        let failing = self.partitions.iter().filter_map(|(id, it)| Some((id, it, it.stall()?)));
        let longest = failing.max_by_key(|(_, _, (stalled, _))| *stalled);
        let stalled = longest.map_or(Duration::ZERO, |(_, _, (stalled, _))| stalled);

        if self.stall.is_due(stalled)
            && let Some((id, partition, (_, cause))) = longest
        {
            let topic = &partition.topic;
            let index = id.index;
            let seconds = stalled.as_secs();
            tracing::warn!(
                "could not read {topic}/{index} for {seconds} s; still retrying: {cause}"
            );
        }
    }

    /// Fails the reader if a partition has been unreadable for too long.
    fn give_up(&self, now: Duration) -> Result<()> {
        for (id, partition) in &self.partitions {
            partition.check(now, self.config.give_up_after, || {
                format!("read {}/{}", partition.topic, id.index)
            })?;
        }
        Ok(())
    }

    /// The partition, if it is still read in that generation.
    fn current(&mut self, (id, generation): RequestedPartition) -> Option<&mut Partition> {
        self.partitions.get_mut(&id).filter(|partition| partition.generation == generation)
    }

    /// Handles a permanent error of a partition. With a fixed plan, the error ends all fetching.
    /// With a changing plan, it stops only that partition.
    fn stop(&mut self, id: PartitionId, error: Error, output: &Output) -> Result<()> {
        if self.plan.is_fixed() {
            return Err(error);
        }
        if let Some(partition) = self.partitions.get_mut(&id) {
            partition.is_parked = true;
            output.put_failure(id, error);
        }
        Ok(())
    }
}
