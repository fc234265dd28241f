//! The fetch task, which tracks positions, leaders and streams.
//!
//! A partition is in at most one in-flight request at a time. Partitions that are in no request are
//! grouped by leader, so that after each response a single request per leader covers all of them.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use quipu_proto::v1;
use quipu_types::{ErrorCode, NodeId, OffsetGaps, PartitionId, PartitionIndex};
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
use crate::{Error, Result, backoff};

mod answer;
mod first_round;
mod partition;
mod rack;

use first_round::FirstRound;
use partition::{Partition, Stall};

const EVENTS_MAX: usize = 64;
/// Maximum number of in-flight requests per node. More than one request is in flight only after
/// leadership has moved.
const REQUESTS_MAX: usize = 4;
/// Interval between checks for expired deadlines and unresponsive servers.
const TICK: Duration = Duration::from_millis(200);
/// A server that has not responded for `max_wait` plus this long may have lost its leadership
/// without noticing.
const UNRESPONSIVE_AFTER: Duration = Duration::from_secs(2);
/// A stream on which nothing arrives for `max_wait` plus this long is abandoned.
const STREAM_TIMEOUT: Duration = Duration::from_secs(15);
/// The response size that is requested even on a slow link, unless `fetch_bytes` is lower.
const RESPONSE_BYTES_MIN: usize = 1 << 20;

/// Receives the information in fetch responses other than the records.
pub(crate) trait Observer: Send + Sync {
    /// Reports the current high watermark and the offset gaps of a partition.
    fn on_high_watermark(
        &self,
        id: PartitionId,
        generation: u64,
        high_watermark: u64,
        gaps: OffsetGaps,
    );
    /// Reports that a position was out of range and that reading continues at another offset.
    fn on_out_of_range(&self, reason: &OffsetOutOfRange);
}

/// A `Duration` that denotes a time, such as `now`, counts from `started_at`.
pub(crate) struct Fetcher {
    client: Arc<Shared>,
    plan: Arc<Plan>,
    /// Version of the plan that is currently applied.
    version: u64,
    config: Config,
    observer: Option<Arc<dyn Observer>>,
    /// If set, all partitions of this topic are read, including those added later.
    grows_with: Option<Arc<str>>,
    first_round: FirstRound,
    started_at: Instant,
    partitions: BTreeMap<PartitionId, Partition>,
    nodes: HashMap<NodeId, Node>,
    next_tick: Duration,
    /// Until this time, leaders get no rack, and therefore do not redirect to followers.
    omits_rack_until: Duration,
    stall: StallWarning,
    events: mpsc::Receiver<LinkEvent<v1::FetchResponse>>,
    event_sender: mpsc::Sender<LinkEvent<v1::FetchResponse>>,
    view_changes: watch::Receiver<u64>,
}

/// A node and the stream to it.
#[derive(Debug, Default)]
struct Node {
    link: NodeLink<Fetch>,
    last_request_id: u64,
    /// The requests without a response, by id.
    in_flight: BTreeMap<u64, InFlightRequest>,
    /// The rate at which the last response arrived.
    bytes_per_second: usize,
}

impl Node {
    fn record_rate(&mut self, bytes: usize, elapsed: Duration) {
        let rate = bytes as u128 * 1_000 / elapsed.as_millis().max(1);
        self.bytes_per_second = usize::try_from(rate).unwrap_or(usize::MAX);
    }

    /// The size of the next response. The link is idle for a round trip after each response, which
    /// matters little if a response fills the link for up to a second.
    fn response_bytes(&self, buffer_bytes: usize) -> usize {
        self.bytes_per_second.min(buffer_bytes / 8).max(RESPONSE_BYTES_MIN)
    }
}

#[derive(Debug)]
struct InFlightRequest {
    sent_at: Duration,
    partitions: Vec<RequestedPartition>,
}

/// A partition and the generation in which it was requested.
#[derive(Clone, Copy, Debug)]
struct RequestedPartition {
    id: PartitionId,
    generation: u64,
}

/// Where a partition is fetched from.
enum Route {
    Node(NodeId),
    /// It cannot be fetched now, and is checked again at this time.
    RetryAt(Duration),
}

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
            first_round: FirstRound::NotStarted,
            started_at: Instant::now(),
            nodes: HashMap::new(),
            next_tick: Duration::ZERO,
            omits_rack_until: Duration::ZERO,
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
        let result = self.fetch(&output).await;
        output.end(result);
    }

    async fn fetch(&mut self, output: &Arc<Output>) -> Result<()> {
        loop {
            self.apply_plan();
            let now = self.started_at.elapsed();
            if now >= self.next_tick {
                self.next_tick = now + TICK;
                self.abandon_unresponsive(now);
                self.on_metadata_change();
                self.warn_if_stalled();
                self.check_deadlines(now)?;
                self.client.channels.check_not_replaced()?;
            }

            if self.plan.is_fixed() && self.partitions.values().all(Partition::is_done) {
                return Ok(());
            }

            self.advance_first_round(now, output);
            let check_at = self.send_requests(now, output)?;
            self.wait(check_at, output).await?;
        }
    }

    /// Applies the current version of the plan.
    fn apply_plan(&mut self) {
        let version = self.plan.version();
        if self.version == version {
            return;
        }
        self.version = version;

        let now = self.started_at.elapsed();
        let mut old_partitions = std::mem::take(&mut self.partitions);
        for (id, planned) in self.plan.read() {
            if let Some(partition) = old_partitions.remove(&id)
                && partition.generation == planned.generation
            {
                self.partitions.insert(id, partition);
                continue;
            }

            let mut partition = Partition::new(planned);
            if !partition.has_bounds {
                let text = "its offsets are not known: no leader has responded".to_owned();
                partition.record_failure(now, Error::local(ErrorCode::LeaderUnknown, text));
            }
            self.partitions.insert(id, partition);
        }
    }

    /// Adds the topic's new partitions to the plan.
    fn plan_new_partitions(&mut self) {
        let Some(topic) = self.grows_with.as_ref().and_then(|name| self.client.view.topic(name))
        else {
            return;
        };

        let ids = self.partitions.keys().filter(|id| id.topic == topic.id);
        let Some(last_index) = ids.map(|id| id.index.get()).max() else { return };
        for index in last_index + 1..topic.partitions() {
            let id = PartitionId::new(topic.id, PartitionIndex::new(index));
            let bounds = Some(Bounds { start: 0, end: None });
            self.plan
                .set(id, PlannedPartition { topic: topic.name.clone(), generation: 0, bounds });
        }
    }

    async fn wait(&mut self, until: Duration, output: &Arc<Output>) -> Result<()> {
        let until = self.started_at + until.min(self.next_tick);
        tokio::select! {
            biased;
            Some(event) = self.events.recv() => return self.on_event(event, output),
            Ok(()) = self.view_changes.changed() => self.on_metadata_change(),
            () = self.plan.changed() => {}
            () = output.freed() => {}
            () = tokio::time::sleep_until(until) => {}
        }
        Ok(())
    }

    /// Sends requests for the partitions that have none in flight. Returns the time of the next
    /// check.
    fn send_requests(&mut self, now: Duration, output: &Output) -> Result<Duration> {
        let mut check_at = self.next_tick;
        if output.buffered_bytes() >= self.config.buffer_bytes {
            return Ok(check_at);
        }

        // Once half of the buffer is used, each partition may use only its share of that half, so
        // that the backlogs of a few partitions cannot fill the buffer.
        let half_bytes = self.config.buffer_bytes.div_ceil(2);
        let share_bytes = if output.buffered_bytes() >= half_bytes {
            Some(half_bytes.div_ceil(self.partitions.len().max(1)))
        } else {
            None
        };
        let allowance = |id| {
            share_bytes.map(|share_bytes| share_bytes.saturating_sub(output.buffered_bytes_of(id)))
        };

        let mut by_node: BTreeMap<NodeId, Vec<PartitionId>> = BTreeMap::new();
        let idle_ids: Vec<PartitionId> = self
            .partitions
            .iter()
            .filter(|(_, it)| it.has_bounds && !it.is_in_flight && !it.is_done())
            .filter(|(id, _)| allowance(**id) != Some(0))
            .map(|(id, _)| *id)
            .collect();
        for id in idle_ids {
            match self.resolve_route(id, now)? {
                Route::Node(leader) => by_node.entry(leader).or_default().push(id),
                Route::RetryAt(at) => check_at = check_at.min(at),
            }
        }

        for (node, ids) in by_node {
            if let Err(at) = self.send_request(node, ids, allowance, now) {
                check_at = check_at.min(at);
            }
        }
        Ok(check_at)
    }

    /// Finds the node to fetch a partition from. Fails if the topic of a fixed plan was deleted.
    fn resolve_route(&mut self, id: PartitionId, now: Duration) -> Result<Route> {
        let partition = self.partitions.get_mut(&id).expect("the id is one of the keys");
        let topic = partition.topic.clone();
        if now < partition.not_before {
            return Ok(Route::RetryAt(partition.not_before));
        }

        // The topic was known when reading started, so if it is missing it has been deleted.
        let metadata = self.client.view.topic(&topic).filter(|metadata| metadata.id == id.topic);
        let Some(metadata) = metadata else {
            let text = format!("topic {topic:?} was deleted");
            let error = Error::local(ErrorCode::UnknownTopicId, text);
            if self.plan.is_fixed() {
                return Err(error);
            }
            partition.back_off(now, Duration::ZERO, error);
            return Ok(Route::RetryAt(partition.not_before));
        };
        partition.is_in_store = metadata.is_store;

        if let Some(follower) = partition.read_replica {
            return Ok(Route::Node(follower));
        }

        let index = id.index.get();
        let leader = self.config.node.or(partition.leader).or_else(|| metadata.leader(index));
        partition.leader = leader;
        if let Some(leader) = leader {
            return Ok(Route::Node(leader));
        }

        let text = format!("no leader of {topic}/{index} is known");
        let error = Error::local(ErrorCode::LeaderUnknown, text);
        partition.back_off(now, Duration::ZERO, error);
        self.client.want_refresh();
        Ok(Route::RetryAt(partition.not_before))
    }

    /// Sends one request to a node. During the backoff of its link, returns when that ends.
    /// `allowance` returns how many bytes a partition may fetch, if it has a limit of its own.
    fn send_request(
        &mut self,
        to: NodeId,
        mut ids: Vec<PartitionId>,
        allowance: impl Fn(PartitionId) -> Option<usize>,
        now: Duration,
    ) -> Result<(), Duration> {
        let rack = self.rack_for(to, now);
        let node = self.nodes.entry(to).or_default();
        node.link.open(&self.client, to, &self.event_sender, now)?;
        if node.in_flight.len() >= REQUESTS_MAX {
            return Ok(());
        }

        let is_of_first_round =
            self.first_round.is_running() && ids.iter().any(|id| !self.partitions[id].was_tried());
        if is_of_first_round {
            // One partition may fill the whole response.
            ids.sort_by_cached_key(|_| backoff::random());
        }
        // Partitions without records must not prolong the round.
        let max_wait = if is_of_first_round { Duration::ZERO } else { self.config.max_wait };

        node.last_request_id += 1;
        // The server fills a response starting at the index derived from the request id. Put the
        // partition that has waited longest at that index.
        ids.sort_by_key(|id| self.partitions.get(id).map(|partition| partition.last_records_at));
        let first_index = usize::try_from(node.last_request_id).unwrap_or(0) % ids.len();
        ids.rotate_right(first_index);

        let mut requested = Vec::with_capacity(ids.len());
        let mut positions = Vec::with_capacity(ids.len());
        for id in ids {
            let partition = self.partitions.get_mut(&id).expect("the id is one of the keys");
            partition.is_in_flight = true;
            requested.push(RequestedPartition { id, generation: partition.generation });
            // 0 means that only the limit of the whole response applies.
            let bytes = allowance(id).map_or(0, |bytes| bytes.min(self.config.fetch_bytes));
            positions.push(v1::FetchPosition {
                topic_id: id.topic.to_bytes().to_vec().into(),
                partition: id.index.get(),
                offset: partition.position,
                max_bytes: u32::try_from(bytes).expect("validated"),
                wants_previous_checksum: partition.checked_on != node.link.id(),
            });
        }

        let max_bytes = node.response_bytes(self.config.buffer_bytes).min(self.config.fetch_bytes);
        let request = v1::FetchRequest {
            request_id: node.last_request_id,
            max_wait_ms: u32::try_from(max_wait.as_millis()).unwrap_or(u32::MAX),
            min_bytes: 1,
            max_bytes: u32::try_from(max_bytes).expect("validated"),
            positions,
            rack,
        };
        node.in_flight
            .insert(node.last_request_id, InFlightRequest { sent_at: now, partitions: requested });
        node.link.send(request);
        Ok(())
    }

    /// Warns about the partition that has been unreadable for the longest time.
    fn warn_if_stalled(&mut self) {
        let longest_stall = self
            .partitions
            .iter()
            .filter_map(|(id, partition)| Some((id, partition, partition.stall()?)))
            .max_by_key(|(_, _, stall)| stall.duration);
        let Some((id, partition, Stall { duration, cause })) = longest_stall else {
            self.stall = StallWarning::default();
            return;
        };

        if self.stall.claim_warning(duration) {
            let topic = &partition.topic;
            let index = id.index;
            let seconds = duration.as_secs();
            tracing::warn!(
                "could not read {topic}/{index} for {seconds} s; still retrying: {cause}"
            );
        }
    }

    /// Fails the reader if a partition has been unreadable for too long.
    fn check_deadlines(&self, now: Duration) -> Result<()> {
        for (id, partition) in &self.partitions {
            partition.check_deadline(now, self.config.give_up_after, || {
                format!("read {}/{}", partition.topic, id.index)
            })?;
        }
        Ok(())
    }

    /// The partition, if it is still read in that generation.
    fn current_partition(&mut self, requested: RequestedPartition) -> Option<&mut Partition> {
        self.partitions
            .get_mut(&requested.id)
            .filter(|partition| partition.generation == requested.generation)
    }

    /// Handles a permanent error of a partition. With a fixed plan, the error ends all fetching.
    /// With a changing plan, it stops only that partition.
    fn stop_partition(&mut self, id: PartitionId, error: Error, output: &Output) -> Result<()> {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_grow_with_the_rate_of_the_link_as_far_as_the_buffer_allows() {
        let mut node = Node::default();
        for (elapsed_ms, mebibytes) in [(3_000, 1), (500, 2), (0, 4)] {
            node.record_rate(1 << 20, Duration::from_millis(elapsed_ms));
            assert_eq!(node.response_bytes(32 << 20), mebibytes << 20);
        }
    }
}
