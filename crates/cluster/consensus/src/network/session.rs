//! A pipelined sequence of AppendEntries requests to one replica.
//!
//! openraft does not limit the requests in flight, so the window is enforced here. Requests are
//! numbered and responses are cumulative. The session fails when its link closes, or when the
//! follower stops responding, so that it does not block journal purging. The time that a request
//! waits for a slow link does not count.
//!
//! A linearizable read needs responses to requests that were sent after it began (Raft §8). openraft
//! credits a response to the earliest request that ends at its log id. A session may therefore delay
//! or replace a request, but must never report a response that it received before the request.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::Stream;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use parking_lot::Mutex;
use quipu_peer_proto as proto;
use quipu_peer_proto::message::Body;
use quipu_types::{LogIndex, ReplicaId, ShardId, limits};
use tokio::sync::mpsc;
use tokio::time::{Instant, Sleep};

use super::acked::Acked;
use super::probe::{PROBED_BYTES_MIN, Probe, Step};
use super::{Client, Failure, Priority, unreachable};
use crate::bounds::Terms;
use crate::data_queue::WrittenAt;
use crate::link::{Disconnected, Link};
use crate::peers::Peers;
use crate::type_config::{RaftVote, TypeConfig};
use crate::wire;

/// How long a request that carries only a new commit index may be delayed. If an append with
/// entries is sent in the meantime, it carries the commit index too, which saves a message.
const COMMIT_DELAY: Duration = Duration::from_millis(3);
/// Maximum bytes in flight per session. A single larger request is always allowed.
const WINDOW_BYTES: usize = 2 * limits::PEER_APPEND_BYTES_MAX;

/// The stream of responses to the requests from `input`.
pub(super) struct Session<S> {
    /// The requests to send. `None` once the input has ended.
    input: Option<S>,
    /// Whether `input` may be in the middle of a read. openraft does not purge until that read has
    /// finished, so the appends of other shards must not delay it.
    is_input_pending: bool,
    link: Arc<Link>,
    peers: Arc<Peers>,
    terms: Terms,
    target: proto::Target,
    acked: Arc<Mutex<Acked>>,
    /// The vote in the requests of this session. `None` before the first one.
    leader: Option<RaftVote>,
    priority: Priority,
    session: u64,
    requests_sent: u64,
    responses: mpsc::Receiver<proto::Appended>,
    in_flight: VecDeque<InFlight>,
    in_flight_bytes: usize,
    /// The highest index in any request that has received a response.
    responded_up_to: Option<u64>,
    responded_at: Instant,
    /// Whether the session has sent nothing but probes.
    is_probing: bool,
    /// The probe in flight. No other request is in flight with it.
    probe: Option<Probe>,
    /// A request that carries only the commit index, delayed in case an append with entries
    /// replaces it.
    delayed_request: Option<AppendEntriesRequest<TypeConfig>>,
    delay_timer: Pin<Box<Sleep>>,
    /// The throttling delay before more data may be sent to a learner.
    throttle_pause: Option<Pin<Box<Sleep>>>,
    request_timeout: Duration,
    overdue_timer: Pin<Box<Sleep>>,
    /// Whether the session delayed a purge when `overdue_timer` last fired.
    was_delaying_purge: bool,
    is_over: bool,
}

struct InFlight {
    number: u64,
    /// The index of the request's last entry or, if the request has no entries, of the preceding
    /// entry.
    last: Option<u64>,
    bytes: usize,
    written_at: WrittenAt,
}

impl<S> Session<S> {
    /// Starts a session. Fails if the link is closed.
    pub(super) fn open(
        link: Arc<Link>,
        client: &Client,
        request_timeout: Duration,
        input: S,
    ) -> Result<Self, Disconnected> {
        let session = link.allocate_number();
        let (sender, responses) = mpsc::channel(limits::PEER_APPENDS_IN_FLIGHT_MAX + 1);
        link.open_session(session, sender)?;
        Ok(Self {
            input: Some(input),
            is_input_pending: false,
            link,
            peers: Arc::clone(&client.peers),
            terms: client.terms.clone(),
            target: client.target,
            acked: Arc::clone(&client.acked),
            leader: None,
            priority: client.priority,
            session,
            requests_sent: 0,
            responses,
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            responded_up_to: None,
            responded_at: Instant::now(),
            is_probing: true,
            probe: None,
            delayed_request: None,
            delay_timer: Box::pin(tokio::time::sleep(COMMIT_DELAY)),
            throttle_pause: None,
            request_timeout,
            overdue_timer: Box::pin(tokio::time::sleep(request_timeout)),
            was_delaying_purge: false,
            is_over: false,
        })
    }

    fn has_capacity(&self) -> bool {
        if self.in_flight.is_empty() {
            return true;
        }
        // The delayed request has a place, so that sending it cannot block a read of `input`.
        let requests = self.in_flight.len() + usize::from(self.delayed_request.is_some());
        self.probe.is_none()
            && requests < limits::PEER_APPENDS_IN_FLIGHT_MAX
            && self.in_flight_bytes < WINDOW_BYTES
            && (self.is_input_pending || !self.link.data().is_full())
    }

    fn send(&mut self, request: &AppendEntriesRequest<TypeConfig>) -> Result<(), Disconnected> {
        self.requests_sent += 1;
        self.leader = Some(request.vote);
        self.acked.lock().set_leader(&request.vote);
        let (append, bytes) =
            wire::to_append(request, self.target, self.session, self.requests_sent);

        let last = request
            .entries
            .last()
            .map(|entry| &entry.log_id)
            .or(request.prev_log_id.as_ref())
            .map(|id| id.index);
        let number = self.requests_sent;
        let written_at = self.enqueue(Body::Append(append))?;
        self.in_flight.push_back(InFlight { number, last, bytes, written_at });
        self.in_flight_bytes += bytes;

        self.throttle_pause =
            self.charge_throttle(bytes).map(|pause| Box::pin(tokio::time::sleep(pause)));
        Ok(())
    }

    fn enqueue(&self, body: Body) -> Result<WrittenAt, Disconnected> {
        if self.priority == Priority::Bulk {
            return Ok(self.link.data().push(self.target.shard, body));
        }
        self.link.send_urgent(body)?;
        Ok(Arc::new(OnceLock::from(Instant::now())))
    }

    fn send_probe(&mut self, probe: Probe) -> Result<(), Disconnected> {
        self.send(&probe.request())?;
        self.probe = Some(probe);
        Ok(())
    }

    /// Continues after the response to a probe. Returns whether that sent another request, whose
    /// response replaces this one.
    fn continue_probe(
        &mut self,
        response: &AppendResult<TypeConfig>,
    ) -> Result<bool, Disconnected> {
        let Some(probe) = self.probe.take() else { return Ok(false) };
        let acked = self.acked.lock().index();
        match probe.next_step(response, acked) {
            Step::Respond => return Ok(false),
            Step::Probe(probe) => self.send_probe(probe)?,
            Step::Send(request) => {
                self.is_probing = false;
                self.send(&request)?;
            }
        }
        Ok(true)
    }

    /// Counts bytes sent to a learner against the rate limit, and returns the resulting delay. No
    /// commit waits for a learner, so replication to learners is rate-limited in favor of client
    /// appends.
    fn charge_throttle(&self, bytes: usize) -> Option<Duration> {
        let shard = ShardId::new(self.target.shard);
        let replica = self.target.replica;
        if bytes == 0 || !self.peers.is_learner(shard, ReplicaId::new(replica)) {
            return None;
        }
        let throttle_pause = self.peers.throttle.charge(self.peers.clock(), bytes);
        (!throttle_pause.is_zero()).then_some(throttle_pause)
    }

    /// Sends a request, unless it needs a probe first or carries only the commit index.
    fn send_or_delay(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> Result<(), Disconnected> {
        if self.is_probing {
            let (_, bytes) = wire::to_append(&request, self.target, self.session, 0);
            if bytes >= PROBED_BYTES_MIN {
                return self.send_probe(Probe::Last(request));
            }
            self.is_probing = false;
        }

        // The first request of a session is never delayed, because it probes for the point at which
        // the logs match.
        if self.priority == Priority::Urgent
            || self.requests_sent == 0
            || !request.entries.is_empty()
        {
            self.delayed_request = None;
            return self.send(&request);
        }

        if self.delayed_request.is_none() {
            self.delay_timer.as_mut().reset(Instant::now() + COMMIT_DELAY);
        }
        self.delayed_request = Some(request);
        Ok(())
    }

    /// Sends the delayed request once its delay has elapsed.
    fn send_delayed_if_due(&mut self, cx: &mut Context<'_>) -> Result<(), Disconnected> {
        if self.delayed_request.is_none() {
            return Ok(());
        }

        let is_due = self.input.is_none() || self.delay_timer.as_mut().poll(cx).is_ready();
        if is_due && let Some(request) = self.delayed_request.take() {
            self.send(&request)?;
        }
        Ok(())
    }

    /// Removes the requests that a response covers from the window, and validates the response.
    /// Returns `None` if probing continues. Otherwise, anything but a match ends the session.
    fn handle_response(
        &mut self,
        response: proto::Appended,
    ) -> Result<Option<AppendResult<TypeConfig>>, Failure> {
        self.responded_at = Instant::now();
        while let Some(first) = self.in_flight.front()
            && first.number <= response.number
        {
            self.in_flight_bytes -= first.bytes;
            self.responded_up_to = self.responded_up_to.max(first.last);
            self.in_flight.pop_front();
        }

        let result = match wire::from_outcome(response.result) {
            Ok(result) => result,
            Err(why) => return Err(self.fail(why)),
        };
        if let Err(why) = self.check(&result) {
            return Err(self.fail(why));
        }

        if let Some(lost) = self.acked.lock().record_response(self.leader.as_ref(), &result) {
            tracing::error!(shard = self.target.shard, replica = self.target.replica, %lost);
        }

        if self.continue_probe(&result).map_err(|why| self.fail(why))? {
            return Ok(None);
        }
        self.is_over = result.is_err();
        Ok(Some(result))
    }

    /// Rejects a response that refers to entries that were never sent, or that has an implausible
    /// term. The entries must be checked because the match that a follower reports counts toward
    /// the quorum.
    fn check(&self, response: &AppendResult<TypeConfig>) -> Result<(), String> {
        let reported_index = match response {
            Ok(matched) => matched.as_ref().map(|id| id.index),
            Err(AppendError::Conflict { log_id, .. }) => Some(log_id.index),
            Err(AppendError::HigherVote(vote)) => {
                let shard = ShardId::new(self.target.shard);
                return self
                    .terms
                    .check_response(shard, vote.leader_id.term)
                    .map_err(|why| why.to_string());
            }
        };

        let last = self.responded_up_to;
        let replica = self.target.replica;
        if reported_index <= last {
            return Ok(());
        }
        Err(format!(
            "replica {replica} responded for entry {reported_index:?}, but the last entry sent \
             was {last:?}"
        ))
    }

    fn fail(&mut self, why: impl ToString) -> Failure {
        self.is_over = true;
        unreachable(why).into()
    }

    /// Ready, with the reason, once the follower is too slow for the session to continue.
    fn poll_overdue(&mut self, cx: &mut Context<'_>) -> Poll<&'static str> {
        loop {
            let Some(oldest) = self.in_flight.front() else { return Poll::Pending };
            ready!(self.overdue_timer.as_mut().poll(cx));
            let written_at = oldest.written_at.get().copied().unwrap_or_else(Instant::now);
            let overdue_at = written_at.max(self.responded_at) + self.request_timeout;
            if Instant::now() >= overdue_at {
                return Poll::Ready("the oldest append timed out");
            }

            // Behind a follower that is slower than the producers, the journal would grow forever.
            let shard = ShardId::new(self.target.shard);
            let is_delaying_purge = oldest
                .last
                .is_some_and(|last| self.peers.is_to_be_purged(shard, LogIndex::new(last)));
            if is_delaying_purge && self.was_delaying_purge {
                return Poll::Ready("the follower is too far behind, and needs a snapshot");
            }
            self.was_delaying_purge = is_delaying_purge;

            // The deadline only moves forward, so the timer is reset only when it fires.
            self.overdue_timer.as_mut().reset(overdue_at);
        }
    }
}

impl<S> Stream for Session<S>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin,
{
    type Item = Result<AppendResult<TypeConfig>, Failure>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        if this.is_over {
            return Poll::Ready(None);
        }

        loop {
            match this.responses.poll_recv(cx) {
                Poll::Ready(Some(response)) => {
                    let Some(result) = this.handle_response(response).transpose() else { continue };
                    return Poll::Ready(Some(result));
                }
                Poll::Ready(None) => {
                    return Poll::Ready(Some(Err(this.fail("the connection broke"))));
                }
                Poll::Pending => {}
            }

            if let Err(disconnected) = this.send_delayed_if_due(cx) {
                return Poll::Ready(Some(Err(this.fail(disconnected))));
            }

            if !this.has_capacity() {
                break;
            }
            if let Some(throttle_pause) = this.throttle_pause.as_mut() {
                if throttle_pause.as_mut().poll(cx).is_pending() {
                    break;
                }
                this.throttle_pause = None;
            }

            let Some(input) = this.input.as_mut() else { break };
            let next = Pin::new(input).poll_next(cx);
            this.is_input_pending = next.is_pending();
            match next {
                Poll::Ready(Some(request)) => {
                    if let Err(disconnected) = this.send_or_delay(request) {
                        return Poll::Ready(Some(Err(this.fail(disconnected))));
                    }
                }
                Poll::Ready(None) => {
                    this.input = None;
                    if let Err(disconnected) = this.send_delayed_if_due(cx) {
                        return Poll::Ready(Some(Err(this.fail(disconnected))));
                    }
                    break;
                }
                Poll::Pending => break,
            }
        }

        if this.input.is_none() && this.in_flight.is_empty() {
            this.is_over = true;
            return Poll::Ready(None);
        }
        if let Poll::Ready(why) = this.poll_overdue(cx) {
            return Poll::Ready(Some(Err(this.fail(why))));
        }
        Poll::Pending
    }
}

impl<S> Drop for Session<S> {
    fn drop(&mut self) {
        self.link.forget(self.session);
        if !self.in_flight.is_empty() {
            self.link.data().remove_session(self.session);
        }
    }
}
