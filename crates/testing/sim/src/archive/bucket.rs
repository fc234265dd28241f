//! A bucket whose requests fail, stall, arrive late and repeat.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, TryFutureExt, TryStreamExt, stream};
use parking_lot::Mutex;
use quipu_bucket::{
    Bucket, BucketError, BucketErrorKind, BucketFuture, ListedObject, Listing, MemoryBucket,
};
use quipu_runtime::{Fatal, OnExit, Rng, TaskGroup};
use tokio::time::sleep;

use super::checker::{Checker, is_token};
use super::plant::Plant;
use crate::commands::one_in;
use crate::l1::census::Event;
use crate::l1::life::Life;
use crate::l1::run_context::RunContext;

/// Maximum delay of a request or a response without a fault.
const LATENCY_MS: u64 = 10;
/// Maximum further delay of a slow request.
const SLOW_MS: u64 = 1_000;
/// Maximum delay of a change that no caller awaits, and maximum duration of an outage.
const LATE_MS: u64 = 4_000;
/// Exceeds the deadline of a read.
const STALL: Duration = Duration::from_secs(11);

/// One cluster's access to the bucket.
pub(super) struct SimBucket {
    objects: MemoryBucket,
    /// The same bucket, except with [`Plant::TokensAreHidden`].
    tokens: MemoryBucket,
    /// Whether the cluster was started from a copy of the disks.
    pub(super) is_of_copy: bool,
    checker: Arc<Mutex<Checker>>,
    faults: Mutex<Faults>,
    /// The changes in flight, which outlive their processes.
    tasks: TaskGroup,
    context: RunContext,
}

/// Its times count from the start of the run.
struct Faults {
    rng: Rng,
    one_in: Option<u64>,
    outage_until: Duration,
    /// Every request with a fault has ended by then.
    settled_at: Duration,
}

/// What happens to one request.
struct Delivery {
    request_delay: Duration,
    /// It is never zero, so that a response follows the effect.
    response_delay: Duration,
    fault: Option<Fault>,
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    Rejected,
    ResponseLost,
    /// The caller gets an error, and the change takes effect this much later.
    Late(Duration),
    /// The request succeeds, and the change takes effect again this much later.
    Repeated(Duration),
}

#[derive(Clone)]
enum Change {
    Put(Bytes),
    Delete,
}

impl Faults {
    fn draw(&mut self, now: Duration) -> Delivery {
        let request_delay = self.delay(LATENCY_MS);
        let response_delay = self.delay(LATENCY_MS);
        let mut delivery = Delivery { request_delay, response_delay, fault: None };

        if now < self.outage_until {
            delivery.fault = Some(Fault::Rejected);
        } else if self.one_in.is_some_and(|times| one_in(&mut self.rng, times)) {
            self.add_fault(&mut delivery, now);
        }
        delivery
    }

    fn add_fault(&mut self, delivery: &mut Delivery, now: Duration) {
        let late = self.delay(LATE_MS);
        match self.rng.below(100) {
            0 => self.outage_until = now + late,
            1 => delivery.response_delay += STALL,
            2..10 => delivery.request_delay += self.delay(SLOW_MS),
            10..20 => delivery.response_delay += self.delay(SLOW_MS),
            20..35 => delivery.fault = Some(Fault::Rejected),
            35..50 => delivery.fault = Some(Fault::ResponseLost),
            50..75 => delivery.fault = Some(Fault::Late(late)),
            _ => delivery.fault = Some(Fault::Repeated(late)),
        }

        let ends_at = now + delivery.request_delay + delivery.response_delay + late;
        self.settled_at = self.settled_at.max(ends_at);
    }

    fn delay(&mut self, most_ms: u64) -> Duration {
        Duration::from_millis(1 + self.rng.below(most_ms))
    }
}

impl SimBucket {
    pub(super) fn new(
        objects: MemoryBucket,
        checker: Arc<Mutex<Checker>>,
        rng: Rng,
        context: RunContext,
    ) -> Self {
        let (fatal, _) = Fatal::new();
        let faults =
            Faults { rng, one_in: None, outage_until: Duration::ZERO, settled_at: Duration::ZERO };

        Self {
            tokens: objects.clone(),
            objects,
            is_of_copy: false,
            checker,
            faults: Mutex::new(faults),
            tasks: TaskGroup::root("bucket", fatal),
            context,
        }
    }

    pub(super) fn for_copy(&self, rng: Rng) -> Self {
        let checker = Arc::clone(&self.checker);
        let mut copy = Self::new(self.objects.clone(), checker, rng, self.context.clone());
        copy.is_of_copy = true;

        if self.context.has(Plant::TokensAreHidden) {
            copy.tokens = MemoryBucket::default();
            for path in self.tokens() {
                copy.tokens.insert(&path, Bytes::new());
            }
        }
        copy
    }

    pub(super) fn connect(self: &Arc<Self>, life: Life) -> Arc<dyn Bucket> {
        Arc::new(Connection { bucket: Arc::clone(self), life })
    }

    /// Injects a fault into one in this many requests, or into none.
    pub(super) fn set_faults(&self, one_in: Option<u64>) {
        self.faults.lock().one_in = one_in;
    }

    /// Rejects all further requests of this cluster.
    pub(super) fn disconnect(&self) {
        self.faults.lock().outage_until = Duration::MAX;
    }

    /// Waits until the faults so far can have no further effect.
    pub(super) async fn settle(&self) {
        let settled_at = self.faults.lock().settled_at;
        sleep(settled_at.saturating_sub(self.context.now())).await;
    }

    /// The paths of the owner tokens.
    pub(super) fn tokens(&self) -> BTreeSet<String> {
        self.tokens.objects().into_keys().filter(|path| is_token(path)).collect()
    }

    fn store_of(&self, path: &str) -> &MemoryBucket {
        if is_token(path) { &self.tokens } else { &self.objects }
    }

    fn apply_after(self: &Arc<Self>, delay: Duration, path: &str, change: Change) {
        let bucket = Arc::clone(self);
        let path = path.to_owned();
        self.tasks.spawn("change", OnExit::Log, async move {
            sleep(delay).await;
            bucket.apply(&path, change);
        });
    }

    fn apply(&self, path: &str, change: Change) {
        match change {
            Change::Put(content) => {
                self.context.note(format_args!("the bucket stores {path}"));
                self.store_of(path).insert(path, content);
            }
            Change::Delete if is_token(path) => self.tokens.remove(path),
            Change::Delete if self.is_of_copy => {
                self.context.violated(format!("a copy of the cluster deletes {path}"));
            }
            Change::Delete if self.context.has(Plant::DeletionIsLost) => {}
            Change::Delete => {
                self.context.expect(self.checker.lock().deletes(path));
                self.objects.remove(path);
            }
        }
    }

    /// Omits tokens, whose many requests would hide how few objects had a fault.
    fn count(&self, event: Event, path: &str) {
        if !is_token(path) {
            self.context.count(event, format_args!("{event:?}: {path}"));
        }
    }
}

/// The bucket as one process sees it.
#[derive(Clone)]
struct Connection {
    bucket: Arc<SimBucket>,
    life: Life,
}

impl Connection {
    fn send(&self) -> Delivery {
        let mut delivery = self.bucket.faults.lock().draw(self.bucket.context.now());
        if self.life.is_over() {
            delivery.fault = Some(Fault::Rejected);
        }
        delivery
    }

    async fn respond(&self, path: &str, delivery: Delivery) -> Result<(), BucketError> {
        sleep(delivery.response_delay).await;

        let kind = match delivery.fault {
            None | Some(Fault::Repeated(_)) => return Ok(()),
            Some(Fault::Rejected) => BucketErrorKind::Unavailable,
            Some(Fault::ResponseLost | Fault::Late(_)) => BucketErrorKind::TimedOut,
        };
        self.bucket.count(Event::RequestFailed, path);
        Err(BucketError { kind, message: format!("{path}: {:?}", delivery.fault) })
    }

    async fn change(&self, path: &str, change: Change) -> Result<(), BucketError> {
        let bucket = &self.bucket;
        let mut delivery = self.send();
        let delay = delivery.request_delay;

        match delivery.fault {
            None | Some(Fault::ResponseLost) => bucket.apply_after(delay, path, change),
            Some(Fault::Rejected) => {}
            Some(Fault::Late(late)) => {
                bucket.count(Event::ChangedLate, path);
                bucket.apply_after(delay + late, path, change);
                if bucket.context.has(Plant::LateWriteIsAcknowledged) && !is_token(path) {
                    delivery.fault = None;
                }
            }
            Some(Fault::Repeated(late)) => {
                bucket.count(Event::ChangedTwice, path);
                bucket.apply_after(delay, path, change.clone());
                bucket.apply_after(delay + late, path, change);
            }
        }

        sleep(delay).await;
        self.respond(path, delivery).await
    }

    async fn read<T>(&self, path: &str, request: BucketFuture<'_, T>) -> Result<T, BucketError> {
        let delivery = self.send();
        sleep(delivery.request_delay).await;

        let result = request.await;
        self.respond(path, delivery).await?;
        result
    }

    async fn start_listing(self, folder: String) -> Result<Listing, BucketError> {
        let request = Box::pin(list_slowly(self.bucket.store_of(&folder), &folder));
        let listed: Vec<ListedObject> = self.read(&folder, request).await?;
        Ok(stream::iter(listed).map(Ok).boxed())
    }
}

/// A listing need not be sorted, and may omit the objects that change while it runs.
async fn list_slowly(store: &MemoryBucket, folder: &str) -> Result<Vec<ListedObject>, BucketError> {
    let mut listed: Vec<ListedObject> = store.list(folder).try_collect().await?;
    sleep(Duration::from_millis(LATENCY_MS)).await;
    let later: Vec<ListedObject> = store.list(folder).try_collect().await?;

    listed.retain(|object| later.contains(object));
    listed.sort_by_key(|object| crc32c::crc32c(object.name.as_bytes()));
    Ok(listed)
}

impl Bucket for Connection {
    fn url(&self, name: &str) -> String {
        name.to_owned()
    }

    fn put<'a>(&'a self, name: &'a str, content: Bytes) -> BucketFuture<'a, ()> {
        self.bucket.context.expect(self.bucket.checker.lock().writes(name));
        Box::pin(self.change(name, Change::Put(content)))
    }

    fn get<'a>(&'a self, name: &'a str, range: Range<u64>) -> BucketFuture<'a, Bytes> {
        Box::pin(self.read(name, self.bucket.objects.get(name, range)))
    }

    fn head<'a>(&'a self, name: &'a str) -> BucketFuture<'a, Option<u64>> {
        Box::pin(self.read(name, self.bucket.objects.head(name)))
    }

    fn list(&self, folder: &str) -> Listing {
        self.clone().start_listing(folder.to_owned()).try_flatten_stream().boxed()
    }

    fn folders<'a>(&'a self, folder: &'a str) -> BucketFuture<'a, Vec<String>> {
        Box::pin(self.read(folder, self.bucket.objects.folders(folder)))
    }

    fn delete<'a>(&'a self, name: &'a str) -> BucketFuture<'a, ()> {
        Box::pin(self.change(name, Change::Delete))
    }
}
