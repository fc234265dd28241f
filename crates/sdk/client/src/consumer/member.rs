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

pub(super) use assignment::held_to_proto;
use closing::Closing;
use committing::Committing;
use origin::LookupResult;
pub(super) use origin::Origin;
use session::{Outage, Session};

const COMMANDS_MAX: usize = 16;
const EVENTS_MAX: usize = 64;
/// Interval for checking how long messages have been unacknowledged.
const TICK: Duration = Duration::from_millis(200);

/// A command from the consumer to its membership task.
#[derive(Debug)]
pub(super) enum Command {
    /// Rejoins the group after a processing timeout.
    Rejoin,
    /// Returns the positions that a transaction must store, and the request that commits them. They
    /// are read together, so that the request has the member epoch under which they were reached.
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
type LookupResults = Vec<(NewlyAssigned, Option<LookupResult>)>;

/// The caller that waits for the first successful join.
struct JoinWaiter {
    reply: oneshot::Sender<Result<()>>,
    deadline: Instant,
}

/// Whether the membership task continues after a step.
#[derive(Clone, Copy, Debug)]
enum Progress {
    Running,
    Finished,
}

pub(super) struct Member {
    client: Arc<Shared>,
    config: Arc<Config>,
    origin: Arc<Origin>,
    table: Arc<Table>,
    member_id: String,
    commands: mpsc::Receiver<Command>,
    state: watch::Sender<ConsumerState>,
    join_waiter: Option<JoinWaiter>,
    session: Session,
    /// The group's coordinator, if known.
    coordinator: Option<NodeId>,
    /// The lookups of the start positions of newly assigned partitions.
    lookups: FuturesUnordered<BoxFuture<'static, LookupResults>>,
    committing: Committing,
    /// Whether the member left after a processing timeout. It rejoins on `Command::Rejoin`.
    is_stuck: bool,
    /// How often the membership was lost.
    losses: u64,
    closing: Option<Closing>,
    next_tick: Instant,
    stall: StallWarning,
    /// The fetcher task, which stops with this task.
    _fetch_task: Task,
}

impl Member {
    pub(super) fn new(parts: Parts, table: Arc<Table>, fetch_task: Task) -> (Self, Handle) {
        let Parts { client, config, origin, member_id } = parts;
        let now = Instant::now();
        let (commands, command_receiver) = mpsc::channel(COMMANDS_MAX);
        let (state, state_receiver) = watch::channel(ConsumerState::Joining);
        let (join_sender, join_receiver) = oneshot::channel();

        let member = Self {
            session: Session::new(now),
            join_waiter: Some(JoinWaiter {
                reply: join_sender,
                deadline: now + client.settings.request_timeout,
            }),
            client,
            config,
            origin: Arc::new(origin),
            table,
            member_id,
            commands: command_receiver,
            state,
            coordinator: None,
            lookups: FuturesUnordered::new(),
            committing: Committing::new(now),
            is_stuck: false,
            losses: 0,
            closing: None,
            next_tick: now,
            stall: StallWarning::default(),
            _fetch_task: fetch_task,
        };
        (member, Handle { commands, state: state_receiver, joined: join_receiver })
    }

    /// Runs until the consumer is closed or dropped, or can no longer be a member.
    pub(super) async fn run(mut self) {
        let result = loop {
            let now = Instant::now();
            match self.step(now) {
                Ok(Progress::Running) => {}
                Ok(Progress::Finished) => break Ok(()),
                Err(error) => break Err(error),
            }

            self.table.lease.set_end(self.session.lease_end(self.config.session_timeout));
            self.publish_state();

            let wake_at = self.next_wake(now);
            let table = self.table.clone();
            tokio::select! {
                biased;
                Some(event) = self.session.events.recv() => {
                    if let Err(error) = self.on_event(event) {
                        break Err(error);
                    }
                }
                command = self.commands.recv(), if self.closing.is_none() => {
                    self.on_command(command);
                }
                Some(results) = self.lookups.next(), if !self.lookups.is_empty() => {
                    self.on_positions_found(results);
                }
                done = self.committing.done() => self.on_committed(done),
                () = table.wake_member.notified() => {}
                () = tokio::time::sleep_until(wake_at) => {}
            }
        };
        self.end(result);
    }

    /// Does whatever is due.
    fn step(&mut self, now: Instant) -> Result<Progress> {
        self.expire_session_if_due(now);
        if now >= self.next_tick {
            self.next_tick = now + TICK;
            self.leave_if_stuck(now);
            self.warn_if_stalled(now);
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
        Ok(Progress::Running)
    }

    fn next_wake(&self, now: Instant) -> Instant {
        let mut wake_at = self.next_tick;
        if let Some(at) = self.next_commit(now) {
            wake_at = wake_at.min(at);
        }
        if !self.is_stuck && self.closing.is_none() {
            wake_at = wake_at.min(self.session.next_wake(self.config.session_timeout));
        }
        if let Some(until) = self.table.next_release().filter(|until| *until > now) {
            wake_at = wake_at.min(until);
        }
        wake_at.max(now + Duration::from_millis(1))
    }

    fn on_command(&mut self, command: Option<Command>) {
        let now = Instant::now();
        match command {
            Some(Command::Rejoin) => {
                self.is_stuck = false;
                self.session.retry_at(now);
            }
            Some(Command::Positions(reply)) => {
                let commits = self.table.commits(now);
                // The send fails only if the future of `Pipe::step` was dropped, which is allowed.
                let _ = reply.send((self.commit_request(&commits), commits));
            }
            Some(Command::Rewind(done)) => {
                let lost_partitions = self.table.lose_all(&AckError::AssignmentLost);
                self.lookups.clear();
                self.config.notify_rebalance(super::Rebalance::Lost(lost_partitions));
                self.apply_assignment();
                // The send fails only if the future of `Pipe::step` was dropped, which is allowed.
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

    /// Treats all partitions as lost, and rejoins the group as a new member.
    fn reset_membership(&mut self, why: &AckError) {
        let lost_partitions = self.table.lose_all(why);
        self.lookups.clear();
        self.committing.forget();
        self.config.notify_rebalance(super::Rebalance::Lost(lost_partitions));
        self.session.start_over();
    }

    /// Like [`Self::reset_membership`], for a membership that ended without a request to leave.
    /// Events are then delivered again, so it logs the cause.
    fn lose_membership(&mut self, why: &AckError, cause: &str) {
        self.losses += 1;
        let pause = self.session.take_pause(Instant::now());
        let hint = if pause.is_zero() {
            String::new()
        } else {
            format!(
                "; the runtime was blocked or suspended for {} s: run blocking work in \
                 tokio::task::spawn_blocking",
                pause.as_secs()
            )
        };
        tracing::warn!(
            group = %self.config.group, times = self.losses,
            "lost the membership, so events that are not committed are delivered again: \
             {cause}{hint}"
        );

        // If the application blocked this task for longer than the processing timeout, report that
        // timeout here. `leave_if_stuck` misses it if the slow message was acknowledged before this
        // task could run again. A worker counts the loss as a crash instead.
        let is_overdue = pause >= self.config.processing_timeout && !self.config.is_worker;
        let first_uncommitted = self.table.first_uncommitted();
        self.reset_membership(why);
        if is_overdue && let Some((name, offset)) = first_uncommitted {
            self.table.output.interrupt(self.processing_timeout_error(name, offset));
        }
    }

    fn processing_timeout_error(&self, name: TopicPartition, offset: u64) -> Error {
        let TopicPartition { topic, partition } = name;
        let limit = self.config.processing_timeout;
        Error::ProcessingTimeout(Arc::new(ProcessingTimeout { topic, partition, offset, limit }))
    }

    fn expire_session_if_due(&mut self, now: Instant) {
        self.session.note_running(now);
        if self.session.is_expired(now, self.config.session_timeout) {
            let cause = "no heartbeat response within the session timeout";
            self.lose_membership(&AckError::Expired, cause);
            self.session.disconnect(now, cause);
            self.coordinator = None;
        }
    }

    /// Warns if the coordinator has been unreachable for a long time.
    fn warn_if_stalled(&mut self, now: Instant) {
        // A member that has left after a processing timeout does not try to reach the coordinator,
        // so it has no outage to report.
        let outage = if self.is_stuck { None } else { self.session.outage() };
        let Some(Outage { since, cause, .. }) = outage else {
            self.stall = StallWarning::default();
            return;
        };

        let stalled = now.saturating_duration_since(*since);
        if self.stall.claim_warning(stalled) {
            let group = &self.config.group;
            let seconds = stalled.as_secs();
            tracing::warn!(%group, "could not reach the coordinator for {seconds} s; still retrying: {cause}");
        }
    }

    /// Ends the membership if a message stays unacknowledged for too long. A worker cancels the
    /// handler instead.
    fn leave_if_stuck(&mut self, now: Instant) {
        let limit = self.config.processing_timeout;
        if self.is_stuck || self.closing.is_some() || self.config.is_worker {
            return;
        }
        let Some((name, offset, since)) = self.table.oldest_unacked() else { return };
        if now.saturating_duration_since(since) < limit {
            return;
        }

        let error = self.processing_timeout_error(name, offset);
        tracing::warn!(group = %self.config.group, %error, "leaving the group");
        self.leave(v1::Leaving::Stuck);
        self.session.retire();
        self.reset_membership(&AckError::Expired);
        self.is_stuck = true;
        self.table.output.interrupt(error);
    }

    /// Fails if the caller has waited too long for the first join.
    fn check_joined(&self, now: Instant) -> Result<()> {
        let Some(waiter) = &self.join_waiter else { return Ok(()) };
        if waiter.reply.is_closed() || now < waiter.deadline {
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
    fn publish_state(&self) {
        let state = if self.is_stuck {
            ConsumerState::Rejoining
        } else if !self.session.is_member() {
            if self.join_waiter.is_some() {
                ConsumerState::Joining
            } else {
                ConsumerState::Rejoining
            }
        } else if let Some(outage) = self.session.outage() {
            ConsumerState::Reconnecting {
                since: outage.since.into_std(),
                why: outage.cause.clone(),
            }
        } else if self.table.next_release().is_some() {
            ConsumerState::Revoking
        } else {
            ConsumerState::Stable { epoch: self.session.epoch() }
        };

        self.state.send_if_modified(|current| {
            let is_new = *current != state;
            *current = state;
            is_new
        });
    }

    fn end(mut self, result: Result<()>) {
        let why = AckError::Failed(match &result {
            Ok(()) => Error::Closed,
            Err(error) => error.clone(),
        });
        let lost_partitions = self.table.lose_all(&why);
        self.table.lease.set_end(None);
        if self.closing.is_none() {
            self.config.notify_rebalance(super::Rebalance::Lost(lost_partitions));
        }

        self.warn_if_still_member();
        self.state.send_replace(ConsumerState::Closed);
        if let Some(waiter) = self.join_waiter.take() {
            // The caller may have stopped waiting.
            let _ = waiter.reply.send(result.clone());
        }

        if let Some(closing) = self.closing.take() {
            closing.send_outcome();
        }
        self.table.output.end(result);
    }
}
