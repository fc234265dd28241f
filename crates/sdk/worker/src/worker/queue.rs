//! The work on a queue. The broker counts deliveries and keeps the order, so a worker makes one
//! attempt per delivery and reports its verdict.

use std::collections::{HashMap, VecDeque};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use quipu_client::framework::{Consuming, outage_after};
use quipu_client::queue::{Locked, Receiver, Settlement};
use quipu_client::{ConnectionState, ConsumerState, Effect, Error, Result, TimeoutError};
use quipu_types::queue::SettleOutcome;
use tokio::sync::{Semaphore, SemaphorePermit, watch};
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use super::attempt::Attempt;
use super::lock_ahead::{LockAhead, START_TIMEOUT};
use super::locks::Locks;
use super::nack::{Nack, NackAction};
use super::work::{PAUSE_MAX, PAUSE_MIN, SHUTDOWN_TIMEOUT, Work};
use crate::dead_letters::Failure;
use crate::metrics::RedriveOutcome;

/// Maximum number of records in progress for each unit of concurrency. At most one of them is in
/// its handler, and the others wait until their verdict or their dead letter is stored.
const IN_PROGRESS_MAX: usize = 16;
/// How long a receive waits for more handlers to become free. Each receive is a replicated write,
/// so one for many records is much cheaper than many for one.
const RECEIVE_LINGER: Duration = Duration::from_millis(1);

type InProgress<'a> = FuturesUnordered<BoxFuture<'a, ()>>;

/// The state that the records of one run share.
pub(super) struct QueueWork<H> {
    work: Work<H>,
    locks: Locks,
    concurrency: usize,
    /// One permit for each free handler.
    handlers: Semaphore,
    ahead: Mutex<LockAhead>,
    /// An open breaker suspends receiving until this time.
    resume_at: Mutex<Instant>,
    /// Set when the handlers have used up their time after a stop.
    aborting: watch::Sender<bool>,
    metrics: Mutex<HashMap<Arc<str>, Consuming>>,
}

impl<H, F> QueueWork<H>
where
    H: Fn(Attempt) -> F + Send + Sync + 'static,
    F: Future<Output = Result<(), Nack>> + Send + 'static,
{
    pub(super) fn new(work: Work<H>, concurrency: usize) -> Self {
        Self {
            locks: Locks::new(work.writer.client.queues()),
            work,
            concurrency,
            handlers: Semaphore::new(concurrency),
            ahead: Mutex::default(),
            resume_at: Mutex::new(Instant::now()),
            aborting: watch::Sender::new(false),
            metrics: Mutex::default(),
        }
    }

    /// Handles records until `stop` resolves or the queue can no longer be read.
    pub(super) async fn run(
        &self,
        stop: impl Future,
        handlers_timeout: Duration,
        on_joined: impl FnOnce(watch::Receiver<ConsumerState>),
    ) -> Result<()> {
        let Work { writer, named_topics, reader, stopping, .. } = &self.work;
        // Register the series now, so that dashboards show 0 before the first record.
        for topic in named_topics {
            drop(self.metrics_of(&topic.as_str().into()));
        }

        let queues: Vec<_> =
            named_topics.iter().map(|it| (it.clone(), Arc::clone(reader))).collect();
        let mut receiver = writer.client.queues().receiver(queues);
        let reporting = report_connection(
            receiver.connection_state(),
            writer.client.connection_state(),
            on_joined,
        );

        let working = async {
            let mut running = InProgress::new();
            let mut received = VecDeque::new();
            let result = tokio::select! {
                biased;
                never = reporting => match never {},
                _ = stop => Ok(()),
                Err(error) = self.receive(&mut receiver, &mut running, &mut received) => Err(error),
            };

            stopping.send_replace(true);
            running.extend(received.into_iter().map(|locked| self.process(locked, None).boxed()));
            running.push(receiver.close().boxed());
            result.and(self.finish(running, handlers_timeout).await)
        };

        tokio::select! {
            biased;
            never = self.locks.run() => match never {},
            result = Box::pin(working) => result,
        }
    }

    /// Receives records and starts them. If the future is dropped, `received` has the records that
    /// were not started.
    async fn receive<'a>(
        &'a self,
        receiver: &mut Receiver,
        running: &mut InProgress<'a>,
        received: &mut VecDeque<Locked>,
    ) -> Result<!> {
        let needs_handler = |locked: &&Locked| !locked.is_exhausted;
        let mut ahead = 0;
        loop {
            while running.len() > (IN_PROGRESS_MAX - 1) * self.concurrency + ahead {
                running.next().await;
            }

            let free = beside(running, self.wait_for_free_handlers()).await;
            let useful_ahead = self.ahead.lock().take(free);
            ahead = if self.work.is_flow { 0 } else { useful_ahead };
            let receiving = Box::pin(receiver.receive(free + ahead, Duration::MAX));
            let records = beside(running, receiving).await?;
            self.ahead.lock().note_received(&records);
            received.extend(records);
            for locked in received.iter().filter(needs_handler) {
                self.locks.hold(locked);
            }

            if received.iter().any(|locked| locked.is_last_delivery) {
                beside(running, self.return_surplus(received)).await;
            }

            // A record that must be handled alone may crash the process, so all other verdicts must
            // be stored before it starts.
            let is_alone = received.iter().filter(needs_handler).any(|locked| locked.is_alone);
            if is_alone {
                drain(running).await;
            }
            self.start_all(running, received).await;
            if is_alone {
                drain(running).await;
            }
        }
    }

    /// Defers the records without a free handler, and waits until that is stored. Otherwise, a crash
    /// could use the last delivery of a record that never started. Cancel-safe, because a deferral
    /// may be repeated.
    async fn return_surplus(&self, received: &mut VecDeque<Locked>) {
        let free = self.handlers.available_permits();
        let mut deferrals = Vec::new();
        for locked in received.iter().skip(free) {
            let deferral = locked.receipt.defer(Duration::ZERO);
            deferrals.push(self.locks.settle(deferral, locked.lock_time));
        }
        join_all(deferrals).await;
        received.truncate(free);
    }

    /// Starts each record when a handler is free, and defers those that wait too long. Cancel-safe.
    async fn start_all<'a>(
        &'a self,
        running: &mut InProgress<'a>,
        received: &mut VecDeque<Locked>,
    ) {
        let deadline = Instant::now() + START_TIMEOUT;
        while !received.is_empty() {
            let mut handler = self.handlers.try_acquire().ok();
            if handler.is_none() && Instant::now() < deadline {
                let acquiring = timeout_at(deadline, self.handlers.acquire());
                handler = beside(running, acquiring).await.ok().and_then(|permit| permit.ok());
            }

            let locked = received.pop_front().expect("it is not empty");
            // All records share one task. With tokio's budget, only 128 would advance in each turn,
            // and the others would be polled in vain.
            running.push(unconstrained(self.process(locked, handler)).boxed());
        }
    }

    /// Waits until records can be handled, and returns how many.
    async fn wait_for_free_handlers(&self) -> usize {
        // Wait for one free handler, and then briefly for more. The permits are not kept.
        drop(self.handlers.acquire().await);
        let three_quarters =
            u32::try_from(self.concurrency - self.concurrency / 4).unwrap_or(u32::MAX);
        drop(timeout(RECEIVE_LINGER, self.handlers.acquire_many(three_quarters)).await);
        while let Some(until) = self.suspended_until() {
            sleep_until(until).await;
        }
        self.handlers.available_permits()
    }

    fn suspended_until(&self) -> Option<Instant> {
        let resume_at = *self.resume_at.lock();
        if resume_at > Instant::now() { Some(resume_at) } else { None }
    }

    /// Handles one delivery and settles it. Without a free handler, the record is deferred.
    async fn process(&self, locked: Locked, handler: Option<SemaphorePermit<'_>>) {
        let Locked { receipt, lock_time, .. } = &locked;
        if locked.is_exhausted {
            drop(handler);
            return self.dead_letter(&locked, Failure::lock_expired()).await;
        }

        let may_start = !*self.work.stopping.borrow() && self.suspended_until().is_none();
        let (settlement, failure) = if may_start && handler.is_some() {
            match self.call(&locked).await {
                Ok(()) => (receipt.ack(), None),
                Err(nack) => (self.record_nack(&locked, &nack), Some(nack.failure)),
            }
        } else {
            (receipt.defer(Duration::ZERO), None)
        };
        // The handler is free for another record while the verdict is stored.
        drop(handler);

        let outcome = self.locks.settle(settlement, *lock_time).await;
        if let (Ok(SettleOutcome::Exhausted), Some(failure)) = (outcome, failure) {
            self.dead_letter(&locked, failure).await;
        }
    }

    async fn call(&self, locked: &Locked) -> Result<(), Nack> {
        let Locked { record, receipt, deliveries, dead_letters, .. } = locked;
        let metrics = self.metrics_of(&record.topic);
        let started_at = Instant::now();
        metrics.consumed.increment(1);

        let interruption = async {
            let mut aborting = self.aborting.subscribe();
            drop(aborting.wait_for(|is_aborting| *is_aborting).await);
            locked.lock_time
        };
        let result =
            self.work.call(record, *deliveries, dead_letters, Some(receipt), interruption).await;

        let time = started_at.elapsed();
        self.ahead.lock().note_finished(time, result.is_ok());
        metrics.seconds.record(time.as_secs_f64());
        let has_failed = result.as_ref().is_err_and(Nack::is_failure);
        metrics.errors.increment(u64::from(has_failed));
        result
    }

    /// Logs a handler's error, and returns its verdict. An open breaker also suspends receiving.
    fn record_nack(&self, locked: &Locked, nack: &Nack) -> Settlement {
        let bounded = |pause: Duration| pause.clamp(PAUSE_MIN, PAUSE_MAX);
        let settlement = match nack.action {
            NackAction::Retry(pause) => {
                Settlement { pause: pause.map(bounded), ..locked.receipt.nack() }
            }
            NackAction::DeadLetter => locked.receipt.reject(),
            NackAction::Defer(pause) | NackAction::Outage(pause) => {
                locked.receipt.defer(bounded(pause))
            }
            NackAction::Suspend(pause) => {
                let mut resume_at = self.resume_at.lock();
                *resume_at = resume_at.max(Instant::now() + bounded(pause));
                locked.receipt.defer(bounded(pause))
            }
        };
        nack.log(&locked.record, locked.deliveries, settlement.pause);
        settlement
    }

    async fn dead_letter(&self, locked: &Locked, failure: Failure) {
        // A failure needs no handling here: the writer logs it, and the queue delivers the record
        // again.
        let result = Box::pin(self.work.writer.settle(locked, failure)).await;
        if result.is_ok() {
            self.work.count_redriven(&locked.record, RedriveOutcome::DeadLettered);
        }
    }

    /// Waits for the handlers, aborts those that are late, and waits for the last verdicts.
    async fn finish(&self, mut running: InProgress<'_>, handlers_timeout: Duration) -> Result<()> {
        let started_at = Instant::now();
        let all_handlers = u32::try_from(self.concurrency).unwrap_or(u32::MAX);
        tokio::select! {
            () = drain(&mut running) => {}
            _ = timeout(handlers_timeout, self.handlers.acquire_many(all_handlers)) => {}
        }

        self.aborting.send_replace(true);
        // The verdicts also get the time that the handlers did not use, because commits may be slow.
        let unused = handlers_timeout.saturating_sub(started_at.elapsed());
        let wait = SHUTDOWN_TIMEOUT.saturating_add(unused);
        tokio::select! {
            biased;
            () = drain(&mut running) => return Ok(()),
            _ = timeout(wait, outage_after(&self.work.writer.client, SHUTDOWN_TIMEOUT)) => {}
        }
        Err(Error::Timeout(Arc::new(TimeoutError {
            action: format!("settle the last events of queue {:?}", self.work.reader),
            waited: started_at.elapsed(),
            attempts: 1,
            effect: Effect::Unknown,
            last: None,
        })))
    }

    fn metrics_of(&self, topic: &Arc<str>) -> Consuming {
        self.metrics
            .lock()
            .entry(Arc::clone(topic))
            .or_insert_with(|| Consuming::of_queue(self.work.service(), topic, &self.work.reader))
            .clone()
    }
}

impl<H> Drop for QueueWork<H> {
    fn drop(&mut self) {
        if !self.work.is_flow {
            self.locks.release_in_background();
        }
    }
}

/// Waits until no record is in progress. Cancel-safe.
async fn drain(running: &mut InProgress<'_>) {
    while running.next().await.is_some() {}
}

/// Awaits `future` while the records in progress continue.
async fn beside<T>(running: &mut InProgress<'_>, future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    tokio::select! {
        biased;
        output = &mut future => output,
        () = drain(running) => future.await,
    }
}

/// Reports the connection of a receiver as the state that a group's member would have. The client's
/// connection counts too, because the receiver notices no outage while all handlers are busy.
async fn report_connection(
    mut receiver: watch::Receiver<ConnectionState>,
    mut client: watch::Receiver<ConnectionState>,
    on_joined: impl FnOnce(watch::Receiver<ConsumerState>),
) -> ! {
    let connected = ConsumerState::Stable { epoch: 0 };
    let state = watch::Sender::new(connected.clone());
    on_joined(state.subscribe());
    loop {
        tokio::select! {
            Ok(()) = receiver.changed() => {}
            Ok(()) = client.changed() => {}
            else => std::future::pending::<()>().await,
        }

        let is_connected =
            [&receiver, &client].iter().all(|it| *it.borrow() == ConnectionState::Connected);
        state.send_replace(if is_connected {
            connected.clone()
        } else {
            let why = "no leader of the queue's partitions responds".into();
            ConsumerState::Reconnecting { since: Instant::now().into_std(), why }
        });
    }
}
