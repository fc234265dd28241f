//! The network between one client and the nodes: connections that are slow, stall, or break.
//!
//! It carries HTTP frames, so everything above HTTP/2 is the real code. As with TCP, a connection
//! keeps the order of each direction, and a reset arrives after the frames that were sent before
//! it.

use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use http_body_util::{BodyExt, StreamBody};
use parking_lot::{Mutex, MutexGuard};
use quipu_client::Client;
use quipu_client::transport::{Channel, Transport};
use quipu_runtime::Rng;
use quipu_types::NodeId;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};

use super::broker_env::client_address;
use super::client_env::ClientEnv;
use super::tap;
use crate::commands::one_in;
use crate::l1::life::Life;

/// Maximum messages in flight in one direction.
const IN_FLIGHT_MAX: usize = 256;
/// Maximum normal delay of a message.
const DELAY_US: u64 = 4_000;
/// One message in this many takes much longer, as during a network partition, and delays all
/// messages that follow it.
const STALL_ONE_IN: u64 = 800;
const STALL_MS: u64 = 7_000;
/// One frame in this many breaks its connection.
const BREAK_ONE_IN: u64 = 800;
/// The timeout of a call with all its retries.
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);
const CONNECT_PAUSE: Duration = Duration::from_millis(200);

/// One client's access to the network. Clones share it.
#[derive(Clone)]
pub(super) struct Network {
    env: ClientEnv,
    state: Arc<Mutex<State>>,
    /// Cancelling this token breaks all connections.
    closed: CancellationToken,
}

struct State {
    rng: Rng,
    /// No frame that is sent during a cut arrives before this time.
    cut_until: Instant,
}

impl Network {
    pub(super) fn new(env: &ClientEnv, rng: &mut Rng) -> Self {
        let state = State { rng: Rng::seeded(rng.next_u64()), cut_until: Instant::now() };
        Self {
            env: env.clone(),
            state: Arc::new(Mutex::new(state)),
            closed: CancellationToken::new(),
        }
    }

    /// Connects a client; retries until a node responds.
    pub(super) async fn client(&self) -> Client {
        let addresses: Vec<String> = self.env.cluster_env.nodes().map(client_address).collect();
        let builder = Client::builder(&addresses.join(",")).request_timeout(TIMEOUT);
        loop {
            match builder.clone().transport(self.clone()).connect().await {
                Ok(client) => return client,
                Err(_) => sleep(CONNECT_PAUSE).await,
            }
        }
    }

    /// Cuts the client off for `duration`. Every frame that is sent in that time is delayed until
    /// the cut ends.
    pub(super) fn cut(&self, duration: Duration) {
        self.state().cut_until = Instant::now() + duration;
    }

    /// Closes the client's connections after its process has ended. Frames that a cut is delaying
    /// still arrive first.
    pub(super) fn close(self) {
        let at = self.state().cut_until.max(Instant::now()) + Duration::from_millis(50);
        self.env.cluster_env.spawn("close", async move {
            sleep_until(at).await;
            self.closed.cancel();
        });
    }

    /// Opens a connection to a node.
    pub(super) async fn dial(self, node: NodeId) -> io::Result<Channel> {
        sleep_until(self.arrival()).await;
        let process = self.env.host(node).process().filter(|process| process.routes().is_some());
        let life = process.ok_or(io::ErrorKind::ConnectionRefused)?.life().clone();
        let last = Arc::new(Mutex::new([Instant::now(); 2]));
        let connection =
            Connection { life, last, broken: self.closed.child_token(), network: self };
        Ok(Channel::new(move |request| connection.clone().call(request).boxed()))
    }

    /// The arrival time of a frame that is sent now, if no other frame is ahead of it.
    fn arrival(&self) -> Instant {
        let State { rng, cut_until } = &mut *self.state();
        let stall = if one_in(rng, STALL_ONE_IN) { rng.below(STALL_MS) } else { 0 };
        let delay = Duration::from_micros(rng.below(DELAY_US)) + Duration::from_millis(stall);
        Instant::now().max(*cut_until) + delay
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl Transport for Network {
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Channel>> {
        let node = self.env.cluster_env.nodes().find(|node| client_address(*node) == address);
        self.clone().dial(node.expect("clients know only the nodes' addresses")).boxed()
    }
}

impl fmt::Debug for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Network")
    }
}

#[derive(Clone, Copy)]
enum To {
    Node,
    Client,
}

/// A connection to one incarnation of a node's process. Clones share it.
#[derive(Clone)]
struct Connection {
    network: Network,
    life: Life,
    /// When the last frame of each direction arrives.
    last: Arc<Mutex<[Instant; 2]>>,
    broken: CancellationToken,
}

impl Connection {
    /// Makes a call. Dropping the future, or the response's body, resets the call.
    async fn call(self, request: Request<Body>) -> Result<Response<Body>, Status> {
        let (mut respond, response) = oneshot::channel();
        let arrival = self.send(To::Node);
        let request = request.map(|body| self.carry(body, To::Node, To::Client));
        let own = self.clone();
        self.spawn(async move {
            own.receive(arrival).await;
            let env = &own.network.env;
            let process = env.host(own.life.node()).process();
            let Some(routes) = process.and_then(|process| process.routes()) else { return };
            let response = tokio::select! {
                biased;
                response = tap::serve(env, routes, request) => response,
                () = own.reset(respond.closed(), To::Node) => return,
            };
            let arrival = own.send(To::Client);
            let response = response.map(|body| own.carry(body, To::Client, To::Node));
            own.receive(arrival).await;
            // A client that dropped the call needs no response.
            let _ = respond.send(response);
        });
        self.unless_broken(response).await.and_then(Result::ok).ok_or_else(connection_reset)
    }

    /// Transmits a body and returns it as the other end receives it.
    fn carry(&self, mut body: Body, to: To, back: To) -> Body {
        let (sender, frames) = mpsc::channel(IN_FLIGHT_MAX);
        let own = self.clone();
        self.spawn(async move {
            let sending = async {
                while let Some(Ok(frame)) = body.frame().await {
                    // Sending fails if the receiver has dropped the body. Such frames are discarded
                    // until the receiver's reset arrives.
                    let _ = sender.send((own.send(to), frame)).await;
                }
            };
            tokio::select! {
                biased;
                () = sending => {}
                () = own.reset(sender.closed(), back) => {}
            }
        });
        let arriving = stream::unfold(Some((self.clone(), frames)), |state| async move {
            let (own, mut frames) = state?;
            let next = own.unless_broken(async {
                let (arrival, frame) = frames.recv().await?;
                own.receive(arrival).await;
                Some(frame)
            });
            match next.await {
                Some(frame) => Some((Ok(frame?), Some((own, frames)))),
                None => Some((Err(connection_reset()), None)),
            }
        });
        Body::new(StreamBody::new(arriving.fuse().boxed()))
    }

    /// Sends a frame and returns its arrival time.
    fn send(&self, to: To) -> Instant {
        if one_in(&mut self.network.state().rng, BREAK_ONE_IN) {
            self.broken.cancel();
        }
        let last = &mut self.last.lock()[to as usize];
        *last = self.network.arrival().max(*last);
        *last
    }

    /// Waits until a frame has arrived. No frame is delivered while the node's machine is paused.
    async fn receive(&self, arrival: Instant) {
        sleep_until(arrival).await;
        self.network.env.host(self.life.node()).pace.moving().await;
    }

    /// Waits until `dropped` resolves, which means that one end has dropped the call, and then
    /// until that end's reset has arrived at the other end.
    async fn reset(&self, dropped: impl Future<Output = ()>, to: To) {
        dropped.await;
        self.receive(self.send(to)).await;
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let (own, task) = (self.clone(), Box::pin(task));
        self.network
            .env
            .cluster_env
            .spawn("call", async move { own.unless_broken(task).await.unwrap_or(()) });
    }

    async fn unless_broken<T>(&self, future: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.life.over() => None,
            () = self.broken.cancelled() => None,
            output = future => Some(output),
        }
    }
}

fn connection_reset() -> Status {
    Status::unavailable("connection reset")
}
