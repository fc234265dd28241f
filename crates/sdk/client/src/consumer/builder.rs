//! Settings of a consumer, and joining its group.

use std::sync::Arc;
use std::time::Duration;

use super::config::{Assignor, Config, QueueSubscription, StartAt};
use super::member::{self, Member, Origin};
use super::pattern::Pattern;
use super::table::Table;
use super::{Consumer, ConsumerEvent, Pipe, Rebalance, Watcher};
use crate::reader::fetcher::Fetcher;
use crate::reader::{self, OutOfRange};
use crate::shared::Shared;
use crate::tasks::{spawn_detached, spawn_owned};
use crate::transactor::Transactor;
use crate::{Client, IntoName, Result, backoff};

/// Settings of a [`Consumer`].
///
/// ```no_run
/// # async fn example(client: quipu_client::Client) -> quipu_client::Result<()> {
/// use std::time::Duration;
///
/// use quipu_client::Start;
///
/// let consumer = client
///     .subscribe(["fees", "tolls"])
///     .glob("court.*")
///     .group("sms-service")
///     .start_at(Start::Latest)
///     .instance("sms-1")
///     .session_timeout(Duration::from_secs(30))
///     .join()
///     .await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use = "call join()"]
pub struct ConsumerBuilder {
    client: Arc<Shared>,
    config: Config,
}

impl ConsumerBuilder {
    pub(crate) fn new(client: Arc<Shared>, topics: Vec<String>) -> Self {
        let reading = reader::Config {
            buffer_bytes: 32 << 20,
            fetch_bytes: 4 << 20,
            max_wait: Duration::from_millis(500),
            below_start: OutOfRange::Earliest,
            above_end: OutOfRange::Fail,
            give_up_after: Duration::MAX,
            node: None,
        };
        let config = Config {
            group: "".into(),
            queue: None,
            group_option: None,
            topics,
            patterns: Vec::new(),
            instance: String::new(),
            assignor: Assignor::Uniform,
            start: StartAt::Position(crate::Start::Earliest),
            session_timeout: Duration::from_secs(45),
            processing_timeout: Duration::from_secs(300),
            revoke_timeout: Duration::from_secs(30),
            commit_interval: Duration::from_secs(1),
            concurrency: 1,
            retry_window: 0,
            is_worker: false,
            is_transactional: false,
            transaction_timeout: Duration::from_secs(60),
            on_rebalance: None,
            on_event: None,
            reading,
        };
        Self { client, config }
    }

    /// The client that the consumer belongs to.
    #[doc(hidden)]
    pub fn client(&self) -> Client {
        Client::of(Arc::clone(&self.client))
    }

    /// The topics that are subscribed to by name.
    #[doc(hidden)]
    pub fn topics(&self) -> &[String] {
        &self.config.topics
    }

    fn with(mut self, change: impl FnOnce(&mut Config)) -> Self {
        change(&mut self.config);
        self
    }

    /// Like [`Self::with`], for an option that a subscription to a queue must reject.
    fn for_group(mut self, option: &'static str, change: impl FnOnce(&mut Config)) -> Self {
        self.config.group_option = Some(option);
        self.with(change)
    }

    /// The validated settings, if the subscription is for a queue.
    #[doc(hidden)]
    pub fn queue_subscription(&self) -> Result<Option<QueueSubscription>> {
        self.config.queue_subscription()
    }

    /// Makes a `quipu_worker::Worker` receive from the queue of this name in each topic, instead of
    /// joining a group. Only [`Self::start_at`], [`Self::concurrency`] and
    /// [`Self::processing_timeout`] apply to a queue, and the worker rejects the other options.
    pub fn queue(self, name: impl IntoName) -> Self {
        self.with(|it| it.queue = Some(name.into_name()))
    }

    /// The group whose members share the partitions. Either this or [`Self::queue`] must be set.
    pub fn group(self, name: impl IntoName) -> Self {
        self.for_group("group()", |it| it.group = name.into_name())
    }

    /// Subscribes to all topics whose name matches this glob, including those that are created
    /// later. As in policies, `*` matches any sequence of characters: `court.*` matches
    /// `court.cases.filed`, but neither `court` nor `courtyard`.
    pub fn glob(self, glob: impl Into<String>) -> Self {
        self.for_group("glob()", |it| it.patterns.push(Pattern::Glob(glob.into())))
    }

    /// Subscribes to all topics whose whole name matches this regular expression, including those
    /// that are created later.
    pub fn regex(self, regex: impl Into<String>) -> Self {
        self.for_group("regex()", |it| it.patterns.push(Pattern::Regex(regex.into())))
    }

    /// Where the group starts in partitions in which it has no position. Default: the earliest
    /// offset.
    pub fn start_at(self, start: impl Into<StartAt>) -> Self {
        self.with(|it| it.start = start.into())
    }

    /// What to do when retention removed events before they were read. Default: continue at the
    /// first retained event.
    pub fn on_below_start(self, policy: OutOfRange) -> Self {
        self.for_group("on_below_start()", |it| it.reading.below_start = policy)
    }

    /// What to do when a position is beyond the end of its partition. Default: fail.
    pub fn on_above_end(self, policy: OutOfRange) -> Self {
        self.for_group("on_above_end()", |it| it.reading.above_end = policy)
    }

    /// Makes the member static. A static member keeps its partitions across a restart or a crash if
    /// it returns within the session timeout, and no other member reads them in the meantime. The
    /// partitions of a member without an instance name are reassigned when it leaves, or 5 s after
    /// its process exits. No two running members may have the same instance name.
    pub fn instance(self, name: impl Into<String>) -> Self {
        self.for_group("instance()", |it| it.instance = name.into())
    }

    /// The partition assignment strategy. Default: uniform.
    pub fn assignor(self, assignor: Assignor) -> Self {
        self.for_group("assignor()", |it| it.assignor = assignor)
    }

    /// How long the member may send no heartbeat before it is removed from the group: 6 s to 30
    /// min. Default: 45 s.
    pub fn session_timeout(self, timeout: Duration) -> Self {
        self.for_group("session_timeout()", |it| it.session_timeout = timeout)
    }

    /// How long a message may stay unacknowledged, or a handler of a `quipu_worker::Worker` may
    /// run: 1 s to 24 h, by default 5 min. See [`Consumer`] and `quipu_worker::Worker` for what
    /// happens after the timeout. [`crate::Message::report_progress`] restarts it.
    pub fn processing_timeout(self, timeout: Duration) -> Self {
        self.with(|it| it.processing_timeout = timeout)
    }

    /// How long the consumer waits for the acknowledgements of delivered messages before it
    /// releases a revoked partition. Default: 30 s. The wait is at most half of the session
    /// timeout.
    pub fn revoke_timeout(self, timeout: Duration) -> Self {
        self.for_group("revoke_timeout()", |it| it.revoke_timeout = timeout)
    }

    /// How often positions are committed when no caller is waiting for a commit. Default: 1 s.
    pub fn commit_interval(self, interval: Duration) -> Self {
        self.for_group("commit_interval()", |it| it.commit_interval = interval)
    }

    /// Fetching pauses while this many bytes, over all partitions, are buffered and not yet
    /// delivered. Default: 32 MiB.
    pub fn buffer_bytes(self, bytes: usize) -> Self {
        self.for_group("buffer_bytes()", |it| it.reading.buffer_bytes = bytes)
    }

    /// Maximum size of one fetch response, unless a single batch is larger. Default: 4 MiB.
    /// Responses grow beyond 1 MiB only on a fast link, and to an eighth of the buffer at most.
    pub fn fetch_bytes(self, bytes: usize) -> Self {
        self.for_group("fetch_bytes()", |it| it.reading.fetch_bytes = bytes)
    }

    /// How many handlers [`Consumer::run`] or a `quipu_worker::Worker` calls concurrently. The
    /// default is 1.
    pub fn concurrency(self, handlers: usize) -> Self {
        self.with(|it| it.concurrency = handlers)
    }

    /// For sinks: see `Config::retry_window`.
    #[doc(hidden)]
    pub fn retry_window(self, messages: usize) -> Self {
        self.with(|it| it.retry_window = messages)
    }

    /// For workers: see `Config::is_worker`.
    #[doc(hidden)]
    pub fn for_worker(self) -> Self {
        self.with(|it| it.is_worker = true)
    }

    /// Sets a listener for partitions that are assigned, revoked or lost. It is called from a
    /// background task and must return quickly.
    pub fn on_rebalance(self, listener: impl Fn(Rebalance) + Send + Sync + 'static) -> Self {
        self.for_group("on_rebalance()", |it| it.on_rebalance = Some(Arc::new(listener)))
    }

    /// Sets a listener for skipped events. It is called from a background task and must return
    /// quickly.
    pub fn on_event(self, listener: impl Fn(ConsumerEvent) + Send + Sync + 'static) -> Self {
        self.for_group("on_event()", |it| it.on_event = Some(Arc::new(listener)))
    }

    /// How long a transaction of a [`Pipe`] may be open before its coordinator aborts it: 1 ms to 1 h.
    /// It begins after the handler has returned. If the process dies and is not restarted, readers of
    /// its output are delayed for this long. Default: 1 min.
    pub fn transaction_timeout(self, timeout: Duration) -> Self {
        self.for_group("transaction_timeout()", |it| it.transaction_timeout = timeout)
    }

    /// Joins the group as a [`Pipe`]. Each running instance needs its own transactional `id`, and
    /// should use the same one after a restart: starting a pipe aborts the open transaction of its
    /// id, and fences the earlier pipes with that id. An id follows the rules of a group's name, and
    /// needs the permission `join`.
    ///
    /// # Errors
    /// As [`Self::join`], and `INVALID_TRANSACTION`, `INVALID_TRANSACTION_TIMEOUT`, or
    /// `LEVEL_UNSUPPORTED` on the in-memory broker.
    pub async fn transactional(mut self, id: impl Into<String>) -> Result<Pipe> {
        self.config.is_transactional = true;
        // Invalid settings must not fence a pipe that is running.
        self.check_joinable()?;
        let client = self.client.clone();
        let timeout = self.config.transaction_timeout;
        let transactor = Box::pin(Transactor::start(client, id.into(), timeout)).await?;
        Ok(Pipe::new(Box::pin(self.join()).await?, transactor))
    }

    fn check_joinable(&self) -> Result<()> {
        if let Some(queue) = &self.config.queue {
            return Err(crate::Error::invalid(format!(
                "queue {queue:?} has no members to join: pass the subscription to a Worker, or use \
                 Queues::receiver"
            )));
        }
        self.config.validate()
    }

    /// Joins the group and starts reading the assigned partitions. Resolves once the coordinator
    /// has accepted the member; partitions may be assigned later.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC` for a named topic that does not exist; `INVALID_GROUP`,
    /// `INVALID_SUBSCRIPTION`, `INSTANCE_IN_USE`, `GROUP_FULL`; [`crate::Error::Timeout`] if no
    /// coordinator responded within the client's request timeout; [`crate::Error::Invalid`] for
    /// settings outside their bounds.
    pub async fn join(self) -> Result<Consumer> {
        self.check_joinable()?;
        let Self { client, config } = self;
        let origin = Origin::find(&client, &config).await?;

        let config = Arc::new(config);
        let table = Arc::new(Table::new(config.concurrency, config.is_worker));
        let watcher = Watcher { table: table.clone(), config: config.clone() };
        let fetcher = Fetcher::new(client.clone(), table.plan.clone(), config.reading)
            .observed_by(Arc::new(watcher));
        let fetch_task = spawn_owned(fetcher.run(table.output.clone()));

        let member_id = format!("{:016x}{:016x}", backoff::random(), backoff::random());
        let parts = member::Parts {
            client: client.clone(),
            config: config.clone(),
            origin,
            member_id: member_id.clone(),
        };
        let (member, handle) = Member::new(parts, table.clone(), fetch_task);
        spawn_detached(member.run());

        let member::Handle { commands, state, joined } = handle;
        let consumer = Consumer::new(client, config, table, member_id, commands, state);
        joined.await.unwrap_or(Err(crate::Error::Closed))?;
        Ok(consumer)
    }
}
