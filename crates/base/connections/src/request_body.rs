//! Accounting for the body of a gRPC request while it arrives.
//!
//! tonic buffers a message until it is complete, and memory is reserved for a request only after
//! that. Without this module, a message that never completes would be buffered indefinitely and
//! never counted.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, Bytes};
use http_body::{Frame, SizeHint};
use quipu_runtime::Clock;
use tokio::time::Sleep;
use tonic::Status;
use tonic::body::Body;

use crate::connection::ConnectionHandle;

/// Per-connection limit, across all calls, on bytes of messages that are incomplete or waiting to
/// be processed. It fits several messages of the maximum size.
const UNFINISHED_BYTES_MAX: usize = 64 << 20;
/// Total time that the node waits for the rest of one message. A client must send at least 300 KB/s
/// for the largest message to arrive in time.
const MESSAGE_WAIT: Duration = Duration::from_secs(60);
/// Size of the prefix of each message: the compression flag and the length.
const PREFIX_BYTES: usize = 5;

/// Wraps a body, counts the bytes of incomplete messages, and fails the body if a message is not
/// completed in time.
pub(crate) struct RequestBody {
    body: Body,
    connection_handle: ConnectionHandle,
    message: Message,
    /// Bytes received of the current message. They count toward the connection's limit.
    unfinished: usize,
    waited: Waited,
}

impl RequestBody {
    pub(crate) fn new(body: Body, connection_handle: ConnectionHandle) -> Self {
        let message = Message::default();
        let waited =
            Waited { clock: connection_handle.clock().clone(), left: MESSAGE_WAIT, timer: None };
        Self { body, connection_handle, message, unfinished: 0, waited }
    }

    fn took(&mut self, data: &[u8]) -> Result<(), Status> {
        let is_next = self.message.take(data);
        if is_next {
            self.waited.left = MESSAGE_WAIT;
        }

        let held = self.connection_handle.unfinished(self.unfinished, self.message.unfinished());
        self.unfinished = self.message.unfinished();
        if held <= UNFINISHED_BYTES_MAX || self.unfinished == 0 {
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
        let polled = Pin::new(&mut this.body).poll_frame(context);
        match &polled {
            Poll::Ready(Some(Ok(frame))) => {
                this.waited.stop();
                if let Some(data) = frame.data_ref()
                    && let Err(status) = this.took(data)
                {
                    return Poll::Ready(Some(Err(status)));
                }
            }
            Poll::Pending if this.unfinished > 0 && this.waited.is_over(context) => {
                let waited = MESSAGE_WAIT.as_secs();
                let status = format!("the rest of a message did not arrive within {waited} s");
                return Poll::Ready(Some(Err(Status::deadline_exceeded(status))));
            }
            Poll::Pending | Poll::Ready(Some(Err(_)) | None) => {}
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        self.connection_handle.unfinished(self.unfinished, 0);
    }
}

/// Tracks how long the node has waited for one message. Time during which the node is not reading
/// does not count.
struct Waited {
    clock: Clock,
    left: Duration,
    /// The start of the current wait, and its timer.
    timer: Option<(Duration, Pin<Box<Sleep>>)>,
}

impl Waited {
    fn is_over(&mut self, context: &mut Context<'_>) -> bool {
        let clock = &self.clock;
        let left = self.left;
        let begin = || (clock.monotonic(), Box::pin(tokio::time::sleep(left)));
        let (_, alarm) = self.timer.get_or_insert_with(begin);
        alarm.as_mut().poll(context).is_ready()
    }

    fn stop(&mut self) {
        if let Some((since, _)) = self.timer.take() {
            let waited = self.clock.monotonic().saturating_sub(since);
            self.left = self.left.saturating_sub(waited);
        }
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
    missing: usize,
}

impl Message {
    /// Consumes the next bytes. Returns whether they completed a message.
    fn take(&mut self, mut data: &[u8]) -> bool {
        let mut has_ended = false;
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
                    self.missing = self.length;
                }
            } else {
                let count = data.len().min(self.missing);
                self.missing -= count;
                data = &data[count..];
            }

            if self.prefix_bytes == PREFIX_BYTES && self.missing == 0 {
                self.prefix_bytes = 0;
                has_ended = true;
            }
        }
        has_ended
    }

    /// Number of bytes received of the incomplete message.
    fn unfinished(&self) -> usize {
        match self.prefix_bytes {
            PREFIX_BYTES => PREFIX_BYTES + self.length - self.missing,
            some => some,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_received_bytes_of_a_message_are_counted_however_it_is_split() {
        let whole = [&[0, 0, 0, 0, 3, 7, 7, 7], &[0, 0, 0, 0, 0][..], &[1, 0, 0, 0, 1, 9]].concat();
        for cut in 1..whole.len() {
            let mut message = Message::default();
            message.take(&whole[..cut]);
            let expected = match cut {
                0..8 => cut,
                8..13 => cut - 8,
                _ => cut - 13,
            };
            assert_eq!(message.unfinished(), expected, "cut at {cut}");
            assert!(message.take(&whole[cut..]));
            assert_eq!(message.unfinished(), 0);
        }
    }
}
