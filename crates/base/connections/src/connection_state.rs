//! State shared between a connection and its port's registry.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicUsize, Ordering};
use std::task::{Context, Poll};

use futures::task::AtomicWaker;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::unread_responses::UnreadResponses;

/// Maximum number of bytes read from a connection before its first valid request. The rest stays in
/// the kernel's buffer.
const UNOPENED_BYTES_MAX: usize = 256 << 10;
/// The number of bytes that a connection may read once it has made a valid request: no limit.
pub(crate) const UNLIMITED_BYTES: usize = usize::MAX;

/// Why a connection was closed or rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Reason {
    /// The connection made no valid request in time.
    NoRequest = 2,
    /// The port has reached its connection limit.
    PortFull = 3,
    /// The remote address has reached its connection limit.
    AddressFull = 4,
    /// The connection was admitted but made no request while other connections were waiting.
    Evicted = 5,
    /// The client left a response unread for 30 s.
    NotReading = 6,
    /// The connection ended on its own, or its port shut down.
    Ended = 7,
}

impl Reason {
    /// The reasons that count as rejections.
    pub(crate) const REFUSALS: [Self; 5] =
        [Self::NoRequest, Self::PortFull, Self::AddressFull, Self::Evicted, Self::NotReading];

    /// The label value in metrics.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::NoRequest => "no-request",
            Self::PortFull => "port-full",
            Self::AddressFull => "address-full",
            Self::Evicted => "gave-way",
            Self::NotReading => "not-taken",
            Self::Ended => "ended",
        }
    }

    const fn message(self) -> &'static str {
        match self {
            Self::NoRequest => "no valid request arrived in time",
            Self::PortFull => "the port has reached its connection limit",
            Self::AddressFull => "this address has reached its connection limit",
            Self::Evicted => "no valid request arrived while other connections were waiting",
            Self::NotReading => "a response was not read in time",
            Self::Ended => "the port is closed",
        }
    }
}

/// Number of permits that a connection has for building responses whose size grows with the
/// cluster. A small response takes one permit, so this many can be built concurrently.
const RESPONSE_PERMITS: u32 = 32;
/// Maximum number of permits for one response. The largest responses take eight, so four are built
/// concurrently.
const COST_MAX: u32 = 8;
/// A response takes one permit for each multiple of this size.
const COST_BYTES: usize = 256 << 10;
/// No further response is built under a `ResponsePermit` while the connection has more than this
/// many unread bytes.
const UNREAD_BYTES_MAX: usize = 16 << 20;

/// A permit for one call to build a large response; see
/// [`crate::ConnectionHandle::acquire_response_permit`].
#[derive(Clone, Debug)]
pub struct ResponsePermit {
    _permit: Arc<OwnedSemaphorePermit>,
}

impl ResponsePermit {
    fn new(permit: OwnedSemaphorePermit) -> Self {
        Self { _permit: Arc::new(permit) }
    }
}

const OPENING: u8 = 0;
const OPEN: u8 = 1;

/// The lock-free state of one connection.
#[derive(Debug)]
pub(crate) struct ConnectionState {
    /// [`OPENING`], [`OPEN`], or the [`Reason`] why it is closed.
    state: AtomicU8,
    /// Bytes read while opening.
    read_bytes: AtomicUsize,
    /// The client closed the connection, or its process exited.
    is_closed_by_client: AtomicBool,
    /// The task that serves the connection.
    task: AtomicWaker,
    /// Bytes of partially received messages and of requests waiting to be processed.
    unfinished_bytes: AtomicUsize,
    /// Response data that the client has not read.
    pub(crate) unread: UnreadResponses,
    response_permits: Arc<Semaphore>,
    /// Size of the last response built under a `ResponsePermit`, used as the estimate for the next
    /// one. Before the first response, the largest size is assumed.
    response_bytes: AtomicUsize,
}

impl Default for ConnectionState {
    fn default() -> Self {
        Self {
            state: AtomicU8::new(OPENING),
            read_bytes: AtomicUsize::new(0),
            is_closed_by_client: AtomicBool::new(false),
            task: AtomicWaker::new(),
            unfinished_bytes: AtomicUsize::new(0),
            unread: UnreadResponses::default(),
            response_permits: Arc::new(Semaphore::new(RESPONSE_PERMITS as usize)),
            response_bytes: AtomicUsize::new(usize::MAX),
        }
    }
}

impl ConnectionState {
    pub(crate) fn is_open(&self) -> bool {
        self.state.load(Ordering::Acquire) == OPEN
    }

    /// Whether no byte has been read. Meaningful only before the first valid request.
    pub(crate) fn is_silent(&self) -> bool {
        self.read_bytes.load(Ordering::Relaxed) == 0
    }

    /// Records the first valid request.
    pub(crate) fn open(&self) {
        let opened =
            self.state.compare_exchange(OPENING, OPEN, Ordering::AcqRel, Ordering::Acquire);
        if opened.is_ok() {
            self.task.wake();
        }
    }

    /// Marks the connection as closed and wakes its task, so that it ends immediately.
    pub(crate) fn close(&self, reason: Reason) {
        self.state.store(reason as u8, Ordering::Release);
        self.task.wake();
    }

    /// Records that the client closed the socket.
    pub(crate) fn note_closed_by_client(&self) {
        self.is_closed_by_client.store(true, Ordering::Release);
    }

    pub(crate) fn is_closed_by_client(&self) -> bool {
        self.is_closed_by_client.load(Ordering::Acquire)
    }

    /// Why the connection was closed, if it was.
    pub(crate) fn close_reason(&self) -> Option<Reason> {
        let state = self.state.load(Ordering::Acquire);
        if state <= OPEN {
            return None;
        }
        Reason::REFUSALS.into_iter().chain([Reason::Ended]).find(|reason| *reason as u8 == state)
    }

    /// Fails if the connection was closed. Registers the task to be woken when the state changes.
    pub(crate) fn check(&self, context: &Context<'_>) -> io::Result<()> {
        self.task.register(context.waker());
        match self.close_reason() {
            None => Ok(()),
            Some(reason) => Err(io::Error::new(io::ErrorKind::ConnectionAborted, reason.message())),
        }
    }

    /// Returns the number of bytes that may be read now. If the connection has reached
    /// `UNOPENED_BYTES_MAX` without making a valid request, the result is pending until a request
    /// is marked valid.
    pub(crate) fn poll_capacity(&self, context: &Context<'_>) -> Poll<io::Result<usize>> {
        self.check(context)?;
        if self.is_open() {
            return Poll::Ready(Ok(UNLIMITED_BYTES));
        }
        match UNOPENED_BYTES_MAX.saturating_sub(self.read_bytes.load(Ordering::Relaxed)) {
            0 => Poll::Pending,
            remaining_bytes => Poll::Ready(Ok(remaining_bytes)),
        }
    }

    /// Updates the number of bytes that one call holds in incomplete or unprocessed requests, from
    /// `old_bytes` to `new_bytes`. Returns the total over all calls on the connection.
    pub(crate) fn update_unfinished_bytes(&self, old_bytes: usize, new_bytes: usize) -> usize {
        if old_bytes == new_bytes {
            return self.unfinished_bytes();
        }
        // For a decrease, `change` wraps around, and the wrapping addition then subtracts. The
        // total is still correct and never negative.
        let change = new_bytes.wrapping_sub(old_bytes);
        self.unfinished_bytes.fetch_add(change, Ordering::AcqRel).wrapping_add(change)
    }

    /// Bytes of requests that are incomplete or waiting to be processed.
    pub(crate) fn unfinished_bytes(&self) -> usize {
        self.unfinished_bytes.load(Ordering::Acquire)
    }

    /// Waits until another large response may be built for this connection.
    pub(crate) async fn acquire_response_permit(&self) -> ResponsePermit {
        let estimated_bytes = self.response_bytes.load(Ordering::Relaxed);
        let cost =
            u32::try_from(estimated_bytes / COST_BYTES).unwrap_or(COST_MAX).clamp(1, COST_MAX);
        let permit = Arc::clone(&self.response_permits)
            .acquire_many_owned(cost)
            .await
            .expect("the semaphore is never closed");

        self.unread.wait_until_at_most(UNREAD_BYTES_MAX).await;
        ResponsePermit::new(permit)
    }

    /// Records the size of a response that was built under a `ResponsePermit`.
    pub(crate) fn note_response(&self, bytes: usize) {
        self.response_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Counts bytes that were read.
    pub(crate) fn note_read(&self, bytes: usize) {
        if !self.is_open() {
            self.read_bytes.fetch_add(bytes, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::task::noop_waker;

    use super::*;

    #[test]
    fn a_connection_is_read_no_further_before_its_first_valid_request() {
        let shared_state = ConnectionState::default();
        let waker = noop_waker();
        let context = Context::from_waker(&waker);
        assert!(matches!(
            shared_state.poll_capacity(&context),
            Poll::Ready(Ok(UNOPENED_BYTES_MAX))
        ));
        shared_state.note_read(UNOPENED_BYTES_MAX);
        assert!(shared_state.poll_capacity(&context).is_pending());
        shared_state.open();
        assert!(matches!(shared_state.poll_capacity(&context), Poll::Ready(Ok(UNLIMITED_BYTES))));
        shared_state.close(Reason::PortFull);
        assert!(matches!(shared_state.poll_capacity(&context), Poll::Ready(Err(_))));
    }

    #[test]
    fn a_closed_connection_does_not_open_again() {
        let shared_state = ConnectionState::default();
        shared_state.close(Reason::Evicted);
        shared_state.open();
        assert_eq!(shared_state.close_reason(), Some(Reason::Evicted));
    }
}
