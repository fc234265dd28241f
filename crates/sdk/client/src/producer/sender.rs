//! The task that moves batches from a producer's buffers to the servers and owns all state for
//! that.
//!
//! Each iteration of its loop checks the buffers that signaled new records, advances every ready
//! partition, passes the resulting batches to the streams (one request for all partitions of a
//! node), and then waits for the next event. No other step waits.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use quipu_proto::v1;
use quipu_types::{ErrorCode, NodeId, TopicId};
use tokio::sync::{mpsc, watch};

use super::builder::Config;
use super::inbox::Inbox;
use crate::Error;
use crate::link::{LinkEvent, LinkId};
use crate::shared::Shared;
use crate::stall::StallWarning;
use crate::tasks::spawn_detached;

mod answer;
mod attempts;
mod failing;
mod identity;
mod invalid;
mod node;
mod packing;
mod partition;

use super::delivery::with_effect;
use identity::Identities;
pub(super) use identity::parse_identity;
use node::{Node, Pending};
use partition::{Batch, OutgoingBatch, Partition};

/// Capacity of the channel that carries events from all streams to the sender.
const EVENTS_MAX: usize = 256;
/// Interval between checks for expired deadlines and unresponsive servers.
const TICK: Duration = Duration::from_millis(100);
/// A server that has not responded for this long may have lost its leadership without noticing, so
/// the client refreshes its metadata.
const UNRESPONSIVE_AFTER: Duration = Duration::from_secs(2);
/// The same applies to a request that is this old, even if the server responds to later ones.
const OVERDUE_AFTER: Duration = Duration::from_secs(15);
/// The same applies to a connection that is not open after this long. The address of a deleted pod
/// does not refuse connections. The limit can be short, because no batch has been sent yet.
const CONNECT_OVERDUE_AFTER: Duration = Duration::from_millis(500);
/// Server-side timeout of one request. A request that times out is sent again, so this is far
/// longer than a slow commit. Metadata and pings reveal a lost leader much earlier.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// A stream is abandoned when it has been unresponsive for this long beyond the request timeout.
const GRACE: Duration = Duration::from_secs(15);

/// Identifies a partition by topic id, so that a re-created topic has different keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Key {
    topic_id: TopicId,
    partition: u32,
}

/// Starts the task. It exits once the inbox is closed and all batches have completed.
pub(super) fn start(client: Arc<Shared>, config: Config, inbox: Arc<Inbox>) {
    spawn_detached(Sender::new(client, config, inbox).run());
}

/// A `Duration` that denotes a time, such as `now`, counts from the start of the producer: see
/// [`Inbox::now`].
struct Sender {
    client: Arc<Shared>,
    config: Config,
    inbox: Arc<Inbox>,
    partitions: HashMap<Key, Partition>,
    nodes: HashMap<NodeId, Node>,
    identities: Identities,
    /// Partitions that may be able to make progress.
    ready: VecDeque<Key>,
    /// Partitions with a batch that lingers only until nothing is in flight.
    lingering: BTreeSet<Key>,
    timers: BinaryHeap<Reverse<(Duration, Key)>>,
    next_tick: Duration,
    /// The last time at which a batch was stored or nothing was outstanding.
    stored_at: Duration,
    stall: StallWarning,
    last_request_id: u64,
    flushed_below: u64,
    events: mpsc::Receiver<LinkEvent<v1::ProduceResponse>>,
    event_sender: mpsc::Sender<LinkEvent<v1::ProduceResponse>>,
    view_changes: watch::Receiver<u64>,
}

/// The result of one step of a partition.
enum Step {
    /// Another step may be possible immediately.
    Again,
    /// The partition waits for an event.
    Wait,
    /// The partition waits until this time.
    At(Duration),
}

fn has_nothing_in_flight(nodes: &HashMap<NodeId, Node>) -> bool {
    nodes.values().all(|node| node.in_flight.is_empty())
}

impl Drop for Sender {
    /// Releases all waiting callers if the task panics or its runtime shuts down.
    fn drop(&mut self) {
        let buffers = self.partitions.values().map(|partition| partition.buffer.clone());
        let dropped = self.inbox.abandon(buffers);
        let unconfirmed: u64 = self.partitions.values().map(|it| it.queue.records()).sum();
        if dropped + unconfirmed > 0 {
            tracing::warn!(
                "a producer stopped: {dropped} record(s) were dropped, and {unconfirmed} more may \
                 not be stored; await their deliveries, or flush it, before the program ends"
            );
        }
    }
}

impl Sender {
    fn new(client: Arc<Shared>, config: Config, inbox: Arc<Inbox>) -> Self {
        let (event_sender, events) = mpsc::channel(EVENTS_MAX);
        Self {
            view_changes: client.view.changes(),
            client,
            config,
            inbox,
            partitions: HashMap::new(),
            nodes: HashMap::new(),
            identities: Identities::new(config.first_identity),
            ready: VecDeque::new(),
            lingering: BTreeSet::new(),
            timers: BinaryHeap::new(),
            next_tick: Duration::ZERO,
            stored_at: Duration::ZERO,
            stall: StallWarning::default(),
            last_request_id: 0,
            flushed_below: 0,
            events,
            event_sender,
        }
    }

    async fn run(mut self) {
        loop {
            self.poll_buffers();
            self.poll_timers();
            if has_nothing_in_flight(&self.nodes) {
                self.ready.extend(std::mem::take(&mut self.lingering));
            }
            if let Some(deadline) = self.inbox.expired_close_timeout() {
                self.give_up(deadline);
            }

            while self.inbox.stopped_by().is_none()
                && let Some(key) = self.next_ready()
            {
                self.advance(key);
            }
            self.stop_after_failure();
            self.send_pending();

            if self.inbox.is_closed() && self.inbox.is_settled() {
                return;
            }
            self.wait().await;
        }
    }

    async fn wait(&mut self) {
        let now = self.inbox.now();
        let is_idle = self.inbox.is_settled();
        let tick_at = if !is_idle {
            self.next_tick
        } else if self.client.channels.topic_changes().is_some() {
            // The in-memory test broker cannot become unresponsive, so an idle sender needs no
            // tick.
            now + crate::clock::FOREVER
        } else {
            now + UNRESPONSIVE_AFTER
        };
        let wake_at = self.timers.peek().map_or(tick_at, |Reverse((at, _))| (*at).min(tick_at));
        let inbox = self.inbox.clone();

        tokio::select! {
            biased;
            Some(event) = self.events.recv() => self.on_event(event),
            Some(init_result) = self.identities.init_result() => self.on_identity(init_result),
            Ok(()) = self.view_changes.changed() => self.on_metadata_change(),
            () = inbox.woken() => {}
            () = tokio::time::sleep_until(self.inbox.instant(wake_at)) => {}
        }

        if is_idle {
            self.stored_at = self.inbox.now();
        }
        // Handle all events that are already queued, so that the next requests are larger.
        while let Ok(event) = self.events.try_recv() {
            self.on_event(event);
        }
    }

    fn poll_buffers(&mut self) {
        for buffer in self.inbox.take_announced() {
            let key = Key { topic_id: buffer.topic.id, partition: buffer.partition };
            let config = &self.config;
            self.partitions.entry(key).or_insert_with(|| Partition::new(buffer, config));
            self.ready.push_back(key);
        }

        let flush_below = self.inbox.flush_below();
        if flush_below > self.flushed_below || self.inbox.is_closed() {
            self.flushed_below = flush_below;
            self.ready.extend(self.partitions.keys());
        }
    }

    fn poll_timers(&mut self) {
        let now = self.inbox.now();
        while let Some(Reverse((at, key))) = self.timers.peek().copied() {
            if at > now {
                break;
            }
            self.timers.pop();
            self.ready.push_back(key);
        }

        if now >= self.next_tick {
            self.next_tick = now + TICK;
            self.expire_all(now);
            self.abandon_unresponsive(now);
            self.warn_if_stalled(now);
        }
    }

    /// Warns about prolonged delivery failures.
    fn warn_if_stalled(&mut self, now: Duration) {
        if self.inbox.is_settled() {
            self.stored_at = now;
        }
        // A batch that is still waiting for more records is not late.
        if !self.stall.claim_warning(now.saturating_sub(self.stored_at + self.config.linger)) {
            return;
        }

        let cause = self
            .partitions
            .values()
            .find_map(|partition| partition.last_error.clone())
            .or_else(|| self.client.last_connect_error())
            .map_or_else(|| "no response received".to_owned(), |error| error.to_string());
        let seconds = (now - self.stored_at).as_secs();
        tracing::warn!("nothing could be delivered for {seconds} s; still retrying: {cause}");
    }

    /// The next partition to process: one that is marked ready, or else the one that has waited
    /// longest for its node.
    fn next_ready(&mut self) -> Option<Key> {
        if let Some(key) = self.ready.pop_front() {
            return Some(key);
        }
        let now = self.inbox.now();
        self.nodes.values_mut().find_map(|node| node.pop_waiting(now))
    }

    /// Advances one partition until it has to wait.
    fn advance(&mut self, key: Key) {
        let now = self.inbox.now();
        loop {
            match self.step(key, now) {
                Step::Again => {}
                Step::Wait => return,
                Step::At(at) => {
                    self.timers.push(Reverse((at, key)));
                    return;
                }
            }
        }
    }

    /// Moves the partition's next batch into its queue, or sends a queued batch.
    fn step(&mut self, key: Key, now: Duration) -> Step {
        let Some(partition) = self.partitions.get_mut(&key) else { return Step::Wait };
        if !partition.queue.has_waiting() {
            return self.take_batch(key, now);
        }

        if now < partition.attempts.not_before {
            return Step::At(partition.attempts.not_before);
        }
        if partition.queue.needs_identity() {
            let has_identity = self.assign_identity(key);
            if !has_identity {
                return Step::Wait;
            }
        }

        let leader = match self.resolve_leader(key, now) {
            Ok(leader) => leader,
            Err(step) => return step,
        };
        match self.open_route(leader, key, now) {
            Ok(route) => self.send(key, route),
            Err(step) => step,
        }
    }

    /// Moves the next batch from the buffer into the queue if the batch is due.
    fn take_batch(&mut self, key: Key, now: Duration) -> Step {
        let Some(partition) = self.partitions.get_mut(&key) else { return Step::Wait };
        if !partition.queue.has_room() {
            return Step::Wait;
        }

        let Some(oldest) = partition.buffer.poll_oldest() else { return Step::Wait };
        let due_at = oldest.opened_at + self.config.linger;
        let is_flushed = oldest.id < self.inbox.flush_below() || self.inbox.is_closed();
        let is_idle = partition.queue.is_empty() && has_nothing_in_flight(&self.nodes);
        let may_linger = self.config.lingers_when_idle || !is_idle;
        if may_linger && now < due_at && !oldest.is_sealed && !is_flushed {
            if !self.config.lingers_when_idle {
                self.lingering.insert(key);
            }
            return Step::At(due_at);
        }

        if let Some(leader) = partition.leader
            && let Some(node) = self.nodes.get_mut(&leader)
        {
            let is_admitted = node.try_admit(key, oldest.opened_at, now);
            if !is_admitted {
                return Step::Wait;
            }
        }

        let Some(open_batch) = partition.buffer.take() else { return Step::Wait };
        let plain_bytes = open_batch.builder.size_bytes();
        let codec = partition.packing.choose_codec(self.config.compression, plain_bytes);
        match Batch::finish(open_batch, codec) {
            Ok(batch) => {
                partition.packing.record_result(codec, plain_bytes, batch.bytes());
                let deadline = batch.opened_at + self.config.delivery_timeout;
                let records = batch.records();
                partition.queue.push(batch, records, deadline);
            }
            Err(failure) => {
                let (batch, error) = *failure;
                batch.settle(&self.inbox, &partition.buffer, Err(error));
            }
        }
        Step::Again
    }

    /// The node to send to, or else what the partition waits for. Fails the batches of a deleted
    /// topic.
    fn resolve_leader(&mut self, key: Key, now: Duration) -> Result<NodeId, Step> {
        let Some(partition) = self.partitions.get_mut(&key) else { return Err(Step::Wait) };
        if let Some(leader) = partition.leader {
            return Ok(leader);
        }

        let name = &partition.buffer.topic.name;
        // The topic was known when the record was enqueued, so if it is missing now, it has been
        // deleted.
        let Some(topic) = self.client.view.topic(name).filter(|topic| topic.id == key.topic_id)
        else {
            let text = format!("topic {name:?} was deleted");
            let error = Error::local(ErrorCode::UnknownTopicId, text);
            self.fail_all(key, |effect| with_effect(error.clone(), effect));
            return Err(Step::Wait);
        };

        let Some(leader) = topic.leader(key.partition) else {
            let text = format!("no leader of {name}/{} is known", key.partition);
            let error = Error::local(ErrorCode::LeaderUnknown, text);
            partition.record_failure(now, Duration::ZERO, error);
            self.client.want_refresh();
            return Err(Step::At(partition.attempts.not_before));
        };
        partition.leader = Some(leader);
        Ok(leader)
    }

    /// Returns the stream to a node, opening one if necessary.
    fn open_route(&mut self, leader: NodeId, key: Key, now: Duration) -> Result<LinkId, Step> {
        let node = self.nodes.entry(leader).or_default();
        if node.link.id().is_some() && !node.has_room() {
            node.queue_for_retry(key);
            return Err(Step::Wait);
        }
        node.link.open(&self.client, leader, &self.event_sender, now).map_err(Step::At)
    }

    fn send(&mut self, key: Key, route: LinkId) -> Step {
        let is_transactional = self.config.transactional.is_some();
        let Some(partition) = self.partitions.get_mut(&key) else { return Step::Wait };
        let Some(OutgoingBatch { number, records, span }) =
            partition.take_next(route, is_transactional)
        else {
            return Step::Wait;
        };

        let node =
            self.nodes.get_mut(&route.node).expect("the node was added when its route was opened");
        let batch = v1::ProduceBatch {
            topic_id: key.topic_id.to_bytes().to_vec().into(),
            partition: key.partition,
            records,
        };
        node.push(Pending { key, number, batch, span });
        Step::Again
    }

    fn send_pending(&mut self) {
        let now = self.inbox.now();
        let acks = match self.config.acks {
            quipu_types::Acks::None => v1::Acks::None,
            quipu_types::Acks::Leader => v1::Acks::Leader,
            quipu_types::Acks::Quorum => v1::Acks::Quorum,
        };
        let timeout = self.request_timeout();

        for node in self.nodes.values_mut() {
            node.send_pending(now, |batches, span| {
                self.last_request_id += 1;
                v1::ProduceRequest {
                    request_id: self.last_request_id,
                    acks: acks.into(),
                    timeout_ms: u32::try_from(timeout.as_millis()).expect("at most 60 s"),
                    batches,
                    traceparent: span.map(|span| span.to_string()).unwrap_or_default(),
                }
            });
        }
    }

    /// Server-side timeout of one request.
    fn request_timeout(&self) -> Duration {
        REQUEST_TIMEOUT.min(self.config.delivery_timeout)
    }

    /// Handles a metadata change. Partitions that were waiting for a new leader and now have one
    /// retry immediately.
    fn on_metadata_change(&mut self) {
        for (key, partition) in &mut self.partitions {
            if partition.leader.is_some() || !partition.queue.has_waiting() {
                continue;
            }
            let leader = self.client.view.leader(&partition.buffer.topic.name, key.partition);
            if leader.is_some() && leader != partition.failed_leader {
                partition.attempts.not_before = partition.attempts.not_before.min(self.inbox.now());
                self.ready.push_back(*key);
            }
        }
    }
}
