//! A connection that is being served.

use std::any::Any;
use std::fmt;
use std::io::{ErrorKind, IoSlice, Result};
use std::net::{Ipv6Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Buf;
use quipu_runtime::Clock;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::TcpStream;
use tonic::transport::server::{Connected, TcpConnectInfo};

use crate::connection_state::{ResponsePermit, UNLIMITED_BYTES};
use crate::port::Registration;
use crate::response_body::PIECE_BYTES_MAX;
use crate::unread_responses::UnreadResponses;

/// An incoming connection. Its I/O fails once its port has closed it.
#[derive(Debug)]
pub struct Connection {
    stream: TcpStream,
    handle: ConnectionHandle,
}

/// Accounts for a request that is waiting to be processed; see
/// [`ConnectionHandle::track_queued_request`].
#[derive(Debug)]
pub struct QueuedRequestGuard {
    handle: ConnectionHandle,
    bytes: usize,
}

impl Drop for QueuedRequestGuard {
    fn drop(&mut self) {
        self.handle.update_unfinished_bytes(self.bytes, 0);
    }
}

/// A handle to the remote end of a connection. It is stored in the extensions of each request on
/// that connection.
#[derive(Clone)]
pub struct ConnectionHandle {
    registration: Arc<Registration>,
}

impl Connection {
    pub(crate) fn new(stream: TcpStream, registration: Registration) -> Self {
        Self { stream, handle: ConnectionHandle { registration: Arc::new(registration) } }
    }

    /// The remote address, or the unspecified address if the remote end has disconnected.
    #[must_use]
    pub fn peer_addr(&self) -> SocketAddr {
        let unknown = SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0));
        self.stream.peer_addr().unwrap_or(unknown)
    }

    /// Waits for the first byte without consuming it. Returns `None` if the connection ends first.
    pub async fn first_byte(&self) -> Option<u8> {
        let mut first = [0];
        tokio::select! {
            biased;
            () = self.handle.closed() => None,
            peeked = self.stream.peek(&mut first) => match peeked {
                Ok(1) => Some(first[0]),
                _ => None,
            },
        }
    }

    /// The handle to the remote end.
    #[must_use]
    pub fn handle(&self) -> &ConnectionHandle {
        &self.handle
    }

    /// Records a disconnect by the client if the result indicates one.
    fn note_disconnect<T>(&self, result: &Poll<Result<T>>) {
        if let Poll::Ready(Err(error)) = result
            && matches!(error.kind(), ErrorKind::ConnectionReset | ErrorKind::BrokenPipe)
        {
            self.handle.registration.shared_state.note_closed_by_client();
        }
    }

    /// Reads, and records a disconnect at end of file.
    fn poll_fill(&mut self, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<Result<()>> {
        let filled_before = into.filled().len();
        let polled = Pin::new(&mut self.stream).poll_read(context, into);
        self.note_disconnect(&polled);
        ready!(polled)?;
        if into.filled().len() == filled_before && into.remaining() > 0 {
            self.handle.registration.shared_state.note_closed_by_client();
        }
        Poll::Ready(Ok(()))
    }
}

impl ConnectionHandle {
    /// Records a valid request. The connection then stays open until either side closes it.
    pub fn mark_valid(&self) {
        self.registration.open();
    }

    /// The front end's own state for this connection. It is created by the first call, and dropped
    /// with the connection's last handle.
    ///
    /// # Panics
    /// If an earlier call named another type.
    #[must_use]
    pub fn attachment<T: Any + Default + Send + Sync>(&self) -> &T {
        let attached = self.registration.attachment.get_or_init(|| Box::new(T::default()));
        attached.downcast_ref().expect("a front end attaches only one type")
    }

    /// Waits for a permit to build a large response, meaning one whose size grows with the cluster.
    /// A connection builds only a few such responses concurrently, and none while its client has
    /// too much unread response data. Put the permit into the extensions of the response.
    pub async fn acquire_response_permit(&self) -> ResponsePermit {
        self.registration.shared_state.acquire_response_permit().await
    }

    /// Accounts for a received request of `bytes` bytes that is waiting to be processed. Until the
    /// guard is dropped, the request counts toward the same per-connection limit as partially
    /// received requests.
    #[must_use]
    pub fn track_queued_request(&self, bytes: usize) -> QueuedRequestGuard {
        self.update_unfinished_bytes(0, bytes);
        QueuedRequestGuard { handle: self.clone(), bytes }
    }

    /// Writes a response of a protocol other than gRPC to this connection's `stream`. The bytes
    /// count as unread until they are written, so the port closes the connection if the client
    /// stops reading.
    ///
    /// Dropping the future may leave a part of the response written.
    ///
    /// # Errors
    /// If the connection is broken, or the port has closed it.
    pub async fn write_response(
        &self,
        stream: &mut (impl AsyncWrite + Unpin),
        mut response: impl Buf,
    ) -> Result<()> {
        while response.has_remaining() {
            let _unread = self.unread().track(response.remaining(), self.clock().monotonic());
            stream.write_all_buf(&mut (&mut response).take(PIECE_BYTES_MAX)).await?;
            stream.flush().await?;
        }
        Ok(())
    }

    /// Whether the client closed the connection. The client's kernel does so when the client
    /// process exits. If this node closed the connection, nothing is known about the client.
    #[must_use]
    pub fn is_closed_by_client(&self) -> bool {
        self.registration.shared_state.is_closed_by_client()
    }

    /// Updates the bytes that one call holds, and returns the total of the connection.
    pub(crate) fn update_unfinished_bytes(&self, old_bytes: usize, new_bytes: usize) -> usize {
        self.registration.shared_state.update_unfinished_bytes(old_bytes, new_bytes)
    }

    /// Records the size of a response that was built under a `ResponsePermit`.
    pub(crate) fn note_response(&self, bytes: usize) {
        self.registration.shared_state.note_response(bytes);
    }

    pub(crate) fn unread(&self) -> &UnreadResponses {
        &self.registration.shared_state.unread
    }

    pub(crate) fn clock(&self) -> &Clock {
        self.registration.clock()
    }

    /// Counts and logs a connection that did not start with a valid TLS handshake.
    pub fn handshake_failed(&self, from: SocketAddr, why: &impl fmt::Display) {
        self.registration.record_handshake_failure(from, why);
    }

    /// Waits until the port closes the connection. Only one task may wait.
    pub async fn closed(&self) {
        let shared_state = &self.registration.shared_state;
        std::future::poll_fn(|context| match shared_state.check(context) {
            Ok(()) => Poll::Pending,
            Err(_) => Poll::Ready(()),
        })
        .await;
    }
}

impl fmt::Debug for ConnectionHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConnectionHandle").finish_non_exhaustive()
    }
}

/// The origin of a request. tonic puts it into the request's extensions.
#[derive(Clone, Debug)]
pub struct Origin {
    /// The local and remote addresses.
    pub addresses: TcpConnectInfo,
    /// The handle to the remote end.
    pub handle: ConnectionHandle,
}

impl Connected for Connection {
    type ConnectInfo = Origin;

    fn connect_info(&self) -> Origin {
        Origin { addresses: self.stream.connect_info(), handle: self.handle.clone() }
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<Result<()>> {
        let bytes_max = ready!(self.handle.registration.shared_state.poll_capacity(context))?;
        if bytes_max == UNLIMITED_BYTES {
            return self.poll_fill(context, into);
        }

        let mut limited =
            ReadBuf::new(into.initialize_unfilled_to(bytes_max.min(into.remaining())));
        ready!(self.poll_fill(context, &mut limited))?;
        let read_bytes = limited.filled().len();
        into.advance(read_bytes);
        self.handle.registration.shared_state.note_read(read_bytes);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<Result<usize>> {
        self.handle.registration.shared_state.check(context)?;
        let polled = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.note_disconnect(&polled);
        polled
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<Result<usize>> {
        self.handle.registration.shared_state.check(context)?;
        let polled = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        self.note_disconnect(&polled);
        polled
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
