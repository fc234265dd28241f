//! Unary calls: server selection, retries and timeouts.
//!
//! The generic functions only erase the type of the request, and restore that of the response. The
//! functions behind them return boxed futures. They are therefore compiled once, and not for each
//! method in each crate that calls it.

use std::any::Any;
use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use quipu_proto::{Encoding, Rpc, v1};
use quipu_types::{Effect, ErrorCode, NodeId, Retry};
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::Status;

use crate::backoff::IMMEDIATE_REDIRECTS_MAX;
use crate::channels::{self, Class, SHORT_CALLS_INDEX};
use crate::error::TimeoutError;
use crate::liveness::Liveness;
use crate::shared::Shared;
use crate::transport::Channel;
use crate::{Error, appends, backoff, refresh};

/// If a server is silent for this long, a repeatable call is retried on the next server.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Which server is called.
#[derive(Clone, Debug)]
pub(crate) enum Target {
    /// Any server that responds.
    Any,
    /// The node with this id, or the node to which it redirects.
    Node(NodeId),
    /// Only the node with this id, because the request is about that node.
    Only(NodeId),
}

/// The description of a call.
#[derive(Debug)]
pub(crate) struct Call {
    /// Used in error messages: "create topic \"fees\"".
    pub(crate) action: String,
    pub(crate) target: Target,
    /// Whether the request may be sent again after an unknown outcome.
    pub(crate) is_repeatable: bool,
    /// The node of the latest attempt. It differs from the target after a redirect.
    node: watch::Sender<Option<NodeId>>,
}

/// The request of any method.
trait AnyRequest: Send + Sync {
    fn path(&self) -> &'static str;

    fn changes_nothing(&self) -> bool;

    /// Encodes the request. If the client's `timeout` is given, the request gets a slightly shorter
    /// timeout for the node.
    fn encode_request(&self, timeout: Option<Duration>) -> Bytes;

    /// Decodes the response, and returns it with the error that it carried.
    fn decode_response(&self, encoded: Bytes) -> Result<(AnyResponse, Option<v1::Error>), Status>;
}

/// The response to an [`AnyRequest`].
type AnyResponse = Box<dyn Any + Send>;

impl<Q: Rpc> AnyRequest for Q {
    fn path(&self) -> &'static str {
        Q::PATH
    }

    fn changes_nothing(&self) -> bool {
        self.is_read_only()
    }

    fn encode_request(&self, timeout: Option<Duration>) -> Bytes {
        match timeout {
            Some(timeout) => with_timeout(self.clone(), timeout).to_bytes(),
            None => self.to_bytes(),
        }
    }

    fn decode_response(&self, encoded: Bytes) -> Result<(AnyResponse, Option<v1::Error>), Status> {
        let mut response = Q::Response::from_bytes(encoded)?;
        let error = Q::error(&mut response).and_then(Option::take);
        Ok((Box::new(response), error))
    }
}

fn downcast_response<Q: Rpc>(response: AnyResponse) -> Q::Response {
    *response.downcast().expect("the request decoded its own response")
}

/// One attempt on one connection.
struct Attempt<'a> {
    channel: Channel,
    address: &'a str,
    class: Class,
    request: &'a dyn AnyRequest,
    timeouts: Timeouts,
}

/// When an attempt ends without a response.
#[derive(Clone, Copy)]
struct Timeouts {
    total: Duration,
    /// Ends the attempt earlier if the node is silent for this long. See [`Liveness`].
    silence: Option<Duration>,
    /// The time from which the timeout field of the request is derived. With `None`, the request
    /// is sent unchanged.
    stated: Option<Duration>,
}

impl Timeouts {
    const fn fixed(total: Duration) -> Self {
        Self { total, silence: None, stated: None }
    }
}

impl Shared {
    /// Calls any node, as [`Self::retry`] does. `action` describes the call in error messages.
    pub(crate) async fn call<Q: Rpc>(
        &self,
        action: impl Into<String>,
        request: Q,
    ) -> Result<Q::Response, Error> {
        let (response, _) = self.call_on(Target::Any, action, request).await?;
        Ok(response)
    }

    /// Like [`Self::call`], for a chosen node. Also returns the address that responded.
    pub(crate) async fn call_on<Q: Rpc>(
        &self,
        target: Target,
        action: impl Into<String>,
        request: Q,
    ) -> Result<(Q::Response, String), Error> {
        let call = Call::new(action.into(), target, request.is_repeatable());
        self.retry(&call, request).await
    }

    /// Retries the call until it succeeds, fails permanently, or the client's request timeout
    /// expires. Returns the response and the address of the server that sent it.
    ///
    /// During an upgrade, only some nodes may have the method. A call for any node then goes to
    /// one of them, and fails with `LEVEL_UNSUPPORTED` if there is none.
    pub(crate) async fn retry<Q: Rpc>(
        &self,
        call: &Call,
        request: Q,
    ) -> Result<(Q::Response, String), Error> {
        let (response, address) = self.retry_boxed(call, &request).await?;
        Ok((downcast_response::<Q>(response), address))
    }

    fn retry_boxed<'a>(
        &'a self,
        call: &'a Call,
        request: &'a dyn AnyRequest,
    ) -> BoxFuture<'a, Result<(AnyResponse, String), Error>> {
        Box::pin(self.retry_any(call, request))
    }

    async fn retry_any(
        &self,
        call: &Call,
        request: &dyn AnyRequest,
    ) -> Result<(AnyResponse, String), Error> {
        let started_at = Instant::now();
        let timeouts = self.timeouts(request, call.is_repeatable);
        let deadline = started_at + timeouts.total;
        let mut target = call.target.clone();
        let mut attempts = 0;
        let mut may_have_effect = false;
        let mut last: Option<Error> = None;
        let mut older = BTreeSet::new();

        loop {
            attempts += 1;
            target = self.known_or_any(target);
            let mut called = None;
            let attempt = async {
                let address = self.address_of(&target).await?;
                called = Some(address.clone());
                call.node.send_replace(self.view.load().node_at(&address));
                let time_left = deadline.saturating_duration_since(Instant::now());
                let stated = timeouts.stated.map(|stated| stated.min(time_left));
                let response = self.once_at_any(&address, request, Timeouts { stated, ..timeouts });
                Ok::<_, Error>((response.await?, address))
            };
            let Ok(result) = tokio::time::timeout_at(deadline, attempt).await else {
                let effect = if request.changes_nothing() && !may_have_effect {
                    Effect::None
                } else {
                    Effect::Unknown
                };
                return Err(call.timeout_error(started_at, attempts, effect, last));
            };
            let error = match result {
                Ok((response, address)) => return Ok((response, address)),
                Err(error) => error,
            };

            may_have_effect |= error.effect() == Effect::Unknown;
            // The rejection of a retry says nothing about the effect of the earlier attempts.
            let error = if may_have_effect { error.with_unknown_effect() } else { error };
            if self.is_final(&error) || (may_have_effect && !call.is_repeatable) {
                return Err(error);
            }

            // "Unimplemented" normally means that the node runs an older release. That cannot be
            // assumed for `Target::Node`, a coordinator or a leader: no metadata request has just
            // reached the address, so the response may come from a proxy that has no route yet.
            // That call is retried as usual.
            let is_unimplemented =
                error.is_unimplemented() && !matches!(call.target, Target::Node(_));
            let pause = match error.retry() {
                _ if is_unimplemented && called.is_some() => {
                    older.extend(called);
                    let is_redirected = last.is_some_and(|it| matches!(it.retry(), Retry::At(_)));
                    let may_move = matches!(call.target, Target::Any) && !is_redirected;
                    let other = self.live_node_except(&older).filter(|_| may_move);
                    target = Target::Node(other.ok_or_else(|| call.unsupported(&older))?);
                    backoff::pause(attempts, Duration::ZERO)
                }
                Retry::Never => return Err(error),
                Retry::At(_) if matches!(call.target, Target::Only(_)) => return Err(error),
                Retry::At(node) => {
                    target = self.follow_redirect(&call.target, node);
                    if attempts <= IMMEDIATE_REDIRECTS_MAX {
                        Duration::ZERO
                    } else {
                        backoff::pause(attempts - IMMEDIATE_REDIRECTS_MAX, Duration::ZERO)
                    }
                }
                Retry::After(pause) => {
                    target = match call.target {
                        // The node does not respond, so try any other node. That node can redirect
                        // the call.
                        Target::Node(_) if error.code().is_none() => Target::Any,
                        Target::Any | Target::Node(_) | Target::Only(_) => call.target.clone(),
                    };
                    backoff::pause(attempts, pause)
                }
            };

            if Instant::now() + pause >= started_at + self.settings.request_timeout {
                let effect = if may_have_effect { Effect::Unknown } else { Effect::None };
                return Err(call.timeout_error(started_at, attempts, effect, Some(error)));
            }
            last = Some(error);
            tokio::time::sleep(pause).await;
        }
    }

    /// Whether an error ends a call or a read, although the node allows a retry.
    pub(crate) fn is_final(&self, error: &Error) -> bool {
        // A retry would repeat the stale epoch.
        let is_stale = error.code() == Some(ErrorCode::StaleMemberEpoch);
        let is_archive_outage = error.code() == Some(ErrorCode::ArchiveUnavailable);
        is_stale || (is_archive_outage && !self.settings.retries_archive)
    }

    /// Makes one attempt.
    pub(crate) async fn once<Q: Rpc>(
        &self,
        target: Target,
        request: Q,
    ) -> Result<(Q::Response, String), Error> {
        let address = self.address_of(&target).await?;
        let timeouts = self.timeouts(&request, request.is_repeatable());
        let response = self.once_at_any(&address, &request, timeouts).await?;
        Ok((downcast_response::<Q>(response), address))
    }

    /// Makes one attempt, which fails if the node is silent for `silence_max`. The time to find the
    /// node and to connect counts as silence.
    pub(crate) async fn once_unless_silent<Q: Rpc>(
        &self,
        target: Target,
        silence_max: Duration,
        request: Q,
    ) -> Result<(Q::Response, String), Error> {
        let started_at = Instant::now();
        let class = Class::Control;
        let connecting = Box::pin(async {
            let address = self.address_of(&target).await?;
            let channel = self.channel(&address, class, SHORT_CALLS_INDEX).await?;
            Ok::<_, Error>((channel, address))
        });
        let Ok(connection) = tokio::time::timeout(silence_max, connecting).await else {
            return Err(Error::stream_ended("call", "the cluster", "no response received"));
        };
        let (channel, address) = connection?;

        let silence = Some(silence_max.saturating_sub(started_at.elapsed()));
        let timeouts = Timeouts { silence, ..self.timeouts(&request, true) };
        let attempt = Attempt { channel, address: &address, class, request: &request, timeouts };
        let response = self.send(attempt).await?;
        Ok((downcast_response::<Q>(response), address))
    }

    /// Makes one attempt on the node at an address.
    pub(crate) async fn once_at<Q: Rpc>(
        &self,
        address: &str,
        timeout: Duration,
        request: Q,
    ) -> Result<Q::Response, Error> {
        let timeouts = Timeouts::fixed(timeout);
        self.once_at_any(address, &request, timeouts).await.map(downcast_response::<Q>)
    }

    fn once_at_any<'a>(
        &'a self,
        address: &'a str,
        request: &'a dyn AnyRequest,
        timeouts: Timeouts,
    ) -> BoxFuture<'a, Result<AnyResponse, Error>> {
        Box::pin(async move {
            let class = Class::Control;
            let channel = self.channel(address, class, SHORT_CALLS_INDEX).await?;
            self.send(Attempt { channel, address, class, request, timeouts }).await
        })
    }

    /// Makes one attempt on the connection for a class of traffic.
    pub(crate) async fn once_on<Q: Rpc>(
        &self,
        class: Class,
        node: NodeId,
        request: Q,
    ) -> Result<Q::Response, Error> {
        let (channel, address) = self.connect(node, class, SHORT_CALLS_INDEX).await?;
        let timeouts = self.timeouts(&request, true);
        let attempt = Attempt { channel, address: &address, class, request: &request, timeouts };
        self.send(attempt).await.map(downcast_response::<Q>)
    }

    /// Makes one attempt of a call in which the node waits for up to `wait_ms`.
    pub(crate) async fn long_poll<Q: Rpc>(
        &self,
        node: NodeId,
        wait_ms: u32,
        request: Q,
    ) -> Result<Q::Response, Error> {
        let (channel, address, _slot) = self.reserve(node, Class::LongPoll).await?;
        let timeout = Duration::from_millis(wait_ms.into()) + self.repeatable_timeout();
        let attempt = Attempt {
            channel,
            address: &address,
            class: Class::LongPoll,
            request: &request,
            timeouts: Timeouts::fixed(timeout),
        };
        self.send(attempt).await.map(downcast_response::<Q>)
    }

    async fn send(&self, attempt: Attempt<'_>) -> Result<AnyResponse, Error> {
        let Attempt { channel, address, class, request, timeouts } = attempt;
        let encoded = request.encode_request(timeouts.stated);
        let result = exchange(channel.clone(), request.path(), encoded, timeouts).await;

        match result.and_then(|encoded| request.decode_response(encoded)) {
            Ok((response, error)) => {
                self.view.mark_responsive(address);
                // A commit proves as much as a probe, which must wait if calls fill the connection.
                if error.is_none() && !request.changes_nothing() {
                    channel.probes.record_alive();
                }
                match error {
                    None => Ok(response),
                    Some(error) => Err(Error::from_proto(error, address)),
                }
            }
            Err(status) => {
                let error = Error::from_status(&status, "call", address);
                if !error.is_above_rate() {
                    self.channels.forget(address, class);
                }
                if matches!(error, Error::Transport(_)) {
                    self.view.mark_unresponsive(address);
                }
                Err(error)
            }
        }
    }

    /// The timeouts of one attempt. A repetition would wait for a commit of its own, so a node that
    /// is alive gets the whole time of the call.
    fn timeouts(&self, request: &dyn AnyRequest, may_abandon: bool) -> Timeouts {
        let is_read = request.changes_nothing();
        let total =
            if is_read { self.settings.request_timeout } else { self.settings.commit_timeout() };
        let silence = (may_abandon && SILENCE_MAX < total).then_some(SILENCE_MAX);
        // A node that cannot serve a read reports that early, because another node may be able to.
        let stated = if is_read && may_abandon { self.repeatable_timeout() } else { total };
        Timeouts { total, silence, stated: Some(stated) }
    }

    /// The time that a node gets for a request that waits for no commit.
    pub(crate) fn repeatable_timeout(&self) -> Duration {
        self.settings.request_timeout.min(SILENCE_MAX)
    }

    /// The target after a server redirected the call to another node. If that node's address is not
    /// known yet, the redirect waits for the next metadata refresh.
    fn follow_redirect(&self, original_target: &Target, node: NodeId) -> Target {
        if self.view.load().nodes.contains_key(&node) {
            return Target::Node(node);
        }
        self.want_refresh();
        original_target.clone()
    }

    /// A cached leader or coordinator may have been removed. Any node can redirect the call.
    fn known_or_any(&self, target: Target) -> Target {
        match target {
            Target::Node(node) if !self.view.load().nodes.contains_key(&node) => Target::Any,
            Target::Any | Target::Node(_) | Target::Only(_) => target,
        }
    }

    /// A live node whose address is not in `addresses`.
    fn live_node_except(&self, addresses: &BTreeSet<String>) -> Option<NodeId> {
        // The chosen node may have died since the last refresh, so update the view for the next
        // attempt.
        self.want_refresh();
        let view = self.view.load();
        view.live_nodes()
            .find(|node| view.nodes.get(node).is_some_and(|it| !addresses.contains(it)))
    }

    pub(crate) async fn address_of(&self, target: &Target) -> Result<String, Error> {
        match target {
            // A request that changes something is not retried if its outcome is unknown, so pick a
            // node that is known to respond.
            Target::Any => {
                let (address, _) = refresh::from_any_node(self, Vec::new()).await?;
                Ok(address)
            }
            Target::Node(node) | Target::Only(node) => {
                self.view.load().nodes.get(node).cloned().ok_or_else(|| {
                    Error::invalid(format!("node {node} is not known in this cluster"))
                })
            }
        }
    }
}

impl Call {
    pub(crate) fn new(action: String, target: Target, is_repeatable: bool) -> Self {
        Self { action, target, is_repeatable, node: <_>::default() }
    }

    /// The node of the latest attempt, if there was one.
    pub(crate) fn node(&self) -> Option<NodeId> {
        *self.node.borrow()
    }

    /// Resolves when an attempt goes to a node other than `node`.
    pub(crate) async fn moved_from(&self, node: NodeId) {
        let mut latest = self.node.subscribe();
        latest.wait_for(|it| *it != Some(node)).await.expect("the call has the sender");
    }

    /// The error for a method that the nodes at these addresses do not have.
    fn unsupported(&self, addresses: &BTreeSet<String>) -> Error {
        let addresses = Vec::from_iter(addresses.iter().map(String::as_str)).join(", ");
        let message = format!(
            "{}: the release that runs at {addresses} is too old for this request: upgrade the \
             nodes, then run `quipu cluster upgrade finalize`",
            self.action
        );
        Error::local(ErrorCode::LevelUnsupported, message)
    }

    fn timeout_error(
        &self,
        started_at: Instant,
        attempts: u32,
        effect: Effect,
        last: Option<Error>,
    ) -> Error {
        let action = self.action.clone();
        Error::timeout(TimeoutError {
            action,
            waited: started_at.elapsed(),
            attempts,
            effect,
            last,
        })
    }
}

/// Sends an encoded request, and waits for the encoded response.
fn exchange(
    channel: Channel,
    path: &'static str,
    request: Bytes,
    timeouts: Timeouts,
) -> BoxFuture<'static, Result<Bytes, Status>> {
    Box::pin(async move {
        let liveness = Liveness::new();
        let call = if path == v1::AppendStreamRequest::PATH {
            appends::send(channel.clone(), request).boxed()
        } else {
            channels::send_bytes(liveness.observe(channel.clone()), path, request)
        };
        let lost = async {
            match timeouts.silence {
                Some(silence_max) => liveness.lost(channel, silence_max).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            result = call => result,
            _ = tokio::time::timeout(timeouts.total, lost) => {
                Err(Status::deadline_exceeded("no response received"))
            }
        }
    })
}

/// Sets the node's timeout, unless the request already has one. It is a tenth shorter than the
/// client's, so that the node's reason for a failure reaches the caller.
fn with_timeout<Q: Rpc>(mut request: Q, timeout: Duration) -> Q {
    if let Some(field) = request.timeout_ms().filter(|ms| **ms == 0) {
        *field = u32::try_from(timeout.as_millis() * 9 / 10).unwrap_or(u32::MAX).max(1);
    }
    request
}
