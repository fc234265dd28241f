//! Accounting for the body of a gRPC request while it arrives.
//!
//! tonic buffers a message until it is complete, and memory is reserved for a request only after
//! that. Without this module, a message that never completes would be buffered indefinitely and
//! never counted.
//!
//! tonic also allocates the whole announced length as soon as it sees the prefix of a message. The
//! allocator serves that from recently freed pages, which then stay resident. Five bytes would cost
//! the node megabytes, so the start of a message is withheld until enough of the message has arrived.

use std::collections::VecDeque;
use std::mem;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes};
use http_body::Frame;
use quipu_runtime::Clock;
use quipu_types::limits::GRPC_MESSAGE_BYTES_MAX;
use tokio::time::Sleep;
use tonic::Status;
use tonic::body::Body;

use crate::connection::ConnectionHandle;

/// Per-connection limit, across all calls, on bytes of messages that are incomplete or waiting to
/// be processed. It fits several messages of the maximum size.
const UNFINISHED_BYTES_MAX: usize = 64 << 20;
/// Total time that the node waits for the rest of one message. A client must send at least 300 KB/s
/// for the largest message to arrive in time.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(60);
/// Size of the prefix of each message: the compression flag and the length.
const PREFIX_BYTES: usize = 5;
/// How many bytes tonic may allocate for each byte that has arrived. Withheld bytes are copied once
/// more, so a lower factor costs processor time.
const ALLOCATION_FACTOR_MAX: usize = 16;

/// Wraps a body, counts the bytes of incomplete messages, and fails the body if a message is not
/// completed in time.
pub(crate) struct RequestBody {
    body: Body,
    connection_handle: ConnectionHandle,
    chunks: Chunks,
    /// Bytes received of the current message. They count toward the connection's limit.
    unfinished_bytes: usize,
    timeout: MessageTimeout,
}

impl RequestBody {
    pub(crate) fn new(body: Body, connection_handle: ConnectionHandle) -> Self {
        let chunks = Chunks::default();
        let timeout = MessageTimeout {
            clock: connection_handle.clock().clone(),
            remaining: MESSAGE_TIMEOUT,
            timer: None,
        };
        Self { body, connection_handle, chunks, unfinished_bytes: 0, timeout }
    }

    fn receive(&mut self, data: Bytes) -> Result<(), Status> {
        let has_completed_message = self.chunks.push(data);
        if has_completed_message {
            self.timeout.remaining = MESSAGE_TIMEOUT;
        }

        let unfinished_bytes = self.chunks.message.unfinished_bytes();
        let held =
            self.connection_handle.update_unfinished_bytes(self.unfinished_bytes, unfinished_bytes);
        self.unfinished_bytes = unfinished_bytes;
        if held <= UNFINISHED_BYTES_MAX || self.unfinished_bytes == 0 {
            return Ok(());
        }
        Err(Status::resource_exhausted(format!(
            "this connection has sent {held} bytes of requests that are incomplete or waiting to \
             be processed, and the limit is {UNFINISHED_BYTES_MAX}: send fewer messages \
             concurrently"
        )))
    }
}

impl http_body::Body for RequestBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        loop {
            if let Some(chunk) = this.chunks.released.pop_front() {
                return Poll::Ready(Some(Ok(Frame::data(chunk))));
            }

            let polled = Pin::new(&mut this.body).poll_frame(context);
            if polled.is_pending() && this.unfinished_bytes > 0 {
                ready!(this.timeout.poll_expired(context));
                let seconds = MESSAGE_TIMEOUT.as_secs();
                let status = format!("the rest of a message did not arrive within {seconds} s");
                return Poll::Ready(Some(Err(Status::deadline_exceeded(status))));
            }
            let frame = ready!(polled).transpose()?;
            this.timeout.pause();

            match frame.map(Frame::into_data) {
                Some(Ok(data)) => this.receive(data)?,
                _ if !this.chunks.withheld.is_empty() => {
                    let status = Status::internal("the request ended in the middle of a message");
                    return Poll::Ready(Some(Err(status)));
                }
                Some(Err(trailers)) => return Poll::Ready(Some(Ok(trailers))),
                None => return Poll::Ready(None),
            }
        }
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        self.connection_handle.update_unfinished_bytes(self.unfinished_bytes, 0);
    }
}

/// Tracks how long the node has waited for one message. Time during which the node is not reading
/// does not count.
struct MessageTimeout {
    clock: Clock,
    remaining: Duration,
    /// The start of the current wait, and its timer.
    timer: Option<(Duration, Pin<Box<Sleep>>)>,
}

impl MessageTimeout {
    /// Starts the timer if it is paused. Ready when the remaining time is used up.
    fn poll_expired(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let (_, sleep) = self.timer.get_or_insert_with(|| {
            (self.clock.monotonic(), Box::pin(tokio::time::sleep(self.remaining)))
        });
        sleep.as_mut().poll(context)
    }

    fn pause(&mut self) {
        if let Some((since, _)) = self.timer.take() {
            let waited = self.clock.monotonic().saturating_sub(since);
            self.remaining = self.remaining.saturating_sub(waited);
        }
    }
}

/// The bytes of a body that have arrived, and that tonic has not seen yet.
#[derive(Default)]
struct Chunks {
    message: Message,
    /// The chunks that are ready to be passed to tonic, in order.
    released: VecDeque<Bytes>,
    /// The start of the incomplete message. It is a copy, because a slice would keep the whole read
    /// buffer of the connection.
    withheld: Vec<u8>,
}

impl Chunks {
    /// Adds the next bytes of the body. Returns whether they completed a message.
    fn push(&mut self, mut data: Bytes) -> bool {
        let has_completed_message = self.message.consume(&data);

        let mut to_withhold = Bytes::new();
        if self.message.is_mostly_missing() {
            let message_start = data.len().saturating_sub(self.message.unfinished_bytes());
            to_withhold = data.split_off(message_start);
        }

        if !data.is_empty() {
            if !self.withheld.is_empty() {
                self.released.push_back(mem::take(&mut self.withheld).into());
            }
            self.released.push_back(data);
        }
        self.withheld.extend_from_slice(&to_withhold);
        has_completed_message
    }
}

/// Tracks the message boundaries in a body.
#[derive(Default)]
struct Message {
    prefix: [u8; PREFIX_BYTES],
    /// Number of prefix bytes received. It equals the full prefix size while the message itself is
    /// arriving.
    prefix_bytes: usize,
    length: usize,
    missing_bytes: usize,
}

impl Message {
    /// Consumes the next bytes. Returns whether they completed a message.
    fn consume(&mut self, mut data: &[u8]) -> bool {
        let mut has_completed_message = false;
        while !data.is_empty() {
            if self.prefix_bytes < PREFIX_BYTES {
                let count = data.len().min(PREFIX_BYTES - self.prefix_bytes);
                let end = self.prefix_bytes + count;
                self.prefix[self.prefix_bytes..end].copy_from_slice(&data[..count]);
                self.prefix_bytes = end;
                data = &data[count..];
                if end == PREFIX_BYTES {
                    let length = (&self.prefix[1..]).get_u32();
                    self.length = usize::try_from(length).unwrap_or(usize::MAX);
                    self.missing_bytes = self.length;
                }
            } else {
                let count = data.len().min(self.missing_bytes);
                self.missing_bytes -= count;
                data = &data[count..];
            }

            if self.prefix_bytes == PREFIX_BYTES && self.missing_bytes == 0 {
                self.prefix_bytes = 0;
                has_completed_message = true;
            }
        }
        has_completed_message
    }

    /// Whether tonic would allocate much more for the incomplete message than has arrived. It
    /// allocates nothing for a message that is too large, and should reject that immediately.
    fn is_mostly_missing(&self) -> bool {
        self.prefix_bytes == PREFIX_BYTES
            && self.length <= GRPC_MESSAGE_BYTES_MAX
            && self.unfinished_bytes() * ALLOCATION_FACTOR_MAX < self.length
    }

    /// Number of bytes received of the incomplete message.
    fn unfinished_bytes(&self) -> usize {
        match self.prefix_bytes {
            PREFIX_BYTES => PREFIX_BYTES + self.length - self.missing_bytes,
            received_bytes => received_bytes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn prefix(length: usize) -> Vec<u8> {
        [&[0][..], &u32::try_from(length).unwrap().to_be_bytes()].concat()
    }

    fn message(length: usize) -> Vec<u8> {
        prefix(length).into_iter().chain((0..=u8::MAX).cycle().take(length)).collect()
    }

    /// Adds bytes, and returns what tonic then receives.
    fn push(chunks: &mut Chunks, data: &[u8]) -> Vec<u8> {
        chunks.push(Bytes::copy_from_slice(data));
        chunks.released.drain(..).flatten().collect()
    }

    #[test]
    fn a_message_is_withheld_until_a_sixteenth_has_arrived_and_the_previous_one_is_not() {
        let previous = message(3);
        let large = message(1_600);
        let mut chunks = Chunks::default();

        assert_eq!(push(&mut chunks, &[&previous, &large[..50]].concat()), previous);
        assert!(push(&mut chunks, &large[50..99]).is_empty());
        assert_eq!(push(&mut chunks, &large[99..100]), large[..100]);
    }

    #[test]
    fn the_prefix_of_a_message_that_is_too_large_is_not_withheld() {
        let prefix = prefix(GRPC_MESSAGE_BYTES_MAX + 1);
        assert_eq!(push(&mut Chunks::default(), &prefix), prefix);
    }

    #[test]
    fn a_body_is_unchanged_however_it_is_split() {
        let body = [message(400), message(0), message(300), message(500)].concat();
        for size in 1..=body.len() {
            let mut chunks = Chunks::default();
            let received = Vec::from_iter(body.chunks(size).flat_map(|it| push(&mut chunks, it)));
            assert_eq!(received, body, "chunks of {size} bytes");
        }
    }

    #[test]
    fn the_received_bytes_of_a_message_are_counted_however_it_is_split() {
        let whole = [&[0, 0, 0, 0, 3, 7, 7, 7], &[0, 0, 0, 0, 0][..], &[1, 0, 0, 0, 1, 9]].concat();
        for cut in 1..whole.len() {
            let mut message = Message::default();
            message.consume(&whole[..cut]);
            let expected = match cut {
                0..8 => cut,
                8..13 => cut - 8,
                _ => cut - 13,
            };
            assert_eq!(message.unfinished_bytes(), expected, "cut at {cut}");
            assert!(message.consume(&whole[cut..]));
            assert_eq!(message.unfinished_bytes(), 0);
        }
    }
}
