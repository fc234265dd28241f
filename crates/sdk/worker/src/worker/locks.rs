//! The locks that a worker holds: it renews them, and sends their verdicts.
//!
//! Each partition has one call in flight, and the next call combines the verdicts that accumulate
//! meanwhile. An unreachable leader therefore delays only its own partitions.

use std::collections::HashMap;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use quipu_client::framework::spawn_detached;
use quipu_client::queue::{Locked, Queues, Receipt, Settlement};
use quipu_client::{Error, Result, Retry};
use quipu_types::queue::SettleOutcome;
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, sleep_until};

use crate::dead_letters::RENEWALS_PER_LOCK;

/// Pause before a verdict is sent again, after the client's own retries have failed.
const RESEND_PAUSE: Duration = Duration::from_secs(1);

/// Identifies one partition of a queue.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct PartitionKey {
    queue_id: u64,
    partition: u32,
}

/// Identifies a lock within its partition.
#[derive(PartialEq, Eq, Hash)]
struct LockKey {
    offset: u64,
    lock: u64,
}

impl LockKey {
    const fn of(receipt: &Receipt) -> Self {
        Self { offset: receipt.offset, lock: receipt.lock }
    }
}

struct HeldLock {
    receipt: Receipt,
    lock_time: Duration,
}

type Response = oneshot::Sender<Result<SettleOutcome>>;

pub(super) struct Locks {
    queues: Queues,
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Default)]
struct State {
    partitions: HashMap<PartitionKey, Partition>,
    /// When all locks are renewed next. One timer serves them all.
    renew_at: Option<Instant>,
}

#[derive(Default)]
struct Partition {
    /// The locks that have no verdict yet, and are therefore renewed.
    held: HashMap<LockKey, HeldLock>,
    /// The verdicts for the next call, each with the channel for its outcome. The list is bounded,
    /// because each record in progress has at most one.
    verdicts: Vec<(Settlement, Response)>,
    is_renewal_due: bool,
    has_call: bool,
}

/// One request to a partition's leader.
struct Call {
    /// The verdicts, followed by the renewals.
    settlements: Vec<Settlement>,
    /// The channel for the outcome of each verdict, in the order of `settlements`. Renewals have
    /// none.
    responses: Vec<Response>,
}

impl Locks {
    pub(super) fn new(queues: Queues) -> Self {
        Self { queues, state: Mutex::default(), changed: Notify::new() }
    }

    /// Starts to renew a record's lock periodically, until a verdict for it is sent.
    pub(super) fn hold(&self, Locked { receipt, lock_time, .. }: &Locked) {
        let mut state = self.state.lock();
        let held = &mut state.partition_of(receipt).held;
        held.insert(
            LockKey::of(receipt),
            HeldLock { receipt: receipt.clone(), lock_time: *lock_time },
        );

        let due = Instant::now() + *lock_time / RENEWALS_PER_LOCK;
        if state.renew_at.is_none_or(|at| due < at) {
            state.renew_at = Some(due);
            self.changed.notify_one();
        }
    }

    /// Sends a verdict, and repeats it for up to `lock_time` while its leader is unavailable. A
    /// failure is logged, and the queue then delivers the record again.
    pub(super) async fn settle(
        &self,
        settlement: Settlement,
        lock_time: Duration,
    ) -> Result<SettleOutcome> {
        let deadline = Instant::now() + lock_time;
        loop {
            match self.enqueue(settlement.clone()).await.unwrap_or(Err(Error::Closed)) {
                Err(error) if error.retry() != Retry::Never && Instant::now() < deadline => {
                    sleep(RESEND_PAUSE).await;
                }
                result => return result,
            }
        }
    }

    fn enqueue(&self, settlement: Settlement) -> oneshot::Receiver<Result<SettleOutcome>> {
        let (response, receiver) = oneshot::channel();
        let mut state = self.state.lock();
        let partition = state.partition_of(&settlement.receipt);
        partition.held.remove(&LockKey::of(&settlement.receipt));
        partition.verdicts.push((settlement, response));
        self.changed.notify_one();
        receiver
    }

    /// Sends the unsent verdicts of a worker that was dropped, and defers its other records. Their
    /// handlers may still be running, so the pause is the lock time.
    pub(super) fn release_in_background(&self) {
        let partitions = std::mem::take(&mut self.state.lock().partitions);
        let mut settlements = Vec::new();
        for Partition { held, verdicts, .. } in partitions.into_values() {
            settlements.extend(verdicts.into_iter().map(|(settlement, _)| settlement));
            settlements.extend(held.values().map(|lock| lock.receipt.defer(lock.lock_time)));
        }

        // Without a runtime, or if the call fails, the locks expire.
        if !settlements.is_empty() && Handle::try_current().is_ok() {
            let queues = self.queues.clone();
            spawn_detached(async move { drop(Box::pin(queues.settle(&settlements)).await) });
        }
    }

    /// Sends verdicts and renewals until the future is dropped.
    pub(super) async fn run(&self) -> ! {
        let mut calls = FuturesUnordered::new();
        loop {
            let renew_at = {
                let mut state = self.state.lock();
                for (key, partition) in &mut state.partitions {
                    if let Some(call) = partition.start_call() {
                        calls.push(self.send(*key, call));
                    }
                }
                state
                    .partitions
                    .retain(|_, partition| partition.has_call || !partition.held.is_empty());
                state.renew_at
            };

            tokio::select! {
                Some(key) = calls.next() => {
                    self.state.lock().partitions.entry(key).or_default().has_call = false;
                }
                () = self.changed.notified() => {}
                () = sleep_until(renew_at.unwrap_or_else(Instant::now)), if renew_at.is_some() => {
                    self.state.lock().mark_renewals_due();
                }
            }
        }
    }

    /// Sends a call, and passes each verdict's outcome to its waiting caller. Returns `key`, so
    /// that [`Self::run`] knows which partition may start its next call.
    async fn send(&self, key: PartitionKey, call: Call) -> PartitionKey {
        let Call { settlements, responses } = call;
        let outcomes = Box::pin(self.queues.settle_within_limit(&settlements)).await;
        let Receipt { topic, queue, partition, .. } = &settlements[0].receipt;
        if let Some(error) = outcomes.iter().find_map(|outcome| outcome.as_ref().err()) {
            tracing::warn!(%topic, %queue, partition, %error, "cannot settle events or renew their locks; they may be delivered again");
        }

        let mut lost = 0_usize;
        for (response, outcome) in responses.into_iter().zip(outcomes) {
            if matches!(outcome, Ok(SettleOutcome::LockLost)) {
                lost += 1;
            }
            // The caller is gone if the worker has stopped.
            let _ = response.send(outcome);
        }
        if lost > 0 {
            tracing::warn!(%topic, %queue, partition, lost, "locks ended before their events were settled; if handlers block their threads, use spawn_blocking or a longer lock");
        }
        key
    }
}

impl State {
    fn partition_of(&mut self, receipt: &Receipt) -> &mut Partition {
        let key = PartitionKey { queue_id: receipt.queue_id, partition: receipt.partition };
        self.partitions.entry(key).or_default()
    }

    fn mark_renewals_due(&mut self) {
        for partition in self.partitions.values_mut() {
            partition.is_renewal_due = true;
        }
        let held = self.partitions.values().flat_map(|partition| partition.held.values());
        let shortest = held.map(|lock| lock.lock_time).min();
        self.renew_at = shortest.map(|lock_time| Instant::now() + lock_time / RENEWALS_PER_LOCK);
    }
}

impl Partition {
    /// Starts a call if there is something to send, and no call is in flight.
    fn start_call(&mut self) -> Option<Call> {
        if self.has_call {
            return None;
        }
        let (mut settlements, responses): (Vec<_>, _) = self.verdicts.drain(..).unzip();
        if self.is_renewal_due {
            self.is_renewal_due = false;
            settlements.extend(self.held.values().map(|lock| lock.receipt.renew()));
        }
        if settlements.is_empty() {
            return None;
        }

        self.has_call = true;
        Some(Call { settlements, responses })
    }
}
