//! Shutdown of a member: it stops fetching, waits until the delivered messages are acknowledged,
//! commits its positions, and leaves the group.

use std::time::Duration;

use quipu_proto::v1;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::Member;
use crate::consumer::table::Dirty;
use crate::error::{AckError, TimeoutError};
use crate::{ConnectionState, Effect, Error, Result};

/// How long the final commit and the leave request may each take after the deadline.
const GRACE: Duration = Duration::from_secs(2);
/// How long the leave request is retried, which covers the election of a coordinator.
const LEAVE_WAIT: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct Closing {
    begun: Instant,
    deadline: Instant,
    /// `None` if the consumer was dropped, because then no caller is waiting.
    done: Option<oneshot::Sender<Result<()>>>,
    /// When the first attempt to leave began.
    left: Option<Instant>,
    outcome: Result<()>,
}

impl Closing {
    /// Sends the outcome to the waiting caller.
    pub(super) fn send_outcome(self) -> Option<Result<()>> {
        match self.done {
            Some(done) => done.send(self.outcome).err(),
            None => Some(self.outcome),
        }
    }
}

impl Member {
    pub(super) fn begin_close(
        &mut self,
        now: Instant,
        deadline: Instant,
        done: Option<oneshot::Sender<Result<()>>>,
    ) {
        self.table.stop();
        if self.config.is_transactional {
            // No further transaction will store a position, so there is nothing to wait for.
            self.table.lose_all(&AckError::AssignmentLost);
        }
        self.starting.clear();
        let outcome = Ok(());
        self.closing = Some(Closing { begun: now, deadline, done, left: None, outcome });
    }

    /// Whether no further acknowledgements are expected, so that uncommitted positions must be sent
    /// immediately.
    pub(super) fn is_last_commit(&self, now: Instant) -> bool {
        self.closing.as_ref().is_some_and(|closing| {
            closing.left.is_none() && (now >= closing.deadline || self.table.held() == 0)
        })
    }

    /// Whether the member has begun to leave.
    pub(super) fn has_left(&self) -> bool {
        self.closing.as_ref().is_some_and(|closing| closing.left.is_some())
    }

    /// Warns if the member has closed without leaving, because that delays the rest of the group.
    /// A member with an instance id keeps its partitions in any case.
    pub(super) fn warn_if_still_member(&self) {
        if self.closing.is_none() || self.session.epoch() == 0 || !self.config.instance.is_empty() {
            return;
        }

        let cause =
            self.session.broken().map_or_else(|| "no response received".into(), |(_, why)| why);
        tracing::warn!(
            group = %self.config.group,
            "could not leave the group; other members get this member's partitions at the latest \
             after its session timeout of {} s: {cause}",
            self.config.session_timeout.as_secs()
        );
    }

    /// Advances the shutdown. Returns true when it is complete.
    pub(super) fn close(&mut self, now: Instant) -> bool {
        let Some(closing) = &self.closing else { return false };
        let begun = closing.begun;
        let deadline = closing.deadline;
        let left = closing.left;
        if let Some(left) = left {
            let until = (left + LEAVE_WAIT).min(deadline.max(left) + GRACE);
            return now >= until || !self.keep_leaving(now);
        }

        let held = self.table.held();
        if held > 0 && now < deadline {
            self.keep_session(now);
            return false;
        }

        let is_clean = self.committing.is_idle() && self.table.dirty(now) == Dirty::Clean;
        let is_member = self.session.epoch() != 0;
        if is_member && !is_clean && now < deadline + GRACE {
            self.keep_session(now);
            return false;
        }

        let is_complete = held == 0 && self.table.dirty(now) == Dirty::Clean;
        self.send_leave();
        let last = self.session.last_error();
        if let Some(closing) = &mut self.closing {
            closing.left = Some(now);
            if !is_complete {
                closing.outcome = Err(Error::timeout(TimeoutError {
                    action: format!(
                        "close the member of group {:?} ({held} message(s) not settled)",
                        self.config.group
                    ),
                    waited: now.saturating_duration_since(begun),
                    attempts: 1,
                    effect: Effect::Unknown,
                    last,
                }));
            }
        }
        !self.keep_leaving(now)
    }

    /// Repeats the leave request on a new stream if the last one failed. Returns false once the
    /// member has left, or if no node responds.
    fn keep_leaving(&mut self, now: Instant) -> bool {
        self.check_stream(now);
        if !self.session.is_linked() {
            let is_down = *self.client.view.connection.borrow() != ConnectionState::Connected;
            if self.session.epoch() == 0 || is_down {
                return false;
            }
            self.connect(now);
            self.send_leave();
        }
        true
    }

    fn send_leave(&mut self) {
        let leaving = if self.config.instance.is_empty() {
            v1::Leaving::Now
        } else {
            v1::Leaving::Temporarily
        };
        self.leave(leaving);
        self.session.finish();
    }
}
