//! One stream of requests to one node. Its responses are delivered as events.
//!
//! A link is opened in the background and is dead after its first failure. Its owner then opens
//! another with a new generation, so that late events from the old link can be recognized.

use std::fmt::Debug;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use quipu_proto::v1;
use quipu_types::NodeId;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use crate::channels::{Class, groups_service, log_service};
use crate::shared::Shared;
use crate::tasks::{Task, spawn_owned};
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

    fn open(
        channel: Channel,
        requests: ReceiverStream<Self::Request>,
    ) -> impl Future<Output = Result<Streaming<Self::Response>, Status>> + Send;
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
        requests: ReceiverStream<Self::Request>,
    ) -> Result<Streaming<Self::Response>, Status> {
        Ok(log_service(channel).produce(requests).await?.into_inner())
    }
}

impl Protocol for Fetch {
    type Request = v1::FetchRequest;
    type Response = v1::FetchResponse;
    const CLASS: Class = Class::Fetch;
    const ACTION: &'static str = "fetch from";

    async fn open(
        channel: Channel,
        requests: ReceiverStream<Self::Request>,
    ) -> Result<Streaming<Self::Response>, Status> {
        Ok(log_service(channel).fetch(requests).await?.into_inner())
    }
}

impl Protocol for Join {
    type Request = v1::JoinRequest;
    type Response = v1::JoinResponse;
    const CLASS: Class = Class::Control;
    const ACTION: &'static str = "join a group at";

    async fn open(
        channel: Channel,
        requests: ReceiverStream<Self::Request>,
    ) -> Result<Streaming<Self::Response>, Status> {
        Ok(groups_service(channel).join(requests).await?.into_inner())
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
    /// The link is dead. `has_sent` is false when no request can have reached the node.
    Down {
        link: LinkId,
        error: Error,
        has_sent: bool,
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
    _task: Task,
}

impl<P: Protocol> Link<P> {
    /// Starts to connect.
    pub(crate) fn open(
        client: Arc<Shared>,
        id: LinkId,
        events: mpsc::Sender<LinkEvent<P::Response>>,
    ) -> Self {
        let (requests, waiting) = mpsc::channel(LINK_REQUESTS_MAX);
        let task = spawn_owned(async move {
            let down = run::<P>(&client, id, waiting, &events).await;
            // The owner may already have been dropped.
            let _ = events.send(down).await;
        });
        Self { id, requests: Some(requests), _task: task }
    }

    /// Queues a request. Returns the request if the link is full or dead.
    pub(crate) fn send(&self, request: P::Request) -> Result<(), P::Request> {
        let Some(requests) = &self.requests else { return Err(request) };
        requests.try_send(request).map_err(|error| match error {
            mpsc::error::TrySendError::Full(request)
            | mpsc::error::TrySendError::Closed(request) => request,
        })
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
        let _ = self.link.as_ref().map(|link| link.send(request));
    }

    /// A response arrived: resets the backoff.
    pub(crate) fn succeeded(&mut self) {
        self.failures = 0;
    }

    /// Closes the link and starts the backoff.
    pub(crate) fn failed(&mut self, now: Duration) {
        self.link = None;
        self.failures += 1;
        self.not_before = now + backoff::pause(self.failures, Duration::ZERO);
    }
}

/// Drops the connection to a node that does not respond; returns the error for its requests.
pub(crate) fn abandon<P: Protocol>(client: &Shared, node: NodeId, waited: Duration) -> Error {
    let address = client.view.load().nodes.get(&node).cloned().unwrap_or_default();
    client.channels.forget(&address, P::CLASS);
    let why = format!("node {node} did not respond for {:.1} s", waited.as_secs_f64());
    Error::stream_ended(P::ACTION, &address, &why)
}

async fn run<P: Protocol>(
    client: &Shared,
    link: LinkId,
    requests: mpsc::Receiver<P::Request>,
    events: &mpsc::Sender<LinkEvent<P::Response>>,
) -> LinkEvent<P::Response> {
    let (channel, address) = match client.connect(link.node, P::CLASS).await {
        Ok(connected) => connected,
        Err(error) => return LinkEvent::Down { link, error, has_sent: false, is_orderly: false },
    };
    let ended = match P::open(channel, ReceiverStream::new(requests)).await {
        Ok(responses) => pass_on::<P>(link, &address, responses, events).await,
        Err(status) => Err(Error::from_status(&status, P::ACTION, &address)),
    };
    let is_orderly = ended.is_ok();
    let orderly = || Error::stream_ended(P::ACTION, &address, "the server ended the stream");
    let error = ended.err().unwrap_or_else(orderly);
    client.channels.forget(&address, P::CLASS);
    // A node checks the credentials before it reads the first request.
    LinkEvent::Down { link, has_sent: !error.is_denied(), error, is_orderly }
}

async fn pass_on<P: Protocol>(
    link: LinkId,
    address: &str,
    mut responses: Streaming<P::Response>,
    events: &mpsc::Sender<LinkEvent<P::Response>>,
) -> Result<(), Error> {
    let shared: Arc<str> = address.into();
    loop {
        match responses.message().await {
            Ok(Some(response)) => {
                let event = LinkEvent::Response { link, address: shared.clone(), response };
                if events.send(event).await.is_err() {
                    return Err(Error::Closed);
                }
            }
            Ok(None) => return Ok(()),
            Err(status) => return Err(Error::from_status(&status, P::ACTION, address)),
        }
    }
}
