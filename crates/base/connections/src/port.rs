//! A port: its listener and the registry of its connections.

use std::any::Any;
use std::fmt;
use std::io;
use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::{Stream, StreamExt};
use parking_lot::{Mutex, MutexGuard};
use quipu_runtime::{Clock, LogLimiter};
use quipu_tls::Encryption;
use quipu_types::health::{NodeWarning, Problem};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::Interest;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;

use crate::admission::{Admission, AdmittedConnection, Arrival, Id, Limits, Socket, SweepResult};
use crate::connection::Connection;
use crate::connection_state::{ConnectionState, Reason};
use crate::metrics::PortMetrics;

/// Delay after a failed accept, which indicates a shortage of descriptors or memory.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Idle time after which the kernel sends TCP keepalive probes to detect a remote end that has
/// disappeared.
const KEEPALIVE: Duration = Duration::from_secs(20);

/// Accepts the connections of one port, within its limits.
pub struct Port {
    listener: TcpListener,
    registry: Arc<Registry>,
}

/// The connections of a port.
pub(crate) struct Registry {
    admission: Mutex<Admission<TcpStream>>,
    /// Notified when an admission slot becomes free.
    changed: Notify,
    clock: Clock,
    metrics: PortMetrics,
    handshake_log: LogLimiter,
}

/// What [`Port::accept`] does next.
struct NextStep {
    /// The connection to serve.
    admitted: Option<AdmittedConnection<TcpStream>>,
    /// When to check again, even if no connection arrives or ends.
    deadline: Option<Duration>,
    may_accept: bool,
}

impl Port {
    /// Creates a port. `name` is its label in metrics: `client`, `peer` or `metrics`.
    #[must_use]
    pub fn new(listener: TcpListener, name: &'static str, limits: Limits, clock: &Clock) -> Self {
        let registry = Registry {
            admission: Mutex::new(Admission::new(limits)),
            changed: Notify::new(),
            clock: clock.clone(),
            metrics: PortMetrics::new(name, limits.connections),
            handshake_log: LogLimiter::default(),
        };
        Self { listener, registry: Arc::new(registry) }
    }

    /// The address that the port listens on.
    ///
    /// # Errors
    /// If the operating system cannot report the address.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// A handle for querying the port's status, even while the port is being served.
    #[must_use]
    pub fn state(&self) -> PortState {
        PortState { registry: Arc::clone(&self.registry) }
    }

    /// The incoming connections after their handshakes, for a gRPC server. Handshakes run
    /// concurrently, so a silent client delays no other client.
    pub fn incoming(
        self,
        encryption: Encryption,
    ) -> impl Stream<Item = io::Result<quipu_tls::Stream<Connection>>> + Send {
        futures::stream::unfold(self, async |mut port| Some((port.accept().await, port)))
            .map(move |connection| connection.start_http2(encryption.clone()))
            // No limit is needed here, because the port's limits bound the number of handshakes.
            .buffer_unordered(usize::MAX)
            .filter_map(|stream| std::future::ready(stream.map(Ok)))
    }

    /// Returns the next connection to serve. Call it again immediately after it returns, because
    /// connections whose first request has timed out are closed only while this call is running.
    ///
    /// Cancel-safe: dropping the future loses no connection.
    pub async fn accept(&mut self) -> Connection {
        loop {
            let NextStep { admitted, deadline, may_accept } = self.registry.admit_next();
            if let Some(AdmittedConnection { id, socket, shared_state }) = admitted {
                let registration = Registration {
                    id,
                    shared_state,
                    attachment: OnceLock::new(),
                    registry: Arc::clone(&self.registry),
                };
                return Connection::new(socket, registration);
            }

            let now = self.registry.clock.monotonic();
            let wait = deadline.map_or(Duration::MAX, |deadline| deadline.saturating_sub(now));
            tokio::select! {
                biased;
                () = self.registry.changed.notified() => {}
                accepted = self.listener.accept(), if may_accept => match accepted {
                    Ok((socket, from)) => self.registry.arrive(socket, from),
                    Err(error) if is_of_one_connection(&error) => {}
                    Err(error) => {
                        tracing::warn!(port = self.registry.metrics.name(), %error, "cannot accept connections");
                        tokio::time::sleep(ACCEPT_PAUSE).await;
                    }
                },
                () = tokio::time::sleep(wait) => {}
            }
        }
    }
}

impl From<TcpListener> for Port {
    /// Creates a peer port with the default limits.
    fn from(listener: TcpListener) -> Self {
        Self::new(listener, "peer", Limits::default(), &Clock::system())
    }
}

impl Drop for Port {
    fn drop(&mut self) {
        self.registry.lock().close_unopened();
        self.registry.update_metrics();
    }
}

impl fmt::Debug for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Port").field("listener", &self.listener).finish_non_exhaustive()
    }
}

/// Whether an accept failed because the remote end had already disconnected. Such an error affects
/// only that connection, not the port.
fn is_of_one_connection(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset};
    matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset)
}

impl Socket for TcpStream {
    fn is_silent(&self) -> bool {
        // tokio assumes that an accepted socket is readable, so its readiness is not enough. After
        // one peek has found nothing, `try_io` makes no system call until bytes arrive.
        let peek = || SockRef::from(self).peek(&mut [MaybeUninit::uninit()]);
        let peeked = self.try_io(Interest::READABLE, peek);
        peeked.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    }
}

impl Registry {
    fn lock(&self) -> MutexGuard<'_, Admission<TcpStream>> {
        self.admission.lock()
    }

    fn update_metrics(&self) {
        let counts = self.lock().counts();
        self.metrics.set_counts(counts);
    }

    /// Closes the connections that have timed out, and admits the next waiting one.
    fn admit_next(&self) -> NextStep {
        let now = self.clock.monotonic();
        let mut admission = self.lock();
        let expired_count = admission.expire(now);
        self.metrics.record_closed(Reason::NoRequest, expired_count);
        if let Some(SweepResult { closed_count, unfinished_bytes, unread_bytes }) =
            admission.sweep(now)
        {
            self.metrics.record_closed(Reason::NotReading, closed_count);
            self.metrics.set_held_bytes(unfinished_bytes, unread_bytes);
        }

        let counts_before = admission.counts();
        let admitted = admission.admit_next(now);
        let evicted_count =
            counts_before.opening + usize::from(admitted.is_some()) - admission.counts().opening;
        self.metrics.record_closed(Reason::Evicted, evicted_count);
        self.metrics.set_counts(admission.counts());
        NextStep {
            admitted,
            deadline: admission.next_deadline(now),
            may_accept: admission.may_accept(),
        }
    }

    fn arrive(&self, socket: TcpStream, from: SocketAddr) {
        // Best effort: the socket is served even if these options cannot be set.
        let _ = socket.set_nodelay(true);
        let _ = SockRef::from(&socket).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE));

        let now = self.clock.monotonic();
        let arrival = self.lock().arrive(from.ip().to_canonical(), socket, now);
        if let Ok(Arrival::ReplacedOldest(reason)) | Err(reason) = arrival {
            self.metrics.record_closed(reason, 1);
        }
    }
}

/// A handle for querying the status of a port.
#[derive(Clone)]
pub struct PortState {
    registry: Arc<Registry>,
}

impl PortState {
    /// Why new connections were rejected, or open ones closed, in the last minute, if any were.
    #[must_use]
    pub fn problem(&self) -> Option<Problem> {
        let now = self.registry.clock.monotonic();
        self.registry.lock().problem(self.registry.metrics.name(), now)
    }

    /// A warning if a connection without a request was evicted in the last minute.
    #[must_use]
    pub fn warning(&self) -> Option<NodeWarning> {
        let now = self.registry.clock.monotonic();
        self.registry.lock().warning(self.registry.metrics.name(), now)
    }
}

impl fmt::Debug for PortState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PortState").finish_non_exhaustive()
    }
}

/// A connection's entry in its port's registry. It is released when the last reference is dropped.
pub(crate) struct Registration {
    id: Id,
    pub(crate) shared_state: Arc<ConnectionState>,
    pub(crate) attachment: OnceLock<Box<dyn Any + Send + Sync>>,
    registry: Arc<Registry>,
}

impl Registration {
    pub(crate) fn clock(&self) -> &Clock {
        &self.registry.clock
    }

    pub(crate) fn record_handshake_failure(&self, from: SocketAddr, why: &impl fmt::Display) {
        let Registry { metrics, handshake_log, clock, .. } = &*self.registry;
        metrics.record_handshake_failure();
        if let Some(suppressed) = handshake_log.admit(clock) {
            tracing::warn!(port = metrics.name(), %from, %why, suppressed, "a connection was rejected");
        }
    }

    /// Records the first valid request.
    pub(crate) fn open(&self) {
        if self.shared_state.is_open() {
            return;
        }

        // Take the lock first, so that a connection that is being closed stays closed.
        let mut admission = self.registry.lock();
        self.shared_state.open();
        admission.record_opened(self.id);
        drop(admission);
        self.registry.changed.notify_one();
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.registry.lock().record_ended(self.id);
        self.registry.changed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn a_socket_is_silent_until_its_first_byte_which_the_check_does_not_consume() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (mut accepted, _) = listener.accept().await.unwrap();
        assert!(accepted.is_silent());

        client.write_u8(7).await.unwrap();
        drop(client);
        accepted.readable().await.unwrap();

        assert!(!accepted.is_silent());
        assert_eq!(accepted.read_u8().await.unwrap(), 7);
    }
}
