//! Reliable event processing, with retries, back-off and dead letters.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quipu_client::queue::NewQueue;
use quipu_client::{ConsumerBuilder, ConsumerState, Error, IntoName, Result, stop_signal};
use quipu_types::dead_letters::TOPIC_SUFFIX;
use tokio::sync::watch;

use crate::dead_letters::{DeadLetterWriter, topic_of};
use crate::metrics::{self, RedriveOutcome};

mod attempt;
mod group;
mod lock_ahead;
mod locks;
mod nack;
mod queue;
mod recheck;
mod retries;
mod work;

pub use attempt::Attempt;
use group::GroupWork;
pub use nack::{Nack, retry_errors};
use queue::QueueWork;
use recheck::Recheck;
pub use retries::Retries;
use work::Work;

/// Default time for which running handlers may continue after a stop. This time plus the shutdown
/// steps that follow is less than Kubernetes' grace period of 30 s.
const HANDLERS_TIMEOUT: Duration = Duration::from_secs(20);

/// Calls a handler for every event of a subscription. It retries when the handler fails, and stores
/// a dead letter when no attempt succeeds. Create one with [`Worker::new`].
///
/// - An event counts as processed once its handler has returned `Ok`, or once its dead letter is on
///   the disks of a quorum. Until then the position of its partition does not advance past it. If
///   the service dies, nothing is lost and the event is handled again.
/// - While an event waits for its next attempt, later events with the same key wait too; events
///   without a key wait for earlier keyless events of their partition. Other events continue, up to
///   [`ConsumerBuilder::concurrency`] at a time, and up to 16 times that many events may wait for a
///   retry. The processing timeout does not run while an event waits.
/// - Each call of the handler runs in its own task. A call fails if it panics. It also fails, and
///   is aborted, if it does not finish within the processing timeout, which
///   [`Attempt::report_progress`] restarts.
/// - A handler that blocks its thread takes that thread from the runtime and cannot be aborted, so
///   use [`tokio::task::spawn_blocking`] for blocking work. If it still blocks 5 s after the
///   processing timeout, it is not retried and its event becomes a dead letter. If it blocks all
///   threads, the member stays in its group until the processing timeout. Losing the membership
///   after that counts as a crash.
/// - An event that crashes the whole process at every start also becomes a dead letter. After two
///   such crashes in a row, the worker isolates the cause by handling the events of that partition
///   one at a time. It does so for at least a minute, and until all events started in that minute
///   are settled. A crash while an event is handled in isolation counts as a failed attempt, and
///   the count is stored with the group's position. Failures that a handler returns are counted
///   only in memory.
/// - An open [`crate::Breaker`] makes events wait, as [`Nack::defer`] does, because an outage of a
///   dependency is no reason to dead-letter events. So does the error `ARCHIVE_UNAVAILABLE`.
/// - An event that was erased or trimmed after its fetch is not retried, and gets no dead letter.
/// - A dead letter never produces another dead letter. If it cannot be handled, it stays open.
/// - A dead letter is skipped if the subscription matches its topic only through a pattern.
///   Otherwise a group would handle events that it and other groups have dead-lettered. To handle
///   such dead letters, subscribe to their topic by name.
///
/// ```no_run
/// # async fn send_text(_: &[u8]) -> std::io::Result<()> { Ok(()) }
/// # async fn example(client: quipu_client::Client) -> quipu_client::Result<()> {
/// use quipu_worker::{Attempt, Breaker, Retries, Worker};
///
/// let sms = Breaker::builder(&client, "sms").build();
/// let on_fee = move |fee: Attempt| {
///     let sms = sms.clone();
///     async move {
///         sms.call(send_text(fee.value.as_deref().unwrap_or_default())).await?;
///         Ok(())
///     }
/// };
/// let fees = client.subscribe(["fees"]).group("sms-service").concurrency(16);
/// Worker::new(fees).retries(Retries::new(5)).run(on_fee).await?;
/// # Ok(())
/// # }
/// ```
///
/// # On a queue
/// With [`ConsumerBuilder::queue`], the worker creates the queue in each topic if it is missing. An
/// existing queue keeps its settings, and the worker warns if they differ from those given here.
///
/// - Each event is locked and settled by itself. The worker renews the lock while the handler runs,
///   which needs a thread of the runtime that is not blocked.
/// - If handlers take less than 25 ms, the worker locks up to 1,000 events ahead of them.
/// - Events have no order, unless the queue has [`Self::order_by_key`].
/// - The broker counts the attempts, including those that end in a crash. After two expired locks,
///   an event is handled while no other is.
/// - After a handler returns the error of an open breaker, the worker receives nothing until that
///   breaker allows calls again.
/// - If a dead letter cannot be stored, the worker logs an error and continues. The event stays.
/// - At a stop, the event of an aborted handler returns to the queue, and its attempt does not
///   count. If the handler blocks its thread, the event first waits for the lock time.
#[derive(Clone, Debug)]
#[must_use = "call run()"]
pub struct Worker {
    builder: ConsumerBuilder,
    retries: Retries,
    letter_template: Arc<str>,
    handlers_timeout: Duration,
    /// The settings that the application gave, as the keys and values of a queue's settings.
    settings: BTreeMap<String, String>,
    is_flow: bool,
    is_sink: bool,
}

impl Worker {
    /// Creates a worker, which processes events with retries and dead letters.
    pub fn new(builder: ConsumerBuilder) -> Self {
        let letter_template = format!("{{topic}}{TOPIC_SUFFIX}").as_str().into();
        let retries = Retries::default();
        let handlers_timeout = HANDLERS_TIMEOUT;
        Self {
            builder,
            retries,
            letter_template,
            handlers_timeout,
            settings: BTreeMap::new(),
            is_flow: false,
            is_sink: false,
        }
    }

    /// For `quipu-workflow`, which concludes from a second delivery that an action may have run.
    ///
    /// - A delivery counts if a stop interrupts its handler.
    /// - Nothing is locked ahead, because a crash would count deliveries that never started.
    /// - A deleted queue is created again, because a flow skips the tasks that it has finished.
    #[doc(hidden)]
    pub fn for_flow(self) -> Self {
        Self { is_flow: true, ..self }
    }

    /// For `quipu-sinks`, whose events leave the cluster: every attempt is preceded by a check for
    /// erasures, and the run fails if the check does.
    #[doc(hidden)]
    pub fn for_sink(self) -> Self {
        Self { is_sink: true, ..self }
    }

    fn with_settings(mut self, settings: impl IntoIterator<Item = (&'static str, String)>) -> Self {
        self.settings.extend(settings.into_iter().map(|(key, value)| (key.to_owned(), value)));
        self
    }

    /// Sets the number of attempts per event and the pauses between them. See [`Retries`] for the
    /// defaults.
    pub fn retries(mut self, retries: Retries) -> Self {
        self.settings.retain(|key, _| !matches!(key.as_str(), "first-pause" | "longest-pause"));
        Self { retries, ..self }.with_settings(retries.settings())
    }

    /// Sets the name template of the dead-letter topic. `{topic}` is the event's topic, `{1}` is
    /// the first dot-separated part of its name, and `{2}` the second. For
    /// `healthtech.patient.events`, `{1}.dlq.{2}` gives `healthtech.dlq.patient`. Default:
    /// `{topic}.dlq`. The topic is created when it is first needed.
    pub fn dead_letters(self, topic: impl IntoName) -> Self {
        let letter_template = topic.into_name();
        let setting = ("dead-letters", letter_template.to_string());
        Self { letter_template, ..self }.with_settings([setting])
    }

    /// How long a queue waits before it delivers the events of a crashed worker again: 1 s to 12 h,
    /// by default 30 s. It does not limit a handler's time.
    pub fn lock(self, time: Duration) -> Self {
        self.with_settings([("lock", format!("{}ms", time.as_millis()))])
    }

    /// Makes a queue deliver an event only after the earlier events of its key are settled. The
    /// worker does not start if the queue exists without this order.
    pub fn order_by_key(self) -> Self {
        self.with_settings([("order", "key".to_owned())])
    }

    /// Makes a queue deliver only events with one of these values of `ce_type`. The worker does not
    /// start if the queue exists with other types.
    pub fn types(self, names: impl IntoIterator<Item = impl Into<String>>) -> Self {
        let names: Vec<String> = names.into_iter().map(Into::into).collect();
        self.with_settings([("types", names.join(","))])
    }

    /// How long running handlers may continue after [`Self::run_until`] is stopped. Default: 20 s.
    pub fn shutdown_timeout(self, timeout: Duration) -> Self {
        Self { handlers_timeout: timeout, ..self }
    }

    /// Runs the worker until the process receives Ctrl-C or SIGTERM: [`Self::run_until`] with
    /// [`stop_signal`]. For a handler with another error type, see [`retry_errors`].
    ///
    /// # Errors
    /// As [`Self::run_until`].
    pub async fn run<F>(self, handler: impl Fn(Attempt) -> F + Send + Sync + 'static) -> Result<()>
    where
        F: Future<Output = std::result::Result<(), Nack>> + Send + 'static,
    {
        self.run_until(handler, stop_signal()).await
    }

    /// Joins the group and calls `handler` for each event until `stop` resolves. After that no
    /// further event is started, and running handlers get up to [`Self::shutdown_timeout`] to
    /// finish before they are aborted. Committing positions and leaving the group then takes at
    /// most 9 seconds. Events that are still unprocessed are handled by other members, or by this
    /// service after its next start.
    ///
    /// Dropping the future aborts the running handlers. Their events are handled again.
    ///
    /// Dropping a runtime waits for blocked threads, including those of
    /// [`tokio::task::spawn_blocking`]. If such work may take long, call [`std::process::exit`]
    /// after this returns.
    ///
    /// # Errors
    /// The same as for [`ConsumerBuilder::join`] and the items of a [`quipu_client::Consumer`], and
    /// any error that makes it impossible to store a dead letter. The next member handles the
    /// unprocessed events again. On a queue: it cannot be declared or read, for example
    /// `UNKNOWN_QUEUE` after its deletion, and `QUEUE_DELETED` at the next start.
    /// A reset does not stop the worker.
    pub async fn run_until<F, T>(
        self,
        handler: impl Fn(Attempt) -> F + Send + Sync + 'static,
        stop: impl Future<Output = T>,
    ) -> Result<()>
    where
        F: Future<Output = std::result::Result<(), Nack>> + Send + 'static,
    {
        self.run_observed(handler, stop, watch::Sender::new(false), drop).await
    }

    /// [`Self::run_until`] for `quipu-events`. Sets `stopping` when no further event is started,
    /// and passes the state of the membership to `on_joined`.
    #[doc(hidden)]
    pub async fn run_observed<F: Future<Output = Result<(), Nack>> + Send + 'static>(
        self,
        handler: impl Fn(Attempt) -> F + Send + Sync + 'static,
        stop: impl Future,
        stopping: watch::Sender<bool>,
        on_joined: impl FnOnce(watch::Receiver<ConsumerState>),
    ) -> Result<()> {
        let Self {
            builder,
            retries,
            letter_template,
            handlers_timeout,
            settings,
            is_flow,
            is_sink,
        } = self;
        let subscription = builder.queue_subscription()?;
        // The setting `order` is accepted, because a group always keeps the order by key.
        let queue_option = ["lock", "types"].into_iter().find(|key| settings.contains_key(*key));
        if let (None, Some(option)) = (&subscription, queue_option) {
            return Err(Error::invalid(format!(
                "{option}() applies only to queues: remove it, or subscribe with queue()"
            )));
        }

        let client = builder.client();
        metrics::describe();
        for topic in builder.topics() {
            // Report an invalid template before anything is read.
            topic_of(&letter_template, topic)?;
            // Adding 0 creates the series, so that dashboards show 0 before the first dead letter.
            metrics::count_dead_letters(client.service(), topic, 0);
        }
        for outcome in [RedriveOutcome::Handled, RedriveOutcome::DeadLettered] {
            metrics::count_redrives(client.service(), outcome, 0);
        }

        let named_topics = builder.topics().to_vec();
        let handler = Arc::new(handler);
        let writer = Arc::new(DeadLetterWriter::new(&client)?);
        let new_work = |reader, processing_timeout| Work {
            handler,
            writer,
            reader,
            named_topics,
            stopping,
            processing_timeout,
            is_flow,
        };

        if let Some(queue) = subscription {
            for topic in builder.topics() {
                let new = NewQueue {
                    topic: topic.clone(),
                    name: queue.name.to_string(),
                    settings: settings.clone(),
                    start: queue.start,
                    may_recreate: is_flow,
                };
                let declared = Box::pin(client.queues().declare(new)).await?;
                for warning in declared.warnings {
                    tracing::warn!(%topic, queue = %queue.name, "{warning}");
                }
            }
            let work =
                QueueWork::new(new_work(queue.name, queue.processing_timeout), queue.concurrency);
            return Box::pin(work.run(stop, handlers_timeout, on_joined)).await;
        }

        let consumer = Box::pin(builder.for_worker().join()).await?;
        on_joined(consumer.state());
        let work = new_work(consumer.group().into(), consumer.processing_timeout());
        let recheck = Recheck::new(&client, is_sink);
        let group_work = GroupWork { work, retries, recheck, letter_template };
        Box::pin(group_work.run(consumer, stop, handlers_timeout)).await
    }
}
