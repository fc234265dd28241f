//! Loads the pieces of the archive that reads have missed.
//!
//! Each load is a task, so it continues when its reader has timed out, and a retry joins it. See
//! `docs/formats/archive-object.md` for the limits.

mod cache;
mod flight;
mod pins;
mod shares;
mod surplus;
#[cfg(test)]
mod tests;
mod unread;
mod waiting;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use quipu_partition::archive::{Miss, Piece, PieceKey};
use quipu_partition::{ArchiveError, PartitionHandle, ReadError};
use quipu_runtime::{Clock, Deadline, LogLimiter, TaskGroup, run_blocking};
use quipu_types::{ArchiveId, PartitionId, TopicId};
use tokio::sync::watch;

use crate::client::BucketClient;
use crate::metrics;
use cache::Cache;
use flight::{Failure, Flight};
use pins::Pins;
pub use shares::Reader;
use shares::{Shares, Turn};
use surplus::Surplus;
use unread::Unread;

/// How long a load and its pieces are kept for a reader that does not wait for them.
const READER_GRACE: Duration = Duration::from_secs(10);

/// The pieces that a load has made readable.
type Outcome = Result<Vec<Arc<Piece>>, ArchiveError>;

/// A node's cache of the archive, and the loads that fill it. Clones share both.
#[derive(Clone)]
pub struct Loader(Arc<Shared>);

struct Shared {
    bucket: Option<BucketClient>,
    archive_id: Box<dyn Fn() -> Option<ArchiveId> + Send + Sync>,
    confirm_replica: Box<dyn Fn(Miss) -> BoxFuture<'static, bool> + Send + Sync>,
    clock: Clock,
    tasks: TaskGroup,
    state: Mutex<State>,
    /// Has its own lock, because reads of local records use it too.
    surplus: Mutex<Surplus>,
}

struct State {
    cache: Cache,
    shares: Shares,
    /// The load of each piece that is queued or in flight.
    flights: BTreeMap<PieceKey, Arc<Flight>>,
    /// The sizes of those loads.
    requested: Unread,
    /// The pieces whose last load has failed.
    failures: BTreeMap<PieceKey, Failure>,
    warnings: LogLimiter,
}

/// A load that a reader has started or joined. It pins the missed piece, so keep it until the read
/// has been repeated. Dropping it does not cancel the load.
#[derive(Clone, Debug)]
pub struct Load {
    miss: Miss,
    outcome: watch::Receiver<Option<Outcome>>,
    previous_failure: Option<ArchiveError>,
}

impl Loader {
    /// Without a bucket or an archive id, every load fails as unavailable.
    ///
    /// `confirm_replica` returns whether the replica of a miss is certain to have applied all that
    /// was committed before the call. Only then is an object reported as damaged.
    #[must_use]
    pub fn new(
        bucket: Option<BucketClient>,
        archive_id: impl Fn() -> Option<ArchiveId> + Send + Sync + 'static,
        confirm_replica: impl Fn(Miss) -> BoxFuture<'static, bool> + Send + Sync + 'static,
        cache_bytes: u64,
        clock: Clock,
        tasks: &TaskGroup,
    ) -> Self {
        let state = State {
            cache: Cache::new(cache_bytes),
            shares: Shares::new(cache_bytes),
            flights: BTreeMap::new(),
            requested: Unread::default(),
            failures: BTreeMap::new(),
            warnings: LogLimiter::default(),
        };
        Self(Arc::new(Shared {
            bucket,
            archive_id: Box::new(archive_id),
            confirm_replica: Box::new(confirm_replica),
            clock,
            tasks: tasks.child("loader"),
            state: Mutex::new(state),
            surplus: Mutex::new(Surplus::new(cache_bytes)),
        }))
    }

    /// Runs `read` on a blocking thread. Whenever it is cold, loads the missing piece and runs it
    /// again. `read` must make at most eight reads, or keep its progress between runs.
    ///
    /// `deadline` bounds only the waits for loads. Every load ends even without it.
    ///
    /// # Errors
    /// Those of `read`, with [`ReadError::Archive`] in place of [`ReadError::Cold`].
    pub async fn read<T: Send + 'static>(
        &self,
        reader: &Reader,
        deadline: Option<Deadline>,
        mut read: impl FnMut() -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, ReadError> {
        let mut pins = Pins::default();
        let mut turn = None::<Turn>;
        loop {
            let job = move || (read(), read);
            let (result, returned) = run_blocking(job).await.map_err(|_| ReadError::Closed)?;
            let Err(ReadError::Cold(miss)) = result else { return result };
            read = returned;

            if turn.is_none() && !pins.is_empty() {
                turn = self.turn(reader).now_or_never();
                if turn.is_none() {
                    // Any number of reads may wait here, so they must pin nothing.
                    let late = ArchiveError::from(&miss);
                    drop(miss);
                    pins = Pins::default();
                    turn = Some(Box::pin(self.wait_for_turn(reader, deadline)).await.ok_or(late)?);
                    continue;
                }
            }

            let load = self.load(miss, reader);
            match deadline {
                Some(deadline) => load.wait_until(deadline, &self.0.clock).await?,
                None => load.wait().await?,
            }

            pins.push(load.miss);
        }
    }

    fn turn(&self, reader: &Reader) -> BoxFuture<'static, Turn> {
        self.0.state.lock().shares.turn(reader)
    }

    async fn wait_for_turn(&self, reader: &Reader, deadline: Option<Deadline>) -> Option<Turn> {
        match deadline {
            Some(deadline) => deadline.timeout(&self.0.clock, self.turn(reader)).await.ok(),
            None => Some(self.turn(reader).await),
        }
    }

    /// Starts the load of a missing piece, or joins it.
    pub fn load(&self, miss: Miss, reader: &Reader) -> Load {
        let now = self.0.clock.monotonic();
        let key = miss.key();
        let mut state = self.0.state.lock();
        if let Some(piece) = miss.piece() {
            return Load::done(miss, Ok(vec![piece]));
        }

        let flight = match state.flights.get(&key).cloned() {
            Some(flight) => flight.waiting.enqueue(&mut state.shares, reader).and(Ok(flight)),
            None => {
                metrics::count_miss();
                self.start(&mut state, miss.clone(), reader)
            }
        };
        let previous_failure = state.failures.get(&key).and_then(|failure| failure.if_recent(now));
        match flight {
            Ok(flight) => Load { miss, outcome: flight.join(key, now), previous_failure },
            Err(error) => Load::done(miss, Err(error)),
        }
    }

    /// The downloaded bytes to charge to a principal's quota in addition to `delivered_bytes`.
    /// Call it before each request too, because downloads count only after a call.
    #[must_use]
    pub fn take_surplus(&self, principal: &str, delivered_bytes: u64) -> u64 {
        if self.0.bucket.is_none() {
            return 0;
        }
        let reader = Reader::random(principal).of_principal();
        self.0.surplus.lock().take(&reader, delivered_bytes, self.0.clock.monotonic())
    }

    /// Drops the cached data of a topic. A load in flight does not cache an object that has been
    /// replaced.
    pub fn forget(&self, topic: TopicId) {
        self.0.state.lock().cache.forget(topic);
    }

    /// The URLs of the objects that loads have found missing or damaged, and that are still needed.
    ///
    /// Only the copy that `owner_of` returns counts. Another copy, such as the target of a move,
    /// may name objects that the owner has swept.
    #[must_use]
    pub fn damaged(
        &self,
        owner_of: impl Fn(PartitionId) -> Option<PartitionHandle>,
    ) -> Vec<(PartitionId, String)> {
        let state = self.0.state.lock();
        let mut damaged = Vec::new();
        for (key, failure) in &state.failures {
            if let Some(owner) = owner_of(key.partition)
                && let Some(url) = failure.damaged_url(&owner)
            {
                damaged.push((key.partition, url.to_owned()));
            }
        }
        damaged.dedup();
        damaged
    }

    /// Loads the damaged pieces again, up to the first that still fails. An object that was put
    /// back would otherwise be reported until a reader needs the same piece from this node.
    pub async fn recheck_damage(&self) {
        let reader = Reader::random("recheck");
        for miss in self.damaged_pieces() {
            if self.load(miss, &reader).wait().await.is_err() {
                return;
            }
        }
    }

    fn damaged_pieces(&self) -> Vec<Miss> {
        let state = self.0.state.lock();
        let damaged = state.failures.values().filter(|failure| failure.is_damage());
        damaged.map(|failure| failure.miss.clone()).collect()
    }
}

impl fmt::Debug for Loader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Loader").field(&self.0.bucket).finish()
    }
}

impl Load {
    fn done(miss: Miss, outcome: Outcome) -> Self {
        let (_, outcome) = watch::channel(Some(outcome));
        Self { miss, outcome, previous_failure: None }
    }

    /// Waits until the read should be repeated. It may then miss another piece. Cancel-safe.
    ///
    /// # Errors
    /// [`ArchiveError`] if the load has failed.
    pub async fn wait(&self) -> Result<(), ArchiveError> {
        let mut outcome = self.outcome.clone();
        outcome.wait_for(Option::is_some).await.map_err(|_| stopping())?;
        self.failure().map_or(Ok(()), Err)
    }

    /// Like [`Self::wait`], but only until `deadline`.
    ///
    /// # Errors
    /// [`ArchiveError`] if the load has failed, or has not ended in time.
    pub async fn wait_until(&self, deadline: Deadline, clock: &Clock) -> Result<(), ArchiveError> {
        match deadline.timeout(clock, self.wait()).await {
            Ok(result) => result,
            Err(_) => Err(self.failure().unwrap_or_else(|| ArchiveError::from(&self.miss))),
        }
    }

    /// Whether [`Self::wait`] would return immediately.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.has_task_ended() || self.outcome.borrow().is_some()
    }

    /// The error of this load or, while it runs, that of the previous attempt. A reader whose waits
    /// are shorter than a request's deadline learns of an outage in this way.
    #[must_use]
    pub fn failure(&self) -> Option<ArchiveError> {
        let has_task_ended = self.has_task_ended();
        match &*self.outcome.borrow() {
            Some(outcome) => outcome.as_ref().err().cloned(),
            None if has_task_ended => Some(stopping()),
            None => self.previous_failure.clone(),
        }
    }

    fn has_task_ended(&self) -> bool {
        self.outcome.has_changed().is_err()
    }
}

fn unavailable(cause: impl fmt::Display) -> ArchiveError {
    ArchiveError::Unavailable { cause: cause.to_string() }
}

fn stopping() -> ArchiveError {
    unavailable("the node is shutting down")
}
