//! Batches all queued messages into frames.

use std::collections::VecDeque;
use std::time::Duration;

use futures::{Stream, StreamExt, stream};
use metrics::Counter;
use quipu_peer_proto as proto;
use quipu_peer_proto::appended::Result as Outcome;
use quipu_peer_proto::message::Body;
use quipu_runtime::grid;
use tokio::sync::mpsc;

/// A frame is sent once it reaches this size. A single message may be larger.
pub(crate) const FRAME_BYTES: usize = 256 << 10;
/// Appends and calls up to this size do not queue with larger ones.
pub(crate) const SMALL_BYTES_MAX: usize = 64 << 10;
/// Approximate size of a message without entries.
const MESSAGE_BYTES: usize = 48;
/// Approximate size of an entry without its payload.
const ENTRY_BYTES: usize = 8;

/// A queue of small messages, which are sent in order.
pub(crate) struct Outgoing(mpsc::Receiver<proto::Message>);

impl Outgoing {
    pub(crate) const fn new(queue: mpsc::Receiver<proto::Message>) -> Self {
        Self(queue)
    }

    /// Returns the stream of frames, which ends when the queue's senders are dropped.
    pub(crate) fn frames(self) -> impl Stream<Item = proto::Frame> + Send + 'static {
        stream::unfold(self, |mut queue| async move {
            let frame = queue.next().await?;
            Some((frame, queue))
        })
    }

    async fn next(&mut self) -> Option<proto::Frame> {
        let first = self.0.recv().await?;
        let mut frame = FrameBuilder::default();
        frame.push(first);
        while frame.bytes < FRAME_BYTES
            && let Ok(message) = self.0.try_recv()
        {
            frame.push(message);
        }
        Some(proto::Frame { messages: frame.messages.into() })
    }
}

/// Puts a frame with only `first` before `frames`, and counts the bytes of all frames in `sent`.
pub(crate) fn starting_with(
    first: proto::Message,
    frames: impl Stream<Item = proto::Frame> + Send + 'static,
    sent: Counter,
) -> impl Stream<Item = proto::Frame> + Send + 'static {
    let first = stream::iter([proto::Frame { messages: vec![first] }]);
    first.chain(frames).inspect(move |frame| sent.increment(frame_bytes(frame)))
}

/// An empty frame at every interval. The peer responds to each.
pub(crate) fn pings(interval: Duration) -> impl Stream<Item = proto::Frame> + Send + 'static {
    stream::unfold((), move |()| async move {
        grid::sleep(interval).await;
        Some((proto::Frame::default(), ()))
    })
}

#[derive(Default)]
struct FrameBuilder {
    messages: VecDeque<proto::Message>,
    bytes: usize,
}

impl FrameBuilder {
    /// Adds a message. An acknowledgement replaces the previous message if that is an older
    /// acknowledgement of the same replication session.
    fn push(&mut self, message: proto::Message) {
        if let Some(last) = self.messages.back_mut()
            && supersedes(&message, last)
        {
            *last = message;
            return;
        }
        self.bytes += estimated_bytes(&message);
        self.messages.push_back(message);
    }
}

fn supersedes(newer: &proto::Message, older: &proto::Message) -> bool {
    match (&newer.body, &older.body) {
        (Some(Body::Appended(newer)), Some(Body::Appended(older))) => {
            let are_matches = matches!(
                (&newer.result, &older.result),
                (Some(Outcome::Matched(_)), Some(Outcome::Matched(_)))
            );
            are_matches && newer.session == older.session && newer.number > older.number
        }
        _ => false,
    }
}

/// The approximate size of a message in bytes.
pub(crate) fn estimated_bytes(message: &proto::Message) -> usize {
    match &message.body {
        Some(Body::Append(append)) => {
            let entry_bytes: usize =
                append.entries.iter().map(|entry| entry.payload.len() + ENTRY_BYTES).sum();
            MESSAGE_BYTES + entry_bytes
        }
        _ => MESSAGE_BYTES,
    }
}

/// The body of a frame's first message.
pub(crate) fn first_body(frame: proto::Frame) -> Option<Body> {
    frame.messages.into_iter().next()?.body
}

/// The bytes of a frame, as counted in the metrics.
pub(crate) fn frame_bytes(frame: &proto::Frame) -> u64 {
    u64::try_from(frame.messages.iter().map(estimated_bytes).sum::<usize>()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::link::message;

    fn append(bytes: usize) -> proto::Message {
        let entries =
            vec![proto::Entry { term: 1, payload: vec![0; bytes].into(), payload_crc: 0 }];
        message(Body::Append(proto::Append { entries, ..proto::Append::default() }))
    }

    fn matched(session: u64, number: u64) -> proto::Message {
        let result = Some(Outcome::Matched(proto::Matched::default()));
        message(Body::Appended(proto::Appended { session, number, result }))
    }

    #[tokio::test]
    async fn queued_messages_share_a_frame() {
        let (sender, queue) = mpsc::channel(16);
        for _ in 0..4 {
            sender.try_send(append(100 << 10)).expect("the queue has capacity");
        }
        drop(sender);
        let hello = message(Body::Hello(proto::Hello::default()));
        let frames = starting_with(hello, Outgoing::new(queue).frames(), Counter::noop());
        let sizes: Vec<usize> = frames.map(|frame| frame.messages.len()).collect().await;
        assert_eq!(sizes, [1, 3, 1]);
    }

    #[test]
    fn acknowledgements_of_one_session_merge() {
        let mut bundle = FrameBuilder::default();
        for (session, number) in [(1, 1), (1, 2), (2, 1), (1, 3), (1, 4)] {
            bundle.push(matched(session, number));
        }
        assert_eq!(bundle.messages, [matched(1, 2), matched(2, 1), matched(1, 4)]);
    }
}
