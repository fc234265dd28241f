//! The stream to the coordinator, and the timers of the membership.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use quipu_proto::v1;
use quipu_types::{ErrorCode, NodeId, PartitionId, Retry};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::assignment::held;
use super::stand_in::StandIn;
use super::{EVENTS_MAX, Member};
use crate::error::AckError;
use crate::link::{Join, Link, LinkEvent, LinkId};
use crate::tasks::spawn_detached;
use crate::{Error, Result, backoff};

/// The default heartbeat interval, used until the coordinator specifies one.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(3);
/// How long a stream that is being closed may take to send its last request.
const LEAVE_GRACE: Duration = Duration::from_secs(2);

/// How long a stream that has worked may leave a heartbeat without a response. If the coordinator's
/// machine has failed, the next coordinator waits only 5 s for the member.
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// The membership task normally runs several times per second. A gap of this length means that the
/// task was paused.
const PAUSE_THRESHOLD: Duration = Duration::from_secs(1);

/// How long the coordinator may take to respond to a heartbeat.
fn heartbeat_timeout(session_timeout: Duration) -> Duration {
    (session_timeout / 3).max(Duration::from_secs(1))
}

pub(super) struct Session {
    pub(super) events: mpsc::Receiver<LinkEvent<v1::JoinResponse>>,
    event_sender: mpsc::Sender<LinkEvent<v1::JoinResponse>>,
    link: Option<Link<Join>>,
    /// It belongs to the latest link, and ends with it.
    stand_in: Option<StandIn>,
    generation: u64,
    /// The member epoch. 0 means that the consumer is not a member.
    epoch: u64,
    /// Whether the coordinator has responded on this stream.
    is_accepted: bool,
    heartbeat_interval: Duration,
    /// The send times of heartbeats that have no response yet.
    unanswered: VecDeque<Instant>,
    last_sent: Instant,
    /// The send time of the last heartbeat that got a response.
    last_acked_heartbeat: Instant,
    /// When this task last ran.
    last_run_at: Instant,
    /// When this task resumed after its last long pause.
    resumed_at: Instant,
    /// The longest pause that no acknowledged heartbeat has followed yet.
    paused: Duration,
    reported: Vec<PartitionId>,
    not_before: Instant,
    failures: u32,
    /// Since when there has been no working stream, and why.
    broken: Option<(Instant, Option<Error>, Arc<str>)>,
}

impl Session {
    pub(super) fn new(now: Instant) -> Self {
        let (event_sender, events) = mpsc::channel(EVENTS_MAX);
        Self {
            events,
            event_sender,
            link: None,
            stand_in: None,
            generation: 0,
            epoch: 0,
            is_accepted: false,
            heartbeat_interval: HEARTBEAT_INTERVAL,
            unanswered: VecDeque::new(),
            last_sent: now,
            last_acked_heartbeat: now,
            last_run_at: now,
            resumed_at: now,
            paused: Duration::ZERO,
            reported: Vec::new(),
            not_before: now,
            failures: 0,
            broken: None,
        }
    }

    pub(super) fn epoch(&self) -> u64 {
        self.epoch
    }

    pub(super) fn attempts(&self) -> u32 {
        self.failures
    }

    pub(super) fn last_error(&self) -> Option<Error> {
        self.broken.as_ref().and_then(|(_, error, _)| error.clone())
    }

    pub(super) fn broken(&self) -> Option<(Instant, Arc<str>)> {
        self.broken.as_ref().map(|(since, _, why)| (*since, why.clone()))
    }

    pub(super) fn is_linked(&self) -> bool {
        self.link.is_some()
    }

    /// Ends the membership, so that the next stream joins as a new member.
    pub(super) fn start_over(&mut self) {
        self.epoch = 0;
        self.reported.clear();
    }

    pub(super) fn retry_at(&mut self, at: Instant) {
        self.not_before = at;
    }

    /// Records that this task is running, in order to detect pauses. A pause occurs when the
    /// threads are busy or the machine is suspended, and the task then sends no heartbeats and
    /// reads no responses. After a pause, the task gets extra time to contact the coordinator
    /// before it treats the session as expired.
    pub(super) fn note_running(&mut self, now: Instant) {
        let gap = now.saturating_duration_since(self.last_run_at);
        if gap >= PAUSE_THRESHOLD {
            self.resumed_at = now;
            self.paused = self.paused.max(gap);
        }
        self.last_run_at = now;
    }

    /// The length of the pause that may have ended the session, or zero.
    pub(super) fn take_pause(&mut self, now: Instant) -> Duration {
        self.note_running(now);
        std::mem::take(&mut self.paused)
    }

    /// Whether the coordinator may have removed this member from the group.
    pub(super) fn is_expired(&self, now: Instant, timeout: Duration) -> bool {
        self.epoch != 0 && now >= self.expiry(timeout)
    }

    /// The earliest time at which the coordinator can expire the session, if there is one. Unlike
    /// [`Self::expiry`], it is not extended after a pause.
    pub(super) fn lease_end(&self, timeout: Duration) -> Option<Instant> {
        (self.epoch != 0).then(|| self.last_acked_heartbeat + timeout)
    }

    fn expiry(&self, timeout: Duration) -> Instant {
        (self.last_acked_heartbeat + timeout).max(self.resumed_at + heartbeat_timeout(timeout))
    }

    /// Whether a heartbeat has timed out.
    fn is_unanswered(&self, now: Instant, timeout: Duration) -> bool {
        let since = self.unanswered.front().map(|sent| self.resumed_at.max(*sent));
        let limit = heartbeat_timeout(timeout);
        let limit = if self.is_accepted { limit.min(SILENCE_MAX) } else { limit };
        since.is_some_and(|since| now.saturating_duration_since(since) >= limit)
    }

    /// Closes the stream and backs off before opening the next one.
    pub(super) fn disconnect(&mut self, now: Instant, why: &str) {
        self.fail(now, None, why.into());
    }

    fn fail(&mut self, now: Instant, error: Option<Error>, why: Arc<str>) {
        self.link = None;
        self.stand_in = None;
        self.is_accepted = false;
        self.unanswered.clear();

        self.failures += 1;
        self.not_before = now + backoff::pause(self.failures, Duration::ZERO);
        let since = self.broken.as_ref().map_or(now, |(since, ..)| *since);
        self.broken = Some((since, error, why));
    }

    /// Sends nothing more on the stream, but lets its last request go out.
    pub(super) fn retire(&mut self) {
        self.stand_in = None;
        self.is_accepted = false;
        self.unanswered.clear();
        let Some(mut link) = self.link.take() else { return };
        link.finish();
        spawn_detached(async move {
            tokio::time::sleep(LEAVE_GRACE).await;
            drop(link);
        });
    }

    /// Like [`Self::retire`], but keeps the link, so that the member can wait for the stream to
    /// end.
    pub(super) fn finish(&mut self) {
        if let Some(link) = &mut self.link {
            link.finish();
        }
    }

    pub(super) fn send(&mut self, request: v1::JoinRequest, now: Instant) -> bool {
        let Some(link) = &self.link else { return false };
        let is_sent = link.send(request).is_ok();
        if is_sent {
            self.unanswered.push_back(now);
            self.last_sent = now;
            if let Some(stand_in) = &self.stand_in {
                stand_in.note_sent(self.epoch);
            }
        }
        is_sent
    }

    /// The next time at which an action is due.
    pub(super) fn wake(&self, session_timeout: Duration) -> Instant {
        let expiry = (self.epoch != 0).then(|| self.expiry(session_timeout));
        let next = match self.link {
            Some(_) => self.last_sent + self.heartbeat_interval,
            None => self.not_before,
        };
        expiry.map_or(next, |expiry| expiry.min(next))
    }

    fn is_of(&self, id: LinkId) -> bool {
        self.link.as_ref().is_some_and(|link| link.id == id)
    }

    /// Records a response. The first response of a stream carries the assignment. Any later
    /// response that carries an assignment is an unsolicited update, and does not acknowledge a
    /// heartbeat.
    fn answered(&mut self, has_assignment: bool) {
        let is_news = has_assignment && self.is_accepted;
        let is_own = !is_news
            && (has_assignment || !self.stand_in.as_ref().is_some_and(StandIn::takes_response));
        if is_own && let Some(sent) = self.unanswered.pop_front() {
            self.last_acked_heartbeat = self.last_acked_heartbeat.max(sent);
            if sent >= self.resumed_at {
                self.paused = Duration::ZERO;
            }
        }

        self.is_accepted = true;
        self.broken = None;
        self.failures = 0;
    }
}

impl Member {
    /// Closes a stream on which a request has timed out.
    pub(super) fn check_stream(&mut self, now: Instant) {
        if self.session.is_unanswered(now, self.config.session_timeout) {
            if let Some(link) = &self.session.link {
                self.client.view.node_failed(link.id.node);
            }
            self.session.disconnect(now, "the coordinator does not respond");
            self.coordinator = None;
        }
    }

    /// Opens a stream if there is none, and sends the heartbeats that are due.
    pub(super) fn keep_session(&mut self, now: Instant) {
        self.check_stream(now);
        if !self.session.is_linked() {
            self.connect(now);
            return;
        }

        let held = self.table.ids();
        let has_changed = self.session.is_accepted && held != self.session.reported;
        if has_changed || now >= self.session.last_sent + self.session.heartbeat_interval {
            let request = v1::JoinRequest {
                epoch: self.session.epoch,
                held: has_changed.then(|| self::held(&held)),
                ..Default::default()
            };
            if self.session.send(request, now) {
                self.session.reported = held;
            }
        }
    }

    pub(super) fn connect(&mut self, now: Instant) {
        if now < self.session.not_before {
            return;
        }

        let any = || self.client.view.any_node(self.session.failures > 0);
        let Some(node) = self.coordinator.or_else(any) else {
            self.client.want_refresh();
            self.session.disconnect(now, "no node is known");
            return;
        };

        self.session.generation += 1;
        let id = LinkId { node, generation: self.session.generation };
        let events = self.session.event_sender.clone();
        let link = Link::open(self.client.clone(), id, events);
        let background = self.client.channels.background().zip(link.queue());
        self.session.stand_in =
            background.map(|(runtime, queue)| StandIn::start(runtime, self.config.clone(), queue));
        self.session.link = Some(link);
        self.session.is_accepted = false;

        let held = self.table.ids();
        let request = v1::JoinRequest {
            group: self.config.group.to_string(),
            member_id: self.member_id.clone(),
            epoch: self.session.epoch,
            subscription: Some(self.config.subscription(&self.client.service)),
            held: Some(self::held(&held)),
            leaving: v1::Leaving::Unspecified.into(),
        };
        // The send cannot fail, because a new link's queue is empty.
        self.session.send(request, now);
        self.session.reported = held;
    }

    pub(super) fn on_event(&mut self, event: LinkEvent<v1::JoinResponse>) -> Result<()> {
        let now = Instant::now();
        match event {
            LinkEvent::Response { link, address, response } if self.session.is_of(link) => {
                match response.error {
                    Some(error) => self.on_refusal(now, Error::from_proto(error, &address)),
                    None => {
                        self.coordinator = Some(link.node);
                        self.on_response(response);
                        Ok(())
                    }
                }
            }
            LinkEvent::Down { link, error, is_orderly, .. } if self.session.is_of(link) => {
                // A node that stops also ends its streams, but does not respond first.
                if is_orderly && self.has_left() && self.session.unanswered.is_empty() {
                    self.session.start_over();
                }
                self.on_down(now, error)
            }
            // The next stream resumes the membership with its epoch, so the group does not change.
            LinkEvent::Expiring { link }
                if self.session.is_of(link) && self.may_change_stream() =>
            {
                self.session.retire();
                self.connect(now);
                Ok(())
            }
            // The event belongs to an abandoned stream, or to one that is about to end.
            LinkEvent::Response { .. } | LinkEvent::Down { .. } | LinkEvent::Expiring { .. } => {
                Ok(())
            }
        }
    }

    /// A member without an epoch cannot resume, and one that has left must not.
    fn may_change_stream(&self) -> bool {
        self.session.epoch != 0 && !self.has_left()
    }

    fn on_response(&mut self, response: v1::JoinResponse) {
        if self.closing.is_some() {
            self.session.answered(response.assignment.is_some());
            return;
        }

        self.session.answered(response.assignment.is_some());
        self.session.epoch = response.epoch;
        if response.heartbeat_interval_ms > 0 {
            let interval = Duration::from_millis(u64::from(response.heartbeat_interval_ms));
            self.session.heartbeat_interval = interval.min(self.config.session_timeout / 3);
        }

        if let Some((waits, _)) = self.joined.take() {
            // The caller of `ConsumerBuilder::join` may have stopped waiting.
            let _ = waits.send(Ok(()));
        }
        self.follow(response.assignment);
        self.table.show_lag();
    }

    /// Handles the end of a stream. A server may report a rejection in the stream's final status.
    fn on_down(&mut self, now: Instant, error: Error) -> Result<()> {
        if error.code().is_some() && self.closing.is_none() {
            return self.on_refusal(now, error);
        }

        tracing::debug!(group = %self.config.group, %error, "the stream to the coordinator ended");
        let why = error.to_string().into();
        self.session.fail(now, Some(error), why);
        if self.session.failures > 1 {
            self.coordinator = None;
        }
        self.client.want_refresh();
        Ok(())
    }

    /// Handles an error response, which is the last response of a stream.
    fn on_refusal(&mut self, now: Instant, error: Error) -> Result<()> {
        let why: Arc<str> = error.to_string().into();
        let code = error.code();
        let is_fenced =
            matches!(code, Some(ErrorCode::UnknownMember | ErrorCode::StaleMemberEpoch));
        if is_fenced && self.session.epoch != 0 {
            if self.has_left() {
                self.session.start_over();
            } else {
                self.lose_membership(&AckError::AssignmentLost, &why);
            }
            self.session.fail(now, Some(error), why);
            self.session.not_before = now;
            return Ok(());
        }

        let retry = error.retry();
        match retry {
            Retry::Never if !is_fenced => return Err(error),
            Retry::At(node) => {
                self.session.fail(now, Some(error), why);
                self.coordinator = self.known(node);
                if self.coordinator.is_some() && self.session.failures < 3 {
                    self.session.not_before = now;
                }
            }
            Retry::Never | Retry::After(_) => {
                self.session.fail(now, Some(error), why);
                self.coordinator = None;
                if let Retry::After(pause) = retry {
                    self.session.not_before = now + backoff::pause(self.session.failures, pause);
                }
            }
        }
        Ok(())
    }

    /// Returns `node` if its address is known. Otherwise requests a metadata refresh and returns
    /// `None`.
    pub(super) fn known(&self, node: NodeId) -> Option<NodeId> {
        let is_known = self.client.view.load().nodes.contains_key(&node);
        if !is_known {
            self.client.want_refresh();
        }
        is_known.then_some(node)
    }

    /// Sends a leave request on the stream.
    pub(super) fn leave(&mut self, leaving: v1::Leaving) {
        let request = v1::JoinRequest {
            epoch: self.session.epoch,
            leaving: leaving.into(),
            ..Default::default()
        };
        self.session.send(request, Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_silent_coordinator_is_abandoned_before_the_next_one_stops_waiting() {
        let begun = Instant::now();
        let timeout = Duration::from_secs(45);
        let mut session = Session::new(begun);
        session.unanswered.extend([begun, begun]);
        assert!(!session.is_unanswered(begun + SILENCE_MAX, timeout), "a join may take longer");
        session.answered(true);
        assert!(session.is_unanswered(begun + SILENCE_MAX, timeout));
    }

    /// Otherwise the member would detect a lost session too late.
    #[tokio::test]
    async fn an_unsolicited_assignment_does_not_acknowledge_a_heartbeat() {
        let begun = Instant::now();
        let at = |seconds| begun + Duration::from_secs(seconds);
        let mut session = Session::new(begun);
        session.unanswered.push_back(at(1));
        session.answered(true);
        assert_eq!(
            session.last_acked_heartbeat,
            at(1),
            "the first response of a stream carries the assignment"
        );
        session.unanswered.extend([at(2), at(3)]);
        session.answered(true);
        session.answered(false);
        assert_eq!(
            session.last_acked_heartbeat,
            at(2),
            "the heartbeat sent at 3 s has no response yet"
        );
        session.answered(false);
        assert_eq!((session.last_acked_heartbeat, session.unanswered.len()), (at(3), 0));
    }
}
