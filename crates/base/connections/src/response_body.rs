//! Accounting for the body of a response until the client has read it.
//!
//! The HTTP layer buffers data that a client does not read. The body is therefore split into
//! pieces, and each piece counts as unread from the moment it is passed to that layer until its
//! last byte is written.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures::future::BoxFuture;
use http_body::{Body, Frame, SizeHint};

use crate::connection::ConnectionHandle;
use crate::connection_state::ResponsePermit;

/// Maximum size of a piece. A piece that is not read in time closes its connection, so it must be
/// small enough for a slow client.
pub(crate) const PIECE_BYTES_MAX: usize = 1 << 20;

/// Encoding pauses while a connection has more than this many unread bytes. The limit fits several
/// responses of the maximum size.
const UNREAD_BYTES_MAX: usize = 64 << 20;

/// Wraps a body and emits it in counted pieces.
pub struct ResponseBody<B> {
    body: B,
    connection_handle: Option<ConnectionHandle>,
    /// The remainder of the current frame, which is already counted.
    rest: Bytes,
    /// Set while the connection has too much unread data for more to be encoded.
    capacity_wait: Option<BoxFuture<'static, ()>>,
    /// The permit under which this response was built. It is released once the body has been passed
    /// to the HTTP layer.
    permit: Option<ResponsePermit>,
}

impl<B> ResponseBody<B> {
    /// Wraps a body for a connection. Nothing is counted if `connection_handle` is `None`.
    pub fn new(
        body: B,
        connection_handle: Option<ConnectionHandle>,
        permit: Option<ResponsePermit>,
    ) -> Self {
        Self { body, connection_handle, rest: Bytes::new(), capacity_wait: None, permit }
    }

    /// Waits while the connection has too much unread data.
    fn poll_capacity(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Some(connection_handle) = &self.connection_handle else { return Poll::Ready(()) };
        if self.capacity_wait.is_none() && connection_handle.unread().bytes() > UNREAD_BYTES_MAX {
            let connection_handle = connection_handle.clone();
            self.capacity_wait = Some(Box::pin(async move {
                connection_handle.unread().wait_until_at_most(UNREAD_BYTES_MAX).await;
            }));
        }

        if let Some(capacity_wait) = &mut self.capacity_wait {
            ready!(capacity_wait.as_mut().poll(context));
            self.capacity_wait = None;
        }
        Poll::Ready(())
    }

    fn start_frame(&mut self, data: Bytes) {
        if let Some(connection_handle) = &self.connection_handle {
            connection_handle.unread().hold(data.len());
            if self.permit.is_some() {
                connection_handle.note_response(data.len());
            }
        }
        self.rest = data;
    }

    fn take_piece(&mut self) -> Frame<Bytes> {
        let piece = self.rest.split_to(self.rest.len().min(PIECE_BYTES_MAX));
        Frame::data(match &self.connection_handle {
            Some(connection_handle) => Bytes::from_owner(Piece::new(piece, connection_handle)),
            None => piece,
        })
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for ResponseBody<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let this = self.get_mut();
        if this.rest.is_empty() {
            ready!(this.poll_capacity(context));
            let frame = match ready!(Pin::new(&mut this.body).poll_frame(context)) {
                Some(Ok(frame)) => frame,
                ended => return Poll::Ready(ended),
            };
            match frame.into_data() {
                Ok(data) if !data.is_empty() => this.start_frame(data),
                Ok(data) => return Poll::Ready(Some(Ok(Frame::data(data)))),
                Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
            }
        }
        Poll::Ready(Some(Ok(this.take_piece())))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let rest_bytes = u64::try_from(self.rest.len()).unwrap_or(u64::MAX);
        let inner = self.body.size_hint();
        let mut hint = SizeHint::new();
        hint.set_lower(inner.lower().saturating_add(rest_bytes));
        if let Some(upper) = inner.upper() {
            hint.set_upper(upper.saturating_add(rest_bytes));
        }
        hint
    }
}

impl<B> Drop for ResponseBody<B> {
    fn drop(&mut self) {
        if let Some(connection_handle) = &self.connection_handle {
            connection_handle.unread().release(self.rest.len());
        }
    }
}

/// Bytes that count as unread until they are dropped, which the HTTP layer does after writing them.
struct Piece {
    bytes: Bytes,
    bucket: usize,
    connection_handle: ConnectionHandle,
}

impl Piece {
    fn new(bytes: Bytes, connection_handle: &ConnectionHandle) -> Self {
        let bucket = connection_handle.unread().add_piece(connection_handle.clock().monotonic());
        Self { bytes, bucket, connection_handle: connection_handle.clone() }
    }
}

impl AsRef<[u8]> for Piece {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Piece {
    fn drop(&mut self) {
        let unread = self.connection_handle.unread();
        unread.remove_piece(self.bucket);
        unread.release(self.bytes.len());
    }
}
