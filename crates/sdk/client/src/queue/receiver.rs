//! Finds the partitions that have ready records, and visits them in turn.
//!
//! Every node gets a `Wait` call, and reports the ready partitions that it leads. New leaders and
//! new partitions therefore need no metadata. All calls run in tasks, and all state is in the
//! receiver, which makes [`Receiver::receive`] cancel-safe.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt;
use futures::future::try_join_all;
use quipu_proto::v1::{self, Queue};
use quipu_types::NodeId;
use quipu_types::limits::{
    QUEUE_CALL_ITEMS_MAX, QUEUE_RECEIVE_BYTES_MAX, QUEUE_RECEIVER_BYTES_MAX,
};
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::calls::{Queues, WAIT_MAX, is_permanent, reference};
use super::locking::{Locked, Offer};
use crate::clock::FOREVER;
use crate::leader::OVERDUE_AFTER;
use crate::stall::StallWarning;
use crate::tasks::{Task, spawn_detached, spawn_owned};
use crate::{ConnectionState, Error, IntoName, Result, backoff};

/// The pause before the next `Wait` call to a node that has reported ready partitions.
const WAIT_INTERVAL: Duration = Duration::from_millis(100);
/// The pause before the next `Wait` after a `Receive` without records.
const EMPTY_RECEIVE_PAUSE: Duration = Duration::from_millis(10);
/// How long the first `Receive` waits for the slower nodes. Otherwise, receivers that are used only
/// once would drain the nearest node before any other.
const FAIRNESS_DELAY: Duration = Duration::from_millis(50);
/// How long after the first node's response a call waits for the other nodes, before it returns no
/// records. It is also the time for which all leaders must fail before the state becomes
/// `Reconnecting`.
const SLOW_NODES_TIMEOUT: Duration = Duration::from_secs(2);
/// The byte limit of a `Receive` that starts while another is overdue. If a slow link is the cause,
/// further large responses would delay all of them until their locks end.
const EXTRA_RECEIVE_BYTES_MAX: u32 = 128 << 10;
/// How many consecutive "not found" errors of a node are retried before it counts as probed. A
/// recreated queue has a new id, and causes these errors until the node and the client know it.
const NOT_FOUND_RETRIES_MAX: u32 = 6;

/// Receives the records of one or several queues. See [`Queues::receiver`].
#[derive(Debug)]
pub struct Receiver {
    client: Queues,
    /// Pairs of a topic or an alias, and the name of a queue.
    subscriptions: Vec<(Arc<str>, Arc<str>)>,
    /// The template of each `Receive` request, with the receiver's name and its byte limit.
    request: v1::ReceiveRequest,
    /// The topics of the aliases at the last lookup. `None` if another lookup is needed.
    aliases: Option<Vec<Arc<[Arc<str>]>>>,
    lookup: Option<Task<Result<Vec<Vec<Queue>>>>>,
    lookup_failure: Option<Failure>,
    queues: BTreeMap<u64, Queue>,
    nodes: BTreeMap<NodeId, Node>,
    /// When the first of `nodes` responded.
    responded_at: Option<Instant>,
    ready: VecDeque<Source>,
    /// The `Receive` calls in flight. All except `current` are overdue.
    receiving: BTreeMap<Source, oneshot::Receiver<Result<Offer>>>,
    /// The latest `Receive`, and the time at which it is overdue.
    current: Option<(Source, Instant)>,
    throttled_until: Instant,
    /// Lets [`Self::close`] wait for the tasks that may hold locks. Each task keeps a subscription
    /// to this channel until it ends. No value is ever sent.
    locking: watch::Sender<()>,
    state: watch::Sender<ConnectionState>,
    stall: StallWarning,
    /// See [`Self::unreached`].
    unreached: Option<Error>,
}

/// A partition of a queue, and the node that reported it as ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Source {
    node: NodeId,
    queue_id: u64,
    partition: u32,
}

#[derive(Debug, Default)]
struct Node {
    wait: Option<Task<Result<v1::WaitReadyResponse>>>,
    /// Whether the node's probe has ended. The probe is its first `Wait` call, which returns
    /// immediately instead of long-polling.
    is_probed: bool,
    /// The earliest time for the next `Wait`.
    paused_until: Option<Instant>,
    failure: Option<Failure>,
}

/// Consecutive failures, and the last error.
#[derive(Debug)]
struct Failure {
    since: Instant,
    count: u32,
    error: Error,
}

impl Failure {
    /// Adds one failure with `error` to the `earlier` consecutive failures, if there were any.
    fn after(earlier: Option<Self>, error: Error) -> Self {
        match earlier {
            Some(Self { since, count, .. }) => {
                Self { since, count: count.saturating_add(1), error }
            }
            None => Self { since: Instant::now(), count: 1, error },
        }
    }

    fn pause(&self) -> Duration {
        backoff::pause(self.count, self.error.throttle_pause().unwrap_or_default())
    }
}

/// What a call of [`Receiver::run`] waits for.
#[derive(Clone, Copy)]
enum Goal {
    /// Up to `max` records, which are locked and returned.
    Records { max: usize },
    /// A partition with ready records. No `Receive` is started, and no record is returned.
    Readiness,
}

enum Event {
    LookedUp(Result<Vec<Vec<Queue>>>),
    Waited(NodeId, Result<v1::WaitReadyResponse>),
    Received(Source, Result<Offer>),
}

impl Queues {
    /// A receiver for existing queues, each given as its topic or an alias, and its name. It makes
    /// no call yet, and is cheap enough to be used only once.
    ///
    /// It follows resets, new partitions and new leaders. If a topic is appended to an alias, the
    /// receiver declares the queue there too.
    pub fn receiver(
        &self,
        queues: impl IntoIterator<Item = (impl IntoName, impl IntoName)>,
    ) -> Receiver {
        let subscriptions =
            queues.into_iter().map(|(topic, name)| (topic.into_name(), name.into_name()));
        let receiver = Receiver {
            client: self.clone().validate_only(false),
            subscriptions: subscriptions.collect(),
            request: v1::ReceiveRequest::default(),
            aliases: None,
            lookup: None,
            lookup_failure: None,
            queues: BTreeMap::new(),
            nodes: BTreeMap::new(),
            responded_at: None,
            ready: VecDeque::new(),
            receiving: BTreeMap::new(),
            current: None,
            throttled_until: Instant::now(),
            locking: watch::Sender::default(),
            state: watch::Sender::new(ConnectionState::Connected),
            stall: StallWarning::default(),
            unreached: None,
        };
        receiver.named(&self.shared.service)
    }
}

impl Receiver {
    /// Sets the name that a description shows as the holder of a lock. It is cut to 64 bytes.
    /// Default: the client's service.
    #[must_use]
    pub fn named(mut self, holder: &str) -> Self {
        let holder = &holder[..holder.floor_char_boundary(QUEUE_RECEIVER_BYTES_MAX)];
        self.request.receiver = holder.replace(char::is_control, " ");
        self
    }

    /// Limits the size of the records of one call. The first record is returned even if it is
    /// larger. Default and maximum: 8 MiB.
    #[must_use]
    pub fn max_bytes(mut self, bytes: u32) -> Self {
        // In a request, 0 means the maximum.
        self.request.max_bytes = if bytes as usize > QUEUE_RECEIVE_BYTES_MAX { 0 } else { bytes };
        self
    }

    /// Watches whether a leader of any partition is reachable. It changes only during
    /// [`Self::receive`].
    #[must_use]
    pub fn connection_state(&self) -> watch::Receiver<ConnectionState> {
        self.state.subscribe()
    }

    /// Locks and returns up to `max` records of one partition, and at most 1,000. Returns none if
    /// none is ready within `wait`. With `Duration::ZERO` it checks each node once, and with
    /// `Duration::MAX` it waits forever. If a response is late, its locks are renewed first, and
    /// the records that another receiver has got meanwhile are omitted.
    ///
    /// Cancel-safe: the records of a dropped future are returned by the next call or, if that does
    /// not follow promptly, are deferred.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`, `UNKNOWN_QUEUE`, `DENIED`. Other failures are retried and logged, and are
    /// returned only if no leader is reachable at the end of `wait`. The receiver stays usable.
    pub async fn receive(&mut self, max: usize, wait: Duration) -> Result<Vec<Locked>> {
        self.run(Goal::Records { max }, wait).await
    }

    /// Waits like [`Self::receive`], and returns whether a record is ready. It locks nothing, so
    /// another receiver can get the record first.
    ///
    /// # Errors
    /// As [`Self::receive`].
    pub async fn ready(&mut self, wait: Duration) -> Result<bool> {
        self.run(Goal::Readiness, wait).await?;
        Ok(!self.ready.is_empty())
    }

    /// Why the last call could not check some partitions, which may have ready records.
    #[doc(hidden)]
    #[must_use]
    pub fn unreached(&self) -> Option<Error> {
        self.unreached.clone()
    }

    /// Drives the lookups and the calls to the nodes, until `goal` is reached or `wait` has passed.
    async fn run(&mut self, goal: Goal, wait: Duration) -> Result<Vec<Locked>> {
        if matches!(goal, Goal::Records { max: 0 }) || self.subscriptions.is_empty() {
            return Err(Error::invalid(
                "receive needs a queue, and a maximum of at least 1 record",
            ));
        }
        if wait.is_zero() && self.ready.is_empty() {
            self.probe_again();
        }

        let deadline = Instant::now() + wait.min(WAIT_MAX);
        let mut changes = self.client.shared.view.changes();
        loop {
            self.client.shared.channels.check_not_replaced()?;
            self.start_lookup();

            let now = Instant::now();
            let only_probes = now >= deadline;
            let wait_at = self.start_waits(now, only_probes);
            let receive_at = self.receive_at();
            let end_at = self.end_at(deadline);
            let wake_at =
                [wait_at, receive_at, end_at].into_iter().flatten().min().unwrap_or(now + FOREVER);

            // Responses come first, so that no call is started or abandoned needlessly.
            let event = tokio::select! {
                biased;
                event = poll_fn(|context| self.poll_event(context)) => Some(event),
                () = async {}, if wake_at <= now => None,
                () = sleep_until(wake_at) => None,
                _ = changes.changed() => None,
            };

            let mut records = Vec::new();
            match event {
                Some(Event::LookedUp(Err(error))) if Instant::now() >= deadline => {
                    return Err(error);
                }
                Some(Event::LookedUp(result)) => self.on_lookup(result)?,
                Some(Event::Waited(node, Ok(response))) => self.on_ready(node, &response.ready),
                Some(Event::Received(source, Ok(offer))) => {
                    let max = match goal {
                        Goal::Records { max } => max,
                        // The offer is left from an earlier `receive`. Its records are deferred.
                        Goal::Readiness => 0,
                    };
                    records = self.accept_offer(source, offer, max);
                }
                Some(
                    Event::Waited(node, Err(error))
                    | Event::Received(Source { node, .. }, Err(error)),
                ) => {
                    self.record_failure(node, error)?;
                }
                None if receive_at.is_some_and(|at| at <= now) => match goal {
                    Goal::Records { max } => self.start_receive(max),
                    Goal::Readiness => return Ok(records),
                },
                None if end_at.is_some_and(|at| at <= now) => {
                    self.report_failures()?;
                    return Ok(records);
                }
                None => {}
            }

            // An outage is returned only at the end of the wait. Until then, the calls are retried.
            drop(self.report_failures());
            if !records.is_empty() {
                return Ok(records);
            }
        }
    }

    /// Waits until the records of a cancelled [`Self::receive`] are deferred, at most for the
    /// request timeout, or for 2 s in an outage. A dropped receiver does that in the background, so
    /// call this before the process exits.
    pub async fn close(self) {
        let locking = self.locking.clone();
        let shared = Arc::clone(&self.client.shared);
        drop(self);
        // After a timeout, the records return to their queue when their locks end.
        tokio::select! {
            biased;
            _ = timeout(shared.settings.commit_timeout(), locking.closed()) => {}
            () = shared.view.outage_after(SLOW_NODES_TIMEOUT) => {}
        }
    }

    fn poll_event(&mut self, context: &mut Context<'_>) -> Poll<Event> {
        if let Some(result) = take_result(&mut self.lookup, context) {
            if result.is_err() {
                self.aliases = None;
            }
            return Poll::Ready(Event::LookedUp(result));
        }

        for (id, node) in &mut self.nodes {
            if let Some(result) = take_result(&mut node.wait, context) {
                return Poll::Ready(Event::Waited(*id, result));
            }
        }

        for (&source, reply) in &mut self.receiving {
            if let Poll::Ready(result) = reply.poll_unpin(context) {
                self.receiving.remove(&source);
                if self.current.is_some_and(|(current, _)| current == source) {
                    self.current = None;
                }
                return Poll::Ready(Event::Received(source, result.unwrap_or(Err(Error::Closed))));
            }
        }
        Poll::Pending
    }

    fn start_lookup(&mut self) {
        let view = &self.client.shared.view;
        let aliases =
            Some(self.subscriptions.iter().filter_map(|(name, _)| view.alias(name)).collect());
        if self.lookup.is_some() || self.aliases == aliases {
            return;
        }

        self.aliases = aliases;
        let client = self.client.clone();
        let subscriptions = self.subscriptions.clone();
        let pause = self.lookup_failure.as_ref().map(Failure::pause);
        self.lookup = Some(spawn_owned(async move {
            if let Some(pause) = pause {
                sleep(pause).await;
            }
            let lookups = subscriptions.iter().map(|(topic, name)| client.resolve(topic, name));
            try_join_all(lookups).await
        }));
    }

    fn on_lookup(&mut self, result: Result<Vec<Vec<Queue>>>) -> Result<()> {
        match result {
            Ok(lists) => {
                let queues =
                    BTreeMap::from_iter(lists.into_iter().flatten().map(|it| (it.queue_id, it)));
                if !queues.keys().eq(self.queues.keys()) {
                    self.probe_again();
                }
                self.queues = queues;
                self.lookup_failure = None;
            }
            Err(error) if error.is_unavailable() => {
                self.lookup_failure = Some(Failure::after(self.lookup_failure.take(), error));
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    fn probe_again(&mut self) {
        self.responded_at = None;
        for node in self.nodes.values_mut() {
            *node = Node { failure: node.failure.take(), ..Node::default() };
        }
    }

    /// Starts the `Wait` calls that are due, and returns the time of the next.
    fn start_waits(&mut self, now: Instant, only_probes: bool) -> Option<Instant> {
        let view = self.client.shared.view.load();
        self.nodes.retain(|id, _| view.nodes.contains_key(id));
        if self.queues.is_empty() {
            return None;
        }

        let mut next_at: Option<Instant> = None;
        for &id in view.nodes.keys() {
            let node = self.nodes.entry(id).or_default();
            if node.wait.is_some() || (only_probes && node.is_probed) {
                continue;
            }
            if let Some(paused_until) = node.paused_until
                && paused_until > now
            {
                next_at = Some(next_at.map_or(paused_until, |at| at.min(paused_until)));
                continue;
            }

            let is_healthy = node.is_probed && node.failure.is_none();
            let wait_ms = if is_healthy { self.client.shared.channels.long_poll_ms() } else { 0 };
            let queues = self.queues.values().map(reference).collect();
            let shared = Arc::clone(&self.client.shared);
            node.wait = Some(spawn_owned(async move {
                shared.long_poll(id, wait_ms, v1::WaitReadyRequest { queues, wait_ms }).await
            }));
        }
        next_at
    }

    fn on_ready(&mut self, id: NodeId, ready: &[v1::ReadyPartition]) {
        let node = self.nodes.entry(id).or_default();
        let now = Instant::now();
        // Only a response without ready partitions clears the node's failure. Otherwise, the next
        // `Receive` shows whether the node has recovered.
        if ready.is_empty() {
            node.failure = None;
            node.paused_until = None;
        } else {
            node.paused_until = Some(now + WAIT_INTERVAL);
        }
        let is_first = !node.is_probed;
        node.is_probed = true;
        self.responded_at.get_or_insert(now);

        let mut new_sources: BTreeSet<_> = ready
            .iter()
            .map(|it| Source { node: id, queue_id: it.queue_id, partition: it.partition })
            .filter(|it| !self.receiving.contains_key(it))
            .collect();
        // A partition that is still ready keeps its place and is taken out of `new_sources`. The
        // node's other partitions are no longer ready.
        self.ready.retain(|source| source.node != id || new_sources.remove(source));
        self.ready.extend(new_sources);
        if is_first {
            // Shuffle, so that receivers do not all start with the same partition.
            self.ready.make_contiguous().sort_by_cached_key(|_| backoff::random());
        }
    }

    /// When to stop waiting for the probes of the live nodes: at `earliest` if all have ended, and
    /// otherwise `timeout` after the first response, but not before `earliest`. `None` if probes
    /// are outstanding and no node has responded yet.
    fn probed_at(&self, earliest: Instant, timeout: Duration) -> Option<Instant> {
        let is_probed = |id| self.nodes.get(&id).is_some_and(|node| node.is_probed);
        if self.client.shared.view.load().live_nodes().all(is_probed) {
            return Some(earliest);
        }
        self.responded_at.map(|at| earliest.max(at + timeout))
    }

    /// When the next `Receive` can start.
    fn receive_at(&self) -> Option<Instant> {
        if self.ready.is_empty() {
            return None;
        }
        let free_at = self.current.map_or(self.throttled_until, |(_, overdue_at)| overdue_at);
        self.probed_at(free_at, FAIRNESS_DELAY)
    }

    /// When the call can end without records.
    fn end_at(&self, deadline: Instant) -> Option<Instant> {
        // A `Receive` in flight is awaited, and has its own timeouts. Otherwise a caller whose wait
        // is shorter than a commit would never get a record.
        if self.lookup.is_some() || !self.receiving.is_empty() {
            return None;
        }
        self.probed_at(deadline, SLOW_NODES_TIMEOUT)
    }

    fn start_receive(&mut self, max: usize) {
        // If the previous `Receive` is overdue, its node may be frozen, so forget that node's ready
        // partitions. A node that still works reports them again.
        if let Some((overdue, _)) = self.current.take() {
            self.ready.retain(|it| it.node != overdue.node);
        }

        let Some(source) = self.ready.pop_front() else { return };
        let Some(queue) = self.queues.get(&source.queue_id) else { return };
        let max_bytes = match self.request.max_bytes {
            bytes if self.receiving.is_empty() => bytes,
            0 => EXTRA_RECEIVE_BYTES_MAX,
            bytes => bytes.min(EXTRA_RECEIVE_BYTES_MAX),
        };
        let request = v1::ReceiveRequest {
            queue: Some(reference(queue)),
            partition: source.partition,
            max_records: max.min(QUEUE_CALL_ITEMS_MAX).try_into().expect("at most 1,000"),
            max_bytes,
            ..self.request.clone()
        };

        let client = self.client.clone();
        let topic = queue.topic.as_str().into();
        let (reply, reply_receiver) = oneshot::channel();
        let running = self.locking.subscribe();
        self.receiving.insert(source, reply_receiver);
        self.current = Some((source, Instant::now() + OVERDUE_AFTER));
        spawn_detached(async move {
            client.lock(source.node, topic, request, reply).await;
            drop(running);
        });
    }

    fn accept_offer(&mut self, source: Source, offer: Offer, max: usize) -> Vec<Locked> {
        let has_more = offer.has_more;
        let records = offer.take(max);

        let node = self.nodes.entry(source.node).or_default();
        node.failure = None;
        if has_more && !records.is_empty() {
            self.ready.push_back(source);
        } else if self.ready.iter().all(|it| it.node != source.node) {
            // The pause prevents a busy loop if the node keeps reporting the partition.
            node.paused_until =
                if records.is_empty() { Some(Instant::now() + EMPTY_RECEIVE_PAUSE) } else { None };
        }
        records
    }

    /// Records that a call to a node has failed, and returns the error if it is permanent. After an
    /// unknown outcome, records may be locked. They return to their queue when their locks end.
    fn record_failure(&mut self, id: NodeId, error: Error) -> Result<()> {
        let is_stale = error.is_not_found();
        if is_stale {
            self.client.shared.queues.clear();
            self.aliases = None;
        } else if is_permanent(&error) {
            return Err(error);
        } else if let Some(pause) = error.throttle_pause() {
            self.throttled_until = Instant::now() + pause;
        } else {
            self.client.shared.want_refresh();
        }

        let node = self.nodes.entry(id).or_default();
        // Cancel the node's long poll, which would show only at its end that the node has
        // recovered. The next `Wait` call returns immediately.
        node.wait = None;
        let failure = Failure::after(node.failure.take(), error);
        node.is_probed |= !is_stale || failure.count > NOT_FOUND_RETRIES_MAX;
        node.paused_until = Some(Instant::now() + failure.pause());
        node.failure = Some(failure);
        Ok(())
    }

    /// For each leader of the queues' partitions, the failure that affects it, if any. The list is
    /// empty if no node has failed.
    fn leader_failures(&self) -> Vec<Option<&Failure>> {
        let any_failure = self.nodes.values().find_map(|node| node.failure.as_ref());
        if any_failure.is_none() {
            return Vec::new();
        }

        // `None` stands for the leaders that are not known.
        let mut leaders = BTreeSet::<Option<NodeId>>::new();
        let view = self.client.shared.view.load();
        for queue in self.queues.values() {
            if let Some(topic) = view.topics.get(queue.topic.as_str()) {
                leaders.extend(&topic.leaders);
            } else {
                leaders.insert(None);
            }
        }

        // A node that is cut off from the majority still responds, but leads nothing. If only
        // isolated nodes respond, any node's failure therefore counts for every leader.
        let is_isolated = self.client.shared.view.is_isolated();
        leaders
            .into_iter()
            .map(|leader| {
                let Some(id) = leader else { return any_failure };
                let own_failure = self.nodes.get(&id)?.failure.as_ref();
                if is_isolated { own_failure.or(any_failure) } else { own_failure }
            })
            .collect()
    }

    /// Updates the connection state, and logs failures that affect a partition. Fails if they affect
    /// all partitions.
    fn report_failures(&mut self) -> Result<()> {
        let mut failures = self.leader_failures();
        if let Some(failure) = &self.lookup_failure {
            failures.push(Some(failure));
        }
        let affects_all = failures.iter().all(Option::is_some);
        let Some(oldest) = failures.into_iter().flatten().min_by_key(|failure| failure.since)
        else {
            self.unreached = None;
            self.stall = StallWarning::default();
            self.publish_state(self.client_state());
            return Ok(());
        };

        let stalled = oldest.since.elapsed();
        let error = oldest.error.clone();
        let is_throttled = error.throttle_pause().is_some();
        self.unreached =
            if error.is_unavailable() && !is_throttled { Some(error.clone()) } else { None };
        if self.stall.claim_warning(stalled) {
            let (_, queue) = &self.subscriptions[0];
            let seconds = stalled.as_secs();
            tracing::warn!(%queue, "could not receive for {seconds} s; still retrying: {error}");
        }

        if affects_all && !is_throttled && stalled >= SLOW_NODES_TIMEOUT {
            self.publish_state(ConnectionState::Reconnecting);
        } else {
            self.publish_state(self.client_state());
        }

        // Do not return "not found": nodes reject the old id of a recreated queue with that
        // error. Only the next lookup shows whether the queue was really deleted.
        if affects_all && !error.is_not_found() { Err(error) } else { Ok(()) }
    }

    fn client_state(&self) -> ConnectionState {
        *self.client.shared.view.connection.borrow()
    }

    fn publish_state(&self, state: ConnectionState) {
        self.state.send_if_modified(|current| {
            let has_changed = *current != state;
            *current = state;
            has_changed
        });
    }
}

/// Removes a task that has finished, and returns its result.
fn take_result<T>(
    task: &mut Option<Task<Result<T>>>,
    context: &mut Context<'_>,
) -> Option<Result<T>> {
    let Poll::Ready(result) = pin!(task.as_mut()?.result()).poll(context) else { return None };
    *task = None;
    Some(result.unwrap_or(Err(Error::Closed)))
}
