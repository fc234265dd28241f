//! The task that turns queued commands into bundles and responds to their callers.
//!
//! The bundler proposes immediately while fewer than [`BUNDLES_IN_FLIGHT_MAX`] bundles are in
//! flight, so a single append has no added delay. Under load, commands accumulate in the queue
//! while the bundler waits, so bundles grow automatically.
//!
//! Sending a response fails only if the caller has stopped waiting, so such failures are ignored.

use std::future::Future;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use quipu_runtime::Clock;
use quipu_types::limits::{
    BATCH_BYTES_MAX, BUNDLE_BYTES_MAX, BUNDLE_COMMANDS_MAX, BUNDLES_IN_FLIGHT_MAX,
};
use quipu_types::{Acks, LogIndex, NodeId, TimestampMs};
use tokio::sync::{OwnedRwLockReadGuard, RwLock};

use crate::append::{AppendError, AppendResponder, Appended};
use crate::bundle::{Bundle, Command};
use crate::control::{ControlError, ControlResponder};
use crate::metrics::ShardMetrics;
use crate::queue::{Permit, Queue};
use crate::replication::{Applied, Live, OnFlushed, ProposalFailure, ProposerRole, Replication};
use crate::reply::{self, Outcome};

mod provisional;
#[cfg(test)]
mod tests;

use provisional::Provisional;

/// How long a stopping shard waits for its in-flight bundles.
const DRAIN_MAX: Duration = Duration::from_secs(5);
/// How often the replicas' flushed indexes are polled while an append waits for more replicas than
/// a majority. The indexes are in memory, so polling is cheap, and a flush takes about this long.
const INSYNC_POLL: Duration = Duration::from_millis(2);
/// If nothing can be proposed and no bundle completes for this long, the bundler checks whether the
/// in-flight bundles can still commit.
const STUCK_AFTER: Duration = Duration::from_millis(250);

/// A command in the queue.
#[derive(Debug)]
pub(crate) struct Waiting {
    pub(crate) command: Command,
    pub(crate) waiter: Waiter,
}

/// The caller that waits for a command's outcome.
#[derive(Debug)]
pub(crate) struct Waiter {
    pub(crate) responder: Responder,
    /// Releases the command's queue capacity when the response is sent.
    pub(crate) _permit: Option<Permit>,
}

/// The response channel, by kind of command.
#[derive(Debug)]
pub(crate) enum Responder {
    Append(AppendWaiter),
    Control(ControlResponder),
}

/// The caller of an append: its requirements and its response channel.
#[derive(Debug)]
pub(crate) struct AppendWaiter {
    pub(crate) acks: Acks,
    pub(crate) min_insync: u8,
    pub(crate) log_append_time: Option<TimestampMs>,
    /// When the request arrived, by the monotonic clock.
    pub(crate) begun: Duration,
    /// `None` once the response is sent, and for `acks=none`.
    pub(crate) responder: Option<AppendResponder>,
}

/// Turns the queue into bundles. One task per shard owns it.
pub(crate) struct Bundler<R: Replication> {
    pub(crate) queue: Arc<Queue<Waiting>>,
    /// Shared by the bundles in flight. A backup point takes it exclusively, to pause the shard.
    pub(crate) proposing: Arc<RwLock<()>>,
    pub(crate) replication: Arc<R>,
    pub(crate) clock: Clock,
    pub(crate) metrics: ShardMetrics,
}

/// A bundle that was proposed.
struct Proposed {
    bytes: usize,
    waiters: Vec<Waiter>,
    provisional: Provisional,
    /// Measurements of the bundle's appends; `None` if it has no appends.
    appends: Option<AppendMeasurements>,
    _turn: Turn,
}

/// Measurements of the appends in one bundle.
#[derive(Clone, Default)]
struct AppendMeasurements {
    count: usize,
    bytes: usize,
    proposed_at: Duration,
    /// When this node flushed the bundle to its own disk.
    flushed_at: Arc<OnceLock<Duration>>,
}

/// The right to have a bundle in flight; see [`Bundler::proposing`].
type Turn = OwnedRwLockReadGuard<()>;
type InFlight = FuturesUnordered<BoxFuture<'static, (Proposed, Applied)>>;
/// The waits of committed appends that need more replicas than a majority.
type InsyncWaits = FuturesUnordered<BoxFuture<'static, ()>>;

impl<R: Replication> Bundler<R> {
    /// Runs until `stopped`, then rejects the queued commands and completes the in-flight ones.
    pub(crate) async fn run(self, stopped: impl Future<Output = ()>) {
        let mut stopped = pin!(stopped);
        let mut in_flight = InFlight::new();
        let mut insync_waits = InsyncWaits::new();
        let mut becoming_ready: Option<BoxFuture<'static, ()>> = None;

        loop {
            debug_assert!(
                in_flight.len() <= BUNDLES_IN_FLIGHT_MAX,
                "the bundles in flight are bounded"
            );
            let can_propose = becoming_ready.is_none() && in_flight.len() < BUNDLES_IN_FLIGHT_MAX;
            tokio::select! {
                biased;
                () = &mut stopped => break,
                Some((bundle, applied)) = in_flight.next(), if !in_flight.is_empty() => {
                    self.complete_bundle(bundle, applied, &mut insync_waits);
                }
                Some(()) = insync_waits.next(), if !insync_waits.is_empty() => {}
                () = ready_or_never(&mut becoming_ready) => becoming_ready = None,
                turn = self.turn(), if can_propose => {
                    match self.replication.proposer_role() {
                        ProposerRole::Leader(witness) => {
                            if let Some(proposal) = self.propose(witness, turn) {
                                in_flight.push(proposal);
                            }
                        }
                        ProposerRole::LeaderNotReady => {
                            becoming_ready = Some(self.replication.leader_ready());
                        }
                        ProposerRole::Follower { leader } => self.refuse_queue(leader),
                        ProposerRole::Stopped => break,
                    }
                }
                () = tokio::time::sleep(STUCK_AFTER), if !can_propose => {
                    self.refuse_if_stuck();
                }
            }
        }

        for waiting in self.queue.close() {
            refuse(waiting.waiter, &AppendError::Stopping, ControlError::Stopping);
        }

        let drain = async {
            while let Some((bundle, applied)) = in_flight.next().await {
                self.complete_bundle(bundle, applied, &mut insync_waits);
            }
        };
        // Bundles still in flight after the timeout are dropped, so their callers receive
        // `LeadershipLost`.
        let _ = tokio::time::timeout(DRAIN_MAX, drain).await;
    }

    /// Waits until a command is queued and the shard is not paused. Cancel-safe.
    async fn turn(&self) -> Turn {
        self.queue.filled().await;
        Arc::clone(&self.proposing).read_owned().await
    }

    /// Proposes the next bundle. Returns `None` if all of its commands were rejected.
    fn propose(
        &self,
        witness: R::Witness,
        turn: Turn,
    ) -> Option<BoxFuture<'static, (Proposed, Applied)>> {
        let queued = self.queue.take(BUNDLE_COMMANDS_MAX, BUNDLE_BYTES_MAX);

        let live = self.replication.live();
        let mut waiters = Vec::with_capacity(queued.len());
        let mut commands = Vec::with_capacity(queued.len());
        let provisional = Provisional::default();
        for waiting in queued {
            if let Some(refusal) = self.refusal(&waiting, live) {
                self.metrics.refused.increment(1);
                // Only appends are refused here, so the control error is never sent.
                refuse(waiting.waiter, &refusal, ControlError::Stopping);
                continue;
            }

            let Waiting { command, mut waiter } = waiting;
            let progress = self.replication.progress(command.partition()).unwrap_or_default();
            provisional.take_responder(waiters.len(), &mut waiter, progress.log_start());
            waiters.push(waiter);
            commands.push(command);
        }

        if commands.is_empty() {
            return None;
        }

        debug_assert!(commands.len() <= BUNDLE_COMMANDS_MAX, "every replica can decode the bundle");
        debug_assert_eq!(
            commands.len(),
            waiters.len(),
            "outcomes are matched to callers by position"
        );

        let proposed_at = TimestampMs::new(self.clock.cluster_ms());
        let appends = self.measure_appends(&commands, &waiters);
        let entry = Bundle { proposed_at, commands };
        let bytes = entry.encoded_bytes();

        self.metrics.bundles.increment(1);
        self.metrics.bundle_commands.record(waiters.len() as f64);
        self.metrics.bundle_bytes.record(bytes as f64);

        let bundle = Proposed {
            bytes,
            waiters,
            provisional: provisional.clone(),
            appends: appends.clone(),
            _turn: turn,
        };
        let on_flushed = self.on_flushed(appends, provisional.on_flushed());
        let applied = self.replication.propose(witness, entry, on_flushed);
        Some(Box::pin(async move { (bundle, applied.await) }))
    }

    /// Measures the appends of a bundle that is about to be proposed.
    fn measure_appends(
        &self,
        commands: &[Command],
        waiters: &[Waiter],
    ) -> Option<AppendMeasurements> {
        let proposed_at = self.clock.monotonic();
        let mut appends = AppendMeasurements { proposed_at, ..AppendMeasurements::default() };
        for (command, waiter) in commands.iter().zip(waiters) {
            if let Responder::Append(waiter) = &waiter.responder {
                appends.count += 1;
                appends.bytes += command.encoded_bytes();
                self.metrics.phases.queue.record(proposed_at.saturating_sub(waiter.begun));
            }
        }
        (appends.count > 0).then_some(appends)
    }

    /// Returns a callback that records when the leader flushed the appends, and then acknowledges
    /// those with `acks=leader`.
    fn on_flushed(
        &self,
        appends: Option<AppendMeasurements>,
        acknowledge: Option<OnFlushed>,
    ) -> Option<OnFlushed> {
        let Some(appends) = appends else { return acknowledge };
        let clock = self.clock.clone();
        Some(Box::new(move || {
            // An entry is flushed only once, so `set` cannot fail.
            let _ = appends.flushed_at.set(clock.monotonic());
            if let Some(acknowledge) = acknowledge {
                acknowledge();
            }
        }))
    }

    /// Records the latency of a bundle's appends, by phase.
    fn record_latencies(&self, appends: &AppendMeasurements) {
        let now = self.clock.monotonic();
        // A quorum of followers may be faster than the leader's own disk.
        let flushed_at = appends.flushed_at.get().copied().unwrap_or(now);

        let phases = &self.metrics.phases;
        phases.append.record_many(flushed_at.saturating_sub(appends.proposed_at), appends.count);
        phases.replicate.record_many(now.saturating_sub(flushed_at), appends.count);
        self.replication.record_latency(appends.bytes, now.saturating_sub(appends.proposed_at));
    }

    /// Returns the reason to reject an append, if there is one. The check runs before the proposal,
    /// while a rejection still guarantees that the append had no effect.
    fn refusal(&self, waiting: &Waiting, live: Live) -> Option<AppendError> {
        let Responder::Append(waiter) = &waiting.waiter.responder else { return None };
        let required = live.required(waiter.min_insync);
        if self.replication.progress(waiting.command.partition()).is_none() {
            Some(AppendError::PartitionNotReady)
        } else if waiter.acks == Acks::Quorum && live.live < required {
            Some(AppendError::NotEnoughReplicas { live: live.live, required })
        } else {
            None
        }
    }

    /// Fails the queued commands if the entries in flight cannot reach a quorum. This also applies
    /// to a new leader that is waiting for the first entry of its term to commit. The queued
    /// commands would otherwise wait as long as the in-flight entries, and occupy queue capacity
    /// all that time.
    fn refuse_if_stuck(&self) {
        let live = self.replication.live();
        match self.replication.proposer_role() {
            ProposerRole::Follower { leader } => self.refuse_queue(leader),
            ProposerRole::Leader(_) | ProposerRole::LeaderNotReady
                if live.live < live.majority() =>
            {
                self.refuse_queue(None);
            }
            ProposerRole::Leader(_) | ProposerRole::LeaderNotReady | ProposerRole::Stopped => {}
        }
    }

    fn refuse_queue(&self, leader: Option<NodeId>) {
        for waiting in self.queue.take(usize::MAX, usize::MAX) {
            self.metrics.refused.increment(1);
            let refusal = match &waiting.waiter.responder {
                Responder::Append(waiter) => {
                    not_leader(&*self.replication, leader, waiter.acks, waiter.min_insync)
                }
                Responder::Control(_) => AppendError::NotLeader { leader },
            };
            refuse(waiting.waiter, &refusal, ControlError::NotLeader { leader });
        }
    }

    /// Responds to the callers of a bundle that was applied or has failed.
    fn complete_bundle(&self, bundle: Proposed, applied: Applied, insync_waits: &mut InsyncWaits) {
        let Proposed { bytes, waiters, provisional, appends, _turn } = bundle;
        let waiters = provisional.return_responders(waiters);
        match applied {
            Ok((index, reply)) => {
                if let Some(appends) = appends {
                    self.record_latencies(&appends);
                }
                let held = self.send_outcomes(waiters, &reply);
                if !held.is_empty() {
                    insync_waits.push(Box::pin(wait_for_min_insync(
                        Arc::clone(&self.replication),
                        index,
                        held,
                    )));
                }
            }
            Err(why) => fail_bundle(waiters, bytes, why),
        }
    }

    /// Responds to every caller whose outcome is final. Returns the appends that still wait for
    /// more replicas.
    fn send_outcomes(&self, waiters: Vec<Waiter>, reply: &Bytes) -> Vec<HeldAppend> {
        // A reply that cannot be decoded has no outcomes, so the next check reports it.
        let outcomes = reply::decode(reply).unwrap_or_default();
        if outcomes.len() != waiters.len() {
            // Only a bug leads here. The entry is committed, so the outcome is unknown.
            let outcomes = outcomes.len();
            let commands = waiters.len();
            tracing::error!(outcomes, commands, "reply does not match its bundle");
            for waiter in waiters {
                refuse(waiter, &AppendError::LeadershipLost, ControlError::LeadershipLost);
            }
            return Vec::new();
        }

        let majority = self.replication.live().majority();
        let mut held = Vec::new();
        for (waiter, outcome) in waiters.into_iter().zip(outcomes) {
            match waiter.responder {
                Responder::Control(responder) => drop(responder.send(Ok(outcome))),
                Responder::Append(waiter) => {
                    if let Some(append) = respond_to_append(waiter, &outcome, majority) {
                        held.push(append);
                    }
                }
            }
        }
        held
    }
}

/// The error with which a non-leader rejects an append. If no leader is known and too few replicas
/// are alive for the append, the error is `NotEnoughReplicas`, so that the caller does not search
/// for a leader.
pub(crate) fn not_leader(
    replication: &impl Replication,
    leader: Option<NodeId>,
    acks: Acks,
    min_insync: u8,
) -> AppendError {
    let live = replication.live();
    let required = live.required(min_insync);
    if leader.is_none() && acks == Acks::Quorum && live.live < required {
        AppendError::NotEnoughReplicas { live: live.live, required }
    } else {
        AppendError::NotLeader { leader }
    }
}

/// Fails a command that has no outcome.
pub(crate) fn refuse(waiter: Waiter, append: &AppendError, control: ControlError) {
    match waiter.responder {
        Responder::Append(AppendWaiter { responder: Some(responder), .. }) => {
            drop(responder.send(Err(append.clone())));
        }
        Responder::Append(AppendWaiter { responder: None, .. }) => {}
        Responder::Control(responder) => drop(responder.send(Err(control))),
    }
}

fn fail_bundle(waiters: Vec<Waiter>, bytes: usize, why: ProposalFailure) {
    let (append, control) = match why {
        ProposalFailure::NotLeader { leader } => {
            (AppendError::NotLeader { leader }, ControlError::NotLeader { leader })
        }
        ProposalFailure::Lost => (AppendError::LeadershipLost, ControlError::LeadershipLost),
        ProposalFailure::TooLarge => {
            (AppendError::TooLarge { bytes, limit: BATCH_BYTES_MAX }, ControlError::Overloaded)
        }
    };
    for waiter in waiters {
        refuse(waiter, &append, control.clone());
    }
}

/// Responds to an append, unless it waits for more replicas than a majority.
fn respond_to_append(
    waiter: AppendWaiter,
    outcome: &Outcome,
    majority: usize,
) -> Option<HeldAppend> {
    let responder = waiter.responder?;
    quipu_failpoint::hit("shard.append.answer.before");
    let required = usize::from(waiter.min_insync);
    match append_result(outcome, waiter.log_append_time) {
        Ok(appended) if waiter.acks == Acks::Quorum && required > majority => {
            Some(HeldAppend { responder, appended, required })
        }
        result => {
            drop(responder.send(result));
            None
        }
    }
}

fn append_result(
    outcome: &Outcome,
    log_append_time: Option<TimestampMs>,
) -> Result<Appended, AppendError> {
    match outcome {
        Outcome::Appended(appended) => Ok(Appended {
            base_offset: Some(appended.base_offset),
            log_start: appended.log_start,
            is_duplicate: appended.is_duplicate,
            // A duplicate reports the timestamp of the first attempt, because the stored batch has
            // that timestamp.
            log_append_time: if log_append_time.is_some() {
                Some(appended.max_timestamp)
            } else {
                None
            },
        }),
        Outcome::Refused(refused) => Err(AppendError::Refused(*refused)),
        Outcome::UnknownPartition => Err(AppendError::UnknownPartition),
        Outcome::Opened { .. }
        | Outcome::Closed
        | Outcome::Trimmed(_)
        | Outcome::Group(_)
        | Outcome::Queue(_)
        | Outcome::Transaction { .. }
        | Outcome::Imported(_)
        | Outcome::Cut(_)
        | Outcome::Held(_)
        | Outcome::Archived(_)
        | Outcome::Sealed { .. }
        | Outcome::Misplaced => {
            // Only a bug leads here. The entry is committed, but its effect is unknown.
            Err(AppendError::LeadershipLost)
        }
    }
}

/// An append that is committed, but whose `min_insync` requires more replicas than a majority.
struct HeldAppend {
    responder: AppendResponder,
    appended: Appended,
    required: usize,
}

/// Responds to each held append once enough replicas have flushed the entry. Appends whose caller
/// has stopped waiting are dropped.
async fn wait_for_min_insync<R: Replication>(
    replication: Arc<R>,
    index: LogIndex,
    mut held: Vec<HeldAppend>,
) {
    loop {
        let flushed_by = replication.flushed_by(index);
        for append in std::mem::take(&mut held) {
            match flushed_by {
                Some(count) if count >= append.required => {
                    drop(append.responder.send(Ok(append.appended)))
                }
                Some(_) if append.responder.is_closed() => {}
                Some(_) => held.push(append),
                None => drop(append.responder.send(Err(AppendError::LeadershipLost))),
            }
        }
        if held.is_empty() {
            return;
        }
        tokio::time::sleep(INSYNC_POLL).await;
    }
}

/// Waits for the future if there is one, and forever otherwise.
async fn ready_or_never(future: &mut Option<BoxFuture<'static, ()>>) {
    match future {
        Some(future) => future.await,
        None => std::future::pending().await,
    }
}
