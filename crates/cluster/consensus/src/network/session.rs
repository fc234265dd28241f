//! A pipelined sequence of AppendEntries requests to one replica.
//!
//! openraft does not limit the requests in flight, so the window is enforced here. Requests are
//! numbered and responses are cumulative. The session fails when its oldest request times out, so
//! that an unresponsive follower does not block journal purging.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::Stream;
use openraft::raft::{AppendEntriesRequest, StreamAppendError, StreamAppendResult};
use parking_lot::Mutex;
use quipu_peer_proto as proto;
use quipu_peer_proto::message::Body;
use quipu_types::{ReplicaId, ShardId, limits};
use tokio::sync::mpsc;
use tokio::time::{Instant, Sleep};

use super::acked::Acked;
use super::{Client, Failure, unreachable};
use crate::bounds::Terms;
use crate::link::{Disconnected, Link};
use crate::peers::Peers;
use crate::type_config::TypeConfig;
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
    link: Arc<Link>,
    peers: Arc<Peers>,
    terms: Terms,
    target: proto::Target,
    acked: Arc<Mutex<Acked>>,
    is_urgent: bool,
    session: u64,
    sent: u64,
    answers: mpsc::Receiver<proto::Appended>,
    in_flight: VecDeque<InFlight>,
    in_flight_bytes: usize,
    /// The highest index in any request that has received a response.
    responded_up_to: Option<u64>,
    /// A request that carries only the commit index, delayed in case an append with entries
    /// replaces it.
    held: Option<AppendEntriesRequest<TypeConfig>>,
    hold: Pin<Box<Sleep>>,
    /// The throttling delay before more data may be sent to a learner.
    pause: Option<Pin<Box<Sleep>>>,
    request_timeout: Duration,
    timer: Pin<Box<Sleep>>,
    is_over: bool,
}

struct InFlight {
    number: u64,
    /// The index of the request's last entry or, if the request has no entries, of the preceding
    /// entry.
    last: Option<u64>,
    bytes: usize,
    overdue_at: Instant,
}

impl<S> Session<S> {
    /// Starts a session. Returns `input` as the error if the link is closed.
    pub(super) fn open(
        link: Arc<Link>,
        client: &Client,
        request_timeout: Duration,
        input: S,
    ) -> Result<Self, S> {
        let session = link.number();
        let (sender, answers) = mpsc::channel(limits::PEER_APPENDS_IN_FLIGHT_MAX + 1);
        if link.open_session(session, sender).is_err() {
            return Err(input);
        }
        Ok(Self {
            input: Some(input),
            link,
            peers: Arc::clone(&client.peers),
            terms: client.terms.clone(),
            target: client.target,
            acked: Arc::clone(&client.acked),
            is_urgent: client.is_urgent,
            session,
            sent: 0,
            answers,
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            responded_up_to: None,
            held: None,
            hold: Box::pin(tokio::time::sleep(COMMIT_DELAY)),
            pause: None,
            request_timeout,
            timer: Box::pin(tokio::time::sleep(request_timeout)),
            is_over: false,
        })
    }

    fn has_capacity(&self) -> bool {
        self.in_flight.len() < limits::PEER_APPENDS_IN_FLIGHT_MAX
            && self.in_flight_bytes < WINDOW_BYTES
    }

    fn send(&mut self, request: &AppendEntriesRequest<TypeConfig>) -> Result<(), Disconnected> {
        self.sent += 1;
        self.acked.lock().lead(&request.vote);
        let (append, bytes) = wire::to_append(request, self.target, self.session, self.sent);

        let overdue_at = Instant::now() + self.request_timeout;
        let last = request.entries.last().map(|entry| &entry.log_id);
        let last = last.or(request.prev_log_id.as_ref()).map(|id| id.index);
        self.in_flight.push_back(InFlight { number: self.sent, last, bytes, overdue_at });
        self.in_flight_bytes += bytes;

        self.pause = self.pause_after(bytes).map(|pause| Box::pin(tokio::time::sleep(pause)));
        let body = Body::Append(append);
        if self.is_urgent { self.link.send_urgent(body) } else { self.link.send(body) }
    }

    /// The throttling delay after sending `bytes` to a learner. No commit waits for a learner, so
    /// replication to learners is rate-limited in favor of client appends.
    fn pause_after(&self, bytes: usize) -> Option<Duration> {
        let shard = ShardId::new(self.target.shard);
        let replica = self.target.replica;
        if bytes == 0 || !self.peers.is_learner(shard, ReplicaId::new(replica)) {
            return None;
        }
        let pause = self.peers.pace.charge(self.peers.clock(), bytes);
        (!pause.is_zero()).then_some(pause)
    }

    /// Sends a request immediately, or delays it if it carries only the commit index.
    fn take(&mut self, request: AppendEntriesRequest<TypeConfig>) -> Result<(), Disconnected> {
        // The first request of a session is never delayed, because it probes for the point at which
        // the logs match.
        if self.is_urgent || self.sent == 0 || !request.entries.is_empty() {
            self.held = None;
            return self.send(&request);
        }

        if self.held.is_none() {
            self.hold.as_mut().reset(Instant::now() + COMMIT_DELAY);
        }
        self.held = Some(request);
        Ok(())
    }

    /// Sends the delayed request once its delay has elapsed.
    fn poll_held(&mut self, cx: &mut Context<'_>) -> Result<(), Disconnected> {
        if self.held.is_some()
            && (self.input.is_none() || self.hold.as_mut().poll(cx).is_ready())
            && let Some(request) = self.held.take()
        {
            self.send(&request)?;
        }
        Ok(())
    }

    fn settle(
        &mut self,
        answer: proto::Appended,
    ) -> Result<StreamAppendResult<TypeConfig>, Failure> {
        while let Some(first) = self.in_flight.front()
            && first.number <= answer.number
        {
            self.in_flight_bytes -= first.bytes;
            self.responded_up_to = self.responded_up_to.max(first.last);
            self.in_flight.pop_front();
        }

        let result = wire::from_outcome(answer.result);
        self.is_over = !matches!(result, Ok(Ok(_)));
        let result = result.map_err(unreachable)?;
        if let Err(why) = self.check(&result) {
            return Err(self.fail(why));
        }

        if let Some(lost) = self.acked.lock().note(&result) {
            tracing::error!(shard = self.target.shard, replica = self.target.replica, %lost);
        }
        Ok(result)
    }

    /// Rejects a response that refers to entries that were never sent, or that has an implausible
    /// term. The entries must be checked because the match that a follower reports counts toward
    /// the quorum.
    fn check(&self, answer: &StreamAppendResult<TypeConfig>) -> Result<(), String> {
        let named = match answer {
            Ok(matched) => matched.as_ref().map(|id| id.index),
            Err(StreamAppendError::Conflict(id)) => Some(id.index),
            Err(StreamAppendError::HigherVote(vote)) => {
                let shard = ShardId::new(self.target.shard);
                let checked = self.terms.check_response(shard, vote.leader_id.term);
                return checked.map_err(|why| why.to_string());
            }
        };

        let last = self.responded_up_to;
        let replica = self.target.replica;
        if named <= last {
            return Ok(());
        }
        Err(format!(
            "replica {replica} responded for entry {named:?}, but the last entry sent was {last:?}"
        ))
    }

    fn fail(&mut self, why: impl ToString) -> Failure {
        self.is_over = true;
        unreachable(why).into()
    }

    /// Ready once the oldest request has timed out.
    fn poll_overdue(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            let Some(oldest) = self.in_flight.front() else { return Poll::Pending };
            ready!(self.timer.as_mut().poll(cx));
            let overdue_at = oldest.overdue_at;
            if Instant::now() >= overdue_at {
                return Poll::Ready(());
            }
            // The timer was set for a request that has since received its response. Requests time
            // out in order, so the timer only moves forward and is reset only when it fires.
            self.timer.as_mut().reset(overdue_at);
        }
    }
}

impl<S> Stream for Session<S>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin,
{
    type Item = Result<StreamAppendResult<TypeConfig>, Failure>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        if this.is_over {
            return Poll::Ready(None);
        }

        loop {
            match this.answers.poll_recv(cx) {
                Poll::Ready(Some(answer)) => return Poll::Ready(Some(this.settle(answer))),
                Poll::Ready(None) => {
                    return Poll::Ready(Some(Err(this.fail("the connection broke"))));
                }
                Poll::Pending => {}
            }

            if let Err(gone) = this.poll_held(cx) {
                return Poll::Ready(Some(Err(this.fail(gone))));
            }

            if !this.has_capacity() {
                break;
            }
            if let Some(pause) = this.pause.as_mut() {
                if pause.as_mut().poll(cx).is_pending() {
                    break;
                }
                this.pause = None;
            }

            let Some(input) = this.input.as_mut() else { break };
            match Pin::new(input).poll_next(cx) {
                Poll::Ready(Some(request)) => {
                    if let Err(gone) = this.take(request) {
                        return Poll::Ready(Some(Err(this.fail(gone))));
                    }
                }
                Poll::Ready(None) => {
                    this.input = None;
                    if let Err(gone) = this.poll_held(cx) {
                        return Poll::Ready(Some(Err(this.fail(gone))));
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
        if this.poll_overdue(cx).is_ready() {
            return Poll::Ready(Some(Err(this.fail("the oldest append timed out"))));
        }
        Poll::Pending
    }
}

impl<S> Drop for Session<S> {
    fn drop(&mut self) {
        self.link.forget(self.session);
    }
}
