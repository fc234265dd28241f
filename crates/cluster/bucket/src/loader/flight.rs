//! The task of one load: it waits for its share, sends the request, and reads ahead.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_partition::archive::{Miss, Piece, PieceKey, PieceRequest};
use quipu_partition::{ArchiveError, PartitionHandle};
use quipu_runtime::{Clock, OnExit, run_blocking};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::shares::{Grant, Permits, Reader, Reservation};
use super::waiting::Waiting;
use super::{Loader, Outcome, READER_GRACE, State, stopping, unavailable};
use crate::error::BucketError;

/// The size of a *run*, which is the blocks that a sequential reader loads with one request.
const RUN_BYTES_MAX: u64 = 4 << 20;
/// A run takes at most one in this many parts of the spare memory. With many partitions the runs
/// therefore shrink, instead of evicting each other before they are read.
const RUN_PARTS: u64 = 32;
/// When a reader begins a run, this many further runs are loaded.
const RUNS_AHEAD: u64 = 2;
/// The pause before a failed load is repeated.
const BACKOFF: Duration = Duration::from_millis(250);
/// How long a failure is reported while the next attempt runs.
const FAILURE_AGE_MAX: Duration = Duration::from_secs(30);
/// Limits the memory of failures during an outage.
const FAILURES_MAX: usize = 4_096;

/// The pieces that a read had already found, and those that it has missed.
type Pins = (Miss, Vec<Arc<Piece>>);

/// What a load's task shares with its readers.
pub(super) struct Flight {
    pub(super) waiting: Waiting,
    outcome: watch::Receiver<Option<Outcome>>,
    /// When a reader last missed each piece. Empty if the load only reads ahead.
    missed: Mutex<BTreeMap<PieceKey, Duration>>,
}

/// The failed load of a piece.
pub(super) struct Failure {
    error: ArchiveError,
    at: Duration,
    pub(super) miss: Miss,
    /// Set if any attempt has found damage. A later outage does not show that it was repaired.
    damaged_url: Option<String>,
}

struct Task {
    loader: Loader,
    reader: Reader,
    miss: Miss,
    request: Arc<PieceRequest>,
    flight: Arc<Flight>,
    outcome: watch::Sender<Option<Outcome>>,
    is_retry: bool,
}

impl Flight {
    pub(super) fn join(&self, key: PieceKey, now: Duration) -> watch::Receiver<Option<Outcome>> {
        self.missed.lock().insert(key, now);
        self.outcome.clone()
    }

    fn missed_at(&self) -> Option<Duration> {
        self.missed.lock().values().max().copied()
    }

    fn missed_among(&self, pieces: &[Arc<Piece>]) -> Vec<Arc<Piece>> {
        let missed = self.missed.lock();
        pieces.iter().filter(|piece| missed.contains_key(&piece.key())).cloned().collect()
    }
}

impl Failure {
    pub(super) fn if_recent(&self, now: Duration) -> Option<ArchiveError> {
        (now < self.at + FAILURE_AGE_MAX).then(|| self.error.clone())
    }

    pub(super) fn is_damage(&self) -> bool {
        self.damaged_url.is_some() && self.miss.is_current()
    }

    pub(super) fn damaged_url(&self, owner: &PartitionHandle) -> Option<&str> {
        let is_needed = self.is_damage() && owner.is_source_of(&self.miss);
        self.damaged_url.as_deref().filter(|_| is_needed)
    }
}

impl State {
    fn spare_bytes(&self, reader: &Reader, now: Duration) -> u64 {
        let mut unread = self.requested.clone();
        self.cache.count_awaited(&mut unread, now);
        unread.spare_bytes(reader, self.cache.capacity_bytes())
    }

    fn run_bytes(&self, reader: &Reader, now: Duration) -> u64 {
        (self.spare_bytes(reader, now) / RUN_PARTS).min(RUN_BYTES_MAX)
    }

    fn warn(&self, clock: &Clock, error: &dyn fmt::Display) {
        if let Some(suppressed) = self.warnings.admit(clock) {
            tracing::warn!(%error, suppressed, "a read of the archive failed");
        }
    }

    fn record_failure(&mut self, miss: Miss, error: ArchiveError, at: Duration) {
        let key = miss.key();
        let previous = self.failures.remove(&key);
        let damaged_url = match &error {
            ArchiveError::Damaged { url, .. } => Some(url.clone()),
            ArchiveError::Unavailable { .. } => previous.and_then(|failure| failure.damaged_url),
        };

        self.failures.insert(key, Failure { error, at, miss, damaged_url });
        if self.failures.len() > FAILURES_MAX {
            let oldest = self.failures.iter().min_by_key(|(_, failure)| failure.at);
            let oldest = oldest.map_or(key, |(key, _)| *key);
            self.failures.remove(&oldest);
        }
    }
}

impl Loader {
    /// Starts the load of a piece that has none.
    pub(super) fn start(
        &self,
        state: &mut State,
        miss: Miss,
        reader: &Reader,
    ) -> Result<Arc<Flight>, ArchiveError> {
        // A retry requests only the piece itself, in case the size of the run made it fail.
        let is_retry = state.failures.contains_key(&miss.key());
        let is_run = reader.is_sequential && !is_retry;
        let run_bytes = if is_run { state.run_bytes(reader, self.0.clock.monotonic()) } else { 0 };
        let request = miss.request(run_bytes, |key| state.flights.contains_key(key));
        let waiting = Waiting::new(request.size_bytes());
        waiting.enqueue(&mut state.shares, reader)?;

        let (sender, outcome) = watch::channel(None);
        let flight = Arc::new(Flight { waiting, outcome, missed: Mutex::default() });
        for key in request.keys() {
            state.flights.insert(key, Arc::clone(&flight));
        }
        state.requested.add(reader, request.size_bytes());

        let task = Task {
            loader: self.clone(),
            reader: reader.clone(),
            miss,
            request: Arc::new(request),
            flight: Arc::clone(&flight),
            outcome: sender,
            is_retry,
        };
        self.0.tasks.spawn("load", OnExit::Log, task.run());
        Ok(flight)
    }

    /// Starts the loads after the run that a reader has begun, if memory and requests are spare.
    fn read_ahead(&self, begun: &Miss, reader: &Reader) {
        let now = self.0.clock.monotonic();
        let mut state = self.0.state.lock();
        if state.spare_bytes(reader, now) < state.cache.capacity_bytes() / 4 {
            return;
        }

        let distance_bytes = (1 + RUNS_AHEAD) * state.run_bytes(reader, now);
        for miss in begun.ahead(distance_bytes) {
            let key = miss.key();
            if state.flights.contains_key(&key) {
                continue;
            }

            let may_start =
                state.shares.has_spare_request(reader) && !state.failures.contains_key(&key);
            if !may_start || self.start(&mut state, miss, reader).is_err() {
                return;
            }
        }
    }
}

impl Task {
    async fn run(self) {
        if self.is_retry {
            sleep(BACKOFF).await;
        }

        let Grant { memory, request } = self.flight.waiting.first_grant().await;
        let outcome = self.load(request).await;
        self.record(&outcome);

        // Only the missed pieces are pinned. The cache has the rest of a run, and may evict it.
        let loaded = outcome.as_deref().unwrap_or_default();
        let missed = self.flight.missed_among(loaded);
        let first_use = missed.first().or_else(|| loaded.first()).map(|piece| piece.first_use());

        // A waiting reader pins them itself. For one that polls, this task pins them, and keeps
        // their memory so that its further loads wait.
        let is_polled = !missed.is_empty() && !self.has_waiter();
        let reservation = is_polled.then(|| self.reserve(memory, &missed));
        self.outcome.send_replace(Some(outcome.and(Ok(missed))));

        let loader = self.loader.clone();
        let reader = self.reader.clone();
        let begun = self.miss.unpinned();
        drop(self);

        let Some(first_use) = first_use else { return };
        if !is_polled && !reader.is_sequential {
            return;
        }
        let is_used = timeout(READER_GRACE, first_use).await.unwrap_or(false);
        drop(reservation);

        if is_used && reader.is_sequential {
            loader.read_ahead(&begun, &reader);
        }
    }

    fn reserve(&self, memory: Permits, missed: &[Arc<Piece>]) -> Reservation<Pins> {
        let bytes = missed.iter().map(|piece| piece.memory_bytes()).sum();
        let pins = (self.miss.clone(), missed.to_vec());
        self.loader.0.state.lock().shares.reserve(memory, bytes, pins)
    }

    /// Returns no piece if there is no reason to load any. A reader then repeats its read.
    async fn load(&self, request: Permits) -> Outcome {
        if self.is_abandoned() {
            return Ok(Vec::new());
        }

        let outcome = self.download().await;
        drop(request);

        match outcome {
            Err(damage @ ArchiveError::Damaged { .. }) => self.confirm_damage(damage).await,
            outcome => outcome,
        }
    }

    /// A replica that lags may name an object that was rightly swept. Readers stop at damage or
    /// skip it, so such a replica reports an outage instead.
    async fn confirm_damage(&self, damage: ArchiveError) -> Outcome {
        let is_confirmed = (self.loader.0.confirm_replica)(self.miss.unpinned()).await;

        // The confirmation may have waited for the trim or the replacement.
        if !self.miss.is_current() {
            return Ok(Vec::new());
        }
        if !is_confirmed {
            return Err(unavailable(format!("this replica may be out of date: {damage}")));
        }
        Err(damage)
    }

    async fn download(&self) -> Outcome {
        let shared = &self.loader.0;
        let logged = |error: ArchiveError| {
            shared.state.lock().warn(&shared.clock, &error);
            error
        };

        let bucket = shared
            .bucket
            .as_ref()
            .ok_or_else(|| logged(unavailable(BucketError::no_location())))?;
        let archive = (shared.archive_id)().ok_or_else(|| {
            logged(unavailable("this node's metadata does not have the archive's id yet"))
        })?;

        let key = self.miss.key();
        let name = key.object.path(archive, key.partition);
        let damaged = |cause: String| ArchiveError::Damaged { url: bucket.url(&name), cause };
        let response = match bucket.get(&name, self.request.bytes()).await {
            Ok(response) => response,
            Err(error) => {
                shared.state.lock().warn(&shared.clock, &error);
                let cause = format!("{} (the node's log has details)", error.kind.summary());
                return Err(if error.is_damage() { damaged(cause) } else { unavailable(cause) });
            }
        };
        shared.surplus.lock().add(&self.reader, self.request.size_bytes());

        let request = Arc::clone(&self.request);
        let verified = run_blocking(move || request.accept(&response)).await;
        verified.map_err(|_| stopping())?.map_err(|error| logged(damaged(error.to_string())))
    }

    /// Ends the flight, so that no further reader joins it, and keeps its pieces or its failure.
    fn record(&self, outcome: &Outcome) {
        let now = self.loader.0.clock.monotonic();
        let mut state = self.loader.0.state.lock();
        for key in self.request.keys() {
            state.flights.remove(&key);
        }
        state.requested.subtract(&self.reader, self.request.size_bytes());

        match outcome {
            Ok(pieces) => {
                for piece in pieces {
                    state.failures.remove(&piece.key());
                }
                if self.miss.is_current() {
                    state.cache.insert(pieces, &self.reader, now);
                }
            }
            Err(error) => {
                state.record_failure(self.miss.unpinned(), error.clone(), now);
            }
        }
    }

    fn has_waiter(&self) -> bool {
        // The flight has one receiver itself.
        self.outcome.receiver_count() > 1
    }

    /// Whether the readers have left while the load was queued.
    fn is_abandoned(&self) -> bool {
        let now = self.loader.0.clock.monotonic();
        let is_old = self.flight.missed_at().is_some_and(|at| at + READER_GRACE < now);
        is_old && !self.has_waiter()
    }
}
