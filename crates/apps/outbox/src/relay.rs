//! Finds the rows that can be published, and keeps one batch of them in flight per topic.
//!
//! Rows get their numbers before they commit, so a cursor would skip some. Reading from the start
//! each time would instead pass all blocked rows again. The relay therefore combines three sources:
//! a scan of the newest rows, the next row of each key that it has just published, and a *sweep*
//! that cycles through the older rows, a page at a time. The sweep alone finds every row.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, SystemTime};

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use quipu_client::framework::wall;
use quipu_client::{Client, Producer};
use quipu_events::ServiceState;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::{error, info, warn};

use crate::database::{Database, DatabaseError, Result};
use crate::lease::Lease;
use crate::metrics;
use crate::row::{self, Outcome, Rejection};
use crate::table::{Head, PAGE_ROWS, Table};

/// The pause between scans that find no backlog.
const POLL: Duration = Duration::from_millis(100);
/// The pause between attempts and between heartbeats, and the longest time for which a slow topic
/// delays the others.
const PAUSE: Duration = Duration::from_secs(1);
/// How often a lasting problem is logged.
const REMINDER: Duration = Duration::from_secs(30);
/// How often the backlog is measured.
const MEASUREMENT_INTERVAL: Duration = Duration::from_secs(5);
/// The pause between two passes that prune the published rows. A pass first reads the index entries
/// of all rows that were pruned since the last vacuum, so passes must be rare.
const PRUNING_INTERVAL: Duration = Duration::from_secs(300);
/// The producer's delivery timeout. It bounds how long the batch of an unavailable topic occupies a
/// part of [`TOTAL_BYTES`]. A slow link must transfer all of those bytes within it, because rows
/// that time out are published again.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the rows in flight may delay a stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// How many row numbers below the highest scanned one each scan reads again. A row can commit after
/// rows with higher numbers, and would otherwise wait for the sweep to find it.
const OVERLAP: i64 = 500;
/// Size of one topic's batch at which no more rows are added to it.
const TOPIC_BYTES: usize = 4 << 20;
/// Total size of the batches in flight at which no further batch is started.
const TOTAL_BYTES: usize = 32 << 20;

/// Relays rows until `stop` resolves. Dropping the future loses no row.
///
/// Each published row stays in `quipu_outbox_published` for the time `keep`.
///
/// `state` is ready while the relay is connected to PostgreSQL, whether it is active or stands by.
///
/// # Errors
/// Only if the first connection fails, or if the outbox was published to another cluster. Later
/// failures are logged and retried.
pub async fn run(
    client: &Client,
    database: &Database,
    keep: Duration,
    state: &watch::Sender<ServiceState>,
    stop: impl Future<Output = ()>,
) -> Result<()> {
    let producer = client
        .producer()
        .linger(Duration::ZERO)
        .delivery_timeout(DELIVERY_TIMEOUT)
        .buffer_bytes(2 * TOTAL_BYTES)
        .build()
        .expect("the settings are valid");

    let table = Table::open(database).await?;
    let lease = Lease::new(&table.connection, client.cluster_id().unwrap_or_default()).await?;
    let status = Status(state);

    let mut first_table = Some(table);
    let mut session = async || {
        let table = match first_table.take() {
            Some(table) => table,
            None => Table::open(database).await?,
        };
        stand_by(&table, &lease, status).await?;
        Relay::new(&table, &lease, &producer).run(keep, status).await?;
        lease.release(&table.connection).await
    };

    let sessions = async {
        while !status.is_stopping()
            && let Err(error) = session().await
        {
            warn!("{error}; reconnecting");
            status.set(ServiceState::Reconnecting);
            metrics::set(metrics::ACTIVE, 0.0);
            metrics::add(metrics::DATABASE_ERRORS, 1);
            sleep(PAUSE).await;
        }
    };
    let deadline = async {
        stop.await;
        status.set(ServiceState::Stopping);
        sleep(STOP_TIMEOUT).await;
    };

    tokio::select! {
        () = sessions => {}
        () = deadline => warn!("stopping without a response; rows in flight will be published again"),
    }
    Ok(())
}

/// Waits for the lease, or for the stop.
async fn stand_by(table: &Table, lease: &Lease, status: Status<'_>) -> Result<()> {
    let mut monitor = Monitor::new();
    let mut reminder = Timer::due_now(REMINDER);
    while !status.is_stopping() {
        let is_active = lease.try_acquire(&table.connection).await?;
        status.set(ServiceState::Ready);
        if is_active {
            metrics::set(metrics::ACTIVE, 1.0);
            info!("this relay is active");
            break;
        }

        monitor.poll(table).await?;
        if reminder.is_due() {
            reminder.restart();
            info!("standing by for another relay");
        }
        sleep(PAUSE).await;
    }
    Ok(())
}

/// The state that the relay reports. A stop is final.
#[derive(Clone, Copy)]
struct Status<'a>(&'a watch::Sender<ServiceState>);

impl Status<'_> {
    fn is_stopping(self) -> bool {
        *self.0.borrow() == ServiceState::Stopping
    }

    fn set(self, state: ServiceState) {
        if !self.is_stopping() {
            self.0.send_replace(state);
        }
    }
}

/// Reports the backlog in the metrics, and an overdue row in the log.
struct Monitor {
    measurement: Timer,
    reminder: Timer,
}

impl Monitor {
    fn new() -> Self {
        Self {
            measurement: Timer::due_now(MEASUREMENT_INTERVAL),
            reminder: Timer::due_now(REMINDER),
        }
    }

    async fn poll(&mut self, table: &Table) -> Result<()> {
        if !self.measurement.is_due() {
            return Ok(());
        }

        let backlog = table.backlog().await?;
        self.measurement.restart();
        metrics::set(metrics::BACKLOG, f64::from(backlog.rows));
        metrics::set(metrics::REJECTED, f64::from(backlog.rejected_rows));
        metrics::set(metrics::OLDEST_AGE, backlog.oldest_age_seconds);
        metrics::set(metrics::LAST_POLL, wall().get() as f64 / 1e3);

        if self.reminder.is_due()
            && let Some(row) = table.describe_overdue().await?
        {
            self.reminder.restart();
            warn!("{row}");
        }
        Ok(())
    }
}

/// Deletes the rows that were published more than `keep` ago, one page per poll.
struct Pruner {
    keep: Duration,
    pass: Timer,
    /// Where the pass continues.
    position: SystemTime,
}

impl Pruner {
    fn new(keep: Duration) -> Self {
        Self { keep, pass: Timer::due_now(PRUNING_INTERVAL), position: SystemTime::UNIX_EPOCH }
    }

    async fn poll(&mut self, table: &Table) -> Result<()> {
        if !self.pass.is_due() {
            return Ok(());
        }

        let next = table.prune(self.position, self.keep).await?;
        self.position = next.unwrap_or(SystemTime::UNIX_EPOCH);
        if next.is_none() {
            self.pass.restart();
        }
        Ok(())
    }
}

/// Limits how often something is done.
#[derive(Clone, Copy)]
struct Timer {
    due_at: Instant,
    interval: Duration,
}

impl Timer {
    fn due_now(interval: Duration) -> Self {
        Self { due_at: Instant::now(), interval }
    }

    fn is_due(&self) -> bool {
        self.due_at <= Instant::now()
    }

    fn restart(&mut self) {
        self.due_at = Instant::now() + self.interval;
    }
}

/// The rows of one topic that are published together.
struct Batch {
    numbers: Vec<i64>,
    bytes: usize,
    started_at: Instant,
}

/// A topic whose last batch failed. It is retried with one row at a time.
struct Failing {
    retry_at: Instant,
    reminder: Timer,
}

/// The state of the active relay during one session.
struct Relay<'a> {
    table: &'a Table,
    lease: &'a Lease,
    heartbeat: Timer,
    producer: &'a Producer,
    /// The rows that are in flight or next, by number. The sweep finds a forgotten row again.
    heads: BTreeMap<i64, Head>,
    /// The highest number that was scanned.
    newest_scanned: i64,
    /// Where the sweep continues.
    sweep_position: i64,
    in_flight: HashMap<String, Batch>,
    outcomes: FuturesUnordered<BoxFuture<'a, (String, Outcome)>>,
    failing: HashMap<String, Failing>,
}

impl<'a> Relay<'a> {
    fn new(table: &'a Table, lease: &'a Lease, producer: &'a Producer) -> Self {
        Self {
            table,
            lease,
            heartbeat: Timer::due_now(PAUSE),
            producer,
            heads: BTreeMap::new(),
            newest_scanned: i64::MIN,
            sweep_position: i64::MIN,
            in_flight: HashMap::new(),
            outcomes: FuturesUnordered::new(),
            failing: HashMap::new(),
        }
    }

    async fn run(mut self, keep: Duration, status: Status<'_>) -> Result<()> {
        let mut scan_at = Instant::now();
        let mut monitor = Monitor::new();
        let mut pruner = Pruner::new(keep);

        while !status.is_stopping() {
            self.renew_lease().await?;
            monitor.poll(self.table).await?;
            pruner.poll(self.table).await?;

            self.forget_stalled();
            if self.heads.len() < PAGE_ROWS && scan_at <= Instant::now() {
                let has_backlog = self.scan().await?;
                let pause = if has_backlog { Duration::ZERO } else { POLL };
                scan_at = Instant::now() + pause;
            }
            self.publish().await?;

            let wake_at =
                if self.heads.len() < PAGE_ROWS { scan_at } else { Instant::now() + POLL };
            let mut next = tokio::select! {
                biased;
                Some(outcome) = self.outcomes.next() => Some(outcome),
                () = sleep_until(wake_at) => None,
            };
            while let Some((topic, outcome)) = next {
                self.settle(topic, outcome).await?;
                next = self.outcomes.next().now_or_never().flatten();
            }
        }

        while let Some((topic, outcome)) = self.outcomes.next().await {
            self.settle(topic, outcome).await?;
        }
        Ok(())
    }

    /// Renews the lease if a heartbeat is due. Each batch calls this too, because one pass over
    /// many topics can outlast the lease.
    async fn renew_lease(&mut self) -> Result<()> {
        if self.heartbeat.is_due() {
            self.heartbeat.restart();
            if !self.lease.try_acquire(&self.table.connection).await? {
                return Err(DatabaseError::LeaseLost);
            }
        }
        Ok(())
    }

    /// Forgets the rows of slow and failing topics, so that the scans continue for other topics.
    fn forget_stalled(&mut self) {
        let now = Instant::now();
        self.failing.retain(|_, topic| now < topic.retry_at + 2 * REMINDER);
        self.heads.retain(|_, head| {
            let failing = self.failing.get(&head.topic);
            match self.in_flight.get(&head.topic) {
                None => failing.is_none_or(|topic| topic.retry_at <= now),
                Some(batch) => failing.is_none() && now < batch.started_at + PAUSE,
            }
        });
    }

    /// Scans a page of the newest rows and a page of the older ones. Returns whether there is a
    /// backlog.
    async fn scan(&mut self) -> Result<bool> {
        let border = self.newest_scanned.saturating_sub(OVERLAP);
        let heads_before = self.heads.len();
        let old_page = self.table.scan(self.sweep_position, border).await?;
        let new_page = self.table.scan(border, i64::MAX).await?;

        // After its last page, the sweep starts again.
        self.sweep_position =
            if old_page.is_full { old_page.last.unwrap_or(i64::MIN) } else { i64::MIN };
        if let Some(last) = new_page.last {
            self.newest_scanned = self.newest_scanned.max(last);
        }
        self.heads
            .extend(old_page.heads.into_iter().chain(new_page.heads).map(|head| (head.n, head)));
        self.forget_stalled();

        // A full page of blocked rows is no backlog.
        let has_found_heads = self.heads.len() > heads_before;
        Ok(new_page.is_full || (old_page.is_full && has_found_heads))
    }

    /// Starts a batch for each topic that has none in flight.
    async fn publish(&mut self) -> Result<()> {
        let mut total_bytes: usize = self.in_flight.values().map(|batch| batch.bytes).sum();
        let mut batches = BTreeMap::new();
        for head in self.heads.values().filter(|it| !self.in_flight.contains_key(&it.topic)) {
            if total_bytes >= TOTAL_BYTES {
                break;
            }

            let rows_max = if self.failing.contains_key(&head.topic) { 1 } else { PAGE_ROWS };
            let (numbers, bytes): &mut (Vec<i64>, usize) =
                batches.entry(head.topic.clone()).or_default();
            if numbers.len() < rows_max && *bytes < TOPIC_BYTES {
                numbers.push(head.n);
                *bytes += head.bytes;
                total_bytes += head.bytes;
            }
        }

        for (topic, (numbers, bytes)) in batches {
            self.renew_lease().await?;
            let rows = self.table.load(&topic, &numbers).await?;
            let producer = self.producer;
            self.in_flight
                .insert(topic.clone(), Batch { numbers, bytes, started_at: Instant::now() });
            self.outcomes.push(Box::pin(async move {
                let outcome = row::publish(producer, &topic, rows).await;
                (topic, outcome)
            }));
        }
        Ok(())
    }

    /// Records the outcome of a topic's batch in the table.
    async fn settle(&mut self, topic: String, outcome: Outcome) -> Result<()> {
        if let Some(batch) = self.in_flight.remove(&topic) {
            for n in &batch.numbers {
                self.heads.remove(n);
            }
        }

        if !outcome.stored.is_empty() {
            metrics::add(metrics::PUBLISHED, outcome.stored.len());
            // Queue the next row of each key only if a scan has already passed it. If newer rows
            // were queued too, busy keys could keep the relay from ever scanning for other keys.
            for head in self.table.mark_published(&outcome.stored).await? {
                if head.n <= self.newest_scanned {
                    self.heads.insert(head.n, head);
                }
            }
        }

        if let [Rejection { n, reason }, others @ ..] = &outcome.rejected[..] {
            self.table.reject(&outcome.rejected).await?;
            let others = others.len();
            error!(
                topic,
                reason,
                others,
                "row {n} is rejected, and blocks its key until you clear its error or delete it"
            );
        }

        if let Some(error) = outcome.failure {
            metrics::add(metrics::PUBLISH_ERRORS, 1);
            let now = Instant::now();
            let mut reminder = self
                .failing
                .get(&topic)
                .map_or_else(|| Timer::due_now(REMINDER), |failing| failing.reminder);
            if reminder.is_due() {
                reminder.restart();
                warn!(topic, %error, "cannot publish; the topic's rows wait and are retried");
            }
            self.failing.insert(topic, Failing { retry_at: now + PAUSE, reminder });
        } else {
            let was_failing = self.failing.remove(&topic).is_some();
            if was_failing && !outcome.stored.is_empty() {
                info!(topic, "publishing again");
            }
        }
        self.renew_lease().await
    }
}
