//! One stream of requests to one node. Its responses are delivered as events.
//!
//! A link is opened in the background and is dead after its first failure. Its owner then opens
//! another with a new generation, so that late events from the old link can be recognized.
//!
//! Before its token expires, a link of `Produce` or `Fetch` stops sending, waits for the responses of
//! its stream, and continues on a stream with the new token. Its owner does not notice that. The two
//! streams never overlap, so requests keep their order and none is sent twice.

use std::fmt::Debug;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::Fuse;
use futures::{FutureExt, Stream};
use quipu_proto::v1;
use quipu_types::{Effect, ErrorCode, NodeId};
use tokio::sync::{Mutex, Notify, OwnedMutexGuard, mpsc, oneshot};
use tonic::{Response, Status, Streaming};

use crate::channels::{Class, groups_service, log_service};
use crate::liveness::{Liveness, PROBE_INTERVAL};
use crate::shared::Shared;
use crate::tasks::{Task, spawn_on, spawn_owned};
use crate::token::Renewal;
use crate::transport::Channel;
use crate::{Error, backoff};

/// Number of requests that a link can queue before they are written to its stream. The owner of a
/// link keeps fewer requests than this in flight.
pub(crate) const LINK_REQUESTS_MAX: usize = 32;

/// A streaming RPC that runs over a link.
pub(crate) trait Protocol: Send + 'static {
    type Request: Debug + Send + 'static;
    type Response: Send + 'static;
    const CLASS: Class;
    /// Used in error messages: "produce to".
    const ACTION: &'static str;
    /// Whether a request depends on the earlier requests of its stream. The owner must then replace
    /// the link after [`LinkEvent::Expiring`].
    const HAS_STATE: bool = false;
    /// Whether the stream must work while the application blocks its threads.
    const IS_IN_BACKGROUND: bool = false;

    fn open(
        channel: Channel,
        requests: Requests<Self::Request>,
    ) -> impl Future<Output = Result<Response<Streaming<Self::Response>>, Status>> + Send;
}

/// The requests of one stream: those of the link's queue, until the stream is told to stop.
pub(crate) struct Requests<R> {
    queue: OwnedMutexGuard<mpsc::Receiver<R>>,
    stop: Fuse<oneshot::Receiver<()>>,
}

impl<R> Stream for Requests<R> {
    type Item = R;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<R>> {
        if self.stop.poll_unpin(context) == Poll::Ready(Ok(())) {
            return Poll::Ready(None);
        }
        self.queue.poll_recv(context)
    }
}

/// `Log.Produce`.
#[derive(Debug, Default)]
pub(crate) struct Produce;

/// `Log.Fetch`.
#[derive(Debug, Default)]
pub(crate) struct Fetch;

/// `Groups.Join`.
#[derive(Debug)]
pub(crate) struct Join;

impl Protocol for Produce {
    type Request = v1::ProduceRequest;
    type Response = v1::ProduceResponse;
    const CLASS: Class = Class::Produce;
    const ACTION: &'static str = "produce to";

    async fn open(
        channel: Channel,
        requests: Requests<Self::Request>,
    ) -> Result<Response<Streaming<Self::Response>>, Status> {
        log_service(channel).produce(requests).await
    }
}

impl Protocol for Fetch {
    type Request = v1::FetchRequest;
    type Response = v1::FetchResponse;
    const CLASS: Class = Class::Fetch;
    const ACTION: &'static str = "fetch from";

    async fn open(
        channel: Channel,
        requests: Requests<Self::Request>,
    ) -> Result<Response<Streaming<Self::Response>>, Status> {
        log_service(channel).fetch(requests).await
    }
}

impl Protocol for Join {
    type Request = v1::JoinRequest;
    type Response = v1::JoinResponse;
    const CLASS: Class = Class::Control;
    const ACTION: &'static str = "join a group at";
    const HAS_STATE: bool = true;
    const IS_IN_BACKGROUND: bool = true;

    async fn open(
        channel: Channel,
        requests: Requests<Self::Request>,
    ) -> Result<Response<Streaming<Self::Response>>, Status> {
        groups_service(channel).join(requests).await
    }
}

/// Identifies the link to which an event belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LinkId {
    pub(crate) node: NodeId,
    pub(crate) generation: u64,
}

/// An event that a link reports to its owner.
#[derive(Debug)]
pub(crate) enum LinkEvent<A> {
    Response {
        link: LinkId,
        address: Arc<str>,
        response: A,
    },
    /// The client has a newer token than the link. Only for a protocol with [`Protocol::HAS_STATE`].
    Expiring {
        link: LinkId,
    },
    /// The link is dead.
    Down {
        link: LinkId,
        error: Error,
        /// The effect of the requests that have no response.
        effect: Effect,
        /// Whether the server ended the stream without an error status.
        is_orderly: bool,
    },
}

/// The owner's handle. Dropping it closes the stream.
#[derive(Debug)]
pub(crate) struct Link<P: Protocol> {
    pub(crate) id: LinkId,
    /// `None` once the owner has finished sending.
    requests: Option<mpsc::Sender<P::Request>>,
    prober: Arc<Prober>,
    _task: Task,
}

/// Probes the node of a link when the owner requests it.
#[derive(Debug)]
struct Prober {
    liveness: Liveness,
    requested: Notify,
    is_connected: AtomicBool,
}

impl Prober {
    async fn run(&self, channel: Channel) -> ! {
        loop {
            self.requested.notified().await;
            self.liveness.probe(channel.clone()).await;
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    }
}

impl<P: Protocol> Link<P> {
    /// Starts to connect.
    pub(crate) fn open(
        client: Arc<Shared>,
        id: LinkId,
        events: mpsc::Sender<LinkEvent<P::Response>>,
    ) -> Self {
        let (requests, request_receiver) = mpsc::channel(LINK_REQUESTS_MAX);
        let runtime = if P::IS_IN_BACKGROUND { client.channels.background() } else { None };
        let prober = Arc::new(Prober {
            liveness: Liveness::new(),
            requested: Notify::new(),
            is_connected: AtomicBool::new(false),
        });
        let task_prober = Arc::clone(&prober);
        let running = async move {
            let down = run::<P>(&client, id, request_receiver, &events, &task_prober).await;
            // The owner may already have been dropped.
            let _ = events.send(down).await;
        };

        let task = match runtime {
            Some(runtime) => spawn_on(runtime, running),
            None => spawn_owned(running),
        };
        Self { id, requests: Some(requests), prober, _task: task }
    }

    /// The time since a part of a response arrived, or the node responded to a probe.
    pub(crate) fn silent_for(&self) -> Duration {
        self.prober.liveness.silent_for()
    }

    /// Requests a probe of the node.
    pub(crate) fn probe(&self) {
        self.prober.requested.notify_one();
    }

    /// Queues a request. Returns the request if the link is full or dead.
    pub(crate) fn send(&self, request: P::Request) -> Result<(), P::Request> {
        let Some(requests) = &self.requests else { return Err(request) };
        requests.try_send(request).map_err(|error| match error {
            mpsc::error::TrySendError::Full(request)
            | mpsc::error::TrySendError::Closed(request) => request,
        })
    }

    /// A weak sender for the link's requests. Unlike the link's own sender, it does not keep the
    /// stream open. `None` after [`Self::finish`].
    pub(crate) fn queue(&self) -> Option<mpsc::WeakSender<P::Request>> {
        self.requests.as_ref().map(mpsc::Sender::downgrade)
    }

    /// Finishes sending. Queued requests are still sent, and responses are still received.
    pub(crate) fn finish(&mut self) {
        self.requests = None;
    }
}

/// The link to one node, reopened with backoff after it fails. Times are measured from an arbitrary
/// fixed instant.
#[derive(Debug, Default)]
pub(crate) struct NodeLink<P: Protocol> {
    link: Option<Link<P>>,
    generation: u64,
    /// Number of streams that broke since the last response.
    failures: u32,
    not_before: Duration,
}

impl<P: Protocol> NodeLink<P> {
    /// The open link, if there is one.
    pub(crate) fn id(&self) -> Option<LinkId> {
        self.link.as_ref().map(|link| link.id)
    }

    /// Whether the link still waits for its connection, and so has sent nothing.
    pub(crate) fn is_connecting(&self) -> bool {
        self.link.as_ref().is_some_and(|link| !link.prober.is_connected.load(Ordering::Relaxed))
    }

    /// See [`Link::silent_for`].
    pub(crate) fn silent_for(&self) -> Duration {
        self.link.as_ref().map_or(Duration::MAX, Link::silent_for)
    }

    /// Opens a link unless one is open. During the backoff, returns the time at which the backoff
    /// ends.
    pub(crate) fn open(
        &mut self,
        client: &Arc<Shared>,
        node: NodeId,
        events: &mpsc::Sender<LinkEvent<P::Response>>,
        now: Duration,
    ) -> Result<LinkId, Duration> {
        if let Some(id) = self.id() {
            return Ok(id);
        }
        if now < self.not_before {
            return Err(self.not_before);
        }

        self.generation += 1;
        let id = LinkId { node, generation: self.generation };
        self.link = Some(Link::open(client.clone(), id, events.clone()));
        Ok(id)
    }

    /// Queues a request. A dead link drops it: the owner retries after [`LinkEvent::Down`].
    pub(crate) fn send(&self, request: P::Request) {
        if let Some(link) = &self.link {
            let _ = link.send(request);
        }
    }

    /// A response arrived: resets the backoff.
    pub(crate) fn record_success(&mut self) {
        self.failures = 0;
    }

    /// Closes the link and starts the backoff, which is at least the pause of a throttled client.
    pub(crate) fn close_and_back_off(&mut self, now: Duration, error: &Error) {
        self.link = None;
        self.failures += 1;
        self.not_before =
            now + backoff::pause(self.failures, error.throttle_pause().unwrap_or_default());
    }
}

/// Drops the connection to a node that does not respond; returns the error for its requests.
pub(crate) fn abandon<P: Protocol>(client: &Shared, node: NodeId, waited: Duration) -> Error {
    let address = client.view.load().nodes.get(&node).cloned().unwrap_or_default();
    client.channels.forget(&address, P::CLASS);
    let why = format!("node {node} did not respond for {:.1} s", waited.as_secs_f64());
    Error::stream_ended(P::ACTION, &address, &why)
}

/// Runs the streams of a link, one after the other, and returns its [`LinkEvent::Down`].
async fn run<P: Protocol>(
    client: &Shared,
    link: LinkId,
    requests: mpsc::Receiver<P::Request>,
    events: &mpsc::Sender<LinkEvent<P::Response>>,
    prober: &Prober,
) -> LinkEvent<P::Response> {
    let (channel, address, _slot) = match client.reserve(link.node, P::CLASS).await {
        Ok(connection) => connection,
        Err(error) => {
            return LinkEvent::Down { link, error, effect: Effect::None, is_orderly: false };
        }
    };

    prober.is_connected.store(true, Ordering::Relaxed);
    let observed = prober.liveness.observe(channel.clone());
    let queue = Arc::new(Mutex::new(requests));
    let mut is_expiring;
    let result = loop {
        is_expiring = false;
        let (stop, stopped) = oneshot::channel();
        // Wait until the previous stream, if any, has stopped taking requests from the queue.
        let queue = Arc::clone(&queue).lock_owned().await;
        let response =
            match P::open(observed.clone(), Requests { queue, stop: stopped.fuse() }).await {
                Ok(response) => response,
                Err(status) => break Err(Error::from_status(&status, P::ACTION, &address)),
            };

        let renewal = response.extensions().get::<Renewal>().cloned();
        let renewing = async {
            if let Some(renewal) = renewal {
                renewal.ready().await;
                is_expiring = true;
                // Ignore a failed send: it means that the link is about to end anyway.
                if P::HAS_STATE {
                    let _ = events.send(LinkEvent::Expiring { link }).await;
                } else {
                    let _ = stop.send(());
                }
            }
            std::future::pending().await
        };
        let result = tokio::select! {
            biased;
            result = forward::<P>(link, &address, response.into_inner(), events) => result,
            never = renewing => never,
            never = Box::pin(prober.run(channel.clone())) => match never {},
        };

        if result.is_err() || !is_expiring || P::HAS_STATE {
            break result;
        }
    };

    let is_orderly = result.is_ok();
    let error = match result {
        Ok(()) => Error::stream_ended(P::ACTION, &address, "the server ended the stream"),
        Err(error) => error,
    };
    let is_connection_usable = (is_orderly && is_expiring) || error.is_above_rate();
    if !is_connection_usable {
        client.channels.forget(&address, P::CLASS);
    }

    // A node checks the credential before it reads the first request. If the credential ends later,
    // or a quota ends the stream, the node first responds to all requests that it has read.
    let is_rejection = error.is_denied()
        || error.throttle_pause().is_some()
        || matches!(error.code(), Some(ErrorCode::Unauthenticated | ErrorCode::CredentialExpired));
    let effect = if is_rejection { Effect::None } else { Effect::Unknown };
    LinkEvent::Down { link, error, effect, is_orderly }
}

async fn forward<P: Protocol>(
    link: LinkId,
    address: &str,
    mut responses: Streaming<P::Response>,
    events: &mpsc::Sender<LinkEvent<P::Response>>,
) -> Result<(), Error> {
    let shared_address: Arc<str> = address.into();
    loop {
        match responses.message().await {
            Ok(Some(response)) => {
                let event = LinkEvent::Response { link, address: shared_address.clone(), response };
                if events.send(event).await.is_err() {
                    return Err(Error::Closed);
                }
            }
            Ok(None) => return Ok(()),
            Err(status) => return Err(Error::from_status(&status, P::ACTION, address)),
        }
    }
}
