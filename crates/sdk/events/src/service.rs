//! A service: handlers by event type, on one consumer group or queue.

use std::any::Any;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use quipu_client::{Start, stop_signal};
use quipu_worker::{Nack, Retries};

use crate::bus::Bus;
use crate::handler::{Arguments, Handler, Incoming, Layer, Next, Outcome, Route, StateType};

mod checks;
mod dispatch;
mod error;
pub(crate) mod health;
mod running;
mod status;

pub use dispatch::UnknownTypes;
pub use error::{ServiceError, StartProblem};
pub use running::Running;
pub use status::ServiceState;

/// Calls a handler for each event of its type, and publishes the events that the handler returns.
///
/// ```no_run
/// use quipu_events::{Bus, Event, Nack, Service, State};
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Event, Serialize, Deserialize)]
/// #[event(topic = "court.case.filed", key = case_id)]
/// struct CaseFiled { case_id: String, juvenile_id: String }
///
/// #[derive(Event, Serialize, Deserialize)]
/// #[event(topic = "court.risk.scored", key = case_id)]
/// struct RiskScored { case_id: String, risk: u8 }
///
/// # #[derive(Clone)] struct Db;
/// # impl Db { async fn risk_of(&self, _: &str) -> std::io::Result<u8> { Ok(7) } }
/// async fn evaluate(case: CaseFiled, State(db): State<Db>) -> Result<RiskScored, Nack> {
///     let risk = db.risk_of(&case.juvenile_id).await?;
///     Ok(RiskScored { case_id: case.case_id, risk })
/// }
///
/// # async fn example(db: Db) -> anyhow::Result<()> {
/// let bus = Bus::from_env("youth-eval").await?;
/// Service::new(&bus).state(db).on(evaluate).run().await?;
/// # Ok(())
/// # }
/// ```
///
/// - Delivery is at least once, in order per key (but see [`Self::queue`]). An event is
///   acknowledged after its handler has succeeded and its [replies](crate::Reply) are stored, or
///   after its dead letter is stored.
///   [`quipu_worker::Worker`] describes retries, panics and crashes.
/// - Each attempt runs in its own task, in a `tracing` span named `event` with the fields `type`,
///   `id`, `topic`, `partition`, `offset`, `attempt` and `correlation_id`.
/// - At startup it creates the missing topics of its events and replies, as [`Bus::ensure_topic`]
///   does, and registers the schemas of its replies, as [`Bus::prepare`] does.
/// - A record that names no type has the type of the only handler for its topic. In a topic that
///   only a handler of [`crate::AnyEvent`] reads, its type is the topic's name.
///
/// These events become dead letters without retries:
///
/// | Error type of the dead letter | Cause |
/// |---|---|
/// | `unparsable` | the envelope is invalid, or the data cannot be converted to the handler's type |
/// | `newer-version` | the event is newer than the handler's type; redrive it after the upgrade |
/// | `unknown-type` | the type has no handler, and the policy is [`UnknownTypes::DeadLetter`] |
/// | `reply-rejected` | a reply cannot be encoded, or the cluster rejects it permanently |
#[must_use = "call run() or start()"]
pub struct Service {
    bus: Bus,
    group: Option<String>,
    queue: Option<String>,
    lock: Option<Duration>,
    is_ordered: bool,
    types: Option<Vec<String>>,
    routes: Vec<Route>,
    layers: Vec<Layer>,
    states: Vec<(StateType, Box<dyn Any + Send + Sync>)>,
    /// Names and patterns in addition to the topics of the handlers' types.
    topics: Vec<String>,
    start: Start,
    unknown_types: Option<UnknownTypes>,
    concurrency: usize,
    retries: Option<Retries>,
    timeout: Duration,
    grace: Duration,
    dead_letters: Option<String>,
    health: Option<String>,
    metrics: Option<health::Render>,
}

impl Service {
    /// Creates a service without handlers. Invalid settings are reported together when it starts.
    pub fn new(bus: &Bus) -> Self {
        Self {
            bus: bus.clone(),
            group: None,
            queue: None,
            lock: None,
            is_ordered: false,
            types: None,
            routes: Vec::new(),
            layers: Vec::new(),
            states: Vec::new(),
            topics: Vec::new(),
            start: Start::Earliest,
            unknown_types: None,
            concurrency: 16,
            retries: None,
            timeout: Duration::from_secs(300),
            grace: Duration::from_secs(25),
            dead_letters: None,
            health: None,
            metrics: None,
        }
    }

    /// Adds a handler, and subscribes to the topic of its event type.
    ///
    /// A handler is an async function or a closure. It takes an event, then up to five arguments
    /// that implement [`crate::FromEvent`], and returns `Result<R, Nack>`, where `R` is a
    /// [`crate::Reply`]. A handler of [`crate::AnyEvent`] gets the types that have no handler of
    /// their own.
    ///
    /// A type may have only one handler, because an event has one acknowledgement: the failure of
    /// a second handler would repeat the first. Use two services with different groups instead.
    pub fn on<E, A, F>(mut self, handler: impl Handler<E, A, F> + Send + Sync + 'static) -> Self
    where
        E: Incoming,
        A: Arguments,
        F: Future<Output: Outcome> + 'static,
        // The compiler prints the next line in its error, so the comment is for the application.
        F: Send, // drop the value before the `.await`, or use a type that is `Send`, such as `Arc`
    {
        self.routes.push(Route::new(handler));
        self
    }

    /// Adds a function that runs around every handler, once per attempt. It takes [`Next`], then
    /// the same arguments as a handler. The function that is added first is the outermost.
    ///
    /// ```
    /// use quipu_events::{Meta, Nack, Next};
    ///
    /// async fn only_north(next: Next, meta: Meta) -> Result<(), Nack> {
    ///     if meta.tenant.as_deref() == Some("north") { next.run().await } else { Ok(()) }
    /// }
    /// # let _ = |service: quipu_events::Service| service.around(only_north);
    /// ```
    ///
    /// Its result replaces that of the handler: `Ok` acknowledges the event. Retries and dead
    /// letters are always outside it. It does not run for an event that cannot be decoded or has no
    /// handler.
    pub fn around<A, F>(
        mut self,
        function: impl Handler<Next, A, F> + Send + Sync + 'static,
    ) -> Self
    where
        A: Arguments,
        F: Future<Output = Result<(), Nack>> + Send + 'static,
    {
        self.layers.push(Layer::new(function));
        self
    }

    /// Adds a value that handlers take as [`crate::State<T>`]. There may be one value per type.
    /// Each call gets a clone, so put a value that is large or mutable into an `Arc`.
    pub fn state<T: Clone + Send + Sync + 'static>(mut self, value: T) -> Self {
        self.states.push((StateType::of::<T>(), Box::new(value)));
        self
    }

    /// Sets the consumer group. Default: the bus's service name followed by `-consumer`, after its
    /// [prefix](Bus::topic_prefix) if it has one.
    pub fn group(self, name: impl Into<String>) -> Self {
        Self { group: Some(name.into()), ..self }
    }

    /// Receives from the queue of this name in each topic, instead of joining a group. Any number
    /// of instances then share a partition, and delays are obeyed. Events have no order unless
    /// [`Self::order_by_key`] is set, and [`Self::topics`] accepts no patterns.
    ///
    /// A missing queue is created. An existing one keeps its settings, and the service warns if they
    /// differ from those given here. See also [`quipu_worker::Worker`].
    pub fn queue(self, name: impl Into<String>) -> Self {
        Self { queue: Some(name.into()), ..self }
    }

    /// Sets the lock time of the queue, as [`quipu_worker::Worker::lock`] does. Default: 30 s.
    pub fn lock(self, time: Duration) -> Self {
        Self { lock: Some(time), ..self }
    }

    /// Makes the queue keep the order of each key, as a group always does. The order is fixed when
    /// the queue is created.
    pub fn order_by_key(self) -> Self {
        Self { is_ordered: true, ..self }
    }

    /// Makes the queue deliver only these types. They are fixed when the queue is created. By
    /// default it delivers all types, so that a later release can add a handler.
    pub fn types(self, names: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self { types: Some(names.into_iter().map(Into::into).collect()), ..self }
    }

    /// The name of the group or queue.
    fn reader_name(&self) -> String {
        match self.queue.as_ref().or(self.group.as_ref()) {
            Some(name) => name.clone(),
            None => format!("{}{}-consumer", self.bus.prefix, self.bus.service_name()),
        }
    }

    /// Subscribes to more topics. In a name, `*` matches any sequence of characters, as in the
    /// pattern of a policy. A pattern also matches topics that are created later. Dead letters are
    /// handled only if their topic is given by its full name.
    ///
    /// A handler gets the events of its type from these topics too. It does not get them from the
    /// topic of another handler, unless that topic is given here by its full name.
    pub fn topics(mut self, names: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.topics.extend(names.into_iter().map(Into::into));
        self
    }

    /// Where the group starts in partitions in which it has no position. Default: the earliest
    /// event.
    pub fn start_at(self, start: Start) -> Self {
        Self { start, ..self }
    }

    /// What happens to an event whose type has no handler. Default: [`UnknownTypes::DeadLetter`]
    /// for a command that a bus of the same service name has published, and for any event in a
    /// topic from which the service handles a command. Otherwise it is [`UnknownTypes::Skip`].
    /// On a queue, the default is also a dead letter if the queue's `types` list the type, or if the
    /// publisher [waits for this queue](crate::Publish::handled_by).
    pub fn unknown_types(self, policy: UnknownTypes) -> Self {
        Self { unknown_types: Some(policy), ..self }
    }

    /// How many handlers run concurrently: 1 to 65,536, by default 16. In a group, events with the
    /// same key, and the keyless events of a partition, are handled one at a time.
    pub fn concurrency(self, handlers: usize) -> Self {
        Self { concurrency: handlers, ..self }
    }

    /// Sets the number of attempts per event and the pauses between them. See [`Retries`] for the
    /// defaults.
    pub fn retries(self, retries: Retries) -> Self {
        Self { retries: Some(retries), ..self }
    }

    /// How long an attempt may take, including the publishing of its replies: 1 s to 24 h, by
    /// default 5 min. A handler that exceeds it is cancelled, which counts as one failure.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// How long running handlers may continue after a stop: at most 24 h, by default 25 s, because
    /// Kubernetes kills a process after 30 s. They are then cancelled, and their events are handled
    /// again by the next member of the group.
    pub fn grace(self, grace: Duration) -> Self {
        Self { grace, ..self }
    }

    /// Sets the name template of the dead-letter topic, as [`quipu_worker::Worker::dead_letters`]
    /// does. Default: `{topic}.dlq`.
    pub fn dead_letters(self, template: impl Into<String>) -> Self {
        Self { dead_letters: Some(template.into()), ..self }
    }

    /// Serves two probes over HTTP on `address`, such as `0.0.0.0:8080`, until the service has
    /// stopped. `/health/live` always responds with 200. `/health/ready` responds with 200 in the
    /// state [`ServiceState::Ready`], and otherwise with 503.
    pub fn health(self, address: impl Into<String>) -> Self {
        Self { health: Some(address.into()), ..self }
    }

    /// Also serves `/metrics` on the address of [`Self::health`]. `render` returns the page, as
    /// `PrometheusHandle::render` does.
    pub fn metrics(self, render: impl Fn() -> String + Send + Sync + 'static) -> Self {
        Self { metrics: Some(Arc::new(render)), ..self }
    }

    /// Runs the service until the process receives SIGTERM or Ctrl-C. See [`Self::run_until`].
    ///
    /// # Errors
    /// As [`Self::run_until`].
    pub async fn run(self) -> Result<(), ServiceError> {
        self.run_until(stop_signal()).await
    }

    /// Runs the service until `stop` resolves, and then stops it as [`Running::stop`] does.
    ///
    /// Dropping the future cancels the running handlers. Their events are handled again.
    ///
    /// # Errors
    /// [`ServiceError`] if the service cannot start, or stops on its own.
    pub async fn run_until(self, stop: impl Future) -> Result<(), ServiceError> {
        let running = self.start();
        tokio::select! {
            result = running.stopped() => return result,
            _ = stop => {}
        }
        running.stop().await
    }

    /// Starts the service in the background. It runs until the result is stopped or dropped. If it
    /// cannot start, it logs the reason, and [`Running::ready`] returns it.
    ///
    /// # Panics
    /// If called outside a tokio runtime.
    pub fn start(self) -> Running {
        Running::start(self)
    }
}

impl fmt::Debug for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let handlers: Vec<_> = self.routes.iter().map(|route| route.signature.name).collect();
        f.debug_struct("Service")
            .field(if self.queue.is_some() { "queue" } else { "group" }, &self.reader_name())
            .field("handlers", &handlers)
            .finish_non_exhaustive()
    }
}
