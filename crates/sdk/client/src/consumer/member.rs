//! The task that maintains the group membership of one consumer.
//!
//! The task is level-triggered: after any event, [`Member::step`] examines the current state and
//! does whatever is due, and the task then computes when to wake up next.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use quipu_proto::v1;
use quipu_types::NodeId;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use super::ConsumerState;
use super::config::Config;
use super::table::{Commit, NewlyAssigned, Table};
use crate::clock::FOREVER;
use crate::error::{AckError, ProcessingTimeout, TimeoutError};
use crate::record::TopicPartition;
use crate::shared::Shared;
use crate::stall::StallWarning;
use crate::tasks::Task;
use crate::{Effect, Error, Result};

mod assignment;
mod closing;
mod committing;
mod origin;
mod session;
mod stand_in;

pub(super) use assignment::held;
use closing::Closing;
use committing::Committing;
use origin::Found;
pub(super) use origin::Origin;
use session::Session;

const COMMANDS_MAX: usize = 16;
const EVENTS_MAX: usize = 64;
/// Interval for checking how long messages have been unacknowledged.
const TICK: Duration = Duration::from_millis(200);

/// A command from the consumer to its membership task.
#[derive(Debug)]
pub(super) enum Command {
    /// Rejoins the group after a processing timeout.
    Rejoin,
    /// Returns the positions that a transaction must store, with the member epoch of the same moment.
    Positions(oneshot::Sender<(v1::CommitOffsetsRequest, Vec<Commit>)>),
    /// Continues all partitions at the positions that the group has stored.
    Rewind(oneshot::Sender<()>),
    Shutdown {
        deadline: Duration,
        done: oneshot::Sender<Result<()>>,
    },
}

/// The inputs for creating a member.
pub(super) struct Parts {
    pub(super) client: Arc<Shared>,
    pub(super) config: Arc<Config>,
    pub(super) origin: Origin,
    pub(super) member_id: String,
}

/// The consumer's handle to the task.
pub(super) struct Handle {
    pub(super) commands: mpsc::Sender<Command>,
    pub(super) state: watch::Receiver<ConsumerState>,
    pub(super) joined: oneshot::Receiver<Result<()>>,
}

/// The results of looking up the start positions of partitions. `None` means not found yet.
type LookupResults = Vec<(NewlyAssigned, Option<Found>)>;

pub(super) struct Member {
    client: Arc<Shared>,
    config: Arc<Config>,
    origin: Arc<Origin>,
    table: Arc<Table>,
    member_id: String,
    commands: mpsc::Receiver<Command>,
    state: watch::Sender<ConsumerState>,
    /// The caller that waits for the first successful join, and its deadline.
    joined: Option<(oneshot::Sender<Result<()>>, Instant)>,
    session: Session,
    /// The group's coordinator, if known.
    coordinator: Option<NodeId>,
    starting: FuturesUnordered<BoxFuture<'static, LookupResults>>,
    committing: Committing,
    /// Whether the member left after a processing timeout. It rejoins on `Command::Rejoin`.
    is_stuck: bool,
    /// How often the membership was lost.
    losses: u64,
    closing: Option<Closing>,
    next_tick: Instant,
    stall: StallWarning,
    /// The fetcher task, which stops with this task.
    _fetching: Task,
}

impl Member {
    pub(super) fn new(parts: Parts, table: Arc<Table>, fetching: Task) -> (Self, Handle) {
        let Parts { client, config, origin, member_id } = parts;
        let now = Instant::now();
        let (commands, received) = mpsc::channel(COMMANDS_MAX);
        let (state, watched) = watch::channel(ConsumerState::Joining);
        let (joined, accepted) = oneshot::channel();

        let member = Self {
            session: Session::new(now),
            joined: Some((joined, now + client.settings.request_timeout)),
            client,
            config,
            origin: Arc::new(origin),
            table,
            member_id,
            commands: received,
            state,
            coordinator: None,
            starting: FuturesUnordered::new(),
            committing: Committing::new(now),
            is_stuck: false,
            losses: 0,
            closing: None,
            next_tick: now,
            stall: StallWarning::default(),
            _fetching: fetching,
        };
        (member, Handle { commands, state: watched, joined: accepted })
    }

    /// Runs until the consumer is closed or dropped, or can no longer be a member.
    pub(super) async fn run(mut self) {
        let end = loop {
            let now = Instant::now();
            match self.step(now) {
                Ok(false) => {}
                Ok(true) => break Ok(()),
                Err(error) => break Err(error),
            }

            self.table.lease.set_end(self.session.lease_end(self.config.session_timeout));
            self.show();

            let wake = self.wake(now);
            let table = self.table.clone();
            tokio::select! {
                biased;
                Some(event) = self.session.events.recv() => {
                    if let Err(error) = self.on_event(event) {
                        break Err(error);
                    }
                }
                command = self.commands.recv(), if !self.is_dropped() => self.on_command(command),
                Some(looked) = self.starting.next(), if !self.starting.is_empty() => {
                    self.on_positions_found(looked);
                }
                done = self.committing.done() => self.on_committed(done),
                () = table.touched.notified() => {}
                () = tokio::time::sleep_until(wake) => {}
            }
        };
        self.end(end);
    }

    /// Does whatever is due. Returns true when the member has finished.
    fn step(&mut self, now: Instant) -> Result<bool> {
        self.check_session(now);
        if now >= self.next_tick {
            self.next_tick = now + TICK;
            self.check_processing(now);
            self.warn(now);
            self.check_joined(now)?;
            self.client.channels.check_not_replaced()?;
        }

        self.release_revoked(now);
        self.commit_if_due(now);

        if self.closing.is_some() {
            return Ok(self.close(now));
        }
        if !self.is_stuck {
            self.keep_session(now);
        }
        Ok(false)
    }

    fn wake(&self, now: Instant) -> Instant {
        let mut wake = self.next_tick;
        if let Some(at) = self.next_commit(now) {
            wake = wake.min(at);
        }
        if !self.is_stuck && self.closing.is_none() {
            wake = wake.min(self.session.wake(self.config.session_timeout));
        }
        if let Some(until) = self.table.next_release().filter(|until| *until > now) {
            wake = wake.min(until);
        }
        wake.max(now + Duration::from_millis(1))
    }

    fn on_command(&mut self, command: Option<Command>) {
        let now = Instant::now();
        match command {
            Some(Command::Rejoin) => {
                self.is_stuck = false;
                self.session.retry_at(now);
            }
            Some(Command::Positions(result)) => {
                let commits = self.table.commits(now);
                // The step may have been dropped.
                let _ = result.send((self.request(&commits), commits));
            }
            Some(Command::Rewind(done)) => {
                let lost = self.table.lose_all(&AckError::AssignmentLost);
                self.starting.clear();
                self.config.notify_rebalance(super::Rebalance::Lost(lost));
                self.follow(None);
                // The step may have been dropped.
                let _ = done.send(());
            }
            Some(Command::Shutdown { deadline, done }) => {
                self.begin_close(now, now + deadline.min(FOREVER), Some(done));
            }
            // The consumer was dropped. No caller is waiting, so close without waiting for the
            // application to acknowledge the messages that it has received.
            None => self.begin_close(now, now, None),
        }
    }

    fn is_dropped(&self) -> bool {
        self.closing.is_some()
    }

    /// Treats all partitions as lost, and rejoins the group as a new member.
    fn drop_everything(&mut self, why: &AckError) {
        let lost = self.table.lose_all(why);
        self.starting.clear();
        self.committing.forget();
        self.config.notify_rebalance(super::Rebalance::Lost(lost));
        self.session.start_over();
    }

    /// Like [`Self::drop_everything`], for a membership that has ended against the member's will.
    /// Events are repeated after that, so it reports the cause.
    fn lose_membership(&mut self, why: &AckError, cause: &str) {
        self.losses += 1;
        let paused = self.session.take_pause(Instant::now());
        let blocked = if paused.is_zero() {
            String::new()
        } else {
            format!(
                "; the runtime was blocked or suspended for {} s: run blocking work in \
                 tokio::task::spawn_blocking",
                paused.as_secs()
            )
        };
        tracing::warn!(
            group = %self.config.group, times = self.losses,
            "lost the membership, so events that are not committed are delivered again: \
             {cause}{blocked}"
        );

        // `check_processing` does not see a message that was acknowledged before this task could
        // run again. A worker counts the loss as a crash instead.
        let is_overdue = paused >= self.config.processing_timeout && !self.config.is_worker;
        let first = self.table.first_uncommitted();
        self.drop_everything(why);
        if is_overdue && let Some((name, offset)) = first {
            self.table.output.interrupt(self.overdue(name, offset));
        }
    }

    fn overdue(&self, name: TopicPartition, offset: u64) -> Error {
        let TopicPartition { topic, partition } = name;
        let limit = self.config.processing_timeout;
        Error::ProcessingTimeout(Arc::new(ProcessingTimeout { topic, partition, offset, limit }))
    }

    fn check_session(&mut self, now: Instant) {
        self.session.note_running(now);
        if self.session.is_expired(now, self.config.session_timeout) {
            let cause = "no heartbeat response within the session timeout";
            self.lose_membership(&AckError::Expired, cause);
            self.session.disconnect(now, cause);
            self.coordinator = None;
        }
    }

    /// Warns if the coordinator has been unreachable for a long time.
    fn warn(&mut self, now: Instant) {
        let broken = self.session.broken().filter(|_| !self.is_stuck);
        let (since, cause) = broken.unwrap_or_else(|| (now, Arc::default()));
        let stalled = now.saturating_duration_since(since);
        if self.stall.is_due(stalled) {
            let group = &self.config.group;
            let seconds = stalled.as_secs();
            tracing::warn!(%group, "could not reach the coordinator for {seconds} s; still retrying: {cause}");
        }
    }

    /// Ends the membership if a message stays unacknowledged for too long. A worker cancels the
    /// handler instead.
    fn check_processing(&mut self, now: Instant) {
        let limit = self.config.processing_timeout;
        if self.is_stuck || self.closing.is_some() || self.config.is_worker {
            return;
        }
        let Some((name, offset, since)) = self.table.oldest() else { return };
        if now.saturating_duration_since(since) < limit {
            return;
        }

        let error = self.overdue(name, offset);
        tracing::warn!(group = %self.config.group, %error, "leaving the group");
        self.leave(v1::Leaving::Stuck);
        self.session.retire();
        self.drop_everything(&AckError::Expired);
        self.is_stuck = true;
        self.table.output.interrupt(error);
    }

    fn check_joined(&mut self, now: Instant) -> Result<()> {
        let Some((waits, until)) = &self.joined else { return Ok(()) };
        if waits.is_closed() || now < *until {
            return Ok(());
        }

        let waited = self.client.settings.request_timeout;
        Err(Error::timeout(TimeoutError {
            action: format!("join group {:?}", self.config.group),
            waited,
            attempts: self.session.attempts(),
            effect: Effect::Unknown,
            last: self.session.last_error(),
        }))
    }

    /// Publishes the consumer's current state.
    fn show(&self) {
        let state = if self.is_stuck {
            ConsumerState::Rejoining
        } else if self.session.epoch() == 0 {
            if self.joined.is_some() { ConsumerState::Joining } else { ConsumerState::Rejoining }
        } else if let Some((since, why)) = self.session.broken() {
            ConsumerState::Reconnecting { since: since.into_std(), why }
        } else if self.table.next_release().is_some() {
            ConsumerState::Revoking
        } else {
            ConsumerState::Stable { epoch: self.session.epoch() }
        };

        self.state.send_if_modified(|shown| {
            let is_new = *shown != state;
            *shown = state;
            is_new
        });
    }

    fn end(mut self, end: Result<()>) {
        let why = AckError::Failed(match &end {
            Ok(()) => Error::Closed,
            Err(error) => error.clone(),
        });
        let lost = self.table.lose_all(&why);
        self.table.lease.set_end(None);
        if self.closing.is_none() {
            self.config.notify_rebalance(super::Rebalance::Lost(lost));
        }

        self.warn_if_still_member();
        self.state.send_replace(ConsumerState::Closed);
        if let Some((waits, _)) = self.joined.take() {
            // The caller may have stopped waiting.
            let _ = waits.send(end.clone());
        }

        let result = self.closing.take().and_then(Closing::send_outcome);
        drop(result);
        self.table.output.end(end);
    }
}
